//! The data that the page draws, as columns of whole numbers to keep the JSON short.
//!
//! Times are in ms, those of messages in µs. Lists of times hold differences.

mod bands;
mod planes;

use std::collections::BTreeMap;

use serde::Serialize;

pub(super) use self::bands::FaultBand;
use self::bands::bands;
use self::planes::{HeatPlanes, heat};
use crate::expect;
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::render::answers::Topic;
use crate::render::describe;

use crate::render::partitions::LANES_MAX;
use crate::render::recording::Recording;
use crate::render::story::{self, Milestone};
use crate::render::traffic::{Fate, Traffic};
use crate::render::views::ViewState;
use crate::results::{Takeover, Timeline};
use crate::trace::{MemberChange, ProcessChange};

/// Number of views with their own colour. More colours would be hard to tell apart.
const VIEWS_SHOWN: usize = 5;
/// First code of a coloured view. Lower codes: dark -1, right 0, changing 1, other view 2.
const VIEW_CODE_FIRST: i64 = 3;

/// All data of the page.
#[derive(Debug, Serialize)]
pub(super) struct Scene {
    name: String,
    n: usize,
    /// The name of each node; empty: nodes go by their numbers.
    names: Vec<String>,
    /// The name of each node's zone or region; empty if it has none.
    places: Vec<String>,
    /// `None` without brokers.
    queues: Option<Queues>,
    end: u64,
    heal: Option<u64>,
    /// Nodes in the order of their lanes.
    order: Vec<usize>,
    groups: Vec<Group>,
    /// Whether lanes show groups instead of nodes.
    pub grouped: bool,
    pub faults: Vec<FaultBand>,
    /// For each node: time, state (see [`process_code`]) and epoch of each change.
    #[serde(rename = "lives")]
    process_changes: Vec<Vec<u64>>,
    /// For each node: time and code of each change of its view.
    #[serde(rename = "sights")]
    pub states: Vec<Vec<i64>>,
    pub views: Vec<ViewName>,
    changes: Option<Changes>,
    heat: HeatPlanes,
    bundles: Bundles,
    msgs: Messages,
    /// Time ranges in which all single messages are shown; `None`: the whole run.
    windows: Option<Vec<u64>>,
    #[serde(rename = "chapters")]
    milestones: Vec<Milestone>,
    broken: Option<Broken>,
    /// The changes of the answers, for each topic that the page can follow.
    lookups: Vec<Topic>,
    /// Whether the errors of lookups and the traffic of gossip are shown.
    pub gossip: bool,
}

/// The lanes of publishes, backlog and failovers.
#[derive(Debug, Serialize)]
struct Queues {
    #[serde(flatten)]
    timeline: Timeline,
    takeovers: Vec<Takeover>,
}

#[derive(Debug, Serialize)]
struct Group {
    label: String,
    nodes: Vec<usize>,
}

/// A view with its own colour.
#[derive(Debug, Serialize)]
pub(super) struct ViewName {
    /// Its members as text.
    pub text: String,
    members: Vec<usize>,
}

#[derive(Debug, Serialize)]
struct Changes {
    t: Vec<u64>,
    node: Vec<u32>,
    about: Vec<u32>,
    to: Vec<u8>,
    cut_short: bool,
}

#[derive(Debug, Serialize)]
struct Bundles {
    dt: f64,
    width: usize,
    ends: Vec<u32>,
    /// Sender, receiver, and run lengths of arrived and lost messages.
    pairs: Vec<(usize, usize, Vec<u32>, Vec<u32>)>,
}

#[derive(Debug, Serialize)]
struct Messages {
    kinds: Vec<String>,
    reasons: Vec<&'static str>,
    sent: Vec<u64>,
    took: Vec<u64>,
    from: Vec<u32>,
    to: Vec<u32>,
    kind: Vec<usize>,
    size: Vec<u32>,
    /// 0: arrived, -1: in flight at the end, otherwise 1 + index of the reason.
    fate: Vec<i64>,
    /// Indices of messages that led to the broken rule.
    cone: Vec<usize>,
}

#[derive(Debug, Serialize)]
struct Broken {
    t: f64,
    /// The time of the repair, or else `t`.
    until: f64,
    /// `None`: no single node broke the rule, or the node is unknown.
    node: Option<usize>,
    /// The words at its mark.
    label: String,
}

/// Converts ns to ms.
const fn ms(ns: u64) -> u64 {
    ns / 1_000_000
}

