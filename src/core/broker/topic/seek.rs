//! A seek gives a channel the messages from a point in the topic on, which is one position in each
//! log. It [replays](super::replays) the finished ones, and may drop the unfinished ones before.

mod compacted;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{ChapterName, Disk, LogId, Position, Record, ReplayMark};

use super::replays::Purpose;
use crate::channel::Ends;
use crate::chapter::{ChapterInfo, Role};
use crate::clock::{Now, Stamp};
use crate::in_flight::PendingMessage;
use crate::topic::{Topic, Wakes};
use crate::topic_log::{Location, TopicLog};

/// Where a seek moves a channel to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Target {
    /// The oldest message that the node still has.
    Oldest,
    /// The end of all messages that the node has.
    Newest,
    /// The first message published at this wall time, in nanoseconds, or later.
    Time(i64),
    /// The message with this id, or the first one after it.
    Id(u64),
    /// The first message that is not older than this one: by its time, and then by its id. Unlike
    /// an id alone, this is a place among the messages of all nodes.
    Message(Stamp),
}

/// The logs of a topic that a seek moves a channel in.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Coverage {
    /// All that the topic has now.
    AllLogs,
    /// One chapter, which has arrived after the request.
    Chapter(ChapterName),
}

impl Target {
    /// Whether a message comes before the target.
    fn is_after(self, message: Stamp) -> bool {
        match self {
            Self::Oldest => false,
            Self::Newest => true,
            Self::Time(at) => message.timestamp < at,
            Self::Id(first) => message.id < first,
            Self::Message(first) => (message.timestamp, message.id) < (first.timestamp, first.id),
        }
    }
}

/// The most bytes that one step of a search reads. This limits how long the topic's lock is held.
const STEP_BYTES_MAX: u64 = 256 << 10;

/// A seek, with the search for its target position in each log.
#[derive(Clone, Debug)]
pub struct Seek {
    target: Target,
    drops: bool,
    /// Set for a replay that the cluster has recorded. No chapter gets that twice.
    mark: Option<ReplayMark>,
    coverage: Coverage,
    searches: BTreeMap<LogId, Search>,
    /// The compacted logs, and the returned letters, that the request was not about.
    spared_logs: BTreeSet<LogId>,
    spared_letters: BTreeSet<Location>,
}

/// The search in one log.
#[derive(Clone, Copy, Debug)]
struct Search {
    /// All messages before this position come before the target.
    from: Position,
    /// No file that begins at this seq or later begins before the target.
    until: u64,
    is_over: bool,
    /// The message at `from`, once the search is over.
    found: Option<Stamp>,
}

impl Search {
    const fn new(from: Position) -> Self {
        Self { from, until: u64::MAX, is_over: false, found: None }
    }
}

impl Seek {
    /// Creates a seek to `target`. Unfinished messages before the target are dropped only with
    /// `drops`, or for [`Target::Newest`].
    pub fn new(target: Target, drops: bool) -> Self {
        let drops = drops || target == Target::Newest;
        Self {
            target,
            drops,
            mark: None,
            coverage: Coverage::AllLogs,
            searches: BTreeMap::new(),
            spared_logs: BTreeSet::new(),
            spared_letters: BTreeSet::new(),
        }
    }

    /// Creates the seek for a replay that the cluster has recorded. It leaves out the chapters that
    /// have its `mark` already.
    pub fn recorded(target: Target, drops: bool, mark: ReplayMark, coverage: Coverage) -> Self {
        Self { mark: Some(mark), coverage, ..Self::new(target, drops) }
    }

    /// Ends the search in a log that cannot be read. The channel goes to where that has got, which
    /// is not behind the target.
    pub fn skip_unreadable(&mut self) {
        for search in self.searches.values_mut() {
            search.is_over = true;
        }
    }

    /// Whether the channel may move in this log.
    fn covers<D: Disk>(&self, id: LogId, log: &TopicLog<D>) -> bool {
        let Some(chapter) = &log.chapter else {
            return !id.is_compacted() && self.coverage == Coverage::AllLogs;
        };
        let has_had_it = self.mark.is_some_and(|mark| chapter.replays.contains(mark));
        if id.is_compacted() || chapter.role == Role::Demoted || has_had_it {
            return false;
        }
        self.coverage == Coverage::AllLogs || self.coverage == Coverage::Chapter(chapter.name)
    }

