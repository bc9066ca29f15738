//! Finds the first event in which two runs differ.
//!
//! The hashes at the checkpoints give the rough position. Both plans are executed again, and only
//! the events near that position are compared.

use super::run::Each;
use super::window;
use crate::execute::Execute;
use crate::outcome::CHECKPOINT_EVENTS;
use crate::plan::Plan;
use crate::trace::Record;

/// Equal events shown before the first that differs.
const BEFORE_LINES: usize = 5;

/// Events shown from the first that differs.
const AFTER_LINES: usize = 3;

/// One of two runs that are compared.
#[derive(Clone, Copy)]
pub(super) struct Compared<'a> {
    /// What the text calls the run.
    pub(super) name: &'a str,
    pub(super) plan: &'a Plan,
    /// See [`Outcome::track`](crate::outcome::Outcome::track).
    pub(super) track: &'a [u64],
}

/// Describes where two runs begin to differ. Returns `None` if they are equal.
pub(super) fn difference(
    left: Compared<'_>,
    right: Compared<'_>,
    execute: &Execute<'_>,
) -> Option<String> {
    Divergence::find(left, right, execute).map(|divergence| divergence.text(left, right))
}

/// The place where two runs begin to differ.
struct Divergence {
    /// Number of the first checkpoint at which they differ.
    checkpoint: usize,
    /// Events of both runs near that place.
    left: Vec<Record>,
    right: Vec<Record>,
    /// Index of the first different event, in both lists.
    at: usize,
}

impl Divergence {
    /// Compares two runs. Returns `None` if they are equal.
    fn find(left: Compared<'_>, right: Compared<'_>, execute: &Execute<'_>) -> Option<Self> {
        if left.track == right.track {
            return None;
        }
        let same = left.track.iter().zip(right.track);
        let checkpoint = same.take_while(|(left, right)| left == right).count();
        let start = checkpoint as u64 * CHECKPOINT_EVENTS;
        // One more event on each side, to be safe at the limits of the checkpoint.
        let events = start.saturating_sub(1)..start + CHECKPOINT_EVENTS + 2;
        let again = |plan: &Plan| {
            let mut near = Vec::new();
            let mut keep = Each(|it| near.extend(events.contains(&it.i).then(|| it.clone())));
            execute(plan, Some(&mut keep));
            near
        };
        let left = again(left.plan);
        let right = again(right.plan);
        let at = left.iter().zip(&right).take_while(|(left, right)| left == right).count();
        Some(Self { checkpoint, left, right, at })
    }

    /// The number of the first different event. `None`: the repeated runs did not differ.
    fn event(&self) -> Option<u64> {
        let first = self.left.get(self.at).or_else(|| self.right.get(self.at))?;
        Some(first.i)
    }

    /// The events of both runs, as text.
    fn text(&self, left: Compared<'_>, right: Compared<'_>) -> String {
        let start = self.checkpoint as u64 * CHECKPOINT_EVENTS;
        let mut text =
            format!("They are equal up to checkpoint {}, event {start}", self.checkpoint);
        let Some(event) = self.event() else {
            text.push_str(&format!(
                ", and differ before event {}. When run again they did not differ there, so the \
                 cause is not in the plan.\n",
                start + CHECKPOINT_EVENTS
            ));
            return text;
        };
        text.push_str(&format!(", and differ first in event {event}:\n"));
        let before = self.at.saturating_sub(BEFORE_LINES);
        for record in self.left.get(before..self.at).unwrap_or_default() {
            text.push_str(&format!("   {}", window::line(record, left.plan)));
        }
        for (Compared { name, plan, .. }, records) in [(left, &self.left), (right, &self.right)] {
            text.push_str(&format!("{name}:\n"));
            let end = (self.at + AFTER_LINES).min(records.len());
            let shown = records.get(self.at..end).unwrap_or_default();
            for record in shown {
                text.push_str(&format!(" > {}", window::line(record, plan)));
            }
            if shown.is_empty() {
                text.push_str(" > the run is over\n");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Outcome;
    use crate::testing::{failing_plan, outcome_of};
    use crate::trace::{Recorder, What};

    /// Runs of 3,000 events. With an odd seed the events from 2,000 on differ.
    fn execute(plan: &Plan, recorder: Option<&mut dyn Recorder>) -> Outcome {
        let mut outcome = outcome_of(plan, 3_000);
        let odd = plan.seed & 1;
        outcome.checkpoints = vec![1, 2 + odd];
        outcome.hash = 3 + odd;
        if let Some(recorder) = recorder {
            for i in 0..3_000 {
                let lamport = if i >= 2_000 { odd } else { 0 };
                recorder.record(&Record { i, t: i, n: Some(0), lamport, what: What::Timer, h: i });
            }
        }
        outcome
    }

    #[test]
    fn the_first_event_that_differs_is_found() {
        let left = failing_plan();
        let right = Plan { seed: 7, ..failing_plan() };
        let left_track = execute(&left, None).track();
        let right_track = execute(&right, None).track();
        let a = Compared { name: "A", plan: &left, track: &left_track };
        let b = Compared { name: "B", plan: &right, track: &right_track };
        let divergence = Divergence::find(a, b, &execute).expect("they differ");
        assert_eq!((divergence.checkpoint, divergence.event()), (1, Some(2_000)));
        let text = divergence.text(a, b);
        assert_eq!(text.lines().count(), 1 + 5 + 2 * 4, "{text}");
        assert!(Divergence::find(a, a, &execute).is_none());
    }

    #[test]
    fn a_difference_that_does_not_show_again_is_reported_as_such() {
        let plan = failing_plan();
        let a = execute(&plan, None);
        let mut b = a.clone();
        b.checkpoints[1] ^= 8;
        let a = Compared { name: "A", plan: &plan, track: &a.track() };
        let b = Compared { name: "B", plan: &plan, track: &b.track() };
        let divergence = Divergence::find(a, b, &execute).expect("they differ");
        assert_eq!(divergence.event(), None);
        assert!(divergence.text(a, b).contains("not in the plan"));
    }
}
