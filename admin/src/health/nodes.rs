//! What is wrong with nodes, and between them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::silent::{self, Circumstances, SilentNode};
use super::stops::Stops;
use super::{
    Denial, Disk, Kind, KnownBacklog, LastQueues, Level, Report, ReportedBacklog, Resources,
    Trouble, few_names, most_named,
};
use crate::sums::NodeRow;
use crate::words::{Clock, bracketed, lasted, sentence};

/// Seconds by which a clock must differ from the others.
const CLOCK_OFF_MIN: u64 = 2;

/// Most groups of a network partition that a sentence lists.
const SIDES_MAX: usize = 3;

/// What is known of one member, or of an nsqd that only registers.
#[derive(Clone, Debug, Default)]
pub struct SurveyedNode {
    /// Its addresses.
    pub row: NodeRow,
    /// Its id; empty if it is no member.
    pub id: String,
    /// Whether the server that has named it regards it as down.
    pub is_down: bool,
    /// Whether that server knows only its id and its gossip address.
    pub is_unknown: bool,
    /// `None`: it has no HTTP port, so it was not asked.
    pub answer: Option<Result<Report, NoReport>>,
    /// Seconds by which its clock is ahead of the asker's.
    pub ahead: i64,
}

/// Why there is no report.
#[derive(Clone, Debug, Default)]
pub struct NoReport {
    /// The words of the system, or of the server.
    pub reason: String,
    /// Whether its machine has answered at all. Then the network is not the cause.
    pub is_reached: bool,
}

impl NoReport {
    /// The reason if the answer has come from a node with another id.
    pub const ADDRESS_TAKEN: &str = "another node has its address";
}

impl SurveyedNode {
    /// Its report, if it has sent one.
    pub fn report(&self) -> Option<&Report> {
        self.answer.as_ref()?.as_ref().ok()
    }

    /// The error with which TLS or authentication has kept the asker out.
    pub fn denial(&self) -> Option<&str> {
        let reason = &self.silence()?.reason;
        Denial::of(reason).map(|_| reason.as_str())
    }

    /// Whether nothing at all has come from its machine.
    fn may_be_cut_off(&self) -> bool {
        self.silence().is_some_and(|it| !it.is_reached) && self.denial().is_none()
    }

    fn silence(&self) -> Option<&NoReport> {
        self.answer.as_ref()?.as_ref().err()
    }
}

/// The state of a member. Those that need attention come first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It reports a problem.
    Unwell,
    /// The others regard it as down.
    Down,
    /// It answers, but most others regard it as down.
    CutOff,
    /// The others do not regard it as down, but it does not answer here.
    NoAnswer,
    /// Its ports have not reached the node that was asked, so it cannot be asked itself.
    Unknown,
    /// It has closed its ports for a clean stop.
    Stopping,
    /// It loads its topics.
    Starting,
    /// It takes no new messages.
    Draining,
    /// It is well.
    Ok,
    /// It is a member without messages: an nsqlookupd.
    Lookup,
}

impl NodeState {
    /// The state in words.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Unwell => "unhealthy",
            Self::Down => "down",
            Self::CutOff => "partitioned",
            Self::NoAnswer => "no answer",
            Self::Unknown => "unknown",
            Self::Stopping => "stopping",
            Self::Starting => "starting",
            Self::Draining => "draining",
            Self::Ok => "ok",
            Self::Lookup => "lookup",
        }
    }

    /// Whether it needs no operator.
    pub fn is_well(self) -> bool {
        self > Self::NoAnswer
    }
}

