//! Retention keeps finished messages for a time, so that channels can replay them.

use std::io;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::{Disk, LogId, Position, SegmentInfo};

use crate::chapter::{ChapterInfo, Role};
use crate::clock::Now;
use crate::expiry::{AgeLimit, Expiry};
use crate::limits::Head;
use crate::topic::gauge::first_at;
use crate::topic_log::TopicLog;
use crate::{Forgotten, Topic};

/// An idle topic with a shorter retention is checked in each round. The usual minute between two
/// checks would be too much of it.
const SHORT_RETENTION: Duration = Duration::from_secs(3600);

/// The retention state of one log.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The files before this position were given up to free disk space for new messages.
    given_up: Position,
    /// Chapters have copies of the records before this position.
    exported: Position,
    /// The first record of the file that a full disk would give up next.
    oldest: Option<Head>,
    expiry: Expiry,
    /// The first message that retention keeps, if there is a policy.
    pub(crate) from: Option<Position>,
}

impl<D: Disk> Topic<D> {
    /// The position of the first message that must be kept. All messages before `floor` are
    /// finished.
    pub(crate) fn retained_from(&mut self, id: LogId, floor: Position, now: Now) -> Position {
        mutant!(IgnoresRetention, return floor);
        let Some(log) = self.logs.get_mut(id) else { return floor };

        // A compacted log has only unfinished messages, and a demoted one is retained elsewhere.
        let may_retain = !id.is_compacted() && log.role() != Some(Role::Demoted);
        let Some(time) = self.limits.rules().retention.filter(|_| may_retain && !self.is_disk_full)
        else {
            log.retention.from = None;
            return floor;
        };

        let limit = AgeLimit::new(time, now, &self.settings.clock_steps);
        let mut kept = log.retention.expiry.first_retained(&mut log.records, limit);
        // Other logs may keep the topic from ever being quiet, which would free this file too.
        if kept == log.records.end() {
            log.records.give_up_last();
        }

        kept = kept.max(log.retention.given_up).max(log.retention.exported);
        log.retention.from = Some(kept);
        kept.min(floor)
    }

    /// Whether retained messages would go too late if the topic's rounds were skipped.
    pub(crate) fn expires_soon(&self) -> bool {
        let Some(retention) = self.limits.rules().retention else { return false };
        let mut retaining = self.logs.iter().filter(|(_, log)| log.retention.from.is_some());
        retaining.any(|(id, log)| {
            log.retention.expiry.is_behind()
                || retention < SHORT_RETENTION && log.records.start() < self.floor(id)
        })
    }

    /// Takes the files out of a retained chapter that its saved state no longer needs.
    pub(crate) fn release_expired(&mut self, id: LogId) -> Option<Forgotten<D>> {
        let TopicLog { records, chapter, .. } = self.logs.get_mut(id)?;
        let below = chapter.as_ref().filter(|chapter| chapter.is_retained())?.free_below();
        records.give_up_last();
        let segments = records.release_before(below);
        let disk = records.disk().clone();
        (!segments.is_empty()).then_some(Forgotten { disk, segments, has_replicas: true })
    }

    /// Whether the topic retains messages. They belong in chapters then, even without replicas,
    /// because only chapters can move to another node.
    pub fn retains_in_chapters(&self) -> bool {
        self.limits.rules().retention.is_some() && !self.name.is_ephemeral()
    }

    /// Tells the replicas, with the next updates, which records they need not retain any more.
    pub fn review_retention(&mut self, now: Now) {
        let is_retained =
            |log: &TopicLog<D>| log.chapter.as_ref().is_some_and(ChapterInfo::is_retained);
        for id in self.logs.oldest_first(|_, log| is_retained(log)) {
            let floor = self.floor(id);
            let first =
                if self.retains_in_chapters() { self.retained_from(id, floor, now) } else { floor };
            if let Some(TopicLog { chapter: Some(chapter), high_watermark, .. }) =
                self.logs.get_mut(id)
            {
                chapter.retain_from(first.seq, high_watermark.seq);
            }
        }
    }

