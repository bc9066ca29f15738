//! Finds the records of a chapter's jobs, before a topic attaches that chapter.
//!
//! Replicas know which records a channel has finished, and the attempts of those that have run.
//! A pending message also needs the position, the id and the time of its record. So this reads the
//! files that have such records, outside the topic's lock.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Disk, Log, LogId, Position, PriorAttempts, Ranges, Record, SavedMessage};

use crate::KnownChapter;
use crate::Replayed;
use crate::topic::failover::find_record;

/// A channel skips a range of so many finished records without reading it.
const LONG_RANGE_MIN: u64 = 4_096;

/// What one channel has done with one log. A start, a handover and a failover all pass this to
/// [`Channel::attach`](crate::Channel::attach).
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) finished: Ranges,
    /// The records that the channel has finished and a replay has not, and where they begin.
    pub(crate) replayed: Option<(Position, Replayed)>,
    /// The attempts and due times of the messages that have run, by seq.
    pub(crate) jobs: PriorAttempts,
    /// The records that become pending, without their attempts.
    pub(crate) records: Vec<SavedMessage>,
    /// The positions of some records that follow finished or pending ones, by seq.
    pub(crate) positions: BTreeMap<u64, Position>,
}

/// What the channels need of one chapter's log.
#[derive(Debug, Default)]
pub(crate) struct FoundRecords {
    /// The seqs of the records that become pending in each channel.
    wanted: BTreeMap<ChannelName, Ranges>,
    /// Those records of all channels, in the order of the log. Damaged ones are missing.
    records: Vec<SavedMessage>,
    positions: BTreeMap<u64, Position>,
    replayed: BTreeMap<ChannelName, (Position, Replayed)>,
}

impl FoundRecords {
    /// Reads `log`. `start_of` says where a channel begins, unless it has got further elsewhere.
    pub(crate) fn read<D: Disk>(
        log: &mut Log<D>,
        known: &KnownChapter,
        start_of: impl Fn(&ChannelName, &Ranges) -> Position,
    ) -> io::Result<Self> {
        let mut found = Self::default();
        let end = log.end();
        found.positions.insert(end.seq, end);
        let mut pending = Ranges::new();
        let mut before_positions = Ranges::new();
        for (name, finished) in known.listed() {
            let start = start_of(name, finished);
            found.positions.insert(start.seq, start);
            let mut unread = Ranges::from_iter([(start.seq, end.seq)]);
            let mut passed = finished.clone();
            if let Some(replayed) = known.replayed.get(name) {
                let from =
                    find_record(log, replayed.records.first_from(0).unwrap_or(0).min(end.seq))?;
                found.replayed.insert(name.clone(), (from, replayed.clone()));
                unread.union(&replayed.records);
                passed.union(&replayed.records);
            }
            let mut wanted = unread.without(finished);
            // No channel reads a compacted chapter in order, so all its messages are pending.
            if !known.is_compacted() {
                let jobs = known.prior_attempts.get(name).into_iter().flat_map(BTreeMap::keys);
                let is_wanted = |seq: &&u64| wanted.contains(**seq);
                wanted = jobs.filter(is_wanted).map(|&seq| (seq, seq + 1)).collect();
            }

            passed.union(&wanted);
            let long = finished.iter().filter(|(from, until)| until - from >= LONG_RANGE_MIN);
            for seq in long.map(|(_, until)| until).chain([passed.first_missing(start.seq)]) {
                if start.seq < seq && seq < end.seq {
                    before_positions.insert(seq - 1, seq);
                }
            }
            pending.union(&wanted);
            found.wanted.insert(name.clone(), wanted);
        }

        found.read_records(log, &pending, &before_positions)?;
        Ok(found)
    }

    /// Reads each file only as far as it has one of these records.
    fn read_records<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        pending: &Ranges,
        before_positions: &Ranges,
    ) -> io::Result<()> {
        let mut all = pending.clone();
        all.union(before_positions);
        for file in log.segments() {
            let is_in_file = |it: &(u64, u64)| it.0 < file.end.seq && file.first.seq < it.1;
            let mut within = all.iter().filter(is_in_file);
            let Some(first) = within.next() else { continue };
            let until = within.last().unwrap_or(first).1.min(file.end.seq);
            let known = self.positions.range(..=first.0).next_back().map(|(_, it)| *it);
            let from = known.unwrap_or_default().max(file.first).max(log.start());

            log.read(from, until, &mut |record| {
                if pending.contains(record.position.seq) {
                    self.records.push(not_attempted(&record));
                }
                if before_positions.contains(record.position.seq) {
                    self.positions.insert(record.next.seq, record.next);
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok(())
    }

    /// The progress of one channel in the chapter, whose log has the id `log_id`.
    pub(crate) fn progress(
        &self,
        channel: &ChannelName,
        log_id: LogId,
        finished: Ranges,
        jobs: PriorAttempts,
    ) -> Progress {
        mutant!(FailoverForgetsAttempts, return Progress { finished, ..Progress::default() });
        let wanted = self.wanted.get(channel);
        let is_wanted = |seq| wanted.is_some_and(|wanted| wanted.contains(seq));
        let records = self.records.iter().filter(|it| is_wanted(it.position.seq));
        let records = records.map(|it| SavedMessage { log_id, ..*it }).collect();
        let replayed = self.replayed.get(channel).cloned();
        Progress { finished, replayed, jobs, records, positions: self.positions.clone() }
    }
}

fn not_attempted(record: &Record<'_>) -> SavedMessage {
    let Record { position, id, timestamp, deliver_at, .. } = *record;
    SavedMessage { log_id: LogId::OWN, position, id, attempts: 0, timestamp, deliver_at }
}
