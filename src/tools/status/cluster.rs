//! The state of a cluster, made from the answers of its nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use grapevine_admin::health::{
    Cause, Health, KnownBacklog, LastQueues, MissingNodes, NodeHealth, NodeState, SurveyedNode,
    TopicHome, Trouble,
};
use grapevine_protocol::documents::{Member, MembersDocument, StatsDocument};
use serde::Serialize;

/// A cluster. `-json` prints this document, so its fields must stay.
#[derive(Debug, Serialize)]
pub(super) struct ClusterDocument {
    /// The address that was asked first.
    pub(super) asked: String,
    /// Whether there are notices at most, and all nodes agree.
    #[serde(rename = "well")]
    pub(super) is_well: bool,
    /// What new messages survive, and how many messages have no replica.
    pub(super) survives: String,
    /// The worst first.
    pub(super) troubles: Vec<Trouble>,
    /// In order of their names.
    pub(super) nodes: Vec<NodeStatus>,
    /// The deepest first.
    pub(super) channels: Vec<ChannelStatus>,
    /// By topic. In a network partition, a topic has a home on each side.
    pub(super) homes: Vec<TopicHome>,
    pub(super) disagreements: Vec<Disagreement>,
    /// The expected nodes whose messages are not counted.
    pub(super) missing: MissingNodes,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeStatus {
    /// The HTTP address, or the gossip address if there is none or the node is long gone.
    pub(super) node: String,
    pub(super) state: NodeState,
    /// Why the state is not `ok`, in the node's words if there are any.
    pub(super) reason: String,
    pub(super) version: String,
    /// Whether it has sent its statistics. If not, the numbers below are 0, and mean nothing.
    #[serde(rename = "counted")]
    pub(super) is_counted: bool,
    /// With its age if the node does not answer; `null` if it is unknown.
    pub(super) backlog: Option<KnownBacklog>,
    #[serde(skip_serializing_if = "LastQueues::is_empty")]
    pub(super) last_queues: LastQueues,
    /// Unix seconds; 0 if it does not say.
    pub(super) start_time: i64,
    pub(super) topics: usize,
    pub(super) channels: usize,
    /// Messages that wait in channels, and in topics that are paused or have no channel.
    pub(super) depth: i64,
    pub(super) in_flight: i64,
    pub(super) deferred: i64,
    pub(super) clients: i64,
}

/// A channel, summed over all nodes, or the messages of a topic that are in no channel yet.
#[derive(Debug, Default, Serialize)]
pub(super) struct ChannelStatus {
    pub(super) topic: String,
    /// `null`: the topic has no channel, or is paused.
    pub(super) channel: Option<String>,
    pub(super) depth: i64,
    pub(super) in_flight: i64,
    pub(super) deferred: i64,
    pub(super) clients: i64,
    /// For how many seconds its oldest waiting message has been due.
    pub(super) oldest_due: Option<u64>,
    /// Whether at least one node has paused it.
    pub(super) paused: bool,
    /// Number of nodes that have it.
    pub(super) nodes: usize,
}

/// A node that has wrong information about another one.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct Disagreement {
    /// The node that is wrong.
    pub(super) node: String,
    pub(super) about: String,
    pub(super) what: Mistake,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Mistake {
    /// The node does not list the other one, which is up.
    Missing,
    /// The node lacks changes of the other one's topics and channels.
    Outdated,
}

/// The statistics of each node that has sent them, by its name.
pub(super) type StatsByNode = BTreeMap<String, StatsDocument>;

fn status(node: NodeHealth, stats_by_node: &StatsByNode) -> NodeStatus {
    // A new node may have the address of one that is down.
    let stats = stats_by_node.get(&node.row.address).filter(|_| node.uptime.is_some());
    let topics = || stats.into_iter().flat_map(|stats| stats.topics.iter().flatten());
    let channels = || topics().flat_map(|topic| &topic.channels);
    NodeStatus {
        node: node.row.address,
        state: node.state,
        reason: node.reason,
        version: node.row.producer.version,
        is_counted: stats.is_some() && node.state != NodeState::Starting,
        backlog: node.backlog,
        last_queues: node.last_queues,
        start_time: stats.map_or(0, |stats| stats.start_time),
        topics: topics().count(),
        channels: channels().count(),
        depth: topics().map(|topic| topic.depth).sum::<i64>()
            + channels().map(|channel| channel.depth).sum::<i64>(),
        in_flight: channels().map(|channel| channel.in_flight_count).sum(),
        deferred: channels().map(|channel| channel.deferred_count).sum(),
        clients: channels().map(|channel| channel.client_count).sum(),
    }
}

/// Makes the document from all answers.
pub(super) fn document(
    asked: String,
    health: Health,
    mut stats_by_node: StatsByNode,
    disagreements: Vec<Disagreement>,
) -> ClusterDocument {
    // Only a report says who has answered. Another cluster's node may have a member's address.
    let reported = health.nodes.iter().filter(|it| it.uptime.is_some());
    let reported = BTreeSet::from_iter(reported.map(|it| &it.row.address));
    stats_by_node.retain(|address, _| reported.contains(address));
    let stats_by_node = &stats_by_node;

    // This command asks the nodes on both sides of a partition.
    let missing = health.missing.only(|it| it.cause() != Cause::CutOff);
    let asked_nodes = health.nodes.iter().filter(|it| it.row.producer.http_port > 0);
    let silent =
        asked_nodes.map(|it| &it.row.address).filter(|it| !stats_by_node.contains_key(*it));
    let missing = missing.with(Cause::NoAnswer, silent);
    ClusterDocument {
        missing,
        asked,
        is_well: health.is_well && disagreements.is_empty(),
        survives: health.survives,
        troubles: health.troubles,
        nodes: health.nodes.into_iter().map(|node| status(node, stats_by_node)).collect(),
        channels: channels(stats_by_node),
        homes: health.homes,
        disagreements,
    }
}

/// Adds the ages from the nodes' reports, since statistics have none.
pub(super) fn add_ages(channels: &mut [ChannelStatus], surveyed: &[SurveyedNode]) {
    let mut ages = BTreeMap::<&str, u64>::new();
    for (name, age) in
        surveyed.iter().filter_map(SurveyedNode::report).flat_map(|it| &it.oldest_due)
    {
        let oldest = ages.entry(name).or_default();
        *oldest = (*oldest).max(*age);
    }
    for row in channels.iter_mut().filter(|row| row.depth > 0) {
        let name = match &row.channel {
            Some(channel) => format!("{}/{channel}", row.topic),
            None => row.topic.clone(),
        };
        row.oldest_due = ages.get(name.as_str()).copied();
    }
}

fn channels(stats_by_node: &StatsByNode) -> Vec<ChannelStatus> {
    let mut found: BTreeMap<(&str, Option<&str>), ChannelStatus> = BTreeMap::new();
    for topic in stats_by_node.values().flat_map(|stats| stats.topics.iter().flatten()) {
        let name = topic.topic_name.as_str();
        if topic.depth > 0 {
            let held = found.entry((name, None)).or_default();
            held.depth += topic.depth;
            held.paused |= topic.paused;
            held.nodes += 1;
        }
        for channel in &topic.channels {
            let sum = found.entry((name, Some(&channel.channel_name))).or_default();
            sum.depth += channel.depth;
            sum.in_flight += channel.in_flight_count;
            sum.deferred += channel.deferred_count;
            sum.clients += channel.client_count;
            sum.paused |= channel.paused;
            sum.nodes += 1;
        }
    }
    let named = found.into_iter().map(|((topic, channel), sum)| ChannelStatus {
        topic: topic.to_owned(),
        channel: channel.map(ToOwned::to_owned),
        ..sum
    });
    let mut channels: Vec<ChannelStatus> = named.collect();
    channels.sort_by_key(|channel| Reverse(channel.depth));
    channels
}

/// Finds the nodes in `now` with wrong information about the `running` ones, whose ids are given by
/// their names. Changes that no node knew in `before` do not count: they take a moment to spread.
pub(super) fn disagreements(
    before: &[(String, MembersDocument)],
    now: &[(String, MembersDocument)],
    running: &BTreeMap<&str, &str>,
) -> Vec<Disagreement> {
    let state = |member: &Member| (member.epoch, member.revision);
    let mut newest: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for member in before.iter().flat_map(|(_, view)| &view.members) {
        let known = newest.entry(&member.node).or_default();
        *known = state(member).max(*known);
    }
    let mut found = Vec::new();
    for (node, view) in now {
        let seen: BTreeMap<&str, &Member> =
            view.members.iter().map(|member| (member.node.as_str(), member)).collect();
        for (&about, &id) in running.iter().filter(|(_, id)| **id != view.node) {
            let what = match seen.get(id) {
                None => Mistake::Missing,
                Some(member) if member.is_down() => Mistake::Missing,
                Some(member) if newest.get(id).is_some_and(|new| state(member) < *new) => {
                    Mistake::Outdated
                }
                Some(_) => continue,
            };
            found.push(Disagreement { node: node.clone(), about: about.to_owned(), what });
        }
    }
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use grapevine_admin::health::{NoReport, Report, SurveyedNode};
    use grapevine_admin::sums::NodeRow;
    use grapevine_admin::words::Clock;
    use grapevine_protocol::documents::{ChannelStats, TopicStats};

    use super::*;

    /// What `node` sees: others with their state and revision.
    fn view(node: &str, sees: &[(&str, &str, u64)]) -> (String, MembersDocument) {
        let members = sees.iter().map(|(node, state, revision)| Member {
            node: (*node).to_owned(),
            state: (*state).to_owned(),
            epoch: 1,
            revision: *revision,
            ..Member::default()
        });
        let view = MembersDocument {
            node: node.to_owned(),
            members: members.collect(),
            ..MembersDocument::default()
        };
        (node.to_owned(), view)
    }

    fn disagreements(
        before: &[(String, MembersDocument)],
        now: &[(String, MembersDocument)],
    ) -> Vec<Disagreement> {
        super::disagreements(before, now, &[("a", "a"), ("b", "b")].into())
    }

    #[test]
    fn a_node_that_lacks_what_was_known_before_is_wrong() {
        let both = |revision| [("a", "alive", revision), ("b", "suspect", 1)];
        let before = [view("a", &both(7)), view("b", &both(6))];
        let caught_up = [view("a", &both(8)), view("b", &both(7))];
        assert_eq!(disagreements(&before, &caught_up), [], "news of a moment ago may be missing");
        let found = disagreements(&before, &before);
        let outdated =
            Disagreement { node: "b".into(), about: "a".into(), what: Mistake::Outdated };
        assert_eq!(found, [outdated]);
    }

    #[test]
    fn both_sides_of_a_partition_are_named_and_who_does_not_answer_is_not() {
        let cut = [
            view("a", &[("a", "alive", 1), ("b", "down", 1), ("c", "down", 1)]),
            view("b", &[("b", "alive", 1)]),
        ];
        let missing = |node: &str, about: &str| Disagreement {
            node: node.to_owned(),
            about: about.to_owned(),
            what: Mistake::Missing,
        };
        assert_eq!(disagreements(&cut, &cut), [missing("a", "b"), missing("b", "a")]);
    }

    fn node(name: &str, health: &str, depth: i64) -> (String, StatsDocument) {
        let channel = ChannelStats { channel_name: "c".into(), depth, ..ChannelStats::default() };
        let topic = TopicStats {
            topic_name: "t".into(),
            depth: 1,
            channels: vec![channel],
            ..TopicStats::default()
        };
        let stats = StatsDocument {
            health: health.to_owned(),
            topics: Some(vec![topic]),
            ..StatsDocument::default()
        };
        (format!("{name}:4151"), stats)
    }

    #[test]
    fn channels_are_summed_over_nodes_and_a_sick_node_is_named() {
        let stats_by_node =
            StatsByNode::from([node("b", "NOK - disk full", 10), node("a", "OK", 5)]);
        let surveyed = Vec::from_iter(stats_by_node.iter().map(|(name, stats)| SurveyedNode {
            row: NodeRow { address: name.clone(), ..NodeRow::default() },
            answer: Some(Ok(Report::of_stats(stats.clone()))),
            ..SurveyedNode::default()
        }));
        let health = Health::of(&surveyed, &Clock::default());
        let cluster = document("a:4151".to_owned(), health, stats_by_node, Vec::new());
        assert!(!cluster.is_well);
        let nodes: Vec<_> =
            cluster.nodes.iter().map(|node| (node.node.as_str(), node.state, node.depth)).collect();
        assert_eq!(nodes, [("a:4151", NodeState::Ok, 6), ("b:4151", NodeState::Unwell, 11)]);
        let channels: Vec<_> =
            cluster.channels.iter().map(|c| (c.channel.as_deref(), c.depth, c.nodes)).collect();
        assert_eq!(channels, [(Some("c"), 15, 2), (None, 2, 2)]);
    }

    #[test]
    fn the_statistics_at_an_address_that_a_member_has_lost_are_not_counted() {
        let stats_by_node = StatsByNode::from([node("own", "OK", 1), node("foreign", "OK", 776)]);
        let member = |name: &str, answer| SurveyedNode {
            row: NodeRow { address: format!("{name}:4151"), ..NodeRow::default() },
            answer: Some(answer),
            ..SurveyedNode::default()
        };
        let taken = NoReport { reason: NoReport::ADDRESS_TAKEN.to_owned(), is_reached: true };
        let surveyed = [member("own", Ok(Report::default())), member("foreign", Err(taken))];
        let health = Health::of(&surveyed, &Clock::default());
        let cluster = document("own:4151".to_owned(), health, stats_by_node, Vec::new());
        assert_eq!((cluster.channels[0].depth, cluster.channels[0].nodes), (1, 1));
        assert!(!cluster.nodes[0].is_counted && cluster.nodes[1].is_counted);
    }
}
