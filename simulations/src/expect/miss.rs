//! Finds when and where a run missed an expectation, and puts that into words.

use std::time::Duration;

use serde::Serialize;

use super::quantile_of;
use crate::evidence::{Repair, WrongView};
use crate::metric::{self, Measure};
use crate::outcome::Stats;
use crate::plan::Plan;
use crate::text;

/// The moment at which a limit was exceeded, and what was wrong then.
#[derive(Clone, Debug, Serialize)]
pub struct Miss {
    at: Duration,
    #[serde(flatten)]
    cause: Cause,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
enum Cause {
    Disagreement(WrongView),
    Staleness(WrongView),
    Phantom(WrongView),
    FalseDown(WrongView),
    /// This node sent the most in the second before.
    Traffic {
        node: usize,
    },
}

impl Miss {
    /// Finds the reading at the quantile `share` of a measure, which has exceeded `limit`.
    pub(super) fn find(measure: &Measure, share: f64, limit: f64, stats: &Stats) -> Option<Self> {
        let evidence = &stats.evidence;
        let late = |view: &WrongView, cause: fn(WrongView) -> Cause| {
            let deadline = view.since + Duration::from_secs_f64(limit / 1e3);
            Some(Self { at: deadline.min(view.until), cause: cause(view.clone()) })
        };
        let stale = |views: &[WrongView]| {
            let mut views = Vec::from_iter(views);
            views.sort_by_key(|view| view.until - view.since);
            late(quantile_of(&views, share)?, Cause::Staleness)
        };
        let busy = |second: usize| {
            let cause = Cause::Traffic { node: *evidence.busiest_nodes.get(second)? };
            Some(Self { at: Duration::from_secs(second as u64 + 1), cause })
        };
        match measure.name {
            name if name == metric::MEMBERS.name => {
                late(evidence.members.as_ref()?, Cause::Disagreement)
            }
            name if name == metric::CONVERGE.name => {
                late(evidence.lookups.as_ref()?, Cause::Disagreement)
            }
            name if name == metric::STALENESS.name => stale(&evidence.changes),
            name if name == metric::STALENESS_DURING_FAULTS.name => {
                stale(&evidence.changes_during_faults)
            }
            name if name == metric::PHANTOM.name => {
                late(evidence.phantom.as_ref()?, Cause::Phantom)
            }
            name if name == metric::FALSE_DOWNS.name => {
                let one_too_many = evidence.false_downs.get(limit as usize)?.clone();
                Some(Self { at: one_too_many.since, cause: Cause::FalseDown(one_too_many) })
            }
            name if name == metric::IDLE.name => {
                let is_over = |second: &&usize| f64::from(stats.bytes_by_second[**second]) > limit;
                busy(*evidence.idle_seconds.iter().find(is_over)?)
            }
            name if name == metric::BYTES.name => {
                let mut seconds = Vec::from_iter(0..stats.bytes_by_second.len());
                seconds.sort_by_key(|second| stats.bytes_by_second[*second]);
                busy(quantile_of(&seconds, share)?)
            }
            _ => None,
        }
    }

    /// When the limit was exceeded.
    pub const fn at(&self) -> Duration {
        self.at
    }

    /// The node that was wrong, or that sent the most.
    pub const fn node(&self) -> usize {
        match &self.cause {
            Cause::Disagreement(view)
            | Cause::Staleness(view)
            | Cause::Phantom(view)
            | Cause::FalseDown(view) => view.node,
            Cause::Traffic { node } => *node,
        }
    }

    /// What that node was wrong about. `None` for a limit on traffic.
    pub const fn view(&self) -> Option<&WrongView> {
        match &self.cause {
            Cause::Disagreement(view)
            | Cause::Staleness(view)
            | Cause::Phantom(view)
            | Cause::FalseDown(view) => Some(view),
            Cause::Traffic { .. } => None,
        }
    }

    /// The event that corrected the node's view, and its time.
    pub fn repair(&self) -> Option<(Repair, Duration)> {
        let view = self.view()?;
        Some((view.repair?, view.until))
    }

    /// The fields for the line of the failure.
    pub(super) fn fields(&self, plan: &Plan) -> String {
        let mut fields = vec![format!("node={}", self.node())];
        if let Some(view) = self.view() {
            fields.push(format!("peer={}", view.peer));
            fields.extend(view.topic.as_ref().map(|it| format!("topic={}", plan.shown_topic(it))));
        }
        if let Some((repair, at)) = self.repair() {
            fields.push(format!("repaired={:.3}s", at.as_secs_f64()));
            fields.push(match repair.packet {
                Some(it) => format!("by={} packet={} from={}", it.kind, it.id, it.from),
                None => "by=itself".to_owned(),
            });
        }
        fields.join(" ")
    }

    /// A sentence that says what was wrong.
    pub(crate) fn problem(&self, plan: &Plan) -> String {
        let peer = self.view().map(|view| text::node(plan, view.peer)).unwrap_or_default();
        let topic = self.view().and_then(|view| view.topic.as_deref());
        let topic = topic.map(|it| plan.shown_topic(it));
        let topic = |words: &str| topic.map(|it| format!("{words} topic {it}")).unwrap_or_default();
        let what = match &self.cause {
            Cause::Disagreement(_) => {
                format!("was still wrong about node {peer}{}", topic(" and its"))
            }
            Cause::Staleness(view) => format!(
                "still lacked the change{} that node {peer} had made at {}",
                topic(" of"),
                moment(view.since)
            ),
            Cause::Phantom(view) => format!(
                "still listed node {peer}{}, a producer that was gone or unreachable since {}",
                topic(" for"),
                moment(view.since)
            ),
            Cause::FalseDown(_) => format!("declared node {peer} dead without cause"),
            Cause::Traffic { .. } => {
                "had sent the most in a second that was over the limit".to_owned()
            }
        };
        format!("At {}, node {} {what}.", moment(self.at), text::node(plan, self.node()))
    }

    /// When the problem ended, and a sentence that says how. `None` if it had no duration.
    pub(crate) fn ending(&self, plan: &Plan) -> Option<(Duration, String)> {
        let view = self.view().filter(|view| view.since < view.until)?;
        let how = match view.repair {
            Some(Repair { packet: Some(packet), .. }) => {
                let from = text::node(plan, packet.from);
                format!("packet {} ({}) from node {from} repaired that", packet.id, packet.kind)
            }
            Some(_) => "the node noticed that by itself".to_owned(),
            None if view.until == plan.end => "the run ended without a repair".to_owned(),
            None => "a fault began or ended before any repair".to_owned(),
        };
        Some((view.until, format!("At {}, {how}.", moment(view.until))))
    }

    /// Both sentences, each in a line.
    pub(crate) fn text(&self, plan: &Plan) -> String {
        let ending = self.ending(plan).map(|(_, sentence)| sentence + "\n");
        format!("{}\n{}", self.problem(plan), ending.unwrap_or_default())
    }
}

fn moment(at: Duration) -> String {
    format!("{:.3} s", at.as_secs_f64())
}