    /// Number of finished messages that only retention keeps, and that no replica has.
    pub fn retained_messages(&self) -> u64 {
        let staying = self.logs.iter().filter_map(|(id, log)| {
            let moves_from = log.chapter.as_ref().and_then(ChapterInfo::replicas_retain_from);
            let end = self.floor(id).seq.min(moves_from.unwrap_or(u64::MAX));
            Some(end.saturating_sub(log.retention.from?.max(log.replay_start()).seq))
        });
        staying.sum()
    }

    /// Bytes of finished messages that only retention keeps.
    pub fn retained_bytes(&self) -> u64 {
        let kept = self.logs.iter().filter(|(_, log)| log.retention.from.is_some());
        let bytes = kept.filter_map(|(id, log)| {
            let first = log.records.segments().first()?.first;
            Some(log.retained_end(self.floor(id)).offset.saturating_sub(first.offset))
        });
        bytes.sum()
    }

    /// Bytes of exported messages whose file is not removed yet.
    pub fn exported_bytes(&self) -> u64 {
        let own = &self.logs.own;
        let Some(end) = own.exported_end() else { return 0 };
        own.records.segments().first().map_or(0, |file| end.offset - file.first.offset)
    }

    /// The id of the oldest message that only retention keeps. Ids grow with time in all topics.
    pub fn oldest_retained(&mut self) -> Option<u64> {
        self.oldest_retained_file().map(|(message, ..)| message)
    }

    /// Allows the oldest retained file to be removed once all its messages are finished. Returns
    /// its size in bytes.
    pub fn give_up_retained(&mut self) -> u64 {
        let Some((_, id, oldest)) = self.oldest_retained_file() else { return 0 };
        let Some(log) = self.logs.get_mut(id) else { return 0 };
        log.retention.given_up = oldest.end;
        log.allow_removal_up_to(oldest.end);
        oldest.bytes
    }

    /// Gives up the messages from before the wall time `cutoff`, at which the cluster has deleted
    /// the topic. This node may keep the topic for newer ones.
    ///
    /// # Errors
    ///
    /// A log cannot be read.
    pub fn end_retention_before(&mut self, cutoff: i64, now: Now) -> io::Result<()> {
        if !self.retains_in_chapters() {
            return Ok(());
        }
        for (id, end) in self.ends_of_older(cutoff, now)? {
            let Some(log) = self.logs.get_mut(id) else { continue };
            log.retention.given_up = log.retention.given_up.max(end);
            if let Some(chapter) = &mut log.chapter {
                chapter.retain_from(end.seq, log.high_watermark.seq);
            }
        }
        Ok(())
    }

    /// The oldest retained file, with the id of its first message and the id of its log.
    fn oldest_retained_file(&mut self) -> Option<(u64, LogId, SegmentInfo)> {
        let ids = self.logs.oldest_first(|_, log| log.retention.from.is_some());
        let files = ids.into_iter().filter_map(|id| {
            let floor = self.floor(id);
            let log = self.logs.get_mut(id)?;
            let from = log.retention.from?.max(log.retention.given_up);
            let oldest = log.records.segments().into_iter().find(|segment| segment.end > from)?;
            let stamp = first_at(&mut log.records, oldest.first, &mut log.retention.oldest);
            let message = stamp.map_or(0, |stamp| stamp.id);
            (oldest.first < log.retained_end(floor)).then_some((message, id, oldest))
        });
        files.min_by_key(|(message, ..)| *message)
    }
}

impl<D: Disk> TopicLog<D> {
    /// Gives up all records of a chapter if its replicas have done so. The deletion of a topic may
    /// have reached only them, because the chapter was about to be attached.
    pub(crate) fn end_retention_with_replicas(&mut self) {
        let end = self.records.end();
        let first_retained = self.chapter.as_ref().and_then(|it| it.replicas_retain_from());
        if first_retained.is_some_and(|first| first >= end.seq) {
            self.retention.given_up = end;
        }
    }

