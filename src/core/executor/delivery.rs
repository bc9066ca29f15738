//! Starts the delivery of a chapter when this node becomes its primary, and ends it when the
//! chapter is forgotten.
//!
//! Replicas protect what is unfinished or retained. The primary's log may stay after all other
//! nodes have forgotten the chapter, because an ephemeral or a late channel still reads it.

use std::io;
use std::sync::Arc;

use grapevine_broker::{KnownChapter, ReplicaLog, Role, Topic};
use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::TopicName;
use grapevine_replication::{
    Aspect, Chapter, ChapterState, Entry, Input, PauseScope, Queue, Report, Value,
};
use grapevine_storage::{
    CHAPTER_STATE_FILE, Disk as _, Finished, PROGRESS_FILE, Position, Ranges, Reader,
};
use tracing::{error, info, warn};

use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

const NS_PER_MS: i64 = 1_000_000;

/// A chapter whose topic was deleted after its last message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Deleted {
    /// It is not delivered. Its log ends here.
    Withheld(Position),
    /// An operator has asked for it.
    Wanted,
}

impl<H: Host> Executor<'_, H> {
    /// Fails over the chapters whose primary is `node`, which never returns. Also delivers the
    /// withheld chapters of deleted topics: those that `node` wrote, or all if it is this node.
    /// Returns the number of chapters of both kinds.
    pub fn fail_over_from(self, node: NodeId) -> usize {
        let me = self.state().me();
        let is_affected =
            |report: &&Report| report.term.primary == node || (node == me && report.is_stale);
        let count = self.host().replicator().report().iter().filter(is_affected).count();
        self.submit(Input::Dead(node));
        let mut wanted = Vec::new();
        for (chapter, deleted) in self.state().deleted().lock().iter_mut() {
            if node == me || node == chapter.writer {
                *deleted = Deleted::Wanted;
                wanted.push(chapter.clone());
            }
        }
        for chapter in wanted.iter() {
            self.submit(Input::RetryDelivery(chapter));
        }
        count + wanted.len()
    }

    /// Forgets a node that never comes back. Returns the number of chapters whose primary it is
    /// known to have been.
    pub fn forget_node(self, node: NodeId) -> usize {
        let reports = self.host().replicator().report();
        self.submit(Input::Forget(node));
        reports.iter().filter(|report| report.term.primary == node).count()
    }

    /// Starts to deliver a chapter to consumers, or reports that this has failed.
    pub(crate) fn start_delivery(self, chapter: &Chapter, known: KnownChapter) {
        // This comes first. A deletion that removes the topic later must not find it made anew.
        let topic = self.host().topic(&chapter.topic);
        let is_all_dropped = self.drop_before_delivery(chapter);
        if is_all_dropped {
            return self.answer(Input::DeliveryFailed(chapter));
        }

        let delivered = self.is_withheld(chapter).and_then(|is_withheld| {
            if is_withheld {
                Ok(false)
            } else {
                self.deliver(chapter, topic.clone(), known).map(|()| true)
            }
        });
        match &delivered {
            Ok(true) => drop(self.state().deleted().lock().remove(chapter)),
            Ok(false) => {}
            // Its topic was deleted meanwhile.
            Err(_) if topic.is_some_and(|it| it.stored().lock().is_exiting()) => {}
            Err(error) => {
                error!(%chapter, %error, "cannot fail over to a replica; trying again later")
            }
        }
        if !matches!(delivered, Ok(true)) {
            self.answer(Input::DeliveryFailed(chapter));
        }
    }

    /// Whether this node lacks the topic, and it was deleted after the chapter's last message.
    /// Nothing is removed for that: a deletion is about one node. So it has not reached a primary
    /// that hands the chapter over.
    fn is_withheld(self, chapter: &Chapter) -> io::Result<bool> {
        let deleted = self.state().deleted();
        let topic = &chapter.topic;
        let deleted_at =
            self.host().replicator().settings().unopposed_deletion(topic).map(Entry::at);
        let Some(deleted_at) = deleted_at.filter(|_| self.host().topic(topic).is_none()) else {
            return Ok(false);
        };
        if self.host().replicator().was_handed_over(chapter) {
            return Ok(false);
        }
        let Place::Replica(replica) = self.place(chapter)? else { return Ok(false) };
        match deleted.lock().get(chapter) {
            Some(Deleted::Wanted) => return Ok(false),
            Some(Deleted::Withheld(end)) if *end == replica.end() => return Ok(true),
            Some(Deleted::Withheld(_)) | None => {}
        }
        if u64::try_from(replica.last_published()? / NS_PER_MS).is_ok_and(|last| last >= deleted_at)
        {
            return Ok(false);
        }
        deleted.lock().insert(chapter.clone(), Deleted::Withheld(replica.end()));
        let writer = chapter.writer;
        warn!(%topic, %writer, "messages of a deleted topic are held back (GET /replicas)");
        Ok(true)
    }

    /// Attaches a chapter to its `topic`, which is created if this node lacks it.
    fn deliver(
        self,
        chapter: &Chapter,
        topic: Option<Arc<H::Topic>>,
        mut known: KnownChapter,
    ) -> io::Result<()> {
        let begin = |new: &_| self.begin_topic(new, PauseScope::AnyNode);
        let topic = topic.map_or_else(|| self.host().create_topic(&chapter.topic, begin), Ok)?;
        let mut earlier = self.host().replicator().expected_with(chapter);
        mutant!(FailoverIgnoresChapterOrder, earlier.clear());
        self.await_chapters(&topic, &earlier);

        // This node may have delivered the chapter before, and finished more since the output.
        self.close(chapter)?;
        if let Some(finished) = self.host().replicator().finished(chapter) {
            known.channels.clone_from(finished);
        }
        if self.host().replicator().may_be_replayed_elsewhere(chapter) {
            topic.stored().lock().forget_replayed_positions(chapter.name(), &known);
        }

        let is_retained = known.channels.contains_key(&Reader::Retention);
        if topic.stored().takes_lack_of_channels() || known.lacks_channels() || is_retained {
            // New messages must not get only those channels that this chapter happens to create.
            // And a replay needs a channel that has finished the chapter.
            self.host().create_known_channels(&topic);
        }
        let finished_before = known.channels.clone();
        let messages = self.attach(chapter, &topic, known)?;
        self.apply_finished_since(chapter, &finished_before);

        let factor = self.host().replica_target(&chapter.topic).factor;
        self.host().replicator().raise_factor(self.host().now().mono, &chapter.topic, factor);
        self.keep_delivered_topic(&chapter.topic);
        if chapter.writer != self.state().me() && messages > 0 {
            let topic = &chapter.topic;
            let writer = chapter.writer;
            info!(%topic, %writer, messages, "failover: serving the messages of another node");
            self.host().messages_arrived(topic);
        }
        Ok(())
    }

    /// Drops the records that were finished while their chapter was being attached. An emptying on
    /// another thread finishes them in the replicator, and does not find them in the topic yet.
    fn apply_finished_since(self, chapter: &Chapter, before: &Finished) {
        let mut since = self.host().replicator().finished(chapter).cloned().unwrap_or_default();
        since.retain(|reader, done| {
            *done = before.get(reader).map_or_else(Ranges::new, |it| done.without(it));
            !done.is_empty()
        });
        if !since.is_empty() {
            self.apply_updates(chapter, &since);
        }
    }

    /// Tells all nodes that a deletion at another one does not cover the chapters that this one
    /// delivers. These must then fail over like any others. A later deletion wins again.
    pub(crate) fn keep_delivered_topic(self, name: &TopicName) {
        let replicator = self.host().replicator();
        let Some(deletion) = replicator.settings().unopposed_deletion(name) else { return };
        let kept = deletion.amended(Value::Kept);
        let is_delivered = |chapter: &Chapter| {
            replicator.unfinished_as_primary(chapter) > 0
                && self.places().topic_of(chapter).is_some()
        };
        let is_kept = replicator.chapter_names(name).iter().any(is_delivered);
        drop(replicator);
        if is_kept {
            self.insert(&Queue::new(name.clone(), None).subject(Aspect::NodeDeletion), &kept);
        }
    }

    /// Holds back the channels with `in_order` until the topic delivers these chapters, or another
    /// node is going to.
    fn await_chapters(self, topic: &Arc<H::Topic>, chapters: &[Chapter]) {
        if chapters.is_empty() {
            return;
        }
        self.host().with_topic(topic, |core, _, _| {
            for name in chapters.iter().map(Chapter::name) {
                if !matches!(core.chapter(name), Some((_, Role::Primary))) {
                    core.await_chapter(name);
                }
            }
        });
        self.state().note_expecting(topic);
    }

    /// Requests the failback of the chapters that this node has written for a topic with
    /// `in_order`. If another node went on delivering them, the new messages of this node would
    /// overtake the old ones.
    pub(crate) fn fail_back(self, topic: &Arc<H::Topic>) {
        let mut chapters = self.host().replicator().own_chapters_for_failback(topic.name());
        if chapters.is_empty() {
            return;
        }
        self.state().note_expecting(topic);
        if !topic.stored().lock().may_be_ordered() {
            return;
        }
        chapters.retain(|chapter| self.request_failback(chapter, topic));
        self.await_chapters(topic, &chapters);
    }

    /// Requests those failbacks in a regular round, unless the topic's lock is busy. A topic whose
    /// disk hangs must not hold the driver up, and the next round looks again.
    pub(crate) fn fail_back_unless_busy(self, topic: &Arc<H::Topic>) {
        let has_any = !self.host().replicator().own_chapters_for_failback(topic.name()).is_empty();
        if has_any && self.host().try_lock(topic).is_some() {
            self.fail_back(topic);
        }
    }

    /// Asks for the chapters that this node has written, if consumers wait for them here. A
    /// consumer that knows only this node would otherwise never get what a restart has handed over.
    /// Returns whether there are any. `core`: the lock of the topic.
    pub(crate) fn fail_back_for_consumers(self, name: &TopicName, core: &Topic<DiskOf<H>>) -> bool {
        let mut chapters = self.host().replicator().own_chapters_for_failback(name);
        chapters.retain(|chapter| self.has_consumers_for(chapter, core));
        for chapter in &chapters {
            self.host().replicator().note_waiting_consumers(chapter);
        }
        self.host().wake_driver();
        !chapters.is_empty()
    }

    /// Hands a chapter back to its writer, unless it has consumers here too.
    pub(crate) fn answer_waiting_consumers(self, chapter: &Chapter) {
        let Some(topic) = self.places().topic_of(chapter) else { return };
        if self.host().try_lock(&topic).is_some_and(|core| !self.has_consumers_for(chapter, &core))
        {
            self.answer(Input::NoConsumers(chapter));
        }
    }

    fn has_consumers_for(self, chapter: &Chapter, core: &Topic<DiskOf<H>>) -> bool {
        core.consumed_channels().any(|channel| {
            let mut readers = self.replays_in(chapter, channel);
            readers.push(Reader::Channel(channel.clone()));
            let replicator = self.host().replicator();
            readers.iter().any(|reader| replicator.has_messages_for(chapter, reader))
        })
    }

    /// Asks for a chapter of a topic with `in_order`. Returns whether the topic must wait for it.
    pub(crate) fn request_failback(self, chapter: &Chapter, topic: &H::Topic) -> bool {
        if chapter.writer != self.state().me() || !topic.stored().lock().may_be_ordered() {
            return false;
        }
        self.submit(Input::Failback(chapter));
        let replicator = self.host().replicator();
        replicator.needs_failback(chapter) && replicator.is_expected(chapter)
    }

    /// Takes a chapter out of its topic, if it is in one. All its records are synced then.
    pub(crate) fn close(self, chapter: &Chapter) -> io::Result<()> {
        let Some(topic) = self.places().topic_of(chapter) else { return Ok(()) };
        match self.detach(chapter, &topic, true)? {
            Some(log) => self.places().set(chapter, Place::Replica(Arc::new(ReplicaLog::new(log)))),
            None => drop(self.places().remove(chapter)),
        }
        Ok(())
    }

    /// Forgets a finished chapter. Its log stays if its topic needs it (rule K7).
    pub(crate) fn forget(self, chapter: &Chapter) {
        self.restore_finished(chapter);
        let host = self.host();
        let name = chapter.name();
        let is_needed = |topic: &Arc<H::Topic>| {
            host.with_topic(topic, |core, now, wakes| {
                core.forget_chapter(name, wakes);
                !core.unneeded_chapters(now).contains(&(name, Role::LocalOnly))
            })
        };
        let Some(topic) = self.places().topic_of(chapter).filter(is_needed) else {
            return self.remove(chapter);
        };
        // A start delivers a folder without a state again, unless the journal names it.
        topic.stored().save(host.now(), &host.owner(&topic));
        self.places().end_waiting(chapter);
        self.places().set(chapter, Place::Forgotten(topic));
        let removed = host.chapter_disk(chapter).and_then(|disk| {
            disk.remove(PROGRESS_FILE)?;
            disk.remove(CHAPTER_STATE_FILE)
        });
        if let Err(error) = removed {
            error!(%chapter, %error, "cannot remove a replica");
        }
    }

    /// Undoes [`forget`](Self::forget) for a chapter that has retained or unfinished messages.
    pub(crate) fn replicate_forgotten(self, chapter: &Chapter) -> io::Result<()> {
        let Some(Place::Forgotten(topic)) = self.places().get(chapter) else { return Ok(()) };
        let known = topic.stored().lock().state_of_forgotten(chapter.name());
        let Some(KnownChapter { channels, prior_attempts, .. }) = known else { return Ok(()) };
        let factor = self.host().replica_target(topic.name()).factor;
        let state = ChapterState { channels, ..self.host().replicator().own_state(factor) };
        // A start removes a folder that neither has a state nor is named by the journal.
        self.host().write_state(chapter, &state.encode(), true)?;
        self.close(chapter)?;
        let Place::Replica(replica) = self.place(chapter)? else { return Ok(()) };
        self.host().replicator().add_retained(
            self.host().now().mono,
            chapter,
            state,
            replica.end(),
            prior_attempts,
        );
        self.host().wake_driver();
        Ok(())
    }

    /// Attaches a finished chapter to its topic, if it is inactive there. The replicator does not
    /// ask for that, but its messages may be retained for replays.
    pub(crate) fn restore_finished(self, chapter: &Chapter) {
        let Some(topic) = self.host().topic(&chapter.topic) else { return };
        let channels = {
            let core = topic.stored().lock();
            if !core.inactive_chapters().iter().any(|(name, _)| *name == chapter.name()) {
                return;
            }
            let durable = core.channel_names().filter(|name| !name.is_ephemeral());
            durable.map(|name| (Reader::of(name), Ranges::all())).collect()
        };
        let finished = self.host().replicator().finished(chapter).cloned();
        // What the replicas have retained has expired or was deleted, if the chapter is finished.
        if finished.as_ref().is_some_and(|entries| entries.contains_key(&Reader::Retention)) {
            return self.host().with_topic(&topic, |core, _, _| core.drop_inactive(chapter.name()));
        }
        self.submit(Input::DeliveryStarted(chapter));
        let known = KnownChapter::finished(finished.unwrap_or(channels));
        if let Err(error) = self.close(chapter).and_then(|()| self.attach(chapter, &topic, known)) {
            warn!(%chapter, %error, "finished messages cannot be replayed");
            self.host().with_topic(&topic, |core, _, _| core.drop_inactive(chapter.name()));
            self.submit(Input::DeliveryFailed(chapter));
        }
    }
}
