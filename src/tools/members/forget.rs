//! `grapevine members forget`: tells all nodes that others will not return.

use grapevine_admin::health::{
    Absent, Cause, Health, Kind, MissingNode, NodeHealth, Report, Selection, Stop, SurveyedNode,
};
use grapevine_admin::words::{counted, counted_are, escaped};
use grapevine_process::node_names::address_of;
use grapevine_protocol::documents::Member;
use grapevine_remote::down::nodes_up;
use grapevine_remote::fan_out::{Timeout, side_by_side};
use grapevine_remote::servers::Servers;
use grapevine_remote::survey;

use super::{find, warn};
use crate::outsiders::Outsiders;
use crate::plan::ChangeFlags;
use crate::replicated::wait_for_repairs;
use crate::view::View;

const UNKNOWN_COST: &str = "It is not known whether it had messages without a replica";

/// The nodes to forget.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Named(&'a str),
    AllDown,
}

/// A node that can be forgotten.
struct Gone {
    id: String,
    name: String,
    /// A sentence about the messages that may be lost with it, without a full stop.
    cost: String,
}

impl Gone {
    /// The member with this name that is down, or else the node that was stopped without a drain.
    fn find(heard: &[SurveyedNode], members: &[Member], name: &str) -> Result<Self, String> {
        let health = Health::of(heard, &survey::clock());
        let error = match find(members, name, true) {
            Ok(down) => return Ok(Self::of_member(&health, down)),
            Err(error) => error,
        };
        let name = address_of(name).unwrap_or(name);
        if let Some(stop) = health.stopped.iter().find(|it| it.node == name || it.name == name) {
            return Ok(Self::of_stop(stop));
        }
        let mut absent = unlisted(heard, members);
        absent
            .find(|it| it.node == name || it.name_or_id() == name)
            .map(Self::of_absent)
            .ok_or(error)
    }

    /// All nodes that have died, and the stopped ones that `status` reports as a problem. Other
    /// stopped nodes may only be restarting.
    fn all_down(heard: &[SurveyedNode], members: &[Member]) -> Vec<Self> {
        let health = Health::of(heard, &survey::clock());
        let down = members.iter().filter(|it| it.is_down());
        let mut all = Vec::from_iter(down.map(|member| Self::of_member(&health, member)));
        let is_overdue = |name: &str| {
            let mut stops = health.troubles.iter();
            stops.any(|it| {
                matches!(it.kind, Kind::Stopped | Kind::Missing)
                    && it.nodes.iter().any(|node| node == name)
            })
        };
        for stop in health.stopped.iter().filter(|stop| is_overdue(&stop.name)) {
            if all.iter().all(|it| it.id != stop.node) {
                all.push(Self::of_stop(stop));
            }
        }
        let missing = health.missing.nodes();
        for absent in unlisted(heard, members) {
            let cause = missing.iter().find(|it| it.id() == absent.node).map(MissingNode::cause);
            let is_restarting = cause == Some(Cause::Stopped) && !is_overdue(&absent.name);
            if !is_restarting && all.iter().all(|it| it.id != absent.node) {
                all.push(Self::of_absent(absent));
            }
        }
        // The node that was asked does not list those that died before it joined.
        for down in heard.iter().filter_map(SurveyedNode::report).flat_map(|it| &it.down) {
            let is_listed = members.iter().any(|it| it.node == down.node);
            if !is_listed && all.iter().all(|it| it.id != down.node) {
                all.push(Self::of_absent(&Absent { node: down.node.clone(), name: String::new() }));
            }
        }
        all
    }

    fn of_member(health: &Health, down: &Member) -> Self {
        let node = health.nodes.iter().find(|it| it.id == down.node);
        let cost = node.map_or(UNKNOWN_COST.to_owned(), NodeHealth::cost_of_forgetting);
        Self { id: down.node.clone(), name: down.name(), cost }
    }

    fn of_stop(stop: &Stop) -> Self {
        let cost = format!("{} stored only on its disk", counted_are(stop.only_here, "message"));
        Self { id: stop.node.clone(), name: stop.name.clone(), cost }
    }

    fn of_absent(absent: &Absent) -> Self {
        let name = absent.name_or_id().to_owned();
        Self { id: absent.node.clone(), name, cost: UNKNOWN_COST.to_owned() }
    }

    /// Refuses a node that answers, and warns of one that may be running.
    fn check(&self, heard: &[SurveyedNode]) -> Result<(), String> {
        let name = &self.name;
        match heard.iter().find(|it| it.id == self.id).and_then(|it| it.answer.as_ref()) {
            // The cluster would then look well, while that node goes on taking messages.
            Some(Ok(_)) => {
                return Err(format!(
                    "{name} is running, but is cut off by a network partition; repair the network"
                ));
            }
            Some(Err(silence)) if !silence.is_reached => warn(&[format!(
                "{name} may only be cut off by a network partition; if it is still running, \
                 repair the network instead"
            )]),
            Some(Err(_)) | None => {}
        }
        Ok(())
    }
}

