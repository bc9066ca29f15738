//! The two lengths of history.

/// How far history reaches back, which decides how fine it is.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum Span {
    /// The last hour, in steps of ten seconds.
    #[default]
    Hour,
    /// The last day, in steps of five minutes.
    Day,
}

impl Span {
    /// All spans, the shortest first.
    pub const ALL: [Self; 2] = [Self::Hour, Self::Day];

    /// Its name in an address.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
        }
    }

    /// The span with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|span| span.name() == name)
    }

    /// Seconds between two samples.
    pub const fn step(self) -> i64 {
        match self {
            Self::Hour => 10,
            Self::Day => 300,
        }
    }

    /// The same in words.
    pub const fn step_in_words(self) -> &'static str {
        match self {
            Self::Hour => "10 seconds",
            Self::Day => "5 minutes",
        }
    }

    /// Its length in seconds.
    pub const fn seconds(self) -> i64 {
        match self {
            Self::Hour => 3_600,
            Self::Day => 86_400,
        }
    }

    /// The number of samples that a node keeps, and that a reader takes from an answer.
    pub const fn samples_max(self) -> usize {
        (self.seconds() / self.step()) as usize
    }
}
