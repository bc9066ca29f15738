//! Finds when and where a run missed an expectation, and puts that into words.

use std::time::Duration;

use serde::Serialize;

use super::{incidents, quantile_of};
use crate::evidence::{Repair, WrongView};
use crate::metric::{self, Measure};
use crate::outcome::Stats;
use crate::plan::Plan;
use crate::results::{Harm, Incident, Results};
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
    /// The earliest is first, and there is at least one.
    Messages {
        incidents: Vec<Incident>,
    },
}

impl Miss {
    /// Finds the messages that came to this harm.
    pub(super) fn of_messages(harm: Harm, results: &Results) -> Option<Self> {
        let incidents = results.incidents.iter().filter(|it| it.harm == harm);
        let incidents = Vec::from_iter(incidents.cloned());
        let at = Duration::from_secs_f64(incidents.first()?.at_s);
        Some(Self { at, cause: Cause::Messages { incidents } })
    }

    /// The first messages that came to harm, if the expectation is about messages.
    pub fn incident(&self) -> Option<&Incident> {
        match &self.cause {
            Cause::Messages { incidents } => incidents.first(),
            _ => None,
        }
    }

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

    /// The node that was wrong, that sent the most, or that had the messages.
    pub fn node(&self) -> Option<usize> {
        match &self.cause {
            Cause::Disagreement(view)
            | Cause::Staleness(view)
            | Cause::Phantom(view)
            | Cause::FalseDown(view) => Some(view.node),
            Cause::Traffic { node } => Some(*node),
            Cause::Messages { incidents } => incidents[0].last_holder.or(incidents[0].node),
        }
    }

    /// What that node was wrong about. `None` for a limit on traffic or messages.
    pub const fn view(&self) -> Option<&WrongView> {
        match &self.cause {
            Cause::Disagreement(view)
            | Cause::Staleness(view)
            | Cause::Phantom(view)
            | Cause::FalseDown(view) => Some(view),
            Cause::Traffic { .. } | Cause::Messages { .. } => None,
        }
    }

    /// The event that corrected the node's view, and its time.
    pub fn repair(&self) -> Option<(Repair, Duration)> {
        let view = self.view()?;
        Some((view.repair?, view.until))
    }

    /// The fields for the line of the failure.
    pub(super) fn fields(&self, plan: &Plan) -> Vec<String> {
        let mut fields = Vec::from_iter(self.node().map(|node| format!("node={node}")));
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
        fields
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
            Cause::Messages { incidents } => return incidents::sentences(plan, &incidents[0]),
        };
        let node = self.node().map(|node| text::node(plan, node)).unwrap_or_default();
        format!("At {}, node {node} {what}.", moment(self.at))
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

    /// Both sentences, or those about each group of messages, each in a line.
    pub(crate) fn text(&self, plan: &Plan) -> String {
        if let Cause::Messages { incidents } = &self.cause {
            return incidents::text(plan, incidents);
        }
        let ending = self.ending(plan).map(|(_, sentence)| sentence + "\n");
        format!("{}\n{}", self.problem(plan), ending.unwrap_or_default())
    }
}

fn moment(at: Duration) -> String {
    format!("{:.3} s", at.as_secs_f64())
}
