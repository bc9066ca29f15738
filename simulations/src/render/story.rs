//! Describes a run in sentences: a headline, metrics, and milestones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use crate::expect;
use crate::outcome::Outcome;
use crate::plan::{Class, DiskFate, Fault, Plan};
use crate::render::describe::{self, sentence, time};
use crate::render::past;
use crate::render::recording::{Notice, Recording};
use crate::render::scene::is_only_about_messages;

/// Maximum number of milestones. Minor ones are removed first.
const MILESTONES_MAX: usize = 20;

/// An important moment of the run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Milestone {
    /// Time in ns; in a scene, in ms.
    pub t: u64,
    /// Class for the colour: a class of faults, `agree`, `notice` or `broken`.
    #[serde(rename = "c")]
    pub class: &'static str,
    /// Description.
    pub text: String,
    /// Whether this milestone is removed first.
    #[serde(skip)]
    pub is_minor: bool,
}

/// Faults with one cause.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Cause {
    /// Name for display.
    pub label: String,
    /// Class of its first fault.
    pub class: Class,
    /// Indices into the plan's faults.
    pub faults: Vec<usize>,
    /// Start of the first fault in ns.
    pub from: u64,
    /// End of the last fault in ns.
    pub to: u64,
}

impl Cause {
    /// Whether it destroys machines, so that nothing heals.
    pub(super) fn is_for_good(&self, plan: &Plan) -> bool {
        matches!(plan.faults[self.faults[0]].fault, Fault::Crash { disk: DiskFate::Destroyed, .. })
    }

    /// Whether all faults begin at the same instant.
    pub(super) fn is_at_once(&self, plan: &Plan) -> bool {
        self.faults.iter().all(|&index| plan.faults[index].at == plan.faults[self.faults[0]].at)
    }
}

/// Causes that took effect, with their faults, ordered by time.
pub(super) fn causes(recording: &Recording, plan: &Plan) -> Vec<Cause> {
    let mut causes = BTreeMap::new();
    for (index, timed) in plan.faults.iter().enumerate() {
        let Some((from, to)) = recording.span(plan, index) else { continue };
        let class = timed.fault.class();
        let first = || Cause { label: timed.label.clone(), class, faults: Vec::new(), from, to };
        let cause = causes.entry((timed.group, class)).or_insert_with(first);
        cause.faults.push(index);
        cause.from = cause.from.min(from);
        cause.to = cause.to.max(to);
    }
    let mut causes: Vec<Cause> = causes.into_values().collect();
    causes.sort_by_key(|cause| (cause.from, cause.faults[0]));
    causes
}

/// Summary of the run in one or two sentences.
pub fn headline(recording: &Recording, plan: &Plan, outcome: &Outcome) -> String {
    let plan = &describe::with_names(plan);
    if let Some(violation) = &outcome.violation {
        let name = violation.name.replace('-', " ");
        if violation.is_promise() {
            let field = |key: &str| {
                let mut fields = violation.what.split_whitespace();
                fields.find_map(|field| field.strip_prefix(key)?.strip_prefix('=')).unwrap_or("?")
            };
            let promised = field("promised");
            let measured = match field("measured") {
                "never" => "That never happened.".to_owned(),
                measured => format!("It was {measured}."),
            };
            return format!(
                "The run missed an expectation of its scenario: {name}, at most {promised}. \
                 {measured}"
            );
        }
        let at = time(violation.at.as_nanos() as u64);
        return violation.node.map_or_else(
            || format!("After {at} a rule was broken: {name}."),
            |node| format!("After {at} node {} broke a rule: {name}.", plan.name_of(node)),
        );
    }
    let causes = causes(recording, plan);
    let length = time(recording.end);
    match &causes[..] {
        [] => {
            let agreed = recording.views.agreed_from(0, recording.end).map_or_else(
                || "They never agreed on membership.".to_owned(),
                |at| format!("They agreed on membership from {} until the end.", time(at)),
            );
            format!("{} nodes ran for {length} without faults. {agreed}", many(plan.nodes))
        }
        [cause] => past::cause(recording, plan, outcome, cause),
        [..] if causes.len() <= 3 => few(recording, plan, outcome, &causes),
        [..] => {
            let classes: BTreeSet<Class> = causes.iter().map(|cause| cause.class).collect();
            let names: Vec<String> =
                classes.iter().map(|class| class.names().1.to_owned()).collect();
            format!(
                "{} faults hit {} nodes within {length}: {}. {}",
                many(causes.len()),
                describe::number(plan.nodes),
                describe::join(&names),
                past::ending(
                    recording,
                    plan,
                    outcome,
                    last_end(recording, &causes),
                    "the last one ended"
                )
            )
        }
    }
}

