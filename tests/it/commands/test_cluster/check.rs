//! `grapevine cluster -scenario -check`: the expectations of a scenario decide on real nodes too.

use serde_json::Value;

use super::run;

/// A machine is lost, with the messages that its consumer has not finished.
const OUTAGE: &str = r#"
schema = 2
cluster.names = ["web", "db"]
broker = { takeover_after = "1s", topic = [{ name = "emails" }] }
fault = [{ at = "8s", kill = { node = "db", disk = "destroyed" } }]
run = { heal = "9s", end = "16s" }
expect.lost = 0
"#;

fn play(flags: &[&str], code: i32) -> String {
    let file = tempfile::NamedTempFile::with_suffix(".toml").expect("a temporary file");
    std::fs::write(&file, OUTAGE).expect("it is written");
    let scenario = format!("-scenario={}", file.path().display());
    run(&[&["-free-ports", "-check", &scenario], flags].concat(), "", code).0
}

#[test]
#[ignore = "plays an outage in real time; `.ci/run ignored` runs it"]
fn a_loss_on_real_nodes_fails_the_check() {
    let text = play(&[], 1);
    assert!(text.contains("simulated") && text.contains("\nFAIL E10 lost promised=0"), "{text}");
}

#[test]
#[ignore = "plays an outage in real time; `.ci/run ignored` runs it"]
fn with_replicas_the_same_outage_passes_in_both_runs() {
    let text = play(&["-json", "-set=broker.replicas=2"], 0);
    let last: Value = serde_json::from_str(text.lines().last().expect("a line")).expect("JSON");
    assert_eq!(last["verdict"], "pass", "{last}");
    for run in ["simulated", "real"] {
        assert_eq!(last[run]["results"]["lost"], 0, "{last}");
        assert!(last[run]["results"]["acknowledged"].as_u64() > Some(40), "{last}");
    }
}
