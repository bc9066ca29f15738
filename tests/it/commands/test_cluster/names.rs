//! Commands show and accept the names that a temporary cluster has printed.

use std::process::Command;

use super::PROGRAM;
use crate::support::{TestCluster, eventually_ok, run_to_exit};

#[track_caller]
fn says(cluster: &TestCluster, words: &str, part: &str) {
    eventually_ok(words, || {
        let mut command = Command::new(PROGRAM);
        command.args(words.split(' '));
        command.arg(format!("-nsqd-http-address={}", cluster.address(0, "http")));
        let outcome = run_to_exit(command);
        let said = outcome.stdout + &outcome.stderr;
        if said.contains(part) { Ok(()) } else { Err(format!("{part:?} is not in {said}")) }
    });
}

#[test]
fn a_node_has_its_name_while_it_runs_is_cut_off_or_has_stopped() {
    let cluster = TestCluster::start(&["-nodes=3", "-safety=machine"]);
    let address = cluster.address(2, "http");
    let named = format!("n3 ({address})");
    says(&cluster, "create t/c", "n1 (");
    for words in ["status", "members", "drain -dry-run n3", "backup n3"] {
        says(&cluster, words, &named);
    }
    says(&cluster, "lookup t", "\nn1 ");
    says(&cluster, "status -json", &format!("\"{address}\""));

    cluster.run("partition n3");
    says(&cluster, "lookup t", " n1 n2 ");
    says(&cluster, "status", &format!("and [{named}]."));

    cluster.run("heal");
    cluster.run("stop n3");
    says(&cluster, "members forget -yes n3", &format!("{named} is now forgotten"));
}
