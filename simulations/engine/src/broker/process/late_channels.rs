//! What a process does for the channels that it has missed or lost.

use grapevine_broker::{Hold, LateChannel, Now};
use grapevine_gossip::MissedChannel;
use grapevine_protocol::ChannelName;

use super::{NoLog, Process};
use crate::broker::names;

impl Process {
    /// Gives a topic these channels with their earlier messages, and saves it durably. Returns the
    /// new ones.
    pub(crate) fn add_late_channels(
        &mut self,
        topic: u32,
        missed: &[MissedChannel],
        now: Now,
    ) -> Vec<u32> {
        let Some(hosted) = self.topics.get_mut(&topic) else { return Vec::new() };
        let late = Vec::from_iter(missed.iter().map(|it| {
            let name = ChannelName::new(it.channel()).expect("gossip has only valid names");
            LateChannel::new(name, it.created_at()).lacking_before(it.lacks_before())
        }));
        let created = hosted.stored.with(|core, wakes| core.add_late_channels(&late, now, wakes));
        hosted.is_saved = hosted.stored.save(now, &NoLog);
        hosted.is_saved &= hosted.stored.sync_all(&NoLog).is_ok();
        created.iter().filter_map(|name| names::channel_number(name)).collect()
    }

    /// Creates channels together, so that each gets the topic's backlog. Returns the new ones.
    pub(crate) fn create_channels(&mut self, topic: u32, channels: &[u32], now: Now) -> Vec<u32> {
        let Some(hosted) = self.topics.get_mut(&topic) else { return Vec::new() };
        let wanted = Vec::from_iter(channels.iter().copied().map(names::channel));
        let created = hosted.stored.with(|core, wakes| core.create_channels(&wanted, now, wakes));
        hosted.is_saved = hosted.stored.save(now, &NoLog);
        created.iter().filter_map(|name| names::channel_number(name)).collect()
    }

    /// The wall time before which a new channel lacks the messages.
    pub(crate) fn lacks_before(&self, topic: u32, channel: u32, now: Now) -> Option<i64> {
        self.topic(topic)?.lock().lacks_before(&names::channel(channel), now)
    }

    pub(crate) fn hold(&self) -> &Hold {
        &self.settings.hold
    }

    /// The bytes of finished messages that only the hold keeps.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.topics.values().map(|hosted| hosted.stored.held_bytes()).sum()
    }
}
