//! Counts the unfinished messages in a data path that no node uses, without changing a file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use grapevine_broker::{ChannelStats, FileOptions, Notice, Settings, StoredTopic, TopicOwner};
use grapevine_clock::Clock;
use grapevine_format::{count, counted};
use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, ChapterState};
use grapevine_storage::{DataPath, DryDisk, Log, LogOptions, Mode, SmallFile, TopicFiles};
use serde::{Deserialize, Serialize};

/// The number of unfinished messages in a data path. Channels do not multiply it.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Contents {
    /// Those that its node delivers.
    messages: u64,
    /// Those that another node delivers.
    replicas: u64,
}

impl Contents {
    /// Reads as much as a start does: the saved states, and the last segment of each log.
    pub fn of(data_path: &DataPath) -> io::Result<Self> {
        let mut contents = Self::default();
        let mut retained = BTreeSet::new();
        for name in data_path.topics()?.iter().filter_map(|name| TopicName::new(name).ok()) {
            let added = contents.add_topic(data_path, &name, &mut retained);
            added
                .map_err(|error| io::Error::new(error.kind(), format!("topic {name}: {error}")))?;
        }
        let me = node_id(data_path)?;
        for (topic, folder) in data_path.chapters()? {
            let chapter =
                TopicName::new(topic).ok().and_then(|it| Chapter::in_folder(&it, &folder));
            let Some(chapter) = chapter.filter(|it| !retained.contains(it)) else { continue };
            let added = contents.add_chapter(data_path, &chapter, me);
            added.map_err(|error| io::Error::new(error.kind(), format!("{chapter}: {error}")))?;
        }
        Ok(contents)
    }

    /// Whether it has fewer messages of either kind.
    pub const fn is_less_than(self, other: Self) -> bool {
        self.messages < other.messages || self.replicas < other.replicas
    }

    /// Adds the messages without replicas. Notes the chapters that are only `retained` for replays.
    fn add_topic(
        &mut self,
        data_path: &DataPath,
        name: &TopicName,
        retained: &mut BTreeSet<Chapter>,
    ) -> io::Result<()> {
        let TopicFiles { log, compacted, journal } = data_path.topic_dir(name).files();
        let files = TopicFiles {
            log: DryDisk(log),
            compacted: DryDisk(compacted),
            journal: DryDisk(journal),
        };
        let options = FileOptions { log: options(), compacted: options(), is_fsync: false };
        let settings = Arc::new(Settings::offline());
        let now = Clock::start().now();
        let (topic, _) = StoredTopic::load(name.clone(), files, options, settings, now, &Silent)?;
        let mut core = topic.lock();
        let stats = core.stats(now, &|_| true);
        let deepest = stats.channels.iter().map(ChannelStats::unfinished).max();
        self.messages += stats.depth + deepest.unwrap_or(0);
        let forgotten = core.inactive_chapters().into_iter().filter(|(_, is)| *is);
        retained.extend(forgotten.map(|(chapter, _)| Chapter::of(name, chapter)));
        Ok(())
    }

    fn add_chapter(
        &mut self,
        data_path: &DataPath,
        chapter: &Chapter,
        me: Option<NodeId>,
    ) -> io::Result<()> {
        let dir = data_path.chapter_dir(&chapter.topic, &chapter.folder());
        let state = dir.read_state()?.as_deref().and_then(ChapterState::decode);
        let state = state.unwrap_or_else(|| ChapterState::assumed(chapter, chapter.writer, 1));
        let (log, _) = Log::open(DryDisk(dir.disk()), options())?;
        let needed = state.count_needed(log.start().seq, log.end().seq);
        match Some(state.term.primary) == me {
            true => self.messages += needed,
            false => self.replicas += needed,
        }
        Ok(())
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&counted(self.messages, "message"))?;
        match self.replicas {
            0 => Ok(()),
            replicas => write!(f, ", and replicas of {} that other nodes deliver", count(replicas)),
        }
    }
}

fn node_id(data_path: &DataPath) -> io::Result<Option<NodeId>> {
    let file = data_path.small_files().read(SmallFile::NodeId)?.unwrap_or_default();
    Ok(u64::from_str_radix(String::from_utf8_lossy(&file).trim(), 16).ok().map(NodeId))
}

fn options() -> LogOptions {
    LogOptions { mode: Mode::WriteThrough, segment_bytes_max: u64::MAX, cache: Arc::default() }
}

/// Reports no damage. That is the job of `grapevine check`, which reads every record.
struct Silent;

impl TopicOwner for Silent {
    fn tell(&self, _: Notice<'_>) {}
}