/// Describes two or three causes. A partition comes first.
fn few(recording: &Recording, plan: &Plan, outcome: &Outcome, causes: &[Cause]) -> String {
    let main = main_cause(causes);
    let is_partition = main.class == Class::Partition;
    let others = causes.iter().filter(|cause| !is_partition || *cause != main);
    let short: Vec<String> = others.map(|cause| past::short(plan, cause)).collect();
    if is_partition {
        let main = past::cause(recording, plan, outcome, main);
        return format!("{main} In addition, {}.", describe::join(&short));
    }
    let gone = recording
        .views
        .verdicts
        .iter()
        .filter(|verdict| !verdict.there)
        .filter_map(|verdict| Some(verdict.t - since(recording, verdict.about, verdict.t)?))
        .max()
        .map_or_else(String::new, |slowest| {
            format!(" Nodes that were down were removed from all views within {}.", time(slowest))
        });
    let since =
        if recording.healed.is_some() { "all faults healed" } else { "the last fault ended" };
    let ending = past::ending(recording, plan, outcome, last_end(recording, causes), since);
    format!("{}.{gone} {ending}", sentence(&describe::join(&short)))
}

/// The last time before `t` at which a node's process changed.
fn since(recording: &Recording, about: usize, t: u64) -> Option<u64> {
    let before =
        recording.process_changes.get(about)?.iter().take_while(|(at, _, _)| *at <= t).last();
    before.map(|(at, _, _)| *at)
}

/// A number as the first word of a sentence.
fn many(count: usize) -> String {
    sentence(&describe::number(count))
}

fn last_end(recording: &Recording, causes: &[Cause]) -> u64 {
    recording.healed.unwrap_or_else(|| causes.iter().map(|cause| cause.to).max().unwrap_or(0))
}

/// The longest cause. Partitions take precedence.
fn main_cause(causes: &[Cause]) -> &Cause {
    causes
        .iter()
        .max_by_key(|cause| (cause.class == Class::Partition, cause.to - cause.from))
        .unwrap_or(&causes[0])
}

/// Metrics of the run: label, value, explanation.
pub(super) fn metrics(
    recording: &Recording,
    plan: &Plan,
    outcome: &Outcome,
) -> Vec<(&'static str, String, &'static str)> {
    let mut metrics = Vec::new();
    let stats = &outcome.stats;
    if let Some(slowest) =
        recording.noticed.iter().filter_map(|notice| noticed_after(recording, notice)).max()
    {
        metrics.push((
            "to detect the partition",
            time(slowest),
            "The time until every node had marked all unreachable nodes as down.",
        ));
    }
    if is_only_about_messages(plan) {
        return metrics;
    }
    let causes = causes(recording, plan);
    if causes.iter().any(|cause| !cause.is_for_good(plan)) && outcome.violation.is_none() {
        let from = last_end(recording, &causes);
        let after = past::agreed_after(recording, plan, outcome, from);
        metrics.push((
            "to converge after healing",
            after.map_or_else(|| "never".to_owned(), time),
            "The time from the end of the last fault until every member list was correct.",
        ));
    }
    if stats.false_downs > 0 {
        metrics.push((
            "false alarms",
            describe::count(stats.false_downs),
            "How often a running node was marked as down, with no fault worse than 5 % packet \
             loss.",
        ));
    }
    if stats.idle_bytes > 0.0 {
        metrics.push((
            "per node while idle",
            if stats.idle_bytes < 999.5 {
                format!("{:.0} B/s", stats.idle_bytes)
            } else {
                format!("{:.1} kB/s", stats.idle_bytes / 1e3)
            },
            "The gossip traffic of an idle cluster, including headers and encryption.",
        ));
    }
    metrics
}

/// Time until all sides had noticed a partition.
pub(super) fn noticed_after(recording: &Recording, notice: &Notice) -> Option<u64> {
    if notice.is_spoiled {
        return None;
    }
    let from = recording.spans[notice.fault].from?;
    let slowest = notice.at.iter().copied().collect::<Option<Vec<u64>>>()?.into_iter().max()?;
    Some(slowest - from).filter(|after| *after > 0)
}

