//! Carries out what the core wants done with files and topics.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use grapevine_broker::KnownChapter;
use grapevine_protocol::ChannelName;
use grapevine_replication::{Chapter, Input, Output, SPAN_BYTES_MAX};
use grapevine_storage::{ChapterDir, Cursor, Ranges, Span};
use parking_lot::Mutex;
use tracing::{error, info, warn};

use super::Replication;
use super::places::Place;
use crate::node::health::Task;
use crate::node::registry::Registry;
use crate::node::topic::{Served, full};

/// Most finished chapters of a topic that stay for its ephemeral channels.
const LINGERING_MAX: usize = 16;

/// Carries out outputs. Clones work side by side, each on another chapter.
#[derive(Clone)]
pub(super) struct Worker {
    registry: Arc<Registry>,
    /// Chapters that the core has forgotten, and that ephemeral channels still read.
    lingering: Arc<Mutex<BTreeMap<Chapter, Arc<Served>>>>,
}

impl Worker {
    pub(super) fn new(registry: Arc<Registry>) -> Self {
        Self { registry, lingering: Arc::default() }
    }

    fn replication(&self) -> &Replication {
        &self.registry.replication
    }

    /// Whether an output waits for the device, and not only for the page cache.
    pub(super) fn waits_for(&self, output: &Output) -> bool {
        match output {
            Output::Write { .. } => self.registry.is_fsync || crate::node::stalls::is_slow(),
            other => other.is_file_work(),
        }
    }

    /// Does a job of [`Replicator::wave`](grapevine_replication::Replicator::wave).
    pub(super) fn do_job(&self, job: Vec<Output>) {
        match job.first() {
            Some(Output::Write { .. }) => self.write_all(&job),
            Some(_) | None => job.into_iter().for_each(|output| self.carry_out(output)),
        }
    }

    fn tell(&self, input: Input<'_>) {
        self.replication().state.lock().core.handle(self.registry.clock.moment(), input);
    }

    fn dir(&self, chapter: &Chapter) -> ChapterDir {
        self.registry.data_path().chapter_dir(&chapter.topic, &chapter.folder())
    }

    pub(super) fn carry_out(&self, output: Output) {
        match output {
            Output::Send { .. } | Output::Close { .. } | Output::HangUp(_) => {}
            Output::Read { chapter, to, from } => {
                let mut bytes = Vec::new();
                let place = self.place(&chapter);
                let span = place.and_then(|place| place.read(from, SPAN_BYTES_MAX, &mut bytes));
                let span = span.unwrap_or_else(|error| {
                    error!(%chapter, %error, "cannot read messages for their copies");
                    None
                });
                let records = span.map(|span| (span, &bytes[..]));
                self.tell(Input::Read { chapter: &chapter, to, from, records });
            }
            Output::Save { chapter, state, version, is_durable } => {
                self.save(&chapter, state, version, is_durable);
            }
            Output::Write { .. } => self.write_all(&[output]),
            Output::Free { chapter, below } => self.free(&chapter, below),
            Output::Remove(chapter) => self.remove(&chapter),
            Output::Serve { chapter, channels, is_early, tries } => {
                let known = KnownChapter { channels: &channels, is_early, tries: Some(&tries) };
                if let Err(error) = self.serve(&chapter, known) {
                    error!(%chapter, %error, "cannot serve a copy; trying again in a while");
                    self.tell(Input::NotServed(&chapter));
                }
            }
            Output::Cease(chapter) => {
                if let Some(Place::Served(served)) = self.replication().places.get(&chapter) {
                    served.cease();
                }
            }
            Output::Learned { chapter, channels } => {
                if let Some(Place::Served(served)) = self.replication().places.get(&chapter) {
                    let (channels, is_early) = (&channels, false);
                    served.learn(KnownChapter { channels, is_early, tries: None });
                    if let Some(topic) = self.registry.existing_topic(&chapter.topic) {
                        topic.attach(&served);
                    }
                }
            }
            Output::End(chapter) => {
                if let Some(topic) = self.registry.existing_topic(&chapter.topic) {
                    topic.end_chapter(Some(&chapter));
                }
            }
            Output::Wished { topic, replicas: _ } => self.registry.follow_wish(&topic),
            Output::Settled { chapter, through, copies } => {
                if let Some(Place::Served(served)) = self.replication().places.get(&chapter) {
                    served.settle(through, copies);
                }
            }
        }
    }

