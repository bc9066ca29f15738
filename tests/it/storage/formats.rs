//! Data paths that earlier builds have written are opened without loss. They are in `data/`:
//!
//! - `format-1`: the first builds, stopped with SIGTERM.
//! - `changes`: builds that write changes beside a large checkpoint, ended by `kill -9`.
//! - `side-log`: 0f9d746, ended by `kill -9`, with a message that was moved.
//! - `copies`: a pair of 0f9d746 with `-replicas=2`, ended by `kill -9`.
//! - `settings`: the cluster's settings of be36da0, with a factor that has outlived its topic.

use std::collections::BTreeSet;
use std::path::Path;

use crate::support::{Nsqd, eventually, run_to_exit};

/// A node on a copy of the stored data path `name`, not started yet.
fn prepare(name: &str, flags: &[&str]) -> Nsqd {
    let node = Nsqd::prepare(flags);
    copy(&stored(name), &node.data_path());
    node
}

fn stored(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/data").join(name)
}

#[track_caller]
fn open(name: &str) -> Nsqd {
    let mut node = prepare(name, &[]);
    node.launch();
    node
}

/// Waits until channel `c` of topic `t` has `depth` waiting messages, and one deferred.
#[track_caller]
fn wait_for(node: &Nsqd, depth: u64) {
    eventually("the messages are there", || {
        let channel = node.channel_stats("t", "c");
        channel["depth"] == depth && channel["deferred_count"] == 1
    });
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("folder");
    for entry in std::fs::read_dir(from).expect("stored data") {
        let entry = entry.expect("stored data");
        let to = to.join(entry.file_name());
        match entry.file_type().expect("stored data").is_dir() {
            true => copy(&entry.path(), &to),
            // `fs::copy` would keep the permissions, and the checkout may be read-only.
            false => {
                let bytes = std::fs::read(entry.path()).expect("stored data");
                std::fs::write(to, bytes).expect("a copy");
            }
        }
    }
}

/// The channel has exactly these messages, each with at least `tried` earlier deliveries.
#[track_caller]
fn has(node: &Nsqd, topic: &str, channel: &str, bodies: impl Iterator<Item = String>, tried: u16) {
    let mut left: BTreeSet<String> = bodies.collect();
    let mut consumer = node.consumer(topic, channel, 2_000);
    while !left.is_empty() {
        let (id, attempts, body) = consumer.message();
        assert!(left.remove(&body), "{topic}/{channel} has {body} twice, or should not have it");
        assert!(attempts > tried, "{topic}/{channel}: {body} lost its attempts");
        consumer.command(&format!("FIN {id}"), None);
    }
    node.wait_for_stat(topic, channel, "depth", 0);
}

#[test]
fn the_first_builds_data_is_opened_whole() {
    let node = open("format-1");
    let numbers =
        |topic: &'static str, count| (0..count).map(move |number| format!("{topic}-{number:06}"));
    has(&node, "tried", "again", numbers("tried", 20), 2);
    has(&node, "waiting", "first", numbers("waiting", 300), 0);
    let paused = node.get("/stats?format=json&topic=paused").json();
    assert_eq!(paused["topics"][0]["paused"], true);
    node.post_ok("/topic/unpause?topic=paused", b"");
    has(&node, "paused", "two", numbers("paused", 80), 0);
    node.post_ok("/channel/unpause?topic=paused&channel=one", b"");
    has(&node, "paused", "one", numbers("paused", 80), 0);
    let later = node.channel_stats("later", "due");
    let places = ["depth", "deferred_count", "in_flight_count"];
    let held = places.iter().filter_map(|place| later[place].as_u64()).sum::<u64>();
    assert_eq!(held, 15, "{later}");
}

#[test]
fn changes_beside_a_checkpoint_are_read_after_a_kill() {
    let mut node = open("changes");
    let numbers = || (0..960).filter(|&number| number != 950).map(|number| number.to_string());
    // The messages were deferred for an hour. The clock decides whether they still are.
    let held = |node: &Nsqd| {
        let channel = node.channel_stats("many", "held");
        channel["depth"].as_u64().unwrap_or(0) + channel["deferred_count"].as_u64().unwrap_or(0)
    };
    assert_eq!(held(&node), numbers().count() as u64);
    node.restart();
    assert_eq!(held(&node), numbers().count() as u64);
}

#[test]
fn a_moved_message_is_found_when_its_topic_is_half_converted() {
    let mut node = open("side-log");
    wait_for(&node, 1);
    // A crash has come after the journal was written, and before the old files were removed.
    assert!(node.terminate().success());
    assert!(node.data_path().join("topics/t.topic/journal").exists());
    copy(&stored("side-log/topics"), &node.data_path().join("topics"));
    node.launch();
    wait_for(&node, 1);
    assert_eq!(node.consumer("t", "c", 1).take(), "new");
}

#[test]
fn replicas_of_format_1_are_delivered_by_their_writer_and_by_their_replica() {
    for name in ["copies/writer", "copies/keeper"] {
        let mut node = prepare(name, &["-replicas=2", "-takeover-after=1s", "-init-grace=1s"]);
        node.launch();
        let is_writer = name == "copies/writer";
        if is_writer {
            wait_for(&node, 6);
            node.post_ok("/topic/unpause?topic=p", b"");
        }
        eventually("the backlog", || node.channel_stats("p", "c")["depth"] == 10);
        has(&node, "p", "c", (0..10).map(|number| number.to_string()), 0);
        // An in-sync replica has the delay of a requeued message only in memory.
        let left = (4..10).chain((!is_writer).then_some(0));
        has(&node, "t", "c", left.map(|number| number.to_string()), 0);
        assert_eq!(node.channel_stats("t", "c")["deferred_count"], u64::from(is_writer), "{name}");
    }
}

#[test]
fn a_later_format_is_refused_by_its_number() {
    let node = prepare("side-log", &[]);
    std::fs::write(node.data_path().join("format"), "99\n").expect("a file");
    let outcome = run_to_exit(node.command());
    assert!(outcome.stderr.contains("the data path has format 99"), "{}", outcome.stderr);
    assert!(outcome.code == Some(1) && !node.data_path().join("topics/t.topic/journal").exists());
}

#[test]
fn the_settings_of_be36da0_stay_in_force_and_what_has_ended_is_dropped() {
    let mut node = prepare("settings", &[]);
    let path = node.data_path();
    let read = |name| std::fs::read_to_string(path.join(name)).expect("the file");
    // A deletion is kept for a week, so the requests are dated back by three years.
    for name in ["cluster-changes", "replicas-of-topics"] {
        std::fs::write(path.join(name), read(name).replace("179875", "169875")).expect("a file");
        std::fs::remove_file(path.join(format!("{name}.checked"))).expect("its checked copy");
    }
    node.launch();
    eventually("the deleted topic is forgotten", || {
        !(read("cluster-changes") + &read("replicas-of-topics")).contains("gone")
    });
    node.restart();
    node.create_channel("kept", "c");
    assert_eq!(node.channel_stats("kept", "c")["paused"], true);
    assert!(read("replicas-of-topics").starts_with("kept ") && read("format") == "6\n");
}
