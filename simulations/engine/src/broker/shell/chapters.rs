//! The core of copies of a simulated process, and its outputs. A real node has them in
//! `src/node/copies`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use grapevine_broker::{Copier, KeptCopy, KnownPart, NewPart, Now, PublishError};
use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{
    Chapter, ChapterState, Config, Input, Output, Replicator, SPAN_BYTES_MAX, Wanted,
};
use grapevine_storage::{
    Batch, CHAPTER_STATE_FILE, Cursor, Disk as _, Log, LogOptions, MemoryDisk, PartName, Salvage,
    Span, has_records, lacks_room,
};

use super::Shell;
use super::files::NoLog;
use super::parts::waking;
use crate::broker::names;
use crate::broker::store::Store;

/// `--repair-after`. Short, so that short runs cover repairs.
const REPAIR_AFTER: Duration = Duration::from_secs(8);

/// `--replicas` and the flags beside it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyOptions {
    /// Copies of each message, and the fewest with which a publish is acknowledged.
    pub(crate) wanted: Wanted,
    /// `--takeover-after`.
    pub(crate) takeover_after: Duration,
}

/// The copies of one process, and the core that decides about them.
pub(crate) struct Copies {
    /// The core that real nodes run.
    pub(crate) core: Replicator,
    wanted: Wanted,
    /// Copies for other nodes whose logs are open.
    pub(super) kept: BTreeMap<Chapter, KeptCopy<MemoryDisk>>,
    /// Publishes that wait for copies: chapter, end of the messages, and their numbers.
    waiting: Vec<(Chapter, u64, Vec<u64>)>,
}

/// The process as the [`Copier`] of a topic.
struct TopicCopier<'a> {
    copies: &'a mut Copies,
    store: &'a mut Store,
    topic: TopicName,
    options: LogOptions,
    now: Now,
    /// The chapter that got records last.
    appended: Option<Chapter>,
}

impl Copier<MemoryDisk> for TopicCopier<'_> {
    fn begin(&mut self, part: &NewPart) -> Result<(PartName, Log<MemoryDisk>), PublishError> {
        let (Copies { core, wanted, .. }, now) = (&mut *self.copies, self.now.mono);
        let begun = core.begin(now, &self.topic, (&part.listed, part.is_early), *wanted);
        let chapter = &begun.map_err(|_| PublishError::TooFew)?;
        let dir = self.store.create_chapter_dir(chapter);
        let (log, _) = dir
            .and_then(|dir| Log::open(dir.main, self.options.clone()))
            .inspect_err(|_| core.handle(now, Input::Ended { chapter, end: Cursor::default() }))?;
        Ok((chapter.name(), log))
    }

    fn list(&mut self, part: PartName, channel: &ChannelName, first: u64) -> bool {
        self.copies.core.list(self.now.mono, &Chapter::of(&self.topic, part), channel, first)
    }

    fn appended(&mut self, part: PartName, end: Cursor) {
        let chapter = &Chapter::of(&self.topic, part);
        self.copies.core.handle(self.now.mono, Input::Appended { chapter, end });
        self.appended = Some(chapter.clone());
    }

    fn copies_of(&self, part: PartName, end: Cursor) -> Option<usize> {
        self.copies.core.copies_of(&Chapter::of(&self.topic, part), end.seq)
    }
}

impl Shell {
    /// Finds the chapters on the disk and starts the core of copies, if messages have copies.
    pub(crate) fn begin_copies(
        &mut self,
        store: &mut Store,
        (me, epoch): (NodeId, u64),
        now: Now,
    ) -> io::Result<()> {
        let Some(CopyOptions { wanted, takeover_after }) = self.options.copies else {
            return Ok(());
        };
        let config = Config { takeover_after, repair_after: REPAIR_AFTER, ..Config::default() };
        let (mut core, mut kept) = (Replicator::new(me, epoch, config), BTreeMap::new());
        for chapter in store.chapters() {
            let Some(dir) = store.chapter_dir(&chapter) else { continue };
            let file = dir.main.read(CHAPTER_STATE_FILE)?;
            if file.is_none() {
                if self.load_alone(store, &chapter, now)? {
                    continue;
                }
                if !has_records(&dir.main)? {
                    store.remove_chapter(&chapter);
                    continue;
                }
            }
            let state = file.and_then(|bytes| ChapterState::decode(&bytes));
            let state =
                state.unwrap_or_else(|| ChapterState::assumed(&chapter, me, wanted.replicas));
            match state.set_aside_behind_hole(&dir.main) {
                Err(error) if !lacks_room(&error) => return Err(error),
                Ok(_) | Err(_) => {}
            }
            let set_aside = Salvage::find(dir.main.clone())?.map(|it| it.end()).transpose()?;
            let copy = KeptCopy::open(dir.main, self.file_options().log)?;
            let end = copy.end();
            let must_assume = state.lacks_channels() && chapter.writer == me;
            let found = Input::Found { chapter: chapter.clone(), state, end, is_old: false };
            core.handle(now.mono, found);
            if must_assume && let Some(topic) = self.topic_for(&chapter) {
                let channels = topic.lock().channel_names().cloned().collect();
                core.handle(now.mono, Input::Assumed { chapter: &chapter, channels });
            }
            if let Some(end) = set_aside {
                core.handle(now.mono, Input::SetAside { chapter: &chapter, end });
            }
            if let Some(topic) = self.topic_for(&chapter)
                && chapter.writer == me
                && topic.lock().is_ordered()
            {
                topic.lock().await_part(chapter.name());
                core.handle(now.mono, Input::WantedBack(&chapter));
            }
            kept.insert(chapter, copy);
        }
        self.copies = Some(Copies { core, wanted, kept, waiting: Vec::new() });
        Ok(())
    }