    /// Leaves the records before `end` to the chapters that have their copies.
    pub(crate) fn end_retention_of_exported(&mut self, end: Position) {
        self.retention.exported = self.retention.exported.max(end);
        self.retention.from = self.retention.from.map(|from| from.max(end));
        self.allow_removal_up_to(end);
    }

    /// Where those records end, while a file has any of them.
    pub(crate) fn exported_end(&self) -> Option<Position> {
        // The log may begin within its first file, but a start finds all of that.
        let end = Some(self.retention.exported).filter(|end| end.seq > 0)?;
        self.records.segments().first().is_some_and(|file| file.first < end).then_some(end)
    }

    /// The first record that a replay gets from this log.
    pub(crate) fn replay_start(&self) -> Position {
        self.records.start().max(self.retention.exported)
    }

    /// Lets the last file go too, if it ends here.
    fn allow_removal_up_to(&mut self, end: Position) {
        if end == self.records.end() {
            self.records.roll();
            self.records.give_up_last();
        }
    }

    /// Where the files end that only retention keeps. All messages before `floor` are finished.
    fn retained_end(&self, floor: Position) -> Position {
        let is_retained = self.chapter.as_ref().is_some_and(ChapterInfo::is_retained);
        if is_retained { floor } else { self.free_below(floor) }
    }

    /// Ends the last file before an append, if it has had its share of the `retention`.
    pub(crate) fn end_file_if_due(&mut self, retention: Duration, now: Moment) {
        self.retention.expiry.roll_if_due(&mut self.records, retention, now);
    }
}

