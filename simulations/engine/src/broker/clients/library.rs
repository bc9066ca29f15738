//! How go-nsq 1.1 and pynsq 0.9 share a consumer's `max_in_flight` among its connections.
//!
//! Their backoff after a failed job is left out. Times are in ns of the run.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::rng::Draw;
use crate::world::nanos;

/// Time between two redistributions of RDY.
pub(crate) const REDISTRIBUTE_PERIOD: Duration = Duration::from_secs(5);

/// Both libraries finish a later delivery without showing it to the application.
pub(crate) const ATTEMPTS_MAX: u16 = 5;

/// `low_rdy_idle_timeout`: a connection without messages for so long gives up a scarce RDY.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// go-nsq's `low_rdy_timeout`: a busy connection keeps a scarce RDY for so long.
const TURN_MAX: Duration = Duration::from_secs(30);

/// A client library.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Library {
    GoNsq,
    Pynsq,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    rdy: u64,
    /// The RDY that its node has.
    sent_rdy: u64,
    rdy_since: u64,
    last_message_at: u64,
    /// When the consumer is done with the messages that it has from this connection.
    busy_until: u64,
}

impl Connection {
    const fn set_rdy(&mut self, rdy: u64, now: u64) {
        if rdy != self.rdy {
            self.rdy = rdy;
            self.rdy_since = now;
        }
    }
}

/// The RDY of each connection of one consumer.
#[derive(Clone, Debug)]
pub(crate) struct ReadyCounts {
    library: Library,
    max_in_flight: u64,
    /// By node.
    connections: BTreeMap<usize, Connection>,
}

impl ReadyCounts {
    pub(crate) const fn new(library: Library, max_in_flight: u64) -> Self {
        Self { library, max_in_flight, connections: BTreeMap::new() }
    }

    pub(crate) const fn library(&self) -> Library {
        self.library
    }

    /// Notes a new connection. The others lower their RDY for it, but not below 1.
    pub(crate) fn connected(&mut self, node: usize, now: u64) {
        let new =
            Connection { rdy: 0, sent_rdy: 0, rdy_since: now, last_message_at: now, busy_until: 0 };
        self.connections.insert(node, new);
        let share = self.share();
        for connection in self.connections.values_mut() {
            connection.set_rdy(connection.rdy.min(share), now);
        }
        let wanted = match self.library {
            Library::GoNsq => share,
            // It raises the RDY when the first message comes.
            Library::Pynsq => 1,
        };
        self.raise(node, wanted, now);
    }

    /// Notes the end of a connection. Its RDY is unused until the next redistribution.
    pub(crate) fn closed(&mut self, node: usize) {
        self.connections.remove(&node);
    }

    /// Notes a message, on which the consumer works until `done_at`.
    pub(crate) fn received(&mut self, node: usize, now: u64, done_at: u64) {
        let Some(connection) = self.connections.get_mut(&node) else { return };
        connection.last_message_at = now;
        connection.busy_until = connection.busy_until.max(done_at);
        if self.library == Library::Pynsq {
            self.raise(node, self.share(), now);
        }
    }

    /// Moves a scarce RDY to other connections. This is called every [`REDISTRIBUTE_PERIOD`].
    pub(crate) fn redistribute(&mut self, now: u64, draw: Draw) {
        if self.connections.len() as u64 <= self.max_in_flight {
            for node in self.nodes_where(|it| it.rdy == 0) {
                self.raise(node, self.share(), now);
            }
            return;
        }

        for connection in self.connections.values_mut() {
            let is_idle = now - connection.last_message_at > nanos(IDLE_MAX);
            let has_had_its_turn =
                self.library == Library::GoNsq && now - connection.rdy_since > nanos(TURN_MAX);
            if is_idle || has_had_its_turn {
                connection.set_rdy(0, now);
            }
        }
        let (mut candidates, count) = match self.library {
            Library::GoNsq => (self.nodes_where(|_| true), self.unused()),
            Library::Pynsq => self.candidates_of_pynsq(now, draw),
        };
        for field in 1..=count.min(candidates.len() as u64) {
            let node = candidates.remove(draw.pick(field, candidates.len()));
            self.raise(node, 1, now);
        }
    }

