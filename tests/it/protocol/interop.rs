//! Stock NSQ clients against a cluster while one of its nodes is killed and comes back.
//!
//! `clients/install` installs them into the folder that `GRAPEVINE_TEST_CLIENTS` names.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use crate::support::{Cluster, Deadline};

/// Messages that each client publishes, at most one every 5 ms.
const COUNT: usize = 600;

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/clients").join(name)
}

/// A file or folder that `clients/install` has made. Panics if it is missing.
#[track_caller]
fn installed(name: &str) -> PathBuf {
    let folder = std::env::var_os("GRAPEVINE_TEST_CLIENTS");
    let folder = folder.expect("GRAPEVINE_TEST_CLIENTS names the DIR of tests/it/clients/install");
    let path = Path::new(&folder).join(name);
    assert!(path.exists(), "{} is missing; run tests/it/clients/install", path.display());
    path
}

#[track_caller]
fn python(script: &str) -> Command {
    let mut command = Command::new(installed("python/bin/python"));
    command.arg(source(script));
    command
}

#[test]
#[ignore = "needs pynsq in GRAPEVINE_TEST_CLIENTS; see tests/it/clients/README.md"]
fn pynsq_loses_nothing_while_a_node_dies_and_returns() {
    survives_the_death_of_a_node(python("pynsq.py"));
}

/// ansq's reader does not recover from a connection that was reset.
#[test]
#[ignore = "needs ansq in GRAPEVINE_TEST_CLIENTS; see tests/it/clients/README.md"]
fn ansq_loses_nothing_at_three_nodes() {
    loses_nothing(python("ansq_client.py"), false);
}

/// nsq-j's subscriber waits longer for a lost node than a test may take.
#[test]
#[ignore = "needs nsq-j in GRAPEVINE_TEST_CLIENTS; see tests/it/clients/README.md"]
fn nsq_j_loses_nothing_at_three_nodes() {
    let mut command = Command::new("java");
    command.arg("-cp").arg(installed("nsq-j").join("*")).arg(source("nsq-j/Client.java"));
    loses_nothing(command, false);
}

#[test]
#[ignore = "needs tokio-nsq in GRAPEVINE_TEST_CLIENTS; see tests/it/clients/README.md"]
fn tokio_nsq_loses_nothing_while_a_node_dies_and_returns() {
    survives_the_death_of_a_node(Command::new(installed("tokio-nsq/debug/client")));
}

#[test]
#[ignore = "needs nsqjs in GRAPEVINE_TEST_CLIENTS; see tests/it/clients/README.md"]
fn nsqjs_loses_nothing_while_a_node_dies_and_returns() {
    let mut command = Command::new("node");
    command.env("NODE_PATH", installed("nsqjs/node_modules")).arg(source("nsqjs.cjs"));
    survives_the_death_of_a_node(command);
}

#[test]
#[ignore = "needs go-nsq in GRAPEVINE_TEST_CLIENTS; see tests/it/clients/README.md"]
fn go_nsq_loses_nothing_while_a_node_dies_and_returns() {
    survives_the_death_of_a_node(Command::new(installed("go-nsq/client")));
}

/// A foreign program that is killed when the test ends early.
struct Foreign(Child);

impl Drop for Foreign {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn survives_the_death_of_a_node(command: Command) {
    loses_nothing(command, true);
}

/// Runs a client against three nodes, and checks that all acknowledged messages are consumed. If
/// `one_dies`, node 1 is killed after a quarter of the messages and is back after two thirds.
#[track_caller]
fn loses_nothing(mut command: Command, one_dies: bool) {
    // A client may rely on nsqd's timeout for a message that it has dropped.
    let mut cluster = Cluster::with(3, &["-msg-timeout=1m"]);
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.tcp()).collect();
    let lookups: Vec<String> = cluster.nodes.iter().map(|node| node.lookup_http()).collect();
    command.args([addresses.join(","), lookups.join(","), "numbers".into(), COUNT.to_string()]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut client = Foreign(command.spawn().expect("the client starts"));
    // The test runner shows this log only if the test fails.
    let log = BufReader::new(client.0.stderr.take().expect("its log"));
    std::thread::spawn(move || {
        for line in log.lines().map_while(Result::ok) {
            eprintln!("{line}");
        }
    });
    let output = BufReader::new(client.0.stdout.take().expect("its output"));
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });

    let deadline = Deadline::start();
    let mut published = BTreeSet::new();
    let mut consumed = BTreeSet::new();
    loop {
        let line = match lines.recv_timeout(deadline.left()) {
            Ok(line) => line,
            Err(reason) => {
                let missing: Vec<&String> = published.difference(&consumed).collect();
                let counts = (published.len(), consumed.len());
                panic!("{reason}: (published, consumed) = {counts:?}, missing {missing:?}");
            }
        };
        match line.split_once(' ') {
            // A client may report a message twice, if it has published it again.
            Some(("published", body)) if published.insert(body.to_owned()) => {
                if one_dies && published.len() == COUNT / 4 {
                    cluster.nodes[1].kill();
                } else if one_dies && published.len() == COUNT * 2 / 3 {
                    cluster.nodes[1].launch();
                }
            }
            Some(("consumed", body)) => {
                consumed.insert(body.to_owned());
            }
            _ if line == "done" => break,
            _ => {}
        }
    }
    assert_eq!(published.len(), COUNT);
    assert!(published.is_subset(&consumed));
    cluster.wait_until_known(&[0, 1, 2]);
}
