//! Repairs the end of a file after a run was killed.
//!
//! A kill, a full disk or a power failure can end a write in the middle. So before each write, a
//! run sets a [`Mark`] in an attribute of the file. A length between the mark's two values means a
//! torn write, which is cut off. Its messages were not finished and come again. Without a mark
//! nothing is cut off, because the bytes may be another program's.

/// Says how far a file is complete, and how long the current write makes it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Mark {
    /// Length that is on the device. It includes the records of all finished messages.
    pub(super) whole: u64,
    /// Length of the file after the write.
    pub(super) end: u64,
}

/// The repair that a file needs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Repair {
    /// None.
    Nothing,
    /// Cut off a torn write: the file gets this length.
    CutTo(u64),
    /// Add a newline to the last line, which is of unknown origin and has none.
    EndLine,
}

impl Mark {
    /// The attribute's value.
    pub(super) fn to_text(self) -> String {
        format!("{} {}", self.whole, self.end)
    }

    /// Reads the attribute's value.
    pub(super) fn from_text(text: &[u8]) -> Option<Self> {
        let (whole, end) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        Some(Self { whole: whole.parse().ok()?, end: end.parse().ok()? })
    }
}

/// The repair for a file of `len` bytes that no process writes to. `last` is its last byte, for
/// files of lines.
pub(super) fn needed_repair(mark: Option<Mark>, len: u64, last: Option<u8>) -> Repair {
    match mark {
        Some(mark) if mark.whole < len && len < mark.end => Repair::CutTo(mark.whole),
        _ if last.is_some_and(|byte| byte != b'\n') => Repair::EndLine,
        _ => Repair::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: Option<Mark> = Some(Mark { whole: 100, end: 200 });

    #[test]
    fn a_torn_write_is_cut_off_and_a_whole_one_stays() {
        for (len, expected) in [
            (100, Repair::Nothing),
            (101, Repair::CutTo(100)),
            (199, Repair::CutTo(100)),
            (200, Repair::Nothing),
            // Another program has added to the file.
            (201, Repair::Nothing),
            // Another program has shortened the file.
            (50, Repair::Nothing),
        ] {
            assert_eq!(needed_repair(MARK, len, Some(b'\n')), expected, "{len}");
            assert_eq!(needed_repair(MARK, len, None), expected, "{len}");
        }
        assert_eq!(needed_repair(MARK, 150, Some(b'x')), Repair::CutTo(100));
    }

    #[test]
    fn nothing_is_cut_off_without_a_mark() {
        assert_eq!(needed_repair(None, 7, Some(b'x')), Repair::EndLine);
        assert_eq!(needed_repair(MARK, 50, Some(b'x')), Repair::EndLine);
        assert_eq!(needed_repair(None, 7, Some(b'\n')), Repair::Nothing);
        assert_eq!(needed_repair(None, 0, None), Repair::Nothing);
    }

    #[test]
    fn a_mark_is_read_as_it_was_written() {
        let mark = Mark { whole: 0, end: u64::MAX };
        assert_eq!(Mark::from_text(mark.to_text().as_bytes()), Some(mark));
        for odd in [&b""[..], b"1", b"1 ", b"-1 2", b"1 2 3", b"\xff 1"] {
            assert_eq!(Mark::from_text(odd), None, "{odd:?}");
        }
    }
}