    /// Loads a chapter that the other nodes have forgotten. Returns `false` unless its topic keeps
    /// it as such.
    fn load_alone(&mut self, store: &Store, chapter: &Chapter, now: Now) -> io::Result<bool> {
        let topic = self.topic_for(chapter);
        if topic.is_some_and(|it| it.lock().resting_parts().contains(&(chapter.name(), true))) {
            return self.add(store, chapter, KnownPart::default(), now).map(|()| true);
        }
        Ok(false)
    }

    /// Passes an input to the core of copies.
    pub(crate) fn tell(&mut self, now: Now, input: Input<'_>) {
        if let Some(copies) = &mut self.copies {
            copies.core.handle(now.mono, input);
        }
    }

    /// Stores a batch in the topic's open part. Returns the chapter and the number of the first
    /// record. `None`: the batch was refused.
    pub(crate) fn publish_with_copies(
        &mut self,
        store: &mut Store,
        topic: u32,
        (batch, numbers): (&mut Batch, Vec<u64>),
        now: Now,
    ) -> Option<(Chapter, u64)> {
        let (options, name) = (self.file_options().log, names::topic(topic));
        let (stored, copies) = (&self.topics.get(&topic)?.stored, self.copies.as_mut()?);
        let mut copier =
            TopicCopier { copies, store, topic: name.clone(), options, now, appended: None };
        stored.touch();
        let at = waking(|wakes| {
            stored.lock().publish_with_copies(batch, &self.ids, now, wakes, &mut copier).ok()
        })?;
        stored.appended(batch.len() as u64);
        if self.options.is_fsync {
            stored.sync(at.part, &NoLog).ok()?;
        }
        let chapter = Chapter::of(&name, at.name?);
        copier.copies.waiting.push((chapter.clone(), at.end.seq, numbers));
        Some((chapter, at.end.seq - batch.len() as u64))
    }

    /// Moves old unfinished messages of a topic to a side part with copies. Returns that part, if
    /// it got any.
    pub(crate) fn move_copied(
        &mut self,
        store: &mut Store,
        topic: u32,
        now: Now,
    ) -> Option<Chapter> {
        let (options, name) = (self.file_options().side, names::topic(topic));
        let (hosted, copies) = self.topics.get(&topic).zip(self.copies.as_mut())?;
        let mut copier = TopicCopier { copies, store, topic: name, options, now, appended: None };
        hosted.stored.move_copied(&mut copier, &NoLog);
        copier.appended
    }

    /// Ends the open parts of all topics, because the node leaves.
    pub(crate) fn end_parts(&mut self, now: Now) {
        self.topics.values().for_each(|hosted| hosted.stored.lock().end_parts());
        self.tell_news(now);
    }

    /// Ends the wait of publishers of records below `through`. Returns their messages.
    pub(crate) fn acknowledged(&mut self, chapter: &Chapter, through: u64) -> Vec<u64> {
        let mut settled = Vec::new();
        if let Some(copies) = &mut self.copies {
            copies.waiting.retain_mut(|(of, end, numbers)| {
                let is_settled = of == chapter && *end <= through;
                if is_settled {
                    settled.append(numbers);
                }
                !is_settled
            });
        }
        settled
    }