/// One member.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeHealth {
    /// Its addresses. JSON has the name alone.
    #[serde(rename = "node", serialize_with = "name")]
    pub row: NodeRow,
    /// Its id; empty if it is no member.
    pub id: String,
    /// Its state.
    pub state: NodeState,
    /// Why the state is not `ok`.
    pub reason: String,
    /// Whether it takes no new messages.
    #[serde(rename = "draining")]
    pub is_draining: bool,
    /// Seconds since its start; `None` without a report.
    pub uptime: Option<u64>,
    /// Its messages. Without a report, what it has last told another node, less the messages that
    /// have failed over since. `None`: unknown.
    pub backlog: Option<KnownBacklog>,
    /// The queues of that last report, if it is down.
    #[serde(skip_serializing_if = "LastQueues::is_empty")]
    pub last_queues: LastQueues,
    /// The disk space for its messages.
    pub disk: Option<Disk>,
    /// What its process uses.
    pub resources: Option<Resources>,
}

impl NodeHealth {
    /// The replicated messages of a node that is down, if their replicas may all be on other nodes
    /// that are not running.
    pub fn messages_in_doubt(&self) -> u64 {
        let backlog = self.backlog.filter(|_| self.state == NodeState::Down).unwrap_or_default();
        backlog.unfinished.saturating_sub(backlog.only_here)
    }

    /// Whether it may have messages, and has not said how many it has now.
    pub fn is_uncounted(&self) -> bool {
        self.state != NodeState::Lookup && self.backlog.is_none_or(|it| it.age_seconds.is_some())
    }

    /// What an operator should know before this node, which is down, is forgotten.
    pub fn cost_of_forgetting(&self) -> String {
        match self.backlog {
            Some(backlog) => backlog.cost_of_loss(self.messages_in_doubt()),
            None => "It is not known whether it had messages without a replica".to_owned(),
        }
    }
}

fn name<S: serde::Serializer>(row: &NodeRow, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&row.address)
}

/// What the reports say about other members, by id.
#[derive(Default)]
struct IndirectReports<'a> {
    /// For how many seconds a member is down.
    down: BTreeMap<&'a str, Option<u64>>,
    /// Its newest backlog.
    backlogs: BTreeMap<&'a str, &'a ReportedBacklog>,
}

impl<'a> IndirectReports<'a> {
    fn of(heard: &'a [SurveyedNode]) -> Self {
        let mut all = Self::default();
        for report in heard.iter().filter_map(SurveyedNode::report) {
            for down in &report.down {
                let seconds = all.down.entry(&down.node).or_default();
                *seconds = down.seconds.max(*seconds);
            }
            for reported in &report.neighbours {
                let known = all.backlogs.entry(&reported.node).or_insert(reported);
                *known = std::cmp::min_by_key(*known, reported, |it| it.milliseconds);
            }
        }
        all
    }

    fn down_for(&self, id: &str) -> Option<u64> {
        *self.down.get(id)?
    }

    /// ` since 08:01`, from the first of `ids` that went down; empty if that is not known.
    fn since<'b>(&self, ids: impl Iterator<Item = &'b String>, clock: &Clock) -> String {
        let seconds = ids.filter_map(|id| self.down_for(id)).max();
        seconds.map(|seconds| format!(" since {}", clock.ago(seconds))).unwrap_or_default()
    }
}

/// The state of each member, and the troubles of all.
pub(super) fn judge(
    heard: &[SurveyedNode],
    stops: &Stops<'_>,
    clock: &Clock,
) -> (Vec<NodeHealth>, Vec<Trouble>) {
    let reports = IndirectReports::of(heard);
    let mut heard = Vec::from_iter(heard);
    heard.sort_by_key(|it| &it.row.address);
    let sides = sides(&heard);
    let cut_off = BTreeSet::from_iter(sides.iter().skip(1).flatten().map(|it| &it.id));
    let nodes =
        heard.iter().map(|one| node(one, &reports, stops, cut_off.contains(&one.id), clock));
    let mut nodes = Vec::from_iter(nodes);
    let mut troubles = own_troubles(&heard);
    troubles.extend(wrong_clocks(&heard));
    // Only nodes that answer prove a partition. Silent ones may as well be gone.
    let is_partitioned = sides.len() > 1;
    if is_partitioned {
        let since = reports.since(sides.iter().flatten().map(|it| &it.id), clock);
        troubles.push(split(&sides, &since));
    }
    let absent = heard.iter().zip(&nodes);
    let absent = absent.filter(|(_, it)| matches!(it.state, NodeState::Down | NodeState::NoAnswer));
    let absent = Vec::from_iter(absent.map(|(one, node)| SilentNode {
        node,
        may_be_cut_off: one.may_be_cut_off(),
        is_lookup: one.answer.is_none() && !one.is_unknown,
        down_for: reports.down_for(&one.id),
    }));
    let has_failed_alone = missing_nodes(&heard) == 1;
    let circumstances = Circumstances { has_failed_alone, is_partitioned, clock };
    troubles.extend(silent::judge(&absent, &circumstances));
    if has_failed_alone {
        leave_out_failed_over(&mut nodes);
    }
    (nodes, troubles)
}

