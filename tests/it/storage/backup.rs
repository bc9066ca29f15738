//! Backups of running nodes, and what is delivered after a restore.

mod archives;
mod copies;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::Value;

use crate::replication::replicas::{take_all_of_channel, wait_for_replicas};
use crate::support::{
    Cluster, Frame, Nsqd, Trouble, assert_says, command_of, eventually, post, repeat_during,
    request, run_to_exit, tool,
};

const SMALL_FILES: &str = "-max-bytes-per-file=4096";
const REPLICAS: [&str; 2] = ["-replicas=2", "-takeover-after=1s"];

/// Publishes `count` messages to topic `t`, in batches of ten. Returns their bodies.
fn publish(node: &Nsqd, prefix: &str, count: usize) -> Vec<String> {
    let bodies = Vec::from_iter((0..count).map(|number| format!("{prefix}-{number:0100}")));
    for batch in bodies.chunks(10) {
        node.post_ok("/mpub?topic=t", batch.join("\n").as_bytes());
    }
    bodies
}

/// Three nodes with the channel `t/c`.
fn cluster(flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(3, &[flags, &[SMALL_FILES]].concat());
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        if flags.contains(&REPLICAS[0]) {
            node.create_channel("first", "c");
            wait_for_replicas(node, "first");
            node.post_ok("/topic/delete?topic=first", b"");
        }
    }
    cluster
}

/// Runs `grapevine backup`. Returns the sum of the messages, which `check` must confirm.
#[track_caller]
fn back_up(nodes: &[Nsqd], names: &str) -> u64 {
    let (code, said) = tool(&nodes[0], &format!("backup -json {names}"));
    assert_eq!(code, Some(0), "{said}");
    let backups: Value = serde_json::from_str(said.lines().next().expect("a line")).expect("JSON");
    let mut sum = 0;
    for backup in backups.as_object().expect("an object").values() {
        let mut check = command_of(env!("CARGO_BIN_EXE_grapevine"));
        check.args(["check", backup["path"].as_str().expect("a path")]);
        let checked = run_to_exit(check);
        assert_eq!(checked.code, Some(0), "{checked:?}");
        let messages = backup["messages"].as_u64().expect("a number");
        let line = format!("has {}", grapevine_format::counted(messages, "message"));
        assert!(checked.stdout.contains(&line), "{backup}: {checked:?}");
        sum += messages;
    }
    sum
}

/// Kills a node, and leaves it nothing but its backup.
fn replace_by_backup(node: &mut Nsqd) {
    node.kill();
    let lost = node.data_path().with_extension("lost");
    fs::rename(node.data_path(), &lost).expect("moved");
    fs::rename(lost.join("backup"), node.data_path()).expect("a backup");
    fs::remove_dir_all(lost).expect("removed");
}

fn restore_all(nodes: &mut [Nsqd]) {
    for node in nodes.iter() {
        node.freeze(); // no node may fail over to one that is killed later
    }
    nodes.iter_mut().for_each(replace_by_backup);
    nodes.iter_mut().for_each(Nsqd::launch);
}

fn take_all(nodes: &[Nsqd], bodies: impl IntoIterator<Item = String>) {
    take_all_of_channel("t", "c", &Vec::from_iter(nodes), BTreeSet::from_iter(bodies));
}

fn backup_folders(node: &Nsqd) -> Vec<String> {
    let entries = fs::read_dir(node.data_path()).expect("the data path").flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("backup")).collect()
}

fn backups_made_node_by_node_restore_all(flags: &[&str]) {
    let mut cluster = cluster(flags);
    let nodes = &mut cluster.nodes;
    let bodies = Vec::from_iter(nodes.iter().flat_map(|node| publish(node, &node.http(), 100)));
    let counts = Vec::from_iter(nodes.iter().map(|node| back_up(nodes, &node.http())));
    assert!(counts.iter().all(|count| *count >= 100), "{counts:?}");
    if !flags.contains(&REPLICAS[0]) {
        assert_eq!(counts, [100; 3]);
    }
    restore_all(nodes);
    take_all(nodes, bodies);
}

#[test]
fn backups_made_node_by_node_restore_all_with_drain_on_stop() {
    backups_made_node_by_node_restore_all(&["-drain-on-stop=1m"]);
}

