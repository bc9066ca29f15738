//! One broker's process: the topics that a node has, with their files on simulated disks.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{
    DeadLetter, IdSource, Now, PublishError, Settings, StoredTopic, Topic, Waited, Wakes,
};
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment};
use grapevine_replication::{Chapter, ShortageWait};
use grapevine_storage::{Batch, CacheBudget, LogId, Mode, Position, Syncing};

use super::names;
use super::policies::Counted;
use super::shared_log::{SimulatedDisk, SimulatedLog};
use super::store::Store;
use replication::Replication;

mod consumers;
mod files;
mod late_channels;
mod machine;
mod options;
pub(crate) mod replication;
mod tails;
mod topic;

use consumers::Woken;
pub(crate) use consumers::{Answer, Delivered, Nearness};
pub(crate) use files::NoLog;
pub(crate) use machine::Machine;
pub(crate) use options::{Options, TopicOptions};
pub(crate) use topic::{Polled, SimulatedTopic};

/// `--max-msg-timeout`: nsqd's default.
pub(crate) const MSG_TIMEOUT_MAX: Duration = Duration::from_secs(900);

/// Bytes of messages that a node caches. Small, so that older messages are read from disk.
const CACHE_BYTES_MAX: u64 = 16 * 1024;

/// A topic and its files.
pub(super) struct Hosted {
    pub(super) stored: Arc<SimulatedTopic>,
    /// A sync under way, and the offset up to which it reaches.
    syncing: Option<(io::Result<Option<Syncing<SimulatedDisk>>>, u64)>,
    waited: Waited,
    /// Whether the last checkpoint was written.
    is_saved: bool,
}

/// A request that waits until the node knows the cluster's channels.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitingRequest {
    /// A publish, by its number.
    Publish(u64),
    /// A subscription, by the consumer's number.
    Subscribe(u32),
}

/// One process.
pub(crate) struct Process {
    pub(super) topics: BTreeMap<u32, Hosted>,
    pub(super) ids: Arc<IdSource>,
    pub(super) saved_ids: u64,
    pub(super) options: Options,
    settings: Arc<Settings>,
    cache: Arc<CacheBudget>,
    shared_log: SimulatedLog,
    woken: Arc<Woken>,
    conns: u64,
    /// Requests that wait for the first answer from the cluster.
    pub(crate) waiting_requests: Vec<WaitingRequest>,
    /// The cluster has answered.
    pub(crate) is_synced: bool,
    /// `--init-grace` is over.
    pub(crate) is_grace_over: bool,
    /// The topics that it has created before the cluster answered.
    pub(crate) topics_before_contact: Vec<u32>,
    /// When (ns of the run) each of them must have a channel that the cluster knew.
    pub(crate) channels_due: Vec<(u64, u32, u32)>,
    /// Whether an event will take the channels that it has missed.
    pub(crate) awaits_missed_channels: bool,
    /// Whether it has asked all members for their settings.
    pub(crate) has_exchanged_settings: bool,
    /// The process is stopping and accepts nothing more.
    pub(crate) is_exiting: bool,
    /// The process is killed when it has written the state of a chapter.
    pub(crate) is_being_killed: bool,
    /// When the earliest check of deadlines on the queue is due. `u64::MAX`: there is none.
    pub(crate) armed_at: u64,
    /// Numbers of dropped messages that the ledger knows.
    pub(super) dropped: Counted,
    /// Dead letters that are being stored, by topic.
    pub(super) dead_letters: BTreeMap<u32, Vec<DeadLetter>>,
    /// Topics and channels that the executor has created or deleted. The world does not know yet.
    pub(crate) name_changes: Vec<(u32, Option<u32>, super::NameChange)>,
    /// Whether the settings have changed since the last exchange with all members.
    pub(crate) has_new_settings: bool,
    /// Chapters that have got the records of others. The ledger does not know them yet.
    pub(crate) salvaged: Vec<Chapter>,
    /// Whether the executor has asked for an export to a home. It is not on the queue yet.
    pub(crate) wants_export: bool,
    /// Whether the background jobs of the last period have yet to run.
    pub(crate) are_jobs_due: bool,
    /// The publishes that have found too few nodes.
    pub(crate) shortage: ShortageWait,
    /// `None` if messages have no replicas.
    pub(crate) replication: Option<Rc<Replication>>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shell").field("topics", &self.topics.len()).finish_non_exhaustive()
    }
}

