//! Streams between nodes. They keep the order of frames as long as the link works.
//!
//! Each direction is a queue, and only its head has an event. A partition delays the head until it
//! heals or the stream times out, as with TCP.

use std::collections::VecDeque;
use std::net::SocketAddr;

use grapevine_gossip::cluster::ConnId;
use rustc_hash::FxHashMap;

use super::node::{Arrival, BALANCER, Node, translated};
use super::outputs::OUTSIDE;
use super::queue::Event;
use super::record::TraceTag;
use super::{End, World};
use crate::network::RETRY_NS;
use crate::outcome::Violation;
use crate::rng::Domain;

/// Timeout for a connection attempt to a machine that does not answer, in ns.
const CONNECT_NS_MAX: u64 = 3_000_000_000;

/// Longest time that a stream may make no progress, in ns; see `agent::stream`.
const STALL_NS_MAX: u64 = 10_000_000_000;

/// Time between connection attempts, whose round trip is not known yet: RFC 6298, 2.1. Linux uses
/// it for the first four attempts, and for neighbour discovery.
const CONNECT_RETRY_NS: u64 = 1_000_000_000;

/// The sides of a stream, which are indices into its ends and directions.
const OPENER: u8 = 0;
const ACCEPTOR: u8 = 1;

/// An item on its way through a stream.
#[derive(Debug)]
enum Item {
    /// The attempt to open the stream.
    Connect,
    Connected,
    Frame(Vec<u8>, TraceTag),
    Closed {
        is_refused: bool,
    },
}

/// One end of a stream. `node` may be [`OUTSIDE`].
#[derive(Clone, Copy, Debug)]
struct PipeEnd {
    node: u32,
    incarnation: u32,
    conn: ConnId,
    is_open: bool,
}

/// Items on their way to one end.
#[derive(Debug, Default)]
struct Direction {
    items: VecDeque<(u64, Item)>,
    /// When the last item arrives.
    last: u64,
    /// When the last frame has left the sender, over a link with a rate.
    left: u64,
    /// Whether the head has an event on the queue.
    is_armed: bool,
    /// Since when a partition delays the head.
    stalled_since: Option<u64>,
}

/// A stream between two ends.
#[derive(Debug)]
struct Pipe {
    ends: [PipeEnd; 2],
    directions: [Direction; 2],
}

/// Streams that are open or being opened.
#[derive(Debug, Default)]
pub(super) struct Pipes {
    by_number: FxHashMap<u32, Pipe>,
    opened: u32,
}

impl Pipes {
    /// The node at the other end of `node`'s stream `conn`.
    pub(super) fn other_end(&self, node: &Node, conn: ConnId) -> Option<u32> {
        let (pipe, side) = node.conns.get(&conn)?;
        Some(self.by_number.get(pipe)?.ends[1 - usize::from(*side)].node)
    }

    /// Closes `node`'s end of `conn` without a notice to the peer. Returns number, side and pipe.
    fn shut(&mut self, node: &mut Node, conn: ConnId) -> Option<(u32, u8, &Pipe)> {
        let (number, side) = node.conns.remove(&conn)?;
        let pipe = self.by_number.get_mut(&number)?;
        pipe.ends[usize::from(side)].is_open = false;
        pipe.directions[usize::from(side)].items.clear();
        Some((number, side, pipe))
    }
}