/// The nodes that do not run, and that any report names. A node that has just started may list a
/// dead member without its name, and none lists a member after its `forget_after`.
fn unlisted<'a>(
    heard: &'a [SurveyedNode],
    members: &'a [Member],
) -> impl Iterator<Item = &'a Absent> {
    let reports = heard.iter().filter_map(SurveyedNode::report);
    let named = reports.flat_map(|it| it.absent.iter().chain(&it.forgotten));
    named.filter(|absent| !members.iter().any(|it| it.node == absent.node && !it.is_down()))
}

/// Adds the answers of the nodes that no member lists any more. After its `forget_after`, a node
/// may still run beyond a network partition.
async fn ask_unlisted(servers: &Servers, heard: &mut Vec<SurveyedNode>, all: &[Gone]) {
    let has_address = |gone: &&Gone| gone.name != gone.id;
    let is_unlisted = |gone: &&Gone| heard.iter().all(|it| it.id != gone.id);
    let unlisted = Vec::from_iter(all.iter().filter(has_address).filter(is_unlisted));
    let addresses = Vec::from_iter(unlisted.iter().map(|gone| gone.name.clone()));
    let replies = side_by_side(&addresses, Timeout::Full, |address| {
        let servers = servers.clone();
        async move { servers.get::<Report>(&address, "/health/report").await }
    });
    for report in replies.await.into_iter().filter_map(|(_, reply)| reply.ok()) {
        // Another node may have the address now, so only the id in the answer counts.
        let id = report.node.clone();
        heard.push(SurveyedNode { id, answer: Some(Ok(report)), ..SurveyedNode::default() });
    }
}

pub(super) async fn forget(
    change_flags: &ChangeFlags,
    view: &View,
    target: Target<'_>,
) -> Result<(), String> {
    let (servers, members) = (view.servers(), view.members());
    let mut heard = survey::all_nodes(Vec::new(), members);
    survey::ask(servers, &mut heard, &Selection::Troubled, Timeout::Full).await;
    let all = match target {
        Target::Named(name) => match Gone::find(&heard, members, name) {
            Ok(gone) => vec![gone],
            Err(why) => return Outsiders::of(view).await?.check_not_named(name).and(Err(why)),
        },
        Target::AllDown => Gone::all_down(&heard, members),
    };
    if all.is_empty() {
        change_flags.say("No node is down.\n");
        return change_flags.end(&Vec::<&String>::new(), &[]);
    }
    ask_unlisted(servers, &mut heard, &all).await;
    for gone in &all {
        gone.check(&heard)?;
    }

    let nodes = nodes_up(members);
    let count = counted(nodes.len(), "node");
    let effects =
        all.iter().map(|it| format!("{count} will stop waiting for {}. {}", it.name, it.cost));
    change_flags.confirm("", &Vec::from_iter(effects).join(".\n"))?;
    let mut refused = Vec::new();
    let mut changed = Vec::from_iter(&nodes);
    for Gone { id, name, cost } in &all {
        let path = format!("/replicas/forget?node={}", escaped(id));
        // A node that has failed once is not asked again, since each request may take its timeout.
        for node in std::mem::take(&mut changed) {
            match if change_flags.dry_run { None } else { servers.post(node, &path).await.err() } {
                Some(error) => refused.push(error),
                None => changed.push(node),
            }
        }
        let is = if change_flags.dry_run { "would be" } else { "is now" };
        let by = counted(changed.len(), "node");
        change_flags.say(&format!("{name} {is} forgotten by {by}. {cost}.\n"));
    }
    if !change_flags.dry_run && !changed.is_empty() {
        let names = Vec::from_iter(all.iter().map(|it| &it.name));
        warn(wait_for_repairs(&change_flags.node, &names).await?.as_slice());
    }
    change_flags.end(&changed, &refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_member_is_found_by_the_name_that_another_node_knows() {
        let nameless =
            Member { node: "a".to_owned(), state: "down".to_owned(), ..Member::default() };
        let absent = vec![Absent { node: "a".to_owned(), name: "n1:4151".to_owned() }];
        let report = Report { absent, ..Default::default() };
        let heard = SurveyedNode { answer: Some(Ok(report)), ..Default::default() };
        assert_eq!(Gone::find(&[heard], &[nameless], "n1:4151").unwrap().id, "a");
    }

    #[test]
    fn all_that_are_down_include_stopped_nodes_unless_they_may_be_restarting() {
        use grapevine_admin::health::{RESTART_SECONDS_MAX, StopStage};

        let stop = |node: &str, seconds, only_here| Stop {
            node: node.to_owned(),
            name: format!("{node}:4151"),
            stage: StopStage::Ended,
            seconds,
            only_here,
            ..Stop::default()
        };
        let long = RESTART_SECONDS_MAX;
        let stops = vec![stop("a", long, 3), stop("b", long, 0), stop("c", 1, 3), stop("d", 1, 0)];
        let absent = stops.iter().map(|it| Absent { node: it.node.clone(), name: it.name.clone() });
        let report = Report { absent: absent.collect(), stops, ..Report::default() };
        let heard = SurveyedNode { answer: Some(Ok(report)), ..Default::default() };
        let all = Gone::all_down(&[heard], &[]);
        assert_eq!(Vec::from_iter(all.iter().map(|it| &*it.id)), ["a", "b"]);
    }
}
