//! Makes chapters parts of their topics, and takes them out again. A real node does that in
//! `src/node/copies/serve.rs` and `src/node/topic/parts.rs`.

use std::collections::BTreeMap;
use std::io;

use grapevine_broker::{KnownPart, Now, Role as PartRole, StoredTopic, Wakes};
use grapevine_protocol::ChannelName;
use grapevine_replication::{Chapter, Input, Role};
use grapevine_storage::{CHAPTER_STATE_FILE, Disk as _, MemoryDisk, Ranges};

use super::Shell;
use super::files::NoLog;
use crate::broker::names;
use crate::broker::store::Store;

impl Shell {
    /// The topic of a chapter, if the process has it.
    pub(super) fn topic_for(&self, chapter: &Chapter) -> Option<&StoredTopic<MemoryDisk>> {
        Some(&self.topics.get(&names::topic_number(&chapter.topic)?)?.stored)
    }

    /// The topic that has a chapter as one of its parts.
    pub(super) fn topic_with(&self, chapter: &Chapter) -> Option<&StoredTopic<MemoryDisk>> {
        self.topic_for(chapter).filter(|topic| topic.lock().part(chapter.name()).is_some())
    }

    /// Whether a topic keeps a chapter that the other nodes have forgotten.
    pub(crate) fn keeps_alone(&self, chapter: &Chapter) -> bool {
        let part = self.topic_for(chapter).and_then(|it| it.lock().part(chapter.name()));
        matches!(part, Some((_, PartRole::Alone)))
    }

    /// The parts with copies that a topic delivers, and the number of records in each.
    pub(crate) fn given(&self, topic: u32) -> BTreeMap<Chapter, u64> {
        let Some(core) = self.topics.get(&topic).map(|hosted| hosted.stored.lock()) else {
            return BTreeMap::new();
        };
        let given = core.part_names().into_iter().filter_map(|name| {
            let (id, _) = core.part(name).filter(|(_, role)| *role == PartRole::Given)?;
            Some((Chapter::of(&names::topic(topic), name), core.end_of(id).seq))
        });
        given.collect()
    }

    /// Tells the core of copies what has happened in all topics.
    pub(crate) fn tell_news(&mut self, now: Now) {
        let Some(copies) = &mut self.copies else { return };
        for (&topic, hosted) in &self.topics {
            for (name, news) in hosted.stored.lock().news() {
                let chapter = &Chapter::of(&names::topic(topic), name);
                let mut tell = |input: Input<'_>| copies.core.handle(now.mono, input);
                news.ended.into_iter().for_each(|end| tell(Input::Ended { chapter, end }));
                for (channel, done) in &news.finished {
                    tell(Input::Finished { chapter, channel, done });
                }
                for (channel, tries) in news.tried {
                    tell(Input::Tried { chapter, channel: &channel, tries });
                }
                if news.must_save {
                    tell(Input::Keep(chapter));
                }
            }
        }
    }

    /// Saves channels that were created for a part, and notes them for the cluster.
    pub(super) fn channels_came(&mut self, chapter: &Chapter, created: &[ChannelName], now: Now) {
        let Some(topic) = names::topic_number(&chapter.topic) else { return };
        if let Some(hosted) = self.topics.get_mut(&topic).filter(|_| !created.is_empty()) {
            hosted.is_saved = hosted.stored.save(now, &NoLog);
        }
        let channels = created.iter().filter_map(|name| names::channel_number(name));
        self.created.extend(channels.map(|channel| (topic, channel)));
        self.tell_news(now);
    }

    /// Gives a chapter to consumers. Its topic must exist.
    pub(crate) fn serve(
        &mut self,
        store: &Store,
        chapter: &Chapter,
        mut known: KnownPart,
        now: Now,
    ) -> io::Result<()> {
        self.close(chapter, now)?;
        if let Some(finished) = self.finished(chapter) {
            known.channels = finished;
        }
        self.add(store, chapter, known, now)
    }

    /// The finished messages of a chapter, as the core of copies knows them.
    pub(crate) fn finished(&self, chapter: &Chapter) -> Option<BTreeMap<ChannelName, Ranges>> {
        self.copies.as_ref()?.core.finished(chapter).cloned()
    }

