//! `to_nsq`, `nsq_to_nsq` and `nsq_to_http`: tools that pass messages to a node and to others.

use std::fs::File;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Nsqd, Outcome, mpub_body, run_to_exit, set_policy};

fn tool(name: &str, flags: &[String]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    command.arg(name).args(flags);
    command
}

/// A tool that runs until it is told to stop.
struct Running(Child);

impl Running {
    fn start(name: &str, flags: &[String]) -> Self {
        let mut command = tool(name, flags);
        Self(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"))
    }

    /// Sends SIGTERM and returns the exit code.
    fn stop(&mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("SIGTERM sent");
        self.0.wait().expect("reaped").code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The program has already ended if the test went well.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `to_nsq` with this input.
fn to_nsq(flags: &[String], input: &[u8]) -> Outcome {
    let folder = tempfile::tempdir().expect("temporary folder");
    let path = folder.path().join("input");
    File::create(&path).and_then(|mut file| file.write_all(input)).expect("input file");
    let mut command = tool("to_nsq", flags);
    command.stdin(File::open(&path).expect("input file"));
    run_to_exit(command)
}

/// The bodies of the next messages of the channel `c`, sorted.
fn bodies(node: &Nsqd, topic: &str, count: usize) -> Vec<String> {
    let mut consumer = node.consumer(topic, "c", 100);
    let mut bodies: Vec<_> = (0..count).map(|_| consumer.message().2).collect();
    bodies.sort();
    bodies
}

/// A node that accepts at most ten bytes per message, with channel `c` of `topic`.
fn small_node(topic: &str) -> Nsqd {
    let node = Nsqd::start(&["-max-msg-size=10"]);
    node.create_channel(topic, "c");
    node
}

#[test]
fn to_nsq_publishes_all_lines_before_one_that_the_node_refuses() {
    let node = small_node("in");
    let flags = ["-topic=in".to_owned(), format!("-nsqd-tcp-address={}", node.tcp())];
    let good = to_nsq(&flags, b"one\n\ntwo\nlast");
    assert_eq!((good.code, good.stdout.as_str()), (Some(0), ""), "{}", good.stderr);
    let bad = to_nsq(&flags, b"then\n12345678901\nnever\n");
    assert_eq!(bad.code, Some(1));
    assert!(bad.stderr.contains("E_BAD_MESSAGE PUB message too big 11 > 10"), "{}", bad.stderr);
    assert_eq!(bodies(&node, "in", 4), ["last", "one", "then", "two"]);
    assert_eq!(node.channel_stats("in", "c")["message_count"], 4);
}

#[test]
fn nsq_to_nsq_passes_messages_by_one_that_is_refused_and_a_node_that_is_down() {
    let source = Nsqd::start(&[]);
    let target = small_node("t");
    let mut down = Nsqd::start(&[]);
    down.kill();
    source.create_channel("t", "nsq_to_nsq");
    let good: Vec<_> = (10..60).map(|number| number.to_string()).collect();
    let mut all = good.clone();
    all.insert(25, "too long for it".to_owned());
    source.post_ok("/mpub?topic=t&binary=true", &mpub_body(&all));
    let mut tool = Running::start(
        "nsq_to_nsq",
        &[
            "-topic=t".to_owned(),
            "-mode=round-robin".to_owned(),
            format!("-nsqd-tcp-address={}", source.tcp()),
            format!("-destination-nsqd-tcp-address={}", down.tcp()),
            format!("-destination-nsqd-tcp-address={}", target.tcp()),
        ],
    );
    assert_eq!(bodies(&target, "t", good.len()), good);
    source.wait_for_stat("t", "nsq_to_nsq", "deferred_count", 1);
    source.wait_for_stat("t", "nsq_to_nsq", "in_flight_count", 0);
    assert_eq!(source.channel_stats("t", "nsq_to_nsq")["requeue_count"], 1);
    assert_eq!(tool.stop(), Some(0));
}

#[test]
fn nsq_to_nsq_moves_equal_bodies_into_a_topic_with_once() {
    let source = Nsqd::start(&[]);
    let target = small_node("t");
    set_policy(&target, "once = '10m'");
    source.create_channel("t", "nsq_to_nsq");
    source.post_ok("/mpub?topic=t", b"tick\ntick\ntick");
    let flags = [
        "-topic=t".to_owned(),
        format!("-nsqd-tcp-address={}", source.tcp()),
        format!("-destination-nsqd-tcp-address={}", target.tcp()),
    ];
    let _tool = Running::start("nsq_to_nsq", &flags);
    assert_eq!(bodies(&target, "t", 3), ["tick"; 3]);
}

#[test]
fn nsq_to_nsq_leaves_repeats_to_the_id_pointer_of_the_destination() {
    let source = Nsqd::start(&[]);
    let target = small_node("t");
    set_policy(&target, "once = '10m'\nid = '/0'");
    source.create_channel("t", "nsq_to_nsq");
    source.post_ok("/pub?topic=t", b"[1]");
    let flags = [
        "-topic=t".to_owned(),
        format!("-nsqd-tcp-address={}", source.tcp()),
        format!("-destination-nsqd-tcp-address={}", target.tcp()),
    ];
    let _tool = Running::start("nsq_to_nsq", &flags);
    assert_eq!(bodies(&target, "t", 1), ["[1]"]);
    assert_eq!(target.post("/pub?topic=t", b"[1,2]").header("x-nsq-repeats"), Some("1"));
}

#[test]
fn nsq_to_http_posts_each_message_to_an_address_that_works() {
    let source = Nsqd::start(&[]);
    let target = small_node("t");
    let mut down = Nsqd::start(&[]);
    down.kill();
    source.create_channel("t", "nsq_to_http");
    let sent: Vec<_> = (10..60).map(|number| number.to_string()).collect();
    source.post_ok("/mpub?topic=t&binary=true", &mpub_body(&sent));
    let mut tool = Running::start(
        "nsq_to_http",
        &[
            "-topic=t".to_owned(),
            format!("-nsqd-tcp-address={}", source.tcp()),
            format!("-post=http://{}/pub?topic=t", down.http()),
            format!("-post=http://{}/pub?topic=t", target.http()),
        ],
    );
    assert_eq!(bodies(&target, "t", sent.len()), sent);
    source.wait_for_stat("t", "nsq_to_http", "in_flight_count", 0);
    assert_eq!(source.channel_stats("t", "nsq_to_http")["requeue_count"], 0);
    assert_eq!(tool.stop(), Some(0));
}