    /// Carries out writes to one copy. With `-durability=fsync` one sync follows them all.
    fn write_all(&self, writes: &[Output]) {
        let Some(chapter) = writes.first().and_then(Output::chapter) else { return };
        let written = Vec::from_iter(writes.iter().filter_map(|output| {
            let Output::Write { from, after, span, bytes, .. } = output else { return None };
            Some((*from, self.write(chapter, *after, *span, bytes)))
        }));
        let must_sync = self.registry.is_fsync && written.iter().any(|(_, end)| end.is_ok());
        let synced = if must_sync { self.place(chapter).and_then(|it| it.sync()) } else { Ok(()) };
        for (from, end) in written {
            let (end, topic) = (synced.as_ref().and(end.as_ref().copied()), Some(&chapter.topic));
            match end {
                Ok(_) => self.registry.health.succeeded(Task::Copy, topic),
                Err(error) => self.registry.health.failed(Task::Copy, topic, error),
            }
            let (is_written, end) = (end.is_ok(), end.unwrap_or_default());
            self.tell(Input::Written { chapter, from, end, is_written });
        }
    }

    /// Writes records into a copy. Returns its end.
    fn write(
        &self,
        chapter: &Chapter,
        after: Cursor,
        span: Span,
        bytes: &[u8],
    ) -> io::Result<Cursor> {
        if self.registry.reserve.is_given_up() {
            return Err(full());
        }
        let place = self.place(chapter)?;
        if place.is_doubtful() {
            place.sync()?;
        }
        let end = place.write(after, span, bytes, self.registry.now())?;
        if let Place::Served(served) = &place
            && let Some(topic) = self.registry.existing_topic(&chapter.topic)
        {
            topic.attach_again(served);
        }

        Ok(end)
    }

    fn save(&self, chapter: &Chapter, state: Vec<u8>, version: u64, is_durable: bool) {
        // Another node has brought the chapter back, so its folder begins anew.
        self.end_lingering(chapter);
        let (dir, registry) = (self.dir(chapter), &self.registry);
        // Records on the device are worth nothing without the state: the next start removes them.
        let is_durable = is_durable || registry.is_fsync && !dir.path().exists();
        let saved = write_state(registry, &dir, &state, is_durable);
        let topic = Some(&chapter.topic);
        match &saved {
            Ok(()) => self.registry.health.succeeded(Task::Copy, topic),
            Err(error) => self.registry.health.failed(Task::Copy, topic, error),
        }
        self.tell(Input::Saved { chapter, version, is_saved: saved.is_ok() });
    }

    /// Where a chapter is. Opens the log of a copy if it is not in use. The first record makes one.
    fn place(&self, chapter: &Chapter) -> io::Result<Place> {
        if let Some(place) = self.replication().places.get(chapter) {
            return Ok(place);
        }
        let place = self.registry.open_copy(chapter)?;
        self.replication().places.set(chapter, place.clone());
        Ok(place)
    }

    fn free(&self, chapter: &Chapter, below: u64) {
        let dir = self.dir(chapter);
        let place = self.place(chapter);
        if let Err(error) = place.and_then(|place| place.free(below, || dir.sync_state())) {
            warn!(%chapter, %error, "finished messages of a copy keep their disk space");
        }
    }

    fn remove(&self, chapter: &Chapter) {
        let served = match self.replication().places.remove(chapter) {
            Some(Place::Served(served)) => Some(served),
            Some(Place::Kept(_)) | None => None,
        };
        match served {
            Some(served) if served.is_still_read() => {
                served.resume();
                if let Some(topic) = self.registry.existing_topic(&chapter.topic) {
                    topic.attach(&served);
                }
                self.lingering.lock().insert(chapter.clone(), served);
            }
            served => self.remove_files(chapter, served),
        }
    }

