//! The rules about node states. `simulations/rules.md` explains them.

use crate::oracle::Rule;
use crate::outcome::Violation;

pub(super) const AHEAD: Rule = Rule::new("S1", "ahead-of-owner");
pub(super) const BACK: Rule = Rule::new("S2", "copy-went-back");
pub(super) const FOREIGN: Rule = Rule::new("S3", "not-written");
pub(super) const LOST: Rule = Rule::new("S4", "lost-key");
pub(super) const OLDER: Rule = Rule::new("S5", "older-again");
pub(super) const UNLIKE: Rule = Rule::new("S7", "unlike-owner");
pub(super) const OUTSIDER: Rule = Rule::new("S8", "written-from-outside");
pub(super) const EPOCH: Rule = Rule::new("S9", "epoch-used-twice");
pub(super) const UNDEAD: Rule = Rule::new("V3", "resurrection");
pub(super) const OWN_REGISTRATIONS: Rule = Rule::new("V4", "own-rows");
pub(super) const TOO_MANY: Rule = Rule::new("B2", "too-many");

/// A broken rule, before time and place are known.
#[derive(Debug)]
pub(super) struct Broken {
    rule: &'static Rule,
    what: String,
}

impl Broken {
    pub(super) fn new(rule: &'static Rule, what: String) -> Self {
        Self { rule, what }
    }

    /// The violation of this rule at `node`.
    pub(super) fn at(self, node: usize) -> Violation {
        self.rule.broken(node, self.what)
    }
}