/// Milestones of the run, ordered by time.
pub(super) fn milestones(recording: &Recording, plan: &Plan, outcome: &Outcome) -> Vec<Milestone> {
    let mut milestones = Vec::new();
    let mut add = |t: u64, class: &'static str, text: String, is_minor: bool| {
        milestones.push(Milestone { t, class, text: sentence(&text), is_minor });
    };
    let causes = causes(recording, plan);
    if let Some(at) = recording.views.agreed_from(0, recording.end)
        && causes.first().is_none_or(|cause| at <= cause.from)
    {
        add(
            at,
            "agree",
            format!("All {} nodes know each other.", describe::number(plan.nodes)),
            false,
        );
    }
    for cause in &causes {
        let class = cause.class.names().0;
        let text = past::begin(plan, cause);
        let lasts = cause.to > cause.from;
        add(cause.from, class, text, causes.len() > 8 && cause.class == Class::Other);
        if lasts
            && cause.to < recording.end
            && cause.class != Class::Crash
            && cause.class != Class::Move
        {
            let text = if cause.class == Class::Partition {
                "The partition heals.".to_owned()
            } else {
                format!("Ended: {}.", cause.label)
            };
            add(cause.to, class, text, causes.len() > 5 || recording.healed == Some(cause.to));
        }
    }
    notices(recording, plan, &mut add);
    takeovers(plan, outcome, &mut add);
    let begun = causes.first().map_or(0, |cause| cause.from);
    verdicts(recording, plan, begun, &mut add);
    if outcome.violation.is_none() && causes.iter().any(|cause| !cause.is_for_good(plan)) {
        let from = last_end(recording, &causes);
        if let Some(at) = recording.views.agreed_from(from, recording.end) {
            let again = match at - from {
                0 => "All faults have healed, and every node lists all running nodes.".to_owned(),
                after => {
                    format!("Every node lists all running nodes, {} after healing.", time(after))
                }
            };
            add(at, "agree", again, false);
        }
    }
    milestones.sort_by_key(|milestone| milestone.t);
    if milestones.len() > MILESTONES_MAX {
        milestones.retain(|milestone| !milestone.is_minor);
    }
    while milestones.len() > MILESTONES_MAX {
        // The middle of a long run is the least interesting part.
        milestones.remove(milestones.len() / 2);
    }
    milestones.extend(of_failure(plan, outcome));
    milestones.sort_by_key(|milestone| milestone.t);
    milestones
}

/// The milestones of a broken rule, or of a missed expectation and its repair.
fn of_failure(plan: &Plan, outcome: &Outcome) -> Vec<Milestone> {
    let Some(violation) = &outcome.violation else { return Vec::new() };
    let rule = &violation.rule;
    let miss = expect::miss(plan, outcome);
    let text = match &miss {
        Some(miss) => format!("Expectation {rule} is missed. {}", miss.problem(plan)),
        None if violation.is_promise() => format!("Expectation {rule} is missed."),
        None => {
            let node = violation.node.map(|node| format!(" at node {}", plan.name_of(node)));
            format!("Rule {rule} breaks{}.", node.unwrap_or_default())
        }
    };
    // The page counts in ms. Rounding up makes a click on the repair show its result.
    let milestone = |at: Duration, class, text| Milestone {
        t: (at.as_nanos() as u64).next_multiple_of(1_000_000),
        class,
        text,
        is_minor: false,
    };
    let mut milestones = vec![milestone(violation.at, "broken", text)];
    if let Some((at, text)) = miss.and_then(|miss| miss.ending(plan)) {
        milestones.push(milestone(at, "notice", text));
    }
    milestones
}

/// Adds a milestone for each failover.
fn takeovers(
    plan: &Plan,
    outcome: &Outcome,
    add: &mut impl FnMut(u64, &'static str, String, bool),
) {
    let takeovers = outcome.stats.results.iter().flat_map(|results| &results.takeovers);
    for (index, takeover) in takeovers.filter(|it| it.is_failover).enumerate() {
        let [node, from] = [takeover.node, takeover.from].map(|node| plan.name_of(node));
        let text = format!("Failover: node {node} takes over from node {from}.");
        add((takeover.at_s * 1e9) as u64, "move", text, index > 0);
    }
}

/// Adds a milestone for each side of a partition that noticed it.
fn notices(
    recording: &Recording,
    plan: &Plan,
    add: &mut impl FnMut(u64, &'static str, String, bool),
) {
    for notice in recording.noticed.iter().filter(|notice| !notice.is_spoiled) {
        let Some(from) = recording.spans[notice.fault].from else { continue };
        for (side, at) in notice.sides.iter().zip(&notice.at) {
            let Some(at) = at.filter(|at| *at > from) else { continue };
            let text = format!(
                "{} marked the unreachable nodes as down after {}, and continued to answer \
                 lookups.",
                describe::the_nodes(plan, side),
                time(at - from)
            );
            add(at, "notice", text, false);
        }
    }
}

/// Adds a milestone when all nodes know that a node started or ended. Before `begun`, nodes only
/// find each other, which needs no milestone.
fn verdicts(
    recording: &Recording,
    plan: &Plan,
    begun: u64,
    add: &mut impl FnMut(u64, &'static str, String, bool),
) {
    let touched = plan.faults.iter().map(|timed| &timed.fault).filter(|fault| {
        matches!(fault.class(), Class::Crash | Class::Move) || matches!(fault, Fault::Pause { .. })
    });
    let touched: Vec<usize> = touched.filter_map(Fault::node).collect();
    let is_minor = touched.len() > 3;
    for verdict in
        recording.views.verdicts.iter().filter(|verdict| touched.contains(&verdict.about))
    {
        let Some(since) = since(recording, verdict.about, verdict.t) else { continue };
        if since < begun || since == verdict.t {
            continue;
        }
        let about = plan.name_of(verdict.about);
        let after = time(verdict.t - since);
        let (class, text) = if verdict.there {
            ("agree", format!("All nodes list node {about} again, after {after}."))
        } else {
            ("notice", format!("Node {about} is removed from all views, after {after}."))
        };
        add(verdict.t, class, text, is_minor);
    }
}
