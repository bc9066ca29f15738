//! The saved state of a topic in format 1, which builds without a journal have written.
//!
//! ```text
//! topic.state         "gvts": whether the topic is paused, and how far it is released
//! <channel>.channel   "gvch": the channel
//! <channel>.changes   "gvcc", length and checksum of <channel>.channel; then changes to it
//! <channel>.known     empty: shows that <channel>.channel was lost
//! ```
//! These builds keep the same files in the folder of each chapter that they deliver. A start
//! reads them, and removes them once the journal is on the device.

use std::collections::BTreeMap;
use std::io;

use tracing::warn;

use grapevine_protocol::is_valid_name;

use crate::codec::{DecodeError, Decoder};
use crate::disk::{Disk, of_file};
use crate::log_id::LogId;
use crate::ranges::Ranges;
use crate::record::Position;
use crate::saved::{
    Flaw, Found, FoundChannel, Jump, SavedChannel, SavedCursor, SavedMessage, SavedTopic,
};

const STATE_FILE: &str = "topic.state";
const CHANNEL_SUFFIX: &str = ".channel";
const CHANGES_SUFFIX: &str = ".changes";
const KNOWN_SUFFIX: &str = ".known";

const TOPIC_MAGIC: [u8; 4] = *b"gvts";
const CHANNEL_MAGIC: [u8; 4] = *b"gvch";
const CHANGES_MAGIC: [u8; 4] = *b"gvcc";
const CHANGES_HEADER_BYTES: usize = 24;
const MESSAGE_BYTES: usize = 43;

/// These files do not say up to where they cover the compacted log. They are synced together with
/// it, so they cover all of it.
const ALL_OF_COMPACTED: Position = Position { seq: u64::MAX, offset: u64::MAX };

/// Whether a file belongs to format 1.
pub(crate) fn is_its_file(name: &str) -> bool {
    let suffixes = [CHANNEL_SUFFIX, CHANGES_SUFFIX, KNOWN_SUFFIX];
    let is_of_channel = |suffix| name.strip_suffix(suffix).is_some_and(is_valid_name);
    name == STATE_FILE || suffixes.into_iter().any(is_of_channel)
}

/// Reads the saved state. `files`: the names of all files on `disk`.
///
/// # Errors
///
/// A file cannot be read, or has a later format. Damage is only listed in [`Found::flaws`].
pub fn read<D: Disk>(disk: &D, files: &[String]) -> io::Result<Found> {
    let mut found = Found::default();
    let read = |file: &str| disk.read(file).map_err(|error| of_file(file, error));
    if let Some(bytes) = read(STATE_FILE)? {
        found.topic = sound(decode_topic(&bytes), STATE_FILE, &mut found.flaws);
    }
    for file in files {
        let name = [CHANNEL_SUFFIX, KNOWN_SUFFIX].iter().find_map(|end| file.strip_suffix(end));
        let Some(name) = name.filter(|name| !found.channels.contains_key(*name)) else { continue };
        if !is_valid_name(name) {
            warn!(file, "not a valid channel name, ignored");
            continue;
        }
        let file = format!("{name}{CHANNEL_SUFFIX}");
        let whole = read(&file)?.unwrap_or_default();
        let mut state = sound(decode_channel(&whole), &file, &mut found.flaws);
        let file = format!("{name}{CHANGES_SUFFIX}");
        if let (Some(state), Some(changes)) = (&mut state, read(&file)?) {
            match apply_changes(state, &whole, &changes) {
                Err(error @ DecodeError::Version(_)) => {
                    return Err(of_file(&file, io::Error::other(error)));
                }
                applied => drop(sound(applied, &file, &mut found.flaws)),
            }
        }
        let compacted_end = if state.is_some() { ALL_OF_COMPACTED } else { Position::default() };
        found.channels.insert(name.to_owned(), FoundChannel { state, compacted_end });
    }
    Ok(found)
}

/// Removes the files of this format.
///
/// # Errors
///
/// The disk's error.
pub fn remove<D: Disk>(disk: &D) -> io::Result<()> {
    // Backwards, so that the `.known` file of a channel is removed before its state.
    let files = disk.list()?;
    for file in files.iter().rev().filter(|file| is_its_file(file)) {
        disk.remove(file)?;
    }
    Ok(())
}

/// The records of a chapter that a channel has finished, by the files in its folder.
pub fn finished(state: &SavedChannel) -> Ranges {
    let Some(cursor) = state.cursors.get(&LogId::OWN) else { return Ranges::new() };
    let jumps = cursor.jumps.iter().map(|jump| (jump.at, jump.to.seq));
    let passed: Ranges = jumps.chain([(0, cursor.next.seq)]).collect();
    let mut pending = Vec::from_iter(state.pending.iter().map(|pending| pending.position.seq));
    pending.sort_unstable();
    passed.without(&pending.into_iter().map(|seq| (seq, seq + 1)).collect())
}

/// Returns what was decoded, or lists the flaw.
fn sound<T>(decoded: Result<T, DecodeError>, file: &str, flaws: &mut Vec<Flaw>) -> Option<T> {
    let flaw = |error: &DecodeError| Flaw { file: file.to_owned(), reason: error.to_string() };
    decoded.inspect_err(|error| flaws.push(flaw(error))).ok()
}

