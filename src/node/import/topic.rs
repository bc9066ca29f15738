//! Turns nsqd's queues, one for each channel and one for the topic, into one log.
//!
//! nsqd stores a message in the queue of each channel. Here all channels share a log, and each
//! knows where its section begins. So the import writes the queues one behind the other:
//!
//! ```text
//! | tried c1 | new c1 | tried c2 | new c2 | ... | the topic's own queue |
//!            ^ next of c1  jump from the end of it to there ^
//! ```
//! `tried` messages were delivered before. They are below `next`, and the channel's checkpoint
//! lists them with their attempts. Other messages below `next` count as finished, so no channel
//! sees the queue of another. The jump skips the queues between the channel's own and the topic's.

use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_broker::IdSource;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{
    Batch, CacheBudget, ChannelEntry, DataDisk, Frame, Journal, Jump, Log, LogId, LogOptions, Mode,
    Position, SavedChannel, SavedCursor, SavedMessage, SavedTopic, StoredMessage, TopicDir,
};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::disk_queue::{DiskQueue, Unread};
use super::error::ImportError;
use super::original_ids::OriginalIds;
use super::plan::{ChannelPlan, TopicPlan};
use super::queue_file::QueueRecord;
use super::steps::ImportLimits;
use crate::startup::Startup;

/// Totals of an imported topic.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct Imported {
    /// Number of messages. One in several queues counts once for each.
    pub(super) messages: u64,
    /// Total size of the bodies.
    pub(super) bytes: u64,
    /// The highest message id.
    pub(super) highest_id: u64,
}

/// Writes `topic` into `dir`, then reads it back. Nothing is synced yet.
pub(super) fn import_topic(
    name: &TopicName,
    topic: &TopicPlan,
    dir: &TopicDir,
    ids: &IdSource,
    limits: &ImportLimits,
    startup: &Startup,
) -> Result<Imported, ImportError> {
    let at = || ImportError::at(dir.path());
    dir.create(false).map_err(at())?;
    let cache = Arc::new(CacheBudget::new(CACHE_BYTES_MAX));
    let options =
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: limits.segment_bytes_max, cache };
    let mut writer = Writer {
        name,
        dir,
        limits,
        startup,
        log: Log::open(dir.disk(), options.clone()).map_err(at())?.0,
        batch: Batch::new(),
        ids: OriginalIds::new(ids, limits.wall_ns),
        sections: Vec::new(),
        imported: Imported::default(),
    };
    let mut channels = Vec::new();
    for (channel, planned) in &topic.channels {
        channels.push((channel, writer.channel(planned)?));
    }
    let own = writer.end();
    writer.begin_section();
    writer.queue(&topic.queue, Pick::All, &mut |_, _| ())?;
    writer.flush()?;
    let end = writer.end();
    let is_open = !topic.is_paused && !topic.channels.is_empty();
    let high_watermark = if is_open { end } else { own };
    let checkpoints: Vec<(&ChannelName, SavedChannel)> = channels
        .into_iter()
        .map(|(name, channel)| (name, channel.checkpoint(own, high_watermark)))
        .collect();
    let state = SavedTopic { is_paused: topic.is_paused, high_watermark, ..SavedTopic::default() };
    Journal::new(dir.disk()).rewrite(&whole_frame(state, &checkpoints), false).map_err(at())?;
    let Writer { log, sections, imported, ids, .. } = writer;
    drop(log);
    if ids.renamed() > 0 {
        warn!(topic = %name, messages = ids.renamed(), "messages of nsqd got new ids");
    }
    read_back(name, dir, options, &sections, end, startup)?;
    read_back_states(name, dir, &state, &checkpoints)?;
    Ok(Imported { highest_id: ids.highest(), ..imported })
}

/// The first frame of a topic's journal.
fn whole_frame(topic: SavedTopic, checkpoints: &[(&ChannelName, SavedChannel)]) -> Frame {
    let mut frame = Frame { topic, ..Frame::default() };
    for (name, state) in checkpoints {
        frame.created.push(name.to_string());
        frame.channels.push((name.to_string(), ChannelEntry { state: state.clone(), left: None }));
    }
    frame
}

