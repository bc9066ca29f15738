//! Passes changes between topics and the replicator, in both directions: what consumers have
//! finished goes out, and chapters, records and remote progress come in.

use std::io;
use std::sync::Arc;

use grapevine_broker::{
    ChapterUpdates, EndReason, Handover, KnownChapter, Moving, Now, Topic, Wakes, with_replays,
};
use grapevine_hooks::mutant;
use grapevine_replication::{Aspect, Chapter, HomeRole, Input, Leaving, PauseScope, Queue, Value};
use grapevine_storage::{Finished, Log, Position, Span};
use tracing::error;

use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Changes a topic, and tells the replicator at once what that means for its chapters.
    pub fn change<R>(
        self,
        topic: &Arc<H::Topic>,
        work: impl FnOnce(&mut Topic<DiskOf<H>>, Now, &mut Wakes) -> R,
    ) -> R {
        self.host().with_topic(topic, |core, now, wakes| {
            let result = work(core, now, wakes);
            self.pass_on_updates(topic, core);
            result
        })
    }

    /// Tells the replicator what has happened in a topic, whose lock is `core`.
    pub fn pass_on_updates(self, topic: &H::Topic, core: &mut Topic<DiskOf<H>>) {
        for (channel, leases) in core.take_lease_reports() {
            self.report_leases(topic.name(), &channel, &leases);
        }
        for (name, updates) in core.updates() {
            let ChapterUpdates { ended, finished, attempts, must_save, damage, is_answered } =
                updates;
            let chapter = &Chapter::of(topic.name(), name);
            let now = self.host().now().mono;
            let mut replicator = self.host().replicator();
            if let Some(end) = ended {
                replicator.handle(now, Input::Ended { chapter, end });
            }
            for (reader, done) in &finished {
                replicator.handle(now, Input::Finished { chapter, reader, done });
            }
            for (channel, prior_attempts) in attempts {
                replicator
                    .handle(now, Input::Attempts { chapter, channel: &channel, prior_attempts });
            }
            if must_save {
                replicator.handle(now, Input::MustSave(chapter));
            }
            if let Some(spans) = damage {
                replicator.handle(now, Input::Damaged { chapter, spans });
            }
            if is_answered {
                replicator.handle(now, Input::Suspended(chapter));
            }
            drop(replicator);
            self.host().wake_driver();
        }
    }

    /// Ends the open chapters of a topic, so that the next message gets its new replication factor.
    pub fn end_chapters(self, topic: &Arc<H::Topic>) {
        self.change(topic, |core, _, _| core.end_chapters(EndReason::FactorChanged));
    }

    pub(crate) fn end(self, chapter: &Chapter) {
        let topic = self.places().topic_of(chapter);
        let end =
            topic.and_then(|it| self.change(&it, |core, _, _| core.end_chapter(chapter.name())));
        // The replicator needs an answer even if the chapter is gone, or never began.
        self.answer(Input::Ended { chapter, end: end.unwrap_or_default() });
    }

    /// Attaches a chapter to its topic, whose channels then read it. Returns the number of its
    /// unfinished messages.
    pub(crate) fn attach(
        self,
        chapter: &Chapter,
        topic: &Arc<H::Topic>,
        mut known: KnownChapter,
    ) -> io::Result<u64> {
        let Place::Replica(replica) = self.place(chapter)? else {
            return Err(io::Error::other("a topic has the chapter already"));
        };
        let log = replica.take_log()?;
        self.raise_ids_above(&log);
        // This comes first, so that a deletion of the topic finds the place of each chapter.
        self.places().set(chapter, Place::Topic(Arc::clone(topic)));
        topic.flags().set_replicated();

        self.await_replays(topic, chapter, &known);
        known.leases = self.host().replicator().leases().of_topic(topic.name());
        let mut wakes = Wakes::default();
        let added =
            topic.stored().add_chapter(chapter.name(), log, known, self.host().now(), &mut wakes);
        let created = added.inspect_err(|_| {
            self.places().remove(chapter);
            self.review_replay_waits(topic);
        })?;

        let unfinished = self.change(topic, |core, _, wakes| {
            self.begin_channels(topic.name(), core, &created, PauseScope::AnyNode, wakes);
            core.unfinished_in(chapter.name())
        });
        self.apply_all_leases(topic);
        self.replay_arrived(topic, chapter);
        self.review_replay_waits(topic);

        wakes.wake();
        self.host().channels_created(topic, &created);
        Ok(unfinished)
    }

    /// Makes the ids of new messages greater than those in a log.
    fn raise_ids_above(self, log: &Log<DiskOf<H>>) {
        mutant!(HomeKeepsOwnMessageIds, return);
        self.host().ids().raise(log.highest_found_id());
    }

    /// Detaches a chapter from its topic. With `keeps_files` its files stay as a replica. Only then
    /// can this fail, and the chapter is still attached afterwards.
    pub(crate) fn detach(
        self,
        chapter: &Chapter,
        topic: &H::Topic,
        keeps_files: bool,
    ) -> io::Result<Option<Log<DiskOf<H>>>> {
        self.pass_on_updates(topic, &mut topic.stored().lock());
        let mut wakes = Wakes::default();
        let closed = topic.stored().close_chapter(
            chapter.name(),
            keeps_files,
            &mut wakes,
            &self.host().owner(topic),
        );
        wakes.wake();
        // The ids of its messages must be in the topic's own files before the log goes.
        if topic.stored().lock().has_once() {
            topic.stored().save(self.host().now(), &self.host().owner(topic));
        }
        closed
    }

    /// Takes channels that are new to a chapter, and records that were finished at other nodes.
    pub(crate) fn apply_updates(self, chapter: &Chapter, done: &Finished) {
        let Some(topic) = self.places().topic_of(chapter) else { return };
        let created = self.change(&topic, |core, now, wakes| {
            // What a channel has finished elsewhere may be from before its replay.
            let whole = self.host().replicator().finished(chapter).map(|it| with_replays(done, it));
            let done = whole.as_ref().unwrap_or(done);
            let created = core.apply_remote_progress(chapter.name(), done, now, wakes);
            self.begin_channels(topic.name(), core, &created, PauseScope::AnyNode, wakes);
            created
        });
        self.host().channels_created(&topic, &created);
    }

    /// Appends records of another replica to an attached chapter. Returns where its log ends then.
    pub(crate) fn append_span(
        self,
        chapter: &Chapter,
        topic: &Arc<H::Topic>,
        after: Position,
        span: Span,
        bytes: &[u8],
    ) -> io::Result<Position> {
        self.drop_in_arriving(chapter, span, bytes);
        let (end, created) = self.change(topic, |core, now, wakes| {
            let appended = core.append_span(chapter.name(), after, span, bytes, now, wakes);
            if let Ok(log) = core.log_of(chapter.name()) {
                // After a power failure these may be this node's own, and `in_order` sorts by id.
                self.raise_ids_above(log);
            }
            appended.inspect(|(_, created)| {
                self.begin_channels(topic.name(), core, created, PauseScope::AnyNode, wakes);
            })
        })?;
        topic.stored().appended(span.end.seq - span.first.seq);
        self.host().channels_created(topic, &created);
        Ok(end)
    }

    /// Stops or resumes the deliveries of a chapter that is being handed over.
    pub(crate) fn set_suspended(self, chapter: &Chapter, is_suspended: bool) {
        let handover = is_suspended.then(|| match self.host().replicator().leaving() {
            Leaving::No => Handover::Return,
            Leaving::Drains | Leaving::Stops => Handover::Leave,
        });
        let is_delivered = self.places().topic_of(chapter).is_some_and(|topic| {
            self.change(&topic, |core, now, wakes| {
                if is_suspended {
                    let moving = Moving::Chapter(chapter.name());
                    self.lease_in_flight(&topic, core, moving, (now, wakes));
                }
                core.set_handed_over(chapter.name(), handover, wakes)
            })
        });
        if is_suspended && !is_delivered {
            self.answer(Input::Suspended(chapter));
        }
    }

    /// Stops delivering a chapter, because another node does.
    pub(crate) fn stop_delivery(self, chapter: &Chapter) {
        self.state().deleted().lock().remove(chapter);
        let Some(topic) = self.places().topic_of(chapter) else { return };
        let is_wanted = !mutant!(ReclaimsOnlyOnStart) && self.request_failback(chapter, &topic);
        self.change(&topic, |core, _, wakes| {
            self.pass_on_updates(&topic, core);
            core.set_handed_over(chapter.name(), None, wakes); // for channels that waited for it
            core.demote_chapter(chapter.name());
            // Under the same lock, so that no newer message passes those of the chapter.
            if is_wanted {
                core.await_chapter(chapter.name());
            }
        });
        if is_wanted {
            self.state().note_expecting(&topic);
        }
    }

    /// Deletes the chapters of a deleted topic, here and on other nodes.
    pub fn delete_chapters(self, topic: &H::Topic) {
        let names = topic.stored().lock().chapter_names();
        for chapter in names.into_iter().map(|name| Chapter::of(topic.name(), name)) {
            drop(self.detach(&chapter, topic, false));
            // The replicator removes those that it knows, once all nodes know of the deletion.
            if let Some(Place::Forgotten(_)) = self.places().remove(&chapter)
                && let Err(error) = self.host().remove_chapter(&chapter)
            {
                error!(%chapter, %error, "cannot remove a replica");
            }
        }
        if !topic.name().is_ephemeral() {
            let queue = Queue::new(topic.name().clone(), None);
            // The messages of a topic whose home is another node are not this node's to delete. And
            // a deletion in the cluster covers no message from the time until this node follows it.
            let follows = matches!(self.home_role(topic.name()), HomeRole::Follows(_));
            if !follows && !self.host().replicator().settings().is_deleted(&queue) {
                self.record(&queue.subject(Aspect::NodeDeletion), Value::Deleted);
            }
            self.submit(Input::Deleted(topic.name()));
        }
    }
}
