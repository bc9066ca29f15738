//! Carries out the core's outputs, in order.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::KnownChapter;
use grapevine_gossip::NodeId;
use grapevine_net::task;
use grapevine_replication::{Chapter, Input, Leaving, Output, SPAN_BYTES_MAX};
use grapevine_storage::{ChapterDir, Cursor, Span};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::places::Place;
use super::{Replication, members, streams};
use crate::node::health::Task;
use crate::node::registry::Registry;
use crate::node::topic::{Served, full};

/// Time between two reports of finished messages.
const FINISHED_PERIOD: Duration = Duration::from_millis(100);

/// Drives the core for ever: passes in events, and carries out its outputs.
pub(crate) async fn run(registry: Arc<Registry>, mut accepted: mpsc::Receiver<TcpStream>) {
    let cluster = registry.cluster.clone();
    let (now, grace) = (Instant::now(), registry.init_grace());
    let (look_at, report_at, note_at) = (now, now, now);
    let mut driver = Driver { registry, look_at, report_at, note_at, is_in_cluster: false };
    // The core claims no chapter before the cluster has answered, or `grace` is over.
    let mut joined = Box::pin(async move { cluster.first_sync(grace).await });
    loop {
        driver.carry_out_all().await;
        let wake_at = driver.wake_at();
        tokio::select! {
            () = &mut joined, if !driver.is_in_cluster => {
                (driver.is_in_cluster, driver.look_at) = (true, Instant::now());
            }
            () = driver.registry.replication.has_work.notified() => {}
            Some(stream) = accepted.recv() => {
                task::spawn(streams::accept(Arc::clone(&driver.registry), stream));
            }
            () = tokio::time::sleep_until(wake_at) => driver.wake(),
        }
    }
}

