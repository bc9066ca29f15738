//! Our own commands, and policies for them to meet.

use super::{Nsqd, command_of, request, run_to_exit};

/// A policy for all topics.
pub(crate) fn policy(rules: &str) -> String {
    format!("[[policy]]\ntopic = '*'\n{rules}\n")
}

pub(crate) fn set_policy(node: &Nsqd, rules: &str) {
    let answer = request(&node.http(), "PUT", "/config/policy", &[], policy(rules).as_bytes());
    assert_eq!(answer.expect("an answer").status, 200);
}

/// Splits a command line at its spaces, except between double quotes. A path needs those.
fn split(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part);
        } else {
            words.extend(part.split_whitespace());
        }
    }
    words
}

/// Exit code and output of one of our commands.
pub(crate) fn tool(node: &Nsqd, words: &str) -> (Option<i32>, String) {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(split(words)).arg(format!("-nsqd-http-address={}", node.http()));
    let outcome = run_to_exit(command);
    (outcome.code, outcome.stdout + &outcome.stderr)
}

#[track_caller]
pub(crate) fn assert_says(node: &Nsqd, words: &str, code: i32, text: &str) {
    let said = tool(node, words);
    assert!(said.0 == Some(code) && said.1.contains(text), "{words}: {said:?}");
}
