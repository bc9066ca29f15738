//! Events to come, by time.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::broker::BrokerEvent;
use super::outputs::Packet;
use crate::disk::Write;

/// Something that happens at a certain time.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A datagram reaches a node's socket.
    Datagram { to: u32, packet: Rc<Packet> },
    /// A node's timers may be due.
    Wake { node: u32 },
    /// A node that was busy or paused handles what waits.
    Resume { node: u32 },
    /// The next item on a stream reaches this end.
    Pipe { pipe: u32, side: u8 },
    /// A node's process starts, if none runs.
    Start { node: u32, fault: u32 },
    /// Something happens to the process `incarnation` of a node, unless that process has ended.
    Task { node: u32, incarnation: u32, task: Task },
    /// A fault begins.
    Begin { fault: u32 },
    /// A fault ends.
    End { fault: u32 },
    /// A machine is removed, if the node that was stopped for its replacement has ended.
    Remove { fault: u32 },
    /// The machine that replaces it starts.
    Add { fault: u32 },
    /// A node receives junk from outside the cluster.
    Junk { fault: u32, number: u32 },
    /// Clients change something.
    Churn { number: u32 },
    /// A client asks a node for a topic.
    Lookup { number: u32 },
    /// An event of the brokers' clients.
    Broker(BrokerEvent),
    /// The faults end.
    Heal,
    /// The rules about all nodes are checked.
    CheckAll,
    /// The recorder gets a sample.
    Sample,
}

/// Something that happens to one process.
#[derive(Clone, Debug)]
pub(super) enum Task {
    /// A seed's name is resolved.
    Resolved(usize),
    /// A write to the node's disk ends.
    Written(Write),
    /// The process has written its epoch and begins to gossip.
    Booted,
    /// The time for its leave message is over.
    Gone,
    /// Foreign producers send PING.
    Ping,
    /// An event of its broker.
    Broker(BrokerEvent),
}

impl Event {
    /// The node at which the event happens, if that is known in advance.
    pub(super) fn node(&self) -> Option<u32> {
        match *self {
            Self::Datagram { to: node, .. }
            | Self::Wake { node }
            | Self::Resume { node }
            | Self::Start { node, .. }
            | Self::Task { node, .. } => Some(node),
            _ => None,
        }
    }
}

/// Events by time. Events of one instant keep the order in which they were added.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// By time, and by the number of events added before.
    waiting: BTreeMap<(u64, u64), Event>,
    added: u64,
}

impl Queue {
    /// Adds an event at `at`, in ns from the start.
    pub(super) fn add(&mut self, at: u64, event: Event) {
        self.added += 1;
        self.waiting.insert((at, self.added), event);
    }

    /// The next event and its time, unless it is later than `end`.
    pub(super) fn next(&mut self, end: u64) -> Option<(u64, Event)> {
        let first = self.waiting.first_entry().filter(|first| first.key().0 <= end)?;
        let ((at, _), event) = first.remove_entry();
        Some((at, event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_happen_by_time_and_then_in_the_order_they_were_added() {
        let mut queue = Queue::default();
        for (at, node) in [(7, 0), (5, 1), (7, 2), (5, 3), (9, 4)] {
            queue.add(at, Event::Wake { node });
        }
        let next = std::iter::from_fn(|| queue.next(8));
        let nodes: Vec<u32> = next.filter_map(|(_, event)| event.node()).collect();
        assert_eq!(nodes, [1, 3, 0, 2], "what is later than the end waits");
    }
}
