//! Applies the replays that the cluster has recorded.
//!
//! A node that learns of a replay moves the channel in all logs that it delivers. Every other
//! chapter gets the replay when a node begins to deliver it, unless its state has the replay's mark
//! by then. So it does not matter where the retained messages are at the time of the request.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_broker::{Coverage, KnownChapter, Moved, Seek, Stamp, Target, replays_of};
use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Aspect, Chapter, Entry, Queue, Replay, Subject, Value};
use grapevine_storage::{Reader, ReplayMark};
use tracing::{info, warn};

use super::Refusal;
use crate::{Executor, Host, HostedTopic as _};

/// A replay that is in force.
pub(crate) struct RecordedReplay {
    channel: ChannelName,
    mark: ReplayMark,
    replay: Replay,
    /// Whether it was requested before this node joined, or was restored from a backup.
    is_before_membership: bool,
}

impl<H: Host> Executor<'_, H> {
    /// Records a replay of this node's messages, and applies it. A topic with a home is one queue,
    /// so there it covers all messages. `silent` has the members that have just failed to answer.
    ///
    /// # Errors
    ///
    /// [`Refusal`].
    pub fn replay_at_node(
        self,
        channel: &Queue,
        replay: Replay,
        silent: &BTreeSet<NodeId>,
    ) -> Result<(), Refusal> {
        if self.has_home(channel.topic()) {
            return self.record_replay(channel, replay);
        }

        // The messages of a node that is gone or leaves may be this node's in a moment.
        let mut absent = self.host().replicator().absent_writers(channel.topic());
        absent.extend(silent);
        for writer in std::iter::once(self.state().me()).chain(absent) {
            self.record_replay(channel, replay.of_writer(writer))?;
        }
        Ok(())
    }

    pub(super) fn record_replay(self, channel: &Queue, replay: Replay) -> Result<(), Refusal> {
        assert!(channel.channel().is_some(), "only a channel can be replayed");
        let mut requested_at = self.host().now().wall;
        let subject = |at| channel.subject(Aspect::Replay(at));
        // The time names the replay, and a coarse clock gives two requests the same one.
        while self.host().replicator().settings().get(&subject(requested_at)).is_some() {
            requested_at += 1;
        }
        self.record_and_follow(&subject(requested_at), Value::Replay(replay))
    }

    /// The replays of a topic that are in force, the oldest first.
    fn replays(self, topic: &TopicName) -> Vec<RecordedReplay> {
        let replays = self.host().replicator().settings().replays(topic);
        let recorded = replays.into_iter().filter_map(|(queue, requested_at, replay)| {
            let channel = queue.channel()?.clone();
            let mark = ReplayMark::new(&channel, requested_at);
            let is_member = self.state().settings().member_since.lock().is_some();
            let is_before_membership =
                is_member && !self.was_member_at(&queue.subject(Aspect::Replay(requested_at)));
            Some(RecordedReplay { channel, mark, replay, is_before_membership })
        });
        recorded.collect()
    }

    /// Whether a reader of a chapter is a replay that no later request has ended.
    pub(super) fn is_replay_in_force(self, chapter: &Chapter, reader: &Reader) -> bool {
        self.replays(&chapter.topic).iter().any(|it| *reader == Reader::Replay(it.mark))
    }

    /// The replays of a channel among the readers of a chapter.
    pub(crate) fn replays_in(self, chapter: &Chapter, channel: &str) -> Vec<Reader> {
        let replicator = self.host().replicator();
        replicator.finished(chapter).map(|all| replays_of(all, channel)).unwrap_or_default()
    }

    /// Tells a topic which replays are older than its next chapters.
    pub(crate) fn note_earlier_replays(self, topic: &H::Topic) {
        let mut replays = self.replays(topic.name());
        replays.retain(|it| it.replay.covers(self.state().me()));
        let marks = replays.iter().map(|it| it.mark).collect();
        topic.stored().lock().set_earlier_replays(marks);
    }

    /// Applies a replay that is new to this node.
    pub(super) fn follow_replay(self, channel: &Queue, requested_at: i64) {
        let Some(topic) = self.host().topic_after_creation(channel.topic()) else { return };
        let Some(name) = channel.channel() else { return };
        let mark = ReplayMark::new(name, requested_at);
        let mut replays = self.replays(channel.topic()).into_iter();
        let Some(recorded) = replays.find(|it| it.mark == mark) else { return };

        self.host().with_topic(&topic, |core, now, _| core.begin_replay_wait(name, now));
        let subject = channel.subject(Aspect::Replay(requested_at));
        if recorded.replay.covers(self.state().me()) && self.was_member_at(&subject) {
            self.host().create_channels(&topic, std::slice::from_ref(name));
            self.apply_replay(&topic, &recorded, Coverage::AllLogs);
        } else {
            // The request is not about this node's own messages, but it may have those of others.
            let chapters = topic.stored().lock().chapter_names();
            for chapter in chapters {
                self.replay_chapter(&topic, &Chapter::of(topic.name(), chapter), &recorded);
            }
        }
        self.note_earlier_replays(&topic);

        self.review_replay_waits(&topic);
        self.save_topic(&topic);
    }

    fn was_member_at(self, subject: &Subject) -> bool {
        let entry: Option<Entry> = self.host().replicator().settings().get(subject).cloned();
        entry.is_some_and(|entry| self.was_member_for(&entry))
    }

    /// Blocks the ordered channels whose replays need a chapter that is about to be attached.
    pub(crate) fn await_replays(
        self,
        topic: &Arc<H::Topic>,
        chapter: &Chapter,
        known: &KnownChapter,
    ) {
        for RecordedReplay { channel, mark, replay, .. } in self.replays(topic.name()) {
            let is_over = known.channels.get(&Reader::Replay(mark)).is_some_and(|replayed| {
                let finished = known.channels.get(&Reader::of(&channel));
                finished.is_none_or(|finished| finished.without(replayed).is_empty())
            });
            if replay.covers(chapter.writer) && !is_over {
                self.host().with_topic(topic, |core, now, _| core.begin_replay_wait(&channel, now));
            }
        }
    }

    /// Applies the replays that a chapter has missed, which was just attached.
    pub(crate) fn replay_arrived(self, topic: &Arc<H::Topic>, chapter: &Chapter) {
        mutant!(AppliesReplayOnlyAtRequest, return);
        for recorded in self.replays(topic.name()) {
            self.replay_chapter(topic, chapter, &recorded);
        }
    }

    fn replay_chapter(self, topic: &Arc<H::Topic>, chapter: &Chapter, recorded: &RecordedReplay) {
        if !recorded.replay.covers(chapter.writer) {
            return;
        }
        // The request was not about the messages that this node has brought into the cluster.
        if recorded.is_before_membership && chapter.writer == self.state().me() {
            return self
                .change(topic, |core, _, _| core.skip_replay(chapter.name(), recorded.mark));
        }
        let is_missed = topic.stored().lock().awaits_replay(chapter.name(), recorded.mark);
        if is_missed {
            self.host().create_channels(topic, std::slice::from_ref(&recorded.channel));
            self.apply_replay(topic, recorded, Coverage::Chapter(chapter.name()));
        }
    }

    /// Moves the channel of a replay. The topic's lock is free between the steps of the search.
    fn apply_replay(self, topic: &Arc<H::Topic>, recorded: &RecordedReplay, coverage: Coverage) {
        let RecordedReplay { channel, mark, replay, is_before_membership } = recorded;
        let target = Target::Message(Stamp { id: replay.id(), timestamp: replay.timestamp() });
        // A chapter of another writer may come from a backup too. In doubt its messages stay.
        let drops = replay.drops() && !is_before_membership;
        let mut seek = Seek::recorded(target, drops, *mark, coverage);
        let name = topic.name();

        // The last step and the move share one lock, so that no new log is left out.
        let moved = loop {
            let step = self.change(topic, |core, now, wakes| {
                let is_complete = core.search(&mut seek, now)?;
                Ok::<_, std::io::Error>(is_complete.then(|| core.seek(channel, &seek, now, wakes)))
            });
            match step {
                Ok(Some(moved)) => break moved,
                Ok(None) => {}
                Err(error) => {
                    warn!(topic = %name, %channel, %error, "a replay may begin too early");
                    seek.skip_unreadable();
                }
            }
        };

        let Some(Moved { again, dropped, waiting }) = moved else { return };
        if coverage == Coverage::AllLogs || again + dropped > 0 {
            info!(topic = %name, %channel, again, dropped, waiting, "channel moved");
        }
    }

    /// Lets the ordered channels of a topic go on, unless their replay expects more chapters.
    pub(crate) fn review_replay_waits(self, topic: &Arc<H::Topic>) {
        let Some(core) = self.host().try_lock(topic) else {
            return self.state().note_expecting(topic);
        };
        if !core.has_replay_waits() {
            return;
        }
        let attached = core.chapter_names();
        drop(core);

        // Without a home, each node has its own order, which waits for its own chapters anyway.
        let name = topic.name();
        let expects_more = self.has_home(name)
            && topic.flags().retains_in_chapters()
            && (self.state().homes().awaits_answers(name)
                || self.host().replicator().expects_retained(name, &attached));
        self.host().with_topic(topic, |core, now, _| core.end_replay_waits(expects_more, now));
        if expects_more {
            self.state().note_expecting(topic);
        }
    }
}
