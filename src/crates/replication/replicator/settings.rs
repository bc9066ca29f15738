//! Cluster settings: the pauses, deletions and replication factors that an operator has requested
//! at one node, and that all nodes follow.
//!
//! The last writer wins. A node passes each new setting on to all other nodes, and sends all its
//! settings on each new stream, so that a node that was away catches up.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, Moment, TopicName};

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState};
use crate::events::Output;
use crate::frame::Payload;

/// Most settings that a node remembers. The oldest one goes first.
pub const SETTINGS_MAX: usize = 10_000;

/// What a setting is about.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Subject {
    /// The pause of a topic.
    Topic(TopicName),
    /// The pause of a channel. Its deletion ends the pause.
    Channel(TopicName, ChannelName),
    /// The deletion of a topic. It ends all earlier pauses.
    Deletion(TopicName),
}

impl Subject {
    /// The topic concerned.
    pub const fn topic(&self) -> &TopicName {
        let (Self::Topic(topic) | Self::Channel(topic, _) | Self::Deletion(topic)) = self;
        topic
    }

    /// The text that stands for it in frames and files, and tells it from its topic's other
    /// subjects.
    pub fn key(&self) -> &str {
        match self {
            Self::Topic(_) => "+pause",
            Self::Channel(_, channel) => channel,
            Self::Deletion(_) => "+deletion",
        }
    }

    /// The subject with this [`key`](Self::key).
    pub fn of(topic: TopicName, key: &str) -> Option<Self> {
        match key {
            "+pause" => Some(Self::Topic(topic)),
            "+deletion" => Some(Self::Deletion(topic)),
            channel => ChannelName::new(channel).ok().map(|name| Self::Channel(topic, name)),
        }
    }
}

/// A request of an operator at one node. Of two settings for one subject, the greater one wins.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Setting {
    /// Time of the request in milliseconds since 1970, but always later than that of the previous
    /// setting.
    pub at: u64,
    /// The node that got the request.
    pub node: NodeId,
    /// Whether it pauses its subject. For a deletion: whether another node has kept the topic.
    pub is_paused: bool,
}

/// The latest setting of each subject.
#[derive(Debug, Default)]
pub struct Settings {
    by_subject: BTreeMap<Subject, Setting>,
    by_age: BTreeSet<(Setting, Subject)>,
}

impl Settings {
    /// The latest setting of a subject.
    pub fn get(&self, subject: &Subject) -> Option<Setting> {
        self.by_subject.get(subject).copied()
    }

    /// All settings.
    pub fn iter(&self) -> impl Iterator<Item = (&Subject, &Setting)> {
        self.by_subject.iter()
    }

    /// When a topic was last deleted, in milliseconds since 1970; 0: never.
    pub fn deleted_at(&self, topic: &TopicName) -> u64 {
        self.get(&Subject::Deletion(topic.clone())).map_or(0, |setting| setting.at)
    }

    /// The same, but 0 if a node that delivers messages of the topic has kept it since.
    pub fn deleted_everywhere_at(&self, topic: &TopicName) -> u64 {
        let deletion = self.get(&Subject::Deletion(topic.clone()));
        deletion.filter(|setting| !setting.is_paused).map_or(0, |setting| setting.at)
    }

    /// Whether the latest setting pauses a topic or channel, and no deletion has followed.
    pub fn is_paused(&self, subject: &Subject) -> bool {
        self.get(subject).is_some_and(|it| it.is_paused && it.at > self.deleted_at(subject.topic()))
    }

    /// Returns whether the setting is new, and not older than all of a full list.
    fn insert(&mut self, subject: &Subject, setting: Setting) -> bool {
        let known = self.get(subject);
        if known >= Some(setting) {
            return false;
        }
        if let Some(known) = known {
            drop(self.by_age.take(&(known, subject.clone())));
        }
        self.by_subject.insert(subject.clone(), setting);
        self.by_age.insert((setting, subject.clone()));
        if self.by_age.len() > SETTINGS_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.by_subject.remove(&oldest);
        }
        self.by_subject.contains_key(subject)
    }
}

