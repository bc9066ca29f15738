//! A network partition: both sides go on, and what was acknowledged on either is delivered.
//!
//! The test starts itself again in a namespace of its own, where it may make networks. Each node
//! has two links there: one to the other nodes, which the test cuts, and one to its clients.

mod late_network;
mod proxy;
mod silence;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Deadline, Frame, RawClient, command_of, eventually, eventually_ok, get, policy, post, request,
    run_to_exit,
};

/// Set in the process that has a namespace of its own.
const INSIDE: &str = "GRAPEVINE_TEST_SPLIT";

const NODES: usize = 4;

fn in_own_namespace(program: &str) -> Command {
    let mut command = command_of("unshare");
    command.args(["--user", "--map-root-user", "--net", "--mount", "--", program]);
    command
}

/// Runs `ip` with these words.
#[track_caller]
fn ip(words: &str) {
    done(Command::new("ip").args(words.split(' ')), words);
}

/// Runs a command in the network namespace of process `pid`.
fn run_beside(pid: u32, words: &str) {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{pid}/ns/net")).args(words.split(' '));
    done(&mut command, words);
}

#[track_caller]
fn done(command: &mut Command, what: &str) {
    let output = command.output().unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(output.status.success(), "{what}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A node in a network namespace of its own.
struct Node {
    number: usize,
    child: Child,
    dir: TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("The log of node {}:\n{}", self.number, self.log());
        }
    }
}

impl Node {
    fn start(number: usize) -> Self {
        Self::start_with(number, &[])
    }

    /// Starts the first node, and makes it the home of the topic.
    fn start_as_home(number: usize) -> Self {
        let home = Self::start(number);
        let once = policy("once = '10m'");
        let answer = request(&home.http(), "PUT", "/config/policy", &[], once.as_bytes());
        assert_eq!(answer.expect("an answer").status, 200);
        home.post_ok("/pub?topic=t", "first");
        home
    }

    fn start_with(number: usize, flags: &[&str]) -> Self {
        Self::start_with_seed(number, "10.77.0.1", flags)
    }

    fn start_with_seed(number: usize, seed: &str, flags: &[&str]) -> Self {
        let dir = TempDir::new().expect("temporary folder");
        let log = File::create(dir.path().join("log")).expect("log file");
        let mut command = command_of("unshare");
        // The shell starts the node once it has its links.
        command.args(["--net", "--", "sh", "-c", "read go && exec \"$0\" \"$@\""]);
        command.args([env!("CARGO_BIN_EXE_grapevine"), "nsqd", "-replicas=2"]);
        command.args(["-takeover-after=1s", "-lookup-http-address=", "-lookup-tcp-address="]);
        command.args(["-tcp-address=0.0.0.0:4150", "-http-address=0.0.0.0:4151"]);
        command.arg(format!("-gossip-seed-address={seed}"));
        command.arg(format!("-gossip-address=10.77.0.{number}:4162"));
        command.arg(format!("-broadcast-address=10.78.{number}.2"));
        command.arg(format!("-node-id={number}"));
        command.arg(format!("-data-path={}", dir.path().display()));
        command.args(flags).stdin(Stdio::piped());
        command.stdout(log.try_clone().expect("log file")).stderr(log);
        let mut child = command.spawn().expect("unshare runs");
        Self::link(number, child.id());
        let mut stdin = child.stdin.take().expect("a pipe");
        stdin.write_all(b"go\n").expect("it waits");
        let node = Self { number, child, dir };
        eventually("the node answers", || get(&node.http(), "/ping").is_ok());
        node
    }

    /// Gives the namespace of process `pid` its two links.
    fn link(number: usize, pid: u32) {
        let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        eventually("the process has a namespace", || {
            let own = namespace(&pid.to_string());
            own.is_some() && own != namespace("self")
        });
        ip(&format!("link add c{number} type veth peer name eth0 netns {pid}"));
        ip(&format!("link set c{number} master whole up"));
        ip(&format!("link add m{number} type veth peer name eth1 netns {pid}"));
        ip(&format!("addr add 10.78.{number}.1/30 dev m{number}"));
        ip(&format!("link set m{number} up"));
        let inside = [
            "link set lo up".to_owned(),
            format!("addr add 10.77.0.{number}/24 dev eth0"),
            "link set eth0 up".to_owned(),
            format!("addr add 10.78.{number}.2/30 dev eth1"),
            "link set eth1 up".to_owned(),
        ];
        for words in &inside {
            run_beside(pid, &format!("ip {words}"));
        }
    }