/// A channel whose queue has been written.
struct Written {
    is_paused: bool,
    /// Messages that were delivered before.
    entries: Vec<SavedMessage>,
    /// Begin and end of the other messages.
    new: (Position, Position),
}

impl Written {
    /// The checkpoint of the channel. `own`: where the topic's own queue begins.
    fn checkpoint(self, own: Position, high_watermark: Position) -> SavedChannel {
        let (next, end) = self.new;
        let jump = Jump { at: end.seq, to: own };
        let cursor = SavedCursor {
            next,
            deferred_ahead: 0,
            jumps: if end < own { vec![jump] } else { Vec::new() },
            // Not the end of the log: messages that are not released yet would count too.
            known_end: high_watermark,
        };
        let cursors = [(LogId::OWN, cursor)].into();
        let began_at = Position::default();
        SavedChannel { is_paused: self.is_paused, began_at, cursors, pending: self.entries }
    }
}

/// Selects messages of a queue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Pick {
    /// Messages that were delivered before, at most `ATTEMPTS_MAX`.
    Tried,
    /// All other messages.
    New,
    All,
}

/// Totals of a section of the log, to compare with what is read back.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Section {
    from: Position,
    messages: u64,
    /// Sum of the messages' checksums.
    checksums: u64,
}

impl Section {
    fn add(&mut self, id: u64, timestamp: i64, body: &[u8]) {
        self.messages += 1;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(body), &id.to_le_bytes());
        let checksum = crc32c::crc32c_append(checksum, &timestamp.to_le_bytes());
        self.checksums = self.checksums.wrapping_add(u64::from(checksum));
    }
}

struct Writer<'a> {
    name: &'a TopicName,
    dir: &'a TopicDir,
    limits: &'a ImportLimits,
    startup: &'a Startup,
    log: Log<DataDisk>,
    batch: Batch,
    ids: OriginalIds<'a>,
    sections: Vec<Section>,
    imported: Imported,
}