impl Replicator {
    /// The last pauses and deletions that this node knows.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Tells all nodes that the last deletion of a topic has not reached this node, which delivers
    /// messages of it. These must then fail over like any others. A later deletion wins again.
    pub fn keep_topic(&mut self, topic: &TopicName) {
        let subject = Subject::Deletion(topic.clone());
        if let Some(deletion) = self.settings.get(&subject) {
            self.apply_setting(&subject, Setting { is_paused: true, ..deletion }, None);
        }
    }

    /// Stores a setting and passes it on, unless a greater one is known.
    pub(super) fn apply_setting(
        &mut self,
        subject: &Subject,
        setting: Setting,
        from: Option<NodeId>,
    ) {
        if !self.settings.insert(subject, setting) {
            return;
        }
        let informed =
            self.streams.iter().filter(|(node, it)| it.knows_settings && Some(**node) != from);
        for node in Vec::from_iter(informed.map(|(&node, _)| node)) {
            self.send_setting(node, subject, setting);
        }
        self.outputs.push_back(Output::SettingChanged);
        if matches!(subject, Subject::Deletion(_)) && !setting.is_paused {
            self.outputs.push_back(Output::TopicDeleted(subject.topic().clone()));
        }
        if self.has_home(subject.topic()) {
            self.outputs.push_back(Output::PauseChanged(subject.topic().clone()));
        }
    }

    /// Sends all settings on new streams. Older builds would take them for a broken frame.
    pub(super) fn send_all_settings(&mut self) {
        let members = self.members.iter().flatten().filter(|(_, member)| member.speaks_version_3());
        let uninformed = members.filter(|(node, member)| {
            let stream = self.streams.get_mut(node).filter(|it| it.epoch == member.epoch);
            stream.is_some_and(|stream| !std::mem::replace(&mut stream.knows_settings, true))
        });
        for node in Vec::from_iter(uninformed.map(|(&node, _)| node)) {
            for (subject, setting) in self.settings.by_subject.clone() {
                self.send_setting(node, &subject, setting);
            }
        }
    }

    fn send_setting(&mut self, to: NodeId, subject: &Subject, setting: Setting) {
        let Setting { at, node, is_paused } = setting;
        // Each frame names a chapter. Here only its topic counts.
        let chapter = Chapter { topic: subject.topic().clone(), writer: node, epoch: 0, number: 0 };
        self.send(to, &chapter, Payload::Setting { at, node, subject: subject.key(), is_paused });
    }
}

/// Most replicas of a message. Each one costs a publisher a little more time.
pub const REPLICAS_MAX: u8 = 7;

/// Most topics with a replication factor. Each node remembers and passes on all of them.
pub const FACTOR_SETTINGS_MAX: usize = 10_000;

/// The replication factor that an operator has set for a topic. Every node follows the greater of
/// two such settings.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct FactorSetting {
    /// Time of the request in milliseconds since 1970, but always later than that of the previous
    /// setting.
    pub at: u64,
    /// The node that got the request.
    pub node: NodeId,
    /// Number of nodes that should have each message; 0: as the flags say.
    pub factor: u8,
}

impl Replicator {
    /// The last replication factor for a topic.
    pub fn factor_setting(&self, topic: &str) -> Option<FactorSetting> {
        self.factor_settings.get(topic).copied()
    }

    /// All replication factors, by topic.
    pub fn factor_settings(&self) -> impl Iterator<Item = (&TopicName, &FactorSetting)> {
        self.factor_settings.iter()
    }

