//! Decides when a file is closed and the next one opened.

use std::time::{Duration, Instant};

use jiff::ZonedDateTime;

use super::names::DatedName;

/// The time on both clocks. File names follow the wall clock, intervals the steady one.
#[derive(Clone, Debug)]
pub(super) struct Now {
    pub(super) wall: ZonedDateTime,
    pub(super) steady: Instant,
}

impl Now {
    /// Reads the clocks.
    pub(super) fn read() -> Self {
        Self { wall: ZonedDateTime::now(), steady: Instant::now() }
    }
}

/// `-rotate-size` and `-rotate-interval`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rotation {
    /// A file with more bytes than this is full.
    pub(super) size: Option<u64>,
    /// A file that has been open for longer is closed.
    pub(super) interval: Option<Duration>,
}

impl Rotation {
    /// Whether a file is full.
    pub(super) fn is_full(&self, size: u64) -> bool {
        self.size.is_some_and(|size_max| size > size_max)
    }

    /// Why a file called `name` takes no more records; `None` if it takes more.
    pub(super) fn reason(
        &self,
        name: &DatedName,
        current: &DatedName,
        opened: Instant,
        size: u64,
        now: Instant,
    ) -> Option<&'static str> {
        let age = now.saturating_duration_since(opened);
        if name != current {
            Some("the time gives another name")
        } else if self.interval.is_some_and(|interval| age > interval) {
            Some("it is older than -rotate-interval")
        } else {
            self.is_full(size).then_some("it is larger than -rotate-size")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::datetime::DateTimeFormat;
    use super::super::names::{FileNames, NameFlags};
    use super::*;

    #[test]
    fn a_file_is_closed_for_its_name_its_age_and_its_size() {
        let names = NameFlags {
            format: "<DATETIME>".to_owned(),
            datetime: DateTimeFormat::new("%H"),
            host: String::new(),
            pid: 1,
            is_gzip: false,
            has_revisions: false,
        };
        let names = FileNames::new(&names, "t").unwrap();
        let noon: ZonedDateTime = "2026-12-05T12:00:00+00:00[UTC]".parse().unwrap();
        let one = names.at(&(&noon + Duration::from_secs(3600)));
        let noon = names.at(&noon);
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let rotation = Rotation { size: Some(10), interval: Some(Duration::from_secs(5)) };
        for (name, now, size, reason) in [
            (&noon, after(5), 10, None),
            (&noon, after(5), 11, Some("it is larger than -rotate-size")),
            (&noon, after(6), 0, Some("it is older than -rotate-interval")),
            (&one, after(0), 0, Some("the time gives another name")),
        ] {
            assert_eq!(rotation.reason(&noon, name, start, size, now), reason);
        }
        let never = Rotation::default();
        assert_eq!(never.reason(&noon, &noon, start, u64::MAX, after(1_000_000)), None);
    }
}
