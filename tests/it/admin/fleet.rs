//! `grapevine status` and the admin's first page show the same cluster, briefly.

use std::os::unix::fs::symlink;

use super::nodes::Nodes;
use crate::support::{Stock, command_of, eventually_ok, request, run_to_exit};

fn status(nodes: &Nodes) -> String {
    let mut status = command_of(env!("CARGO_BIN_EXE_grapevine"));
    status.args(["status", "-http-client-request-timeout=1m"]);
    status.args(["-nsqd-http-address", &nodes.addresses[0]]);
    run_to_exit(status).stdout
}

/// Waits until the admin's answer at `path` has all `words`.
#[track_caller]
fn assert_admin_says(nodes: &Nodes, path: &str, words: &[&str]) {
    let link = tempfile::tempdir().expect("temporary folder");
    let program = link.path().join("nsqadmin");
    symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
    let admin = Stock::nsqadmin_with(&program, &nodes.addresses[..1], &[]);
    // A page leaves out the nodes that are late, and on a busy machine any node may be.
    eventually_ok(path, || {
        let page = request(admin.http(), "GET", path, &[], b"").expect("an answer").text();
        if words.iter().all(|word| page.contains(word)) { Ok(()) } else { Err(page) }
    });
}

#[test]
fn many_healthy_nodes_fit_a_screen() {
    let nodes = Nodes::start(40);
    let screen = status(&nodes);
    assert!(screen.starts_with("The cluster has 40 nodes, all well."), "{screen}");
    assert!(screen.lines().count() <= 24 && screen.contains("37 more nodes"), "{screen}");
    assert_admin_says(&nodes, "/?q=t0500", &["All is well on 40 nodes", "37 more nodes"]);
}

#[test]
fn the_queues_of_another_cluster_are_not_counted() {
    // Each of the three has three waiting messages in each channel.
    let nodes = Nodes::with_foreign_node(3);
    let screen = status(&nodes);
    let row = screen.lines().find(|line| line.starts_with("t0000/c"));
    assert_eq!(row.and_then(|row| row.split_whitespace().nth(1)), Some("6"), "{screen}");
    let words = ["\"depth\":6,", "another node has its address"];
    assert_admin_says(&nodes, "/api/topics/t0000/c", &words);
}
