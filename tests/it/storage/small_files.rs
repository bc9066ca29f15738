//! Damage to the small files of a node, and writes of them that fail.

use std::fs;

use tempfile::TempDir;

use crate::support::{
    Cluster, Nsqd, Trouble, command_of, eventually, policy, request, run_to_exit, set_policy,
};

const RETENTION: &str = "retention = '7d'";

/// Flips a bit near the end of a file, where that of the policies turns `7d` into `6d`.
fn flip(node: &Nsqd, file: &str) {
    let path = node.data_path().join(file);
    let mut bytes = fs::read(&path).expect("the file is there");
    let at = bytes.len() - 4;
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("the file can be written");
}

/// Damages a file and its copy, so that only other nodes have the content.
fn destroy(node: &Nsqd, file: &str) {
    flip(node, file);
    flip(node, &format!("{file}.checked"));
}

fn content(node: &Nsqd, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(node.data_path().join(file)).unwrap_or_default()).into_owned()
}

/// The exit code and the output of `grapevine check`.
pub(super) fn check(node: &Nsqd, flags: &[&str]) -> (Option<i32>, String) {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.arg("check").args(flags).arg(node.data_path());
    let outcome = run_to_exit(command);
    (outcome.code, outcome.stdout)
}

fn stop(node: &mut Nsqd) {
    assert!(node.terminate().success());
}

fn policies(node: &Nsqd) -> String {
    node.get("/config/policy").text()
}

/// Lets a node keep one finished message of `t/c`.
fn retain_one(node: &Nsqd) {
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"x");
    node.consumer("t", "c", 1).take();
    eventually("the message is retained", || retained(node) == 1);
}

fn retained(node: &Nsqd) -> u64 {
    node.get("/channel/seek?topic=t&channel=c&to=oldest").json()["again"].as_u64().unwrap_or(0)
}

/// Stops a node whose `file` has `text`, destroys the file, and expects it to come back.
#[track_caller]
fn assert_is_fetched(node: &mut Nsqd, file: &str, text: &str) {
    eventually(&format!("{file} has {text}"), || content(node, file).contains(text));
    stop(node);
    for name in [file, &format!("{file}.checked")] {
        fs::write(node.data_path().join(name), "").expect("the file can be written");
    }
    let (code, said) = check(node, &[]);
    assert!(code == Some(1) && said.starts_with(&format!("{file}: neither")), "{said}");
    node.launch();
    eventually(&format!("{file} has {text} again"), || content(node, file).contains(text));
    stop(node);
    let (code, said) = check(node, &[]);
    assert!(code == Some(0) && said.ends_with("Nothing is damaged.\n"), "{said}");
    node.launch();
}

#[test]
fn a_flipped_bit_in_the_policies_is_reported_and_repaired_without_another_node() {
    let mut node = Nsqd::start(&[]);
    set_policy(&node, RETENTION);
    stop(&mut node);
    for file in ["policies", "policies.checked"] {
        flip(&node, file);
        for flags in [&[][..], &["-repair"]] {
            let (code, said) = check(&node, flags);
            assert!(code == Some(1) && said.starts_with("policies: "), "{said}");
        }
        assert_eq!(check(&node, &[]).0, Some(0));
        flip(&node, file);
        node.launch();
        assert_eq!(policies(&node), policy(RETENTION));
        stop(&mut node);
        assert_eq!(check(&node, &[]).0, Some(0));
    }
}

#[test]
fn destroyed_policies_are_fetched_before_the_node_serves_or_removes_anything() {
    let rules = format!("{RETENTION}\n[[policy]]\ntopic = 'u'\nonce = '1m'\nscope = 'node'");
    let mut cluster = Cluster::of(2);
    let [healthy, damaged] = &mut cluster.nodes[..] else { unreachable!() };
    set_policy(damaged, &rules);
    eventually("the policies arrive", || policies(healthy) == policy(&rules));
    retain_one(damaged);
    stop(damaged);
    destroy(damaged, "policies");
    damaged.launch();
    assert_eq!([policies(damaged), policies(healthy)], [policy(&rules), policy(&rules)]);
    eventually("the message is still retained", || retained(damaged) == 1);
    stop(damaged);
    assert_eq!(check(damaged, &[]).0, Some(0));
}

#[test]
fn a_node_that_cannot_fetch_its_policies_says_what_to_do_and_keeps_its_messages() {
    let mut node = Nsqd::start(&[]);
    set_policy(&node, RETENTION);
    retain_one(&node);
    stop(&mut node);
    destroy(&node, "policies");
    for flags in [&["-repair"][..], &[]] {
        let (code, said) = check(&node, flags);
        assert!(code == Some(1) && said.contains("only if another node sends"), "{said}");
    }
    let without_policies = Nsqd::start(&[]);
    node.set_seeds(vec![without_policies.gossip()]);
    let refused = run_to_exit(node.command());
    assert_eq!(refused.code, Some(1));
    assert!(refused.stderr.contains("start another node of the cluster"), "{}", refused.stderr);
    destroy(&node, "policies"); // flips the bits back, like a backup
    node.launch();
    eventually("the message is still retained", || retained(&node) == 1);
}