#[cfg(test)]
mod tests {

    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, later, policy_for_all, publish_at, topic_named,
    };
    use crate::{ClockStep, IdSource, Rules};

    /// A topic that keeps finished messages for ten minutes.
    fn topic_on(disk: &MemoryDisk) -> Topic<MemoryDisk> {
        let mut topic = topic_named("t", disk, 100);
        let rules = Rules { retention: Some(10 * MINUTE), ..Rules::default() };
        topic.set_policies(&policy_for_all(rules));
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 10);
        topic
    }

    fn retained(topic: &Topic<MemoryDisk>) -> u64 {
        topic.logs.own.high_watermark.seq - topic.logs.own.replay_start().seq
    }

    fn save(topic: &mut Topic<MemoryDisk>, now: Now) {
        let checkpoint = topic.checkpoint(now, true);
        crate::edge_tests::free(topic, &checkpoint, true);
    }

    #[test]
    fn finished_messages_stay_for_their_time_unless_the_disk_is_full() {
        let disk = MemoryDisk::default();
        let mut topic = topic_on(&disk);
        let ids = IdSource::new(1, 0);
        // The messages of one minute fill about one file.
        for minute in 0..30 {
            let now = later(NOW, minute * MINUTE);
            for _ in 0..14 {
                publish_at(&mut topic, &ids, &["x".repeat(30).as_str()], now);
            }
            drain(&mut topic, "c", now);
            save(&mut topic, now);
        }
        let now = later(NOW, 29 * MINUTE);
        let files = disk.list().expect("lists").len();
        assert!((10..14).contains(&files), "{files}");
        assert!(retained(&topic) >= 10 * 14);
        topic.is_disk_full = true;
        save(&mut topic, later(now, Duration::from_secs(1)));
        assert_eq!(disk.list().expect("lists").len(), 1);
    }

    #[test]
    fn a_topic_that_gets_no_messages_any_more_forgets_the_last_ones_too() {
        let disk = MemoryDisk::default();
        let mut topic = topic_on(&disk);
        let ids = IdSource::new(1, 0);
        publish_at(&mut topic, &ids, &["one", "two"], NOW);
        assert_eq!(drain(&mut topic, "c", NOW).len(), 2);
        topic.give_up_last();
        for (minutes, messages) in [(9, 2), (11, 0)] {
            let now = later(NOW, minutes * MINUTE);
            save(&mut topic, now);
            assert_eq!(retained(&topic), messages, "after {minutes} minutes");
        }
    }

    #[test]
    fn retained_messages_free_disk_space_file_by_file_and_unfinished_messages_stay() {
        let disk = MemoryDisk::default();
        let mut topic = topic_on(&disk);
        let ids = IdSource::new(1, 0);
        for _ in 0..60 {
            publish_at(&mut topic, &ids, &["x".repeat(30).as_str()], NOW);
        }
        drain(&mut topic, "c", NOW);
        publish_at(&mut topic, &ids, &["waits"], NOW);
        save(&mut topic, NOW);
        let files = topic.logs.own.records.segments().len();
        assert!(topic.give_up_retained() > 0);
        save(&mut topic, NOW);
        assert_eq!(topic.logs.own.records.segments().len(), files - 1);
        while topic.give_up_retained() > 0 {}
        save(&mut topic, NOW);
        assert_eq!((topic.logs.own.records.segments().len(), topic.oldest_retained()), (1, None));
        assert_eq!(drain(&mut topic, "c", NOW), ["waits"]);
    }

    #[test]
    fn a_slow_topic_keeps_each_message_for_its_time_and_at_most_a_quarter_longer() {
        for minutes_between in [1, 3, 9] {
            let mut topic = topic_on(&MemoryDisk::default());
            let ids = IdSource::new(1, 0);
            for minute in 0..40_u32 {
                let now = later(NOW, minute * MINUTE);
                if minute.is_multiple_of(minutes_between) {
                    publish_at(&mut topic, &ids, &["x"], now);
                }
                drain(&mut topic, "c", now);
                save(&mut topic, now);
                let of_age = |age: u32| (minute + 1).saturating_sub(age).div_ceil(minutes_between);
                let removed = topic.logs.own.records.start().seq as u32;
                assert!((of_age(12)..=of_age(10)).contains(&removed), "{removed} at {minute}");
            }
        }
    }

    /// Whether a process finds a message of [`NOW`] expired, which another one has stored.
    fn is_expired_at_first_sight(uptime: Duration, wall: i64, step: Option<ClockStep>) -> bool {
        let mut topic = topic_on(&MemoryDisk::default());
        publish_at(&mut topic, &IdSource::new(1, 0), &["x"], NOW);
        topic.logs.own.retention = Retention::default();
        if let Some(step) = step {
            topic.settings().clock_steps.add(step);
        }
        let end = topic.end_of(LogId::OWN);
        topic.retained_from(LogId::OWN, end, Now { mono: Moment::default() + uptime, wall }) == end
    }

    #[test]
    fn a_new_process_counts_from_the_publish_once_its_clock_has_had_time_to_be_set() {
        let wall = |minutes: u32| later(NOW, minutes * MINUTE).wall;
        assert!(!is_expired_at_first_sight(MINUTE, wall(9), None));
        assert!(is_expired_at_first_sight(MINUTE, wall(10), None));
        assert!(!is_expired_at_first_sight(Duration::from_secs(5), wall(1000), None));
    }

    #[test]
    fn a_jump_of_the_clock_ages_no_message_from_before_it_or_from_a_node_without_it() {
        const DAY: i64 = 86_400_000_000_000;
        for from in [NOW.wall + 1, NOW.wall - 1] {
            let at = Moment::default();
            let step = ClockStep { at, below_id: u64::MAX, started: from, from, to: from + DAY };
            let wall = |minutes: u32| later(NOW, minutes * MINUTE).wall + DAY;
            assert!(!is_expired_at_first_sight(MINUTE, wall(9), Some(step)));
            assert!(is_expired_at_first_sight(MINUTE, wall(10), Some(step)));
        }
    }
}