/// Hands this node's chapters over to other nodes, because it stops. Returns after
/// [`HAND_OVER_MAX`] at the latest. Other nodes may take over the rest later.
pub(crate) async fn hand_over(registry: &Arc<Registry>) {
    if !registry.replication.is_active() {
        return;
    }
    let replication = &registry.replication;
    for topic in registry.all_topics() {
        topic.end_chapter(None);
        topic.forget_consumed(false);
    }
    // The next server must not deliver again what was finished a moment ago.
    replication.places.served().iter().for_each(|served| served.report_finished());
    replication.set_leaving(registry.clock.moment(), Leaving::Stops);
    let is_given = async {
        // The messages to other nodes wait behind saves.
        while replication.serves_for_others() || replication.has_work() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    // The node stops even after a timeout.
    let _ = tokio::time::timeout(HAND_OVER_MAX, is_given).await;
}

/// Longest time for handing over. It takes a few syncs of small files if other nodes have all
/// copies.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// Time between two notes for the next start that this node runs.
const ALIVE_PERIOD: Duration = Duration::from_secs(60);

struct Driver {
    registry: Arc<Registry>,
    /// When to read the list of members, and when to report finished messages.
    look_at: Instant,
    report_at: Instant,
    /// When to note that this node runs.
    note_at: Instant,
    is_in_cluster: bool,
}

impl Driver {
    fn replication(&self) -> &Replication {
        &self.registry.replication
    }

    fn wake_at(&self) -> Instant {
        /// Longest sleep without work. A notification ends it.
        const IDLE: Duration = Duration::from_secs(3600);
        if !self.replication().is_active() {
            return Instant::now() + IDLE;
        }
        let clock = self.registry.clock;
        let wake = self.replication().state.lock().core.next_wake(clock.moment());
        let wake = wake.map_or(self.look_at, |at| clock.instant(at));
        wake.min(self.look_at).min(self.report_at)
    }

    fn wake(&mut self) {
        let now = Instant::now();
        if self.report_at <= now {
            self.report_at = now + FINISHED_PERIOD;
            let served = self.replication().places.served();
            served.iter().for_each(|served| served.report_finished());
        }
        if self.note_at <= now {
            self.note_at = now + ALIVE_PERIOD;
            // The next start must know old copies again.
            if !self.replication().report().iter().any(|report| report.is_old) {
                self.registry.note_alive();
            }
        }
        if self.look_at <= now {
            self.look_at = now + members::PERIOD;
            self.registry.save_wishes();
            if self.is_in_cluster {
                members::look(&self.registry);
            }
            let served = self.replication().places.served().into_iter();
            served.filter(|served| served.is_over()).for_each(|served| self.keep(&served));
            for topic in self.registry.all_topics() {
                topic.limit_chapters();
                topic.forget_consumed(false);
            }
        }
        self.replication().tell(self.registry.clock.moment(), Input::Wake);
    }

    async fn carry_out_all(&self) {
        loop {
            let output = {
                let mut state = self.replication().state.lock();
                match state.core.poll() {
                    // Sent under the lock, so that the frame goes to the current stream.
                    Some(Output::Send { to, frame }) => {
                        state.streams.send(to, frame);
                        continue;
                    }
                    Some(Output::Close { node, reason }) => {
                        warn!(%node, reason, "a node does not keep to the protocol for copies");
                        self.close(&mut state, node);
                        continue;
                    }
                    Some(Output::HangUp(node)) => {
                        info!(%node, "no answer from a node that left; stream for copies closed");
                        self.close(&mut state, node);
                        continue;
                    }
                    output => output,
                }
            };
            match output {
                Some(output) => self.carry_out(output).await,
                None => return,
            }
        }
    }

    /// Ends the stream to a node. It may be a newer one than the core has given up, so the core is
    /// told.
    fn close(&self, state: &mut super::State, node: NodeId) {
        state.streams.close(node);
        state.core.handle(self.registry.clock.moment(), Input::Lost(node));
    }

    fn tell(&self, input: Input<'_>) {
        self.replication().state.lock().core.handle(self.registry.clock.moment(), input);
    }

    fn dir(&self, chapter: &Chapter) -> ChapterDir {
        self.registry.data_path().chapter_dir(&chapter.topic, &chapter.folder())
    }

    async fn carry_out(&self, output: Output) {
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
                self.save(&chapter, state, version, is_durable).await;
            }
            Output::Write { chapter, from, after, span, bytes } => {
                let written = self.write(&chapter, after, span, &bytes).await;
                let topic = Some(&chapter.topic);
                match &written {
                    Ok(_) => self.registry.health.succeeded(Task::Copy, topic),
                    Err(error) => self.registry.health.failed(Task::Copy, topic, error),
                }
                let is_written = written.is_ok();
                let end = written.unwrap_or_default();
                self.tell(Input::Written { chapter: &chapter, from, end, is_written });
            }
            Output::Free { chapter, below } => self.free(&chapter, below),
            Output::Remove(chapter) => self.remove(&chapter).await,
            Output::Serve { chapter, channels, is_early, tries } => {
                let known = KnownChapter { channels: &channels, is_early, tries: Some(&tries) };
                if let Err(error) = self.serve(&chapter, known).await {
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

    /// Writes records into a copy. Returns its end.
    async fn write(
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
            let place = place.clone();
            blocking(move || place.sync()).await?;
        }
        let end = place.write(after, span, bytes, self.registry.now())?;
        if let Place::Served(served) = &place
            && let Some(topic) = self.registry.existing_topic(&chapter.topic)
        {
            topic.attach_again(served);
        }
        if self.registry.is_fsync {
            blocking(move || place.sync()).await?;
        }
        Ok(end)
    }

    async fn save(&self, chapter: &Chapter, state: Vec<u8>, version: u64, is_durable: bool) {
        let (dir, registry) = (self.dir(chapter), Arc::clone(&self.registry));
        // Records on the device are worth nothing without the state: the next start removes them.
        let is_durable = is_durable || registry.is_fsync && !dir.path().exists();
        let saved = if is_durable {
            blocking(move || write_state(&registry, &dir, &state, true)).await
        } else {
            write_state(&registry, &dir, &state, false)
        };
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

    async fn remove(&self, chapter: &Chapter) {
        let served = match self.replication().places.remove(chapter) {
            Some(Place::Served(served)) => Some(served),
            Some(Place::Kept(_)) | None => None,
        };
        if let Some(served) = &served
            && let Some(topic) = self.registry.existing_topic(&chapter.topic)
        {
            topic.detach(served);
        }
        let dir = self.dir(chapter);
        let removed = blocking(move || {
            // First end all writes to the folder.
            served.iter().for_each(|served| served.end());
            dir.remove_all()
        });
        match removed.await {
            Ok(()) => self.registry.older_builds.chapter_removed(),
            Err(error) => error!(%chapter, %error, "cannot remove a copy"),
        }
    }

    /// Closes a chapter that another node serves now. No message of it is in flight here.
    fn keep(&self, served: &Arc<Served>) {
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

    /// Gives a chapter to consumers.
    async fn serve(&self, chapter: &Chapter, known: KnownChapter<'_>) -> io::Result<()> {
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
            Some(Place::Kept(_)) | None => {
                let (registry, chapter) = (Arc::clone(&self.registry), chapter.clone());
                let (channels, is_early) = (known.channels.clone(), known.is_early);
                let tries = known.tries.cloned();
                let load = move || {
                    let (channels, tries) = (&channels, tries.as_ref());
                    registry.load_served(&chapter, KnownChapter { channels, is_early, tries })
                };
                Arc::new(blocking(load).await?)
            }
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

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    task::blocking(work).await.map_err(io::Error::other)?
}
