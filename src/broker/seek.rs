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
use crate::clock::{Now, Stamp};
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
    const fn is_after(self, (id, published): Stamp) -> bool {
        match self {
            Self::Oldest => false,
            Self::Newest => true,
            Self::Time(at) => published < at,
            Self::Id(first) => id < first,
        }
    }
}

/// Most bytes that one step of a search reads. Bounds the time the topic's lock is held.
const STEP_BYTES_MAX: u64 = 256 << 10;

/// A move of a channel, and the search for its place in the log.
#[derive(Clone, Copy, Debug)]
pub struct Seek {
    target: Target,
    drops: bool,
    /// All messages before this place come before the target.
    from: Cursor,
    /// No file that begins at this seq or later begins before the target.
    until: u64,
    /// The message at `from`, once the search is over.
    found: Option<Stamp>,
}

impl Seek {
    /// A move to `target`. Unfinished messages before it go only with `drops`, or for
    /// [`Target::Newest`].
    pub fn new(target: Target, drops: bool) -> Self {
        let drops = drops || target == Target::Newest;
        Self { target, drops, from: Cursor::default(), until: u64::MAX, found: None }
    }

    /// The id and the time of publish of the first message at the place that was found.
    pub const fn found(&self) -> Option<(u64, i64)> {
        self.found
    }
}

/// What a move does to a channel, in messages.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Moved {
    /// Finished ones that come again.
    pub again: u64,
    /// Unfinished ones that are dropped.
    pub dropped: u64,
    /// Unfinished ones afterwards.
    pub waiting: u64,
}

impl<D: Disk> Topic<D> {
    /// Does one step of the search for a place. Returns whether the place is found.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn search(&mut self, seek: &mut Seek, now: Now) -> io::Result<bool> {
        let (released, target) = (self.released, seek.target);
        seek.from = if target == Target::Newest {
            released
        } else {
            seek.from.max(self.log.start()).min(released)
        };
        // First the files are halved, by their first messages. Then one of them is read.
        let mut files = self.log.segments();
        files
            .retain(|file| file.first > seek.from && file.first.seq < seek.until.min(released.seq));
        let middle = files.get(files.len() / 2).map(|file| file.first);
        let (from, bytes_max) = middle.map_or((seek.from, STEP_BYTES_MAX), |first| (first, 0));
        let (steps, mut found, mut has_passed) = (&self.settings.clock_steps, None, false);
        self.log.read(from, released.seq, &mut |record: Record<'_>| {
            let stamp = (record.id, steps.published((record.id, record.timestamp), now));
            if !target.is_after(stamp) {
                found = Some(stamp);
                return ControlFlow::Break(());
            }
            (seek.from, has_passed) = (record.next, true);
            match record.next.offset - from.offset < bytes_max {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        match middle {
            Some(first) if !has_passed => seek.until = first.seq,
            Some(_) => {}
            None => seek.found = found,
        }
        Ok(middle.is_none() && (found.is_some() || !has_passed))
    }

    /// What [`seek`](Self::seek) would do. `None`: there is no such channel.
    pub fn preview(&self, channel: &str, seek: &Seek) -> Option<Moved> {
        let channel = self.channels.get(channel).filter(|_| !self.is_exiting)?;
        let before = channel.unfinished(self.released);
        let Some(to) = self.place_for(channel, seek) else {
            return Some(Moved { waiting: before, ..Moved::default() });
        };
        let (mut stay, mut dropped) = (0, to.seq.saturating_sub(channel.next.seq));
        for jump in channel.jumps.iter() {
            dropped = dropped.saturating_sub(jump.to.seq.min(to.seq).saturating_sub(jump.at));
        }
        for (_, held) in channel.held.iter() {
            match seek.keeps(held, to) {
                true => stay += 1,
                false => dropped += u64::from(held.is_side || held.cursor < to.min(channel.next)),
            }
        }
        let (waiting, dropped) = (self.released.seq - to.seq + stay, dropped.min(before));
        Some(Moved { again: (waiting + dropped).saturating_sub(before), dropped, waiting })
    }

    /// Moves a channel to the place that [`search`](Self::search) has found. The channel gets all
    /// messages from there on. Those in flight are taken from their consumers. `None`: there is no
    /// such channel.
    pub fn seek(
        &mut self,
        channel: &str,
        seek: &Seek,
        now: Now,
        wakes: &mut Wakes,
    ) -> Option<Moved> {
        let moved = self.preview(channel, seek)?;
        if let Some(to) = self.place_for(self.channels.get(channel)?, seek) {
            let channel = self.channels.get_mut(channel)?;
            channel.go_to(to, self.released, seek, wakes);
            channel.expire(now, wakes);
            self.next_due = self.next_due.min(channel.next_due);
        }
        Some(moved)
    }

    /// `None`: the channel has that place before it anyway, and stays where it is.
    fn place_for(&self, channel: &Channel, seek: &Seek) -> Option<Cursor> {
        // Files may have been removed since the search.
        let to = seek.from.max(self.log.start()).min(self.released);
        (seek.drops || to < channel.next).then_some(to)
    }
}

impl Seek {
    /// Whether a channel that goes to `to` keeps holding a message. Later ones are read again.
    fn keeps(&self, held: &Held, to: Cursor) -> bool {
        match held.is_side {
            true => !(self.drops && self.target.is_after((held.id, held.timestamp))),
            false => !self.drops && held.cursor < to,
        }
    }
}

impl Channel {
    fn go_to(&mut self, to: Cursor, released: Cursor, seek: &Seek, wakes: &mut Wakes) {
        let kept = self.held.iter().filter(|(_, held)| seek.keeps(held, to));
        let kept: Vec<_> =
            kept.map(|(place, held)| (self.held.due_at(place), held.clone())).collect();
        self.new_from = self.new_from.max(self.next);
        self.empty(released, wakes);
        self.next = to;
        self.deferred_from = released;
        for (due, held) in kept {
            match due {
                Some(due) => self.defer(held, due),
                None => self.held.add_ready(held),
            }
        }
        self.note_side_ids();
    }

