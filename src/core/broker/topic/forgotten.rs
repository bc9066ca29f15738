//! Gives chapters back to replication that the other nodes have forgotten. Only then can their
//! retained messages, or those of a late channel, move to another node.

use grapevine_storage::{ChapterName, Disk, Ranges, Reader};

use crate::export::Share;
use crate::{KnownChapter, Now, Role, Topic};

impl<D: Disk> Topic<D> {
    /// The forgotten chapters that need replicas again. Some were finished before the topic had a
    /// retention, or under release 0.2.0. A late channel has got messages of others.
    pub fn forgotten_to_replicate(&mut self, now: Now) -> Vec<ChapterName> {
        let mut names = Vec::new();
        for id in self.logs.oldest_first(|_, log| log.role() == Some(Role::LocalOnly)) {
            let end = self.end_of(id);
            let is_due = if self.floor(id) >= end {
                self.retains_in_chapters() && self.retained_from(id, end, now) < end
            } else {
                self.durable_channels().any(|channel| channel.unfinished_in(id) > 0)
                    && !self.durable_channels().any(|channel| channel.has_in_flight(id))
            };
            if is_due {
                names.extend(self.logs.get(id).and_then(|log| Some(log.chapter.as_ref()?.name)));
            }
        }
        names
    }

    /// The new state of such a chapter.
    pub fn state_of_forgotten(&self, name: ChapterName) -> Option<KnownChapter> {
        let id = self.logs.id_of(name)?;
        let log = self.logs.get(id).filter(|log| log.role() == Some(Role::LocalOnly))?;
        let mut known = KnownChapter::default();
        for (name, channel) in self.channels.iter().filter(|(name, _)| !name.is_ephemeral()) {
            let share = Share::of_log(channel, id, log.records.end().seq);
            known.channels.insert(Reader::of(name), share.finished);
            known.prior_attempts.insert(name.clone(), share.prior_attempts);
        }
        if self.retains_in_chapters() {
            known.channels.insert(Reader::Retention, Ranges::below(log.records.start().seq));
        }
        // A list without readers would mean that any channel may get the chapter.
        if known.channels.is_empty() {
            return None;
        }
        known.channels.extend(log.chapter.as_ref()?.replays.all_finished());
        if id.is_compacted() {
            known.channels.insert(Reader::Compacted, Ranges::all());
        }
        Some(known)
    }
}