impl Process {
    fn empty(options: Options, ids: IdSource, shared_log: SimulatedLog) -> Self {
        let mem_queue_size = match options.mode {
            Mode::WriteBehind { messages_max } => messages_max,
            Mode::WriteThrough | Mode::MemoryOnly => 10_000,
        };
        let order = options.order.clone();
        let settings = Settings {
            mem_queue_size,
            msg_timeout_max: MSG_TIMEOUT_MAX,
            channel_consumers_max: 0,
            latency_window: None,
            clock_steps: Default::default(),
            order,
            hold: Default::default(),
        };
        Self {
            topics: BTreeMap::new(),
            saved_ids: ids.high_water(),
            ids: Arc::new(ids),
            options,
            settings: Arc::new(settings),
            cache: Arc::new(CacheBudget::new(CACHE_BYTES_MAX)),
            shared_log,
            woken: Arc::default(),
            conns: 0,
            waiting_requests: Vec::new(),
            is_synced: false,
            is_grace_over: false,
            topics_before_contact: Vec::new(),
            channels_due: Vec::new(),
            awaits_missed_channels: false,
            has_exchanged_settings: false,
            is_exiting: false,
            is_being_killed: false,
            armed_at: u64::MAX,
            dropped: Counted::new(),
            dead_letters: BTreeMap::new(),
            name_changes: Vec::new(),
            has_new_settings: false,
            salvaged: Vec::new(),
            wants_export: false,
            are_jobs_due: false,
            shortage: ShortageWait::default(),
            replication: None,
        }
    }

    /// Whether the process has the topic.
    pub(crate) fn has_topic(&self, topic: u32) -> bool {
        self.topics.contains_key(&topic)
    }

    /// The topic, if the process has it.
    pub(crate) fn topic(&self, topic: u32) -> Option<&Arc<SimulatedTopic>> {
        self.topics.get(&topic).map(|hosted| &hosted.stored)
    }

    /// Takes a topic out that is being deleted.
    pub(crate) fn remove_topic(&mut self, topic: u32) {
        self.topics.remove(&topic);
        self.dead_letters.remove(&topic);
        self.forget_dropped(topic, |_| true);
    }

    /// Forgets how many messages policies have dropped from queues that are deleted.
    pub(crate) fn forget_dropped(&mut self, topic: u32, is_deleted: impl Fn(Option<u32>) -> bool) {
        self.dropped.retain(|(of, channel), _| *of != topic || !is_deleted(*channel));
    }

    /// Lets this process, which comes from a snapshot, take the place of `later`. Timers and
    /// connections of the world outlive that.
    pub(crate) fn replace(&mut self, later: &Self) {
        self.conns = self.conns.max(later.conns);
        self.armed_at = u64::MAX;
        self.is_synced = later.is_synced;
        self.is_grace_over = later.is_grace_over;
        self.awaits_missed_channels = later.awaits_missed_channels;
        self.waiting_requests.clear();
    }

    /// Consumers whose subscription waits for the cluster.
    pub(crate) fn waiting_consumers(&self) -> impl Iterator<Item = u32> {
        self.waiting_requests.iter().filter_map(|request| match request {
            WaitingRequest::Subscribe(consumer) => Some(*consumer),
            WaitingRequest::Publish(_) => None,
        })
    }

    /// Whether the last checkpoint of a topic has been written.
    pub(crate) fn is_saved(&self, topic: u32) -> bool {
        self.topics.get(&topic).is_some_and(|hosted| hosted.is_saved)
    }

    /// Its topics, in order.
    pub(crate) fn topics(&self) -> Vec<u32> {
        self.topics.keys().copied().collect()
    }

    /// The policies in force.
    pub(crate) fn policies(&self) -> &grapevine_broker::Policies {
        &self.options.policies
    }

    /// Whether a new topic can be created: the cluster answered, or the grace is over.
    pub(crate) const fn may_create(&self) -> bool {
        self.is_synced || self.is_grace_over
    }

    /// Creates a topic without channels, and saves it.
    pub(crate) fn create_topic(
        &mut self,
        store: &mut Store,
        topic: u32,
        now: Now,
    ) -> io::Result<()> {
        let dir = match store.dir(topic) {
            Some(dir) => dir,
            None => store.create_dir(topic)?,
        };
        let options = self.file_options(Some(topic));
        let settings = Arc::clone(&self.settings);
        let files = self.shared_log.topic_files(topic, &dir);
        let stored = StoredTopic::create(names::topic(topic), files, options, settings)?;
        stored.lock().set_policies(&self.options.policies);
        let mut hosted = Hosted::new(topic, stored);
        hosted.is_saved = hosted.stored.save(now, &NoLog);
        self.topics.insert(topic, hosted);
        Ok(())
    }

