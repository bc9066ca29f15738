//! A topic with a home is one queue, so its pauses hold at whichever node delivers it.

use grapevine_protocol::TopicName;
use grapevine_replication::Subject;

use crate::{Executor, Host};

impl<H: Host> Executor<'_, H> {
    /// Pauses or resumes a topic and its channels, as the latest request at any node says.
    pub(crate) fn follow_pauses(self, name: &TopicName) {
        let Some(topic) = self.host().topic(name) else { return };
        self.change(&topic, |core, now, wakes| {
            let stats = core.stats(now, &|channel| !channel.is_ephemeral());
            if self.must_switch(&Subject::Topic(name.clone()), stats.is_paused) {
                core.set_paused(!stats.is_paused, now, wakes);
            }
            for channel in stats.channels {
                let queue = Subject::Channel(name.clone(), channel.name.clone());
                if self.must_switch(&queue, channel.is_paused) {
                    core.set_channel_paused(&channel.name, !channel.is_paused, wakes);
                }
            }
        });
    }

    /// Whether the latest request differs from a queue's state here. A pause from before the topic
    /// had a home may be unknown to the other nodes, and becomes such a request.
    fn must_switch(self, queue: &Subject, is_paused: bool) -> bool {
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        if settings.get(queue).is_some() {
            return settings.is_paused(queue) != is_paused;
        }
        drop(replicator);
        if is_paused {
            self.change_setting(queue, true);
        }
        false
    }
}
