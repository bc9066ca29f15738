//! Reads a journal, also a damaged one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::{FRAME_HEAD_BYTES, HEADER_BYTES, MAGIC};
use crate::codec::{DecodeError, Decoder};
use crate::log_id::LogId;
use crate::record::{Position, u32_at, u64_at};
use crate::saved::{
    ChannelEntry, Flaw, Found, FoundChannel, Frame, Jump, SavedChannel, SavedCursor, SavedMessage,
};

/// A channel while the frames are read.
#[derive(Default)]
struct Channel {
    state: Option<SavedChannel>,
    /// What the frames since the last whole state say of the pending messages, oldest first.
    changes: Vec<Changes>,
    /// The ends of the jumps by log and first seq, from the first changes on.
    jumps: Option<BTreeMap<LogId, BTreeMap<u64, Position>>>,
    /// Set if a frame is lost since the channel was written whole: the end of the compacted log
    /// before that frame. Later changes do not count, as they may build on the lost ones.
    stale_from: Option<Position>,
}

/// The pending messages of one frame. A map of all would take three times their memory.
struct Changes {
    left: Vec<(LogId, u64)>,
    pending: Vec<SavedMessage>,
}

/// The state after the frames so far.
#[derive(Default)]
struct Replay {
    found: Found,
    channels: BTreeMap<String, Channel>,
    /// The greatest end of the compacted log before any damage.
    compacted_end: Position,
}

/// Returns the number of the file, and its state. Without any good frame that has no topic.
pub(super) fn read(file: &str, bytes: Vec<u8>) -> io::Result<(u32, Found)> {
    let mut replay = Replay::default();
    let headers = bytes.chunks(HEADER_BYTES).take(2);
    let numbers = Vec::from_iter(headers.map(|header| Decoder::sealed(header, MAGIC)?.u32()));
    if let Some(Err(error @ DecodeError::Version(_))) = numbers.first() {
        return Err(io::Error::other(format!("{file}: {error}; start the build that wrote it")));
    }
    let Some(&number) = numbers.iter().flatten().next() else {
        replay.found.flaws.push(flaw(file, "it has no valid header".to_owned()));
        return Ok((0, replay.found));
    };
    if numbers.iter().any(Result::is_err) {
        replay.found.flaws.push(flaw(file, "one of its two headers is damaged".to_owned()));
    }
    let mut at = 2 * HEADER_BYTES;
    while at < bytes.len() {
        if let Some((frame, len)) = frame_at(&bytes[at..], number) {
            replay.apply(frame);
            at += len;
            continue;
        }
        let next = (at + 1..bytes.len()).find(|&at| frame_at(&bytes[at..], number).is_some());
        let len = next.unwrap_or(bytes.len()) - at;
        let what = if next.is_some() { "damaged" } else { "unfinished or damaged" };
        replay.found.flaws.push(flaw(file, format!("{len} bytes at {at} are {what}")));
        if next.is_some() {
            replay.lose_frame();
        }
        at += len;
    }
    // With millions of deferred messages, the file and the result together would be the peak.
    drop(bytes);
    Ok((number, replay.finish()))
}

pub(super) fn flaw(file: &str, reason: String) -> Flaw {
    Flaw { file: file.to_owned(), reason }
}

/// The frame at the start of `bytes`, and its length.
fn frame_at(bytes: &[u8], number: u32) -> Option<(Frame, usize)> {
    let (head, rest) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>()?;
    let is_good = |checked, at| crc32c::crc32c_append(number, checked) == u32_at(head, at);
    let content = rest.get(..usize::try_from(u64_at(head, 0)).ok()?)?;
    let frame = (is_good(&head[..8], 8) && is_good(content, 12)).then(|| Frame::decode(content));
    Some((frame?.ok()?, FRAME_HEAD_BYTES + content.len()))
}

impl Replay {
    fn apply(&mut self, frame: Frame) {
        self.found.topic = Some(frame.topic);
        self.compacted_end = frame.topic.compacted_end;
        if let Some(chapters) = frame.chapters {
            self.found.chapters = chapters;
        }
        for name in &frame.deleted {
            self.channels.remove(name);
        }
        for name in frame.created {
            self.channels.entry(name).or_default();
        }
        for (name, entry) in frame.channels {
            self.channels.entry(name).or_default().apply(entry);
        }
    }

    fn lose_frame(&mut self) {
        // The lost frame may have given the number of an old chapter to a new one.
        self.found.chapters.clear();
        for channel in self.channels.values_mut() {
            channel.stale_from.get_or_insert(self.compacted_end);
        }
    }

    fn finish(mut self) -> Found {
        for (name, Channel { mut state, changes, jumps, stale_from }) in self.channels {
            if let Some(state) = state.as_mut().filter(|_| !changes.is_empty()) {
                state.pending = pending_after(std::mem::take(&mut state.pending), changes);
            }
            for (log_id, ends) in jumps.unwrap_or_default() {
                if let Some(cursor) = state.as_mut().and_then(|it| it.cursors.get_mut(&log_id)) {
                    cursor.jumps = ends.into_iter().map(|(at, to)| Jump { at, to }).collect();
                }
            }
            let compacted_end = state.as_ref().map(|_| stale_from.unwrap_or(self.compacted_end));
            let found = FoundChannel { state, compacted_end: compacted_end.unwrap_or_default() };
            self.found.channels.insert(name, found);
        }
        self.found
    }
}

impl Channel {
    fn apply(&mut self, ChannelEntry { state: new, left }: ChannelEntry) {
        let Some(left) = left else {
            *self = Self { state: Some(new), ..Self::default() };
            return;
        };
        let Some(state) = self.state.as_mut().filter(|_| self.stale_from.is_none()) else { return };
        self.changes.push(Changes { left, pending: new.pending });
        state.is_paused = new.is_paused;
        state.began_at = new.began_at;
        let jumps = self.jumps.get_or_insert_with(|| {
            let mut jumps = BTreeMap::new();
            add_jumps(&mut jumps, &state.cursors);
            jumps
        });
        add_jumps(jumps, &new.cursors);
        state.cursors = new.cursors;
    }
}

/// The messages that are pending after a `whole` state and its changes, by log and seq.
fn pending_after(whole: Vec<SavedMessage>, changes: Vec<Changes>) -> Vec<SavedMessage> {
    let record = |message: &SavedMessage| (message.log_id, message.position.seq);
    let mut left_later = BTreeSet::new();
    let mut all = Vec::new();
    let whole = Changes { left: Vec::new(), pending: whole };
    for Changes { left, pending } in changes.into_iter().rev().chain([whole]) {
        all.extend(pending.into_iter().rev().filter(|it| !left_later.contains(&record(it))));
        left_later.extend(left);
    }
    // The sort is stable, so the newest entry of a record stays.
    all.sort_by_key(record);
    all.dedup_by_key(|it| record(it));
    all
}

/// Adds the jumps of `cursors` to the earlier ones, and drops those that the cursors have passed.
fn add_jumps(
    all: &mut BTreeMap<LogId, BTreeMap<u64, Position>>,
    cursors: &BTreeMap<LogId, SavedCursor>,
) {
    all.retain(|log_id, _| cursors.contains_key(log_id));
    for (log_id, cursor) in cursors {
        let ends = all.entry(*log_id).or_default();
        while ends.first_key_value().is_some_and(|(at, _)| *at < cursor.next.seq) {
            ends.pop_first();
        }
        ends.extend(cursor.jumps.iter().map(|jump| (jump.at, jump.to)));
    }
}