fn decode_topic(bytes: &[u8]) -> Result<SavedTopic, DecodeError> {
    let mut input = Decoder::sealed(bytes, TOPIC_MAGIC)?;
    let is_paused = input.bool()?;
    let high_watermark = input.position()?;
    input.finish().map(|()| SavedTopic {
        exported_end: None,
        is_paused,
        high_watermark,
        compacted_end: ALL_OF_COMPACTED,
    })
}

fn decode_channel(bytes: &[u8]) -> Result<SavedChannel, DecodeError> {
    let input = &mut Decoder::sealed(bytes, CHANNEL_MAGIC)?;
    let is_paused = input.bool()?;
    let next = input.position()?;
    let known_end = input.position()?;
    let deferred_ahead = input.u64()?;
    let jumps = Jump::decode_all(input)?;
    let pending = decode_pending(input)?;
    let cursors = [(LogId::OWN, SavedCursor { next, known_end, deferred_ahead, jumps })].into();
    input.finish().map(|()| SavedChannel { is_paused, cursors, pending, ..SavedChannel::default() })
}

fn decode_pending(input: &mut Decoder<'_>) -> Result<Vec<SavedMessage>, DecodeError> {
    input.list(MESSAGE_BYTES, |input| {
        let position = input.position()?;
        let log_id = if input.bool()? { LogId::COMPACTED } else { LogId::OWN };
        SavedMessage::decode_fields(log_id, position, input)
    })
}

/// Applies changes up to the first damaged ones. Changes to another file than `whole` mean nothing.
fn apply_changes(state: &mut SavedChannel, whole: &[u8], bytes: &[u8]) -> Result<(), DecodeError> {
    let last_crc = |bytes: &[u8]| bytes.last_chunk().map_or(0, |crc| u32::from_le_bytes(*crc));
    let (head, mut rest) = bytes.split_at_checked(CHANGES_HEADER_BYTES).unwrap_or((bytes, &[]));
    let mut header = Decoder::sealed(head, CHANGES_MAGIC)?;
    if (header.u64()?, header.u32()?) != (whole.len() as u64, last_crc(whole)) {
        return Ok(());
    }
    let mut pending =
        BTreeMap::from_iter(state.pending.drain(..).map(|pending| (pending.id, pending)));
    let cursor = state.cursors.entry(LogId::OWN).or_default();
    let mut apply_all = || {
        while let Some((frame, after)) = rest.split_first_chunk::<12>() {
            let mut frame = Decoder::new(frame);
            let split = usize::try_from(frame.u64()?).ok().and_then(|n| after.split_at_checked(n));
            let (content, after) = split.ok_or(DecodeError::Malformed)?;
            if crc32c::crc32c_append(last_crc(head), content) != frame.u32()? {
                return Err(DecodeError::Checksum);
            }
            let input = &mut Decoder::new(content);
            let fields = (input.position()?, input.position()?, input.u64()?);
            let gone = input.list(8, Decoder::u64)?;
            let new = decode_pending(input)?;
            (cursor.next, cursor.known_end, cursor.deferred_ahead) = fields;
            for id in &gone {
                pending.remove(id);
            }
            pending.extend(new.into_iter().map(|new| (new.id, new)));
            rest = after;
        }
        Decoder::new(rest).finish()
    };
    let applied = apply_all();
    state.pending = pending.into_values().collect();
    applied
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Frame, Journal, MemoryDisk};

    /// The files of a topic with the channel `c`, as 0f9d746 has written them.
    const STATE: &[u8] =
        include_bytes!("../../../tests/it/data/side-log/topics/t.topic/topic.state");
    const CHANNEL: &[u8] =
        include_bytes!("../../../tests/it/data/side-log/topics/t.topic/c.channel");

    fn written() -> MemoryDisk {
        let disk = MemoryDisk::default();
        disk.replace(STATE_FILE, STATE, false).unwrap();
        disk.replace("c.channel", CHANNEL, false).unwrap();
        disk
    }

    #[test]
    fn old_files_are_read_until_the_journal_is_on_the_device() {
        let disk = written();
        let (mut journal, found) = Journal::open(disk.clone()).unwrap();
        let pending = &found.channels["c"].state.as_ref().unwrap().pending;
        assert!(pending.iter().any(|message| message.log_id == LogId::COMPACTED));
        assert!(journal.wants_whole(0));
        let whole = Frame { created: vec!["c".to_owned()], ..Frame::default() };
        disk.set_free_space(Some(10));
        journal.rewrite(&whole, false).unwrap_err();
        assert_eq!(Journal::open(disk.clone()).unwrap().1, found);
        disk.set_free_space(None);
        journal.rewrite(&whole, false).unwrap();
        assert_eq!(disk.list().unwrap(), ["journal"]);
    }

    #[test]
    fn a_cut_or_a_changed_byte_anywhere_is_noticed() {
        let bytes = CHANNEL.to_vec();
        for at in 0..bytes.len() {
            assert!(decode_channel(&bytes[..at]).is_err(), "cut at {at}");
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(decode_channel(&changed).is_err(), "changed at {at}");
        }
        assert!(decode_topic(&bytes).is_err(), "a channel is no topic");
    }

    #[test]
    fn a_channel_whose_file_is_gone_is_known_by_its_mark() {
        let disk = written();
        disk.rename("c.channel", "c.known").unwrap();
        let found = Journal::open(disk).unwrap().1;
        assert_eq!((&found.channels["c"].state, &*found.flaws[0].file), (&None, "c.channel"));
    }
}
