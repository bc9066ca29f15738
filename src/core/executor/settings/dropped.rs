//! The records that requests have dropped, in the replicas in which this node may not finish them
//! yet.

use std::collections::BTreeMap;

use grapevine_protocol::TopicName;
use grapevine_replication::Chapter;
use grapevine_storage::Reader;

/// For each chapter and reader, the number of records at the beginning that are dropped.
#[derive(Debug, Default)]
pub(super) struct DroppedRecords {
    ends: BTreeMap<Chapter, BTreeMap<Reader, u64>>,
    is_unsaved: bool,
}

impl DroppedRecords {
    /// Reads what [`take_unsaved`](Self::take_unsaved) has returned. The messages of a line that
    /// cannot be read are delivered.
    pub(super) fn parse(text: &str) -> Self {
        let mut dropped = Self::default();
        for (chapter, reader, end) in text.lines().filter_map(parse_line) {
            dropped.ends.entry(chapter).or_default().insert(reader, end);
        }
        dropped
    }

    /// Nothing, in place of a file that damage has destroyed.
    pub(super) const fn lost() -> Self {
        Self { ends: BTreeMap::new(), is_unsaved: true }
    }

    pub(super) fn note(&mut self, chapter: &Chapter, reader: Reader, end: u64) {
        let known = self.ends.entry(chapter.clone()).or_default().entry(reader).or_default();
        *known = end.max(*known);
        self.is_unsaved = true;
    }

    pub(super) fn chapters(&self) -> Vec<Chapter> {
        self.ends.keys().cloned().collect()
    }

    pub(super) fn take(&mut self, chapter: &Chapter) -> Option<BTreeMap<Reader, u64>> {
        let ends = self.ends.remove(chapter)?;
        self.is_unsaved = true;
        Some(ends)
    }

    /// The text of the file, if it has changed. Each line has a topic, the folder of a chapter, a
    /// reader and a number of records.
    pub(super) fn take_unsaved(&mut self) -> Option<String> {
        if !std::mem::take(&mut self.is_unsaved) {
            return None;
        }
        let mut text = String::new();
        for (chapter, ends) in &self.ends {
            let named = ends.iter().map(|(reader, end)| (reader.encode(), end));
            for (reader, end) in BTreeMap::from_iter(named) {
                text += &format!("{} {} {reader} {end}\n", chapter.topic, chapter.folder());
            }
        }
        Some(text)
    }
}

fn parse_line(line: &str) -> Option<(Chapter, Reader, u64)> {
    let [topic, folder, reader, end] = *line.split(' ').collect::<Vec<_>>() else { return None };
    let chapter = Chapter::in_folder(&TopicName::new(topic).ok()?, folder)?;
    Some((chapter, Reader::decode(reader)?, end.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greatest_end_outlives_a_restart() {
        let line = "t 00000000000000a1-7-3 c 5\n";
        let mut dropped = DroppedRecords::parse(&format!("{line}t a1-7-3 c 9\nt c\n"));
        assert_eq!(dropped.take_unsaved(), None);
        let (chapter, reader, _) = parse_line(line.trim()).unwrap();
        dropped.note(&chapter, reader, 4);
        assert_eq!(dropped.take_unsaved().as_deref(), Some(line));
        dropped.take(&chapter);
        assert_eq!(dropped.take_unsaved().as_deref(), Some(""));
    }
}
