//! The data that a node keeps after clean stops, `kill -9` and damaged files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use grapevine_storage::{DirDisk, Journal, LogId};
use rustix::process::Signal;

use crate::support::{Frame, Nsqd, eventually, kill_while_publishing};

#[test]
fn a_clean_stop_keeps_what_was_in_flight_with_its_attempts() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"1\n2\n3\n4\n5");
    let mut consumer = node.consumer("t", "c", 3);
    let held: BTreeSet<String> = (0..3).map(|_| consumer.message().2).collect();
    node.restart();

    node.wait_for_stat("t", "c", "depth", 5);
    let mut consumer = node.consumer("t", "c", 5);
    for _ in 0..5 {
        let (_, attempts, body) = consumer.message();
        assert_eq!(attempts, if held.contains(&body) { 2 } else { 1 }, "attempts of {body}");
    }
}

#[test]
fn a_deferred_message_keeps_its_time_over_a_clean_stop() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let start = Instant::now();
    let mut producer = node.client();
    producer.command("DPUB t 3000", Some(b"later"));
    producer.expect_ok();
    node.restart();

    let mut consumer = node.consumer("t", "c", 1);
    let (_, attempts, body) = consumer.message();
    assert_eq!((attempts, body.as_str()), (1, "later"));
    assert!(start.elapsed() >= Duration::from_millis(2_900), "{:?}", start.elapsed());
}

#[test]
fn pauses_survive_a_clean_stop_and_ephemeral_names_do_not() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node.create_channel("t", "e%23ephemeral");
    node.create_channel("gone%23ephemeral", "c");
    node.post_ok("/channel/pause?topic=t&channel=c", b"");
    node.post_ok("/topic/create?topic=paused", b"");
    node.post_ok("/topic/pause?topic=paused", b"");
    node.restart();

    let stats = node.get("/stats?format=json").json();
    let names: Vec<&str> = stats["topics"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|t| t["topic_name"].as_str())
        .collect();
    assert_eq!(names, ["paused", "t"]);
    assert_eq!(stats["topics"][0]["paused"], true);
    let channels = stats["topics"][1]["channels"].as_array().unwrap();
    assert_eq!(channels.len(), 1, "{channels:?}");
    assert_eq!(channels[0]["paused"], true);
}

#[test]
fn topics_and_channels_are_there_after_a_kill_right_after_their_making() {
    let mut node = Nsqd::start(&[]);
    for index in 0..5 {
        node.create_channel(&format!("t{index}"), "c");
        node.kill();
        node.launch();
        for earlier in 0..=index {
            let stats = node.channel_stats(&format!("t{earlier}"), "c");
            assert_eq!(stats["channel_name"], "c", "t{earlier} after kill {index}");
        }
    }
}

#[test]
fn every_acknowledged_message_is_there_after_twenty_kills_in_the_middle_of_publishing() {
    let mut node = Nsqd::start(&["-max-bytes-per-file=65536"]);
    node.create_channel("t", "c");
    let mut missing = BTreeSet::new();
    for round in 0..20 {
        // The kills come at different points of the work, from the first message on.
        missing.extend(kill_while_publishing(&mut node, &round.to_string(), 1, round * 30));
        node.launch();
    }

    let mut consumer = node.consumer("t", "c", 1_000);
    while !missing.is_empty() {
        match consumer.frame() {
            Frame::Message { id, body, .. } => {
                missing.remove(&String::from_utf8(body).expect("our own text"));
                consumer.command(&format!("FIN {id}"), None);
            }
            other => panic!("{} are missing, e.g. {:?}: {other:?}", missing.len(), missing.first()),
        }
    }
}

#[test]
fn messages_finished_well_before_a_kill_do_not_come_again() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"1\n2\n3");
    let mut consumer = node.consumer("t", "c", 1);
    for _ in 0..3 {
        consumer.take();
    }
    node.wait_for_stat("t", "c", "in_flight_count", 0);
    let folder = node.data_path().join("topics/t.topic");
    eventually("the checkpoint knows that all is finished", || {
        let found = Journal::open(DirDisk::new(folder.clone())).map(|(_, found)| found);
        let saved = found.ok().and_then(|mut found| found.channels.remove("c")?.state);
        saved.is_some_and(|it| it.cursors[&LogId::OWN].next.seq == 3 && it.pending.is_empty())
    });
    node.kill();
    node.launch();
    assert_eq!(node.channel_stats("t", "c")["depth"], 0);
}

