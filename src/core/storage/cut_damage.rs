//! Taking damaged ranges out of segments, while no node uses them.
//!
//! A file is cut where the damage begins. The good records behind it go to a file of their own,
//! with their old seqs and offsets. So references to them stay valid, and no start searches the
//! damage again.

use std::io;

use crate::disk::{Disk, SyncHandle as _};
use crate::record::{HEADER_BYTES, Header, Position};
use crate::recovery::Damage;
use crate::rewrite::COPY_SUFFIX;
use crate::segment::{SEGMENT_HEADER_BYTES, Segment};

/// Bytes copied at a time.
const COPY_BYTES: u64 = 256 * 1024;

/// Takes `damage` out of its segments. Returns how many ranges were taken out.
///
/// Segments without a readable header stay as they are.
///
/// # Errors
///
/// The disk's error. What was done before is complete.
pub fn cut_damage<D: Disk>(disk: &D, damage: &[Damage]) -> io::Result<usize> {
    let mut done = 0;
    // The last one first, so that positions in a file stay valid.
    for damage in damage.iter().rev() {
        let mut head = [0; SEGMENT_HEADER_BYTES as usize];
        let there = disk.read_at(&damage.segment, 0, &mut head)?;
        let Some(segment) = Segment::decode_header(&head[..there]) else { continue };
        if damage.offset < SEGMENT_HEADER_BYTES {
            continue;
        }
        keep_rest(disk, &segment, damage)?;
        disk.truncate(&damage.segment, damage.offset)?;
        disk.sync_handle(&[&damage.segment]).sync()?;
        done += 1;
    }
    disk.close_idle();
    Ok(done)
}

/// Copies the records behind the damage to a file of their own, if there are any.
fn keep_rest<D: Disk>(disk: &D, segment: &Segment, damage: &Damage) -> io::Result<()> {
    let from = damage.offset + damage.bytes;
    let end = disk.len(&damage.segment)?;
    let mut header = [0; HEADER_BYTES];
    if from >= end || disk.read_at(&damage.segment, from, &mut header)? < HEADER_BYTES {
        return Ok(());
    }
    let Some(header) = Header::decode(&header) else { return Ok(()) };
    let first = Position {
        seq: segment.index_base + u64::from(header.index),
        offset: segment.first.offset + (from - SEGMENT_HEADER_BYTES),
    };
    let rest = Segment::empty(first, segment.index_base);
    copy_rest(disk, segment, &rest, &rest.name())
}

/// Copies the end of the file of `segment`, from where `rest` begins, to a durable file `name`.
pub(crate) fn copy_rest<D: Disk>(
    disk: &D,
    segment: &Segment,
    rest: &Segment,
    name: &str,
) -> io::Result<()> {
    let temporary = format!("{name}{COPY_SUFFIX}");
    let copied = copy_rest_to(disk, segment, rest, &temporary);
    copied.inspect_err(|_| drop(disk.remove(&temporary)))?;
    disk.rename(&temporary, name)?;
    disk.sync_handle(&[name]).sync()
}

fn copy_rest_to<D: Disk>(disk: &D, old: &Segment, rest: &Segment, to: &str) -> io::Result<()> {
    let source = old.name();
    let from = old.file_offset(rest.first.offset);
    let end = disk.len(&source)?;
    disk.append(to, 0, &rest.encode_header())?;
    let mut at = from;
    while at < end {
        let mut buffer = vec![0; (end - at).min(COPY_BYTES) as usize];
        let read = disk.read_at(&source, at, &mut buffer)?;
        if read == 0 {
            break;
        }
        disk.append(to, SEGMENT_HEADER_BYTES + (at - from), &buffer[..read])?;
        at += read as u64;
    }
    disk.sync_handle(&[to]).sync()
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::sync::Arc;

    use super::*;
    use crate::{Batch, CacheBudget, DryDisk, Log, LogOptions, MemoryDisk, Mode};

    fn open<D: Disk>(disk: D) -> Log<D> {
        let cache = Arc::new(CacheBudget::new(0));
        let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1 << 20, cache };
        Log::open(disk, options).unwrap().0
    }

    /// Bodies and positions of all records, and the damage between them.
    fn read<D: Disk>(disk: D) -> (Vec<(Position, Vec<u8>)>, Vec<Damage>) {
        let mut log = open(disk);
        let mut all = Vec::new();
        log.read(Position::default(), u64::MAX, &mut |record| {
            all.push((record.position, record.body.to_vec()));
            ControlFlow::Continue(())
        })
        .unwrap();
        (all, log.take_damage())
    }

    #[test]
    fn good_records_keep_their_positions_and_the_damage_is_gone() {
        let disk = MemoryDisk::default();
        let mut log = open(disk.clone());
        let mut batch = Batch::new();
        for i in 0..100_u8 {
            batch.push(&[b'a' + i % 26; 50], 0);
        }
        log.append(&mut batch, 1 << 16, 1 << 16, 1).unwrap();
        log.roll(); // so that a start does not take the damage for an unfinished write
        log.append(&mut batch, 1 << 30, 1 << 16, 1).unwrap();
        drop(log);
        let name = disk.list().unwrap().remove(0);
        for record in [20, 21, 60] {
            disk.damage(&name, |bytes| bytes[80 + record * 90 + 45] ^= 1);
        }
        let before = disk.read(&name).unwrap();
        let (good, damage) = read(DryDisk(disk.clone()));
        assert_eq!(
            (good.len(), damage.iter().map(|damage| damage.messages).sum::<u64>()),
            (197, 3)
        );
        assert_eq!(disk.read(&name).unwrap(), before, "it was only read");

        assert_eq!(cut_damage(&disk, &damage).unwrap(), damage.len());
        assert_eq!(read(disk.clone()), (good, Vec::new()));
        assert_eq!(cut_damage(&disk, &[]).unwrap(), 0);
    }
}
