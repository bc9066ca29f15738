//! The latest pause of each queue, and how two nodes merge what they know. There is no I/O here.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{Setting, Subject};

/// Most queues in the table. Pauses that have ended are forgotten first, the oldest of them first.
pub(super) const QUEUES_MAX: usize = 10_000;

/// What the cluster's last request for a queue means now.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum State {
    /// Every node pauses the queue, also one that creates it later.
    Paused,
    /// The queue was deleted, or unpaused at one node. Each node keeps the state that it has.
    Released,
    /// Every node resumes the queue.
    Resumed,
    /// The queue was resumed, and then paused at one node. Only a node that still has the cluster's
    /// pause resumes it, because any other may have been paused after the resume too.
    Superseded,
}

impl State {
    const ALL: [Self; 4] = [Self::Paused, Self::Released, Self::Resumed, Self::Superseded];

    const fn name(self) -> &'static str {
        match self {
            Self::Paused => "paused",
            Self::Released => "released",
            Self::Resumed => "resumed",
            Self::Superseded => "superseded",
        }
    }
}

/// Of two entries for one queue, the greater one wins. A release keeps the time and the node of its
/// pause, so it wins against that pause and against no later request. The same goes for a
/// superseded resume.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Entry {
    /// Unix time of the request in milliseconds, but above that of the entry before.
    at: u64,
    /// The node that got the request.
    node: NodeId,
    state: State,
}

/// The latest entry of each topic and channel that was paused or resumed in the whole cluster.
#[derive(Debug, Default)]
pub(super) struct Table {
    entries: BTreeMap<Subject, Entry>,
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn state(&self, queue: &Subject) -> Option<State> {
        self.entries.get(queue).map(|entry| entry.state)
    }

    /// The queues that are paused.
    pub(super) fn paused(&self) -> Vec<Subject> {
        let paused = self.entries.iter().filter(|(_, entry)| entry.state == State::Paused);
        paused.map(|(queue, _)| queue.clone()).collect()
    }

    /// Notes a request that `node` has got at `now`, in Unix milliseconds. Returns `false` if too
    /// many queues are paused.
    pub(super) fn request(
        &mut self,
        queue: &Subject,
        state: State,
        node: NodeId,
        now: u64,
    ) -> bool {
        let is_new = !self.entries.contains_key(queue);
        if is_new && state == State::Paused && self.paused().len() >= QUEUES_MAX {
            return false;
        }
        let at = self.entries.get(queue).map_or(now, |known| now.max(known.at.saturating_add(1)));
        self.entries.insert(queue.clone(), Entry { at, node, state });
        self.trim();
        true
    }

    /// Releases the pause of a queue, if it has one.
    pub(super) fn release(&mut self, queue: &Subject) {
        if let Some(entry) = self.entries.get_mut(queue).filter(|it| it.state == State::Paused) {
            entry.state = State::Released;
        }
    }

    /// Notes that a queue was paused at one node, if the last request has resumed it.
    pub(super) fn supersede(&mut self, queue: &Subject) {
        if let Some(entry) = self.entries.get_mut(queue).filter(|it| it.state == State::Resumed) {
            entry.state = State::Superseded;
        }
    }

    /// The last request for a queue as a setting of the replicator, if it was a resume.
    pub(super) fn resume(&self, queue: &Subject) -> Option<Setting> {
        let Entry { at, node, state } = *self.entries.get(queue)?;
        let is_resume = matches!(state, State::Resumed | State::Superseded);
        is_resume.then_some(Setting { at, node, is_paused: false })
    }

    /// The table for the disk and for other nodes, with a line for each queue: topic, subject,
    /// time, node, state.
    pub(super) fn text(&self) -> String {
        String::from_iter(self.entries.iter().map(|(queue, Entry { at, node, state })| {
            format!("{} {} {at} {node} {}\n", queue.topic(), queue.key(), state.name())
        }))
    }

