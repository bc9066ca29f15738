//! Moving a channel to another place of the topic's log.
//!
//! A channel that goes back gets finished messages again, as far as the files still have them.
//! Deferred publishes among them are found while reading: a search would read the whole log under
//! the topic's lock. Until the channel has passed them, its checkpoints tell a start to search
//! there. Messages deferred in the meantime may then come twice.

use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Cursor, Disk, Record};

use crate::Channel;
use crate::changes::Place;
use crate::clock::Now;
use crate::in_flight::Held;
use crate::topic::{Topic, Wakes};

/// The place to which a channel moves.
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
}

impl Target {
    /// Whether a message comes before the target.
    const fn is_after(self, id: u64, timestamp: i64) -> bool {
        match self {
            Self::Oldest => false,
            Self::Newest => true,
            Self::Time(at) => timestamp < at,
            Self::Id(first) => id < first,
        }
    }
}

impl<D: Disk> Topic<D> {
    /// Moves a channel to `target`. The channel gets all messages from there on that the node has,
    /// and none before. Messages in flight are taken from their consumers, and come again if they
    /// are after `target`. Returns `false` if there is no such channel.
    ///
    /// # Errors
    ///
    /// When the log cannot be read. Then nothing has changed.
    pub fn seek(
        &mut self,
        channel: &str,
        target: Target,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<bool> {
        if self.is_exiting || !self.channels.contains_key(channel) {
            return Ok(false);
        }
        let to = self.place_of(target)?;
        let mut first_id = u64::MAX;
        self.log.read(to, self.released.seq, &mut |record: Record<'_>| {
            first_id = record.id;
            ControlFlow::Break(())
        })?;
        let released = self.released;
        if let Some(channel) = self.channels.get_mut(channel) {
            // Old messages that only the side log has stay. All others are read again.
            let stays =
                |held: &Held| held.id < first_id && !target.is_after(held.id, held.timestamp);
            channel.go_to(to, released, stays, wakes);
            channel.expire(now, wakes);
            self.next_due = self.next_due.min(channel.next_due);
        }
        Ok(true)
    }

    /// The first message of the log that does not come before `target`.
    fn place_of(&mut self, target: Target) -> io::Result<Cursor> {
        let (start, released) = (self.log.start().min(self.released), self.released);
        match target {
            Target::Oldest => return Ok(start),
            Target::Newest => return Ok(released),
            Target::Time(_) | Target::Id(_) => {}
        }
        let segments = self.log.segments();
        let (mut low, mut high) = (0, segments.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.first_from(segments[middle].first, target)? {
                Some((_, true)) => low = middle + 1,
                Some((_, false)) | None => high = middle,
            }
        }
        // One file is read to its end at most.
        let from = low.checked_sub(1).map_or(start, |last| segments[last].first.max(start));
        let mut place = released;
        self.log.read(from, released.seq, &mut |record: Record<'_>| {
            if target.is_after(record.id, record.timestamp) {
                return ControlFlow::Continue(());
            }
            place = record.cursor;
            ControlFlow::Break(())
        })?;
        Ok(place)
    }

    /// The first message from `cursor` on, and whether it comes before `target`.
    fn first_from(&mut self, cursor: Cursor, target: Target) -> io::Result<Option<(Cursor, bool)>> {
        let mut found = None;
        self.log.read(cursor, self.released.seq, &mut |record: Record<'_>| {
            found = Some((record.cursor, target.is_after(record.id, record.timestamp)));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }
}

impl Channel {
    fn go_to(
        &mut self,
        to: Cursor,
        released: Cursor,
        stays: impl Fn(&Held) -> bool,
        wakes: &mut Wakes,
    ) {
        let moved = self.held.iter().filter(|(_, held)| held.is_side && stays(held));
        let moved: Vec<_> =
            moved.map(|(place, held)| (self.held.due_at(place), held.clone())).collect();
        self.new_from = self.new_from.max(self.next);
        self.empty(released, wakes);
        self.next = to;
        self.deferred_from = released;
        for (due, held) in moved {
            match due {
                Some(due) => self.defer(held, due),
                None => self.held.add_ready(held),
            }
        }
    }

