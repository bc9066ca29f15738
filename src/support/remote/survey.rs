//! Collects the reports of all members, which `grapevine_admin::health` judges.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_admin::health::{
    Kind, Loading, NoReport, OwnTrouble, Report, Selection, SurveyedNode,
};
use grapevine_admin::sums::NodeRow;
use grapevine_admin::words::Clock;
use grapevine_clock::wall_ns;
use grapevine_protocol::documents::{Member, StatsDocument};
use jiff::tz::TimeZone;
use tokio::time::{self, Instant};

use crate::fan_out::{Timeout, late, side_by_side};
use crate::gateway::refuse_gateway;
use crate::servers::{Servers, Unanswered};

/// Maximum number of topics, counted on each of their nodes, whose statistics are all read at once.
pub const TOPICS_MAX: usize = 20_000;

/// Time that a page waits for a member that is down, and for any other. The first may only be cut
/// off from its peers, so it is asked too.
const PAGE_WAITS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];

/// A survey that took longer is not repeated, so that a node that hangs is waited for only once.
const REPEATED_SURVEY_MAX: Duration = Duration::from_secs(1);

/// The statistics of all topics, without consumers.
pub const STATS: &str = "/stats?format=json&include_clients=false&include_mem=false";

/// The present time in the zone of this machine.
pub fn clock() -> Clock {
    Clock::new(wall_ns(), TimeZone::system())
}

/// The nodes that lookups list and all `members`, each once. None is asked yet.
pub fn all_nodes(listed: Vec<NodeRow>, members: &[Member]) -> Vec<SurveyedNode> {
    let mut listed = BTreeMap::from_iter(listed.into_iter().map(|row| (row.address.clone(), row)));
    let mut members = Vec::from_iter(members);
    // Of two members with one address, the one that is up has the listed topics.
    members.sort_by_key(|member| member.is_down());
    let mut ids = BTreeSet::new();
    members.retain(|member| ids.insert(&member.node));
    let mut all = Vec::from_iter(members.into_iter().map(|member| SurveyedNode {
        row: listed.remove(&member.name()).unwrap_or_else(|| NodeRow::of_member(member)),
        id: member.node.clone(),
        is_down: member.is_down(),
        is_unknown: !member.is_described(),
        ..SurveyedNode::default()
    }));
    all.extend(listed.into_values().map(|row| SurveyedNode { row, ..SurveyedNode::default() }));
    all
}

/// Number of topics on nodes of NSQ, which always send all their topics.
pub fn topics_of_others<'a>(nodes: impl IntoIterator<Item = &'a NodeRow>) -> usize {
    nodes.into_iter().filter(|row| !row.is_grapevine()).map(|row| row.topics.len()).sum()
}

/// Asks each of `all` that has an HTTP port, and stores the answers.
pub async fn ask(
    servers: &Servers,
    all: &mut [SurveyedNode],
    selection: &Selection,
    timeout: Timeout,
) {
    let began = Instant::now();
    ask_once(servers, all, selection, timeout).await;
    // A node tells the others of its stop just before it closes its port, which may have been
    // after they answered.
    let is_unexplained = |it: &SurveyedNode| !it.is_down && matches!(it.answer, Some(Err(_)));
    if all.iter().any(is_unexplained) && began.elapsed() < REPEATED_SURVEY_MAX {
        ask_once(servers, all, selection, timeout).await;
    }
    add_loading(all);
}

/// Gives the members that still load their topics a report, from what they have told the others.
fn add_loading(all: &mut [SurveyedNode]) {
    let told = all.iter().filter_map(SurveyedNode::report).flat_map(|it| &it.loading);
    let mut by_id = BTreeMap::from_iter(told.map(|it| (it.node.clone(), it.clone())));
    for one in all.iter_mut().filter(|it| it.answer.is_none() && !it.is_down) {
        if let Some(Loading { name, start_time, troubles, .. }) = by_id.remove(&one.id) {
            one.row.address = name;
            one.answer = Some(Ok(Report { start_time, troubles, ..Report::default() }));
        }
    }
}

async fn ask_once(
    servers: &Servers,
    all: &mut [SurveyedNode],
    selection: &Selection,
    timeout: Timeout,
) {
    // No topic has this name, so a stock nsqd tells its health only.
    let is_many = topics_of_others(all.iter().map(|it| &it.row)) > TOPICS_MAX;
    let stats = format!("{STATS}{}", if is_many { "&topic=%23" } else { "" });
    let has_http = |it: &SurveyedNode| it.row.producer.http_port > 0 || it.id.is_empty();
    let mut is_up = BTreeMap::<String, bool>::new();
    for one in all.iter().filter(|it| has_http(it)) {
        *is_up.entry(one.row.address.clone()).or_default() |= !one.is_down;
    }
    let addresses = Vec::from_iter(is_up.keys().cloned());
    let answers = side_by_side(&addresses, timeout, |address| {
        let servers = servers.clone();
        let selection = selection.clone();
        let stats = stats.clone();
        let is_up = is_up[&address];
        async move {
            in_time(&address, is_up, timeout, report(&servers, &address, &selection, &stats)).await
        }
    });
    let answers = BTreeMap::from_iter(answers.await);
    for one in all.iter_mut().filter(|it| has_http(it)) {
        let is_own = |report: &Report| {
            report.node == one.id || one.id.is_empty() || report.node.is_empty() && !one.is_down
        };
        one.answer = Some(match &answers[&one.row.address] {
            Ok((report, ahead)) if is_own(report) => {
                one.ahead = *ahead;
                Ok(report.clone())
            }
            Ok(_) => Err(NoReport { reason: NoReport::ADDRESS_TAKEN.into(), is_reached: true }),
            Err(error) => {
                Err(NoReport { reason: error.reason.clone(), is_reached: error.is_reached() })
            }
        });
    }
}

/// The answer of a member, unless a page would have to wait too long for it.
pub(crate) async fn in_time<T>(
    address: &str,
    is_up: bool,
    timeout: Timeout,
    asking: impl Future<Output = Result<T, Unanswered>>,
) -> Result<T, Unanswered> {
    if timeout == Timeout::Full {
        return asking.await;
    }
    let wait = PAGE_WAITS[usize::from(is_up)];
    time::timeout(wait, asking).await.unwrap_or_else(|_| Err(late(address, wait)))
}

/// The report of a node, and the seconds by which its clock is ahead.
async fn report(
    servers: &Servers,
    address: &str,
    selection: &Selection,
    stats: &str,
) -> Result<(Report, i64), Unanswered> {
    let before = wall_ns();
    match servers.get::<Report>(address, &format!("/health/report{}", selection.query())).await {
        Ok(report) => {
            let asked = report.now.clamp(before, wall_ns().max(before));
            let ahead = report.now.saturating_sub(asked) as f64 / 1e9;
            Ok((report, ahead.round() as i64))
        }
        // A stock nsqd, or a gateway.
        Err(error) if error.status == Some(404) => {
            let stats: StatsDocument = servers.get(address, stats).await?;
            if grapevine_protocol::is_grapevine_version(&stats.version) {
                refuse_gateway(servers, address).await?;
            }
            let mut report = Report::of_stats(stats);
            report.found = selection.apply(&mut report.queues);
            Ok((report, 0))
        }
        Err(error) if error.reason.starts_with("STARTING") => {
            let troubles = vec![OwnTrouble { kind: Kind::Starting, text: error.reason }];
            Ok((Report { troubles, start_time: before / 1_000_000_000, ..Report::default() }, 0))
        }
        Err(error) => Err(error),
    }
}
