//! `grapevine cluster`: a temporary cluster with faults, which leaves nothing behind.

mod check;
mod names;
mod scenarios;

use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::json;

use crate::support::{RawClient, TestCluster, eventually, get, policy, post, request};

const PROGRAM: &str = env!("CARGO_BIN_EXE_grapevine");

/// Runs a cluster to its end. Returns its output and its errors.
fn run(flags: &[&str], typed: &str, code: i32) -> (String, String) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut command = Command::new(PROGRAM);
    command.arg("cluster").args(flags).env("TMPDIR", folder.path());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    child.stdin.take().expect("it is piped").write_all(typed.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}\n{errors}");
    assert!(folder.path().read_dir().expect("the folder is there").next().is_none());
    (text, errors)
}

fn has_nodes(cluster: &TestCluster) -> bool {
    (0..2).any(|node| TcpStream::connect(cluster.address(node, "http")).is_ok())
}

#[test]
fn the_demo_loses_nothing_ends_by_itself_and_leaves_nothing_behind() {
    let (text, _) = run(&["--nodes", "3", "--demo"], "", 0);
    assert!(text.contains("each side answers /lookup with its own nodes"), "{text}");
    assert!(text.ends_with("Nothing was lost.\n"), "{text}");
}

#[test]
fn the_prompt_shows_each_answer_and_a_mistake_in_a_script_fails_it_at_the_end() {
    let (text, errors) =
        run(&["-nodes=2", "-free-ports"], "kill n7\nkill n2\nfreeze n2\nquit\n", 1);
    assert!(errors.contains("the nodes are n1, n2") && errors.contains("n2 is down"), "{errors}");
    assert!(text.contains("kill n2: the lookups settled after"), "{text}");
    assert!(text.contains("  n1    n1\n  n2    (down)\n"), "{text}");
}

#[test]
fn the_control_port_takes_the_verbs_of_scenario_files() {
    let cluster = TestCluster::start(&["-nodes=2"]);
    let frozen = cluster.run("pause n1 n2");
    assert_eq!(frozen["n1"]["state"], "frozen");
    let restarted = cluster.run("restart n1 n2");
    let rolled = cluster.run("rolling_restart");
    for node in ["n1", "n2"] {
        assert_ne!(frozen[node]["pid"], restarted[node]["pid"]);
        assert_ne!(restarted[node]["pid"], rolled[node]["pid"]);
        assert_eq!(rolled[node]["nodes"], json!(["n1", "n2"]));
    }
}

#[test]
fn a_cluster_ends_with_ctrl_c_and_leaves_nothing_behind() {
    let mut cluster = TestCluster::start(&["-nodes=2"]);
    cluster.run("freeze n1 n2");
    assert!(cluster.end(Signal::INT));
    assert!(!cluster.has_files() && !has_nodes(&cluster));
}

#[test]
fn frozen_nodes_and_their_files_do_not_outlive_a_cluster_that_is_killed() {
    let mut cluster = TestCluster::start(&["-nodes=2"]);
    cluster.run("freeze n1 n2");
    cluster.end(Signal::KILL);
    eventually("nothing is left", || !cluster.has_files() && !has_nodes(&cluster));
}

#[test]
fn a_cluster_ends_with_its_parent() {
    let mut parent = Command::new("sh");
    parent.args(["-c", "\"$0\" \"$@\" & wait", PROGRAM]);
    let mut cluster = TestCluster::start_with(parent, &["-nodes=2"]);
    cluster.end(Signal::KILL);
    eventually("nothing is left", || !cluster.has_files() && !has_nodes(&cluster));
}

#[test]
fn nodes_get_the_policy_file_and_further_flags() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, policy("channel = '*'\nmax_attempts = 7")).unwrap();
    let path = file.path().to_str().unwrap();
    let cluster = TestCluster::start(&["-nodes=2", "-policy-file", path, "--", "-max-msg-size=3"]);
    let http = cluster.address(1, "http");
    assert!(get(&http, "/config/policy").unwrap().text().contains("max_attempts = 7"));
    assert_eq!(post(&http, "/pub?topic=t", b"four").unwrap().status, 413);
}

#[test]
fn each_fault_and_its_repair_show_in_the_lookups() {
    let cluster = TestCluster::start(&["-nodes=2"]);
    RawClient::v2(&cluster.address(1, "tcp")).publish("t", b"x");
    for (fault, state, repair) in [
        ("kill n2", "down", "start n2"),
        ("stop n2", "down", "start n2"),
        ("freeze n2", "frozen", "resume n2"),
        ("cut n1 -> n2", "running", "heal"),
    ] {
        let nodes = cluster.run(fault);
        assert_eq!((&nodes["n1"]["nodes"], &nodes["n2"]["state"]), (&json!(["n1"]), &json!(state)));
        assert_eq!(cluster.run(repair)["n1"]["lookup"]["t"], json!(["n2"]), "{repair}");
    }
}

#[test]
fn a_job_at_a_gateway_that_is_cut_off_goes_to_another_worker() {
    cut_the_link_of_a_job("-nodes=2");
}

#[test]
fn a_job_behind_a_cut_link_goes_to_another_worker_although_no_node_is_down() {
    cut_the_link_of_a_job("-nodes=3");
}

fn cut_the_link_of_a_job(nodes: &str) {
    let cluster = TestCluster::start(&[nodes, "-replicas=2", "--", "-msg-timeout=15m"]);
    let worker = |node| {
        let mut worker = RawClient::v2(&cluster.address(node, "gateway_tcp"));
        worker.command("SUB t c", None);
        worker.expect_ok();
        worker.command("RDY 1", None);
        worker
    };
    RawClient::v2(&cluster.address(0, "tcp")).publish("t", b"held");
    let mut cut_off = worker(1);
    assert_eq!(cut_off.message().2, "held");
    let legs = || {
        let page = get(&cluster.address(1, "http"), "/metrics").expect("an answer").text();
        let count = page.lines().find_map(|line| line.strip_prefix("grapevine_gateway_legs "));
        count.expect("the metric").parse::<u64>().expect("a number")
    };
    let legs_before = legs();
    cluster.run("cut n1 n2");
    assert_eq!(worker(0).take(), "held");
    // Missing heartbeats would have ended the leg too, but only after a minute.
    eventually("the node has noticed", || cluster.log(0).contains("its gateway's node is down"));
    // Otherwise the gateway would deliver what is stuck in the link, when that returns.
    eventually("the gateway has noticed", || {
        cluster.log(1).contains("closing a gateway connection")
    });
    eventually("it has ended its leg", || legs() < legs_before);
}

#[test]
fn no_web_page_can_use_the_control_port() {
    let cluster = TestCluster::start(&["-nodes=1"]);
    let (address, path) = cluster.control();
    let status = |method, path, headers: &[&str]| {
        request(address, method, path, headers, b"kill n1").unwrap().status
    };
    assert_eq!(status("POST", "/command", &[]), 403);
    assert_eq!(status("POST", "/command?token=0", &[]), 403);
    assert_eq!(status("POST", path, &["Origin: null"]), 403);
    assert_eq!(status("GET", path, &[]), 405);
    assert_eq!(cluster.run("lookup")["n1"]["state"], "running");
}
