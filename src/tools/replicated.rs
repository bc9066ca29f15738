//! Waits until no message lacks replicas, which is the last step of the manual's procedures.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use grapevine_admin::health::{Denial, Kind, Report, Selection, SurveyedNode};
use grapevine_admin::words::{counted_have, listed};
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::Unanswered;
use grapevine_remote::survey;

use super::any_node::{AnyNode, Progress, check_admitted, in_one_line};
use super::view::View;

/// Time between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Number of polls in a row that must find nothing. A change takes a moment to reach every node,
/// and a chapter may move between the answers of two nodes.
const CLEAN_POLLS: u32 = 3;

/// Longest wait for the replicas of a node that was forgotten.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(3600);

/// Most nodes that a sentence names.
const NAMES_MAX: usize = 5;

/// What keeps a cluster from having all its replicas.
#[derive(Debug, Default, Eq, PartialEq)]
struct Shortfall {
    messages: u64,
    lacks_nodes: bool,
    /// Whether a node has not found its cluster, so that it knows nothing of the others.
    is_cut_off: bool,
    /// Whether a node has messages that neither move nor get replicas until an operator decides.
    holds_back: bool,
    /// The nodes that are expected, and away or not ready.
    away: BTreeSet<String>,
    /// Whether one of them runs, so that its answer is only a matter of time.
    awaits_answer: bool,
}

impl Shortfall {
    fn of(nodes: &[SurveyedNode]) -> Self {
        let mut all = Self::default();
        let reports = nodes.iter().filter_map(SurveyedNode::report);
        let absent = BTreeSet::from_iter(reports.flat_map(|it| &it.absent).map(|it| &it.node));
        for node in nodes {
            let has = |report: &Report, kind| report.troubles.iter().any(|it| it.kind == kind);
            match &node.answer {
                Some(Ok(report)) if !has(report, Kind::Starting) => {
                    all.messages += report.under_replicated;
                    all.lacks_nodes |= report.lacks_nodes || has(report, Kind::TooFewNodes);
                    all.holds_back |= has(report, Kind::HeldBack);
                    all.is_cut_off |=
                        has(report, Kind::Alone) || (nodes.len() == 1 && has(report, Kind::Seeds));
                    all.away.extend(report.absent.iter().map(|it| it.name_or_id().to_owned()));
                }
                // A lookup has no HTTP port of a node, so it was not asked.
                None if !node.is_unknown => {}
                Some(_) | None => {
                    // Gossip may know only the gossip address of a node that others have named.
                    if !absent.contains(&node.id) {
                        all.away.insert(node.row.address.clone());
                    }
                    all.awaits_answer |= !node.is_down;
                }
            }
        }
        all
    }

    const fn lacks_replicas(&self) -> bool {
        self.messages > 0
    }

    fn sentence(&self) -> String {
        let mut parts = Vec::new();
        if self.lacks_replicas() {
            let messages = counted_have(self.messages, "message");
            parts.push(format!("{messages} fewer replicas than configured."));
        }
        if self.lacks_nodes {
            parts.push("Too few nodes are reachable and have disk space.".to_owned());
        }
        if self.holds_back {
            parts.push("A node holds messages back, and `grapevine status` names it.".to_owned());
        }
        if self.is_cut_off {
            parts.push("A node is alone, so check its seeds and its gossip key.".to_owned());
        }
        if !self.away.is_empty() {
            let names = listed(&self.away, NAMES_MAX);
            let verb = if self.away.len() == 1 { "is" } else { "are" };
            parts.push(format!("{names} {verb} down, unreachable, stopped or still starting."));
        }
        parts.join(" ")
    }
}

async fn poll(any: &AnyNode) -> Result<Shortfall, Vec<Unanswered>> {
    let view = View::of(any).await?;
    let mut nodes = survey::all_nodes(Vec::new(), view.members());
    survey::ask(view.servers(), &mut nodes, &Selection::Troubled, Timeout::Page).await;
    check_admitted(&nodes)?;
    Ok(Shortfall::of(&nodes))
}

/// Returns when every expected node runs, and every message has its replicas. The node that is
/// asked may be one that restarts.
///
/// # Errors
///
/// The `timeout` has passed, or the node refuses the request, which time does not change.
pub(super) async fn wait_for_cluster(any: &AnyNode, timeout: Duration) -> Result<(), String> {
    let began = Instant::now();
    let is_refusal = |error: &Unanswered| error.is_refusal() || Denial::of(&error.reason).is_some();
    let mut progress = Progress::new();
    let mut clean_polls = 0;
    loop {
        let obstacle = match poll(any).await {
            Ok(shortfall) if shortfall == Shortfall::default() => None,
            Ok(shortfall) => Some(shortfall.sentence()),
            Err(errors) if errors.iter().all(is_refusal) => return Err(in_one_line(&errors)),
            Err(errors) => Some(in_one_line(&errors)),
        };
        match obstacle {
            None => clean_polls += 1,
            Some(obstacle) if began.elapsed() >= timeout => {
                return Err(format!("The wait has reached its -timeout. {obstacle}"));
            }
            Some(obstacle) => {
                clean_polls = 0;
                progress.report(&format!("Waiting: {obstacle}"));
            }
        }
        if clean_polls == CLEAN_POLLS {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits while the running nodes rebuild the replicas of `forgotten`. Returns a warning if that
/// needs more than time, or takes too long.
///
/// # Errors
///
/// The node that is asked does not answer.
pub(super) async fn wait_for_repairs(
    any: &AnyNode,
    forgotten: &[&String],
) -> Result<Option<String>, String> {
    let began = Instant::now();
    let mut progress = Progress::new();
    let mut settled_polls = 0;
    loop {
        let mut shortfall = poll(any).await.map_err(|errors| in_one_line(&errors))?;
        shortfall.away.retain(|name| !forgotten.contains(&name));
        let can_copy = !shortfall.lacks_nodes && shortfall.away.is_empty();
        let is_copying = shortfall.awaits_answer || (shortfall.messages > 0 && can_copy);
        settled_polls = if is_copying { 0 } else { settled_polls + 1 };
        if settled_polls == CLEAN_POLLS {
            return Ok(shortfall.lacks_replicas().then(|| shortfall.sentence()));
        }
        if began.elapsed() >= REPAIR_WAIT_MAX {
            return Ok(Some(shortfall.sentence()));
        }
        if is_copying {
            progress.report(&format!("Waiting: {}", shortfall.sentence()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
