//! Collects messages: counts for the whole run, and single messages where they matter.
//!
//! A run of a hundred nodes sends millions of messages. Counts are kept for each slice of time and
//! pair of nodes or groups. With many messages, single ones are kept only near faults and broken
//! rules.

use std::collections::{BTreeMap, VecDeque};

use crate::plan::Plan;
use crate::render::heat::halve;
use crate::trace::{Record, What};

/// Up to this number, all single messages are kept. Beyond it, only those in windows.
const MESSAGES_ALL: usize = 30_000;
/// Maximum number of single messages. Each takes about 26 B in the page.
const MESSAGES_MAX: usize = 40_000;
/// Time before and after a fault's start or end in which messages are kept, in ns.
const WINDOW_NS: u64 = 1_000_000_000;
/// Number of recent messages kept in case a fault starts or ends soon.
const RECENT_MAX: usize = 6_000;
/// Maximum number of messages in flight. Older ones are left out of the picture.
const PENDING_MAX: usize = 200_000;
/// Maximum number of time slices.
const SLICES_MAX: usize = 256;
/// Initial length of a slice in ns. It doubles when there are too many slices.
const SLICE_NS: u64 = 125_000_000;
/// Up to this many nodes, messages are counted between nodes. Beyond it, between groups.
pub(super) const PAIRS_NODES_MAX: usize = 12;

/// Result of sending a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Fate {
    /// Still in flight at the end.
    Flying,
    /// Arrived.
    Arrived,
    /// Lost, for this reason.
    Lost(&'static str),
}

/// One message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Message {
    /// Number of the message in the run.
    pub id: u64,
    /// Sender.
    pub from: u32,
    /// Receiver.
    pub to: u32,
    /// Send time in ns.
    pub sent: u64,
    /// Time in ns at which the message arrived or was lost.
    pub done: u64,
    /// Kind of message.
    pub kind: &'static str,
    /// Bytes.
    pub size: u32,
    /// Sent on a stream instead of in a datagram.
    pub stream: bool,
    /// Result.
    pub fate: Fate,
}

/// All messages of a run.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// For each node: index of its bundle end, a node or a group.
    pub ends: Vec<u32>,
    /// Number of bundle ends.
    pub width: usize,
    /// Length of a slice in ns.
    pub slice: u64,
    /// For each slice and pair of ends: number of arrived messages.
    pub arrived: Vec<Vec<u32>>,
    /// For each slice and pair of ends: number of lost messages.
    pub lost: Vec<Vec<u32>>,
    /// Single messages, ordered by send time after the end of the run.
    pub retained: Vec<Message>,
    /// Time ranges in which `retained` is complete; empty: the whole run.
    pub windows: Vec<(u64, u64)>,
    /// Whether only messages in windows are kept.
    pub is_windowed: bool,
    /// Number and bytes of sent messages, by kind.
    pub kinds: BTreeMap<&'static str, (u64, u64)>,
    /// Number of lost messages, by reason.
    pub reasons: BTreeMap<&'static str, u64>,
    edges: Vec<u64>,
    recent: VecDeque<Message>,
    pending: BTreeMap<u64, Message>,
}

impl Traffic {
    /// An empty collection.
    pub(super) fn new(plan: &Plan, groups: &[(String, Vec<usize>)]) -> Self {
        let mut ends: Vec<u32> = (0..plan.nodes as u32).collect();
        let mut width = plan.nodes;
        if plan.nodes > PAIRS_NODES_MAX {
            width = groups.len();
            for (index, (_, nodes)) in groups.iter().enumerate() {
                for &node in nodes.iter().filter(|node| **node < plan.nodes) {
                    ends[node] = index as u32;
                }
            }
        }
        Self { ends, width, slice: SLICE_NS, ..Self::default() }
    }

    /// Adds an event about a message. Other events are ignored.
    pub(super) fn record(&mut self, record: &Record) {
        match &record.what {
            What::Send { id, to, msg, sz, stream } => {
                let Some(from) = record.n else { return };
                let kind = self.kinds.entry(msg).or_default();
                *kind = (kind.0 + 1, kind.1 + u64::from(*sz));
                let message = Message {
                    id: *id,
                    from,
                    to: *to,
                    sent: record.t,
                    done: record.t,
                    kind: msg,
                    size: *sz,
                    stream: *stream,
                    fate: Fate::Flying,
                };
                self.pending.insert(*id, message);
                if self.pending.len() > PENDING_MAX {
                    self.pending.pop_first();
                }
            }
            What::Recv { id, .. } => self.done(record.t, *id, Fate::Arrived),
            What::Drop { id, reason, .. } => {
                *self.reasons.entry(reason).or_default() += 1;
                self.done(record.t, *id, Fate::Lost(reason));
            }
            _ => {}
        }
    }

