//! `grapevine simulate what-if` reads running nodes and config files, and can guard a change.

use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Cluster, Nsqd, Outcome, assert_says, command_of, run_to_exit, set_policy, tool,
};

#[track_caller]
fn simulate(dir: &Path, words: &str) -> Outcome {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.arg("simulate").args(words.split(' ')).current_dir(dir);
    run_to_exit(command)
}

/// The JSON for the loss of `lost`, as `asked` describes the cluster.
#[track_caller]
fn loss_of(lost: &Nsqd, asked: &Nsqd) -> Value {
    let outage = format!("lose-node-{}", lost.http().replace(':', "-"));
    let outages = format!("--survive {outage} --outage {outage}");
    let (_, said) = tool(asked, &format!("simulate what-if --json --topic orders=10 {outages}"));
    serde_json::from_str(&said).unwrap_or_else(|error| panic!("{error}: {said}"))
}

#[test]
fn a_backlog_is_lost_with_its_node_until_it_has_replicas() {
    let cluster = Cluster::of(2);
    let [full, empty] = &cluster.nodes[..] else { panic!("two nodes") };
    full.create_channel("orders", "billing");
    full.post_ok("/mpub?topic=orders", "x\n".repeat(5_000).as_bytes());
    let before = loss_of(full, empty);
    assert_eq!(before["outages"][0]["results"]["lost"], 5_000, "{before}");
    assert_eq!(before["verdict"], "violation");
    let advice = before["advice"][0].as_str().unwrap();
    assert!(advice.starts_with("orders has one replica: 5,000 messages are lost with"), "{advice}");
    assert!(advice.ends_with("`safety = \"machine\"` loses none."), "{advice}");

    set_policy(full, "replicas = 2");
    assert_eq!(tool(full, "status -wait").0, Some(0));
    let new = loss_of(full, full);
    assert_eq!(new["outages"][0]["results"]["lost"], 0, "{new}");
    assert_eq!(new["verdict"], "pass");
    full.wait_for_stat("orders", "billing", "depth", 5_000);
}

#[test]
fn a_topic_between_two_bursts_gets_its_average_rate() {
    let node = Nsqd::start(&[]);
    node.create_channel("orders", "billing");
    node.post_ok("/mpub?topic=orders", "x\n".repeat(100).as_bytes());
    assert_says(&node, "simulate what-if --outage crash", 0, "Traffic has paused for orders");
}

#[test]
fn the_role_read_is_enough_and_the_durability_is_that_of_the_node() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let admin = "[[client]]\nsecret = \"s\"\nhttp = [\"admin\"]\n";
    std::fs::write(&file, format!("[everyone]\nhttp = [\"read\"]\n{admin}")).unwrap();
    let auth_file = format!("-auth-file={}", file.path().display());
    let node = Nsqd::start(&["-http-auth", &auth_file, "-durability=fsync"]);
    let guard = "simulate what-if --outage power-cut --survive power-cut";
    assert_says(&node, guard, 0, "PASS No acknowledged message is lost");
    assert_says(&node, &format!("{guard} --durability os"), 1, "FAIL Acknowledged messages");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run optimised` runs it"]
fn config_files_are_guarded_and_a_saved_scenario_repeats_its_row() {
    let dir = TempDir::new().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    let guard =
        "what-if --config a.toml --config b.toml --outage lose-zone-b --survive lose-zone-b";
    write("a.toml", "replicas = [\"2\"]\ntopology_zone = \"a\"\ntls_cert = \"absent.pem\"");
    for (settings, code, said) in [
        ("replicas = [\"2\"]", 0, "PASS"),
        ("replicas = [\"2\", \"^logs=1\"]", 1, "example_with_fewest_replicas has one replica"),
        ("replica = [\"2\"]", 1, "did you mean replicas?"),
        ("replicas = [\"9\"]", 2, "b.toml: "),
        ("gossip_address = \"\"", 2, "in no cluster"),
    ] {
        write("b.toml", &format!("{settings}\ntopology_zone = \"b\""));
        let outcome = simulate(dir.path(), guard);
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert!(format!("{}{}", outcome.stdout, outcome.stderr).contains(said), "{outcome:?}");
    }

    let json =
        |words: &str| serde_json::from_str::<Value>(&simulate(dir.path(), words).stdout).unwrap();
    let row = json("what-if --nodes 3 --outage lose-node-n2 --save s --html h --json");
    let again = format!("run s/lose-node-n2.toml --seed {} --json", row["outages"][0]["seed"]);
    assert_eq!(row["outages"][0]["results"], json(&again)["results"]);
    let page = std::fs::read_to_string(dir.path().join("h/lose-node-n2.html")).unwrap();
    assert!(page.contains("Node n2 was lost for good") && page.contains("acknowledged messages"));
}