    /// Runs a command in the node's network.
    fn run(&self, words: &str) {
        run_beside(self.child.id(), words);
    }

    fn http(&self) -> String {
        format!("10.78.{}.2:4151", self.number)
    }

    #[track_caller]
    fn post_ok(&self, path: &str, body: &str) {
        let answer = post(&self.http(), path, body.as_bytes());
        let answer = answer.unwrap_or_else(|error| panic!("POST {path}: {error}; {}", self.log()));
        assert_eq!(answer.status, 200, "POST {path}: {}", answer.text());
    }

    #[track_caller]
    fn json(&self, path: &str) -> Value {
        let answer = get(&self.http(), path);
        answer.unwrap_or_else(|error| panic!("GET {path}: {error}; {}", self.log())).json()
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn consumer(&self) -> RawClient {
        let mut client = RawClient::v2(&format!("10.78.{}.2:4150", self.number));
        client.command("SUB t c", None);
        client.expect_ok();
        client.command("RDY 100", None);
        client
    }
}

/// Waits until each of these nodes lists `count` nodes.
fn wait_for_members(nodes: &[Node], count: usize) {
    for node in nodes {
        eventually_ok(&format!("node {} lists {count}", node.number), || {
            let listed = node.json("/nodes");
            let found = listed["producers"].as_array().map_or(0, Vec::len);
            if found == count { Ok(()) } else { Err(listed.to_string()) }
        });
    }
}

/// Publishes some messages at each of these nodes. Returns them.
fn publish(nodes: &[Node], prefix: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for node in nodes {
        for turn in 0..5 {
            let body = |number| format!("{prefix}-{}-{turn}-{number}", node.number);
            let bodies: Vec<String> = (0..50).map(body).collect();
            node.post_ok("/mpub?topic=t", &bodies.join("\n"));
            all.extend(bodies);
        }
    }
    all
}

/// Finishes what consumers at these nodes get, until all `wanted` messages were seen somewhere.
fn consume(nodes: &[Node], wanted: &BTreeSet<String>, seen: &Mutex<BTreeSet<String>>) {
    let mut consumers: Vec<RawClient> = nodes.iter().map(Node::consumer).collect();
    let deadline = Deadline::start();
    loop {
        let missing = {
            let seen = seen.lock().expect("no test has failed");
            wanted.difference(&seen).next().cloned()
        };
        let Some(missing) = missing else { return };
        assert!(!deadline.is_over(), "{missing} does not come");
        for consumer in &mut consumers {
            while let Frame::Message { id, body, .. } =
                consumer.frame_or_silence(Duration::from_millis(20))
            {
                let body = String::from_utf8(body).expect("our own text");
                seen.lock().expect("no test has failed").insert(body);
                consumer.command(&format!("FIN {id}"), None);
            }
        }
    }
}

/// The chapters of the topic with unfinished messages, once for each node that delivers them.
fn delivered_chapters(nodes: &[Node]) -> Vec<String> {
    let mut delivered = Vec::new();
    for node in nodes {
        let replicas = node.json("/replicas?topic=t");
        let chapters = replicas["chapters"].as_array().cloned().unwrap_or_default();
        let served = chapters.iter().filter(|chapter| {
            chapter["role"] == "serving" && chapter["finished"] != chapter["messages"]
        });
        delivered
            .extend(served.map(|of| format!("{} {} {}", of["writer"], of["epoch"], of["number"])));
    }
    delivered.sort_unstable();
    delivered
}

/// Runs the test function `caller` again in a namespace of its own, where it runs `test`.
pub(crate) fn in_own_network(caller: impl Fn(), test: fn()) {
    if std::env::var_os(INSIDE).is_some() {
        ip("link set lo up");
        for bridge in ["whole", "part"] {
            ip(&format!("link add {bridge} type bridge"));
            ip(&format!("link set {bridge} up"));
        }
        return test();
    }
    let (_crate, name) = std::any::type_name_of_val(&caller).split_once("::").expect("a path");
    let program = std::env::current_exe().expect("this program");
    let mut again = in_own_namespace(program.to_str().expect("a path in UTF-8"));
    again.args(["--exact", name, "--ignored", "--nocapture"]).env(INSIDE, "1");
    let output = again.output().expect("unshare runs");
    let text =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{}", text.join("\n"));
    assert!(text[0].contains(" 1 passed;"), "{name} has not run: {}", text[0]);
}

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter and ip"]
fn a_publish_goes_through_a_third_node_while_the_link_to_its_home_is_cut() {
    in_own_network(
        a_publish_goes_through_a_third_node_while_the_link_to_its_home_is_cut,
        cut_one_link,
    );
}

fn cut_one_link() {
    let nodes = [Node::start_as_home(1), Node::start(2), Node::start(3)];
    wait_for_members(&nodes, 3);
    nodes[1].post_ok("/pub?topic=t", "directly");
    // Two isolated ports of a bridge reach all others, but not each other.
    for port in ["c1", "c2"] {
        ip(&format!("link set {port} type bridge_slave isolated on"));
    }
    eventually("a publish gets OK", || {
        post(&nodes[1].http(), "/pub?topic=t", b"around").is_ok_and(|it| it.status == 200)
    });
    assert_eq!(nodes[0].json("/stats?format=json&topic=t")["topics"][0]["depth"], 3);
}

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter and ip"]
fn both_sides_of_a_partition_go_on_and_lose_nothing() {
    in_own_network(both_sides_of_a_partition_go_on_and_lose_nothing, split_and_heal);
}

fn split_and_heal() {
    let nodes: Vec<Node> = (1..=NODES).map(Node::start).collect();
    wait_for_members(&nodes, NODES);
    for node in &nodes {
        node.post_ok("/topic/create?topic=t", "");
        node.post_ok("/channel/create?topic=t&channel=c", "");
    }
    let before = publish(&nodes, "before");
    for node in &nodes {
        eventually_ok(&format!("messages of node {} have replicas", node.number), || {
            let replicas = node.json("/replicas?topic=t");
            if replicas["copies_missing"] == 0 { Ok(()) } else { Err(replicas.to_string()) }
        });
    }

    let (left, right) = nodes.split_at(NODES / 2);
    for node in right.iter() {
        ip(&format!("link set c{} master part", node.number));
    }
    let seen = Mutex::new(BTreeSet::new());
    let sides = [(left, "left"), (right, "right")];
    let during: BTreeSet<String> = std::thread::scope(|scope| {
        let sides = sides.map(|(side, name)| {
            let seen = &seen;
            scope.spawn(move || {
                let mut own = publish(side, name);
                wait_for_members(side, side.len());
                own.extend(publish(side, &format!("{name}-alone")));
                consume(side, &own, seen);
                own
            })
        });
        sides.into_iter().flat_map(|side| side.join().expect("a side goes on")).collect()
    });

    let mut status = command_of(env!("CARGO_BIN_EXE_grapevine"));
    status.args(["status", "-nsqd-http-address", &nodes[0].http()]);
    let status = run_to_exit(status).stdout;
    assert!(status.starts_with("A network partition has split "), "{status}");
    let page = get(&nodes[0].http(), "/admin").expect("a page").text();
    // A node does not reach the other side, so it cannot know that those nodes still run.
    assert!(page.contains("2 nodes are down or unreachable"), "{page}");

    for node in right.iter() {
        ip(&format!("link set c{} master whole", node.number));
    }
    wait_for_members(&nodes, NODES);
    eventually_ok("one node delivers each chapter of the topic", || {
        let chapters = delivered_chapters(&nodes);
        let is_once = chapters.windows(2).all(|two| two[0] != two[1]);
        if is_once { Ok(()) } else { Err(format!("{chapters:?}")) }
    });
    consume(&nodes, &before.union(&during).cloned().collect(), &seen);
    eventually_ok("nothing is left", || {
        let left = delivered_chapters(&nodes);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}
