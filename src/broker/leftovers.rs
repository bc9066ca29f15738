//! Moves the unfinished messages of an old chapter into the present one. So a topic has few
//! chapters.
//!
//! A crash in between may deliver messages twice, but loses none. The old chapter keeps them until
//! its owner reports that the present one is copied.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Batch, Cursor, Disk, Ranges, Record, Tries, Try};

use crate::clock::Now;
use crate::topic::{PublishError, Topic, Wakes};
use crate::{Channel, IdSource};

/// Most messages that are moved. A chapter with more keeps its own log.
const MESSAGES_MAX: usize = 1_000;

/// Most bytes that are moved. Bounds the time the chapter's lock is held.
const BYTES_MAX: u64 = 4 << 20;

/// Messages of an old chapter that some channels have not finished.
#[derive(Debug, Default)]
pub struct Leftovers {
    batch: Batch,
    /// For each message: the channels that need it, and its earlier deliveries there.
    needed: Vec<BTreeMap<ChannelName, Try>>,
}

/// The finished messages and earlier deliveries of each channel.
type Progress = BTreeMap<ChannelName, (Ranges, Tries)>;

impl Leftovers {
    /// Whether there are no messages.
    pub fn is_empty(&self) -> bool {
        self.needed.is_empty()
    }

    /// Number of messages.
    pub fn len(&self) -> usize {
        self.needed.len()
    }

    /// Adds a message, unless all channels have finished it. Returns whether there is room for
    /// more.
    fn add(&mut self, record: &Record<'_>, progress: &Progress, now: Now) -> bool {
        let seq = record.cursor.seq;
        let needing = progress.iter().filter(|(_, (done, _))| !done.contains(seq));
        let needed = needing.map(|(name, (_, tries))| {
            let tried = tries.get(&seq).copied().unwrap_or_default();
            (name.clone(), tried)
        });
        let needed: BTreeMap<ChannelName, Try> = needed.collect();
        if !needed.is_empty() {
            // A deferred message whose time has come is stored without a delay.
            let deliver_at = if record.deliver_at > now.wall { record.deliver_at } else { 0 };
            self.batch.push_stored(record.body, record.id, record.timestamp, deliver_at);
            self.needed.push(needed);
        }
        self.has_room()
    }

    fn has_room(&self) -> bool {
        self.needed.len() <= MESSAGES_MAX && self.batch.body_bytes() <= BYTES_MAX
    }
}

impl<D: Disk> Topic<D> {
    /// Takes the unfinished messages of this chapter, and stops its delivery until
    /// [`give_again`](Self::give_again). `None`: there are too many, or a consumer has some.
    ///
    /// # Errors
    ///
    /// When the log cannot be read. Then nothing has changed.
    pub fn take_leftovers(&mut self, now: Now) -> io::Result<Option<Leftovers>> {
        let (end, channels) = (self.log.end(), &self.channels);
        let next = channels.values().map(|channel| channel.next).fold(end, Cursor::min);
        let held: usize = channels.values().map(|channel| channel.held.len()).sum();
        let is_little = held <= MESSAGES_MAX && end.offset - next.offset <= BYTES_MAX;
        let is_at_rest = !self.is_paused && !self.keeps_finished && self.released == end;
        if !is_little || !is_at_rest || self.has_in_flight() {
            return Ok(None);
        }
        let progress: Progress = channels
            .keys()
            .map(|name| {
                let done = self.finished(name).unwrap_or_default();
                (name.clone(), (done, self.tries(name, now)))
            })
            .collect();
        let held = channels.values().flat_map(|channel| channel.held.iter());
        let held: BTreeSet<Cursor> = held.map(|(_, held)| held.cursor).collect();
        let mut left = Leftovers::default();
        for &cursor in held.range(..next) {
            self.log.read_one(cursor, &mut |record| {
                left.add(&record, &progress, now);
            })?;
            if !left.has_room() {
                return Ok(None);
            }
        }
        self.log.read(next, end.seq, &mut |record| match left.add(&record, &progress, now) {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })?;
        self.is_withheld = left.has_room();
        Ok(Some(left).filter(|_| self.is_withheld))
    }

    /// Resumes the delivery of this chapter.
    pub const fn give_again(&mut self) {
        self.is_withheld = false;
    }

    /// Publishes the leftovers of another chapter, for the channels that need them.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish).
    pub fn publish_leftovers(
        &mut self,
        left: &mut Leftovers,
        ids: &IdSource,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<Cursor, PublishError> {
        let first = self.log.end().seq;
        let counted = (self.message_count, self.message_bytes);
        let end = self.publish(&mut left.batch, ids, now, wakes)?;
        // The messages were counted when they were first published.
        (self.message_count, self.message_bytes) = counted;
        let is_released = self.released == end;
        for name in Vec::from_iter(self.channels.keys().cloned()) {
            let (mut done, mut tries) = (Ranges::new(), Tries::new());
            for (seq, needed) in (first..).zip(&left.needed) {
                match needed.get(&name) {
                    Some(&tried) if tried != Try::default() => {
                        tries.insert(seq, tried);
                    }
                    Some(_) => {}
                    None => done.insert(seq, seq + 1),
                }
            }
            self.finish_elsewhere(&name, &done);
            self.remember_tries(&name, &tries);
            if let Some(channel) = self.channels.get_mut(&name).filter(|_| is_released) {
                channel.uncount(left.len() as u64);
            }
        }
        Ok(end)
    }

    /// Finishes all messages of this chapter. Call it when another chapter has the leftovers.
    pub fn finish_all(&mut self) {
        for name in Vec::from_iter(self.channels.keys().cloned()) {
            self.empty_channel(&name, &mut Wakes::default());
        }
    }
}

impl Channel {
    fn uncount(&mut self, messages: u64) {
        self.message_count = self.message_count.saturating_sub(messages);
    }
}
