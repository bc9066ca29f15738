//! Rebuilds the header of a segment file from its name, its records and its neighbours.
//!
//! Both copies of the header are in the first block, so one bad block takes both. The name still
//! gives the first seq. Two values are missing: the seq from which the records' indexes count, and
//! the offset at which the file begins in the log.

use std::collections::BTreeMap;
use std::io;

use crate::disk::Disk;
use crate::record::{HEADER_BYTES, Position};
use crate::recovery::end_of;
use crate::salvage::visit_without_header;
use crate::saved::SavedPosition;
use crate::segment::{SEGMENT_HEADER_BYTES, Segment, seq_in_name};

/// A segment file, with its header if that is readable or rebuilt.
struct File<'a> {
    name: &'a str,
    seq: u64,
    payload_bytes: u64,
    header: Option<Segment>,
}

/// The good records of a file without a header. Their `seq` is the index, and their `offset` counts
/// from the end of the header.
struct Records {
    first: Position,
    end: Position,
}

/// The headers that can be rebuilt, by the names of their files. `names`: all segment files, in
/// order. `saved`: positions in this log that a journal has.
///
/// Without `saved`, only headers that the files prove are returned. Replicas must agree on every
/// seq, and a salvage can move their records without a header.
pub(crate) fn rebuild_headers<D: Disk>(
    disk: &D,
    names: &[String],
    saved: &[SavedPosition],
) -> io::Result<BTreeMap<String, Segment>> {
    let mut files = Vec::new();
    for name in names {
        files.push(File::open(disk, name)?);
    }
    let mut rebuilt = BTreeMap::new();
    // A rebuilt header gives an offset to the next file, and to the one before it.
    let forwards = 0..files.len();
    for i in forwards.clone().chain(forwards.rev()) {
        if files[i].header.is_some() {
            continue;
        }
        let previous = i.checked_sub(1).map(|i| &files[i]);
        if let Some(header) = files[i].rebuild(disk, previous, files.get(i + 1), saved)? {
            files[i].header = Some(header);
            rebuilt.insert(files[i].name.to_owned(), header);
        }
    }
    Ok(rebuilt)
}

impl<'a> File<'a> {
    fn open<D: Disk>(disk: &D, name: &'a str) -> io::Result<Self> {
        let mut head = [0; SEGMENT_HEADER_BYTES as usize];
        let there = disk.read_at(name, 0, &mut head)?;
        Ok(Self {
            name,
            seq: seq_in_name(name).unwrap_or_default(),
            payload_bytes: disk.len(name)?.saturating_sub(SEGMENT_HEADER_BYTES),
            header: Segment::decode_header(&head[..there]),
        })
    }

    fn rebuild<D: Disk>(
        &self,
        disk: &D,
        previous: Option<&Self>,
        next: Option<&Self>,
        saved: &[SavedPosition],
    ) -> io::Result<Option<Segment>> {
        let Some(records) = self.records(disk)? else { return Ok(None) };
        let Some(index_base) = self.index_base(disk, &records, next, saved)? else {
            return Ok(None);
        };
        let end_seq = index_base.saturating_add(records.end.seq);
        let previous_end = match previous {
            Some(previous) => previous.end(disk)?,
            None => None,
        };
        let next_first = next.and_then(|next| next.header).map(|header| header.first);
        let offset = if self.seq == 0 {
            Some(0)
        } else if let Some(end) = previous_end.filter(|end| end.seq == self.seq) {
            Some(end.offset)
        } else if let Some(first) = next_first.filter(|first| first.seq == end_seq) {
            first.offset.checked_sub(records.end.offset)
        } else {
            self.offset_by_saved(disk, index_base, saved)?
        };
        // An earlier start may have ignored the file, and written other records in its place.
        let fits = |offset: &u64| {
            let end_offset = offset.saturating_add(records.end.offset);
            previous_end.is_none_or(|end| end.seq <= self.seq && end.offset <= *offset)
                && next.is_none_or(|next| end_seq <= next.seq)
                && next_first.is_none_or(|first| end_offset <= first.offset)
        };
        let first = offset.filter(fits).map(|offset| Position { seq: self.seq, offset });
        Ok(first.map(|first| Segment::empty(first, index_base)))
    }