    /// Notes the messages of the side log. Their old files may still be there for a replay.
    pub(crate) fn note_side_ids(&mut self) {
        self.side_ids =
            self.held.iter().filter(|(_, held)| held.is_side).map(|(_, it)| it.id).collect();
    }

    /// Passes a record that the channel holds already, deferred or from the side log. Returns
    /// `false` for all others.
    #[inline] // for each delivery
    pub(crate) fn passes(&mut self, record: &Record<'_>, now: Now) -> bool {
        !self.side_ids.is_empty() && self.side_ids.remove(&record.id)
            || record.deliver_at != 0 && self.pass_deferred(record, now)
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
    fn pass_deferred(&mut self, record: &Record<'_>, now: Now) -> bool {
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
        crate::edge_tests::seek(topic, Seek::new(target, true), now);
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

    #[test]
    fn unfinished_messages_go_only_on_request_and_are_counted() {
        let (mut topic, ids) = topic_with_a_past(&MemoryDisk::default());
        let limits = crate::PullLimits { messages_max: 10, bytes_max: 1 << 20 };
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut |_| {}).expect("reads");
        ids[2..10].iter().for_each(|&id| topic.finish("c", BY, id, NOW).expect("in flight"));
        for (index, drops, (again, dropped, waiting)) in
            [(50, false, (0, 0, 92)), (5, false, (5, 0, 97)), (50, true, (0, 47, 50))]
        {
            let moved =
                crate::edge_tests::seek(&mut topic, Seek::new(Target::Id(ids[index]), drops), NOW);
            assert_eq!(moved, Moved { again, dropped, waiting });
            assert_eq!(topic.channels["c"].unfinished(topic.released), waiting);
        }
        assert_eq!(drain(&mut topic, "c", NOW), numbers(50..100));
    }
}