pub(crate) fn files_with_extension(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files_with_extension(&path, extension));
        } else if path.extension().is_some_and(|have| have == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Changes the first byte of `text` where it is stored.
#[track_caller]
fn damage(files: &[PathBuf], text: &str) {
    for path in files {
        let mut bytes = std::fs::read(path).expect("readable");
        if let Some(at) = bytes.windows(text.len()).position(|part| part == text.as_bytes()) {
            bytes[at] ^= 0x20;
            std::fs::write(path, bytes).expect("writable");
            return;
        }
    }
    panic!("{text} is in none of {files:?}");
}

/// A stopped node whose channel `c` of topic `t` holds `message-0` to `message-9`.
fn stopped_node_with_ten_messages() -> Nsqd {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    for index in 0..10 {
        node.client().publish("t", format!("message-{index}").as_bytes());
    }
    assert!(node.terminate().success());
    node
}

#[track_caller]
fn take_all(node: &Nsqd, count: usize) -> BTreeSet<String> {
    let mut consumer = node.consumer("t", "c", 100);
    let bodies = (0..count).map(|_| consumer.take()).collect();
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(300)), Frame::Silence);
    bodies
}

fn messages(range: std::ops::Range<u32>) -> BTreeSet<String> {
    range.map(|index| format!("message-{index}")).collect()
}

#[test]
fn a_damaged_record_costs_that_message_only_and_is_reported() {
    let mut node = stopped_node_with_ten_messages();
    damage(&files_with_extension(&node.data_path(), "seg"), "message-5");
    node.launch();
    let mut want = messages(0..10);
    want.remove("message-5");
    assert_eq!(take_all(&node, 9), want);
    let says_so = || node.log().to_lowercase().contains("damage");
    eventually("the log speaks of the damage", says_so);
    node.wait_for_stat("t", "c", "depth", 0);
}

#[test]
fn a_torn_tail_is_cut_off_and_nothing_else_is_lost() {
    let mut node = stopped_node_with_ten_messages();
    let segments = files_with_extension(&node.data_path(), "seg");
    let last = segments.last().expect("a segment");
    let mut bytes = std::fs::read(last).unwrap();
    bytes.extend_from_slice(&[7; 33]);
    std::fs::write(last, bytes).unwrap();
    node.launch();
    node.client().publish("t", b"message-10");
    assert_eq!(take_all(&node, 11), messages(0..11));
}

#[test]
fn a_damaged_checkpoint_brings_messages_again_rather_than_losing_any() {
    let mut node = stopped_node_with_ten_messages();
    std::fs::write(node.data_path().join("topics/t.topic/journal"), b"this is no journal").unwrap();
    node.launch();
    assert!(node.log().contains("file=journal"), "the log says so");
    assert_eq!(take_all(&node, 10), messages(0..10));
}

#[test]
fn strange_files_in_the_data_path_do_not_stop_a_node() {
    let mut node = stopped_node_with_ten_messages();
    std::fs::write(node.data_path().join("README"), b"not ours").unwrap();
    std::fs::create_dir_all(node.data_path().join("topics/not a topic name.topic")).unwrap();
    std::fs::write(node.data_path().join("topics/stray"), b"\0").unwrap();
    node.launch();
    assert_eq!(take_all(&node, 10), messages(0..10));
    assert!(node.data_path().join("README").exists(), "what is not ours stays");
}

#[test]
fn a_node_whose_id_or_epoch_cannot_be_read_says_what_becomes_of_it() {
    let mut node = Nsqd::start(&[]);
    assert!(node.terminate().success());
    for (file, content) in [("node.id", "no id\n"), ("gossip.epoch", "")] {
        std::fs::write(node.data_path().join(file), content).unwrap();
        assert!(!node.log().contains(file), "{file}: {}", node.log());
        node.launch();
        let log = node.log();
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(file)).collect();
        assert_eq!(lines.len(), 1, "{log}");
        assert!(lines[0].contains("WARNING: the "), "{}", lines[0]);
        assert!(lines[0].contains(&format!("content={:?}", content.trim())), "{}", lines[0]);
        node.restart();
        assert_eq!(node.log().matches(file).count(), 1, "only once");
        assert!(node.terminate().success());
    }
}

#[test]
fn killed_while_it_stops_a_node_keeps_what_was_in_memory() {
    let mut node = Nsqd::start(&["-durability=memory"]);
    for number in 0..100 {
        node.post_ok(&format!("/pub?topic=t{number}"), b"x");
    }
    node.signal(Signal::TERM);
    let is_written = || node.log().contains("everything is written");
    eventually("it writes before it syncs", is_written);
    node.kill();
    node.launch();
    eventually("it has loaded its topics", || node.get("/health/ready").status == 200);
    let stats = node.get("/stats?format=json").json();
    let topics = stats["topics"].as_array().expect("topics");
    assert_eq!(topics.iter().filter(|topic| topic["depth"] == 1).count(), 100);
}
