//! `-datetime-format`: dates and times in the names of files.

use jiff::ZonedDateTime;

/// The directives of a format, each with a pattern for its texts.
///
/// The official tool knows these and leaves all others as they are.
/// Source: apps/nsq_to_file/strftime.go (nsq v1.3.0).
const DIRECTIVES: [(char, &str); 15] = [
    ('B', "[A-Z][a-z]+"),
    ('b', "[A-Z][a-z]{2}"),
    ('m', "[0-9]{2}"),
    ('A', "[A-Z][a-z]+"),
    ('a', "[A-Z][a-z]{2}"),
    ('d', "[0-9]{2}"),
    ('H', "[0-9]{2}"),
    ('I', "[0-9]{2}"),
    ('M', "[0-9]{2}"),
    ('S', "[0-9]{2}"),
    ('Y', "[0-9]{4}"),
    ('y', "[0-9]{2}"),
    ('p', "[AP]M"),
    ('Z', "[A-Za-z0-9+-]+"),
    ('z', "[+-][0-9]{4,6}"),
];

/// A format in strftime's language. Plain text in it stays plain text.
#[derive(Clone, Debug)]
pub(super) struct DateTimeFormat {
    /// The format, with percent signs doubled if they begin no directive.
    format: String,
    /// A regular expression for all texts of the format.
    pattern: String,
}

impl DateTimeFormat {
    /// Reads a format. Every text is valid.
    pub(super) fn new(text: &str) -> Self {
        let mut format = String::new();
        let mut pattern = String::new();
        let mut rest = text.chars().peekable();
        while let Some(next) = rest.next() {
            let directive = DIRECTIVES.iter().find(|(name, _)| rest.peek() == Some(name));
            match directive {
                Some((name, texts)) if next == '%' => {
                    format.extend(['%', *name]);
                    pattern.push_str(texts);
                    rest.next();
                }
                _ if next == '%' => {
                    rest.next_if_eq(&'%');
                    format.push_str("%%");
                    pattern.push('%');
                }
                _ => {
                    format.push(next);
                    pattern.push_str(&regex::escape(next.encode_utf8(&mut [0; 4])));
                }
            }
        }
        Self { format, pattern }
    }

    /// The text for a time.
    pub(super) fn at(&self, time: &ZonedDateTime) -> String {
        time.strftime(&self.format).to_string()
    }

    /// A regular expression for the texts of all times.
    pub(super) fn pattern(&self) -> &str {
        &self.pattern
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn december() -> ZonedDateTime {
        "2026-12-05T15:04:09-05:00[America/New_York]".parse().unwrap()
    }

    #[test]
    fn directives_are_those_of_the_official_tool() {
        for (format, text) in [
            ("%Y-%m-%d_%H", "2026-12-05_15"),
            ("%y %b %B %a %A %I%p %M:%S", "26 Dec December Sat Saturday 03PM 04:09"),
            ("%Z %z", "EST -0500"),
            ("100%%", "100%"),
        ] {
            assert_eq!(DateTimeFormat::new(format).at(&december()), text, "{format}");
        }
    }

    #[test]
    fn everything_else_stays_as_it_is() {
        for text in ["v1-2 Jan 2006 Monday PM MST", "%Q %e %j", "%", "a%", "grün/%-d", "%é"] {
            assert_eq!(DateTimeFormat::new(text).at(&december()), text);
        }
        assert_eq!(DateTimeFormat::new("v1-%Y").at(&december()), "v1-2026");
    }

    #[test]
    fn the_pattern_matches_what_the_format_gives() {
        let all: String = DIRECTIVES.iter().map(|(name, _)| format!("%{name}.")).collect();
        for format in [&all, "%Y-%m-%d_%H", "%%(%Q)[%", "%Y/%m/%d"] {
            let format = DateTimeFormat::new(format);
            let pattern = regex::Regex::new(&format!("^{}$", format.pattern())).unwrap();
            for zone in ["America/New_York", "UTC", "Asia/Kathmandu"] {
                let text = format.at(&december().in_tz(zone).unwrap());
                assert!(pattern.is_match(&text), "{text} {pattern}");
            }
        }
    }
}
