//! Finishes the messages that a request has dropped in the replicas that this node does not
//! deliver. Their primary may be away, and a failover would bring them back.
//!
//! Only the primary and the writer of a chapter may finish its records: a writer takes any other
//! finished record as a sign that it has gone back to a snapshot. So other nodes wait with that
//! until they become the primary, or the writer's process has ended. A small file keeps what waits.

use std::io;

use grapevine_broker::{KnownChapter, Role as LogRole};
use grapevine_hooks::mutant;
use grapevine_replication::{
    Aspect, Chapter, ChapterState, ClusterSettings, Entry, Input, PauseScope, Queue, Replicator,
    Role,
};
use grapevine_storage::{Log, Ranges, Reader, SmallFile, Span};
use tracing::warn;

use super::cutoff::Cutoff;
use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    pub(super) fn drop_in_replicas(self, queue: &Queue, aspect: Aspect, cutoff: Cutoff) {
        let chapters = self.host().replicator().chapter_names(queue.topic());
        for chapter in &chapters {
            self.drop_in_replica(chapter, queue, aspect, cutoff);
        }
        self.review_dropped();
    }

    fn drop_in_replica(self, chapter: &Chapter, queue: &Queue, aspect: Aspect, cutoff: Cutoff) {
        mutant!(DropsSpareReplicas, return);
        let replicator = self.host().replicator();
        let state = replicator.state(chapter).filter(|_| !replicator.is_finished(chapter));
        let covered =
            state.map(|(state, _)| covered_channels(replicator.settings(), state, queue, aspect));
        drop(replicator);
        self.note_dropped(chapter, covered.unwrap_or_default(), cutoff);
    }

    /// Applies the requests of the past to a chapter of salvaged records. These were in no log
    /// while the requests were followed.
    pub(crate) fn drop_in_salvaged(self, chapter: &Chapter, state: &ChapterState) {
        for (channels, cutoff) in self.past_requests(chapter, state) {
            self.note_dropped(chapter, channels, cutoff);
        }
    }

    /// Applies the requests of the past to records that are about to join a chapter which this node
    /// delivers. They come from behind a gap or from a replica that was away, and must not bring a
    /// queue back.
    pub(crate) fn drop_in_arriving(self, chapter: &Chapter, span: Span, bytes: &[u8]) {
        let replicator = self.host().replicator();
        let Some((state, Role::Primary)) = replicator.state(chapter) else { return };
        let state = state.clone();
        drop(replicator);
        for (channels, cutoff) in self.past_requests(chapter, &state) {
            let end = span.end_of_older(bytes, cutoff.wall());
            let mut dropped = self.state().settings().dropped.lock();
            for (channel, reached) in channels {
                if end.min(reached) > span.first.seq {
                    dropped.note(chapter, channel, end.min(reached));
                }
            }
        }

        // A compacted chapter is not sorted by time, so its earlier records may be newer.
        let first = if self.is_compacted(chapter) { span.first.seq } else { 0 };
        let has_dropped_any = self.finish_dropped(chapter, first);
        if has_dropped_any {
            let finished = self.host().replicator().finished(chapter).cloned();
            let mut arriving = finished.unwrap_or_default();
            for done in arriving.values_mut() {
                *done = done.without(&Ranges::below(span.first.seq));
            }
            self.apply_updates(chapter, &arriving);
        }
    }

    /// The emptyings and deletions that this node has followed, with what each covers of a chapter.
    fn past_requests(
        self,
        chapter: &Chapter,
        state: &ChapterState,
    ) -> Vec<(Vec<(Reader, u64)>, Cutoff)> {
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        let topic = Queue::new(chapter.topic.clone(), None);
        let requests = settings.within(&topic).filter_map(|(queue, aspect, entry)| {
            let cutoff = Cutoff::of(entry)?;
            Some((entry.clone(), covered_channels(settings, state, queue, aspect), cutoff))
        });
        let requests = Vec::from_iter(requests);
        drop(replicator);
        let followed = requests.into_iter().filter(|(entry, ..)| self.was_member_for(entry));
        followed.map(|(_, channels, cutoff)| (channels, cutoff)).collect()
    }

    fn note_dropped(self, chapter: &Chapter, channels: Vec<(Reader, u64)>, cutoff: Cutoff) {
        if channels.is_empty() {
            return;
        }
        match self.covered_records(chapter, cutoff) {
            Ok(0) => {}
            Ok(end) => {
                let mut dropped = self.state().settings().dropped.lock();
                for (channel, reached) in channels {
                    dropped.note(chapter, channel, end.min(reached));
                }
            }
            Err(error) => warn!(%chapter, %error, "cannot drop the messages of a replica"),
        }
    }

    /// Finishes the dropped records in each replica in which this node may do so by now. Call it
    /// when a stream has opened, so that a writer that has restarted fetches none of them.
    pub fn review_dropped(self) {
        let chapters = self.state().settings().dropped.lock().chapters();
        for chapter in &chapters {
            // The replicator learns of a salvaged chapter only after its records are noted.
            let is_open = matches!(self.places().get(chapter), Some(Place::Replica(_)));
            let replicator = self.host().replicator();
            let is_due = if replicator.state(chapter).is_some() {
                replicator.has_writer_restarted(chapter)
                    || self.is_responsible_for(&replicator, chapter)
            } else {
                !is_open
            };
            drop(replicator);
            if is_due {
                self.finish_dropped(chapter, 0);
            }
        }
        let files = self.host().small_files();
        let mut dropped = self.state().settings().dropped.lock();
        let Some(text) = dropped.take_unsaved() else { return };
        files.stage(SmallFile::DroppedRecords, text, true);
        drop(dropped);
        files.flush(SmallFile::DroppedRecords);
    }

    /// Finishes the dropped records of a chapter that this node is about to deliver. It may have
    /// got them after the request, and they must not bring a deleted queue back. Returns whether
    /// that has left nothing to deliver.
    pub(crate) fn drop_before_delivery(self, chapter: &Chapter) -> bool {
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        let topic = Queue::new(chapter.topic.clone(), None);
        let deletions = settings.within(&topic).filter_map(|(queue, aspect, entry)| {
            let holds = aspect == Aspect::Deletion && settings.is_deleted(queue);
            Some((queue.clone(), Cutoff::of(entry).filter(|_| holds)?))
        });
        let deletions = Vec::from_iter(deletions);
        drop(replicator);
        for (queue, cutoff) in &deletions {
            self.drop_in_replica(chapter, queue, Aspect::Deletion, *cutoff);
        }

        let has_dropped_any = self.finish_dropped(chapter, 0);
        has_dropped_any && self.host().replicator().is_finished(chapter)
    }

    /// Whether this node is the writer or the primary of a chapter.
    pub(super) fn is_responsible_for(self, replicator: &Replicator, chapter: &Chapter) -> bool {
        chapter.writer == self.state().me()
            || replicator.state(chapter).is_some_and(|(_, role)| role == Role::Primary)
    }

    /// Finishes the records of a chapter that requests have dropped, from the seq `first` on.
    /// Returns whether there were any.
    fn finish_dropped(self, chapter: &Chapter, first: u64) -> bool {
        let dropped = self.state().settings().dropped.lock().take(chapter);
        let Some(dropped) = dropped else { return false };
        if let Some(end) = dropped.get(&Reader::Backlog) {
            self.finish_backlog(chapter, *end);
        }
        for (reader, end) in &dropped {
            let done = &Ranges::from_iter([(first, *end)]);
            for replay in reader.channel().iter().flat_map(|it| self.replays_in(chapter, it)) {
                // A replay that is in force was requested after these records were dropped.
                if !self.is_replay_in_force(chapter, &replay) {
                    self.submit(Input::Finished { chapter, reader: &replay, done });
                }
            }
            self.submit(Input::Finished { chapter, reader, done });
        }
        self.submit(Input::MustSave(chapter));
        true
    }

    /// Finishes a dropped backlog in the listed channels, which would otherwise take it for
    /// released.
    fn finish_backlog(self, chapter: &Chapter, end: u64) {
        let replicator = self.host().replicator();
        let Some((state, _)) = replicator.state(chapter) else { return };
        let channels = listed_channels(state);
        let released = released_records(state);
        drop(replicator);
        let done = Ranges::below(end).without(&Ranges::below(released));
        for reader in &channels {
            self.submit(Input::Finished { chapter, reader, done: &done });
        }
    }

    pub(super) fn is_compacted(self, chapter: &Chapter) -> bool {
        let replicator = self.host().replicator();
        replicator.finished(chapter).is_some_and(|all| all.contains_key(&Reader::Compacted))
    }

    /// The number of records at the beginning of a replica that a request covers. It is 0 for a
    /// chapter that a topic delivers, because that drops them itself.
    fn covered_records(self, chapter: &Chapter, cutoff: Cutoff) -> io::Result<u64> {
        let is_compacted = self.is_compacted(chapter);
        let covered = |log: &mut Log<DiskOf<H>>| {
            if cutoff.covers_all() {
                return Ok(log.end().seq);
            }
            let end = cutoff.end_in(log, is_compacted)?;
            // Records that the log lacks at its beginning are older only if its first one is.
            Ok(if end > log.start() { end.seq } else { 0 })
        };
        match self.places().get(chapter) {
            Some(Place::Replica(replica)) => replica.with_log(covered),
            Some(Place::Topic(topic)) => {
                let mut core = topic.stored().lock();
                match core.chapter(chapter.name()) {
                    Some((_, LogRole::Demoted)) => covered(core.log_of(chapter.name())?),
                    // The chapter is on its way into or out of the topic, which would miss it.
                    None if cutoff.covers_all() => {
                        Ok(self.host().replicator().end(chapter).map_or(0, |end| end.seq))
                    }
                    Some((_, LogRole::Primary | LogRole::LocalOnly)) | None => Ok(0),
                }
            }
            Some(Place::Forgotten(_)) | None => Ok(0),
        }
    }
}

