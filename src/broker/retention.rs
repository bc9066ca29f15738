//! Retention: finished messages stay for a time, so that channels can go back to them.

use std::ops::ControlFlow;

use grapevine_protocol::Moment;
use grapevine_storage::{Cursor, Disk, Record, SegmentInfo};

use crate::Topic;
use crate::clock::{Now, Stamp};

/// State of a topic's retention.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// Whether retention is off because the disk is full.
    pub(crate) yields: bool,
    /// Files before this place have made room for new messages.
    given_up: Cursor,
    /// The last place whose publish time was read, and that time.
    next: Option<(Cursor, Stamp)>,
    /// Time of the last publish, or of the first look after a start.
    pub(crate) last: Option<Moment>,
    /// The first message that retention keeps, if there is a policy.
    pub(crate) from: Option<Cursor>,
}

impl<D: Disk> Topic<D> {
    /// The first message that must stay. `floor`: all messages before it are finished.
    ///
    /// A file is removed when the first message after it is too old. The newest file is removed
    /// when the last publish is too old.
    pub(crate) fn retained_from(&mut self, floor: Cursor, now: Now) -> Cursor {
        mutant!(P04, return floor);
        let Some(time) = self.bounds.rules.retention.filter(|_| !self.retention.yields) else {
            self.retention.from = None;
            return floor;
        };
        let until = now.wall.saturating_sub(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
        let (segments, end) = (self.log.segments(), self.log.end());
        let last = *self.retention.last.get_or_insert(now.mono);
        let mut kept = segments.first().map_or_else(|| self.log.start(), |first| first.first);
        for segment in segments.iter().skip(1) {
            match self.published_at(segment.first) {
                Some(stamp) if self.settings.clock_steps.published(stamp, now) <= until => {
                    kept = segment.first
                }
                Some(_) | None => break,
            }
        }
        if now.mono.since(last) >= time {
            kept = end;
        }
        kept = kept.max(self.retention.given_up);
        self.retention.from = Some(kept);
        kept.min(floor)
    }

    /// Bytes of finished messages that only retention keeps.
    pub fn history_bytes(&self) -> u64 {
        let first =
            self.retention.from.and_then(|_| self.log.segments().first().map(|it| it.first));
        first.map_or(0, |first| self.floor().offset.saturating_sub(first.offset))
    }

    /// The id of the oldest message that only retention keeps. Ids grow with time in all topics.
    pub fn oldest_history(&mut self) -> Option<u64> {
        let first = self.oldest_history_file()?.first;
        Some(self.published_at(first).map_or(0, |(id, _)| id))
    }

    /// Lets the oldest file of history go, once all its messages are finished. Returns its bytes.
    pub fn give_up_history(&mut self) -> u64 {
        let Some(oldest) = self.oldest_history_file() else { return 0 };
        self.retention.given_up = oldest.end;
        if oldest.end == self.log.end() {
            self.log.roll();
            self.log.give_up_last();
        }
        oldest.bytes
    }

    fn oldest_history_file(&self) -> Option<SegmentInfo> {
        let from = self.retention.from?.max(self.retention.given_up);
        let oldest = self.log.segments().into_iter().find(|segment| segment.end > from)?;
        (oldest.first < self.floor()).then_some(oldest)
    }

    /// Id and timestamp of the first message from `place` on. `None`: no message can be read there.
    fn published_at(&mut self, place: Cursor) -> Option<Stamp> {
        if let Some((known, at)) = self.retention.next
            && known == place
        {
            return Some(at);
        }
        let (mut found, end) = (None, self.log.end().seq);
        let read = self.log.read(place, end, &mut |record: Record<'_>| {
            found = Some((record.id, record.timestamp));
            ControlFlow::Break(())
        });
        let at = found.filter(|_| read.is_ok())?;
        self.retention.next = Some((place, at));
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use grapevine_storage::{Disk as _, MemoryDisk};

    use super::*;
    use crate::Seek;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, later, publish_at, seek, topic_named,
    };
    use crate::{IdSource, Pattern, Policies, Policy, Rules, Target};

    /// A topic that keeps finished messages for ten minutes.
    fn topic_on(disk: &MemoryDisk) -> Topic<MemoryDisk> {
        let mut topic = topic_named("t", disk, 100);
        let rules = Rules { retention: Some(10 * MINUTE), ..Rules::default() };
        let pattern = Pattern::new("*").expect("valid");
        let policy = Policy { topic: pattern, channel: None, rules };
        topic.set_policies(&Arc::new(Policies::new(vec![policy])));
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 10);
        topic
    }

    fn save(topic: &mut Topic<MemoryDisk>, disk: &MemoryDisk, now: Now) {
        let checkpoint = topic.checkpoint(now, true);
        for name in topic.checkpointed(&checkpoint, true).log {
            disk.remove(&name).expect("removes");
        }
    }

    #[test]
    fn finished_messages_stay_for_their_time_unless_the_disk_is_full() {
        let disk = MemoryDisk::default();
        let (mut topic, ids) = (topic_on(&disk), IdSource::new(1, 0));
        // The messages of one minute fill about one file.
        for minute in 0..30 {
            let now = later(NOW, minute * MINUTE);
            for _ in 0..14 {
                publish_at(&mut topic, &ids, &["x".repeat(30).as_str()], now);
            }
            drain(&mut topic, "c", now);
            save(&mut topic, &disk, now);
        }
        let now = later(NOW, 29 * MINUTE);
        let files = disk.list().expect("lists").len();
        assert!((10..14).contains(&files), "{files}");
        seek(&mut topic, Seek::new(Target::Oldest, true), now);
        assert!(drain(&mut topic, "c", now).len() >= 10 * 14);
        topic.retention.yields = true;
        save(&mut topic, &disk, later(now, Duration::from_secs(1)));
        assert_eq!(disk.list().expect("lists").len(), 1);
    }

    #[test]
    fn a_topic_that_gets_no_messages_any_more_forgets_the_last_ones_too() {
        let disk = MemoryDisk::default();
        let (mut topic, ids) = (topic_on(&disk), IdSource::new(1, 0));
        publish_at(&mut topic, &ids, &["one", "two"], NOW);
        assert_eq!(drain(&mut topic, "c", NOW).len(), 2);
        topic.give_up_last();
        for (minutes, messages) in [(9, 2), (11, 0)] {
            let now = later(NOW, minutes * MINUTE);
            save(&mut topic, &disk, now);
            seek(&mut topic, Seek::new(Target::Oldest, true), now);
            assert_eq!(drain(&mut topic, "c", now).len(), messages, "after {minutes} minutes");
        }
    }

    #[test]
    fn history_makes_room_file_by_file_and_unfinished_messages_stay() {
        let disk = MemoryDisk::default();
        let (mut topic, ids) = (topic_on(&disk), IdSource::new(1, 0));
        (0..60).for_each(|_| publish_at(&mut topic, &ids, &["x".repeat(30).as_str()], NOW));
        drain(&mut topic, "c", NOW);
        publish_at(&mut topic, &ids, &["waits"], NOW);
        save(&mut topic, &disk, NOW);
        let files = topic.log.segments().len();
        assert!(topic.give_up_history() > 0);
        save(&mut topic, &disk, NOW);
        assert_eq!(topic.log.segments().len(), files - 1);
        while topic.give_up_history() > 0 {}
        save(&mut topic, &disk, NOW);
        assert_eq!((topic.log.segments().len(), topic.oldest_history()), (1, None));
        assert_eq!(drain(&mut topic, "c", NOW), ["waits"]);
    }
}