/// The number of nodes that do not answer, or were stopped without a drain. With more than one, all
/// replicas of a message may be on those.
fn missing_nodes(heard: &[&SurveyedNode]) -> usize {
    let silent = heard.iter().filter(|one| one.is_down || one.silence().is_some());
    let mut ids = BTreeSet::from_iter(silent.map(|one| &one.id));
    for report in heard.iter().filter_map(|one| one.report()) {
        ids.extend(report.down.iter().map(|down| &down.node));
        ids.extend(report.absent.iter().map(|absent| &absent.node));
    }
    ids.len()
}

/// Other nodes deliver the replicated messages of a node that is down, and count them as theirs.
fn leave_out_failed_over(nodes: &mut [NodeHealth]) {
    let down = nodes.iter_mut().filter(|node| node.state == NodeState::Down);
    for backlog in down.filter_map(|node| node.backlog.as_mut()) {
        backlog.unfinished = backlog.only_here;
    }
}

fn node(
    one: &SurveyedNode,
    reports: &IndirectReports<'_>,
    stops: &Stops<'_>,
    is_cut_off: bool,
    clock: &Clock,
) -> NodeHealth {
    let report = one.report();
    // A bad link is more often the fault of the member that its sentence names.
    // That all nodes drain is no fault of this one either.
    let said = report.into_iter().flat_map(|it| &it.troubles);
    let said = said.filter(|it| !matches!(it.kind, Kind::Link | Kind::AllDraining));
    let bad = said.clone().filter(|it| it.kind.level() < Level::Notice);
    let is_down = one.is_down || reports.down.contains_key(&*one.id);
    let state = match report {
        None if is_down => NodeState::Down,
        None if one.is_unknown => NodeState::Unknown,
        None if one.answer.is_none() => NodeState::Lookup,
        None if stops.is_closed(one) => NodeState::Stopping,
        None => NodeState::NoAnswer,
        Some(_) if is_cut_off => NodeState::CutOff,
        Some(_) if bad.count() > 0 => NodeState::Unwell,
        Some(it) if it.says(Kind::Starting) => NodeState::Starting,
        Some(_) if stops.awaits_workers(one) => NodeState::Stopping,
        Some(it) if it.says(Kind::Draining) => NodeState::Draining,
        Some(_) => NodeState::Ok,
    };
    let reason = match one.silence() {
        Some(silence) => silence.reason.clone(),
        None if state == NodeState::Unknown => "Its ports and topics are not known yet.".to_owned(),
        None if state == NodeState::Lookup => "It stores no messages.".to_owned(),
        None => Vec::from_iter(said.map(|it| sentence(&it.text))).join(" "),
    };
    let last = reports.backlogs.get(&*one.id).filter(|_| report.is_none());
    let backlog = match report {
        // It has not counted the topics that it still has to load.
        Some(it) if it.says(Kind::Starting) => None,
        Some(it) => Some(KnownBacklog::new(it.backlog, None)),
        None => last.map(|it| KnownBacklog::new(it.backlog, Some(it.milliseconds / 1_000))),
    };
    let uptime = |it: &Report| (clock.seconds() + one.ahead).saturating_sub(it.start_time).max(0);
    NodeHealth {
        row: one.row.clone(),
        id: one.id.clone(),
        state,
        reason,
        is_draining: report.is_some_and(|it| it.says(Kind::Draining)),
        uptime: report.map(|it| uptime(it).unsigned_abs()),
        backlog,
        last_queues: last.map(|it| it.queues.clone()).unwrap_or_default(),
        disk: report.and_then(|it| it.disk),
        resources: report.and_then(|it| it.resources),
    }
}

