//! Numbers and times as people read them.

/// A number with a comma between groups of three digits.
pub fn count(number: impl TryInto<i64>) -> String {
    let number = number.try_into().unwrap_or(i64::MAX);
    let digits = number.unsigned_abs().to_string();
    let mut text = if number < 0 { "-".to_owned() } else { String::new() };
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 node`, `2 nodes`.
pub(super) fn counted(number: usize, what: &str) -> String {
    match number {
        0 => format!("no {what}s"),
        1 => format!("1 {what}"),
        _ => format!("{} {what}s", count(number)),
    }
}

/// `a, b and 3 more`, with at most `most` names.
pub(super) fn listed<'a>(names: impl IntoIterator<Item = &'a String>, most: usize) -> String {
    let names = Vec::from_iter(names.into_iter().map(String::as_str));
    match names.len().saturating_sub(most) {
        0 => names.join(", "),
        more => format!("{} and {} more", names[..most].join(", "), count(more)),
    }
}

/// A time in its two largest units.
pub(super) fn lasted(nanos: i64) -> String {
    let seconds = nanos / 1_000_000_000;
    let (minutes, hours, days) = (seconds / 60, seconds / 3_600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {} min", minutes % 60),
        _ => format!("{} d {} h", count(days), hours % 24),
    }
}

/// A rate per second, with one decimal below 10.
pub(super) fn rate(per_second: f64) -> String {
    match per_second {
        none if none <= 0.0 => "0".to_owned(),
        few if few < 9.95 => format!("{few:.1}").trim_end_matches(".0").to_owned(),
        many => count(many.round() as i64),
    }
}

/// A latency of nanoseconds.
pub(super) fn latency(nanos: f64) -> String {
    match nanos {
        short if short < 1e6 => format!("{:.0} \u{b5}s", short / 1e3),
        short if short < 1e9 => format!("{:.1} ms", short / 1e6),
        long => format!("{:.1} s", long / 1e9),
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
        let second = 1_000_000_000;
        let times = [7, 62, 3_700, 90_000].map(|seconds| lasted(seconds * second));
        assert_eq!(times, ["7 s", "1 min 2 s", "1 h 1 min", "1 d 1 h"]);
        assert_eq!(
            [latency(12_000.0), latency(2.5e6), latency(3e9)],
            ["12 \u{b5}s", "2.5 ms", "3.0 s"]
        );
    }
}
