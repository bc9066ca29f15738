//! The names of the folders of topics.
//!
//! The folder of `Orders` is `Orders.topic`. But where the file system ignores case, as is usual on
//! macOS and Windows, `orders` would share it. There a name with capitals gets a suffix that says
//! where they are, a bit for each letter: `Orders+1.topic`. A folder that exists keeps its name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use grapevine_protocol::is_valid_name;

use crate::chapter_dir::CHAPTERS_DIR;
use crate::data_path::{TOPICS_DIR, of_path};
use crate::files::names_in;

/// Topic names may be `.` or `..`, hence a suffix.
pub(crate) const TOPIC_SUFFIX: &str = ".topic";

/// How a file system compares names.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Case {
    Sensitive,
    Insensitive,
}

/// Names the folders of topics in one data path. A topic's folder is the same for a whole process.
#[derive(Debug)]
pub(crate) struct TopicFolders {
    case: Case,
    topics: Existing,
    chapters: Existing,
}

/// The folders with unusual names that were in one directory at the start.
#[derive(Debug, Default)]
struct Existing {
    /// Topics whose folder has a suffix for capitals.
    with_suffix: BTreeSet<String>,
    /// Topics with capitals whose folder has none, by their name in lower case.
    without_suffix: BTreeMap<String, String>,
}

impl TopicFolders {
    /// Looks at the folders in the data path `dir`.
    pub(crate) fn find(dir: &Path, case: Case) -> io::Result<Self> {
        let topics = Existing::find(&dir.join(TOPICS_DIR))?;
        let chapters = Existing::find(&dir.join(CHAPTERS_DIR))?;
        Ok(Self { case, topics, chapters })
    }

    /// The name of a topic's folder in `topics/`.
    pub(crate) fn in_topics(&self, topic: &str) -> String {
        self.name(&self.topics, topic)
    }

    /// The name of a topic's folder in `chapters/`.
    pub(crate) fn in_chapters(&self, topic: &str) -> String {
        self.name(&self.chapters, topic)
    }

    fn name(&self, existing: &Existing, topic: &str) -> String {
        let is_plain = match self.case {
            _ if existing.with_suffix.contains(topic) => false,
            Case::Sensitive => true,
            Case::Insensitive => match existing.without_suffix.get(&topic.to_ascii_lowercase()) {
                Some(owner) => owner == topic,
                None => capitals(topic) == 0,
            },
        };
        if is_plain {
            return format!("{topic}{TOPIC_SUFFIX}");
        }
        format!("{topic}+{:x}{TOPIC_SUFFIX}", capitals(topic))
    }
}

impl Existing {
    fn find(dir: &Path) -> io::Result<Self> {
        let mut existing = Self::default();
        for folder in names_in(dir).map_err(|error| of_path(dir, error))? {
            let Some(topic) = topic_of_folder(&folder) else { continue };
            if folder.contains('+') {
                existing.with_suffix.insert(topic.to_owned());
            } else if capitals(topic) != 0 {
                existing.without_suffix.insert(topic.to_ascii_lowercase(), topic.to_owned());
            }
        }
        Ok(existing)
    }
}

/// The topic whose folder this is; `None` if it is that of no topic.
pub(crate) fn topic_of_folder(folder: &str) -> Option<&str> {
    let name = folder.strip_suffix(TOPIC_SUFFIX)?;
    let Some((topic, suffix)) = name.split_once('+') else {
        return is_valid_name(&name).then_some(name);
    };
    (is_valid_name(&topic) && suffix == format!("{:x}", capitals(topic))).then_some(topic)
}

/// A bit for each capital of a valid name, which has 64 bytes at most.
fn capitals(topic: &str) -> u64 {
    topic.bytes().rev().fold(0, |bits, byte| bits << 1 | u64::from(byte.is_ascii_uppercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPICS: [&str; 5] = ["orders", "Orders", "ORDERS", "oRders", "Other"];

    fn folders_of(dir: &Path, case: Case) -> [String; 5] {
        let folders = TopicFolders::find(dir, case).unwrap();
        TOPICS.map(|topic| folders.in_topics(topic))
    }

    fn create(dir: &Path, folder: &str) {
        std::fs::create_dir_all(dir.join(TOPICS_DIR).join(folder)).unwrap();
    }

    #[test]
    fn folders_differ_in_more_than_case_and_those_that_exist_keep_their_names() {
        for old in TOPICS {
            let dir = tempfile::tempdir().unwrap();
            create(dir.path(), &format!("{old}.topic"));
            let folders = folders_of(dir.path(), Case::Insensitive);
            assert!(folders.contains(&format!("{old}.topic")), "{folders:?}");
            let distinct = BTreeSet::from_iter(folders.iter().map(|it| it.to_lowercase()));
            assert_eq!(distinct.len(), TOPICS.len(), "{folders:?}");
            assert_eq!(folders.each_ref().map(|it| topic_of_folder(it).unwrap()), TOPICS);

            for folder in &folders {
                create(dir.path(), folder);
            }
            assert_eq!(folders_of(dir.path(), Case::Insensitive), folders, "at the next start");
            assert_eq!(folders_of(dir.path(), Case::Sensitive), folders, "on another disk");
        }
    }

    #[test]
    fn no_folder_has_a_suffix_where_case_counts() {
        let dir = tempfile::tempdir().unwrap();
        let folders = TopicFolders::find(dir.path(), Case::Sensitive).unwrap();
        assert_eq!(folders.in_topics("Orders"), "Orders.topic");
        assert_eq!(folders.in_chapters("Orders"), "Orders.topic");
    }

    #[test]
    fn a_suffix_must_fit_its_name() {
        let longest = "A".repeat(64);
        assert_eq!(topic_of_folder(&format!("{longest}+{:x}.topic", u64::MAX)), Some(&*longest));
        for folder in ["Orders+2.topic", "Orders+01.topic", "Orders+.topic", "+0.topic", "a+0"] {
            assert_eq!(topic_of_folder(folder), None, "{folder}");
        }
    }
}
