//! The rules about node states. `simulations/rules.md` explains them.

use crate::outcome::Violation;

/// Id and name.
type Rule = (&'static str, &'static str);

pub(super) const AHEAD: Rule = ("S1", "ahead-of-owner");
pub(super) const BACK: Rule = ("S2", "copy-went-back");
pub(super) const FOREIGN: Rule = ("S3", "not-written");
pub(super) const LOST: Rule = ("S4", "lost-key");
pub(super) const OLDER: Rule = ("S5", "older-again");
pub(super) const UNLIKE: Rule = ("S7", "unlike-owner");
pub(super) const OUTSIDER: Rule = ("S8", "written-from-outside");
pub(super) const EPOCH: Rule = ("S9", "epoch-used-twice");
pub(super) const UNDEAD: Rule = ("V3", "resurrection");
pub(super) const OWN_REGISTRATIONS: Rule = ("V4", "own-rows");
pub(super) const TOO_MANY: Rule = ("B2", "too-many");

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
        super::super::violation(self.rule.0, self.rule.1, node, self.what)
    }
}
