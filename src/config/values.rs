//! Texts to values, by the rules of Go's `flag`, `strconv` and `time` packages.

use std::time::Duration;

use grapevine_protocol::{DurationError, parse_go_duration};

/// Reads a boolean as Go's `strconv.ParseBool` does.
///
/// # Errors
///
/// Anything but `1 t T TRUE true True 0 f F FALSE false False`.
pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err("parse error".to_owned()),
    }
}

/// Reads a whole number as Go's `strconv.ParseInt(text, 0, 64)` does: a sign, then decimal, or
/// `0x`, `0o`, `0b`, a leading `0` for octal; single underscores may separate digits.
///
/// # Errors
///
/// Not a number, or outside of 64 bits.
pub(crate) fn integer(text: &str) -> Result<i64, String> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let lower = unsigned.to_ascii_lowercase();
    let (digits, radix) = match lower.as_str() {
        prefixed if prefixed.starts_with("0x") => (&prefixed[2..], 16),
        prefixed if prefixed.starts_with("0b") => (&prefixed[2..], 2),
        prefixed if prefixed.starts_with("0o") => (&prefixed[2..], 8),
        octal if octal.len() > 1 && octal.starts_with('0') => (&octal[1..], 8),
        decimal => (decimal, 10),
    };
    let is_misplaced = unsigned.starts_with('_') || digits.ends_with('_') || digits.contains("__");
    if digits.starts_with(['+', '-']) || is_misplaced {
        return Err("parse error".to_owned());
    }
    let sign = if text.starts_with('-') { "-" } else { "" };
    let digits = format!("{sign}{}", digits.replace('_', ""));
    i64::from_str_radix(&digits, radix).map_err(|error| match error.kind() {
        std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => {
            "value out of range".to_owned()
        }
        _ if radix == 10 && ["kb", "mb", "gb", "ib"].iter().any(|it| lower.ends_with(it)) => {
            "parse error; write a number without a unit, such as 1048576".to_owned()
        }
        _ => "parse error".to_owned(),
    })
}

/// Reads a count: a whole number that is not negative.
///
/// # Errors
///
/// As [`integer`], and negative numbers.
pub(crate) fn count(text: &str) -> Result<u64, String> {
    u64::try_from(integer(text)?).map_err(|_| "must not be negative".to_owned())
}

/// Reads a port number, 0 to 65535.
///
/// # Errors
///
/// As [`integer`], and numbers no port has.
pub(crate) fn port(text: &str) -> Result<u16, String> {
    u16::try_from(integer(text)?).map_err(|_| "not a port number".to_owned())
}

/// Reads a duration as Go's `time.ParseDuration` does (`300ms`, `1.5s`, `1h30m`, `0`).
///
/// # Errors
///
/// No unit, an unknown unit, a negative duration, or more than 290 years.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_go_duration(text).map_err(|error| match error {
        DurationError::MissingUnit(_) => "missing unit in duration",
        DurationError::Invalid(_) | DurationError::UnknownUnit { .. } => "parse error",
    })?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| "must not be negative".to_owned())
}

/// A duration from a bare number of milliseconds, as a config file may give it.
pub(crate) fn milliseconds(millis: i64) -> Result<Duration, String> {
    let millis = u64::try_from(millis).map_err(|_| "must not be negative".to_owned())?;
    Ok(Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        let good = [
            ("300ms", 300_000_000),
            ("1.5s", 1_500_000_000),
            ("2m", 120_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("90s500ms", 90_500_000_000),
            (".5s", 500_000_000),
            ("+1us", 1_000),
            ("7\u{b5}s", 7_000),
            ("0", 0),
            ("0s", 0),
        ];
        for (text, nanos) in good {
            assert_eq!(duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
        for text in ["", "5", "fast", "1.2.3s", ".s", "s", "1x", "-1s", "3000000h", "1s2"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn whole_numbers_are_those_of_go() {
        let good = [("7", 7), ("-1", -1), ("+7", 7), ("0x10", 16), ("010", 8), ("0b11", 3)];
        for (text, value) in good {
            assert_eq!(integer(text), Ok(value), "{text}");
        }
        assert_eq!(integer("1_000"), Ok(1_000));
        assert_eq!(integer("0x_1_0"), Ok(16));
        for text in
            ["", "many", "1.0", "--1", "0x", "9223372036854775808", "0x-1", "_1", "1_", "1__0"]
        {
            assert!(integer(text).is_err(), "{text}");
        }
        assert_eq!(count("-1"), Err("must not be negative".to_owned()));
        assert!(port("65536").is_err());
    }

    #[test]
    fn booleans_are_those_of_go() {
        assert_eq!(boolean("T"), Ok(true));
        assert_eq!(boolean("FALSE"), Ok(false));
        for text in ["", "maybe", "yes", "tRuE"] {
            assert!(boolean(text).is_err(), "{text}");
        }
    }
}