    /// Takes the newer entries of a [`text`](Self::text), and returns their queues. Lines that it
    /// cannot read are skipped.
    pub(super) fn merge(&mut self, text: &str) -> Vec<Subject> {
        let mut changed = Vec::new();
        for (queue, entry) in text.lines().filter_map(parse) {
            if self.entries.get(&queue).is_none_or(|known| *known < entry) {
                self.entries.insert(queue.clone(), entry);
                changed.push(queue);
            }
        }
        self.trim();
        changed.retain(|queue| self.entries.contains_key(queue));
        changed
    }

    /// All nodes forget the same entries, so their tables become equal even at the limit.
    fn trim(&mut self) {
        let excess = self.entries.len().saturating_sub(QUEUES_MAX);
        if excess == 0 {
            return;
        }
        let mut ranked = Vec::from_iter(self.entries.clone());
        ranked.sort_by_key(|(_, entry)| (entry.state == State::Paused, *entry));
        for (queue, _) in &ranked[..excess] {
            self.entries.remove(queue);
        }
    }
}

fn parse(line: &str) -> Option<(Subject, Entry)> {
    let [topic, key, at, node, state] = *line.split(' ').collect::<Vec<_>>() else { return None };
    let queue = Subject::of(TopicName::new(topic).ok()?, key)?;
    let entry = Entry {
        at: at.parse().ok()?,
        node: NodeId(u64::from_str_radix(node, 16).ok()?),
        state: State::ALL.into_iter().find(|known| known.name() == state)?,
    };
    (!matches!(queue, Subject::Deletion(_))).then_some((queue, entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(number: usize) -> Subject {
        Subject::of(TopicName::new(format!("t{number}")).unwrap(), "c").unwrap()
    }

    fn copy(table: &Table) -> Table {
        let mut copy = Table::default();
        copy.merge(&table.text());
        copy
    }

    #[test]
    fn a_request_wins_against_those_that_its_node_knows_whatever_its_clock_says() {
        let mut ahead = Table::default();
        ahead.request(&queue(0), State::Paused, NodeId(2), 9_000);
        let mut behind = copy(&ahead);
        behind.request(&queue(0), State::Resumed, NodeId(1), 5);
        assert_eq!(behind.merge(&ahead.text()), []);
        assert_eq!(ahead.merge(&behind.text()), [queue(0)]);
        assert_eq!(ahead.state(&queue(0)), Some(State::Resumed));
    }

    #[test]
    fn a_release_ends_its_own_pause_and_no_later_request() {
        let mut paused = Table::default();
        paused.request(&queue(0), State::Paused, NodeId(1), 5);
        let mut released = copy(&paused);
        released.release(&queue(0));
        assert_eq!(copy(&paused).merge(&released.text()), [queue(0)]);
        for state in [State::Paused, State::Resumed] {
            let mut later = copy(&paused);
            later.request(&queue(0), state, NodeId(1), 5);
            later.merge(&released.text());
            assert_eq!(later.state(&queue(0)), Some(state));
        }
    }

    #[test]
    fn a_full_table_forgets_ended_pauses_and_refuses_more_than_its_limit() {
        let mut table = Table::default();
        table.merge(&String::from_iter((1..QUEUES_MAX).map(|it| format!("t{it} c 1 a1 paused\n"))));
        assert!(table.request(&queue(0), State::Resumed, NodeId(1), 7));
        assert!(table.request(&queue(QUEUES_MAX), State::Paused, NodeId(1), 8));
        assert_eq!(table.state(&queue(0)), None);
        assert!(!table.request(&queue(0), State::Paused, NodeId(1), 9));
        assert_eq!(table.merge("t0 c 7 a1 resumed"), [], "or it would circle");
        assert_eq!(table.paused().len(), QUEUES_MAX);
    }

    #[test]
    fn a_line_that_no_node_has_written_is_skipped() {
        let text = "\nt c 1 a1\nt c 1 a1 other\nt +deletion 1 a1 paused\nt/ c 1 a1 paused";
        assert_eq!(Table::default().merge(text), []);
    }
}