    /// Whether a pending message is dropped, in a log that was not searched.
    fn drops_unsearched(&self, pending: &PendingMessage) -> bool {
        if pending.log_id.is_compacted() {
            return self.drops_compacted(pending);
        }
        self.coverage == Coverage::AllLogs && self.target.is_after(pending.stamp())
    }

    /// The id and the publish time of the first message at the position that was found.
    pub fn found(&self) -> Option<Stamp> {
        self.searches.values().filter_map(|search| search.found).min()
    }
}

/// What a seek does to a channel, as numbers of messages.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Moved {
    /// Finished messages that are delivered again.
    pub again: u64,
    /// Unfinished messages that are dropped.
    pub dropped: u64,
    /// Unfinished messages after the seek.
    pub waiting: u64,
}

impl<D: Disk> Topic<D> {
    /// Runs one step of the search for the target. Returns whether the search is complete.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn search(&mut self, seek: &mut Seek, now: Now) -> io::Result<bool> {
        let is_searched = |id: LogId, log: &TopicLog<D>| {
            let is_over = seek.searches.get(&id).is_some_and(|search| search.is_over);
            !is_over && seek.covers(id, log)
        };
        let retains_in_chapters = self.retains_in_chapters();
        let Some((id, log)) = self.logs.iter_mut().find(|(id, log)| is_searched(*id, log)) else {
            return Ok(true);
        };
        // The files may have more than the replicas retain. The next primary would skip that part.
        let chapter = log.chapter.as_ref().filter(|_| retains_in_chapters);
        let first_retained = chapter.and_then(ChapterInfo::replicas_retain_from).unwrap_or(0);
        let high_watermark = log.high_watermark;
        let target = seek.target;
        let search = seek.searches.entry(id).or_insert(Search::new(Position::default()));
        search.from = match target {
            Target::Newest => high_watermark,
            _ => search.from.max(log.replay_start()).min(high_watermark),
        };
        // A binary search over the first messages of the files finds the one file to read.
        let mut files = log.records.segments();
        files.retain(|file| {
            file.first > search.from && file.first.seq < search.until.min(high_watermark.seq)
        });
        let middle = files.get(files.len() / 2).map(|file| file.first);
        let (from, bytes_max) = middle.map_or((search.from, STEP_BYTES_MAX), |first| (first, 0));
        let steps = &self.settings.clock_steps;
        let mut found = None;
        let mut has_passed = false;
        log.records.read(from, high_watermark.seq, &mut |record: Record<'_>| {
            let timestamp = steps.published(Stamp::of(&record), now);
            let stamp = Stamp { id: record.id, timestamp };
            if !target.is_after(stamp) && record.position.seq >= first_retained {
                found = Some(stamp);
                return ControlFlow::Break(());
            }
            search.from = record.next;
            has_passed = true;
            if record.next.offset - from.offset < bytes_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        match middle {
            Some(first) if !has_passed => search.until = first.seq,
            Some(_) => {}
            None => search.found = found,
        }
        search.is_over = middle.is_none() && (found.is_some() || !has_passed);
        Ok(false)
    }

    /// What [`seek`](Self::seek) would do, or `None` if there is no such channel.
    pub fn preview(&mut self, channel: &str, seek: &Seek) -> Option<Moved> {
        self.collect_updates();
        let ends = self.ends_of_dropped(channel, seek);
        let found = self.channels.get(channel).filter(|_| !self.is_exiting)?;
        let dropped = found.count_older(&ends, |it| seek.drops && seek.drops_unsearched(it));
        let targets = if self.retains_in_chapters() { self.targets(seek) } else { Vec::new() };
        let again = targets.into_iter().map(|(id, from)| {
            self.replayable(found, id, from)
                .count(0, self.logs.get(id).map_or(0, |it| it.high_watermark.seq))
        });
        let again = again.sum();
        Some(Moved {
            again,
            dropped,
            waiting: (found.unfinished() + again).saturating_sub(dropped),
        })
    }

