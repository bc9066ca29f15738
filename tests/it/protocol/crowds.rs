//! Many clients of one topic cost no threads and little memory. These tests count, and do not time.

use std::collections::BTreeMap;

use crate::support::{Frame, Nsqd, RawClient, Trouble, eventually, raise_file_limit};

/// Threads that a node may have besides one for each core.
const THREADS_MAX: usize = 28;

/// Growth of the node's resident memory for each client, in KiB. A thread would take 500.
const CLIENT_KIB_MAX: usize = 100;

/// The size of a crowd. These tests have five crowds at once, and need a file for each client.
fn crowd() -> usize {
    if raise_file_limit() >= 2_048 { 256 } else { 112 }
}

/// A number from the status of the node's process.
fn status(node: &Nsqd, field: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
    line.trim_matches(|it: char| !it.is_ascii_digit()).parse().expect("a number")
}

#[track_caller]
fn assert_small(node: &Nsqd, resident_before: usize, clients: usize) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = status(node, "Threads");
    assert!(threads <= THREADS_MAX + 2 * cores, "{threads} threads");
    let growth = status(node, "VmRSS").saturating_sub(resident_before);
    assert!(growth <= clients * CLIENT_KIB_MAX, "memory has grown by {growth} KiB");
}

fn connect(node: &Nsqd) -> Vec<RawClient> {
    (0..crowd()).map(|_| node.client()).collect()
}

fn send_from_each(publishers: &mut [RawClient], topic: &str, round: usize) {
    for (index, publisher) in publishers.iter_mut().enumerate() {
        publisher.command(&format!("PUB {topic}"), Some(format!("{index} {round}").as_bytes()));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn many_publishers_need_no_threads_and_keep_their_order() {
    const ROUNDS: usize = 20;
    let node = Nsqd::start(&[]);
    let resident = status(&node, "VmRSS");
    let mut publishers = connect(&node);
    for round in 0..ROUNDS {
        send_from_each(&mut publishers, "t", round);
        for publisher in publishers.iter_mut() {
            publisher.expect_ok();
        }
    }
    assert_small(&node, resident, crowd());

    let mut consumer = node.consumer("t", "c", 500);
    let mut rounds: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for _ in 0..crowd() * ROUNDS {
        let body = consumer.take();
        let (publisher, round) = body.split_once(' ').expect("our own text");
        rounds.entry(publisher.to_owned()).or_default().push(round.parse().expect("a number"));
    }
    assert!(rounds.values().all(|it| it.iter().copied().eq(0..ROUNDS)), "{rounds:?}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD and /proc")]
fn clients_of_a_topic_whose_disk_hangs_wait_without_threads() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let node = disk.node();
    let resident = status(&node, "VmRSS");
    let mut consumers = Vec::from_iter((0..crowd()).map(|_| node.consumer("t", "c", 0)));
    let mut publishers = connect(&node);
    node.client().publish("t", b"first");
    disk.begin();
    send_from_each(&mut publishers, "t", 0);
    eventually("the disk is slow", || node.log().contains("the disk is slow"));
    for consumer in &mut consumers {
        consumer.command("RDY 1", None);
    }
    let mut late = connect(&node);
    for consumer in &mut late {
        consumer.command("SUB t c", None);
    }
    // Its answer shows that the node has got to the commands above.
    node.client().publish("other#ephemeral", b"x");
    assert_small(&node, resident, 3 * crowd());

    disk.end();
    for publisher in publishers.iter_mut().chain(&mut late) {
        publisher.expect_ok();
    }
    node.wait_for_stat("t", "c", "in_flight_count", crowd() as u64);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn each_of_many_publishers_hears_whether_a_full_queue_took_its_message() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let file = folder.path().join("policies.toml");
    std::fs::write(&file, "[[policy]]\ntopic = \"t\"\nmax_messages = 100\n").expect("the file");
    let disk = Trouble::new("HANGS=\".seg\"");
    let node = disk.node_with(&[&format!("-policy-file={}", file.display())]);
    node.create_channel("t", "c");
    let mut publishers = connect(&node);
    // So that the publishes wait together.
    disk.begin();
    send_from_each(&mut publishers, "t", 0);
    eventually("the disk is slow", || node.log().contains("the disk is slow"));
    disk.end();
    let answers = publishers.iter_mut().map(RawClient::frame);
    assert_eq!(answers.filter(|it| matches!(it, Frame::Response(_))).count(), 100);
    assert_eq!(node.channel_stats("t", "c")["depth"], 100);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn a_node_has_no_transparent_huge_pages() {
    assert_eq!(status(&Nsqd::start(&[]), "THP_enabled"), 0);
}
