//! Creating, pausing, emptying and deleting the channels of a topic.

use grapevine_protocol::ChannelName;
use grapevine_storage::Disk;

use crate::{Channel, Deleted, Now, Topic, Wakes};

impl<D: Disk> Topic<D> {
    /// Lets tests inspect a channel.
    #[cfg(test)]
    pub(crate) fn channel_named(&self, name: &str) -> &Channel {
        &self.channels[name]
    }

    /// Whether the channel exists.
    pub fn has_channel(&self, channel: &str) -> bool {
        self.channels.contains_key(channel)
    }

    /// The channels' names, in order.
    pub fn channel_names(&self) -> impl Iterator<Item = &ChannelName> {
        self.channels.keys()
    }

    /// The names of the durable channels that have consumers.
    pub fn consumed_channels(&self) -> impl Iterator<Item = &ChannelName> {
        let consumed = self.channels.iter().filter(|(_, channel)| channel.consumers().len() > 0);
        consumed.map(|(name, _)| name).filter(|name| !name.is_ephemeral())
    }

    /// Creates a channel. Returns `false` if it already exists or the topic is exiting.
    ///
    /// The first channel gets the topic's backlog. Later ones get what is released from now on.
    pub fn create_channel(&mut self, channel: &ChannelName, now: Now, wakes: &mut Wakes) -> bool {
        !self.create_channels([channel], now, wakes).is_empty()
    }

    /// Creates channels together, so that each gets the topic's backlog. Returns the new ones.
    pub fn create_channels<'a>(
        &mut self,
        channels: impl IntoIterator<Item = &'a ChannelName>,
        now: Now,
        wakes: &mut Wakes,
    ) -> Vec<ChannelName> {
        let mut created = Vec::new();
        for channel in channels {
            if !self.is_exiting && !self.has_channel(channel) {
                self.insert_channel(channel, now);
                created.push(channel.clone());
            }
        }
        if !created.is_empty() {
            self.release_all(now, wakes);
        }
        created
    }

    /// Adds a channel without releasing the backlog to it.
    pub(crate) fn insert_channel(&mut self, name: &ChannelName, now: Now) {
        let mut created = Channel::new(self.logs.own.high_watermark, &self.settings, now);
        created.set_began_at(self.logs.own.high_watermark);
        let has_released = self.logs.iter().any(|(_, log)| log.high_watermark.seq > 0)
            || !self.chapters.all_inactive().is_empty();
        created.set_lacks_before(has_released.then_some(i64::MAX));
        let rules = self.limits.apply_to_channel(&self.name, name);
        created.set_rules(rules, &self.settings, self.chapters.is_any_awaited());
        if self.is_exporting() && !name.is_ephemeral() {
            created.set_suspended(true, &mut Wakes::default());
        }
        self.channels.insert(name.clone(), created);
        self.unsaved.topic_changed();
        if !name.is_ephemeral() {
            self.unsaved.channel_created(name.clone());
            self.list_channel(name);
        }
    }

    /// Deletes a channel with all its messages. Returns `None` if there is no such channel.
    pub fn delete_channel(&mut self, channel: &str) -> Option<Deleted> {
        let (name, channel) = self.channels.remove_entry(channel)?;
        self.unsaved.topic_changed();
        if !name.is_ephemeral() {
            self.unlist_channel(&name);
            self.unsaved.channel_deleted(name);
        }
        Some(Deleted { consumers: channel.consumers().signals().cloned().collect() })
    }

    /// Whether a channel is paused; `None` if there is no such channel.
    pub fn is_channel_paused(&self, channel: &str) -> Option<bool> {
        self.channels.get(channel).map(Channel::is_paused)
    }

    /// Pauses or resumes a channel's deliveries. Returns `false` if there is no such channel.
    pub fn set_channel_paused(
        &mut self,
        channel: &str,
        is_paused: bool,
        wakes: &mut Wakes,
    ) -> bool {
        self.channels.get_mut(channel).map(|channel| channel.set_paused(is_paused, wakes)).is_some()
    }

    /// Drops all unfinished messages of a channel. Returns `false` if there is no such channel.
    pub fn empty_channel(&mut self, channel: &str, wakes: &mut Wakes) -> bool {
        let Some(found) = self.channels.get_mut(channel) else {
            return false;
        };
        found.empty(wakes);
        self.finish_inactive(channel);
        true
    }
}
