//! What a run measures. Promises, baselines, reports, tables and JSON all read this one table.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::outcome::{Departure, Stats};
use crate::swarm::Population;
use crate::text;

/// A quantity of which a run has any number of readings.
#[derive(Debug)]
pub struct Measure {
    /// Name in `[report]`.
    pub name: &'static str,
    /// Key in JSON.
    pub key: &'static str,
    /// Text in tables.
    pub label: &'static str,
    /// Gives a reading its unit.
    pub amount: fn(f64) -> Amount,
    /// The readings of a run; none if the run could not measure it.
    pub readings: fn(&Stats) -> Vec<f64>,
}

macro_rules! measures {
    ($($id:ident $name:literal $key:literal $label:literal $amount:expr, $readings:expr;)*) => {
        $(#[doc = $label] pub const $id: Measure = Measure {
            name: $name, key: $key, label: $label, amount: $amount, readings: $readings,
        };)*
        /// All measures, in the order of tables.
        pub const MEASURES: &[Measure] = &[$($id),*];
    };
}

measures! {
    MEMBERS "members" "members_agreed_ms" "membership converges after healing"
        Amount::Ms, |run| Vec::from_iter(ms(run.members_agreed));
    CONVERGE "converge" "lookups_agreed_ms" "lookups converge after healing"
        Amount::Ms, |run| Vec::from_iter(ms(run.lookups_agreed));
    STALENESS "staleness" "staleness_ms" "a change reaches all nodes"
        Amount::Ms, |run| all(&run.staleness_ms);
    STALENESS_DURING_FAULTS "staleness_during_faults" "staleness_during_faults_ms"
        "... all reachable nodes, during faults" Amount::Ms,
        |run| run.evidence.changes_during_faults.iter().map(|it| it.ms().into()).collect();
    PHANTOM "phantom" "phantom_ms" "longest listing of a gone or unreachable producer" Amount::Ms,
        |run| match &run.evidence.phantom {
            Some(longest) => vec![longest.ms().into()],
            None => Vec::from_iter(run.watched.contains("V1").then_some(0.0)),
        };
    JOINED "joined" "joined_ms" "a new node has the full state"
        Amount::Ms, |run| all(&run.joined_ms);
    GONE "gone" "gone_ms" "an unreachable node is removed"
        Amount::Ms, |run| run.gone_ms.iter().map(|it| it.1.into()).collect();
    LEFT "left" "left_ms" "... after a graceful leave" Amount::Ms,
        |run| {
            let leaves = run.gone_ms.iter().filter(|(why, _)| *why == Departure::Leave);
            leaves.map(|&(_, ms)| ms.into()).collect()
        };
    IDLE "idle" "idle_bytes" "gossip bytes/s per node, when idle"
        Amount::Bytes, |run| Vec::from_iter((run.idle_bytes > 0.0).then_some(run.idle_bytes));
    BYTES "bytes" "bytes" "... at any time"
        Amount::Bytes, |run| all(&run.bytes_by_second);
    RENEWALS "renewals" "renewals" "identity renewals"
        count, |run| vec![run.renewals as f64];
    FALSE_DOWNS "false_downs" "false_downs" "live nodes declared dead without cause" count, |run| {
        let is_watched = run.watched.contains("V5") || run.false_downs > 0;
        Vec::from_iter(is_watched.then_some(run.false_downs as f64))
    };
}

pub(crate) fn ms(time: Option<Duration>) -> Option<f64> {
    time.map(|time| time.as_secs_f64() * 1e3)
}

fn all<T: Copy + Into<f64>>(readings: &[T]) -> Vec<f64> {
    readings.iter().map(|&reading| reading.into()).collect()
}

const fn count(events: f64) -> Amount {
    Amount::Count(events as u64)
}

impl Measure {
    /// Its place in [`MEASURES`].
    pub(crate) fn index(&self) -> usize {
        MEASURES.iter().position(|measure| measure.name == self.name).unwrap_or(0)
    }

