//! Topics with a home: their clients at other nodes, and what holds while the home changes.

mod consumers;
mod moves;
mod publishers;
mod rebalance;
mod retention;
mod retries;
mod sickness;

use std::time::Duration;

use tempfile::TempDir;

use crate::support::{Cluster, Frame, Nsqd, Port, RawClient, eventually, policy};

const RULES: &str = "once = '10m'\n[[policy]]\ntopic = '*'\nchannel = 'c'\nin_order = true\n";

const RETENTION: &str = "[[policy]]\ntopic = '*'\nretention = '1h'\n";

/// Nodes whose topic `t` has the ordered channel `c`. The first node is its home.
struct Homed {
    cluster: Cluster,
    policy_flag: String,
    _dir: TempDir,
}

impl Homed {
    /// A home and `followers` more nodes, all with the same flags.
    fn with(followers: usize, flags: &[&str]) -> Self {
        let mut homed = Self::around("", |policy| Nsqd::start(&[flags, &[policy]].concat()));
        for _ in 0..followers {
            homed.join(flags);
        }
        homed
    }

    /// A home alone, which `start` starts with one more flag. `rules` are added for the channel.
    fn around(rules: &str, start: impl FnOnce(&str) -> Nsqd) -> Self {
        let dir = TempDir::new().expect("temporary folder");
        let file = dir.path().join("policy.toml");
        std::fs::write(&file, policy(&format!("{RULES}{rules}"))).expect("the policy file");
        let policy_flag = format!("-policy-file={}", file.display());
        let home = start(&policy_flag);
        home.create_channel("t", "c");
        let homed = Self { cluster: Cluster { nodes: vec![home] }, policy_flag, _dir: dir };
        homed.pass_one_through(0);
        homed
    }

    /// Adds a node, and returns when it forwards to the home.
    fn join(&mut self, flags: &[&str]) {
        self.join_without_a_message(flags);
        self.pass_one_through(self.cluster.nodes.len() - 1);
    }

    fn join_without_a_message(&mut self, flags: &[&str]) {
        let mut node = Nsqd::prepare(&[flags, &[&self.policy_flag]].concat());
        node.set_seeds(vec![self.node(0).gossip()]);
        node.launch();
        self.cluster.nodes.push(node);
        let count = self.cluster.nodes.len();
        self.cluster.wait_until_known(&Vec::from_iter(0..count));
    }

    /// Returns when new messages get their replicas. A node that has joined gets none at first.
    fn wait_for_replicas(&self) {
        let mut number = 0;
        eventually("a message has a replica", || {
            number += 1;
            let body = format!("replicated {number}");
            self.node(0).post_ok("/pub?topic=t", body.as_bytes());
            let stats = self.node(0).get("/stats?format=json&topic=t").json();
            self.finish(&body);
            stats["topics"][0]["replication"]["copies_min"].as_u64() > Some(1)
        });
    }

    fn pass_one_through(&self, index: usize) {
        self.pass(index, &format!("through {index}"));
    }

    /// Publishes a message at a node, and finishes it at the home.
    fn pass(&self, index: usize, body: &str) {
        self.node(index).post_ok("/pub?topic=t", body.as_bytes());
        self.finish(body);
    }

    fn finish(&self, body: &str) {
        let mut consumer = self.node(0).consumer("t", "c", 1);
        assert_eq!(consumer.take(), body);
        self.node(0).wait_for_stat("t", "c", "in_flight_count", 0);
        drop(consumer);
        self.node(0).wait_for_stat("t", "c", "client_count", 0);
    }

    fn node(&self, index: usize) -> &Nsqd {
        &self.cluster.nodes[index]
    }

    fn depth(&self, index: usize) -> u64 {
        self.node(index).channel_stats("t", "c")["depth"].as_u64().unwrap_or(0)
    }
}

fn is_home(node: &Nsqd) -> bool {
    node.get("/health/report").json()["home_of"][0] == "t"
}

/// Waits until one of these nodes is the home, and returns its index.
fn home_among(cluster: &Cluster, indexes: &[usize]) -> usize {
    let mut homes = Vec::new();
    eventually("one node is the home", || {
        homes = Vec::from_iter(indexes.iter().copied().filter(|&it| is_home(&cluster.nodes[it])));
        homes.len() == 1
    });
    homes[0]
}

/// Publishes a message, and returns whether it was a repeat.
fn is_repeat(node: &Nsqd, body: &str) -> bool {
    let answer = node.post("/pub?topic=t", body.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.header("x-nsq-repeats").is_some()
}

fn assert_delivers(node: &Nsqd, bodies: &[&str]) {
    let mut consumer = node.consumer("t", "c", 10);
    for body in bodies {
        assert_eq!(consumer.take(), *body);
    }
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(200)), Frame::Silence);
}

/// The flags of a gateway on a node, and its two addresses.
struct GatewayPorts {
    tcp: String,
    http: String,
    flags: [String; 2],
    _ports: [Port; 2],
}

impl GatewayPorts {
    fn new() -> Self {
        let ports = [Port::reserve(), Port::reserve()];
        let [tcp, http] = ports.each_ref().map(Port::address);
        let flags =
            [format!("-gateway-tcp-address={tcp}"), format!("-gateway-http-address={http}")];
        Self { tcp, http, flags, _ports: ports }
    }

    fn flags(&self) -> [&str; 2] {
        [&self.flags[0], &self.flags[1]]
    }

    fn client(&self) -> RawClient {
        eventually("the gateway listens", || std::net::TcpStream::connect(&self.tcp).is_ok());
        RawClient::v2(&self.tcp)
    }
}
