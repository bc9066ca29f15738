//! Counts, sizes and durations as people read them, for the admin, the tools and the simulator.
//!
//! This package is internal to Grapevine: any release may change its items.

/// A number with a comma between groups of three digits.
pub fn count(number: impl TryInto<i64>) -> String {
    let number = number.try_into().unwrap_or(i64::MAX);
    let sign = if number < 0 { "-" } else { "" };
    format!("{sign}{}", grouped(number.unsigned_abs()))
}

/// As [`count`], for the whole range of unsigned numbers.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 node`, `2 nodes`.
pub fn counted(number: impl TryInto<i64>, what: &str) -> String {
    match number.try_into().unwrap_or(i64::MAX) {
        0 => format!("no {what}s"),
        1 => format!("1 {what}"),
        number => format!("{} {what}s", count(number)),
    }
}

/// Bytes in the largest decimal unit that fits.
pub fn size(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.iter().find(|(unit, _)| bytes as f64 >= *unit) {
        Some((unit, name)) => format!("{} {name}", rate(bytes as f64 / unit)),
        None => counted(bytes, "byte"),
    }
}

/// `a, b and c`, or `a, b and 3 more`, with at most `most` names.
pub fn listed<'a>(names: impl IntoIterator<Item = &'a String>, most: usize) -> String {
    let names = Vec::from_iter(names.into_iter().map(String::as_str));
    match (names.len().saturating_sub(most), &names[..]) {
        (0, [others @ .., last]) if !others.is_empty() => {
            format!("{} and {last}", others.join(", "))
        }
        (0, _) => names.concat(),
        (more, _) => format!("{} and {} more", names[..most].join(", "), count(more)),
    }
}

/// `[a, b, c]`, or `[a, b and 3 more]`: a group among others in a sentence.
pub fn bracketed<'a>(names: impl IntoIterator<Item = &'a String>, most: usize) -> String {
    let names = Vec::from_iter(names);
    if names.len() > most {
        return format!("[{}]", listed(names, most));
    }
    format!("[{}]", Vec::from_iter(names.iter().map(|name| name.as_str())).join(", "))
}

/// A time in its two largest units.
pub fn lasted(seconds: impl TryInto<u64>) -> String {
    let seconds = seconds.try_into().unwrap_or(0);
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {} min", minutes % 60),
        _ => format!("{} d {} h", count(days), hours % 24),
    }
}

/// A rate per second, with one decimal below 10.
pub fn rate(per_second: f64) -> String {
    match per_second {
        none if none <= 0.0 => "0".to_owned(),
        few if few < 9.95 => format!("{few:.1}").trim_end_matches(".0").to_owned(),
        many => count(many.round() as i64),
    }
}

/// A latency of nanoseconds.
pub fn latency(nanos: f64) -> String {
    match nanos {
        short if short < 1e6 => format!("{:.0} \u{b5}s", short / 1e3),
        short if short < 1e9 => format!("{:.1} ms", short / 1e6),
        long if long < 60e9 => format!("{:.1} s", long / 1e9),
        long => lasted((long / 1e9) as u64),
    }
}

/// As [`lasted`], for a narrow column: `3d 4h`, `5m 6s`.
pub fn lasted_briefly(seconds: i64) -> String {
    let seconds = seconds.max(0);
    let days = seconds / 86_400;
    let hours = seconds / 3_600 % 24;
    let minutes = seconds / 60 % 60;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, ..) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}

/// Three digits, or all of a large number.
pub fn three_digits(value: f64) -> String {
    match value {
        1_000.0.. => count(value.round() as i64),
        99.95.. => format!("{value:.0}"),
        9.995.. => format!("{value:.1}"),
        0.9995.. => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_times_are_easy_to_read() {
        assert_eq!([count(0), count(999), count(-1_234_567)], ["0", "999", "-1,234,567"]);
        assert_eq!(count(u64::MAX), "9,223,372,036,854,775,807");
        assert_eq!([counted(0, "node"), counted(1, "node")], ["no nodes", "1 node"]);
        assert_eq!([rate(0.0), rate(0.25), rate(4.0), rate(12_345.6)], ["0", "0.2", "4", "12,346"]);
        let times = [7, 62, 3_700, 90_000].map(lasted);
        assert_eq!([size(1), size(1_500), size(61_000_000_000)], ["1 byte", "1.5 kB", "61 GB"]);
        assert_eq!(latency(2248.1e9), "37 min 28 s");
        assert_eq!(times, ["7 s", "1 min 2 s", "1 h 1 min", "1 d 1 h"]);
        assert_eq!(
            [latency(12_000.0), latency(2.5e6), latency(3e9)],
            ["12 \u{b5}s", "2.5 ms", "3.0 s"]
        );
    }
}
