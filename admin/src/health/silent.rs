//! The troubles of members that do not answer. Those with the same fault are one trouble.

use std::collections::BTreeMap;

use super::{Denial, Kind, KnownBacklog, NodeHealth, NodeState, Trouble, few_names};
use crate::words::{Clock, count, counted, counted_are, counted_have, lasted};

/// Members that go silent within so many seconds have a common cause.
const TOGETHER_MAX: u64 = 15;

const DOWN_ADVICE: &str = "If the nodes are still running, repair the network and do nothing \
    else. Otherwise start them, or new ones at the same addresses. Nodes that do not return are \
    forgotten after their forget_after, or at once with `grapevine members forget -down`.";

const NO_ANSWER_ADVICE: &str =
    "Check that the nodes run, and that their HTTP ports can be reached.";

/// A member that is down, or has not answered.
pub(super) struct SilentNode<'a> {
    pub(super) node: &'a NodeHealth,
    /// Whether nothing at all has come from its machine, not even a refusal.
    pub(super) may_be_cut_off: bool,
    /// Whether it is known to be a lookup, which has no backlog.
    pub(super) is_lookup: bool,
    /// Seconds since the first node has regarded it as down.
    pub(super) down_for: Option<u64>,
}

/// What the troubles of all silent nodes depend on.
pub(super) struct Circumstances<'a> {
    /// Whether just one node is away, so that its replicas are on running nodes.
    pub(super) has_failed_alone: bool,
    /// Whether running nodes are known to be on different sides of a network partition.
    pub(super) is_partitioned: bool,
    pub(super) clock: &'a Clock,
}

/// One trouble for each group of nodes with the same fault.
pub(super) fn judge(silent: &[SilentNode<'_>], given: &Circumstances<'_>) -> Vec<Trouble> {
    let mut groups = BTreeMap::<_, Vec<&SilentNode<'_>>>::new();
    for one in silent {
        // A node that refuses connections has a fault of its own, also in a partition.
        let caused_by = (given.is_partitioned && one.may_be_cut_off).then_some(Kind::Split);
        let remedy = one.denial().map(Denial::advice);
        groups.entry((one.kind(), remedy, caused_by)).or_default().push(one);
    }
    let troubles = groups.into_iter().map(|((_, _, caused_by), group)| {
        let trouble = match group[..] {
            [one] => of_one(one, given),
            _ => of_several(&group, given),
        };
        Trouble { caused_by, ..trouble }
    });
    troubles.collect()
}

impl SilentNode<'_> {
    fn kind(&self) -> Kind {
        if self.node.state == NodeState::Down { Kind::Down } else { Kind::NoAnswer }
    }

    fn denial(&self) -> Option<Denial> {
        Denial::of(&self.node.reason).filter(|_| self.kind() == Kind::NoAnswer)
    }
}

fn of_one(one: &SilentNode<'_>, given: &Circumstances<'_>) -> Trouble {
    let name = &one.node.row.address;
    let reason = &one.node.reason;
    if let Some(denial) = one.denial() {
        let text = format!("{name} is running, but cannot be queried ({reason}).");
        let trouble = Trouble::of_nodes(Kind::NoAnswer, vec![name.clone()], text);
        return Trouble { advice: denial.advice().to_owned(), ..trouble };
    }
    let down = if one.may_be_cut_off { "down or unreachable" } else { "down" };
    let what = match (one.kind(), one.down_for) {
        (Kind::Down, None) => format!("is {down}"),
        (Kind::Down, Some(seconds)) => {
            format!("has been {down} since {}", given.clock.ago(seconds))
        }
        _ if one.may_be_cut_off => format!("hangs or is unreachable ({reason})"),
        _ => format!("does not answer ({reason})"),
    };
    let backlog = match one.node.backlog {
        None if one.is_lookup => String::new(),
        None => " Its backlog is unknown.".to_owned(),
        Some(last) => last_report(last, given.has_failed_alone),
    };
    let trouble =
        Trouble::of_nodes(one.kind(), vec![name.clone()], format!("{name} {what}.{backlog}"));
    let messages = one.node.backlog.map_or(0, |last| last.only_here);
    // One node may be a whole side.
    let may_be_partition = one.may_be_cut_off && one.kind() == Kind::Down;
    Trouble { messages, may_be_partition, ..trouble }
}

