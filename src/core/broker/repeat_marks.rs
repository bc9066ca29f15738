//! Keeps a late message out of replays, if its retry is stored too.
//!
//! The state of a chapter must say which records these are, so that the next primary knows them. An
//! entry of their own would make the chapter seem unfinished to the previous release. So they are
//! noted in the entry of the [retention](grapevine_storage::Reader::Retention), at numbers that no
//! record has.

use grapevine_storage::Ranges;

/// What is added to the number of a record to mark it.
const OFFSET: u64 = 1 << 62;

/// The marks for the records in `repeats`.
pub(crate) fn marks(repeats: &Ranges) -> Ranges {
    repeats.iter().map(|(from, until)| (from + OFFSET, until + OFFSET)).collect()
}

/// The records that are marked in the entry.
pub(crate) fn marked(entry: &Ranges) -> Ranges {
    let marks = entry.iter().filter(|(from, _)| *from >= OFFSET);
    marks.map(|(from, until)| (from - OFFSET, until - OFFSET)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_told_from_the_records_whose_retention_has_ended() {
        let repeats = Ranges::from_iter([(0, 1), (7, 9)]);
        let mut entry = Ranges::below(8);
        entry.union(&marks(&repeats));
        assert_eq!(marked(&entry), repeats);
        assert_eq!(entry.first_missing(0), 8);
        assert!(marked(&Ranges::all()).is_empty());
    }
}