#[test]
fn damage_does_not_make_an_old_policy_file_count_as_a_change() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("policy.toml");
    fs::write(&file, policy("retention = '1h'")).unwrap();
    let mut node = Nsqd::start(&[&format!("-policy-file={}", file.display())]);
    set_policy(&node, RETENTION);
    for damage in [flip, destroy] {
        stop(&mut node);
        damage(&node, "policies.file");
        assert_eq!(check(&node, &[]).0, Some(1));
        node.launch();
        assert_eq!(policies(&node), policy(RETENTION));
        assert_eq!(content(&node, "policies.file"), policy("retention = '1h'"));
    }
}

#[test]
fn pauses_names_and_the_id_of_the_cluster_are_fetched_again() {
    const ID: &str = "00000000000000aa\n";
    let mut cluster = Cluster::of(2);
    // A cluster draws its id only after a minute.
    fs::write(cluster.nodes[0].data_path().join("cluster.id"), ID).unwrap();
    cluster.nodes[0].restart();
    cluster.nodes[0].create_channel("t", "c");
    cluster.wait_until_known(&[0, 1]);
    cluster.wait_until_agreed();
    let [healthy, damaged] = &mut cluster.nodes[..] else { unreachable!() };
    healthy.post_ok("/cluster/pause?topic=t&channel=c", b"");
    assert_is_fetched(damaged, "cluster-pauses", "paused");
    assert_is_fetched(damaged, "gossip.names", "/t/c");
    assert_is_fetched(damaged, "cluster.id", ID);
}

#[test]
fn the_settings_of_failovers_are_fetched_again_although_replication_is_inactive() {
    let mut cluster = Cluster::of(2);
    let setting = "t c 17 00000000000000a1 true\n";
    for node in &mut cluster.nodes {
        fs::write(node.data_path().join("pauses-and-deletions"), setting).unwrap();
        node.restart();
    }
    assert_is_fetched(&mut cluster.nodes[1], "pauses-and-deletions", setting);
}

#[test]
fn replication_factors_and_homes_are_fetched_again() {
    let mut cluster = Cluster::of(2);
    let [healthy, damaged] = &mut cluster.nodes[..] else { unreachable!() };
    healthy.create_channel("orders", "c");
    healthy.post_ok("/topic/replicas?topic=orders&n=2", b"");
    assert_is_fetched(damaged, "replicas-of-topics", "orders ");
    damaged.create_channel("orders", "c");
    set_policy(healthy, "once = '10m'");
    assert_is_fetched(damaged, "homes", "orders ");
}

#[test]
fn the_stopped_nodes_with_messages_are_fetched_again() {
    let mut cluster = Cluster::of(3);
    let [_, damaged, stopped] = &mut cluster.nodes[..] else { unreachable!() };
    stopped.post_ok("/mpub?topic=t", b"a\nb\nc");
    stop(stopped);
    assert_is_fetched(damaged, "stopped-nodes", r#""only_here":3"#);
}

#[test]
fn a_table_of_stopped_nodes_that_cannot_be_parsed_is_fetched_again() {
    let mut cluster = Cluster::of(3);
    let [_, damaged, stopped] = &mut cluster.nodes[..] else { unreachable!() };
    stopped.post_ok("/mpub?topic=t", b"a\nb\nc");
    stop(stopped);
    let has_stop = |node: &Nsqd| content(node, "stopped-nodes").contains(r#""only_here":3"#);
    eventually("the stop is saved", || has_stop(damaged));
    stop(damaged);
    fs::remove_file(damaged.data_path().join("stopped-nodes.checked")).unwrap();
    fs::write(damaged.data_path().join("stopped-nodes"), "{").unwrap();
    damaged.launch();
    eventually("the stop is saved again", || has_stop(damaged));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_drain_that_began_on_a_full_disk_is_saved_once_there_is_space() {
    let disk = Trouble::new("DISK_FULL");
    let mut node = disk.node();
    disk.begin();
    for _ in 0..2 {
        node.post_ok("/drain", b"");
    }
    assert_eq!(content(&node, "drain"), "");
    disk.end();
    eventually("the drain is saved", || content(&node, "drain") == "stay");
    let log = node.log();
    let is_warning = |line: &&str| line.contains("cannot write a file") && line.contains("/drain");
    assert_eq!(log.lines().filter(is_warning).count(), 1, "{log}");
    node.kill();
    node.launch();
    assert_eq!(node.post("/pub?topic=t", b"x").status, 503);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_drain_that_began_and_ended_on_a_full_disk_does_not_come_back() {
    let disk = Trouble::new("DISK_FULL");
    let mut node = disk.node();
    disk.begin();
    node.post_ok("/drain", b"");
    assert_eq!(request(&node.http(), "DELETE", "/drain", &[], b"").unwrap().status, 200);
    disk.end();
    node.restart();
    node.post_ok("/pub?topic=t", b"x");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_step_of_the_clock_is_saved_once_the_disk_works_again() {
    let clock = Trouble::new("CLOCK_AHEAD=7200");
    let node = clock.node();
    // No file can take the place of a folder.
    let path = node.data_path().join("clock-steps");
    fs::create_dir(&path).unwrap();
    clock.begin();
    eventually("the write fails", || node.log().contains("cannot write a file"));
    fs::remove_dir(&path).unwrap();
    eventually("the step is saved", || content(&node, "clock-steps").lines().count() == 1);
}