    /// Notes an important moment. Messages near it are kept.
    pub(super) fn edge(&mut self, t: u64) {
        self.edges.push(t);
        if self.is_windowed {
            let recent = std::mem::take(&mut self.recent);
            for message in recent.into_iter().filter(|message| message.sent + WINDOW_NS >= t) {
                self.keep(message);
            }
        }
    }

    /// Ends the collection and computes the windows.
    pub(super) fn end(&mut self, t: u64, is_violated: bool) {
        if is_violated {
            self.retained.truncate(MESSAGES_MAX - RECENT_MAX);
            self.edge(t);
        }
        for message in std::mem::take(&mut self.pending).into_values() {
            if message.sent + WINDOW_NS >= t {
                self.sort_in(Message { done: t, ..message });
            }
        }
        self.retained.sort_by_key(|message| (message.sent, message.id));
        if self.is_windowed {
            for edge in std::mem::take(&mut self.edges) {
                let from = edge.saturating_sub(WINDOW_NS);
                let to = (edge + WINDOW_NS).min(t);
                match self.windows.last_mut() {
                    Some((_, last)) if *last >= from => *last = to.max(*last),
                    _ => self.windows.push((from, to)),
                }
            }
            // After the maximum number of messages, the windows are no longer complete.
            if self.retained.len() >= MESSAGES_MAX - RECENT_MAX && !is_violated {
                let last = self.retained.last().map_or(0, |message| message.sent);
                self.windows.retain(|(from, _)| *from < last);
                if let Some((_, to)) = self.windows.last_mut() {
                    *to = last.min(*to);
                }
            }
        }
    }

    fn done(&mut self, t: u64, id: u64, fate: Fate) {
        // Unknown ids: second copies of messages, or bytes from outside the cluster.
        let Some(message) = self.pending.remove(&id) else { return };
        let message = Message { done: t, fate, ..message };
        self.bundle(&message);
        self.sort_in(message);
    }

    fn sort_in(&mut self, message: Message) {
        if !self.is_windowed {
            self.retained.push(message);
            if self.retained.len() > MESSAGES_ALL {
                self.thin_out();
            }
            return;
        }
        if self.edges.last().is_some_and(|edge| message.sent <= edge + WINDOW_NS) {
            self.keep(message);
        } else {
            push_recent(&mut self.recent, message, RECENT_MAX);
        }
    }

    fn keep(&mut self, message: Message) {
        if self.retained.len() < MESSAGES_MAX {
            self.retained.push(message);
        }
    }

    /// Removes all messages that are not near an important moment.
    fn thin_out(&mut self) {
        self.is_windowed = true;
        let all = std::mem::take(&mut self.retained);
        for message in all {
            let is_near = self.edges.iter().any(|edge| edge.abs_diff(message.sent) <= WINDOW_NS);
            if is_near {
                self.retained.push(message);
            } else {
                push_recent(&mut self.recent, message, RECENT_MAX);
            }
        }
    }

    fn bundle(&mut self, message: &Message) {
        let end = |node: u32| self.ends.get(node as usize).copied().unwrap_or(0) as usize;
        let from = end(message.from);
        let to = end(message.to);
        while (message.sent / self.slice) as usize >= SLICES_MAX {
            for rows in [&mut self.arrived, &mut self.lost] {
                halve(rows, |one, two| {
                    for (sum, count) in one.iter_mut().zip(two) {
                        *sum += count;
                    }
                });
            }
            self.slice *= 2;
        }
        let slice = (message.sent / self.slice) as usize;
        let pairs = self.width * self.width;
        let rows =
            if matches!(message.fate, Fate::Lost(_)) { &mut self.lost } else { &mut self.arrived };
        if rows.len() <= slice {
            rows.resize_with(slice + 1, || vec![0; pairs]);
        }
        rows[slice][from * self.width + to] += 1;
    }
}

/// Adds an item to a queue that keeps only the last `most`.
pub(super) fn push_recent<T>(recent: &mut VecDeque<T>, item: T, most: usize) {
    if recent.len() >= most {
        recent.pop_front();
    }
    recent.push_back(item);
}
