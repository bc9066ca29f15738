//! Texts to values, by the rules of Go's `flag`, `strconv` and `time` packages. Durations may
//! also have days and weeks, and sizes a unit.

use std::time::Duration;

use grapevine_protocol::{DurationError, parse_duration};

/// The units of sizes, in lower case, each with its number of bytes. The last `b` may be left out,
/// as in Kubernetes.
const SIZE_UNITS: [(&str, u64); 9] = [
    ("b", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];

const NOT_A_NUMBER: &str = "write a whole number";
const NOT_A_SIZE: &str = "write a number of bytes, or a size such as 512KiB or 50GB";
const NOT_A_DURATION: &str = "write a duration such as 250ms, 90s, 1h30m or 7d";
const OUT_OF_RANGE: &str = "value out of range";
const NEGATIVE: &str = "must not be negative";

/// Reads a boolean as Go's `strconv.ParseBool` does.
///
/// # Errors
///
/// Anything but `1 t T TRUE true True 0 f F FALSE false False`.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err("write true or false".to_owned()),
    }
}

/// Reads a whole number as Go's `strconv.ParseInt(text, 0, 64)` does: a sign, then decimal, or
/// `0x`, `0o`, `0b`, a leading `0` for octal; single underscores may separate digits.
///
/// # Errors
///
/// Not a number, or outside of 64 bits.
pub fn integer(text: &str) -> Result<i64, String> {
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
        return Err(NOT_A_NUMBER.to_owned());
    }
    let sign = if text.starts_with('-') { "-" } else { "" };
    let digits = format!("{sign}{}", digits.replace('_', ""));
    i64::from_str_radix(&digits, radix).map_err(|error| match error.kind() {
        std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => {
            OUT_OF_RANGE.to_owned()
        }
        _ => NOT_A_NUMBER.to_owned(),
    })
}

/// Reads a count: a whole number that is not negative.
///
/// # Errors
///
/// As [`integer`], and negative numbers.
pub fn count(text: &str) -> Result<u64, String> {
    u64::try_from(integer(text)?).map_err(|_| NEGATIVE.to_owned())
}

/// Reads a number of bytes: a whole number as [`integer`] reads it, or a decimal number with a
/// unit, such as `50GB`, `1.5 GB`, `512KiB` or `8Gi`. The case of the unit does not matter.
///
/// # Errors
///
/// No number, an unknown unit, or a size outside of 64 bits.
pub fn signed_size(text: &str) -> Result<i64, String> {
    match integer(text) {
        Err(reason) if reason == NOT_A_NUMBER => {}
        bytes => return bytes,
    }
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    let (number, unit) = text.split_at(text.find(|c| !is_of_number(c)).unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let is_named =
        |name: &str| name == unit || !unit.is_empty() && name.strip_suffix('b') == Some(&unit);
    let &(_, unit_bytes) = SIZE_UNITS.iter().find(|(name, _)| is_named(name)).ok_or(NOT_A_SIZE)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().map_err(|_| NOT_A_SIZE)?;
    let scale = u32::try_from(fraction.len()).ok().and_then(|places| 10_u128.checked_pow(places));
    let scaled = digits.checked_mul(unit_bytes.into());
    // Rounded up, since 0 often means "no limit".
    let bytes = scaled.zip(scale).map(|(scaled, scale)| scaled.div_ceil(scale));
    bytes.and_then(|bytes| i64::try_from(bytes).ok()).ok_or_else(|| OUT_OF_RANGE.to_owned())
}

/// Reads a number of bytes that is not negative.
///
/// # Errors
///
/// As [`signed_size`], and negative numbers.
pub fn size(text: &str) -> Result<u64, String> {
    u64::try_from(signed_size(text)?).map_err(|_| NEGATIVE.to_owned())
}

/// Reads a port number, 0 to 65535.
///
/// # Errors
///
/// As [`integer`], and numbers no port has.
pub fn port(text: &str) -> Result<u16, String> {
    u16::try_from(integer(text)?).map_err(|_| "not a port number".to_owned())
}

/// Reads a duration as Go's `time.ParseDuration` does (`300ms`, `1h30m`, `0`), or in days or weeks
/// (`7d`, `1w`).
///
/// # Errors
///
/// No unit, an unknown unit, a negative duration, or more than 290 years.
pub fn duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_duration(text).map_err(|error| match error {
        DurationError::MissingUnit(_) => format!("missing unit in duration; {NOT_A_DURATION}"),
        DurationError::Invalid(_) | DurationError::UnknownUnit { .. } => NOT_A_DURATION.to_owned(),
    })?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| NEGATIVE.to_owned())
}

/// A duration from a bare number of milliseconds, as a config file may give it.
pub fn milliseconds(millis: i64) -> Result<Duration, String> {
    let millis = u64::try_from(millis).map_err(|_| NEGATIVE.to_owned())?;
    Ok(Duration::from_millis(millis))
}

/// Checks a path, which would otherwise become a folder named `s3:` or `~`.
///
/// # Errors
///
/// It is a URL, or begins with a tilde that the shell has left.
pub fn local_path(path: &str) -> Result<(), String> {
    if path.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/')) {
        Err(format!("{path:?} is a URL, and only a local path is accepted"))
    } else if path.starts_with('~') {
        Err(format!("the shell has not expanded the ~ in {path:?}; write $HOME instead"))
    } else if path.split('/').next().is_some_and(|first| first.contains('@') && first.contains(':'))
    {
        Err(format!("{path:?} names another machine, and only a local path is accepted"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go_or_days() {
        let good = [
            ("300ms", 300_000_000),
            ("1.5s", 1_500_000_000),
            ("2m", 120_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("90s500ms", 90_500_000_000),
            (".5s", 500_000_000),
            ("+1us", 1_000),
            ("7\u{b5}s", 7_000),
            ("7d", 604_800_000_000_000),
            ("1w1d", 691_200_000_000_000),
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
        assert_eq!(count("-1"), Err(NEGATIVE.to_owned()));
        assert!(port("65536").is_err());
    }

    #[test]
    fn sizes_are_bytes_or_have_a_unit() {
        let good = [
            ("1048576", 1 << 20),
            ("0x1b", 27),
            ("50GB", 50_000_000_000),
            ("1.5 gb", 1_500_000_000),
            ("010kB", 10_000),
            ("512KiB", 512 << 10),
            ("2TiB", 2 << 40),
            ("50Gi", 50 << 30),
            ("50G", 50_000_000_000),
            ("7B", 7),
            ("0GB", 0),
            ("0.0001kB", 1),
        ];
        for (text, bytes) in good {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "GB", "50i", "1,5GB", "1.2.3GB", ".GB", "-1GB", "1.5", "5GB2", "5 \u{e9}"]
        {
            assert_eq!(size(text), Err(NOT_A_SIZE.to_owned()), "{text}");
        }
        assert_eq!(size("9000000TiB"), Err(OUT_OF_RANGE.to_owned()));
        assert_eq!(size("-1"), Err(NEGATIVE.to_owned()));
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
