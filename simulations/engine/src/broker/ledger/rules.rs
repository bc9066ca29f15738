//! The rules that the ledger checks. `simulations/rules.md` explains them.

use crate::broker::LocalTopic;
use crate::oracle::Rule;
use crate::outcome::Violation;

pub(super) const NOTHING_LOST: Rule = Rule::new("M1", "nothing-lost");
pub(super) const ONE_PLACE: Rule = Rule::new("M2", "one-place");
pub(super) const ATTEMPTS: Rule = Rule::new("M3", "attempts");
pub(super) const AT_LEAST_ONCE: Rule = Rule::new("M4", "at-least-once");
pub(super) const NOT_EARLY: Rule = Rule::new("M5", "not-early");
pub(super) const EVERY_CHANNEL: Rule = Rule::new("M6", "every-channel");
pub(super) const FINISHED_ONCE: Rule = Rule::new("M7", "finished-once");
pub(super) const ONLY_BY_POLICY: Rule = Rule::new("Q1", "only-by-policy");
pub(super) const LIMIT_HOLDS: Rule = Rule::new("Q2", "bound-holds");
pub(super) const RETAINED: Rule = Rule::new("Q3", "retained");
pub(super) const DEAD_LETTERS: Rule = Rule::new("Q4", "dead-letters");
pub(super) const ONE_AT_A_TIME: Rule = Rule::new("Q5", "one-at-a-time");
pub(super) const IN_ORDER: Rule = Rule::new("Q6", "in-order");
pub(super) const OTHERS_GO_ON: Rule = Rule::new("Q7", "others-go-on");
pub(super) const STORED_ONCE: Rule = Rule::new("Q8", "stored-once");

/// Reports the violation of a rule in a topic at a node.
pub(super) fn broken(rule: Rule, local: LocalTopic, what: &str) -> Result<(), Violation> {
    Err(rule.broken(local.node, format!("topic=m{:03} {what}", local.topic)))
}

/// Reports the violation of a rule by message `number` in a channel.
pub(super) fn broken_by(
    rule: Rule,
    local: LocalTopic,
    channel: u32,
    number: u64,
    what: &str,
) -> Result<(), Violation> {
    broken(rule, local, &format!("channel=c{channel} message={number} {what}"))
}
