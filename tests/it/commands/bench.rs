//! `grapevine bench` against nodes of its own.

use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::{Nsqd, Outcome, command_of, eventually, run_to_exit};

fn bench(node: &Nsqd, flags: &[&str]) -> Command {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(["bench", "-json"]).arg(format!("-nsqd-http-address={}", node.http()));
    command.args(flags);
    command
}

fn topics(node: &Nsqd) -> Value {
    node.get("/stats?format=json&include_mem=false").json()["topics"].take()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn bench_measures_two_servers_and_leaves_no_topic_behind() {
    let first = Nsqd::start(&[]);
    let second = Nsqd::start(&[]);
    let against = format!("-against={}", second.http());
    let small = "-rounds=1 -messages=200 -size=20 -batch=10 -topics=3 -connections=5 -channels=3 \
        -rate=1000";
    let mut figures = Vec::new();
    // A load fails if `-duration` is over before it has connected. So `-messages` ends the loads
    // that publish. `topics` also idles for that time, and `latency` sends a planned number.
    for workloads in [
        ["-only=batches,fan-out,single,pipelined,http,connections", "-duration=1m"],
        ["-only=topics", "-duration=3s"],
        ["-only=latency", "-duration=100ms"],
    ] {
        let mut command = bench(&first, &workloads);
        command.args(small.split_whitespace()).arg(&against);
        let outcome = run_to_exit(command);
        assert_eq!((outcome.code, &*outcome.stderr), (Some(0), ""));
        let seen: Value = serde_json::from_str(&outcome.stdout).expect("JSON");
        assert_eq!(seen["complete"], json!(true));
        assert_eq!(seen["servers"][1]["process"], json!(second.pid()));
        figures.extend_from_slice(seen["figures"].as_array().expect("a list"));
    }

    for (workload, figure) in [
        ("batches", "publish_cpu_us"),
        ("batches", "consume_rate"),
        ("fan-out", "consume_cpu_us"),
        ("single", "publish_rate"),
        ("pipelined", "publish_rate"),
        ("pipelined", "publish_count"),
        ("http", "publish_cpu_us"),
        ("http", "publish_rate"),
        ("latency", "p50_us"),
        ("latency", "echo_p50_us"),
        ("latency", "echo_p99_us"),
        ("latency", "echo_p999_us"),
        ("topics", "make_ms"),
        ("connections", "publish_rate"),
    ] {
        let is_it = |it: &&Value| it["workload"] == workload && it["figure"] == figure;
        let values = figures.iter().find(is_it).map(|it| &it["values"]);
        let is_positive = |index| values.is_some_and(|it| it[index].as_f64() > Some(0.0));
        assert!(is_positive(0) && is_positive(1), "{workload}, {figure}: {values:?}");
    }
    assert_eq!((topics(&first), topics(&second)), (json!([]), json!([])));
}

/// The output of a short run of the workload `http` with this secret.
fn publish_over_http(node: &Nsqd, secret: &str, size: &str) -> Outcome {
    let flags = ["-only=http", "-rounds=1", "-duration=1m", "-messages=50", "-http-connections=3"];
    let mut command = bench(node, &flags);
    command.arg(format!("-size={size}")).env("GRAPEVINE_SECRET", secret);
    run_to_exit(command)
}

#[test]
fn bench_publishes_over_http_with_the_secret() {
    let clients = r#"
        [[client]]
        secret = "open sesame"
        http = ["admin"]
        [[client.permit]]
        topic = ".*"
        channels = [".*"]
        permissions = ["subscribe", "publish"]
    "#;
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    std::fs::write(&file, clients).expect("written");
    let node = Nsqd::start(&["-http-auth", &format!("-auth-file={}", file.path().display())]);
    let outcome = publish_over_http(&node, "open sesame", "20");
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    let seen: Value = serde_json::from_str(&outcome.stdout).expect("JSON");
    let figures = seen["figures"].as_array().expect("a list");
    let count = figures.iter().find(|it| it["figure"] == "publish_count").expect("a count");
    // The other two connections may have a request under way when the last message is counted.
    let count = count["values"][0].as_f64().expect("a number");
    assert!((50.0..=52.0).contains(&count), "{seen}");
}

#[test]
fn bench_does_not_count_a_refused_http_publish() {
    let node = Nsqd::start(&["-max-msg-size=100"]);
    let outcome = publish_over_http(&node, "", "101");
    let line = format!("grapevine bench: {}: POST /pub: MSG_TOO_BIG\n", node.http());
    assert_eq!((outcome.code, &*outcome.stdout, &*outcome.stderr), (Some(1), "", &*line));
    assert_eq!(topics(&node), json!([]));
}

#[test]
fn bench_that_is_stopped_shows_what_it_has_and_leaves_no_topic_behind() {
    let node = Nsqd::start(&[]);
    let mut command = bench(&node, &["-only=single", "-duration=1h", "-messages=1000000000"]);
    command.stdout(Stdio::piped());
    let running = command.spawn().expect("it starts");
    eventually("messages come", || topics(&node)[0]["message_count"].as_u64() > Some(0));
    kill_process(Pid::from_child(&running), Signal::INT).expect("SIGINT sent");
    let output = running.wait_with_output().expect("it ends");
    let seen: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((output.status.code(), &seen["complete"]), (Some(0), &json!(false)));
    assert_eq!(topics(&node), json!([]));
}

#[test]
fn bench_says_in_one_line_that_a_server_is_down() {
    let mut node = Nsqd::start(&[]);
    node.kill();
    let outcome = run_to_exit(bench(&node, &[]));
    let line = format!("grapevine bench: {}: Connection refused\n", node.http());
    assert_eq!((outcome.code, &*outcome.stdout, &*outcome.stderr), (Some(1), "", &*line));
}