#[test]
fn backups_made_node_by_node_restore_all_with_drain_on_stop_and_replicas() {
    let safe = ["-drain-on-stop=1m", "-durability=fsync", "-min-replicas=2"];
    backups_made_node_by_node_restore_all(&[&safe[..], &REPLICAS].concat());
}

/// Consumers hold every twentieth message and finish the others. So files are removed, and held
/// messages are compacted.
fn a_backup_under_load_has_every_unfinished_message(flags: &[&str]) {
    let mut cluster = cluster(flags);
    let nodes = &cluster.nodes;
    let held = Mutex::new(Vec::new());
    let mut consumers = Vec::from_iter(nodes.iter().map(|node| node.consumer("t", "c", 2_500)));
    let mut round = 0;
    let work = || {
        round += 1;
        for (node, consumer) in nodes.iter().zip(&mut consumers) {
            let bodies = publish(node, &format!("{}-{round}", node.http()), 20);
            held.lock().expect("no panic").extend(bodies.last().cloned());
            while let Frame::Message { id, body, .. } =
                consumer.frame_or_silence(Duration::from_millis(1))
            {
                if !body.ends_with(b"19") {
                    consumer.command(&format!("FIN {id}"), None);
                }
            }
        }
    };
    let acknowledged = || held.lock().expect("no panic").clone();
    let (bodies, count) = repeat_during(work, || {
        eventually("there is a backlog", || acknowledged().len() >= 150);
        back_up(nodes, "");
        (acknowledged(), back_up(nodes, ""))
    });
    assert!(count >= bodies.len() as u64, "{count} of {}", bodies.len());
    restore_all(&mut cluster.nodes);
    take_all(&cluster.nodes, bodies);
}

#[test]
fn a_backup_under_load_has_the_messages_that_were_only_in_memory() {
    a_backup_under_load_has_every_unfinished_message(&["-durability=memory"]);
}

#[test]
fn a_backup_under_load_has_the_messages_of_preallocated_files() {
    a_backup_under_load_has_every_unfinished_message(&["-durability=fsync"]);
}

#[test]
fn a_backup_under_load_has_the_replicated_messages() {
    a_backup_under_load_has_every_unfinished_message(&REPLICAS);
}

