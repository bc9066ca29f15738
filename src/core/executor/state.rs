//! The state that all [`Executor`](crate::Executor)s of one process share. The host owns it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};
use grapevine_replication::{Chapter, Config};
use parking_lot::{Mutex, MutexGuard};

use crate::bookkeeping::Bookkeeping;
use crate::delivery::Deleted;
use crate::export_schedule::ExportSchedule;
use crate::home::AppliedHomes;
use crate::places::Places;
use crate::postponed_frees::PostponedFree;
use crate::scrub::Scrubber;
use crate::settings::SettingsState;
use crate::{HostedTopic, ScrubMetrics};

/// The replicas of one process, apart from what its replicator knows.
pub struct ExecutorState<T: HostedTopic> {
    me: NodeId,
    config: Config,
    places: Places<T>,
    bookkeeping: Bookkeeping,
    /// Chapters that are not delivered, because their topic was deleted after their last message.
    deleted: Mutex<BTreeMap<Chapter, Deleted>>,
    /// Replicas that keep a small finished file: until when, and where their records end.
    postponed_frees: Mutex<BTreeMap<Chapter, PostponedFree>>,
    /// Topics that wait for chapters which they do not deliver yet.
    expecting: Mutex<BTreeMap<TopicName, Arc<T>>>,
    settings: SettingsState,
    homes: AppliedHomes,
    exports: Mutex<ExportSchedule>,
    scrubber: Scrubber,
    /// Whether the handover of a stop has begun.
    is_stopping: AtomicBool,
}

impl<T: HostedTopic> ExecutorState<T> {
    /// The state of node `me` before it has loaded anything.
    pub fn new(me: NodeId, config: Config) -> Self {
        Self {
            me,
            config,
            places: Places::default(),
            bookkeeping: Bookkeeping::default(),
            deleted: Mutex::default(),
            postponed_frees: Mutex::default(),
            expecting: Mutex::default(),
            settings: SettingsState::default(),
            homes: AppliedHomes::default(),
            exports: Mutex::default(),
            scrubber: Scrubber::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(crate) const fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) const fn places(&self) -> &Places<T> {
        &self.places
    }

    pub(crate) const fn bookkeeping(&self) -> &Bookkeeping {
        &self.bookkeeping
    }

    pub(crate) const fn deleted(&self) -> &Mutex<BTreeMap<Chapter, Deleted>> {
        &self.deleted
    }

    pub(crate) const fn postponed_frees(&self) -> &Mutex<BTreeMap<Chapter, PostponedFree>> {
        &self.postponed_frees
    }

    pub(crate) const fn settings(&self) -> &SettingsState {
        &self.settings
    }

    pub(crate) const fn homes(&self) -> &AppliedHomes {
        &self.homes
    }

    /// No other lock is taken under this one, except the replicator's.
    pub(crate) fn exports(&self) -> MutexGuard<'_, ExportSchedule> {
        self.exports.lock()
    }

    pub(crate) const fn scrubber(&self) -> &Scrubber {
        &self.scrubber
    }

    pub(crate) fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// Whether the handover before a stop has begun.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Notes that a topic waits for chapters.
    pub(crate) fn note_expecting(&self, topic: &Arc<T>) {
        self.expecting.lock().insert(topic.name().clone(), Arc::clone(topic));
    }

    pub(crate) fn take_expecting(&self) -> Vec<Arc<T>> {
        std::mem::take(&mut *self.expecting.lock()).into_values().collect()
    }

    /// Whether this node has asked the others since it has last stood still.
    pub fn is_up_to_date(&self, now: Moment) -> bool {
        self.homes.lease().is_up_to_date(now)
    }

    /// Whether a chapter is not delivered, because its topic was deleted.
    pub fn is_deleted(&self, chapter: &Chapter) -> bool {
        matches!(self.deleted.lock().get(chapter), Some(Deleted::Withheld(_)))
    }

    /// The chapters for which that is so.
    pub fn withheld_chapters(&self) -> Vec<Chapter> {
        let deleted = self.deleted.lock();
        let withheld = deleted.iter().filter(|(_, it)| matches!(it, Deleted::Withheld(_)));
        withheld.map(|(chapter, _)| chapter.clone()).collect()
    }

    /// What the publishers of a chapter of this process wait on.
    pub fn waiters(&self, chapter: &Chapter) -> Option<Arc<T::Waiters>> {
        self.places.waiters(chapter)
    }

    /// The topics that have chapters.
    pub fn topics(&self) -> Vec<Arc<T>> {
        self.places.topics()
    }

    /// Whether a replica of this topic has data that a failed sync may have lost.
    pub fn has_failed_sync(&self, topic: &str) -> bool {
        self.places.has_failed_sync(topic)
    }

    /// What the scrub has done since the start.
    pub fn scrub_metrics(&self) -> ScrubMetrics {
        self.scrubber.metrics()
    }
}
