//! Many quiet topics on ordinary disks: a publish waits only for what its `safety` promises, and a
//! request costs what it changes.

use std::time::Duration;

use crate::support::{Cluster, Frame, Nsqd, Trouble, command, eventually};

/// A node that gave up its work for its disk would hide what these tests are about.
const NO_FAILOVER: &str = "-takeover-after=1h";

/// Three nodes with these flags, all on this disk.
fn three_nodes(disk: &Trouble, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster { nodes: vec![disk.node_with(flags)] };
    for _ in 0..2 {
        let mut node = Nsqd::prepare(flags);
        node.set_seeds(vec![cluster.nodes[0].gossip()]);
        disk.give_to(&mut node);
        node.launch();
        cluster.nodes.push(node);
    }
    cluster.wait_until_known(&[0, 1, 2]);
    cluster
}

fn has_hanging_sync(node: &Nsqd, topic: &str, file: &str) -> bool {
    let folder = format!("/{topic}.topic/");
    let is_meant = |line: &str| line.contains(&folder) && line.contains(file);
    node.log().lines().any(|line| line.starts_with("sync hangs") && is_meant(line))
}

/// Whether the save of a chapter's state hangs, in the sync of the file or of a folder above it.
fn has_hanging_save(node: &Nsqd, topic: &str) -> bool {
    let folder = format!("/chapters/{topic}.topic");
    let is_meant = |line: &str| line.contains(&folder) && !line.ends_with(".seg");
    node.log().lines().any(|line| line.starts_with("sync hangs") && is_meant(line))
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn with_machine_no_publish_waits_for_a_sync_not_even_the_first_of_a_chapter() {
    let disk = Trouble::new("ALL_SYNCS_HANG");
    let cluster = three_nodes(&disk, &["-safety=machine", NO_FAILOVER]);
    let writer = &cluster.nodes[0];
    let topics = ["old", "new"];
    let mut consumers = topics.map(|topic| writer.consumer(topic, "c", 1));
    let mut publisher = writer.client();
    publisher.publish("old", b"x");
    assert_eq!(consumers[0].take(), "x");

    disk.begin();
    eventually("the writer and a replica hang in saves of both topics", || {
        for (topic, consumer) in topics.iter().zip(&mut consumers) {
            publisher.publish(topic, b"y");
            assert_eq!(consumer.take(), "y");
        }
        topics
            .iter()
            .all(|topic| cluster.nodes.iter().filter(|it| has_hanging_save(it, topic)).count() == 2)
    });
    for topic in topics {
        publisher.publish(topic, b"z");
        let chapters = writer.data_path().join(format!("chapters/{topic}.topic")).read_dir();
        assert_eq!(chapters.expect("its folder").count(), 1, "{topic}");
    }
    disk.end();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn with_fsync_a_connection_syncs_all_its_topics_at_once_and_reads_on() {
    let disk = Trouble::new("ALL_SYNCS_HANG");
    let node = disk.node_with(&["-durability=fsync"]);
    let mut publisher = node.client();
    for topic in ["a", "b", "later"] {
        publisher.publish(topic, b"x");
    }
    disk.begin();
    publisher.send(&[command("PUB a", Some(b"y")), command("PUB b", Some(b"y"))].concat());
    // One of them hangs in the shared log, so the other one soon syncs its own file.
    eventually("both syncs have begun", || {
        ["a", "b"].iter().any(|it| has_hanging_sync(&node, it, ".seg"))
            && node
                .log()
                .lines()
                .any(|it| it.starts_with("sync hangs") && it.contains("shared-log"))
    });
    assert_eq!(publisher.frame_or_silence(Duration::from_millis(50)), Frame::Silence);
    disk.end();
    publisher.expect_ok();
    publisher.expect_ok();

    // A connection reads on only for a second, which a busy machine may miss.
    eventually("a later publish gets its sync meanwhile", || {
        disk.begin();
        publisher.command("PUB a", Some(b"z"));
        assert_eq!(publisher.frame_or_silence(Duration::from_millis(50)), Frame::Silence);
        publisher.command("PUB later", Some(b"z"));
        assert_eq!(publisher.frame_or_silence(Duration::from_millis(700)), Frame::Silence);
        let has_begun = has_hanging_sync(&node, "later", ".seg");
        disk.end();
        publisher.expect_ok();
        publisher.expect_ok();
        has_begun
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn publishers_go_on_while_a_consumer_that_catches_up_waits_for_the_disk() {
    let disk = Trouble::new("READS_HANG");
    let mut node = disk.node();
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"old");
    node.restart(); // so that the message is only on the disk
    let mut consumer = node.consumer("t", "c", 0);
    disk.begin();
    consumer.command("RDY 1", None);
    eventually("the consumer reads", || node.log().contains("read hangs"));
    node.client().publish("t", b"new");
    disk.end();
    assert_eq!([consumer.take(), consumer.take()], ["old", "new"]);
}

#[test]
fn the_messages_of_a_crashed_node_fail_over_without_the_wait_for_a_silent_one() {
    let mut cluster = Cluster::with(3, &["-safety=machine", NO_FAILOVER]);
    cluster.nodes[0].create_channel("t", "c");
    cluster.nodes[0].post_ok("/pub?topic=t", b"survives");
    let has_replica = |node: &Nsqd| node.data_path().join("chapters/t.topic").exists();
    let replica = 1 + usize::from(has_replica(&cluster.nodes[2]));
    cluster.nodes[0].kill();
    assert_eq!(cluster.nodes[replica].consumer("t", "c", 1).take(), "survives");
}

#[test]
fn a_large_table_of_settings_stores_only_its_changes_and_they_survive_a_crash() {
    let mut node = Nsqd::prepare(&[]);
    let path = node.data_path();
    let read = |name| std::fs::read_to_string(path.join(name)).unwrap_or_default();
    // The times are in 2096, so that no entry is old enough to be dropped.
    let line =
        |it| format!("t{it:04} +topic 4000000000000 00000000000000a1 deleted=4000000000000\n");
    let table = String::from_iter((0..1_000).map(line));
    std::fs::write(path.join("cluster-changes"), &table).expect("the table");
    node.launch();
    node.post_ok("/cluster/create?topic=new&channel=c", b"");
    node.post_ok("/cluster/pause?topic=new&channel=c", b"");
    assert!(read("cluster-changes") == table && read("cluster-pauses").is_empty());
    assert!((2..5).contains(&read("recent-settings").lines().count()));

    node.kill();
    node.launch();
    eventually("the start has moved the recent settings to their files", || {
        read("cluster-changes").contains("new c ") && read("cluster-pauses").contains("new c ")
    });
    node.post_ok("/cluster/delete?topic=new", b"");
    assert!(node.terminate().success());
    assert!(read("cluster-changes").contains("new +topic") && read("recent-settings").is_empty());
}

#[test]
fn a_factor_goes_with_its_topic_at_all_nodes() {
    let cluster = Cluster::with(2, &[]);
    for delete in ["/cluster/delete?topic=t", "/topic/delete?topic=t"] {
        cluster.nodes[0].create_channel("t", "c");
        cluster.nodes[0].post_ok("/topic/replicas?topic=t&n=2", b"");
        cluster.nodes[0].post_ok(delete, b"");
        for node in &cluster.nodes {
            let file = node.data_path().join("replicas-of-topics");
            eventually(delete, || {
                std::fs::read_to_string(&file).is_ok_and(|it| it.ends_with(" 0\n"))
            });
        }
    }
}