    pub(super) fn add(
        &mut self,
        store: &Store,
        chapter: &Chapter,
        known: KnownPart,
        now: Now,
    ) -> io::Result<()> {
        let found = self.topic_for(chapter).zip(store.chapter_dir(chapter));
        let (topic, dir) = found.ok_or(io::ErrorKind::NotFound)?;
        let part = (chapter.name(), dir.main);
        let (created, highest_id) =
            waking(|wakes| topic.add_part(part, known, now, wakes, &NoLog))?;
        self.ids.raise(highest_id);
        self.channels_came(chapter, &created, now);
        Ok(())
    }

    /// Closes the log of a chapter, with all its records on the device.
    fn close(&mut self, chapter: &Chapter, now: Now) -> io::Result<()> {
        self.tell_news(now);
        if let Some(topic) = self.topic_with(chapter) {
            return waking(|wakes| topic.close_part(chapter.name(), true, wakes, &NoLog));
        }
        let Some(copies) = &mut self.copies else { return Ok(()) };
        if let Some(kept) = copies.kept.get(chapter).filter(|kept| kept.must_sync()) {
            kept.sync()?;
        }
        copies.kept.remove(chapter);
        Ok(())
    }

    /// Removes a chapter with all its files.
    pub(super) fn remove(&mut self, store: &mut Store, chapter: &Chapter) {
        if let Some(topic) = self.topic_with(chapter) {
            waking(|wakes| topic.close_part(chapter.name(), false, wakes, &NoLog)).ok();
        }
        if let Some(copies) = &mut self.copies {
            copies.kept.remove(chapter);
        }
        store.remove_chapter(chapter);
    }

    /// Forgets a finished chapter. Its log stays if its topic needs it (rule K7).
    pub(super) fn forget(&mut self, store: &mut Store, chapter: &Chapter, now: Now) {
        self.wake(store, chapter, now);
        let is_needed = |topic: &&StoredTopic<MemoryDisk>| {
            let mut core = topic.lock();
            core.forget_part(chapter.name());
            !core.unneeded_parts(now).contains(&(chapter.name(), PartRole::Alone))
        };
        let Some(topic) = self.topic_with(chapter).filter(is_needed) else {
            return self.remove(store, chapter);
        };
        topic.save(now, &NoLog);
        store.chapter_dir(chapter).map(|dir| dir.main.remove(CHAPTER_STATE_FILE));
    }

    /// Adds a finished chapter to its topic, if it rests there. Retention may keep its messages.
    fn wake(&mut self, store: &Store, chapter: &Chapter, now: Now) {
        let Some(topic) = self.topic_for(chapter) else { return };
        if !topic.lock().resting_parts().iter().any(|(name, _)| *name == chapter.name()) {
            return;
        }
        let all = topic.lock().channel_names().map(|name| (name.clone(), Ranges::all())).collect();
        self.tell(now, Input::Served(chapter));
        let known = KnownPart::finished(self.finished(chapter).unwrap_or(all));
        if self.close(chapter, now).and_then(|()| self.add(store, chapter, known, now)).is_err() {
            self.topic_for(chapter)
                .into_iter()
                .for_each(|it| it.lock().drop_resting(chapter.name()));
            self.tell(now, Input::NotServed(chapter));
        }
    }

    /// Adds and closes the parts that no output concerns.
    pub(crate) fn tend_parts(&mut self, store: &mut Store, now: Now) {
        for topic in self.topics() {
            let chapter = |name| Chapter::of(&names::topic(topic), name);
            let resting = self.topics[&topic].stored.lock().resting_parts();
            for chapter in resting.into_iter().map(|(name, _)| chapter(name)) {
                let Some(copies) = &self.copies else { return };
                let state = copies.core.state(&chapter);
                match state.filter(|_| copies.core.is_own(&chapter)) {
                    Some((_, Role::Serving)) if copies.core.is_over(&chapter) => {
                        self.wake(store, &chapter, now);
                    }
                    Some(_) => {}
                    None => self.topics[&topic].stored.lock().drop_resting(chapter.name()),
                }
            }
            let unneeded = self.topics[&topic].stored.lock().unneeded_parts(now);
            for (name, role) in unneeded {
                match role {
                    PartRole::Alone => self.remove(store, &chapter(name)),
                    // The next call tries again.
                    PartRole::Given | PartRole::Ceased => drop(self.close(&chapter(name), now)),
                }
            }
        }
    }
}

/// Runs `work`, then wakes the consumers concerned.
pub(super) fn waking<R>(work: impl FnOnce(&mut Wakes) -> R) -> R {
    let mut wakes = Wakes::default();
    let result = work(&mut wakes);
    wakes.wake();
    result
}