    /// Whether the channel may meet deferred publishes that are not in its deferred set.
    pub(crate) fn is_behind_deferred(&self) -> bool {
        self.next < self.deferred_from
    }

    /// Whether the deferred set lacks a deferred publish, because the channel has gone back.
    pub(crate) fn lacks_deferred(&self, record: &Record<'_>) -> bool {
        record.cursor < self.deferred_from
    }

    /// Passes a deferred publish that was read from the log. Returns `false` if it must be
    /// delivered at once: the channel has gone back, and the delay is over.
    pub(crate) fn pass_deferred(&mut self, record: &Record<'_>, now: Now) -> bool {
        if !self.lacks_deferred(record) {
            // The deferred set has had this message since its release.
            self.deferred_ahead = self.deferred_ahead.saturating_sub(1);
            return true;
        }
        if record.deliver_at <= now.wall {
            return false;
        }
        self.defer(Held::new(record), now.due(record.deliver_at, record.timestamp));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::{Batch, ChannelSave, Disk as _, MemoryDisk};

    use super::*;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, later, open, publish, recover, topic_named,
        topic_with_a_late_message,
    };
    use crate::{Checkpoint, IdSource};

    fn seek(topic: &mut Topic<MemoryDisk>, target: Target, now: Now) {
        assert!(topic.seek("c", target, now, &mut Wakes::default()).expect("reads"));
    }

    /// A topic with the messages 0 to 99, one each second. Returns their ids.
    fn topic_with_a_past(disk: &MemoryDisk) -> (Topic<MemoryDisk>, Vec<u64>) {
        let mut topic = topic_named("t", disk, 100);
        topic.keep_finished();
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 10);
        let (source, mut ids) = (IdSource::new(1, 0), Vec::new());
        for i in 0..100_u64 {
            let (now, mut batch) = (later(NOW, Duration::from_secs(i)), Batch::new());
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
    fn a_channel_gets_what_comes_from_its_new_place_on_and_nothing_else() {
        let disk = MemoryDisk::default();
        let (mut topic, ids) = topic_with_a_past(&disk);
        assert!(topic.log.segments().len() > 3, "places are searched in several files");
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
        assert!(!topic.seek("d", Target::Oldest, NOW, &mut Wakes::default()).expect("reads"));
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

        let Checkpoint { state, channels, .. } = checkpoint;
        let [(_, ChannelSave::Whole { state: saved, .. })] = &channels[..] else { panic!("whole") };
        let state = state.expect("all was asked for");
        let mut topic = recover(&disk, None, state, vec![("c", saved.clone())]);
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
        assert_eq!(topic.checkpointed(&checkpoint, true).log, [""; 0]);
        assert_eq!(drain(&mut topic, "c", NOW).len(), 100);
        let checkpoint = topic.checkpoint(NOW, true);
        assert!(!topic.checkpointed(&checkpoint, true).log.is_empty());
    }

    #[test]
    fn old_messages_that_were_moved_come_once() {
        for is_removed in [false, true] {
            let (disk, side) = (MemoryDisk::default(), MemoryDisk::default());
            let mut topic = topic_with_a_late_message(&disk);
            assert!(topic.relocate(false, &mut || Ok(open(&side))).expect("moves"));
            if is_removed {
                let checkpoint = topic.checkpoint(NOW, true);
                let removed = topic.checkpointed(&checkpoint, true).log;
                removed.iter().for_each(|name| disk.remove(name).expect("removes"));
            }
            seek(&mut topic, Target::Oldest, NOW);
            let mut got = drain(&mut topic, "c", NOW);
            got.extend(drain(&mut topic, "c", later(NOW, 2 * MINUTE)));
            assert_eq!(got.iter().filter(|body| **body == "late").count(), 1, "{is_removed}");
        }
    }
}