#[test]
fn a_backup_brings_back_no_part_of_a_topic_that_is_deleted_meanwhile() {
    let nodes = [Nsqd::start(&["-durability=memory"])];
    let create_and_delete = || {
        for _ in 0..50 {
            nodes[0].post_ok("/pub?topic=t", b"x");
            nodes[0].post_ok("/topic/delete?topic=t", b"");
        }
    };
    repeat_during(create_and_delete, || {
        for _ in 0..30 {
            assert!(back_up(&nodes, "") <= 1);
        }
    });
    assert!(!nodes[0].data_path().join("topics/t.topic").exists());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn one_backup_delivers_its_messages_and_replicas_also_after_forget_after() {
    let mut cluster = Cluster::with(2, &[&REPLICAS[..], &["-min-replicas=2"]].concat());
    let mut bodies = Vec::new();
    for node in &cluster.nodes {
        node.create_channel("t", "c");
    }
    for node in &cluster.nodes {
        let body = node.http();
        eventually("it has a replica", || node.post("/pub?topic=t", body.as_bytes()).status == 200);
        bodies.push(body);
    }
    let [kept, lost] = &mut cluster.nodes[..] else { panic!("two nodes") };
    eventually("the node notes the time", || kept.data_path().join("last-alive").exists());
    assert_says(kept, &format!("backup {}", kept.http()), 0, "/data/backup");
    let backup = kept.get("/backup").json();
    assert!(backup["messages"] == 1 && backup["replicas"] == 1, "{backup}");
    lost.kill();
    replace_by_backup(kept);
    let month_later = Trouble::new("CLOCK_AHEAD=2592000");
    month_later.begin();
    month_later.give_to(kept);
    kept.launch();
    take_all(std::slice::from_ref(kept), bodies);
}

#[test]
fn one_node_is_restored_into_a_running_cluster() {
    let mut cluster = cluster(&REPLICAS);
    let nodes = &mut cluster.nodes;
    let mut bodies = publish(&nodes[1], "before", 100);
    back_up(nodes, &nodes[1].http());
    bodies.extend(publish(&nodes[1], "after", 100));
    replace_by_backup(&mut nodes[1]);
    nodes[1].launch();
    take_all(nodes, bodies);
}

#[test]
fn a_seek_from_before_a_restore_does_not_drop_the_restored_messages() {
    let mut cluster = Cluster::of(2);
    let nodes = &mut cluster.nodes;
    crate::support::set_policy(&nodes[1], "retention = '1d'");
    nodes[1].create_channel("t", "c");
    let bodies = publish(&nodes[1], "restored", 10);
    back_up(nodes, &nodes[1].http());
    assert!(nodes[0].terminate().success());
    // The request is an hour old, and drops all messages up to the end of time.
    let at = jiff::Timestamp::now().as_millisecond() - 3_600_000;
    let seek = format!("t c {at} 00000000000000a1 replay=1,{:x},0,drop,all\n", i64::MAX);
    fs::write(nodes[0].data_path().join("cluster-changes"), seek).unwrap();

    replace_by_backup(&mut nodes[1]);
    nodes.iter_mut().for_each(Nsqd::launch);
    let changes = nodes[1].data_path().join("cluster-changes");
    eventually("it knows the seek", || {
        fs::read_to_string(&changes).is_ok_and(|it| it.contains("replay="))
    });
    take_all(nodes, bodies);
}

#[test]
fn a_backup_stays_as_it_is_while_its_node_goes_on() {
    let mut nodes = [Nsqd::start(&[SMALL_FILES])];
    let node = &mut nodes[0];
    node.create_channel("t", "c");
    node.create_channel("t", "other");
    let bodies = publish(node, "before", 100);
    assert_eq!(back_up(&nodes, ""), 100, "channels do not multiply the count");
    publish(&nodes[0], "after", 100);
    nodes[0].restart();
    nodes[0].post_ok("/topic/delete?topic=t", b"");
    restore_all(&mut nodes);
    nodes[0].wait_for_stat("t", "c", "depth", 100);
    take_all(&nodes, bodies);
    assert_says(&nodes[0], "backup -remove", 0, "no backup");
    back_up(&nodes, "");
    assert_says(&nodes[0], "backup -remove", 0, "backup removed");
    assert_eq!(nodes[0].get("/backup").status, 404);
    assert_eq!(backup_folders(&nodes[0]), [""; 0]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_full_disk_gets_a_clear_error_and_keeps_only_the_last_backup() {
    let full = Trouble::new("DISK_FULL");
    let node = full.node();
    publish(&node, "before", 10);
    node.post_ok("/backup", b"");
    publish(&node, "after", 10);
    full.begin();
    assert_says(&node, "backup", 1, "DISK_FULL: ");
    assert_eq!(backup_folders(&node), ["backup"]);
    assert_eq!(node.get("/backup").json()["messages"], 10);
    node.post("/pub?topic=t", b"refused");
    eventually("the trouble names the backup", || {
        node.get("/health/report").text().contains("grapevine backup -remove")
    });
    assert_says(&node, "backup -remove", 0, "backup removed");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_slow_backup_holds_up_no_publisher_and_a_crash_leaves_nothing_of_it() {
    let slow = Trouble::new("HANGS=\"backup.new.tmp\"");
    let mut node = slow.node();
    publish(&node, "before", 10);
    slow.begin();
    let address = node.http();
    std::thread::scope(|scope| {
        scope.spawn(|| post(&address, "/backup", b""));
        eventually("the backup has begun", || {
            node.data_path().join("backup.new.tmp/topics").exists()
        });
        publish(&node, "during", 10);
        for method in ["POST", "DELETE"] {
            assert_eq!(
                request(&address, method, "/backup", &[], b"").expect("answered").status,
                409
            );
        }
        node.kill();
    });
    assert_eq!(backup_folders(&node), ["backup.new.tmp"]);
    node.launch();
    assert_eq!(node.get("/backup").status, 404);
    assert_eq!(backup_folders(&node), [""; 0]);
}

#[test]
fn a_node_that_is_down_fails_the_command_but_not_the_other_backups() {
    let mut cluster = Cluster::of(2);
    let [up, down] = &mut cluster.nodes[..] else { panic!("two nodes") };
    down.kill();
    assert_says(up, "backup nowhere:1", 1, "there is no member");
    assert_says(up, "backup", 1, &down.http());
    assert_eq!(up.get("/backup").status, 200);
}
