//! Consumers, their connections, and their answers on the way.

pub(crate) mod library;

use std::collections::BTreeMap;

use self::library::ReadyCounts;
use super::Subscription;
use super::process::Answer;
use super::stalls::Stalls;

/// One consumer of one channel. It asks `/lookup` and connects to every listed node. With gateways
/// it has a [session](super::gateways::Session) instead.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) topic: u32,
    pub(crate) channel: u32,
    /// RDY on each connection, unless it is a stock consumer.
    pub(crate) rdy: u64,
    /// The node beside which it runs. `None`: it reaches every node.
    pub(crate) place: Option<usize>,
    /// By node: the connection, or the attempt to get one.
    pub(crate) links: BTreeMap<usize, Link>,
    /// Set while it runs with a client library.
    pub(crate) stock: Option<StockClient>,
}

/// The state of a consumer's client library.
#[derive(Clone, Debug)]
pub(crate) struct StockClient {
    pub(crate) ready: ReadyCounts,
    /// The nodes that it dials, each with the number of its machine. `None`: it asks `/lookup`.
    pub(crate) addresses: Option<BTreeMap<usize, u32>>,
    /// Until then (ns of the run), each message crashes it.
    pub(crate) crashes_until: u64,
    /// The numbers of the messages with which it is about to crash.
    pub(crate) fatal_messages: Vec<(Subscription, u64)>,
    /// Whether it has crashed, and waits for its restart.
    pub(crate) is_down: bool,
}

/// A consumer's connection to one node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Link {
    /// The attempts that failed so far. The next one follows.
    Trying(u32),
    /// The subscription waits, because the node has not heard from the cluster yet.
    WaitingRequest,
    /// The number of the connection at the node.
    Open(u64),
}

/// A connection as its node knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conn {
    pub(crate) consumer: u32,
    pub(crate) topic: u32,
    pub(crate) channel: u32,
    /// Whether a pull of the connection is on the queue.
    pub(crate) is_pull_scheduled: bool,
    /// The number of the leg, if the consumer is behind a gateway.
    pub(crate) leg: Option<u32>,
}

/// An answer on its way from a consumer to its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reply {
    pub(crate) node: usize,
    pub(crate) incarnation: u32,
    pub(crate) conn: u64,
    pub(crate) id: u64,
    pub(crate) number: u64,
    pub(crate) answer: Answer,
}

/// All consumers.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) consumers: Vec<Consumer>,
    /// By node and number.
    pub(crate) conns: BTreeMap<(usize, u64), Conn>,
    /// Whether the stock consumers have become fast ones, for the end of the run.
    pub(crate) are_fast: bool,
    pub(crate) stalls: Stalls,
}

impl Clients {
    /// Ends the connections to a node that `is_selected` selects. Returns them.
    pub(crate) fn hang_up(
        &mut self,
        node: usize,
        is_selected: impl Fn(&Conn) -> bool,
    ) -> Vec<(u64, Conn)> {
        let all = (node, 0)..=(node, u64::MAX);
        let ended: Vec<(u64, Conn)> = self
            .conns
            .range(all)
            .filter(|(_, conn)| is_selected(conn))
            .map(|(&(_, number), &conn)| (number, conn))
            .collect();
        for (number, conn) in &ended {
            self.conns.remove(&(node, *number));
            if conn.leg.is_none()
                && let Some(consumer) = self.consumers.get_mut(conn.consumer as usize)
            {
                consumer.links.insert(node, Link::Trying(0));
            }
        }
        ended
    }
}
