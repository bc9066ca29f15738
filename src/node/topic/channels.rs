//! Decides which channels get a chapter.
//!
//! What is published during a pause belongs to the channels that exist at its end. So a chapter of
//! a paused topic begins without lasting channels, like one of a topic that has none.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_protocol::ChannelName;
use grapevine_storage::Ranges;

use super::Topic;
use super::chapters::has_lasting_channel;

impl Topic {
    /// Pauses or resumes the topic's own log and its chapters.
    pub(super) fn set_all_paused(self: &Arc<Self>, is_paused: bool) {
        let mut written = self.chapters.written.lock();
        if self.core.lock().is_paused() != is_paused {
            self.end_written(&mut written);
        }
        self.with(|core, now, wakes| core.set_paused(is_paused, now, wakes));
        let channels = self.channel_names();
        self.on_chapters(|core, now, wakes| {
            if core.is_paused() && !is_paused && !has_lasting_channel(core) {
                for channel in &channels {
                    core.create_channel(channel, now, wakes);
                }
            }
            core.set_paused(is_paused, now, wakes);
        });
        self.tell_channels();
        drop(written);
        self.chapters.served().iter().for_each(|served| self.add_consumers(served));
    }

    /// The channels that new chapters are for.
    pub(super) fn channels_for_copies(&self) -> BTreeSet<ChannelName> {
        let core = self.core.lock();
        core.channel_names().filter(|it| !it.is_ephemeral() && !core.is_paused()).cloned().collect()
    }

    /// Handles a new channel. An ephemeral channel gets later messages of the current chapter. A
    /// lasting channel begins with the next chapter. The first one also gets what no ephemeral
    /// channel has had.
    pub(super) fn channel_came(self: &Arc<Self>, channel: &ChannelName) {
        let mut written = self.chapters.written.lock();
        match (&*written, channel.is_ephemeral()) {
            (Some(served), true) => {
                let served = Arc::clone(served);
                self.with_core(&served.core, self.now(), |core, now, wakes| {
                    core.create_channel(channel, now, wakes);
                });
            }
            (Some(_), false) => self.end_written(&mut written),
            (None, _) => {}
        }
        drop(written);
        if !channel.is_ephemeral() {
            self.on_chapters(|core, now, wakes| {
                if !has_lasting_channel(core) && !core.is_paused() {
                    core.create_channel(channel, now, wakes);
                }
            });
        }
        for served in self.chapters.served().iter().filter(|_| channel.is_ephemeral()) {
            self.give_to_ephemeral(served);
        }
        self.tell_channels();
    }

    /// Handles a deleted channel: all messages of the chapters count as finished for it.
    pub(super) fn channel_went(self: &Arc<Self>, channel: &str, is_ephemeral: bool) {
        if !is_ephemeral {
            self.end_chapter(None);
        }
        let now = self.now();
        for served in self.chapters.served().iter() {
            if served.core.lock().delete_channel(channel).is_some()
                && let Ok(channel) = ChannelName::new(channel)
                && !is_ephemeral
            {
                let done = Ranges::all();
                self.registry.replication.finished(now.mono, &served.chapter, &channel, &done);
            }
        }
        self.tell_channels();
    }

    /// Tells the core which channels there are. A chapter that began without one waits for them.
    pub(crate) fn tell_channels(&self) {
        let lasting = self.channels_for_copies();
        self.registry.replication.set_channels(self.now().mono, &self.name, lasting);
    }
}
