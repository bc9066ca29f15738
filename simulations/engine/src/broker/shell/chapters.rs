//! The chapters of a simulated process: parts of topics with copies on other nodes. A real node has
//! them in `src/node/replication` and `src/node/topic/chapters.rs`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{
    CHAPTER_SEGMENTS_MAX, FileOptions, KeptChapter, KnownChapter, Now, StoredTopic, Wakes, WhichLog,
};
use grapevine_gossip::NodeId;
use grapevine_protocol::ChannelName;
use grapevine_replication::{
    Chapter, Config, Input, Output, Replicator, SPAN_BYTES_MAX, State, Wanted,
};
use grapevine_storage::{Batch, Cursor, LogOptions, MemoryDisk, Mode, Span, cut_at_hole};

use super::Shell;
use super::files::NoLog;
use super::parts::Part;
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
    kept: BTreeMap<Chapter, KeptChapter<MemoryDisk>>,
    /// The chapter that each topic is written to.
    written: BTreeMap<u32, Chapter>,
    /// Publishes that wait for copies: chapter, end of the messages, and their numbers.
    waiting: Vec<(Chapter, u64, Vec<u64>)>,
}

impl Shell {
    fn chapter_options(&self) -> FileOptions {
        let options = self.file_options();
        // Nothing stays in memory, so a crash takes only what the disk loses. The rules can count
        // that.
        let log = LogOptions { mode: Mode::WriteThrough, ..options.log };
        FileOptions { log, ..options }
    }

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
            let files = dir.files();
            let Some(bytes) = files.read_chapter()? else {
                store.remove_chapter(&chapter); // left by an unfinished removal
                continue;
            };
            let mut state = State::decode(&bytes).unwrap_or_default();
            state.join_finished(files.finished()?);
            if state.holders.len() > 1 {
                cut_at_hole(&files.log, |from, to| state.needs_any(from, to))?;
            }
            let copy = KeptChapter::open(files.log, self.chapter_options().log)?;
            let end = copy.end();
            let found = Input::Found { chapter: chapter.clone(), state, end, is_old: false };
            core.handle(now.mono, found);
            kept.insert(chapter, copy);
        }
        let (written, waiting) = (BTreeMap::new(), Vec::new());
        self.copies = Some(Copies { core, wanted, kept, written, waiting });
        for topic in self.topics() {
            self.tell_channels(topic, now);
        }
        Ok(())
    }

    /// Passes an input to the core of copies.
    pub(crate) fn tell(&mut self, now: Now, input: Input<'_>) {
        if let Some(copies) = &mut self.copies {
            copies.core.handle(now.mono, input);
        }
    }

    fn tell_channels(&mut self, topic: u32, now: Now) {
        let Some(hosted) = self.topics.get(&topic).filter(|_| self.copies.is_some()) else {
            return;
        };
        let channels = hosted.stored.lock().channel_names().cloned().collect();
        self.tell(now, Input::Channels { topic: names::topic(topic), channels });
    }

    /// Ends the written chapter, since a new channel begins with the next one. Tells the core of
    /// the channel.
    pub(super) fn channel_came(&mut self, topic: u32, now: Now) {
        let written = self.copies.as_ref().and_then(|copies| copies.written.get(&topic)).cloned();
        if let Some(chapter) = written {
            self.end_chapter(&chapter, now);
        }
        self.tell_channels(topic, now);
    }

    /// Stores a batch in the topic's present chapter. Returns the chapter and the number of the
    /// first record. `None`: the batch was refused.
    pub(crate) fn publish_with_copies(
        &mut self,
        store: &mut Store,
        topic: u32,
        (batch, numbers): (&mut Batch, Vec<u64>),
        now: Now,
    ) -> Option<(Chapter, u64)> {
        let bytes_max = CHAPTER_SEGMENTS_MAX * self.options.segment_bytes_max;
        let written = self.copies.as_ref()?.written.get(&topic).cloned();
        if let Some(chapter) = &written
            && self.end_of(chapter).offset >= bytes_max
        {
            self.end_chapter(chapter, now);
        }
        let written = self.copies.as_ref()?.written.get(&topic).cloned();
        let chapter = written.or_else(|| self.begin_chapter(store, topic, now))?;
        let hosted = self.topics.get_mut(&topic)?;
        hosted.keep_bounds(now);
        let part = hosted.part(&chapter)?;
        part.stored.touch();
        let (mut wakes, first) = (Wakes::default(), part.stored.lock().end().seq);
        let stored = part.stored.lock().publish(batch, &self.ids, now, &mut wakes);
        wakes.wake();
        let end = stored.ok()?;
        part.stored.appended(batch.len() as u64);
        if self.options.is_fsync {
            part.stored.sync(WhichLog::Main, &NoLog).ok()?;
        }
        let copies = self.copies.as_mut()?;
        copies.waiting.push((chapter.clone(), end.seq, numbers));
        copies.core.handle(now.mono, Input::Appended { chapter: &chapter, end });
        Some((chapter, first))
    }

    fn begin_chapter(&mut self, store: &mut Store, topic: u32, now: Now) -> Option<Chapter> {
        let hosted = self.topics.get(&topic)?;
        let channels: Vec<ChannelName> = hosted.stored.lock().channel_names().cloned().collect();
        let (options, settings) = (self.chapter_options(), Arc::clone(&self.settings));
        let copies = self.copies.as_mut()?;
        let (name, lasting) = (names::topic(topic), channels.iter().cloned().collect());
        let chapter = copies.core.begin(now.mono, &name, &lasting, copies.wanted).ok()?;
        let created = store.create_chapter_dir(&chapter).and_then(|dir| {
            StoredTopic::create_chapter(name, dir.files(), options, settings, &channels, now)
        });
        let Ok(stored) = created else {
            let end = Cursor::default();
            copies.core.handle(now.mono, Input::Ended { chapter: &chapter, end });
            return None;
        };
        copies.written.insert(topic, chapter.clone());
        self.attach(topic, Part::new(chapter.clone(), stored), now);
        Some(chapter)
    }

    /// Where a chapter's log ends.
    fn end_of(&self, chapter: &Chapter) -> Cursor {
        let mut parts = self.topics.values().flat_map(|hosted| &hosted.parts);
        let part = parts.find(|part| part.chapter == *chapter);
        part.map(|part| part.stored.lock().end()).unwrap_or_default()
    }

    fn end_chapter(&mut self, chapter: &Chapter, now: Now) {
        let end = self.end_of(chapter);
        if let Some(copies) = &mut self.copies {
            copies.written.retain(|_, written| written != chapter);
            copies.core.handle(now.mono, Input::Ended { chapter, end });
        }
    }

    /// Gives a chapter to consumers. Its topic must exist.
    pub(crate) fn serve(
        &mut self,
        store: &Store,
        chapter: &Chapter,
        known: KnownChapter<'_>,
        now: Now,
    ) -> io::Result<()> {
        let topic = names::topic_number(&chapter.topic).unwrap_or(u32::MAX);
        let hosted = self.topics.get_mut(&topic).ok_or(io::ErrorKind::NotFound)?;
        if let Some(part) = hosted.part(chapter) {
            let mut wakes = Wakes::default();
            part.is_ceased = false;
            let learned = part.stored.learn(known, now, &mut wakes);
            wakes.wake();
            return learned;
        }
        if let Some(copies) = &mut self.copies {
            copies.kept.remove(chapter);
        }
        let dir = store.chapter_dir(chapter).ok_or(io::ErrorKind::NotFound)?;
        let (options, settings) = (self.chapter_options(), Arc::clone(&self.settings));
        let (name, files) = (chapter.topic.clone(), dir.files());
        let (stored, highest_id) =
            StoredTopic::load_chapter(name, files, options, settings, now, &NoLog, known)?;
        self.ids.raise(highest_id);
        self.attach(topic, Part::new(chapter.clone(), stored), now);
        Ok(())
    }

    /// Ends the wait of publishers of records below `through`. Returns their messages.
    pub(crate) fn settled(&mut self, chapter: &Chapter, through: u64) -> Vec<u64> {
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
                let is_durable = is_durable || self.options.is_fsync;
                let dir = store.create_chapter_dir(&chapter);
                let saved = dir.and_then(|dir| dir.files().write_chapter(&state, is_durable));
                let is_saved = saved.is_ok();
                self.tell(now, Input::Saved { chapter: &chapter, version, is_saved });
            }
            Output::Write { chapter, from, after, span, bytes } => {
                let written = self.write(store, &chapter, (after, span), &bytes, now);
                let is_written = written.is_ok();
                let end = written.unwrap_or_default();
                self.tell(now, Input::Written { chapter: &chapter, from, end, is_written });
            }
            Output::Free { chapter, below } => {
                if let Ok(Some(kept)) = self.kept(store, &chapter)
                    && let Some(dir) = store.chapter_dir(&chapter)
                {
                    kept.free(below, || dir.files().sync_chapter()).ok();
                }
            }
            Output::Remove(chapter) => {
                self.detach(&chapter);
                if let Some(copies) = &mut self.copies {
                    copies.kept.remove(&chapter);
                }
                store.remove_chapter(&chapter);
            }
            Output::Cease(chapter) => {
                self.topics
                    .values_mut()
                    .filter_map(|hosted| hosted.part(&chapter))
                    .for_each(|part| part.is_ceased = true);
            }
            Output::Learned { chapter, channels } => {
                let known = KnownChapter { channels: &channels, is_early: false, tries: None };
                if let Some(part) = self.detach(&chapter) {
                    part.stored.learn(known, now, &mut Wakes::default()).ok();
                    let topic = names::topic_number(&chapter.topic).unwrap_or(u32::MAX);
                    self.attach(topic, part, now);
                }
            }
            Output::End(chapter) => self.end_chapter(&chapter, now),
            Output::Send { .. }
            | Output::Close { .. }
            | Output::HangUp(_)
            | Output::Wished { .. }
            | Output::Serve { .. }
            | Output::Settled { .. } => {} // carried out by `World`
        }
    }

    /// The open log of a copy; `None` if consumers get the chapter here.
    fn kept(
        &mut self,
        store: &mut Store,
        chapter: &Chapter,
    ) -> io::Result<Option<&KeptChapter<MemoryDisk>>> {
        let mut parts = self.topics.values().flat_map(|hosted| &hosted.parts);
        if parts.any(|part| part.chapter == *chapter) {
            return Ok(None);
        }
        let options = self.chapter_options().log;
        let Some(copies) = &mut self.copies else { return Ok(None) };
        if !copies.kept.contains_key(chapter) {
            let dir = store.create_chapter_dir(chapter)?;
            copies.kept.insert(chapter.clone(), KeptChapter::open(dir.files().log, options)?);
        }
        Ok(copies.kept.get(chapter))
    }

    fn read(
        &mut self,
        store: &mut Store,
        chapter: &Chapter,
        from: Cursor,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        if let Some(kept) = self.kept(store, chapter)? {
            return kept.read(from, SPAN_BYTES_MAX, bytes);
        }
        let part = self.topics.values_mut().find_map(|hosted| hosted.part(chapter));
        part.map_or(Ok(None), |part| part.stored.lock().read_span(from, SPAN_BYTES_MAX, bytes))
    }

    fn write(
        &mut self,
        store: &mut Store,
        chapter: &Chapter,
        (after, span): (Cursor, Span),
        bytes: &[u8],
        now: Now,
    ) -> io::Result<Cursor> {
        let is_fsync = self.options.is_fsync;
        if let Some(kept) = self.kept(store, chapter)? {
            let end = kept.write(after, span, bytes)?;
            return if is_fsync { kept.sync().map(|()| end) } else { Ok(end) };
        }
        let part = self.topics.values_mut().find_map(|hosted| hosted.part(chapter));
        let part = part.ok_or(io::ErrorKind::NotFound)?;
        let mut wakes = Wakes::default();
        let written = part.stored.write_span(after, span, bytes, now, &mut wakes);
        wakes.wake();
        let end = written?;
        if is_fsync { part.stored.sync(WhichLog::Main, &NoLog).map(|()| end) } else { Ok(end) }
    }

    /// Reports finished messages to the core. Closes chapters that other nodes serve, once no
    /// consumer here holds messages of them.
    pub(crate) fn report_finished(&mut self, now: Now) {
        let Some(copies) = &mut self.copies else { return };
        for hosted in self.topics.values_mut() {
            for part in &hosted.parts {
                let chapter = &part.chapter;
                for (channel, done) in &part.stored.finished() {
                    copies.core.handle(now.mono, Input::Finished { chapter, channel, done });
                }
                for (channel, tries) in part.stored.tries(now) {
                    let channel = &channel;
                    copies.core.handle(now.mono, Input::Tried { chapter, channel, tries });
                }
            }
            hosted.parts.retain(|part| {
                let is_awaited = copies.waiting.iter().any(|(of, ..)| *of == part.chapter);
                let is_over = part.is_ceased && !is_awaited && !part.stored.lock().has_in_flight();
                if is_over {
                    part.stored.save(now, &NoLog);
                }
                !is_over
            });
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
