//! The ids that a topic with the policy `once` has stored, in files `once.<number>`.
//!
//! ```text
//! each line   length u32 | crc32c | has chapter | chapter | covered | wall | count u32 | ids
//! ```
//! [`Retries`] may follow the ids of a line. Release 0.2.0 does not read that far.
//!
//! Files only grow, and go whole. So no write takes longer than its new ids. Builds without the
//! policy ignore the files.
//!
//! The ids are not in the journal, because that is rewritten whole, which would take a million ids
//! each time.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::disk::{Disk, SyncHandle as _, of_file};
use crate::log_id::ChapterName;
use crate::record::Position;
use crate::retries::{LIST_BYTES_MIN, Retries};

const PREFIX: &str = "once.";

/// A file has at most this share of the window, and of the ids.
const FILES_PER_WINDOW: u32 = 4;

/// Ids of one log.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct IdLine {
    /// The chapter, or `None` for the topic's own log.
    pub chapter: Option<ChapterName>,
    /// This line and earlier ones have all ids below this position.
    pub covered: Position,
    /// When the last of these messages was published, wall clock, in nanoseconds since 1970.
    pub wall: i64,
    /// The ids.
    pub ids: Vec<u128>,
    /// Records that a home has stored while nodes were missing.
    pub retries: Vec<Retries>,
}

impl IdLine {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let mut out = Encoder::default();
        out.chapter(self.chapter);
        out.position(self.covered);
        out.u64(self.wall.cast_unsigned());
        out.list(self.ids.iter(), |out, id| out.u128(*id));
        if !self.retries.is_empty() {
            out.list(self.retries.iter(), |out, retries| retries.encode(out));
        }
        let content = out.into_bytes();
        bytes.extend_from_slice(&(content.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&crc32c::crc32c(&content).to_le_bytes());
        bytes.extend_from_slice(&content);
    }

    /// Takes the first line off `bytes`. `None`: it is cut or damaged.
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let (len, rest) = bytes.split_first_chunk()?;
        let (crc, rest) = rest.split_first_chunk()?;
        let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        *bytes = rest;
        let is_intact = crc32c::crc32c(content) == u32::from_le_bytes(*crc);
        Self::decode(&mut Decoder::new(content)).ok().filter(|_| is_intact)
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let chapter = input.chapter()?;
        let covered = input.position()?;
        let wall = input.u64()?.cast_signed();
        let ids = input.list(size_of::<u128>(), Decoder::u128)?;
        let has_retries = input.finish().is_err();
        let retries =
            if has_retries { input.list(LIST_BYTES_MIN, Retries::decode)? } else { Vec::new() };
        Ok(Self { chapter, covered, wall, ids, retries })
    }
}

/// The files of one topic.
#[derive(Debug)]
pub struct IdFiles<D> {
    disk: D,
    /// The oldest first.
    files: VecDeque<File>,
    /// The length of the last file, if this process may add to it.
    bytes: Option<u64>,
    /// Lines whose write has failed.
    unwritten: VecDeque<IdLine>,
}

#[derive(Debug)]
struct File {
    number: u64,
    /// The times of its first line and of its latest. `i64::MIN`: its ids are void.
    walls: (i64, i64),
    ids: usize,
}

impl File {
    fn name(&self) -> String {
        format!("{PREFIX}{}", self.number)
    }
}

impl<D: Disk> IdFiles<D> {
    /// The files of a topic that has none. No I/O.
    pub const fn new(disk: D) -> Self {
        Self { disk, files: VecDeque::new(), bytes: None, unwritten: VecDeque::new() }
    }

