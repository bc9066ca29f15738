//! Numbers, names and times as people read them. `grapevine-format` has the numbers.

pub use grapevine_format::{bracketed, count, counted, lasted, latency, listed, rate, size};
use jiff::civil::Time;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Characters that are escaped in addresses.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');

/// The present time, and the zone in which times are told.
#[derive(Clone, Debug, Default)]
pub struct Clock(ZonedDateTime);

impl Clock {
    /// `now`: Unix nanoseconds.
    pub fn new(now: i64, zone: TimeZone) -> Self {
        Self(Timestamp::from_nanosecond(now.into()).unwrap_or_default().to_zoned_datetime(zone))
    }

    /// The present in Unix seconds.
    pub fn seconds(&self) -> i64 {
        self.0.timestamp().as_second()
    }

    /// The minute that was so many seconds ago: `08:01 UTC`, `yesterday 08:01 UTC`.
    pub fn ago(&self, seconds: u64) -> String {
        let ago = SignedDuration::from_secs(seconds.try_into().unwrap_or(i64::MAX));
        self.with_day(&self.0.saturating_sub(ago), "%H:%M %Z")
    }

    /// The second of a time in Unix nanoseconds, as a log has it.
    pub fn time(&self, nanos: i64) -> String {
        self.with_day(&Self::new(nanos, self.0.time_zone().clone()).0, "%H:%M:%S %Z")
    }

    /// The same for Unix seconds.
    pub fn second(&self, seconds: i64) -> String {
        self.with_day(&self.at(seconds), "%H:%M:%S %Z")
    }

    /// The minute of a time in Unix seconds, without day and zone, for an axis.
    pub fn minute(&self, seconds: i64) -> String {
        self.at(seconds).strftime("%H:%M").to_string()
    }

    /// The seconds from local midnight to a time in Unix seconds, as a wall clock shows them.
    pub fn second_of_day(&self, seconds: i64) -> i64 {
        self.at(seconds).time().duration_since(Time::midnight()).as_secs()
    }

    /// The short name of the zone.
    pub fn zone(&self) -> String {
        self.0.strftime("%Z").to_string()
    }

    fn at(&self, seconds: i64) -> ZonedDateTime {
        Timestamp::from_second(seconds)
            .unwrap_or_default()
            .to_zoned_datetime(self.0.time_zone().clone())
    }

    fn with_day(&self, time: &ZonedDateTime, format: &str) -> String {
        let day = match time.date() {
            day if day == self.0.date() => String::new(),
            day if day.tomorrow().ok() == Some(self.0.date()) => "yesterday ".to_owned(),
            day => format!("{day} "),
        };
        format!("{day}{}", time.strftime(format))
    }
}

/// A number with its noun and the verb that agrees: `1 message is`, `2 messages are`.
pub fn counted_are(number: u64, what: &str) -> String {
    format!("{} {}", counted(number, what), if number == 1 { "is" } else { "are" })
}

/// `1 message has`, `2 messages have`.
pub fn counted_have(number: u64, what: &str) -> String {
    format!("{} {}", counted(number, what), if number == 1 { "has" } else { "have" })
}

/// A text in the style of a log line, with the capital and the full stop of a sentence.
pub fn sentence(text: &str) -> String {
    let mut sentence = text.to_owned();
    // A name, a path or a setting at the start must keep its spelling.
    let first_word = text.split(' ').next().unwrap_or_default();
    if !text.is_empty() && first_word.bytes().all(|byte| byte.is_ascii_lowercase()) {
        sentence[..1].make_ascii_uppercase();
    }
    if !sentence.ends_with('.') {
        sentence.push('.');
    }
    sentence
}

/// Stands before the names `.` and `..` in a path, which a browser would resolve. No name has it.
const DOTS_MARK: &str = "~";

/// The name of a topic, a channel or a node, as one segment of a path.
pub fn segment(name: &str) -> String {
    if matches!(name, "." | "..") { format!("{DOTS_MARK}{name}") } else { escaped(name) }
}

/// The name in a decoded [`segment`].
pub fn name_in(segment: &str) -> &str {
    segment.strip_prefix(DOTS_MARK).filter(|name| matches!(*name, "." | "..")).unwrap_or(segment)
}

/// `text`, escaped for an address.
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A text on one line.
pub fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// The name of a column in an address.
pub(crate) fn column_key(head: &str) -> String {
    head.to_lowercase().replace(' ', "_")
}

/// Whether `name` has each word of `search`, in any case.
pub(crate) fn matches(name: &str, search: &str) -> bool {
    search.split_whitespace().all(|word| name.to_lowercase().contains(&word.to_lowercase()))
}
