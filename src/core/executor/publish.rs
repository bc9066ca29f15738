//! Connects a topic's publishes to the replicator: it begins chapters, and reports the records that
//! were appended to them.
//!
//! A process that has stood still for 2 s ends its open chapters. Another node may be their primary
//! by now, and may have deleted a channel.

use std::sync::Arc;

use grapevine_broker::{
    BatchEnd, EndReason, NewChapter, Now, PublishError, ReplicationHandle, Topic, Wakes,
};
use grapevine_protocol::ChannelName;
use grapevine_replication::{Chapter, Input, TooFew};
use grapevine_storage::{Batch, ChapterName, Log, Position};

use crate::host::DiskOf;
use crate::{Executor, Host, HostedTopic};

type WaitersOf<H> = <<H as Host>::Topic as HostedTopic>::Waiters;

/// The [`ReplicationHandle`] of one topic. New records go out when it is dropped, so drop it after
/// the topic's lock.
pub struct TopicReplication<'a, H: Host> {
    executor: Executor<'a, H>,
    topic: &'a Arc<H::Topic>,
    now: Now,
    appended: Option<(Chapter, Position)>,
    waiters: Option<Arc<WaitersOf<H>>>,
}

impl<'a, H: Host> Executor<'a, H> {
    /// The handle for one publish to `topic`, or for one compaction of its messages.
    pub const fn replication_handle(
        self,
        topic: &'a Arc<H::Topic>,
        now: Now,
    ) -> TopicReplication<'a, H> {
        TopicReplication { executor: self, topic, now, appended: None, waiters: None }
    }

    /// Whether the driver can find the topic of each open chapter. That must hold whenever the
    /// replicator is unlocked, because the driver may be asked to end such a chapter.
    pub fn can_end_open_chapters(self) -> bool {
        let replicator = self.host().replicator();
        replicator.open_chapters().all(|chapter| self.places().topic_of(chapter).is_some())
    }
}

impl<H: Host> TopicReplication<'_, H> {
    /// Publishes into the open chapter of the topic, whose lock is `core`.
    ///
    /// # Errors
    ///
    /// [`PublishError`]; nothing of the batch is stored then.
    pub fn publish(
        &mut self,
        core: &mut Topic<DiskOf<H>>,
        batch: &mut Batch,
        wakes: &mut Wakes,
    ) -> Result<BatchEnd, PublishError> {
        // Checked under the topic's lock, so the stop ends any chapter that gets this batch.
        if self.executor.state().is_stopping() {
            return Err(PublishError::Exiting);
        }
        // The open chapter may have failed over. Messages added to it would go to the new primary.
        if self
            .topic
            .flags()
            .note_stalls(self.executor.state().homes().lease().stalls(self.now.mono))
        {
            core.end_chapters(EndReason::Stall);
        }
        core.publish_replicated(batch, self.executor.host().ids(), self.now, wakes, self)
    }

    /// The chapter that has got records last.
    pub fn chapter(&self) -> Option<&Chapter> {
        self.appended.as_ref().map(|(chapter, _)| chapter)
    }

    /// What the publisher of those records waits on.
    pub fn waiters(&self) -> Option<Arc<WaitersOf<H>>> {
        self.waiters.clone()
    }

    /// Ends a chapter whose log could not be created.
    fn abandon(&self, chapter: &Chapter) {
        self.executor.submit(Input::Ended { chapter, end: Position::default() });
        self.executor.places().remove(chapter);
        self.executor.places().end_waiting(chapter);
    }
}

impl<H: Host> ReplicationHandle<DiskOf<H>> for TopicReplication<'_, H> {
    fn begin(&mut self, new: &NewChapter) -> Result<(ChapterName, Log<DiskOf<H>>), PublishError> {
        let host = self.executor.host();
        let name = self.topic.name();
        let target = host.replica_target(name);
        let places = self.executor.places();
        let begun = {
            let mut replicator = host.replicator();
            let begun =
                replicator.begin(self.now.mono, name, new.readers(), new.began_as_backlog, target);
            // The driver may be asked to end the chapter as soon as the replicator is unlocked.
            // Without its place, it would report that end although the topic goes on writing.
            begun.inspect(|chapter| places.begin(chapter, self.topic))
        };
        host.wake_driver();
        let chapter = begun.map_err(|TooFew| PublishError::TooFew)?;
        let options = host.file_options(name);
        let options = if new.is_compacted { options.compacted } else { options.log };
        let opened = host.chapter_disk(&chapter).and_then(|disk| Log::open(disk, options));
        let (log, _) = opened.inspect_err(|_| self.abandon(&chapter))?;
        self.topic.flags().set_replicated();
        Ok((chapter.name(), log))
    }

    fn list(&mut self, name: ChapterName, channel: &ChannelName, first: u64) -> bool {
        let host = self.executor.host();
        let chapter = Chapter::of(self.topic.name(), name);
        let is_listed = host.replicator().add_channel(self.now.mono, &chapter, channel, first);
        host.wake_driver();
        is_listed
    }

    fn appended(&mut self, name: ChapterName, end: Position) {
        let chapter = Chapter::of(self.topic.name(), name);
        self.waiters = self.executor.places().waiters(&chapter);
        self.appended = Some((chapter, end));
    }

    fn replica_count(&self, name: ChapterName, end: Position) -> Option<usize> {
        self.executor
            .host()
            .replicator()
            .replica_count(&Chapter::of(self.topic.name(), name), end.seq)
    }

    fn replica_count_with_absent(&self, name: ChapterName, end: Position) -> Option<usize> {
        let chapter = Chapter::of(self.topic.name(), name);
        let replicator = self.executor.host().replicator();
        replicator.replica_count_with_absent(self.now.mono, &chapter, end.seq)
    }

    fn is_own(&self, name: ChapterName) -> bool {
        Chapter::of(self.topic.name(), name).writer == self.executor.state().me()
    }
}

impl<H: Host> Drop for TopicReplication<'_, H> {
    fn drop(&mut self) {
        if let Some((chapter, end)) = &self.appended {
            let host = self.executor.host();
            host.replicator().handle(self.now.mono, Input::Appended { chapter, end: *end });
            host.wake_driver();
        }
    }
}