/// The sentences about the last report of one node.
fn last_report(last: KnownBacklog, has_failed_alone: bool) -> String {
    let age = last.age().unwrap_or_default();
    if last.unfinished == 0 {
        return format!(" Its backlog is unknown. It was empty at its last report, {age}.");
    }
    let replicated = last.unfinished.saturating_sub(last.only_here);
    let replicas = format!("{} replicas on other nodes.", counted_have(replicated, "message"));
    let mut text = format!(" According to its last report, {age}, ");
    text += &match (last.only_here, replicated) {
        (0, _) => format!("its {replicas}"),
        (only_here, 0) => stranded(only_here),
        (only_here, _) => format!("{} Its other {replicas}", stranded(only_here)),
    };
    if replicated > 0 && !has_failed_alone {
        text += " But those nodes may be down too, so keep its disk.";
    }
    text
}

fn stranded(messages: u64) -> String {
    let messages = counted_are(messages, "message");
    format!("{messages} stored only there, and cannot be delivered meanwhile.")
}

fn of_several(group: &[&SilentNode<'_>], given: &Circumstances<'_>) -> Trouble {
    let details = Vec::from_iter(group.iter().map(|one| of_one(one, given)));
    let names = Vec::from_iter(group.iter().map(|one| &one.node.row.address));
    let names = few_names(names);
    let nodes = counted(group.len(), "node");
    let first = group[0];
    if let Some(denial) = first.denial() {
        let reason = &first.node.reason;
        let text = format!("{nodes} are running, but cannot be queried ({reason}): {names}.");
        return Trouble::of_several(details, text, denial.advice());
    }
    let backlogs = last_reports(group);
    if first.kind() == Kind::NoAnswer {
        let text = format!("{nodes} do not answer: {names}.{backlogs}");
        return Trouble::of_several(details, text, NO_ANSWER_ADVICE);
    }

    let is_unreachable = group.iter().any(|one| one.may_be_cut_off);
    let down = if is_unreachable { "down or unreachable" } else { "down" };
    let longest = group.iter().filter_map(|one| one.down_for).max();
    let since = longest.map(|it| format!(" The first went silent at {}.", given.clock.ago(it)));
    let may_be_partition = have_vanished_together(group);
    let hint = match may_be_partition {
        true => " Several stopped answering at once, so check the network first.",
        false => "",
    };
    let text = format!("{nodes} are {down}: {names}.{}{hint}{backlogs}", since.unwrap_or_default());
    let caution = if may_be_partition { "A network partition would look the same. " } else { "" };
    let advice = format!("{caution}{DOWN_ADVICE}");
    Trouble { may_be_partition, ..Trouble::of_several(details, text, &advice) }
}

/// Whether the last machines went silent at the same time. From one side, a network partition
/// looks like that. But so does the loss of a rack, or of spot machines, so it proves nothing.
fn have_vanished_together(group: &[&SilentNode<'_>]) -> bool {
    let times = group.iter().filter(|one| one.may_be_cut_off).filter_map(|one| one.down_for);
    let latest = times.clone().min().unwrap_or(0);
    times.filter(|seconds| seconds - latest <= TOGETHER_MAX).count() > 1
}

/// The sentences about the last reports of several nodes.
fn last_reports(group: &[&SilentNode<'_>]) -> String {
    let known = group.iter().filter_map(|one| one.node.backlog);
    let has_messages = known.clone().any(|last| last.unfinished > 0);
    let oldest = known.clone().filter_map(|last| last.age_seconds).max();
    let Some(oldest) = oldest.filter(|_| has_messages) else {
        let are_lookups = group.iter().all(|one| one.is_lookup);
        return if are_lookups { "" } else { " Their backlogs are unknown." }.to_owned();
    };
    let only_here: u64 = known.clone().map(|last| last.only_here).sum();
    let replicated: u64 = known.map(|it| it.unfinished.saturating_sub(it.only_here)).sum();
    let in_doubt = format!(
        "replicas of {} may all be on nodes that are not running, so keep their disks.",
        counted(replicated, "message")
    );
    let mut text = format!(" According to their last reports, up to {} ago, ", lasted(oldest));
    text += &match (only_here, replicated) {
        (0, _) => format!("the {in_doubt}"),
        (_, 0) => stranded(only_here),
        (_, _) => format!("{} The {in_doubt}", stranded(only_here)),
    };
    let unknown = group.iter().filter(|one| one.node.backlog.is_none() && !one.is_lookup).count();
    if unknown > 0 {
        text += &format!(" The backlog of {} of the nodes is unknown.", count(unknown));
    }
    text
}
