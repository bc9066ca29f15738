//! Finds the backlogs of a running node, and the parts that have fewer replicas than new messages.
//!
//! Messages come and go between two requests. So a lack of replicas counts only if two readings
//! show it, one of which asks for the replicas first, and the other for the statistics.

use std::collections::BTreeMap;

use grapevine_protocol::documents::{
    ChapterDocument, HolderDocument, Member, ReplicasDocument, StatsDocument, TopicStats,
};
use grapevine_protocol::is_ephemeral;
use grapevine_simulations::what_if::Backlog;

/// What one node has at about one moment.
pub(super) struct Reading {
    stats: StatsDocument,
    /// The chapters that it delivers, by topic.
    chapters: BTreeMap<String, Vec<ChapterDocument>>,
}

impl Reading {
    /// Pairs the answers of all nodes.
    pub(super) fn of_nodes(
        stats: Vec<StatsDocument>,
        replicas: Vec<ReplicasDocument>,
    ) -> Vec<Self> {
        let reading = |(stats, replicas): (StatsDocument, ReplicasDocument)| {
            let mut chapters: BTreeMap<String, Vec<ChapterDocument>> = BTreeMap::new();
            for chapter in replicas.chapters.into_iter().filter(|it| it.server == replicas.node) {
                chapters.entry(chapter.topic.clone()).or_default().push(chapter);
            }
            Self { stats, chapters }
        };
        stats.into_iter().zip(replicas).map(reading).collect()
    }

    /// When the node started, in Unix seconds.
    pub(super) const fn start_time(&self) -> i64 {
        self.stats.start_time
    }

    /// The topics that outlive a restart.
    pub(super) fn topics(&self) -> impl Iterator<Item = &TopicStats> {
        self.stats.topics.iter().flatten().filter(|topic| !is_ephemeral(&topic.topic_name))
    }

    fn chapters(&self, topic: &str) -> &[ChapterDocument] {
        self.chapters.get(topic).map_or(&[], Vec::as_slice)
    }

    /// Number of unfinished messages of a topic that are in no chapter.
    fn outside_chapters(&self, topic: &TopicStats) -> u64 {
        let chapters = self.chapters(&topic.topic_name).iter().map(ChapterDocument::unfinished);
        chapters.fold(unfinished(topic), u64::saturating_sub)
    }
}

/// Number of unfinished messages in the channel that is furthest behind.
fn unfinished(topic: &TopicStats) -> u64 {
    let channels = topic.channels.iter().filter(|channel| !is_ephemeral(&channel.channel_name));
    let unfinished = channels
        .map(|it| it.depth.saturating_add(it.in_flight_count).saturating_add(it.deferred_count));
    u64::try_from(topic.depth.saturating_add(unfinished.max().unwrap_or(0))).unwrap_or(0)
}

/// Number of unfinished messages that none of `holders` has, although they were there `before`.
fn missing_at<'a>(
    holders: impl Iterator<Item = &'a HolderDocument>,
    before: &ChapterDocument,
    after: &ChapterDocument,
) -> u64 {
    let has = holders.filter(|holder| holder.in_reach).filter_map(|holder| holder.messages);
    before.messages.saturating_sub(has.fold(after.finished, u64::max))
}

/// The backlog of each topic at the member with this index.
pub(super) fn of_node(
    members: &[Member],
    index: usize,
    before: &Reading,
    after: &Reading,
) -> BTreeMap<String, Backlog> {
    let zone = &members[index].producer.topology_zone;
    let in_other_zones = members.iter().filter(|it| it.producer.topology_zone != *zone);
    let in_other_zones = Vec::from_iter(in_other_zones.map(|member| &member.node));
    let earlier = BTreeMap::from_iter(
        before.topics().map(|it| (&it.topic_name, before.outside_chapters(it))),
    );
    let backlog = |topic: &TopicStats| {
        let name = &topic.topic_name;
        let mut backlog = Backlog { messages: unfinished(topic), ..Backlog::default() };
        if topic.replication.as_ref().is_none_or(|it| it.replicas < 2) {
            return backlog;
        }
        backlog.unreplicated =
            after.outside_chapters(topic).min(earlier.get(name).copied().unwrap_or(0));
        for chapter in after.chapters(name) {
            let is_same = |it: &&ChapterDocument| {
                (&it.writer, it.epoch, it.number)
                    == (&chapter.writer, chapter.epoch, chapter.number)
            };
            let Some(then) = before.chapters(name).iter().find(is_same) else { continue };
            let unreplicated = missing_at(chapter.holders.iter(), then, chapter);
            backlog.unreplicated += unreplicated;
            if !zone.is_empty() && !in_other_zones.is_empty() {
                let elsewhere =
                    chapter.holders.iter().filter(|it| in_other_zones.contains(&&it.node));
                backlog.in_one_zone += missing_at(elsewhere, then, chapter) - unreplicated;
            }
        }
        backlog
    };
    after.topics().map(|topic| (topic.topic_name.clone(), backlog(topic))).collect()
}