    /// `None`: the file has no good record.
    fn records<D: Disk>(&self, disk: &D) -> io::Result<Option<Records>> {
        let mut records: Option<Records> = None;
        visit_without_header(disk, self.name, &mut |record| {
            records.get_or_insert(Records { first: record.position, end: record.next }).end =
                record.next;
        })?;
        Ok(records)
    }

    /// Just past the last good record. `None`: the file has no usable header.
    fn end<D: Disk>(&self, disk: &D) -> io::Result<Option<Position>> {
        let Some(mut header) = self.header.filter(|header| header.first.seq == self.seq) else {
            return Ok(None);
        };
        header.end.offset = header.first.offset.saturating_add(self.payload_bytes);
        end_of(disk, &header).map(Some)
    }

    /// The seq from which the indexes count. That is usually the file's first seq. It is lower in a
    /// file that `check -repair` has cut off, or whose first records were never written.
    fn index_base<D: Disk>(
        &self,
        disk: &D,
        records: &Records,
        next: Option<&Self>,
        saved: &[SavedPosition],
    ) -> io::Result<Option<u64>> {
        if records.first.offset == 0 {
            return Ok(self.seq.checked_sub(records.first.seq));
        }
        let by_next = next.map(|next| next.seq.saturating_sub(records.end.seq));
        let is_whole = records.end.offset == self.payload_bytes;
        let base = if self.seq == 0 || is_whole && by_next == Some(self.seq) {
            self.seq
        } else if saved.is_empty() {
            return Ok(None);
        } else if let Some(base) = self.index_base_by_ids(disk, saved)? {
            base
        } else {
            // No channel has a good record of the file pending, so none can mistake another for it.
            // The highest possible base may make a channel read records again, but not pass them.
            by_next.map_or(self.seq, |by_next| by_next.min(self.seq))
        };
        // Each missing record takes at least a header of the damaged bytes at the beginning.
        let missing = base.saturating_add(records.first.seq).checked_sub(self.seq);
        let missing_max = records.first.offset / HEADER_BYTES as u64;
        Ok(missing.is_some_and(|missing| missing <= missing_max).then_some(base))
    }

    /// The base that gives a pending message its saved seq. A compacted log may have an earlier
    /// record with the same id, which would give a higher base.
    fn index_base_by_ids<D: Disk>(
        &self,
        disk: &D,
        saved: &[SavedPosition],
    ) -> io::Result<Option<u64>> {
        let seqs =
            BTreeMap::from_iter(saved.iter().filter_map(|it| Some((it.id?, it.position.seq))));
        let mut lowest = u64::MAX;
        visit_without_header(disk, self.name, &mut |record| {
            let base = seqs.get(&record.id).and_then(|seq| seq.checked_sub(record.position.seq));
            lowest = lowest.min(base.unwrap_or(u64::MAX));
        })?;
        Ok((lowest <= self.seq).then_some(lowest))
    }

    /// The offset of the file, from the last saved position that is its beginning, or the
    /// beginning or the end of a good record.
    fn offset_by_saved<D: Disk>(
        &self,
        disk: &D,
        index_base: u64,
        saved: &[SavedPosition],
    ) -> io::Result<Option<u64>> {
        let offsets =
            BTreeMap::from_iter(saved.iter().map(|it| (it.position.seq, it.position.offset)));
        let mut found = offsets.get(&self.seq).copied();
        if !offsets.is_empty() {
            visit_without_header(disk, self.name, &mut |record| {
                for in_file in [record.position, record.next] {
                    let in_log = offsets.get(&index_base.saturating_add(in_file.seq));
                    found = in_log.and_then(|it| it.checked_sub(in_file.offset)).or(found);
                }
            })?;
        }
        Ok(found)
    }
}
