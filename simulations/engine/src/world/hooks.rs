//! Types in which the world reports to the oracle, and names of nodes and topics.

use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::node_state::Key;
use grapevine_gossip::{Producer, ProducerId};

use crate::trace::Nsqd;

/// Why a node's core was called.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Cause {
    /// Its process has just started and has written its own facts.
    Start,
    /// A datagram arrived.
    Datagram,
    /// A frame arrived.
    Frame,
    /// A stream was opened, accepted or closed.
    Stream,
    /// A timer was due.
    Wake,
    /// The requested epoch is durable.
    Persisted,
    /// A seed's name was resolved.
    Resolved,
    /// Its nsqd, a foreign producer or a client of its HTTP API did something.
    Local,
    /// The node was told to leave.
    Leave,
}

/// An action at a node, in NSQ's words. The node's state must show it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action<'a> {
    /// A producer describes itself. It is the node's own nsqd or a foreign one.
    Describes { producer: ProducerId, what: &'a Producer },
    /// A producer has a topic, and perhaps a channel in it.
    Registers { producer: ProducerId, topic: &'a str, channel: Option<&'a str> },
    /// The node's own nsqd deletes a channel, or a topic with all its channels.
    Deletes { topic: &'a str, channel: Option<&'a str> },
    /// A foreign producer drops a channel or a topic. Their names stay.
    Unregisters { producer: ProducerId, topic: &'a str, channel: Option<&'a str> },
    /// A foreign producer's connection ends.
    HangsUp { producer: ProducerId },
    /// A foreign producer sends PING.
    Pings { producer: ProducerId },
    /// An operator asks some node to hide this node's nsqd from a topic for a while.
    Hides { topic: &'a str },
}

/// How a process ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum End {
    /// The process was killed, or lost power.
    Crashed,
    /// The node has left.
    Left,
}

/// One node as the rules about all nodes see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeView<'a> {
    /// Its core, if its process runs.
    pub(crate) cluster: Option<&'a Cluster>,
    /// Its process is paused.
    pub(crate) is_paused: bool,
    /// The address that its machine has.
    pub(crate) addr: std::net::SocketAddr,
}

/// The producer record of node `index`'s own nsqd, or of its foreign producer `foreign` (from 1).
pub(crate) fn producer(index: usize, foreign: usize) -> Producer {
    let port = 4150 + 10 * u16::try_from(foreign).unwrap_or(0);
    Producer {
        hostname: format!("node-{index:04}"),
        broadcast_address: format!("node-{index:04}.example"),
        tcp_port: port,
        http_port: port + 1,
        version: "1.3.0".to_owned(),
        ..Producer::default()
    }
}

/// The nsqd whose record [`producer`] has made.
pub(super) fn nsqd_of(producer: &Producer) -> Option<Nsqd> {
    let node = producer.hostname.strip_prefix("node-")?.split('-').next()?.parse().ok()?;
    Some(Nsqd { node, foreign: usize::from(producer.tcp_port.checked_sub(4150)? / 10) })
}

/// Name of topic number `topic` of the workload.
pub(crate) fn topic_name(topic: usize) -> String {
    format!("t{topic:03}")
}

/// Name of a key in traces and violations: `t007`, `t007/c1`, `producer`.
pub(crate) fn key_name(key: &Key) -> String {
    match (&*key.topic, &*key.channel) {
        ("", _) => "producer".to_owned(),
        (topic, "") => topic.to_owned(),
        (topic, channel) => format!("{topic}/{channel}"),
    }
}