    /// Takes a replication factor and passes it on, unless a greater one is known or there are too
    /// many.
    pub(super) fn apply_factor_setting(
        &mut self,
        now: Moment,
        topic: &TopicName,
        factor_setting: FactorSetting,
        from: Option<NodeId>,
    ) {
        let known = self.factor_settings.get(topic);
        let is_refused = match known {
            Some(known) => *known >= factor_setting,
            None => self.factor_settings.len() >= FACTOR_SETTINGS_MAX,
        };
        if is_refused {
            return;
        }
        self.factor_settings.insert(topic.clone(), factor_setting);
        let others = self.streams.keys().copied().filter(|&node| Some(node) != from);
        for node in Vec::from_iter(others) {
            self.send_factor_setting(node, topic, factor_setting);
        }
        self.outputs.push_back(Output::FactorChanged {
            topic: topic.clone(),
            factor: factor_setting.factor,
        });
        // The new factor applies to existing chapters too.
        let of_topic = self.replicas.iter_mut().filter(|(chapter, _)| chapter.topic == *topic);
        for (chapter, replica) in of_topic {
            replica.ask_soon(now);
            self.active.insert(chapter);
        }
    }

    /// Sends all replication factors to a node that may have been away.
    pub(super) fn send_all_factor_settings(&mut self, to: NodeId) {
        let factor_settings = self
            .factor_settings
            .iter()
            .map(|(topic, factor_setting)| (topic.clone(), *factor_setting));
        for (topic, factor_setting) in Vec::from_iter(factor_settings) {
            self.send_factor_setting(to, &topic, factor_setting);
        }
    }

    fn send_factor_setting(
        &mut self,
        to: NodeId,
        topic: &TopicName,
        factor_setting: FactorSetting,
    ) {
        let FactorSetting { at, node, factor } = factor_setting;
        // Each frame names a chapter. Here only its topic counts.
        let chapter = Chapter { topic: topic.clone(), writer: node, epoch: 0, number: 0 };
        self.send(to, &chapter, Payload::FactorSetting { at, node, factor });
    }

    /// Gives the factor of a flag or a policy to the chapters of a topic whose primary is this
    /// node, if theirs is lower. A factor setting holds for them anyway.
    pub fn raise_factor(&mut self, now: Moment, topic: &TopicName, factor: u8) {
        if self.factor_setting(topic).is_some_and(|setting| setting.factor > 0) {
            return;
        }
        let lower = self.chapters_of(topic).filter(|(_, replica)| {
            replica.role() == Role::Primary && replica.state().factor < factor
        });
        for chapter in Vec::from_iter(lower.map(|(chapter, _)| chapter.clone())) {
            self.active.insert(&chapter);
            self.apply_updates(
                now,
                &chapter,
                &ChapterState { factor, ..ChapterState::default() },
                None,
            );
        }
    }

    /// Number of nodes that should have a chapter.
    pub(super) fn factor_of(&self, chapter: &Chapter, replica: &Replica) -> usize {
        let factor_setting = self
            .factor_settings
            .get(&chapter.topic)
            .filter(|factor_setting| factor_setting.factor > 0);
        usize::from(
            factor_setting.map_or(replica.state().factor, |factor_setting| factor_setting.factor),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(number: usize) -> TopicName {
        TopicName::new(format!("t{number}")).unwrap()
    }

    fn setting(at: u64, is_paused: bool) -> Setting {
        Setting { at, node: NodeId(1), is_paused }
    }

    #[test]
    fn the_later_setting_wins_and_a_deletion_ends_earlier_pauses() {
        let mut settings = Settings::default();
        let channel = Subject::of(topic(0), "c").unwrap();
        assert!(
            settings.insert(&channel, setting(5, true))
                && !settings.insert(&channel, setting(4, false))
        );
        assert!(settings.is_paused(&channel) && !settings.is_paused(&Subject::Topic(topic(0))));
        settings.insert(&Subject::Deletion(topic(0)), setting(6, false));
        assert!(!settings.is_paused(&channel));
        settings.insert(&channel, setting(7, true));
        assert!(settings.is_paused(&channel));
    }

    #[test]
    fn the_oldest_setting_is_evicted_from_a_full_list() {
        let mut settings = Settings::default();
        for number in 0..=SETTINGS_MAX {
            assert!(
                settings.insert(&Subject::Topic(topic(number)), setting(number as u64 + 1, true))
            );
        }
        assert_eq!(settings.iter().count(), SETTINGS_MAX);
        assert!(
            !settings.insert(&Subject::Topic(topic(0)), setting(1, true)),
            "or it would circle"
        );
    }
}
