//! Formats numbers, times, names and events for people.

use std::borrow::Cow;
use std::time::Duration;

use crate::outcome::Outcome;
use crate::plan::{Plan, TimedFault};
use crate::trace::What;

/// `12,345`
pub(crate) fn count(number: u64) -> String {
    grapevine_format::grouped(number)
}

/// Formats a time with few digits: `400 µs`, `472 ms`, `5.1 s`, `30 s`, `2 min 10 s`, `3.5 h`
pub(crate) fn time(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    if time.is_zero() {
        return "0 s".into();
    }
    if seconds < 0.001 {
        return format!("{} µs", time.as_micros());
    }
    if seconds < 0.01 {
        return format!("{} ms", trimmed(seconds * 1e3));
    }
    if seconds < 0.9995 {
        return format!("{:.0} ms", seconds * 1e3);
    }
    if seconds < 100.0 {
        return format!("{} s", trimmed(seconds));
    }
    if seconds >= 7_200.0 {
        return format!("{} h", trimmed(seconds / 3_600.0));
    }
    let whole = seconds.round() as u64;
    match (whole / 60, whole % 60) {
        (minutes, 0) => format!("{minutes} min"),
        (minutes, rest) => format!("{minutes} min {rest} s"),
    }
}

/// Like [`time`], for milliseconds.
pub(crate) fn ms(ms: f64) -> String {
    time(Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default())
}

/// Formats with one decimal, or none if it is zero.
pub(crate) fn trimmed(number: f64) -> String {
    let text = format!("{number:.1}");
    text.strip_suffix(".0").map_or(text.clone(), str::to_owned)
}

/// Escapes control characters, so that a name stays in one line.
pub(crate) fn name(text: &str) -> Cow<'_, str> {
    escaped(text, char::is_control)
}

/// The name or the number of a node, in one line.
pub(crate) fn node(plan: &Plan, node: usize) -> String {
    name(&plan.name_of(node)).into_owned()
}

/// Escapes the selected characters as Rust does.
pub(crate) fn escaped(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return text.into();
    }
    let mut plain = String::new();
    for c in text.chars() {
        if is_escaped(c) {
            plain.extend(c.escape_default());
        } else {
            plain.push(c);
        }
    }
    plain.into()
}

/// The known name that is most like `name`, if their similarity (Jaro-Winkler) is above `least`.
pub(crate) fn nearest<'a>(name: &str, known: &[&'a str], least: f64) -> Option<&'a str> {
    let likeness = known.iter().map(|known| (strsim::jaro_winkler(name, known), *known));
    likeness.filter(|it| it.0 > least).max_by(|a, b| a.0.total_cmp(&b.0)).map(|it| it.1)
}

/// The broken rule of a run; empty if all held.
pub(crate) fn fail(plan: &Plan, outcome: &Outcome) -> String {
    outcome.violation.as_ref().map(|it| it.line(&plan.names)).unwrap_or_default()
}

/// Describes an event from the view of its node.
pub(crate) fn event(what: &What, plan: &Plan) -> String {
    let by = |stream: bool| if stream { "stream" } else { "datagram" };
    let named = |index: &u32| node(plan, *index as usize);
    match what {
        What::Send { id, to, msg, sz, stream } => {
            format!("sends {msg} to {} ({sz} B, {} {id})", named(to), by(*stream))
        }
        What::Recv { id, from, msg, sz, stream } => {
            format!("receives {msg} from {} ({sz} B, {} {id})", named(from), by(*stream))
        }
        What::Drop { id, from, msg, reason } => {
            format!("does not receive {msg} from {} ({reason}, {id})", named(from))
        }
        What::Timer => "wakes up".to_owned(),
        What::Member { about, to } => format!("marks node {} as {to}", named(about)),
        What::Write { key, live: true, ver } => format!("creates {key} (version {ver})"),
        What::Write { key, live: false, ver } => format!("deletes {key} (version {ver})"),
        What::Apply { owner, epoch, ver } => {
            let owner = named(owner);
            format!("has the state of node {owner} up to version {ver} (epoch {epoch:x})")
        }
        What::Process { to, epoch } => format!("is {to} (epoch {epoch:x})"),
        What::Fault { index, begins } => {
            let change = if *begins { "begins" } else { "ends" };
            let label =
                plan.faults.get(*index as usize).map(|TimedFault { label, fault, .. }| {
                    let about = fault.node().map(|it| format!(" of node {}", node(plan, it)));
                    let label = if label.is_empty() { fault.name().into() } else { name(label) };
                    format!(", {label}{}", about.unwrap_or_default())
                });
            format!("fault {index}{}: {change}", label.unwrap_or_default())
        }
        What::Heal => "all faults heal".to_owned(),
        What::Persist { epoch } => format!("has epoch {epoch:x} on its disk"),
        What::Broker { op, message } => format!("{op} message {message}"),
        What::Decision { line } => line.clone(),
        What::Replay { topic, channel } => format!("replay of m{topic:03}/c{channel}"),
        What::Home { topic, role } => format!("home role for topic m{topic:03}: {role}"),
    }
}

/// The name of a fault as the manual has it. Plans keep the names of the first format.
pub(crate) fn verb(name: &str) -> &str {
    match name {
        "crash" => "kill",
        "leave" => "stop",
        "pause" => "freeze",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_no_more_digits_than_people_use() {
        for (time, text) in [
            (0.0, "0 s"),
            (0.4, "400 µs"),
            (2.4, "2.4 ms"),
            (48.0, "48 ms"),
            (472.0, "472 ms"),
            (5_130.0, "5.1 s"),
            (30_000.0, "30 s"),
            (130_000.0, "2 min 10 s"),
            (12_600_000.0, "3.5 h"),
        ] {
            assert_eq!(ms(time), text);
        }
        assert_eq!(count(1_234_567), "1,234,567");
    }
}