    /// Passes all lines to `visit`, the oldest first. Damage ends a file.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn read(&mut self, visit: &mut dyn FnMut(IdLine)) -> io::Result<()> {
        let number = |name: &String| name.strip_prefix(PREFIX)?.parse::<u64>().ok();
        let mut numbers = Vec::from_iter(self.disk.list()?.iter().filter_map(number));
        numbers.sort_unstable();
        for number in numbers {
            let mut file = File { number, walls: (i64::MIN, i64::MIN), ids: 0 };
            let bytes =
                self.disk.read(&file.name()).map_err(|error| of_file(&file.name(), error))?;
            let mut rest = bytes.as_deref().unwrap_or_default();
            while let Some(line) = IdLine::take(&mut rest) {
                file.walls.1 = file.walls.1.max(line.wall);
                file.ids += line.ids.len();
                visit(line);
            }
            self.files.push_back(file);
        }
        self.disk.close_idle();
        Ok(())
    }

    /// Lets the next [`write`](Self::write) remove all that is there.
    pub fn forget(&mut self) {
        for file in self.files.iter_mut() {
            file.walls.1 = i64::MIN;
        }
        self.bytes = None;
        self.unwritten = VecDeque::new();
    }

    /// Adds `lines`, then removes the files beyond the window or beyond `ids_max`.
    ///
    /// # Errors
    ///
    /// The disk's error. The next call writes these lines too.
    pub fn write(
        &mut self,
        lines: Vec<IdLine>,
        window: Duration,
        ids_max: usize,
        now: i64,
        is_durable: bool,
    ) -> io::Result<()> {
        let window = i64::try_from(window.as_nanos()).unwrap_or(i64::MAX);
        self.unwritten.extend(lines);
        let count =
            |lines: &VecDeque<IdLine>| lines.iter().map(|it| it.ids.len() + 1).sum::<usize>();
        while self.unwritten.len() > 1 && count(&self.unwritten) > 2 * ids_max {
            self.unwritten.pop_front();
        }
        if !self.unwritten.is_empty() {
            let is_full = |file: &File| {
                file.ids > ids_max / FILES_PER_WINDOW as usize
                    || now.abs_diff(file.walls.0)
                        > window.unsigned_abs() / u64::from(FILES_PER_WINDOW)
            };
            self.bytes.take_if(|_| self.files.back().is_some_and(is_full));
            let appended = self.append(now, is_durable);
            self.disk.close_idle();
            appended?;
        }
        while let Some(first) = self.files.front() {
            let newer: usize = self.files.iter().skip(1).map(|file| file.ids).sum();
            if first.walls.1 > now.saturating_sub(window) && newer < ids_max {
                return Ok(());
            }
            self.disk.remove(&first.name())?;
            self.files.pop_front();
        }
        self.bytes = None;
        Ok(())
    }

    fn append(&mut self, now: i64, is_durable: bool) -> io::Result<()> {
        let at = self.bytes.unwrap_or_else(|| {
            let number = self.files.back().map_or(0, |file| file.number.saturating_add(1));
            self.files.push_back(File { number, walls: (now, now), ids: 0 });
            0
        });
        let (Some(file), mut bytes) = (self.files.back_mut(), Vec::new()) else { return Ok(()) };
        self.bytes = Some(at);
        for line in self.unwritten.iter() {
            line.encode(&mut bytes);
        }
        let name = file.name();
        let sync = || if is_durable { self.disk.sync_handle(&[&name]).sync() } else { Ok(()) };
        if let Err(error) = self.disk.append(&name, at, &bytes).and_then(|()| sync()) {
            // A file that cannot be cut has a torn line, and takes no more.
            self.bytes.take_if(|_| at > 0 && self.disk.truncate(&name, at).is_err());
            return Err(error);
        }
        for line in self.unwritten.drain(..) {
            file.walls.1 = file.walls.1.max(line.wall);
            file.ids += line.ids.len();
        }
        self.bytes = Some(at + bytes.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::ChannelName;

    use super::*;
    use crate::{MemoryDisk, Retry};

    const SECOND: i64 = 1_000_000_000;

    fn ids(disk: &MemoryDisk) -> Vec<u128> {
        let mut ids = Vec::new();
        IdFiles::new(disk.clone()).read(&mut |line| ids.extend(line.ids)).unwrap();
        ids
    }

    #[test]
    fn retries_are_read_back_from_behind_what_release_0_2_0_reads() {
        let retry = Retry { id: u128::MAX, message_id: 7, wall: -1, seq: 3, ..Retry::default() };
        let retries = vec![
            Retries::default(),
            Retries {
                chapter: Some(ChapterName { epoch: 1, writer: 2, number: 3 }),
                channels: [ChannelName::new("c").unwrap()].into(),
                records: vec![retry, Retry { key: Some(0), last_other: Some(6), ..retry }],
            },
        ];
        let bare = IdLine { ids: vec![1, 2], ..IdLine::default() };
        let line = IdLine { retries, ..bare.clone() };
        let (mut bare_bytes, mut bytes) = (Vec::new(), Vec::new());
        bare.encode(&mut bare_bytes);
        line.encode(&mut bytes);
        assert!(bytes[8..].starts_with(&bare_bytes[8..]));
        assert_eq!(IdLine::take(&mut &*bytes), Some(line));
        assert_eq!(IdLine::take(&mut &*bare_bytes), Some(bare));
    }

    #[test]
    fn ids_stay_for_their_window_and_damage_costs_the_rest_of_one_file() {
        let disk = MemoryDisk::default();
        let mut files = IdFiles::new(disk.clone());
        for second in 0..100 {
            let line = IdLine {
                wall: second * SECOND,
                ids: vec![u128::MAX - second as u128],
                ..IdLine::default()
            };
            files
                .write(vec![line], Duration::from_secs(20), 1_000, second * SECOND, false)
                .unwrap();
        }
        let all = ids(&disk);
        assert!((20..=26).contains(&all.len()) && all.ends_with(&[u128::MAX - 99]), "{all:?}");
        let first = disk.list().unwrap().remove(0);
        disk.truncate(&first, disk.len(&first).unwrap() - 1).unwrap();
        assert_eq!(ids(&disk).len(), all.len() - 1);
        files.forget();
        files.write(Vec::new(), Duration::from_secs(20), 1_000, 100 * SECOND, false).unwrap();
        assert_eq!(disk.list().unwrap(), [""; 0]);
    }
}