/// What nodes say about themselves. Nodes with the same words share a sentence.
fn own_troubles(heard: &[&SurveyedNode]) -> Vec<Trouble> {
    let mut said: BTreeMap<(Kind, &str), Vec<String>> = BTreeMap::new();
    for one in heard {
        for trouble in one.report().into_iter().flat_map(|it| &it.troubles) {
            said.entry((trouble.kind, &trouble.text)).or_default().push(one.row.address.clone());
        }
    }
    let troubles = said.into_iter().map(|((kind, text), nodes)| {
        let text = format!("{}: {}", few_names(&nodes), sentence(text));
        Trouble::of_nodes(kind, nodes, text)
    });
    troubles.collect()
}

/// The members that answer, grouped by which of them they see. The largest group comes first.
fn sides<'a>(heard: &[&'a SurveyedNode]) -> Vec<Vec<&'a SurveyedNode>> {
    let members = heard.iter().filter(|it| !it.id.is_empty());
    let answering = members.filter_map(|one| Some((*one, one.report()?)));
    let ids = BTreeSet::from_iter(answering.clone().map(|(one, _)| &one.id));
    let mut sides: BTreeMap<BTreeSet<&String>, Vec<&SurveyedNode>> = BTreeMap::new();
    for (one, report) in answering {
        let unseen = report.down.iter().map(|it| &it.node).filter(|id| ids.contains(id));
        sides.entry(unseen.collect()).or_default().push(one);
    }
    let mut sides = Vec::from_iter(sides.into_values());
    sides.sort_by_key(|side| (std::cmp::Reverse(side.len()), &side[0].row.address));
    sides
}

fn split(sides: &[Vec<&SurveyedNode>], since: &str) -> Trouble {
    let names =
        |side: &Vec<&SurveyedNode>| Vec::from_iter(side.iter().map(|it| it.row.address.clone()));
    let lists = sides.iter().map(|side| bracketed(&names(side), most_named(side.len())));
    let mut lists = Vec::from_iter(lists.take(SIDES_MAX));
    if sides.len() > SIDES_MAX {
        lists.push(format!("{} more", sides.len() - SIDES_MAX));
    }
    let text = format!(
        "A network partition has split the cluster into {} groups{since}: {}.",
        sides.len(),
        lists.join(" and ")
    );
    Trouble::of_nodes(Kind::Split, sides.iter().skip(1).flat_map(names).collect(), text)
}

/// Nodes whose clocks differ from the median. Of two, the one nearer to the asker is right.
fn wrong_clocks(heard: &[&SurveyedNode]) -> Vec<Trouble> {
    let timed = heard.iter().filter(|one| one.report().is_some_and(|it| it.now != 0));
    let mut all = Vec::from_iter(timed.clone().map(|one| one.ahead));
    all.sort_unstable();
    let middle = all.get(all.len().saturating_sub(1) / 2..=all.len() / 2).unwrap_or_default();
    let usual = middle.iter().copied().min_by_key(|ahead| ahead.unsigned_abs()).unwrap_or(0);
    let wrong = timed.filter(|one| one.ahead.abs_diff(usual) >= CLOCK_OFF_MIN).map(|one| {
        let name = &one.row.address;
        let by = lasted(one.ahead.abs_diff(usual));
        let side = if one.ahead > usual { "ahead of" } else { "behind" };
        let text = format!("The clock of {name} is {by} {side} those of the other nodes.");
        Trouble::of_nodes(Kind::Clock, vec![name.clone()], text)
    });
    wrong.collect()
}
