//! Scrubbing: reading the files of a log only to find damage, before its records are needed.

use std::io;
use std::sync::Arc;

use super::Log;
use crate::blocks::{Blocks, Extent, Loaded, READ_BLOCK_BYTES};
use crate::budget::CacheBudget;
use crate::disk::Disk;
use crate::dry_disk::DryDisk;
use crate::record::Position;
use crate::segment::Segment;

/// One step of a scrub. It reads without the log's lock, and past the log's cache.
#[derive(Debug)]
pub struct Scrub<D> {
    disk: DryDisk<D>,
    segment: Segment,
    from: Position,
}

/// What a [`Scrub`] has found, for [`Log::end_scrub`].
#[derive(Clone, Copy, Debug)]
pub struct Scrubbed {
    from: Position,
    /// The end of the good records.
    until: Position,
    has_bad_header: bool,
    /// Whether damage follows `until`.
    has_damage: bool,
}

impl Scrubbed {
    /// Whether the header of the file is damaged.
    pub const fn has_bad_header(&self) -> bool {
        self.has_bad_header
    }

    /// Number of bytes that were checked.
    pub const fn bytes(&self) -> u64 {
        self.until.offset - self.from.offset
    }
}

impl<D: Disk> Scrub<D> {
    /// Checks the header of a file and about `bytes_max` bytes of its records.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage.
    pub fn run(self, bytes_max: u64) -> io::Result<Scrubbed> {
        let from = self.from;
        let mut found = Scrubbed { from, until: from, has_bad_header: false, has_damage: false };
        match self.read(bytes_max, &mut found) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => found.has_damage = true,
            other => other?,
        }
        Ok(found)
    }

    fn read(&self, bytes_max: u64, found: &mut Scrubbed) -> io::Result<()> {
        let Self { disk, segment, .. } = self;
        let expected = segment.encode_header();
        let mut header = vec![0; expected.len()];
        disk.read_at(&segment.name(), 0, &mut header)?;
        found.has_bad_header = header != expected;
        let mut blocks = Blocks::new(Arc::new(CacheBudget::new(READ_BLOCK_BYTES as u64)));
        while found.until.offset < segment.end.offset && found.bytes() < bytes_max {
            match blocks.load(disk, segment, found.until, Extent::Onwards, u64::MAX)? {
                Loaded::Good(walked) => found.until = walked.end,
                Loaded::Damaged(_) => {
                    found.has_damage = true;
                    break;
                }
            }
        }
        Ok(())
    }
}

impl<D: Disk> Log<D> {
    /// The step that checks the first records in a file at or after `from`. `None`: there are none.
    /// No I/O.
    pub fn begin_scrub(&self, from: Position) -> Option<Scrub<D>> {
        let from = match self.files.at(from.offset) {
            Some(_) => from,
            None => self.files.first_from(from.offset)?,
        };
        let segment = *self.files.at(from.offset)?;
        let from = if from.offset == segment.first.offset { segment.first } else { from };
        Some(Scrub { disk: DryDisk(self.disk().clone()), segment, from })
    }

    /// Notes the damage that a step has found, and repairs a header. Returns where the next step
    /// begins.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn end_scrub(&mut self, found: Scrubbed) -> io::Result<Position> {
        // The file may have been removed during the step.
        let Some(segment) = self.files.at(found.from.offset).copied() else {
            return Ok(self.files.first_from(found.from.offset).unwrap_or(self.end));
        };
        if found.has_bad_header {
            self.files.restore_header(&segment)?;
        }
        match self.damage_at(found.until) {
            Some(known) => Ok(known.span.end),
            None if found.has_damage => self.find_damage(&segment).map(|()| segment.end),
            None => Ok(found.until),
        }
    }
}
