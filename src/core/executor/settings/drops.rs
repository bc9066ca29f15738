//! Empties and deletes the queues of this node when the cluster has asked for it.
//!
//! A node that learns of the request at once does what nsqd's routes do. One that was away drops
//! only the messages from before the request, and keeps a deleted queue that is in use again.

use std::io;
use std::sync::Arc;

use grapevine_broker::{ChannelStats, Now, Topic, Wakes};
use grapevine_hooks::sometimes;
use grapevine_protocol::ChannelName;
use grapevine_replication::{Aspect, Chapter, Entry, Queue};
use grapevine_storage::{Disk, Reader};
use tracing::{info, warn};

use super::cutoff::Cutoff;
use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    pub(super) fn follow_emptying(self, queue: &Queue, cutoff: Cutoff) {
        self.drop_in_replicas(queue, Aspect::Emptying, cutoff);
        let Some(topic) = self.host().topic_after_creation(queue.topic()) else { return };
        self.drop_messages(&topic, queue, |core, now, wakes| match queue.channel() {
            Some(channel) => empty_channel(core, channel, cutoff, now, wakes),
            None => empty_backlog(core, cutoff, now),
        });
        self.drop_in_demoted(queue, Aspect::Emptying, cutoff);
        if queue.channel().is_none() {
            self.ids_cleared(&topic, cutoff);
        }
        self.save_topic(&topic);
    }

    pub(super) fn follow_deletion(self, queue: &Queue, cutoff: Cutoff) {
        // The channel could be kept for messages that the topic's deletion drops. That would count
        // as a new creation, and keep the topic.
        if self.is_topic_deleted_later(queue) {
            return self.forget_if_deleted(queue);
        }
        self.drop_in_replicas(queue, Aspect::Deletion, cutoff);
        if let Some(topic) = self.host().topic_after_creation(queue.topic()) {
            self.delete_queue(&topic, queue, cutoff);
        }
        self.forget_if_deleted(queue);
    }

    /// Looks at the replicas once more, after the topic has dropped its messages. The delivery of a
    /// chapter may have ended between the two, so that each has left it to the other.
    fn drop_in_demoted(self, queue: &Queue, aspect: Aspect, cutoff: Cutoff) {
        self.drop_in_replicas(queue, aspect, cutoff.only_older());
    }

    fn is_topic_deleted_later(self, queue: &Queue) -> bool {
        let replicator = self.host().replicator();
        let at =
            |of: &Queue| replicator.settings().get(&of.subject(Aspect::Deletion)).map(Entry::at);
        at(&queue.whole_topic()) > at(queue)
    }

    /// Drops the name of a queue that the cluster has deleted. Call this now and then for the names
    /// that this node shows for absent members, because those may have missed the deletion.
    pub fn forget_if_deleted(self, queue: &Queue) {
        if self.host().replicator().settings().is_deleted(queue) {
            self.host().forget_name(queue);
        }
    }

    fn delete_queue(self, topic: &Arc<H::Topic>, queue: &Queue, cutoff: Cutoff) {
        let mut channels = Vec::from_iter(topic.stored().lock().channel_names().cloned());
        channels.retain(|channel| queue.contains(&queue.with_channel(channel)));
        self.drop_messages(topic, queue, |core, now, wakes| {
            if queue.channel().is_none() {
                empty_backlog(core, cutoff, now)?;
                core.end_retention_before(cutoff.wall(), now)?;
            }
            channels.iter().try_for_each(|it| empty_channel(core, it, cutoff, now, wakes))
        });
        self.drop_in_demoted(queue, Aspect::Deletion, cutoff);
        // A request to create a channel may have overtaken the deletion.
        let is_created = |channel: &ChannelName| {
            self.host().replicator().settings().is_created(&queue.with_channel(channel))
        };
        if cutoff.covers_all() && queue.channel().is_none() && !channels.iter().any(is_created) {
            return self.host().delete_topic(topic);
        }
        for channel in &channels {
            let deleted = self.change(topic, |core, now, wakes| {
                if is_created(channel)
                    || !cutoff.covers_all() && self.needs_channel(core, queue, channel, now)
                {
                    self.keep(core, &queue.with_channel(channel), wakes);
                    return None;
                }
                core.delete_channel(channel)
            });
            if let Some(deleted) = deleted {
                self.host().channel_deleted(topic, channel, deleted);
            }
        }
        if queue.channel().is_none() {
            // The topic exits under the lock of the decision, so that no publish comes in between.
            let is_kept = self.change(topic, |core, now, wakes| {
                let is_kept = self.needs_topic(core, queue, now);
                if is_kept {
                    self.keep(core, queue, wakes);
                } else {
                    drop(core.exit());
                }
                is_kept
            });
            if !is_kept {
                return self.host().delete_topic(topic);
            }
            self.ids_cleared(topic, cutoff);
        }
        self.save_topic(topic);
    }

    /// Whether a channel would exist again by now, if this node had followed the deletion of
    /// `queue` at once. Its newer messages would be the topic's backlog then, unless other channels
    /// had got them.
    fn needs_channel(
        self,
        core: &mut Topic<DiskOf<H>>,
        queue: &Queue,
        channel: &ChannelName,
        now: Now,
    ) -> bool {
        let Some(stats) = core.stats(now, &|name| name == channel).channels.pop() else {
            return false;
        };
        let is_alone = queue.channel().is_none()
            || core.channel_names().all(|name| name == channel || name.is_ephemeral());
        let replicator = self.host().replicator();
        let is_in_replicas = replicator.chapter_names(queue.topic()).iter().any(|chapter| {
            self.is_responsible_for(&replicator, chapter)
                && !replicator.is_finished(chapter)
                && replicator.has_messages_for(chapter, &Reader::Channel(channel.clone()))
        });
        !replicator.settings().is_deleted(&queue.with_channel(channel))
            || !stats.consumers.is_empty()
            || is_alone && (stats.unfinished() > 0 || is_in_replicas)
    }

    /// Whether a topic would exist again by now, if this node had followed its deletion at once.
    /// Its channels are deleted already.
    fn needs_topic(self, core: &mut Topic<DiskOf<H>>, queue: &Queue, now: Now) -> bool {
        let stats = core.stats(now, &|_| true);
        let replicator = self.host().replicator();
        let has_messages = |chapter: &Chapter| {
            core.chapter(chapter.name()).is_none()
                && self.is_responsible_for(&replicator, chapter)
                && !replicator.is_finished(chapter)
        };
        !replicator.settings().is_deleted(queue)
            || !stats.channels.is_empty()
            || stats.depth > 0
            || replicator.chapter_names(queue.topic()).iter().any(has_messages)
    }

    /// Keeps the ids away that a topic has forgotten at the cluster's request.
    fn ids_cleared(self, topic: &H::Topic, cutoff: Cutoff) {
        self.refuse_cleared_ids(topic);
        if cutoff.covers_all() {
            // Only a prompt node may do this. Later, it would cost all nodes newer ids.
            return self.topic_emptied(topic.name());
        }
        let chapters = self.host().replicator().chapter_names(topic.name());
        for chapter in &chapters {
            let is_compacted = self.is_compacted(chapter);
            if let Some(Place::Replica(replica)) = self.places().get(chapter)
                && let Ok(first) = replica.with_log(|log| cutoff.end_in(log, is_compacted))
            {
                self.note_replicated_ids(chapter, first);
            }
        }
    }

    fn keep(self, core: &mut Topic<DiskOf<H>>, queue: &Queue, wakes: &mut Wakes) {
        sometimes!("deleted_queue_kept");
        info!(%queue, "the cluster has deleted this queue, but it is in use again");
        self.note_existing(queue);
        self.end_pause(core, queue, wakes);
    }

    /// Runs `work`, and logs how many messages of the queue that has dropped.
    fn drop_messages(
        self,
        topic: &Arc<H::Topic>,
        queue: &Queue,
        work: impl FnOnce(&mut Topic<DiskOf<H>>, Now, &mut Wakes) -> io::Result<()>,
    ) {
        let dropped = self.change(topic, |core, now, wakes| {
            let before = unfinished(core, queue, now);
            work(core, now, wakes).map(|()| before.saturating_sub(unfinished(core, queue, now)))
        });
        let (topic, channel) = (queue.topic(), queue.channel().map(ChannelName::as_str));
        match dropped {
            Ok(0) => {}
            Ok(messages) => {
                info!(%topic, channel, messages, "unfinished messages dropped on request");
            }
            Err(error) => warn!(%topic, channel, %error, "cannot drop the messages of a queue"),
        }
    }
}

fn empty_channel<D: Disk>(
    core: &mut Topic<D>,
    channel: &ChannelName,
    cutoff: Cutoff,
    now: Now,
    wakes: &mut Wakes,
) -> io::Result<()> {
    if cutoff.covers_all() {
        core.empty_channel(channel, wakes);
        return Ok(());
    }
    sometimes!("channel_emptied_late");
    core.drop_older_in_channel(channel, cutoff.wall(), now, wakes)
}

fn empty_backlog<D: Disk>(core: &mut Topic<D>, cutoff: Cutoff, now: Now) -> io::Result<()> {
    if cutoff.covers_all() {
        core.empty();
        return Ok(());
    }
    core.forget_ids_before(cutoff.wall(), now)?;
    core.drop_older_in_backlog(cutoff.wall(), now)
}

/// The unfinished messages of a channel, or of a topic and all its channels.
fn unfinished<D: Disk>(core: &mut Topic<D>, queue: &Queue, now: Now) -> u64 {
    let stats = core.stats(now, &|name| queue.channel().is_none_or(|channel| channel == name));
    let backlog = if queue.channel().is_none() { stats.depth } else { 0 };
    backlog + stats.channels.iter().map(ChannelStats::unfinished).sum::<u64>()
}