    /// Creates a channel and saves it. Returns false if it existed.
    pub(crate) fn create_channel(&mut self, topic: u32, channel: &ChannelName, now: Now) -> bool {
        let is_new = self.with(topic, |core, wakes| core.create_channel(channel, now, wakes));
        if is_new != Some(true) {
            return false;
        }
        if let Some(hosted) = self.topics.get_mut(&topic) {
            hosted.is_saved = hosted.stored.save_channel(channel, now, &NoLog);
        }
        true
    }

    /// Stores a whole batch, or nothing of it.
    pub(crate) fn publish(
        &mut self,
        topic: u32,
        batch: &mut Batch,
        now: Now,
    ) -> Result<Position, PublishError> {
        let Some(Hosted { stored, .. }) = self.topics.get(&topic) else {
            return Err(PublishError::Exiting);
        };
        stored.touch();
        let mut wakes = Wakes::default();
        let result = stored.lock().publish(batch, &self.ids, now, &mut wakes);
        if mutant!(StoresTwice) && result.is_ok() {
            stored.lock().publish(batch, &self.ids, now, &mut wakes)?;
        }
        if result.is_ok() {
            stored.appended(batch.len() as u64);
        }
        if !mutant!(SkipsWakeOnPublish) {
            wakes.wake();
        }
        result
    }

    /// The result of the sync of a topic's own log up to `end`. `None`: it is still to come.
    pub(crate) fn sync_outcome(&self, topic: u32, end: Position) -> Option<io::Result<()>> {
        self.topics.get(&topic)?.waited.outcome(end.offset)
    }

    /// Begins a sync for waiting publishers. Returns false if one is under way.
    pub(crate) fn begin_sync(&mut self, topic: u32) -> bool {
        self.topics.get_mut(&topic).is_some_and(Hosted::begin_sync)
    }

    /// Ends that sync.
    pub(crate) fn end_sync(&mut self, topic: u32) {
        let Some(hosted) = self.topics.get_mut(&topic) else { return };
        let Some((begun, end)) = hosted.syncing.take() else { return };
        let end_sync = |syncing| hosted.stored.end_sync(LogId::OWN, syncing, &NoLog);
        let result = begun.and_then(|syncing| syncing.map_or(Ok(()), end_sync));
        let log_end = hosted.stored.lock().end_of(LogId::OWN).offset;
        hosted.waited.ended(end, log_end, &result);
    }

    /// When [`expire`](Self::expire) is next needed.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        self.topics.values().filter_map(|hosted| hosted.stored.lock().next_due()).min()
    }

    /// Makes messages ready that timed out or whose deferral is over.
    pub(crate) fn expire(&mut self, now: Now) {
        for Hosted { stored, .. } in self.topics.values() {
            let due = stored.lock().next_due();
            if due.is_some_and(|at| at <= now.mono) {
                stored.touch();
                let mut wakes = Wakes::default();
                stored.lock().expire(now, &mut wakes);
                wakes.wake();
            }
        }
    }

    /// Runs `work` on a topic, then wakes the consumers concerned.
    fn with<R>(
        &self,
        topic: u32,
        work: impl FnOnce(&mut Topic<SimulatedDisk>, &mut Wakes) -> R,
    ) -> Option<R> {
        Some(self.topic(topic)?.with(work))
    }
}

impl Hosted {
    fn new(number: u32, stored: StoredTopic<SimulatedDisk>) -> Self {
        // Channels hold little here, but must save their changes like those that hold much.
        stored.lock().set_whole_bytes_max(0);
        Self {
            stored: Arc::new(SimulatedTopic::new(number, stored)),
            syncing: None,
            waited: Waited::default(),
            is_saved: false,
        }
    }

    /// Begins a sync for waiting publishers, unless one is under way.
    fn begin_sync(&mut self) -> bool {
        if self.syncing.is_some() {
            return false;
        }
        let mut core = self.stored.lock();
        let begun = core.begin_sync(LogId::OWN);
        self.syncing = Some((begun, core.end_of(LogId::OWN).offset));
        true
    }
}