    /// The nodes that pynsq may give a RDY of 1, and how many of them get one.
    fn candidates_of_pynsq(&mut self, now: u64, draw: Draw) -> (Vec<usize>, u64) {
        let in_use = self.nodes_where(|it| it.rdy > 0 || it.busy_until > now).len() as u64;
        let count = self.max_in_flight.saturating_sub(in_use);
        // So it leaves a node with traffic only if it has a message of that node at this moment.
        let busy = self.nodes_where(|it| it.busy_until > now);
        if count == 0 && !busy.is_empty() {
            let node = busy[draw.pick(0, busy.len())];
            self.connections.entry(node).and_modify(|it| it.set_rdy(0, now));
        }
        (self.nodes_where(|it| it.rdy == 0 && it.busy_until <= now), count)
    }

    /// The RDY commands that are yet to be sent, by node.
    pub(crate) fn take_commands(&mut self) -> Vec<(usize, u64)> {
        let mut commands = Vec::new();
        for (&node, connection) in &mut self.connections {
            if connection.sent_rdy != connection.rdy {
                connection.sent_rdy = connection.rdy;
                commands.push((node, connection.rdy));
            }
        }
        commands
    }

    /// Raises the RDY of a connection towards `wanted`, as far as `max_in_flight` allows.
    fn raise(&mut self, node: usize, wanted: u64, now: u64) {
        let unused = self.unused();
        if let Some(connection) = self.connections.get_mut(&node) {
            connection.set_rdy(wanted.clamp(connection.rdy, connection.rdy + unused), now);
        }
    }

    fn share(&self) -> u64 {
        (self.max_in_flight / self.connections.len().max(1) as u64).max(1)
    }

    fn unused(&self) -> u64 {
        self.max_in_flight - self.connections.values().map(|it| it.rdy).sum::<u64>()
    }

    fn nodes_where(&self, is_wanted: impl Fn(&Connection) -> bool) -> Vec<usize> {
        self.connections.iter().filter(|(_, it)| is_wanted(it)).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Domain;

    const SECOND: u64 = 1_000_000_000;

    fn connected(library: Library, max_in_flight: u64, nodes: usize) -> ReadyCounts {
        let mut counts = ReadyCounts::new(library, max_in_flight);
        for node in 0..nodes {
            counts.connected(node, 0);
        }
        counts
    }

    /// The nodes that have RDY in ten minutes, in which node 0 has a quick job whenever it may.
    fn visited(library: Library, has_traffic: bool) -> BTreeSet<usize> {
        let mut counts = connected(library, 1, 3);
        let mut visited = BTreeSet::new();
        for now in (1..=120).map(|round| round * 5 * SECOND) {
            if has_traffic && counts.nodes_where(|it| it.rdy > 0) == [0] {
                counts.received(0, now - SECOND, now - SECOND);
            }
            counts.redistribute(now, Domain::new(0, "test").draw(&[now]));
            let ready = counts.nodes_where(|it| it.rdy > 0);
            assert_eq!(ready.len(), 1);
            visited.extend(ready);
        }
        visited
    }

    #[test]
    fn connections_share_max_in_flight() {
        assert_eq!(connected(Library::GoNsq, 7, 3).take_commands(), [(0, 2), (1, 2), (2, 2)]);
        assert_eq!(connected(Library::GoNsq, 1, 3).take_commands(), [(0, 1)]);

        let mut pynsq = connected(Library::Pynsq, 7, 2);
        assert_eq!(pynsq.take_commands(), [(0, 1), (1, 1)]);
        pynsq.received(1, SECOND, SECOND);
        assert_eq!(pynsq.take_commands(), [(1, 3)]);
    }

    #[test]
    fn a_single_rdy_visits_all_nodes_unless_pynsq_has_found_traffic() {
        assert_eq!(visited(Library::GoNsq, true), [0, 1, 2].into());
        assert_eq!(visited(Library::Pynsq, false), [0, 1, 2].into());
        assert_eq!(visited(Library::Pynsq, true), [0].into());
    }

    #[test]
    fn the_rdy_of_a_lost_connection_moves_at_the_next_redistribution() {
        let mut counts = connected(Library::GoNsq, 1, 2);
        counts.take_commands();
        counts.closed(0);
        assert_eq!(counts.take_commands(), []);
        counts.redistribute(5 * SECOND, Domain::new(0, "test").draw(&[]));
        assert_eq!(counts.take_commands(), [(1, 1)]);
    }
}
