//! The rules that are checked during a run.

use serde::Serialize;

/// A rule.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub struct Rule {
    /// Its id, as in [`Violation::rule`](crate::outcome::Violation): `S4`.
    pub id: &'static str,
    /// Short name: `lost-key`.
    pub name: &'static str,
    /// What must hold, why it matters, and common causes of a violation.
    pub meaning: &'static str,
    /// Origin of the rule.
    pub source: &'static str,
}

/// The rules of the oracle and of brokers, in display order.
pub fn within_a_run() -> impl Iterator<Item = &'static Rule> {
    let brokers = crate::broker::RULES.iter();
    let brokers = brokers.chain(crate::broker::policies::RULES).chain(crate::broker::copies::RULES);
    crate::oracle::rules().chain(brokers)
}