impl Writer<'_> {
    fn channel(&mut self, planned: &ChannelPlan) -> Result<Written, ImportError> {
        self.ids.next_channel();
        self.begin_section();
        let mut entries = Vec::new();
        self.queue(&planned.queue, Pick::Tried, &mut |record, (position, id)| {
            entries.push(SavedMessage {
                position,
                log_id: LogId::OWN,
                id,
                attempts: record.attempts,
                timestamp: record.timestamp,
                deliver_at: 0,
            });
        })?;
        if entries.len() == ATTEMPTS_MAX {
            let queue = &planned.queue.name;
            warn!(queue, kept = ATTEMPTS_MAX, "attempt counts of the remaining messages are reset");
        }
        let next = self.end();
        self.queue(&planned.queue, Pick::New, &mut |_, _| ())?;
        Ok(Written { is_paused: planned.is_paused, entries, new: (next, self.end()) })
    }

    /// Appends the messages that `pick` selects. Calls `taken` for each, with its position and id.
    fn queue(
        &mut self,
        queue: &DiskQueue,
        pick: Pick,
        taken: &mut dyn FnMut(&QueueRecord<'_>, (Position, u64)),
    ) -> Result<(), ImportError> {
        let mut tried = 0;
        let mut oversized = 0_u64;
        let message_bytes_max = self.limits.message_bytes_max;
        let unread = queue.read(message_bytes_max, &mut |record| {
            if self.startup.is_cancelled() {
                return Err(ImportError::Interrupted);
            }
            let is_tried = record.attempts > 0 && tried < ATTEMPTS_MAX;
            tried += usize::from(is_tried);
            oversized += u64::from(record.body.len() as u64 > message_bytes_max);
            match pick {
                Pick::Tried if !is_tried => return Ok(()),
                Pick::New if is_tried => return Ok(()),
                Pick::Tried | Pick::New | Pick::All => {}
            }
            let id = match pick {
                Pick::All => self.ids.in_topic(record.id),
                Pick::Tried | Pick::New => self.ids.in_channel(record.id),
            };
            taken(record, (self.end(), id));
            self.push(record, id)
        })?;
        if pick == Pick::New {
            return Ok(()); // the first pass over this queue has logged its flaws
        }
        if oversized > 0 {
            let queue = &queue.name;
            warn!(queue, messages = oversized, "messages larger than -max-msg-size imported");
        }
        for Unread { path, offset, bytes, reason } in unread {
            let topic = self.name;
            let file = path.display();
            warn!(%topic, %file, offset, bytes, reason, "part of a queue of nsqd not read");
        }
        Ok(())
    }

    fn push(&mut self, record: &QueueRecord<'_>, id: u64) -> Result<(), ImportError> {
        self.batch.push_message(&StoredMessage {
            id,
            timestamp: record.timestamp,
            body: record.body.into(),
            ..StoredMessage::default()
        });
        if let Some(section) = self.sections.last_mut() {
            section.add(id, record.timestamp, record.body);
        }
        self.imported.messages += 1;
        self.imported.bytes += record.body.len() as u64;
        self.startup.advance(record.body.len() as u64 + RECORD_BYTES);
        if self.batch.bytes() as u64 >= BATCH_BYTES_MAX.min(self.limits.segment_bytes_max) {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ImportError> {
        let appended = self.log.append(&mut self.batch, 0, 0, 0);
        appended.map_err(ImportError::at(self.dir.path()))?;
        self.batch.clear();
        Ok(())
    }

    /// Position of the next message.
    fn end(&self) -> Position {
        let end = self.log.end();
        Position {
            seq: end.seq + self.batch.len() as u64,
            offset: end.offset + self.batch.bytes() as u64,
        }
    }

    fn begin_section(&mut self) {
        self.sections.push(Section { from: self.end(), ..Section::default() });
    }
}

/// Reads the log as a node would and compares each section with what was written.
fn read_back(
    name: &TopicName,
    dir: &TopicDir,
    options: LogOptions,
    sections: &[Section],
    end: Position,
    startup: &Startup,
) -> Result<(), ImportError> {
    let at = || ImportError::at(dir.path());
    let differs = |reason| ImportError::ReadBack { topic: name.to_string(), reason };
    let (mut log, recovery) = Log::open(dir.disk(), options).map_err(at())?;
    if recovery.torn_bytes > 0 || !recovery.damaged.is_empty() || log.end() != end {
        return Err(differs("the log read back is incomplete"));
    }
    for (i, section) in sections.iter().enumerate() {
        let until = sections.get(i + 1).map_or(end, |next| next.from);
        let mut there = Section { from: section.from, ..Section::default() };
        let mut visit = |record: grapevine_storage::Record<'_>| {
            there.add(record.id, record.timestamp, record.body);
            match startup.is_cancelled() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        log.read(section.from, until.seq, &mut visit).map_err(at())?;
        if startup.is_cancelled() {
            return Err(ImportError::Interrupted);
        }
        if there != *section {
            return Err(differs("messages read back are not those written"));
        }
    }
    Ok(())
}

fn read_back_states(
    name: &TopicName,
    dir: &TopicDir,
    state: &SavedTopic,
    checkpoints: &[(&ChannelName, SavedChannel)],
) -> Result<(), ImportError> {
    let at = || ImportError::at(dir.path());
    let (_, found) = Journal::open(dir.disk()).map_err(at())?;
    let read = found.topic.map(|topic| (topic.is_paused, topic.high_watermark));
    let is_same = read == Some((state.is_paused, state.high_watermark))
        && checkpoints.iter().all(|(name, state)| {
            found.channels.get(&***name).is_some_and(|found| found.state.as_ref() == Some(state))
        });
    let reason = "the channel state read back is not what was written";
    is_same.then_some(()).ok_or(ImportError::ReadBack { topic: name.to_string(), reason })
}

/// Maximum number of messages in a channel that keep their attempts. Each takes 43 B in memory and
/// in every checkpoint. A queue has more only if consumers requeue everything.
pub(super) const ATTEMPTS_MAX: usize = 100_000;
/// Bytes that nsqd writes around a body: length, timestamp, attempts and id.
const RECORD_BYTES: u64 = 30;
/// Maximum size of a write, if segments are not smaller.
const BATCH_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum size of the cache while reading back: a few read-ahead blocks.
const CACHE_BYTES_MAX: u64 = 4 * 1024 * 1024;