    /// Removes the lingering chapters that are read to their end, or too many.
    pub(super) fn tend_lingering(&self) {
        let (all, mut counts) = (self.lingering.lock().clone(), BTreeMap::new());
        let lacks_room = self.registry.room.is_over() || self.registry.reserve.is_given_up();
        for (chapter, served) in all.iter().rev() {
            let count = counts.entry(&chapter.topic).or_insert(0);
            *count += 1;
            if *count > LINGERING_MAX || lacks_room || !served.is_still_read() {
                self.end_lingering(chapter);
            }
        }
    }

    fn end_lingering(&self, chapter: &Chapter) {
        let served = self.lingering.lock().remove(chapter);
        if served.is_some() {
            self.remove_files(chapter, served);
        }
    }

    fn remove_files(&self, chapter: &Chapter, served: Option<Arc<Served>>) {
        if let Some(served) = &served
            && let Some(topic) = self.registry.existing_topic(&chapter.topic)
        {
            topic.detach(served);
        }

        // First end all writes to the folder.
        served.iter().for_each(|served| served.end());
        match self.dir(chapter).remove_all() {
            Ok(()) => self.registry.older_builds.chapter_removed(),
            Err(error) => error!(%chapter, %error, "cannot remove a copy"),
        }
    }

    /// Closes a chapter that another node serves now. No message of it is in flight here.
    pub(super) fn keep(&self, served: &Arc<Served>) {
        served.report_finished();
        // With `-durability=memory`, some records may exist only in this node's memory.
        if let Err(error) = served.core.lock().flush() {
            return self.registry.health.failed(Task::Copy, Some(&served.chapter.topic), &error);
        }
        if let Some(topic) = self.registry.existing_topic(&served.chapter.topic) {
            topic.detach(served);
        }
        served.save(self.registry.now());
        served.end();
        self.replication().places.remove(&served.chapter);
        // The next write or takeover opens the log again.
    }

    /// The channels that get a chapter. One that another node has written during a pause names
    /// none, and is for all that the cluster knows.
    fn channels_of(
        &self,
        chapter: &Chapter,
        known: KnownChapter<'_>,
    ) -> BTreeMap<ChannelName, Ranges> {
        let mut all = known.channels.clone();
        let is_untouched = known.is_early && all.values().all(|done| *done == Ranges::new());
        if is_untouched && chapter.writer != self.replication().me {
            let names = self.registry.cluster.channels_for_new_topic(&chapter.topic);
            for channel in names.iter().flat_map(ChannelName::new) {
                self.tell(Input::Finished { chapter, channel: &channel, done: &Ranges::new() });
                all.entry(channel).or_default();
            }
        }
        all
    }

    /// Gives a chapter to consumers.
    fn serve(&self, chapter: &Chapter, known: KnownChapter<'_>) -> io::Result<()> {
        let all = self.channels_of(chapter, known);
        let known = KnownChapter { channels: &all, ..known };
        let channels = known.live().cloned().collect();
        let topic = self.registry.topic_of_copies(&chapter.topic, channels);
        let topic = topic.map_err(io::Error::other)?;
        let before = self.replication().places.remove(chapter);
        let served = match before {
            // This node served the chapter before, and consumers still have messages of it.
            Some(Place::Served(served)) => {
                served.resume();
                served.learn(known);
                served
            }
            Some(Place::Kept(_)) | None => Arc::new(self.registry.load_served(chapter, known)?),
        };
        for channel in known.live() {
            topic.create_channel(channel);
        }
        topic.attach(&served);
        self.replication().places.set(chapter, Place::Served(Arc::clone(&served)));
        let messages = served.messages();
        if chapter.writer != self.replication().me && messages > 0 {
            let (topic, writer) = (&chapter.topic, chapter.writer);
            info!(%topic, %writer, messages, "serving the messages of another node");
        }
        Ok(())
    }
}

fn write_state(
    registry: &Registry,
    dir: &ChapterDir,
    state: &[u8],
    is_durable: bool,
) -> io::Result<()> {
    if !dir.path().try_exists()? {
        registry.older_builds.bar_for_chapter()?;
    }
    dir.write_state(state, is_durable)
}
