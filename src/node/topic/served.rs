//! A chapter that this node delivers to consumers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_broker::{KnownChapter, Now, StoredTopic, Wakes, WhichLog};
use grapevine_replication::{Chapter, Input};
use grapevine_storage::{Cursor, DirDisk};
use tokio::sync::watch;
use tracing::error;

use super::Owner;
use super::device::Synced;
use crate::node::registry::Registry;

/// Longest wait of a publisher for the number of copies. The core reports it earlier, unless the
/// node stops.
const SETTLED_MAX: Duration = Duration::from_secs(10);

/// Most entries of `settled`. Older ones are kept for publishers that read it late.
const CHANGES_MAX: usize = 32;

/// A chapter with a broker's topic of its own, which has the same channels as the whole topic.
pub(crate) struct Served {
    pub(crate) chapter: Chapter,
    pub(crate) core: StoredTopic<DirDisk>,
    pub(super) synced: Synced,
    registry: Arc<Registry>,
    /// Whether another node serves the chapter now. Messages in flight may still be finished here.
    is_ceased: AtomicBool,
    /// Whether messages may have been finished since the last report.
    has_news: AtomicBool,
    /// Runs of records with the same number of copies: the end of each run, and that number.
    settled: watch::Sender<Vec<(u64, usize)>>,
}

impl Served {
    pub(crate) fn new(
        chapter: Chapter,
        core: StoredTopic<DirDisk>,
        registry: &Arc<Registry>,
    ) -> Self {
        Self {
            chapter,
            core,
            synced: Synced::default(),
            registry: Arc::clone(registry),
            is_ceased: AtomicBool::new(false),
            has_news: AtomicBool::new(true),
            settled: watch::Sender::new(Vec::new()),
        }
    }

    pub(super) fn owner(&self) -> Owner<'_> {
        Owner { name: &self.chapter.topic, registry: &self.registry }
    }

    /// Stops delivering the chapter.
    pub(crate) fn cease(&self) {
        self.is_ceased.store(true, Ordering::Release);
    }

    /// Delivers the chapter again.
    pub(crate) fn resume(&self) {
        self.is_ceased.store(false, Ordering::Release);
    }

    pub(super) fn is_ceased(&self) -> bool {
        self.is_ceased.load(Ordering::Acquire)
    }

    /// Notes that messages may have been finished.
    pub(super) fn touch(&self) {
        self.core.touch();
        self.note_news();
    }

    /// As [`touch`](Self::touch), but a quiet chapter stays quiet.
    pub(super) fn note_news(&self) {
        self.has_news.store(true, Ordering::Relaxed);
    }

    /// Takes channels, and messages that were finished elsewhere.
    pub(crate) fn learn(&self, known: KnownChapter<'_>) {
        let mut wakes = Wakes::default();
        if let Err(error) = self.core.learn(known, self.registry.now(), &mut wakes) {
            error!(chapter = %self.chapter, %error, "cannot read a copy");
        }
        wakes.wake();
    }

    /// Notes that records below `through` are on `copies` nodes.
    pub(crate) fn settle(&self, through: u64, copies: usize) {
        self.settled.send_modify(|changes| match changes.last_mut() {
            Some(last) if last.1 == copies => last.0 = through,
            Some(_) | None => {
                if changes.len() == CHANGES_MAX {
                    changes.remove(0);
                }
                changes.push((through, copies));
            }
        });
    }

    /// Waits for the number of nodes that have all records below `end`.
    pub(super) async fn copies(&self, end: Cursor) -> usize {
        let mut settled = self.settled.subscribe();
        let has_it = |change: &(u64, usize)| change.0 >= end.seq;
        let known = settled.wait_for(|changes| changes.last().is_some_and(has_it));
        match tokio::time::timeout(SETTLED_MAX, known).await {
            Ok(Ok(changes)) => changes.iter().find(|change| has_it(change)).map_or(1, |of| of.1),
            Ok(Err(_)) | Err(_) => 1,
        }
    }

    /// Reports finished messages to the core, if there may be new ones.
    pub(crate) fn report_finished(&self) {
        if !self.has_news.swap(false, Ordering::Relaxed) {
            return;
        }
        let (now, chapter) = (self.registry.now(), &self.chapter);
        let replication = &self.registry.replication;
        for (channel, done) in &self.core.finished() {
            replication.finished(now.mono, chapter, channel, done);
        }
        for (channel, tries) in self.core.tries(now) {
            replication.tell(now.mono, Input::Tried { chapter, channel: &channel, tries });
        }
    }

    /// Whether another node serves the chapter, and no message of it is in flight here.
    pub(crate) fn is_over(&self) -> bool {
        self.is_ceased() && self.settled.receiver_count() == 0 && !self.core.lock().has_in_flight()
    }

    /// Number of unfinished messages, of the channel with the most.
    pub(crate) fn messages(&self) -> u64 {
        let stats = self.core.lock().stats(self.registry.now(), &|_| true);
        let of_channels = stats.channels.iter();
        let open = of_channels.map(|of| of.depth + of.in_flight_count + of.deferred_count);
        open.max().unwrap_or(stats.depth)
    }

    /// Whether ephemeral channels have unfinished messages. Other nodes know nothing of these.
    pub(crate) fn is_still_read(&self) -> bool {
        let (now, mut core) = (self.registry.now(), self.core.lock());
        !core.is_exiting()
            && core
                .stats(now, &|name| name.is_ephemeral())
                .channels
                .iter()
                .any(|it| it.unfinished() > 0)
    }

    /// Syncs the records.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.core.sync(WhichLog::Main, &self.owner())
    }

    pub(crate) fn save(&self, now: Now) {
        self.core.save(now, &self.owner());
    }

    /// Ends all writes to the chapter's files.
    pub(crate) fn end(&self) {
        drop(self.core.delete(|| {}));
    }
}