    /// Whether a run has one number of events, and no distribution.
    pub fn is_count(&self) -> bool {
        matches!((self.amount)(0.0), Amount::Count(_))
    }

    /// A reading as text for a table.
    pub fn text(&self, reading: f64) -> String {
        (self.amount)(reading).text()
    }
}

/// A number with its unit.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Amount {
    /// Milliseconds.
    Ms(f64),
    /// Bytes per node and second.
    Bytes(f64),
    /// A number of events.
    Count(u64),
}

impl Amount {
    /// The number without its unit.
    pub const fn number(self) -> f64 {
        match self {
            Self::Ms(number) | Self::Bytes(number) => number,
            Self::Count(count) => count as f64,
        }
    }

    /// Text for a table.
    pub fn text(self) -> String {
        match self {
            Self::Ms(ms) => text::ms(ms),
            Self::Bytes(bytes) if bytes >= 10_000.0 => format!("{:.1} KB", bytes / 1e3),
            Self::Bytes(bytes) => format!("{bytes:.0} B"),
            Self::Count(count) => text::count(count),
        }
    }
}

impl fmt::Display for Amount {
    /// Number and unit without a space, since spaces separate the fields of a violation.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Ms(ms) if ms >= 1_000.0 => write!(f, "{:.2}s", ms / 1e3),
            Self::Ms(ms) => write!(f, "{ms:.0}ms"),
            Self::Bytes(bytes) => write!(f, "{bytes:.0}B/s"),
            Self::Count(count) => write!(f, "{count}"),
        }
    }
}

/// One number for a measure over many runs, such as `converge.p99`.
#[derive(Clone, Debug, Serialize)]
pub struct Metric {
    /// Name, as in the scenario.
    pub name: String,
    /// What is measured.
    #[serde(skip)]
    pub measure: &'static Measure,
    /// Quantile from 0 to 1; `None`: the mean.
    #[serde(skip)]
    share: Option<f64>,
}

/// Names of quantiles and of the mean.
const PARTS: [(&str, Option<f64>); 5] = [
    ("p50", Some(0.5)),
    ("p95", Some(0.95)),
    ("p99", Some(0.99)),
    ("max", Some(1.0)),
    ("mean", None),
];

impl Metric {
    /// Parses `staleness.p99`. Without a part, the 99th percentile is used.
    pub fn parse(name: &str) -> Result<Self, String> {
        let (measure, part) = name.split_once('.').unwrap_or((name, "p99"));
        let measure = MEASURES.iter().find(|known| known.name == measure);
        match measure.zip(PARTS.iter().find(|(known, _)| *known == part)) {
            Some((measure, (_, share))) => {
                Ok(Self { name: name.to_owned(), measure, share: *share })
            }
            None => Err(format!(
                "there is no metric {name:?}; use one of {}, followed by one of {}, such as \
                 converge.p99",
                Vec::from_iter(MEASURES.iter().map(|measure| measure.name)).join(", "),
                PARTS.map(|(name, _)| name).join(", ")
            )),
        }
    }

    /// Whether the metric is a time.
    pub fn is_time(&self) -> bool {
        matches!((self.measure.amount)(0.0), Amount::Ms(_))
    }

    /// The metric over these runs: ms, bytes per node and second, or a number per run.
    pub fn unscaled(&self, of: &Population) -> Option<f64> {
        match self.share {
            _ if of.runs == 0 => None,
            _ if self.measure.is_count() => Some(of.sum(self.measure) as f64 / of.runs as f64),
            Some(share) => of.of(self.measure).at([share]).map(|[value]| value),
            None => of.of(self.measure).mean(),
        }
    }

    /// The same with times in seconds, as reports have them.
    pub fn of(&self, population: &Population) -> Option<f64> {
        self.unscaled(population).map(|value| self.scaled(value))
    }

    /// A reading with times in seconds.
    pub fn scaled(&self, reading: f64) -> f64 {
        if self.is_time() { reading * 1e-3 } else { reading }
    }
}
