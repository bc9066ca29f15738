//! The channel `c` of the topic `t`, behind one of the two kinds of ports.

use serde_json::{Value, json};

use crate::support::{
    Cluster, GATEWAY_PORTS, Nsqd, RawClient, eventually, eventually_ok, gateway_address, mpub_body,
    set_policy,
};

/// Where consumers connect.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Entrance {
    /// The TCP port of a single node.
    Node,
    /// The gateway of the first of three nodes, as the README starts them.
    Gateway,
}

pub(super) struct Queue {
    nodes: Vec<Nsqd>,
    /// The address for consumers.
    address: String,
}

impl Queue {
    #[track_caller]
    pub(super) fn start(entrance: Entrance, flags: &[&str]) -> Self {
        if entrance == Entrance::Node {
            let node = Nsqd::start(flags);
            node.create_channel("t", "c");
            return Self { address: node.tcp(), nodes: vec![node] };
        }
        let nodes =
            Cluster::with(3, &[&GATEWAY_PORTS[..], &["-safety=machine"], flags].concat()).nodes;
        for node in &nodes {
            node.create_channel("t", "c");
        }
        let is_ready = |node: &Nsqd| {
            node.get("/lookup?topic=t").json()["producers"][2].is_object()
                && node.get("/health/ready").status == 200
        };
        eventually("all nodes know the topic, and have replicas", || nodes.iter().all(is_ready));
        Self { address: gateway_address(&nodes[0], "TCP"), nodes }
    }

    pub(super) fn nodes(&self) -> &[Nsqd] {
        &self.nodes
    }

    /// Sets a policy for the channel, and waits until all nodes have it.
    #[track_caller]
    pub(super) fn set_policy(&self, settings: &str) {
        set_policy(&self.nodes[0], &format!("channel = 'c'\n{settings}"));
        let has_it = |node: &Nsqd| node.get("/config/policy?format=json").json()["version"] != 0;
        eventually("all nodes have the policy", || self.nodes.iter().all(has_it));
    }

    /// Restarts the nodes one after the other.
    #[track_caller]
    pub(super) fn restart_all(&mut self) {
        for index in 0..self.nodes.len() {
            self.nodes[index].restart();
            let is_ready = |node: &Nsqd| {
                node.get("/lookup?topic=t").json()["producers"][self.nodes.len() - 1].is_object()
                    && node.get("/health/ready").status == 200
            };
            eventually("all nodes are ready", || self.nodes.iter().all(is_ready));
        }
        self.address = match &self.nodes[..] {
            [only] => only.tcp(),
            nodes => gateway_address(&nodes[0], "TCP"),
        };
    }

    /// A node for publishers. Behind a gateway, its messages have to come from another node.
    pub(super) fn far_node(&self) -> &Nsqd {
        self.nodes.last().expect("there is a node")
    }

    /// Publishes at the [far node](Self::far_node).
    #[track_caller]
    pub(super) fn publish(&self, bodies: &[impl AsRef<[u8]>]) {
        let mut producer = self.far_node().client();
        producer.command("MPUB t", Some(&mpub_body(bodies)));
        producer.expect_ok();
    }

    /// A client that has sent an IDENTIFY with each of these settings.
    #[track_caller]
    pub(super) fn identified(&self, settings: &[Value]) -> RawClient {
        let mut client = RawClient::v2(&self.address);
        for settings in settings {
            client.command("IDENTIFY", Some(settings.to_string().as_bytes()));
            client.expect_ok();
        }
        client
    }

    /// A subscribed client with these settings.
    #[track_caller]
    pub(super) fn consumer_with(&self, settings: &[Value], rdy: u32) -> RawClient {
        let mut client = self.identified(settings);
        client.command("SUB t c", None);
        client.expect_ok();
        client.command(&format!("RDY {rdy}"), None);
        client
    }

    /// A subscribed client that gets no heartbeats.
    #[track_caller]
    pub(super) fn consumer(&self, rdy: u32) -> RawClient {
        self.consumer_with(&[json!({"heartbeat_interval": 3_600_000})], rdy)
    }

    /// A counter of the channel, summed over the nodes.
    #[track_caller]
    pub(super) fn stat(&self, counter: &str) -> u64 {
        let counts = self.nodes.iter().map(|node| node.channel_stats("t", "c")[counter].as_u64());
        counts.sum::<Option<u64>>().expect("each node has the counter")
    }

    /// Waits until a counter has this sum.
    #[track_caller]
    pub(super) fn wait_for(&self, counter: &str, want: u64) {
        eventually_ok(counter, || match self.stat(counter) {
            sum if sum == want => Ok(()),
            sum => Err(format!("{sum}, want {want}")),
        });
    }

    /// Waits until the nodes know of this RDY, summed over all consumers.
    #[track_caller]
    pub(super) fn wait_for_ready(&self, want: u64) {
        let ready_at = |node: &Nsqd| -> u64 {
            let clients = node.channel_stats("t", "c")["clients"].take();
            let clients = clients.as_array().into_iter().flatten();
            clients.filter_map(|client| client["ready_count"].as_u64()).sum()
        };
        eventually("RDY", || self.nodes.iter().map(ready_at).sum::<u64>() == want);
    }
}
