//! The tools that inspect a cluster, and nsqlookupd, through links with their names.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{Cluster, Nsqd, Outcome, Stock, eventually_ok, get, run_to_exit};

fn run(program: &str, args: &[&str]) -> Outcome {
    let mut command = Command::new(program);
    command.args(args);
    run_to_exit(command)
}

fn grapevine(args: &[&str]) -> Outcome {
    run(env!("CARGO_BIN_EXE_grapevine"), args)
}

/// A folder of links with the names of NSQ's programs.
struct Links(TempDir);

impl Links {
    #[track_caller]
    fn make() -> Self {
        let folder = tempfile::tempdir().expect("temporary folder");
        let made = grapevine(&["links", &folder.path().display().to_string()]);
        assert_eq!(made.code, Some(0), "{}", made.stderr);
        Self(folder)
    }

    fn program(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

/// Waits until `/lookup?topic=t` at `address` names `count` nodes.
#[track_caller]
fn wait_for_nodes(address: &str, count: usize) {
    eventually_ok(&format!("{address} knows {count} nodes of the topic"), || {
        let answer = get(address, "/lookup?topic=t").map_err(|error| error.to_string())?;
        let found = answer.json()["producers"].as_array().map_or(0, Vec::len);
        if found == count { Ok(()) } else { Err(answer.text()) }
    });
}

#[test]
fn two_nsqlookupds_that_share_nothing_answer_for_the_nodes_that_register_at_both() {
    let links = Links::make();
    let lookupds = [(); 2].map(|()| Stock::nsqlookupd(&links.program("nsqlookupd")));
    let flags = [0, 1]
        .map(|index| format!("-lookupd-tcp-address=127.0.0.1:{}", lookupds[index].tcp_port()));
    let flags = flags.each_ref().map(String::as_str);
    let nodes = [(); 2].map(|()| Nsqd::start(&flags));
    for node in &nodes {
        node.create_channel("t", "c");
        node.post_ok("/pub?topic=t", b"x");
    }
    for lookupd in &lookupds {
        wait_for_nodes(lookupd.http(), 2);
        assert_eq!(lookupd.get("/channels?topic=t"), json!({ "channels": ["c"] }));
        let listed = lookupd.get("/nodes")["producers"].as_array().map(Vec::len);
        assert_eq!(listed, Some(2), "an nsqlookupd does not list itself");
    }

    // nsq_stat sums the statistics of both nodes, found through the nsqlookupds.
    let lookups = lookupds.each_ref().map(|l| format!("-lookupd-http-address={}", l.http()));
    let once = ["-topic=t", "-channel=c", "-count=1", "-interval=10ms", &lookups[0], &lookups[1]];
    let stat = run(&links.program("nsq_stat").display().to_string(), &once);
    assert_eq!((stat.code, &*stat.stderr), (Some(0), ""));
    let row = stat.stdout.lines().nth(2).unwrap_or_default();
    let want = "      0       0 |       2       2       0     0     0 \
        |       0       0            2       0";
    assert_eq!(row, want, "{}", stat.stdout);
}

#[test]
fn status_shows_all_nodes_from_any_and_fails_when_one_is_down() {
    let mut cluster = Cluster::of(3);
    cluster.nodes[0].create_channel("t", "c");
    cluster.nodes[0].post_ok("/mpub?topic=t", b"1\n2\n3");
    // Otherwise the lack of a consumer is a trouble.
    cluster.nodes[0].post_ok("/channel/pause?topic=t&channel=c", b"");
    let asked = format!("-nsqd-http-address={}", cluster.nodes[2].http());
    let status = || {
        let status = grapevine(&["status", "-json", &asked]);
        let json: Value = serde_json::from_str(&status.stdout).expect("JSON");
        (status.code, json)
    };
    let (code, seen) = status();
    assert_eq!((code, &seen["well"]), (Some(0), &json!(true)), "{seen}");
    assert_eq!(seen["nodes"].as_array().map(Vec::len), Some(3), "{seen}");
    let deepest = &seen["channels"][0];
    assert_eq!((&deepest["channel"], &deepest["depth"]), (&json!("c"), &json!(3)), "{seen}");

    cluster.nodes[1].kill();
    let (code, seen) = status();
    let nodes = seen["nodes"].as_array().expect("a list");
    let dead = nodes.iter().find(|node| node["node"] == json!(cluster.nodes[1].http()));
    assert_eq!(code, Some(1), "{seen}");
    assert_eq!(dead.map(|node| &node["reason"]), Some(&json!("Connection refused")), "{seen}");
    let text = grapevine(&["status", &asked]);
    assert!(text.stdout.contains("3 nodes, of which 1 node "), "{}", text.stdout);
}

#[test]
fn lookup_names_the_nodes_of_a_topic_or_says_in_one_line_why_not() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("orders", "c");
    let asked = format!("-nsqd-http-address={}", node.http());
    let found = grapevine(&["lookup", "orders", "-json", &asked]);
    let json: Value = serde_json::from_str(&found.stdout).expect("JSON");
    assert_eq!(found.code, Some(0), "{}", found.stderr);
    assert_eq!(json["channels"], json!(["c"]));
    assert_eq!(json["producers"][0]["tcp_port"], json!(node.tcp_port()));

    let missing = grapevine(&["lookup", "ordres", &asked]);
    let line = "grapevine lookup: no node has topic ordres; there is orders\n";
    assert_eq!((missing.code, &*missing.stdout, &*missing.stderr), (Some(1), "", line));
    node.kill();
    let nobody = grapevine(&["lookup", "orders", &asked]);
    assert_eq!((nobody.code, nobody.stderr.lines().count()), (Some(1), 1), "{}", nobody.stderr);
    assert!(nobody.stderr.contains("refused"), "{}", nobody.stderr);
}