impl Scene {
    /// Builds the data from a recording.
    pub(super) fn new(recording: &Recording, plan: &Plan, outcome: &Outcome) -> Self {
        let grouped = recording.nodes > LANES_MAX;
        let (views, codes) = coloured_views(recording, plan);
        let lanes: Vec<usize> = if grouped {
            recording.groups.iter().filter_map(|(_, nodes)| nodes.first().copied()).collect()
        } else {
            recording.order()
        };
        Self {
            name: plan.name.clone(),
            n: recording.nodes,
            names: plan.names.clone(),
            places: (0..plan.nodes).map(|node| place(plan, node)).collect(),
            queues: outcome.stats.results.as_ref().map(|results| Queues {
                timeline: results.timeline.clone(),
                takeovers: results.takeovers.clone(),
            }),
            end: ms(recording.end).max(1),
            heal: recording.healed.map(ms),
            order: recording.order(),
            groups: recording
                .groups
                .iter()
                .map(|(label, nodes)| Group { label: label.clone(), nodes: nodes.clone() })
                .collect(),
            grouped,
            faults: bands(recording, plan, &lanes),
            process_changes: recording
                .process_changes
                .iter()
                .map(|process| {
                    process
                        .iter()
                        .flat_map(|(t, to, epoch)| [ms(*t), process_code(*to), *epoch])
                        .collect()
                })
                .collect(),
            states: recording.views.states.iter().map(|states| coded(states, &codes)).collect(),
            views,
            changes: changes(recording),
            heat: heat(recording),
            bundles: bundles(&recording.traffic),
            msgs: messages(recording, grouped),
            windows: recording.traffic.is_windowed.then(|| {
                recording
                    .traffic
                    .windows
                    .iter()
                    .flat_map(|(from, to)| [ms(*from), ms(*to)])
                    .collect()
            }),
            milestones: story::milestones(recording, plan, outcome)
                .into_iter()
                .map(|milestone| Milestone { t: ms(milestone.t), ..milestone })
                .collect(),
            broken: broken(plan, outcome),
            lookups: recording.answers.topics(),
            gossip: match expect::missed(plan, outcome) {
                Some(promise) => promise.figure.is_none(),
                None => outcome.violation.is_some() || !is_only_about_messages(plan),
            },
        }
    }

    /// JSON for a `script` element.
    pub(super) fn json(&self) -> String {
        // `<` occurs only in strings, where JSON allows this escape.
        serde_json::to_string(self).unwrap_or_default().replace('<', "\\u003c")
    }
}

fn broken(plan: &Plan, outcome: &Outcome) -> Option<Broken> {
    let violation = outcome.violation.as_ref()?;
    let miss = expect::miss(plan, outcome);
    let repair = miss.as_ref().and_then(|miss| miss.repair());
    let label = match miss.as_ref().and_then(|miss| miss.incident()) {
        Some(incident) => format!("Messages are {}", expect::in_words(incident.harm)),
        None => format!("{} breaks here", violation.rule),
    };
    Some(Broken {
        t: violation.at.as_secs_f64() * 1e3,
        until: repair.map_or(violation.at, |(_, at)| at).as_secs_f64() * 1e3,
        node: violation.node,
        label,
    })
}

/// Whether a plan has an operator's topics, and expects nothing of lookups.
pub(super) fn is_only_about_messages(plan: &Plan) -> bool {
    let expect = &plan.expect;
    let of_lookups = [
        expect.lookups_agree,
        expect.phantom_max,
        expect.staleness_p50,
        expect.staleness_p99,
        expect.staleness_max,
    ];
    let has_users_topics = plan.broker.as_ref().is_some_and(|broker| broker.has_users_topics());
    has_users_topics && of_lookups.iter().all(Option::is_none)
}

/// `zone b` or `region b`, or nothing.
fn place(plan: &Plan, node: usize) -> String {
    let region = plan.regions.iter().find(|(_, nodes)| nodes.contains(&node));
    let region = region.map(|(name, _)| format!("region {name}"));
    plan.zone_of(node).map(|zone| format!("zone {zone}")).or(region).unwrap_or_default()
}

/// The number by which the page's scripts know a change of a process.
const fn process_code(to: ProcessChange) -> u64 {
    match to {
        ProcessChange::Crashed => 0,
        ProcessChange::Up => 1,
        ProcessChange::Left => 2,
        ProcessChange::Paused => 3,
        ProcessChange::Resumed => 4,
    }
}

/// The number by which they know a change of a member.
const fn member_code(to: MemberChange) -> u8 {
    match to {
        MemberChange::Down => 0,
        MemberChange::Up | MemberChange::Renewed => 1,
        MemberChange::Left => 2,
    }
}

