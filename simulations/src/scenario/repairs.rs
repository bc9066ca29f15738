//! `heal` and `resume` in a scenario file, which end earlier faults.
//!
//! A plan has no such events. They become the durations of the faults that they end.

use std::time::Duration;

use super::error::Checked;
use super::faults::Repetition;
use crate::plan::{Fault, TimedFault};

/// The end of those faults of one kind that are active at its time.
pub(super) struct Repair {
    at: Duration,
    kind: Kind,
}

enum Kind {
    Heal,
    Resume(Vec<usize>),
}

pub(super) fn heal(repetition: &Repetition<'_>) -> Checked<Repair> {
    repetition.refuse_where()?;
    let key = &repetition.action;
    key.require(key.flag() == Some(true), "write heal = true, or leave this fault out")?;
    Ok(Repair { at: repetition.at, kind: Kind::Heal })
}

pub(super) fn resume(repetition: &Repetition<'_>) -> Checked<Repair> {
    Ok(Repair { at: repetition.at, kind: Kind::Resume(repetition.required_nodes()?) })
}

impl Repair {
    pub(super) fn shorten(&self, faults: &mut [TimedFault]) {
        for timed in faults.iter_mut().filter(|timed| timed.at < self.at && self.ends(&timed.fault))
        {
            let longest = self.at - timed.at;
            timed.lasts = Some(timed.lasts.map_or(longest, |lasts| lasts.min(longest)));
        }
    }

    fn ends(&self, fault: &Fault) -> bool {
        match &self.kind {
            Kind::Heal => matches!(fault, Fault::Partition(_) | Fault::Link { .. }),
            Kind::Resume(nodes) => matches!(fault, Fault::Pause { node } if nodes.contains(node)),
        }
    }
}