impl World<'_> {
    /// A node opens a stream.
    pub(super) fn connect(&mut self, from: usize, conn: ConnId, to: SocketAddr) {
        let to = if to == BALANCER { self.balance(from, conn) } else { self.index_of(to) };
        let opener = PipeEnd {
            node: from as u32,
            incarnation: self.nodes[from].incarnation,
            conn,
            is_open: true,
        };
        let pipe = self.open_pipe(opener, to);
        self.nodes[from].conns.insert(conn, (pipe, OPENER));
        match to {
            Some(to) => {
                let delay = self.network.stream_delay(from, to);
                self.push(pipe, ACCEPTOR, delay, Item::Connect);
            }
            // No node has that address.
            None => self.push(pipe, OPENER, CONNECT_NS_MAX, Item::Closed { is_refused: false }),
        }
    }

    /// The seed to which the load balancer passes a stream: any that runs.
    fn balance(&self, from: usize, conn: ConnId) -> Option<usize> {
        let seeds = self.plan.seeds.iter().copied();
        let running = Vec::from_iter(seeds.filter(|&seed| self.nodes[seed].cluster.is_some()));
        let ids = [from as u64, u64::from(self.nodes[from].incarnation), conn.0];
        let word = Domain::new(self.plan.seed, "balancer").draw(&ids).bits(0);
        running.get(word.checked_rem(running.len() as u64)? as usize).copied()
    }

    /// Opens a stream from outside to `to` and sends `frames`. Then closes it, or stays silent.
    pub(super) fn intrude(&mut self, to: usize, frames: Vec<Vec<u8>>, closes: bool) {
        let outside = PipeEnd {
            node: OUTSIDE,
            incarnation: 0,
            conn: ConnId(u64::from(u32::MAX)),
            is_open: true,
        };
        let pipe = self.open_pipe(outside, Some(to));
        let delay = 200_000;
        self.push(pipe, ACCEPTOR, delay, Item::Connect);
        for frame in frames {
            let tag = self.tag(OUTSIDE);
            self.push(pipe, ACCEPTOR, delay, Item::Frame(frame, tag));
        }
        if closes {
            self.push(pipe, ACCEPTOR, delay, Item::Closed { is_refused: false });
        }
    }

    fn open_pipe(&mut self, opener: PipeEnd, to: Option<usize>) -> u32 {
        let node = to.map_or(OUTSIDE, |to| to as u32);
        let acceptor = PipeEnd { node, incarnation: 0, conn: ConnId(0), is_open: false };
        self.pipes.opened += 1;
        let pipe = Pipe {
            ends: [opener, acceptor],
            directions: [Direction::default(), Direction::default()],
        };
        self.pipes.by_number.insert(self.pipes.opened, pipe);
        self.pipes.opened
    }

    /// Adds an item on the way to `side`, behind all others.
    fn push(&mut self, number: u32, side: u8, delay: u64, item: Item) {
        let now = self.now;
        let Some(pipe) = self.pipes.by_number.get_mut(&number) else { return };
        let direction = &mut pipe.directions[usize::from(side)];
        direction.last = direction.last.max(now + delay);
        direction.items.push_back((direction.last, item));
        if !direction.is_armed {
            direction.is_armed = true;
            self.queue.add(direction.last, Event::Pipe { pipe: number, side });
        }
    }

    pub(super) fn write(&mut self, from: usize, conn: ConnId, mut bytes: Vec<u8>) {
        let Some(&(number, side)) = self.nodes[from].conns.get(&conn) else { return };
        let tag = self.tag(from as u32);
        let to = self.pipes.other_end(&self.nodes[from], conn).unwrap_or(OUTSIDE);
        let target = (to != OUTSIDE).then_some(to as usize);
        self.record_send(tag, target, &bytes, true);
        self.nodes[from].wire.translate(&mut bytes);
        let delay = match target {
            Some(to) => {
                let now = self.now;
                let sending = self.network.stream_sending(from, to, bytes.len());
                let Some(pipe) = self.pipes.by_number.get_mut(&number) else { return };
                let direction = &mut pipe.directions[1 - usize::from(side)];
                direction.left = direction.left.max(now) + sending;
                direction.left - now + self.network.stream_delay(from, to)
            }
            None => 0,
        };
        self.push(number, 1 - side, delay, Item::Frame(bytes, tag));
    }

    /// Closes one end. The other end learns of it after all that was written.
    pub(super) fn close(&mut self, from: usize, conn: ConnId) {
        let Some((number, side, pipe)) = self.pipes.shut(&mut self.nodes[from], conn) else {
            return;
        };
        let other = pipe.ends[1 - usize::from(side)];
        if !other.is_open && pipe.directions[1 - usize::from(side)].items.is_empty() {
            self.pipes.by_number.remove(&number);
            return;
        }
        let delay = match other.node {
            OUTSIDE => 0,
            to => self.network.stream_delay(from, to as usize),
        };
        self.push(number, 1 - side, delay, Item::Closed { is_refused: false });
    }

    /// Ends the streams of a process that ended. `is_powered_off`: its kernel is down too.
    ///
    /// The kernel of a killed process sends what the process had written. If the process left data
    /// unread, the kernel resets the stream instead (RFC 1122, 4.2.2.13). After a reset, or without
    /// power, nothing more is sent.
    pub(super) fn end_streams(&mut self, node: usize, is_powered_off: bool, how: End) {
        let conns: Vec<ConnId> = self.nodes[node].conns.keys().copied().collect();
        for conn in conns {
            let ids = [node as u64, u64::from(self.nodes[node].incarnation), conn.0];
            let is_reset = Domain::new(self.plan.seed, "reset").draw(&ids).chance(0, 0.5);
            if is_powered_off || (how == End::Crashed && is_reset) {
                self.lose_unsent(node, conn);
            }
            if is_powered_off {
                self.pipes.shut(&mut self.nodes[node], conn);
            } else {
                self.close(node, conn);
            }
        }
    }

    /// Breaks the streams of a node whose address is gone.
    pub(super) fn break_streams(&mut self, node: usize) -> Result<(), Violation> {
        let pipes = Vec::from_iter(self.nodes[node].conns.values().map(|&(number, _)| number));
        for number in pipes {
            self.give_up(number)?;
        }
        Ok(())
    }

    /// Drops frames that were written and have not arrived.
    fn lose_unsent(&mut self, node: usize, conn: ConnId) {
        if let Some(&(number, side)) = self.nodes[node].conns.get(&conn)
            && let Some(pipe) = self.pipes.by_number.get_mut(&number)
        {
            let items = &mut pipe.directions[1 - usize::from(side)].items;
            items.retain(|(_, item)| !matches!(item, Item::Frame(..)));
        }
    }

    /// Delivers the head of the items on their way to `side`.
    pub(super) fn deliver(&mut self, number: u32, side: u8) -> Result<(), Violation> {
        let now = self.now;
        let Some(pipe) = self.pipes.by_number.get_mut(&number) else { return Ok(()) };
        let to = pipe.ends[usize::from(side)];
        let from = pipe.ends[1 - usize::from(side)];
        let is_partitioned = to.node != OUTSIDE
            && from.node != OUTSIDE
            && !self.network.connects(from.node as usize, to.node as usize);
        let direction = &mut pipe.directions[usize::from(side)];
        direction.is_armed = false;
        // A close passes a partition. It may be a timeout of the receiver's own kernel.
        let is_local =
            matches!(direction.items.front(), Some((_, Item::Closed { .. }))) && !from.is_open;
        if is_partitioned && !is_local {
            let since = *direction.stalled_since.get_or_insert(now);
            let is_connect = matches!(direction.items.front(), Some((_, Item::Connect)));
            let (most, retry) = if is_connect {
                (CONNECT_NS_MAX, CONNECT_RETRY_NS)
            } else {
                (STALL_NS_MAX, RETRY_NS)
            };
            if now - since >= most {
                return self.give_up(number);
            }
            direction.is_armed = true;
            self.queue.add(now + retry, Event::Pipe { pipe: number, side });
            return Ok(());
        }
        direction.stalled_since = None;
        let item = direction.items.pop_front();
        if let Some((at, _)) = direction.items.front() {
            direction.is_armed = true;
            self.queue.add((*at).max(now), Event::Pipe { pipe: number, side });
        }
        match item {
            Some((_, item)) => self.arrive(number, side, item),
            None => Ok(()),
        }
    }

    fn arrive(&mut self, number: u32, side: u8, item: Item) -> Result<(), Violation> {
        let Some(pipe) = self.pipes.by_number.get_mut(&number) else { return Ok(()) };
        let end = &mut pipe.ends[usize::from(side)];
        if matches!(item, Item::Connect) {
            return self.accept(number);
        }
        if !end.is_open || end.node == OUTSIDE {
            let is_over = pipe.ends.iter().all(|end| !end.is_open)
                && pipe.directions.iter().all(|direction| direction.items.is_empty());
            if is_over {
                self.pipes.by_number.remove(&number);
            }
            return Ok(());
        }
        let index = end.node as usize;
        let incarnation = end.incarnation;
        let conn = end.conn;
        if self.nodes[index].incarnation != incarnation {
            return Ok(());
        }
        let arrival = match item {
            Item::Connect => return Ok(()),
            Item::Connected => Arrival::Connected(conn),
            Item::Frame(mut bytes, tag) => {
                self.nodes[index].wire.translate(&mut bytes);
                Arrival::Frame { conn, bytes, tag }
            }
            Item::Closed { is_refused } => {
                end.is_open = false;
                if !pipe.ends[1 - usize::from(side)].is_open {
                    self.pipes.by_number.remove(&number);
                }
                self.nodes[index].conns.remove(&conn);
                Arrival::Closed { conn, is_refused }
            }
        };
        self.give(index, arrival)
    }

    /// Handles an attempt to open a stream at the machine that it is meant for.
    fn accept(&mut self, number: u32) -> Result<(), Violation> {
        let Some(pipe) = self.pipes.by_number.get_mut(&number) else { return Ok(()) };
        let from = pipe.ends[0].node;
        let to = pipe.ends[1].node as usize;
        let node = &mut self.nodes[to];
        if node.cluster.is_none() {
            let (delay, is_refused) = if node.is_powered_off {
                (CONNECT_NS_MAX, false)
            } else if from == OUTSIDE {
                (0, true)
            } else {
                (self.network.stream_delay(to, from as usize), true)
            };
            self.push(number, OPENER, delay, Item::Closed { is_refused });
            return Ok(());
        }
        let conn = ConnId(ConnId::ACCEPTED + node.accepted);
        node.accepted += 1;
        node.conns.insert(conn, (number, ACCEPTOR));
        pipe.ends[1] =
            PipeEnd { node: to as u32, incarnation: node.incarnation, conn, is_open: true };
        // The kernel answers even if the process is paused.
        if from != OUTSIDE {
            let delay = self.network.stream_delay(to, from as usize);
            self.push(number, OPENER, delay, Item::Connected);
        }
        let source = self.nodes.get(from as usize).map_or(translated(usize::MAX), Node::addr);
        self.give(to, Arrival::Accepted(conn, source))
    }

    /// Ends a stream that was held up for too long, and tells both ends.
    fn give_up(&mut self, number: u32) -> Result<(), Violation> {
        let Some(pipe) = self.pipes.by_number.remove(&number) else { return Ok(()) };
        for end in pipe.ends {
            if !end.is_open || end.node == OUTSIDE {
                continue;
            }
            let node = &mut self.nodes[end.node as usize];
            if node.incarnation == end.incarnation {
                node.conns.remove(&end.conn);
                let arrival = Arrival::Closed { conn: end.conn, is_refused: false };
                self.give(end.node as usize, arrival)?;
            }
        }
        Ok(())
    }
}
