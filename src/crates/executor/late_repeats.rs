//! Finishes a message that comes late, if its publisher has retried it and the home has stored
//! that.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_broker::{LateRepeat, Retries, Retry};
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Chapter, Input, StoredRecord};
use grapevine_storage::{ChapterName, Ranges};

use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Call this before a home delivers again, when all late messages are there.
    pub(crate) fn finish_late_repeats(self, topic: &Arc<H::Topic>) {
        mutant!(DeliversLateRepeats, return);
        let mut core = topic.stored().lock();
        let found = core.take_late_repeats();
        if found.is_empty() {
            return;
        }
        let channels = core.channels_with_retries().to_vec();
        drop(core);
        let mut by_chapter = BTreeMap::<_, Vec<_>>::new();
        let is_safe = |repeat: &&LateRepeat| self.is_retry_safe(topic.name(), repeat.stored);
        for repeat in found.iter().flat_map(|of_key| of_key.iter().rev().take_while(is_safe)) {
            let (name, seq) = repeat.late;
            by_chapter.entry(name).or_default().push((seq, seq + 1));
        }
        for (name, mut seqs) in by_chapter {
            seqs.sort_unstable();
            sometimes!("late_repeat_finished");
            let chapter = &Chapter::of(topic.name(), name);
            let done = &Ranges::from_iter(seqs);
            let mut listed =
                self.host().replicator().finished(chapter).cloned().unwrap_or_default();
            listed.retain(|channel, _| channels.contains(channel));
            for (channel, finished) in &mut listed {
                finished.clone_from(done);
                self.submit(Input::Finished { chapter, channel, done });
            }
            self.apply_updates(chapter, &listed);
            self.change(topic, |core, _, _| core.exclude_from_replays(name, done));
        }
    }

    /// Gives the next home the retries that this node has stored as the home.
    pub(crate) fn pass_retries_on(self, name: &TopicName, retries: &Retries) {
        let records = Vec::from_iter(retries.records.iter().map(|retry| {
            let Retry { id, message_id, wall, key, last_other, stored } = *retry;
            let is_safe = stored.is_some_and(|stored| self.is_retry_safe(name, stored));
            StoredRecord { id, message_id, wall, key, last_other, is_safe }
        }));
        self.host().replicator().send_retries(name, &retries.channels, &records);
        self.host().wake_driver();
    }

    /// Takes the retries of the last home.
    pub(crate) fn inherit_retries(
        self,
        name: &TopicName,
        channels: &[ChannelName],
        records: &[StoredRecord],
    ) {
        let newest = records.iter().map(|record| record.wall).max();
        let Some(topic) = newest.and_then(|wall| self.topic_for_ids(name, wall)) else { return };
        sometimes!("retries_inherited");
        let records = Vec::from_iter(records.iter().map(|record| {
            let StoredRecord { id, message_id, wall, key, last_other, is_safe } = *record;
            // The last home has checked the replicas, so no chapter is left to check.
            Retry { id, message_id, wall, key, last_other, stored: is_safe.then_some((None, 0)) }
        }));
        self.host().create_known_channels(&topic);
        topic.stored().lock().inherit_retries(&Retries { channels: channels.to_vec(), records });
    }

    /// Whether the stored message is as safe as an `OK` promises. The late one may have got an
    /// `OK`.
    fn is_retry_safe(self, topic: &TopicName, stored: (Option<ChapterName>, u64)) -> bool {
        let (Some(name), seq) = stored else { return true };
        let min = usize::from(self.host().replica_target(topic).min);
        self.host().replicator().is_durable(&Chapter::of(topic, name), seq..seq + 1, min)
    }
}
