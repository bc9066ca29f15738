//! The list of all channels: which queues a node reports, and their sums.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use grapevine_http::Query;

use super::{Kind, Queue};
use crate::SortOrder;
use crate::words::{escaped, matches};

/// Queues in a report, unless the request names a number.
const COUNT_DEFAULT: usize = 100;

/// Most queues in a report.
const COUNT_MAX: usize = 100_000;

/// The queues that a report is asked for.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Selection {
    /// Those with troubles, the worst first.
    Troubled,
    /// One channel, or with an empty name its topic, with its settings.
    One {
        /// Name of the topic.
        topic: String,
        /// Name of the channel.
        channel: String,
    },
    /// All channels, and topics that keep messages back.
    List {
        /// Words that the name must have.
        search: String,
        /// By default the worst come first, as with a column that [`Queue::number`] does not know.
        sort: SortOrder,
        /// Most queues.
        count: usize,
    },
}

impl Selection {
    /// Reads the query of a request.
    pub fn of(query: &Query) -> Self {
        let text = |name| query.first(name).unwrap_or_default().to_owned();
        match (query.first("topic"), query.first("count")) {
            (Some(_), _) => Self::One { topic: text("topic"), channel: text("channel") },
            (None, Some(count)) => {
                let count = count.parse().unwrap_or(COUNT_DEFAULT).min(COUNT_MAX);
                Self::List { search: text("q"), sort: SortOrder::parse(&text("sort")), count }
            }
            (None, None) => Self::Troubled,
        }
    }

    /// The query that [`of`](Self::of) reads.
    pub fn query(&self) -> String {
        match self {
            Self::Troubled => String::new(),
            Self::One { topic, channel } => {
                format!("?topic={}&channel={}", escaped(topic), escaped(channel))
            }
            Self::List { search, sort, count } => {
                format!("?count={count}&q={}&sort={}", escaped(search), escaped(sort.as_str()))
            }
        }
    }

    /// Keeps the selected queues. Returns how many there were before the list was truncated.
    pub fn apply(&self, queues: &mut Vec<Queue>) -> usize {
        queues.retain(|it| match self {
            Self::Troubled => it.troubles().next().is_some(),
            Self::One { topic, channel } => (topic, channel) == (&it.topic, &it.channel),
            Self::List { search, .. } => {
                (!it.channel.is_empty() || it.waiting > 0) && matches(&it.name(), search)
            }
        });
        let found = queues.len();
        let (sort, count) = match self {
            Self::List { sort, count, .. } => (sort, *count),
            Self::Troubled | Self::One { .. } => (&SortOrder::Default, COUNT_DEFAULT),
        };
        if found > count {
            queues.sort_by_cached_key(|it| rank(it, it.troubles().next(), sort));
            queues.truncate(count);
        }
        found
    }
}

impl Queue {
    /// The metric by which a column sorts.
    pub fn number(&self, column: &str) -> Option<u64> {
        Some(match column {
            "waiting" => self.waiting,
            "oldest" => self.oldest_due,
            "in_per_second" | "published/s" => (self.rate_in * 1e3) as u64,
            "out_per_second" | "finished/s" => (self.rate_out * 1e3) as u64,
            "empty_in" => self.time_to_empty().unwrap_or(u64::MAX),
            "in_flight" => self.in_flight,
            "deferred" => self.deferred,
            "connections" | "consumers" => self.consumers,
            "dead_letters" => self.dead,
            _ => return None,
        })
    }
}

/// A key for a stable sort of queues that are in the order of their names.
fn rank(queue: &Queue, worst: Option<Kind>, sort: &SortOrder) -> impl Ord + use<> {
    let number = match sort {
        SortOrder::Default => None,
        SortOrder::Name => Some(0),
        SortOrder::Column(column) => queue.number(column),
    };
    match number {
        Some(number) => (None, Reverse(number)),
        None => (Some((worst.is_none(), worst.map(Kind::level))), Reverse(queue.waiting)),
    }
}

/// A queue over all its nodes.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct ChannelRow {
    /// The sums.
    #[serde(flatten)]
    pub queue: Queue,
    /// Its worst trouble at any node.
    pub trouble: Option<Kind>,
    /// Whether any node has reported the queue itself, and not only its dead letters.
    #[serde(skip)]
    pub exists: bool,
}

/// Sums the queues of several reports, and sorts them as [`Selection::List`] says.
pub fn channel_rows<'a>(
    queues: impl Iterator<Item = &'a Queue>,
    sort: &SortOrder,
) -> Vec<ChannelRow> {
    let mut rows: BTreeMap<(&str, &str), ChannelRow> = BTreeMap::new();
    for queue in queues {
        let row = rows.entry((&queue.topic, &queue.channel)).or_default();
        let worst = queue.troubles().chain(row.trouble);
        row.trouble = worst.min_by_key(|kind| (kind.level(), *kind));
        row.exists |= queue.dead == 0;
        match queue.dead {
            0 => row.queue.add(queue),
            dead => row.queue.dead += dead, // their age is not that of waiting messages
        }
        if row.queue.settings.is_empty() {
            row.queue.settings.clone_from(&queue.settings);
        }
    }
    let mut rows = Vec::from_iter(rows.into_iter().map(|((topic, channel), row)| ChannelRow {
        queue: Queue { topic: topic.to_owned(), channel: channel.to_owned(), ..row.queue },
        ..row
    }));
    rows.sort_by_cached_key(|row| rank(&row.queue, row.trouble, sort));
    rows
}