/// The views with the longest total time over all nodes, and their codes.
fn coloured_views(recording: &Recording, plan: &Plan) -> (Vec<ViewName>, BTreeMap<u64, i64>) {
    let mut held: BTreeMap<u64, u64> = BTreeMap::new();
    for states in &recording.views.states {
        for (index, (since, state)) in states.iter().enumerate() {
            if let ViewState::Other(fingerprint) = state {
                let until = states.get(index + 1).map_or(recording.end, |(until, _)| *until);
                *held.entry(*fingerprint).or_default() += until.saturating_sub(*since);
            }
        }
    }
    let least = recording.end * recording.nodes as u64 / 200;
    let mut most: Vec<(u64, u64)> = held
        .into_iter()
        .filter(|(fingerprint, time)| {
            *time > least && recording.views.members.contains_key(fingerprint)
        })
        .map(|(fingerprint, time)| (time, fingerprint))
        .collect();
    most.sort_unstable_by(|one, other| other.cmp(one));
    most.truncate(VIEWS_SHOWN);
    let mut views = Vec::new();
    let mut codes = BTreeMap::new();
    for (_, fingerprint) in most {
        codes.insert(fingerprint, VIEW_CODE_FIRST + views.len() as i64);
        let members = recording.views.members[&fingerprint].clone();
        views.push(ViewName {
            text: describe::nodes(plan, &members).replace(" and ", ", "),
            members,
        });
    }
    (views, codes)
}

fn coded(states: &[(u64, ViewState)], codes: &BTreeMap<u64, i64>) -> Vec<i64> {
    let mut flat: Vec<i64> = Vec::with_capacity(states.len() * 2);
    for (t, state) in states {
        let code = match state {
            ViewState::Down => -1,
            ViewState::Right => 0,
            ViewState::Changing => 1,
            ViewState::Other(fingerprint) => codes.get(fingerprint).copied().unwrap_or(2),
        };
        if flat.last() != Some(&code) {
            flat.extend([ms(*t) as i64, code]);
        }
    }
    flat
}

/// Differences between consecutive times.
fn steps(times: impl Iterator<Item = u64>) -> Vec<u64> {
    times.scan(0, |last, time| Some(time - std::mem::replace(last, time))).collect()
}

fn changes(recording: &Recording) -> Option<Changes> {
    let all = &recording.views.changes;
    (!all.is_empty()).then(|| Changes {
        t: steps(all.iter().map(|change| ms(change.t))),
        node: all.iter().map(|change| change.node).collect(),
        about: all.iter().map(|change| change.about).collect(),
        to: all.iter().map(|change| member_code(change.to)).collect(),
        cut_short: recording.views.is_cut_short,
    })
}

/// Run-length encoding: value, count, value, count, ...
fn runs(values: impl Iterator<Item = u32>) -> Vec<u32> {
    let mut flat: Vec<u32> = Vec::new();
    for value in values {
        match flat.last_chunk_mut::<2>() {
            Some([last, count]) if *last == value => *count += 1,
            _ => flat.extend([value, 1]),
        }
    }
    flat
}

fn bundles(traffic: &Traffic) -> Bundles {
    let width = traffic.width;
    let slices = traffic.arrived.len().max(traffic.lost.len());
    let mut pairs = Vec::new();
    for pair in 0..width * width {
        let line = |rows: &[Vec<u32>]| {
            runs((0..slices).map(|slice| rows.get(slice).map_or(0, |row| row[pair])))
        };
        let arrived = line(&traffic.arrived);
        let lost = line(&traffic.lost);
        let is_empty = |line: &[u32]| line.len() <= 2 && line.first().is_none_or(|it| *it == 0);
        if pair / width != pair % width && !(is_empty(&arrived) && is_empty(&lost)) {
            pairs.push((pair / width, pair % width, arrived, lost));
        }
    }
    Bundles { dt: traffic.slice as f64 / 1e6, width, ends: traffic.ends.clone(), pairs }
}

/// Single messages. If lanes show groups, only those that led to a broken rule.
fn messages(recording: &Recording, grouped: bool) -> Messages {
    let is_cause = |id: u64| recording.history.as_ref().is_some_and(|it| it.messages.contains(&id));
    let retained =
        recording.traffic.retained.iter().filter(|message| !grouped || is_cause(message.id));
    let retained: Vec<_> = retained.collect();
    let mut kinds: Vec<String> = Vec::new();
    let mut reasons: Vec<&'static str> = Vec::new();
    let mut kind = Vec::with_capacity(retained.len());
    let mut fate = Vec::with_capacity(retained.len());
    for message in &retained {
        let name = format!("{}{}", message.kind, if message.stream { " (stream)" } else { "" });
        kind.push(index_of(&mut kinds, name));
        fate.push(match message.fate {
            Fate::Flying => -1,
            Fate::Arrived => 0,
            Fate::Lost(reason) => 1 + index_of(&mut reasons, reason) as i64,
        });
    }
    Messages {
        kinds,
        reasons,
        sent: steps(retained.iter().map(|message| message.sent / 1_000)),
        took: retained.iter().map(|message| (message.done - message.sent) / 1_000).collect(),
        from: retained.iter().map(|message| message.from).collect(),
        to: retained.iter().map(|message| message.to).collect(),
        kind,
        size: retained.iter().map(|message| message.size).collect(),
        fate,
        cone: (0..retained.len()).filter(|at| is_cause(retained[*at].id)).collect(),
    }
}

fn index_of<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter().position(|there| *there == item).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}