    /// Carries out an output that concerns only this process and its disk.
    pub(crate) fn carry_out(&mut self, store: &mut Store, output: Output, now: Now) {
        match output {
            Output::Read { chapter, to, from } => {
                let mut bytes = Vec::new();
                let span = self.read(store, &chapter, from, &mut bytes).unwrap_or_default();
                let records = span.map(|span| (span, &bytes[..]));
                self.tell(now, Input::Read { chapter: &chapter, to, from, records });
            }
            Output::Save { chapter, state, version, is_durable } => {
                if self.keeps_alone(&chapter) {
                    self.remove(store, &chapter); // another node has brought it back
                }
                let dir = store.create_chapter_dir(&chapter);
                let saved =
                    dir.and_then(|it| it.main.replace(CHAPTER_STATE_FILE, &state, is_durable));
                let is_saved = saved.is_ok();
                self.tell(now, Input::Saved { chapter: &chapter, version, is_saved });
            }
            Output::Write { chapter, from, after, span, bytes } => {
                let written = self.write(store, &chapter, (after, span), &bytes, now);
                let is_written = written.is_ok();
                let end = written.unwrap_or_default();
                self.tell(now, Input::Written { chapter: &chapter, from, end, is_written });
            }
            Output::Free { chapter, below } => self.free(store, &chapter, below),
            Output::Remove(chapter) => self.remove(store, &chapter),
            Output::Forget(chapter) => self.forget(store, &chapter, now),
            Output::Cease(chapter) => {
                self.tell_news(now);
                self.topic_with(&chapter)
                    .into_iter()
                    .for_each(|it| it.lock().cease_part(chapter.name()));
            }
            Output::Learned { chapter, channels } => {
                let Some(topic) = self.topic_with(&chapter) else { return };
                topic.touch();
                let created =
                    waking(|wakes| topic.lock().hear(chapter.name(), &channels, now, wakes));
                self.channels_came(&chapter, &created, now);
            }
            Output::End(chapter) => {
                let end =
                    self.topic_with(&chapter).and_then(|it| it.lock().end_part(chapter.name()));
                self.tell(now, Input::Ended { chapter: &chapter, end: end.unwrap_or_default() });
            }
            Output::Send { .. }
            | Output::Close { .. }
            | Output::HangUp(_)
            | Output::Wished { .. }
            | Output::Ordered
            | Output::Serve { .. }
            | Output::Salvage(_)
            | Output::Acknowledge { .. } => {} // carried out by `World`
        }
    }

    /// The open log of a copy that is no part of a topic here.
    pub(super) fn kept(
        &mut self,
        store: &mut Store,
        chapter: &Chapter,
    ) -> io::Result<&KeptCopy<MemoryDisk>> {
        let options = self.file_options().log;
        let copies = self.copies.as_mut().ok_or(io::ErrorKind::NotFound)?;
        if !copies.kept.contains_key(chapter) {
            let dir = store.create_chapter_dir(chapter)?;
            copies.kept.insert(chapter.clone(), KeptCopy::open(dir.main, options)?);
        }
        Ok(&copies.kept[chapter])
    }

    fn read(
        &mut self,
        store: &mut Store,
        chapter: &Chapter,
        from: Cursor,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        match self.topic_with(chapter) {
            Some(topic) => topic.lock().read_span(chapter.name(), from, SPAN_BYTES_MAX, bytes),
            None => self.kept(store, chapter)?.read(from, SPAN_BYTES_MAX, bytes),
        }
    }

    pub(super) fn write(
        &mut self,
        store: &mut Store,
        chapter: &Chapter,
        (after, span): (Cursor, Span),
        bytes: &[u8],
        now: Now,
    ) -> io::Result<Cursor> {
        let (is_fsync, name) = (self.options.is_fsync, chapter.name());
        let Some(topic) = self.topic_with(chapter) else {
            let kept = self.kept(store, chapter)?;
            let end = kept.write(after, span, bytes)?;
            return if is_fsync { kept.sync().map(|()| end) } else { Ok(end) };
        };
        topic.touch();
        let records = (after, span, bytes);
        let (end, created) = waking(|wakes| topic.lock().append_span(name, records, now, wakes))?;
        topic.appended(span.end.seq - span.first.seq);
        let part = topic.lock().part(name).filter(|_| is_fsync);
        let synced = part.map_or(Ok(()), |(part, _)| topic.sync(part, &NoLog));
        self.channels_came(chapter, &created, now);
        synced.map(|()| end)
    }

    fn free(&mut self, store: &mut Store, chapter: &Chapter, below: u64) {
        if let Some(topic) = self.topic_with(chapter) {
            topic.lock().free_part(chapter.name(), below);
            topic.touch();
        } else if let Some(dir) = store.chapter_dir(chapter)
            && let Ok(kept) = self.kept(store, chapter)
        {
            kept.free(below, || dir.main.sync_replaced(&[CHAPTER_STATE_FILE])).ok();
        }
    }

    /// Syncs the copies that are kept for other nodes.
    pub(crate) fn sync_copies(&self) {
        for kept in self.copies.iter().flat_map(|copies| copies.kept.values()) {
            if kept.must_sync() {
                kept.sync().ok();
            }
        }
    }
}