/// The channels of a replica whose older messages a request covers, each with the number of
/// records that the request can reach.
///
/// A request for a channel must spare what is still backlog, and what was backlog at its time. So
/// it reaches the released records, unless the topic was paused or resumed since.
fn covered_channels(
    settings: &ClusterSettings,
    state: &ChapterState,
    queue: &Queue,
    aspect: Aspect,
) -> Vec<(Reader, u64)> {
    let topic = queue.whole_topic();
    let backlog = state.began_as_backlog.then_some(Reader::Backlog);
    let Some(channel) = queue.channel() else {
        let mut channels = listed_channels(state);
        if aspect == Aspect::Emptying && !channels.is_empty() {
            // Without a pause, the primary has released its backlog, even if it has not said so.
            if settings.is_paused(&topic, PauseScope::AnyNode) != Some(true) {
                return Vec::new();
            }
            channels.clear();
        }
        if aspect == Aspect::Deletion && state.channels.contains_key(&Reader::Retention) {
            channels.push(Reader::Retention);
        }
        return channels.into_iter().chain(backlog).map(|name| (name, u64::MAX)).collect();
    };

    let channel = Reader::of(channel);
    if !state.channels.contains_key(&channel) {
        return Vec::new();
    }
    if !state.began_as_backlog {
        return vec![(channel, u64::MAX)];
    }
    let at = |queue: &Queue, aspect| settings.get(&queue.subject(aspect)).map_or(0, Entry::at);
    let requested_at = at(queue, aspect);
    if at(&topic, Aspect::Pause).max(at(&topic, Aspect::NodePause)) >= requested_at {
        return Vec::new();
    }
    vec![(channel, released_records(state))]
}

fn listed_channels(state: &ChapterState) -> Vec<Reader> {
    state.channels.keys().filter(|reader| reader.channel().is_some()).cloned().collect()
}

/// How many records of a chapter that began as backlog its primary has given to the channels.
fn released_records(state: &ChapterState) -> u64 {
    KnownChapter { channels: state.channels.clone(), ..KnownChapter::default() }.backlog_from()
}
