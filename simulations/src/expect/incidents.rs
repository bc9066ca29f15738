//! Tells what has happened to messages: when, at which node, and after which fault.

use grapevine_format::counted;

use crate::plan::{Fault, Plan, TimedFault};
use crate::render::describe;
use crate::results::{Harm, Incident};

/// Most incidents that are told. Further ones are only counted.
const TOLD_MAX: usize = 5;

/// A line for each of the first incidents.
pub(super) fn text(plan: &Plan, incidents: &[Incident]) -> String {
    let mut text = String::new();
    for incident in incidents.iter().take(TOLD_MAX) {
        text += &format!("{}\n", sentences(plan, incident));
    }
    let more: u64 = incidents.iter().skip(TOLD_MAX).map(|it| it.messages).sum();
    if more > 0 {
        text += &format!("The same happened later to {}.\n", counted(more, "more message"));
    }
    text
}

pub(super) fn sentences(plan: &Plan, incident: &Incident) -> String {
    let Incident { harm, topic, messages, at_s, until_s, .. } = incident;
    let (were, them) = if *messages == 1 { ("was", "it") } else { ("were", "them") };
    let what = in_words(*harm);
    let when = describe::sentence(&period([*at_s, *until_s]));
    let mut text = format!("{when}, {} of {topic} {were} {what}", counted(*messages, "message"));
    let node = incident.node.map(|node| plan.name_of(node));
    text += &match (harm, node) {
        (_, None) => ".".to_owned(),
        (Harm::Refused, Some(node)) => format!(" at node {node}."),
        (_, Some(node)) => {
            let is_exposed = *harm == Harm::Lost && incident.is_under_replicated;
            let how = if is_exposed { ", with too few replicas" } else { "" };
            format!(". Node {node} acknowledged {them} {}{how}.", period(incident.published_s))
        }
    };
    if let Some(timed) = cause(plan, incident) {
        let verb = if *harm == Harm::Lost { format!("took {them}") } else { "came before".into() };
        let at = timed.at.as_secs_f64();
        text += &format!(" The fault at {at:.1} s {verb}: {}.", describe::fault(timed, plan));
    }
    text
}

/// The end of a sentence that begins with "The messages were".
pub(crate) const fn in_words(harm: Harm) -> &'static str {
    match harm {
        Harm::Lost => "lost",
        Harm::Late => "late",
        Harm::DeliveredTwice => "delivered twice",
        Harm::OutOfOrder => "delivered out of order",
        Harm::Refused => "refused",
        Harm::AcknowledgedLate => "acknowledged late",
    }
}

/// `at 20.0 s`, or `from 19.0 to 20.0 s`.
fn period(seconds: [f64; 2]) -> String {
    match seconds.map(|it| format!("{it:.1}")) {
        [from, to] if from == to => format!("at {from} s"),
        [from, to] => format!("from {from} to {to} s"),
    }
}

/// The last fault before an incident that concerns its node, or else the last one at all.
fn cause<'a>(plan: &'a Plan, incident: &Incident) -> Option<&'a TimedFault> {
    let node = incident.last_holder.or(incident.node);
    let concerns_node = |timed: &TimedFault| match timed.fault {
        Fault::Partition(_) | Fault::Link { .. } => incident.harm != Harm::Lost,
        _ => node.is_some() && timed.fault.node() == node,
    };
    let before = plan.faults.iter().filter(|timed| timed.at.as_secs_f64() <= incident.at_s);
    let causes = before.filter(|timed| !matches!(timed.fault, Fault::Start { .. }));
    causes.max_by_key(|timed| (concerns_node(timed), timed.at))
}
