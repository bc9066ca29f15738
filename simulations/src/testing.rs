//! Plans and outcomes for tests that need no simulated cluster.

use std::time::Duration;

pub(crate) use grapevine_engine::testing::failing_plan;

use crate::outcome::{Outcome, Stats, Violation};
use crate::plan::Plan;

/// An outcome without a violation. Its hash depends on the plan.
pub(crate) fn outcome_of(plan: &Plan, events: u64) -> Outcome {
    let text = serde_json::to_string(plan).expect("a plan is JSON");
    let hash = xxhash_rust::xxh3::xxh3_64(text.as_bytes());
    Outcome {
        hash,
        checkpoints: vec![hash ^ 1, hash ^ 2],
        stats: Stats { events, ..Stats::default() },
        violation: None,
    }
}

/// A violation at this time.
pub(crate) fn violation(rule: &str, at: Duration) -> Violation {
    Violation {
        rule: rule.to_owned(),
        name: "lost-key".to_owned(),
        node: Some(0),
        what: "owner=1 key=t007".to_owned(),
        at,
        event: 812,
    }
}
