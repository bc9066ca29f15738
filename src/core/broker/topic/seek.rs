//! A seek gives a channel the messages from a point in the topic on, which is one position in each
//! log. It [replays](super::replays) the finished ones, and may drop the unfinished ones before.

mod compacted;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{ChapterName, Disk, LogId, Position, Ranges, Record, ReplayMark};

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
        let again = self.targets(seek).into_iter().map(|(id, from)| {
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
            self.replay(&name, (id, from), &Ranges::new(), mark, now, wakes);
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
    use std::time::Duration;

    use grapevine_storage::{Batch, MemoryDisk};

    use super::*;
    use crate::IdSource;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, free, later, open, publish, recover,
        topic_named, topic_with_a_late_message,
    };

    fn seek(topic: &mut Topic<MemoryDisk>, target: Target, now: Now) {
        crate::edge_tests::seek(topic, Seek::new(target, true), now);
    }

    /// A topic with the messages 0 to 99, one each second. Returns their ids.
    fn topic_with_a_past(disk: &MemoryDisk) -> (Topic<MemoryDisk>, Vec<u64>) {
        let mut topic = topic_named("t", disk, 100);
        topic.keep_finished();
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 10);
        let source = IdSource::new(1, 0);
        let mut ids = Vec::new();
        for i in 0..100_u64 {
            let now = later(NOW, Duration::from_secs(i));
            let mut batch = Batch::new();
            batch.push(i.to_string().as_bytes(), 0);
            topic.publish(&mut batch, &source, now, &mut Wakes::default()).expect("writes");
            ids.push(source.high_water() - IdSource::STEP);
        }
        (topic, ids)
    }

    fn numbers(range: std::ops::Range<u64>) -> Vec<String> {
        range.map(|i| i.to_string()).collect()
    }

    #[test]
    fn a_channel_gets_what_comes_from_its_new_position_on_and_nothing_else() {
        let disk = MemoryDisk::default();
        let (mut topic, ids) = topic_with_a_past(&disk);
        assert!(
            topic.logs.own.records.segments().len() > 3,
            "positions are searched in several files"
        );
        assert_eq!(drain(&mut topic, "c", NOW), numbers(0..100));
        let at = |second| later(NOW, Duration::from_secs(second)).wall;
        for (target, first) in [
            (Target::Oldest, 0),
            (Target::Time(at(0) - 1), 0),
            (Target::Time(at(41)), 41),
            (Target::Time(at(41) + 1), 42),
            (Target::Id(ids[99]), 99),
            (Target::Id(ids[57] - 1), 57),
            (Target::Id(u64::MAX), 100),
            (Target::Newest, 100),
        ] {
            seek(&mut topic, target, NOW);
            assert_eq!(drain(&mut topic, "c", NOW), numbers(first..100), "{target:?}");
        }
        assert_eq!(topic.preview("d", &Seek::new(Target::Oldest, false)), None);
    }

    #[test]
    fn deferred_messages_of_the_past_keep_their_time_also_over_a_restart() {
        let disk = MemoryDisk::default();
        let (mut topic, _) = topic_with_a_past(&disk);
        let due = later(NOW, MINUTE).wall;
        publish(&mut topic, &IdSource::new(1, u64::MAX >> 1), &["late"], due);
        assert_eq!(drain(&mut topic, "c", NOW).len(), 100);
        seek(&mut topic, Target::Oldest, NOW);
        let checkpoint = topic.checkpoint(NOW, true);
        assert_eq!(drain(&mut topic, "c", NOW).len(), 100);
        assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)), ["late"]);
        seek(&mut topic, Target::Oldest, later(NOW, 2 * MINUTE));
        let again = drain(&mut topic, "c", later(NOW, 2 * MINUTE));
        assert_eq!((again.len(), &*again[100]), (101, "late"), "its time has come");
        drop(topic);

        let mut topic = recover(&disk, None, &checkpoint);
        consumer(&mut topic, "c", BY, 10);
        assert_eq!(drain(&mut topic, "c", NOW), numbers(0..100));
        assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)), ["late"]);
    }

    #[test]
    fn files_that_a_channel_has_gone_back_to_are_not_removed() {
        let disk = MemoryDisk::default();
        let (mut topic, _) = topic_with_a_past(&disk);
        topic.keeps_finished = false;
        assert_eq!(drain(&mut topic, "c", NOW).len(), 100);
        let checkpoint = topic.checkpoint(NOW, true);
        seek(&mut topic, Target::Oldest, NOW); // while the checkpoint is written
        assert_eq!(free(&mut topic, &checkpoint, true), 0);
        assert_eq!(drain(&mut topic, "c", NOW).len(), 100);
        let checkpoint = topic.checkpoint(NOW, true);
        assert!(free(&mut topic, &checkpoint, true) > 0);
    }

    #[test]
    fn old_messages_that_were_moved_come_once() {
        for is_removed in [false, true] {
            let disk = MemoryDisk::default();
            let compacted = MemoryDisk::default();
            let mut topic = topic_with_a_late_message(&disk);
            assert!(topic.compact(false, &mut || Ok(open(&compacted))).expect("moves"));
            if is_removed {
                let checkpoint = topic.checkpoint(NOW, true);
                free(&mut topic, &checkpoint, true);
            }
            seek(&mut topic, Target::Oldest, NOW);
            let mut got = drain(&mut topic, "c", NOW);
            got.extend(drain(&mut topic, "c", later(NOW, 2 * MINUTE)));
            assert_eq!(got.iter().filter(|body| **body == "late").count(), 1, "{is_removed}");
        }
    }

    #[test]
    fn a_deferred_publish_that_was_finished_ahead_of_the_channel_comes_again() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        topic.keep_finished();
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 1);
        let now = later(NOW, MINUTE);
        let mut batch = Batch::new();
        batch.push(b"first", 0);
        batch.push(b"waits", 0);
        batch.push(b"deferred", now.wall);
        topic
            .publish(&mut batch, &IdSource::new(1, 0), NOW, &mut Wakes::default())
            .expect("writes");

        // New messages and due ones take turns.
        topic.expire(now, &mut Wakes::default());
        let limits = crate::PullLimits { messages_max: 1, bytes_max: 1 << 20 };
        let mut got = Vec::new();
        for expected in ["first", "deferred"] {
            let mut take = |it: crate::Delivery<'_>| got.push((it.id, it.body.to_vec()));
            topic.pull("c", BY, limits, now, &mut Wakes::default(), &mut take).expect("reads");
            let (id, body) = got.last().expect("a message");
            assert_eq!(body, expected.as_bytes());
            topic.finish("c", BY, *id, now).expect("in flight");
        }

        // The channel stands at this target already.
        let waits = Target::Id(got[0].0 + 1);
        crate::edge_tests::seek(&mut topic, Seek::new(waits, false), now);
        assert_eq!(drain(&mut topic, "c", now), ["waits", "deferred"]);
    }

    #[test]
    fn a_deferred_publish_between_the_channel_and_the_target_keeps_its_delay() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        channel(&mut topic, "c");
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

    #[test]
    fn a_job_in_a_replay_keeps_its_attempts_and_its_delay_also_over_a_restart() {
        for restarts in [false, true] {
            let disk = MemoryDisk::default();
            let (mut topic, ids) = topic_with_a_past(&disk);
            let wakes = &mut Wakes::default();
            let limits = crate::PullLimits { messages_max: 1, bytes_max: 1 << 20 };
            topic.pull("c", BY, limits, NOW, wakes, &mut |_| {}).expect("reads");
            topic.requeue("c", BY, ids[0], MINUTE, NOW, wakes).expect("in flight");
            assert_eq!(drain(&mut topic, "c", NOW), numbers(1..100));

            seek(&mut topic, Target::Oldest, NOW);
            if restarts {
                topic = recover(&disk, None, &topic.checkpoint(NOW, true));
                consumer(&mut topic, "c", BY, 10);
            }
            assert_eq!(topic.channels["c"].unfinished(), 100);
            assert_eq!(drain(&mut topic, "c", NOW), numbers(1..100));
            let mut got = Vec::new();
            let mut take = |it: crate::Delivery<'_>| got.push((it.id, it.attempts));
            topic.pull("c", BY, limits, later(NOW, MINUTE), wakes, &mut take).expect("reads");
            assert_eq!(got, [(ids[0], 2)]);
        }
    }

    #[test]
    fn unfinished_messages_go_only_on_request_and_are_counted() {
        let (mut topic, ids) = topic_with_a_past(&MemoryDisk::default());
        let limits = crate::PullLimits { messages_max: 10, bytes_max: 1 << 20 };
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut |_| {}).expect("reads");
        for &id in ids[2..10].iter() {
            topic.finish("c", BY, id, NOW).expect("in flight");
        }
        for (index, drops, (again, dropped, waiting)) in
            [(50, false, (0, 0, 92)), (5, false, (5, 0, 97)), (50, true, (0, 47, 50))]
        {
            let moved =
                crate::edge_tests::seek(&mut topic, Seek::new(Target::Id(ids[index]), drops), NOW);
            assert_eq!(moved, Moved { again, dropped, waiting });
            assert_eq!(topic.channels["c"].unfinished(), waiting);
        }
        assert_eq!(drain(&mut topic, "c", NOW), numbers(50..100));
    }
}