    /// Gives a channel the messages from the position on that [`search`](Self::search) has found.
    /// Returns `None` if there is no such channel.
    pub fn seek(
        &mut self,
        channel: &str,
        seek: &Seek,
        now: Now,
        wakes: &mut Wakes,
    ) -> Option<Moved> {
        let name = self.channels.get_key_value(channel).filter(|_| !self.is_exiting)?.0.clone();
        let seek = &self.spare_compacted(&name, seek);
        let ends = self.ends_of_dropped(channel, seek);
        let found = self.channels.get_mut(channel)?;
        let before = found.unfinished();
        if seek.drops {
            found.drop_older(&ends, |it| seek.drops_unsearched(it), wakes);
        }
        let kept = found.unfinished();

        let mark = seek.mark.unwrap_or_else(|| ReplayMark::new(&name, now.wall));
        for (id, from) in self.targets(seek) {
            self.replay(&name, (id, from), mark, Purpose::Request, now, wakes);
        }
        if self.retains_in_chapters() && seek.coverage == Coverage::AllLogs {
            self.replays.owe_to_own_log(mark);
        }
        self.mark_compacted(seek, mark);
        let waiting = self.channels.get(channel)?.unfinished();
        let again = waiting.saturating_sub(kept);
        Some(Moved { again, dropped: before.saturating_sub(kept), waiting })
    }

    /// The position of the target in each log that a seek covers.
    fn targets(&self, seek: &Seek) -> Vec<(LogId, Position)> {
        let mut targets = Vec::new();
        for (&id, search) in &seek.searches {
            let Some(log) = self.logs.get(id).filter(|log| seek.covers(id, log)) else { continue };
            // Files may have been removed since the search.
            targets.push((id, search.from.max(log.replay_start()).min(log.high_watermark)));
        }
        targets
    }

    fn ends_of_dropped(&mut self, channel: &str, seek: &Seek) -> Ends {
        let targets = if seek.drops { self.targets(seek) } else { Vec::new() };
        self.ends_in(channel, targets)
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::{Batch, MemoryDisk};

    use super::*;
    use crate::IdSource;
    use crate::edge_tests::{
        BY, MINUTE, NOW, consumer, drain, later, publish, recover, seek, topic_with_channel,
    };

    #[test]
    fn a_delayed_job_that_is_finished_after_a_seek_stays_finished_over_a_restart() {
        let disk = MemoryDisk::default();
        let mut topic = topic_with_channel(&disk);
        consumer(&mut topic, "c", BY, 1);
        let ids = IdSource::new(1, 0);
        let now = later(NOW, MINUTE);
        publish(&mut topic, &ids, &["first", "backlog"], 0);
        seek(&mut topic, Seek::new(Target::Oldest, true), NOW);
        publish(&mut topic, &ids, &["delayed"], now.wall);

        // New messages and due ones take turns.
        let wakes = &mut Wakes::default();
        topic.expire(now, wakes);
        let limits = crate::PullLimits { messages_max: 1, bytes_max: 1 << 20 };
        for _ in ["first", "delayed"] {
            let mut id = 0;
            topic.pull("c", BY, limits, now, wakes, &mut |it| id = it.id).expect("reads");
            topic.finish("c", BY, id, now).expect("in flight");
        }
        let mut topic = recover(&disk, None, &topic.checkpoint(now, true));
        consumer(&mut topic, "c", BY, 10);
        assert_eq!(drain(&mut topic, "c", now), ["backlog"]);
    }

    #[test]
    fn a_deferred_publish_between_the_channel_and_the_target_keeps_its_delay() {
        let mut topic = topic_with_channel(&MemoryDisk::default());
        consumer(&mut topic, "c", BY, 10);
        let now = later(NOW, MINUTE);
        let wakes = &mut Wakes::default();
        let mut batch = Batch::new();
        for (body, deliver_at) in [("first", 0), ("waits", 0), ("fails", now.wall), ("last", 0)] {
            batch.push(body.as_bytes(), deliver_at);
        }
        topic.publish(&mut batch, &IdSource::new(1, 0), NOW, wakes).expect("writes");
        let limits = crate::PullLimits { messages_max: 2, bytes_max: 1 << 20 };
        let mut ids = Vec::new();
        topic.pull("c", BY, limits, now, wakes, &mut |it| ids.push(it.id)).expect("reads");
        topic.finish("c", BY, ids[0], now).expect("in flight");
        topic.requeue("c", BY, ids[1], MINUTE, now, wakes).expect("in flight");

        let moved =
            crate::edge_tests::seek(&mut topic, Seek::new(Target::Id(ids[1] + 1), false), now);
        assert_eq!(moved, Moved { again: 0, dropped: 0, waiting: 3 });
        assert_eq!(topic.channels["c"].unfinished(), 3);
        assert_eq!(drain(&mut topic, "c", now), ["waits", "last"]);
        assert_eq!(drain(&mut topic, "c", later(now, MINUTE)), ["fails"]);
    }
}
