//! Drops the messages from before a point in time. That is how a node follows a request to empty or
//! delete a queue that it has missed: what was published since the request must stay.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Disk, Log, LogId, Position};

use super::gauge::first_at;
use super::returned::stamp_of_entry;
use crate::channel::Ends;
use crate::chapter::Role;
use crate::clock::{Now, Stamp};
use crate::in_flight::PendingMessage;
use crate::topic::{Topic, Wakes};

/// Where the messages end that `is_older` selects at the beginning of a log. It reads the first
/// record of some files, and one file up to that place. Of a compacted chapter it reads all files
/// up to there, because the first record of a file says nothing about the earlier ones.
///
/// # Errors
///
/// The log cannot be read.
pub fn end_of_older<D: Disk>(
    log: &mut Log<D>,
    is_compacted: bool,
    is_older: impl Fn(Stamp) -> bool,
) -> io::Result<Position> {
    let sorted_files = if is_compacted { Vec::new() } else { log.segments() };
    let firsts = Vec::from_iter(sorted_files.iter().map(|segment| segment.first));
    let older =
        firsts.iter().take_while(|it| first_at(log, **it, &mut None).is_some_and(&is_older));
    let mut end = older.last().copied().unwrap_or_else(|| log.start());
    log.read(end, u64::MAX, &mut |record| {
        if !is_older(stamp_of_entry(&record)) {
            return ControlFlow::Break(());
        }
        end = record.next;
        ControlFlow::Continue(())
    })?;
    Ok(end)
}

impl<D: Disk> Topic<D> {
    /// Drops the unfinished messages of a channel that were published before the wall time
    /// `cutoff`.
    ///
    /// # Errors
    ///
    /// A log cannot be read. Nothing is dropped then.
    pub fn drop_older_in_channel(
        &mut self,
        channel: &str,
        cutoff: i64,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        let ends = self.ends_of_older(cutoff, now)?;
        let ends = self.ends_in(channel, ends);
        let steps = self.settings.clock_steps.clone();
        let is_older = |it: &PendingMessage| steps.published(it.stamp(), now) < cutoff;
        let returned = self.returned_since(channel, cutoff, is_older);
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.drop_older(
                &ends,
                |it| is_older(it) && !returned.contains(&it.location()),
                wakes,
            );
            self.next_due = self.next_due.min(channel.next_due());
        }
        Ok(())
    }

    /// Completes the `ends` of some logs for one channel.
    pub(super) fn ends_in(
        &mut self,
        channel: &str,
        ends: impl IntoIterator<Item = (LogId, Position)>,
    ) -> Ends {
        let mut all = Ends::new();
        for (id, end) in ends {
            // If the log cannot be read, a depth that is too high hides no message.
            all.insert(id, (end, self.count_deferred_ahead(channel, id, end).unwrap_or(u64::MAX)));
        }
        all
    }

    /// How many of a cursor's records before `end` it counts as pending ahead. Some of them may be
    /// finished, compacted or exported by now, so only the log can tell.
    fn count_deferred_ahead(&mut self, channel: &str, id: LogId, end: Position) -> io::Result<u64> {
        let cursor = self.channels.get(channel).and_then(|it| it.cursors().get(id));
        let cursor = cursor.filter(|it| it.deferred_ahead > 0);
        let Some((cursor, log)) = cursor.zip(self.logs.get_mut(id)) else { return Ok(0) };
        let mut count = 0;
        log.records.read(cursor.next, end.min(cursor.end).seq, &mut |record| {
            count += u64::from(cursor.is_pending_ahead(&record));
            if count < cursor.deferred_ahead {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok(count)
    }

    /// Drops the messages of the topic's backlog that were published before the wall time `cutoff`.
    ///
    /// # Errors
    ///
    /// A log cannot be read. Nothing is dropped then.
    pub fn drop_older_in_backlog(&mut self, cutoff: i64, now: Now) -> io::Result<()> {
        for (id, end) in self.ends_of_older(cutoff, now)? {
            self.empty_backlog_until(id, end);
        }
        Ok(())
    }

    /// For each log that channels read in order here, where its messages from before `cutoff` end.
    pub(super) fn ends_of_older(
        &mut self,
        cutoff: i64,
        now: Now,
    ) -> io::Result<BTreeMap<LogId, Position>> {
        let steps = &self.settings.clock_steps;
        let mut ends = BTreeMap::new();
        for (id, log) in self.logs.iter_mut() {
            if !id.is_compacted() && log.role() != Some(Role::Demoted) {
                let is_older = |stamp| steps.published(stamp, now) < cutoff;
                ends.insert(id, end_of_older(&mut log.records, false, is_older)?);
            }
        }
        Ok(ends)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::{Batch, MemoryDisk};

    use super::*;
    use crate::IdSource;
    use crate::edge_tests::{BY, MINUTE, NOW, channel, consumer, drain, later, topic_named};

    fn second(number: u64) -> Now {
        later(NOW, Duration::from_secs(number))
    }

    /// Publishes the messages 0 to 99, one each second. Each tenth is deferred for long.
    fn publish_all(topic: &mut Topic<MemoryDisk>) {
        let ids = IdSource::new(1, 0);
        for number in 0..100 {
            let mut batch = Batch::new();
            let due = if number % 10 == 5 { later(NOW, 10 * MINUTE).wall } else { 0 };
            batch.push(number.to_string().as_bytes(), due);
            topic.publish(&mut batch, &ids, second(number), &mut Wakes::default()).unwrap();
        }
    }

    /// The numbers that the channel `c` delivers in the end, sorted.
    fn rest(topic: &mut Topic<MemoryDisk>) -> Vec<u64> {
        let now = later(NOW, 11 * MINUTE);
        topic.expire(now, &mut Wakes::default());
        let mut rest = Vec::from_iter(drain(topic, "c", now).iter().map(|it| it.parse().unwrap()));
        rest.sort_unstable();
        rest
    }

    #[test]
    fn a_channel_keeps_what_was_published_since_the_cutoff_and_gets_nothing_again() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        topic.keep_finished();
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 10);
        publish_all(&mut topic);
        let wakes = &mut Wakes::default();
        for cutoff in [0, 40, 20] {
            topic.drop_older_in_channel("c", second(cutoff).wall, second(100), wakes).unwrap();
        }
        let stats = topic.stats(second(100), &|_| true);
        assert_eq!((stats.channels[0].depth, stats.channels[0].deferred_count), (54, 6));
        assert_eq!(rest(&mut topic), Vec::from_iter(40..100));
    }

    #[test]
    fn a_finished_deferred_publish_before_the_cutoff_hides_no_later_message() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        channel(&mut topic, "c");
        let ids = IdSource::new(1, 0);
        let wakes = &mut Wakes::default();
        for (number, due) in [(0, 0), (1, second(2).wall), (2, 0)] {
            let mut batch = Batch::new();
            batch.push(number.to_string().as_bytes(), due);
            topic.publish(&mut batch, &ids, second(number), wakes).unwrap();
        }
        // As after its delivery, which does not wait for the messages before it.
        topic.channels.get_mut("c").unwrap().drop_waiting(|_| true);

        topic.drop_older_in_channel("c", second(2).wall, second(100), wakes).unwrap();
        assert_eq!(topic.unexported(), 1);
    }

    #[test]
    fn a_backlog_keeps_what_was_published_since_the_cutoff() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        publish_all(&mut topic);
        topic.drop_older_in_backlog(second(70).wall, second(100)).unwrap();
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 10);
        assert_eq!(rest(&mut topic), Vec::from_iter(70..100));
    }
}
