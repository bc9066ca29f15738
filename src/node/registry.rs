//! The topics and clients of this node, and the state that they share.
//!
//! All methods of [`Registry`] are in this module, one subject in each file. Work between nodes and
//! for clients gets the registry as an argument, and keeps its own state.

mod active;
mod clock_steps;
mod disk;
mod host;
mod load;
pub(crate) mod readiness;
mod replication;
mod rounds;
mod settings;
pub(crate) mod shared_log;
mod timer_task;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dashmap::DashMap;
use grapevine_admin::history::Event;
use grapevine_broker::{
    ConsumerId, FileOptions, IdSource, Now, PublishError, Settings, StoredTopic,
};
use grapevine_clock::Clock;
use grapevine_config::Durability;
use grapevine_net::task;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::PauseScope;
use grapevine_storage::{
    CacheBudget, DataDisk, DataPath, DirDisk, Lock, LockGuard, LogOptions, Mode, Reserve,
    TopicFiles,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};
use tracing::info;

use self::active::ActiveTopics;
use self::clock_steps::ClockWatch;
pub(crate) use self::rounds::{ROUND_SPREAD, in_parallel};
use self::settings::SettingsLink;
use self::timer_task::TimerTask;
use crate::client::Client;
use crate::cluster_link::ClusterLink;
use crate::disk_space::DiskSpace;
use crate::health::{Health, Task};
use crate::replicas::{Replication, ReplicationOptions};
use crate::startup::Startup;
use crate::topic::{Syncs, Topic};

/// Options for the registry and its topics.
#[derive(Clone, Debug)]
pub struct RegistryOptions {
    /// Settings of every topic.
    pub settings: Settings,
    /// What an `OK` to a publish guarantees.
    pub durability: Durability,
    /// `--max-bytes-per-file`.
    pub segment_bytes_max: u64,
    /// `--sync-every`, in messages.
    pub sync_every: u64,
    /// `--init-grace`: how long a new topic waits for the first answer of the cluster.
    pub init_grace: Duration,
    /// `--replicas` and the flags beside it.
    pub replication: ReplicationOptions,
}

/// Topics by name, clients by id, and the state that they share.
pub struct Registry {
    /// For the topics that a failover creates.
    this: Weak<Self>,
    topics: DashMap<TopicName, Arc<Topic>>,
    clients: DashMap<ConsumerId, Arc<Client>>,
    /// Held while a topic is created or deleted, so that an old and a new topic never mix files.
    /// The name picks one, so that topics rarely wait for the files of others.
    creation: [Lock<()>; CREATION_LOCKS],
    /// Clients line up here for those locks, so that only the first one takes a thread.
    creation_queues: [tokio::sync::Mutex<()>; CREATION_LOCKS],
    numbers: AtomicU64,
    has_ended_publishes: AtomicBool,
    is_exiting: AtomicBool,
    is_draining: AtomicBool,
    data_path: DataPath,
    options: RegistryOptions,
    settings: Arc<Settings>,
    cache: Arc<CacheBudget>,
    clock: Clock,
    clock_watch: ClockWatch,
    timer_task: Arc<TimerTask>,
    ids: IdSource,
    health: Health,
    reserve: Reserve,
    disk_space: DiskSpace,
    startup: Arc<Startup>,
    cluster: ClusterLink,
    active: ActiveTopics,
    syncs: Arc<Syncs>,
    /// Wakes the task that syncs in the background.
    sync_wanted: Notify,
    holds_compaction_until: Mutex<Moment>,
    /// Events for the history of the node.
    events: broadcast::Sender<(Event, Now)>,
    replication: Replication,
    /// Whether topics get homes. They do once the start has loaded everything.
    has_homes: AtomicBool,
    settings_link: SettingsLink,
}

impl Registry {
    /// An empty registry over `data_path`; [`load`](Self::load) adds the stored topics.
    pub fn new(
        data_path: DataPath,
        options: RegistryOptions,
        clock: Clock,
        ids: IdSource,
        cluster: ClusterLink,
    ) -> Arc<Self> {
        let (me, epoch) = cluster.handle().identity();
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            topics: DashMap::new(),
            clients: DashMap::new(),
            creation: [const { Lock::new(()) }; CREATION_LOCKS],
            creation_queues: [const { tokio::sync::Mutex::const_new(()) }; CREATION_LOCKS],
            active: ActiveTopics::default(),
            syncs: Arc::new(Syncs::new()),
            numbers: AtomicU64::new(1),
            has_ended_publishes: AtomicBool::new(false),
            is_exiting: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            reserve: Reserve::open(data_path.dir()),
            startup: Arc::default(),
            data_path,
            settings: Arc::new(options.settings.clone()),
            cache: Arc::new(CacheBudget::new(CACHE_BYTES_MAX)),
            clock,
            clock_watch: ClockWatch::new(clock.now()),
            ids,
            health: Health::default(),
            settings_link: SettingsLink::default(),
            disk_space: DiskSpace::default(),
            replication: Replication::new(me, epoch, options.replication.clone()),
            has_homes: AtomicBool::new(false),

            holds_compaction_until: Mutex::default(),
            events: broadcast::Sender::new(Event::KEPT_MAX),
            timer_task: Arc::default(),
            cluster: cluster.with_name_listener(settings::end_creations(Weak::clone(this))),
            sync_wanted: Notify::new(),
            options,
        })
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// The data path.
    pub const fn data_path(&self) -> &DataPath {
        &self.data_path
    }

    /// The node's health.
    pub const fn health(&self) -> &Health {
        &self.health
    }

    /// The node's clocks.
    pub const fn clock(&self) -> Clock {
        self.clock
    }

    /// The link to the cluster.
    pub const fn cluster(&self) -> &ClusterLink {
        &self.cluster
    }

    /// The source of message ids.
    pub(crate) const fn ids(&self) -> &IdSource {
        &self.ids
    }

    /// The progress of the start.
    pub(crate) const fn startup(&self) -> &Arc<Startup> {
        &self.startup
    }

    /// The disk space at the last round.
    pub(crate) const fn disk_space(&self) -> &DiskSpace {
        &self.disk_space
    }

    /// The replicas of this node.
    pub(crate) const fn replication(&self) -> &Replication {
        &self.replication
    }

    /// The syncs for publishers.
    pub(crate) const fn syncs(&self) -> &Arc<Syncs> {
        &self.syncs
    }

    /// Whether an `OK` promises that the message is synced.
    pub(crate) const fn is_fsync(&self) -> bool {
        matches!(self.options.durability, Durability::Fsync)
    }

    /// Passes an event to the history of the node.
    pub(crate) fn note_event(&self, event: Event) {
        // This fails if no history is kept.
        let _ = self.events.send((event, self.clock.now()));
    }

    /// The events that are noted from now on, each with the time of that call.
    pub(crate) fn subscribe_to_events(&self) -> broadcast::Receiver<(Event, Now)> {
        self.events.subscribe()
    }

    /// Settings of every topic.
    pub(crate) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings)
    }

    /// `--init-grace`.
    pub(crate) const fn init_grace(&self) -> Duration {
        self.options.init_grace
    }

    /// Options of a log that is a replica for another node. It is always written at once.
    pub(crate) fn replica_log_options(&self) -> LogOptions {
        let segment_bytes_max = self.options.segment_bytes_max;
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max, cache: Arc::clone(&self.cache) }
    }

    pub(crate) fn file_options(&self, name: &TopicName) -> FileOptions {
        let messages_max = self.settings.mem_queue_size;
        let mode = match self.options.durability {
            _ if name.is_ephemeral() => Mode::MemoryOnly,
            Durability::Memory => Mode::WriteBehind { messages_max },
            Durability::Os | Durability::Fsync => Mode::WriteThrough,
        };
        let segment_bytes_max = self.options.segment_bytes_max;
        let cache = Arc::clone(&self.cache);
        let log = LogOptions { mode, segment_bytes_max, cache: Arc::clone(&cache) };
        // Small, so that files with few unfinished messages can be removed.
        let segment_bytes_max = segment_bytes_max.min(COMPACTED_SEGMENT_BYTES_MAX);
        let compacted = LogOptions { mode: Mode::WriteThrough, segment_bytes_max, cache };
        FileOptions { log, compacted, is_fsync: self.is_fsync() }
    }

    /// The topic, created if it does not exist.
    ///
    /// A new topic gets every channel that the cluster knows for it before its first message. So
    /// this method waits for the cluster's first answer, at most `--init-grace`. It also asks the
    /// stock nsqlookupds of this node, at most `-http-client-request-timeout`.
    ///
    /// # Errors
    ///
    /// [`PublishError::Exiting`] while the node stops; [`PublishError::Disk`] if the topic's
    /// directory cannot be created.
    pub async fn topic(self: &Arc<Self>, name: &TopicName) -> Result<Arc<Topic>, PublishError> {
        if let Some(topic) = self.existing_topic(name) {
            return Ok(topic);
        }
        self.cluster.first_sync(self.options.init_grace).await;
        Box::pin(self.wait_for_first_exchange()).await;
        let channels = self.cluster.channels_at_lookupds(name).await;
        let _first = self.creation_queues[creation_lock_of(name)].lock().await;
        if let Some(topic) = self.existing_topic(name) {
            return Ok(topic);
        }
        let registry = Arc::clone(self);
        let new = name.clone();
        let created = task::blocking(move || registry.create_topic(&new, channels, |_| ())).await;
        let created = created.unwrap_or(Err(PublishError::Exiting));
        match &created {
            Ok(_) => self.health.succeeded(Task::Create, Some(name)),
            Err(PublishError::Disk(error)) => self.health.failed(Task::Create, Some(name), error),
            Err(_) => {}
        }
        created
    }

    /// The topic, created for messages that another node had. Channels that only stock nsqlookupds
    /// know come later: the replicas of all topics would have to wait for their answers.
    ///
    /// # Errors
    ///
    /// The disk's error, or the node stops.
    pub(crate) fn topic_for_failover(
        &self,
        name: &TopicName,
        prepare: impl FnOnce(&Arc<Topic>),
    ) -> Result<Arc<Topic>, PublishError> {
        if let Some(topic) = self.existing_topic(name) {
            return Ok(topic);
        }
        let registry = self.this.upgrade().ok_or(PublishError::Exiting)?;
        let topic = registry.create_topic(name, BTreeSet::new(), prepare)?;
        let created = Arc::clone(&topic);
        task::spawn(async move {
            for channel in registry.cluster.channels_at_lookupds(created.name()).await {
                created.channels().create(&channel);
            }
        });
        Ok(topic)
    }

    /// `prepare` gets a new topic before any client does.
    fn create_topic(
        self: &Arc<Self>,
        name: &TopicName,
        mut channels: BTreeSet<ChannelName>,
        prepare: impl FnOnce(&Arc<Topic>),
    ) -> Result<Arc<Topic>, PublishError> {
        let creation = self.creating_one(name);
        if let Some(topic) = self.existing_topic(name) {
            return Ok(topic);
        }
        if self.is_exiting.load(Ordering::Acquire) {
            return Err(PublishError::Exiting);
        }
        let dir = (!name.is_ephemeral()).then(|| self.data_path.topic_dir(name));
        if let Some(dir) = &dir {
            self.check_disk_space().map_err(PublishError::Disk)?;
            dir.create(self.is_fsync())?;
        }
        // Never used: the log of an ephemeral topic stays in memory.
        let no_disk = || DataDisk::direct(DirDisk::new(""));
        let files = match &dir {
            Some(dir) => dir.files(),
            None => TopicFiles { log: no_disk(), compacted: no_disk(), journal: no_disk() },
        };
        let options = self.file_options(name);
        let settings = Arc::clone(&self.settings);
        let core = StoredTopic::create(name.clone(), files, options, settings)?;
        let topic = Topic::new(name.clone(), core, dir, Arc::clone(self));
        topic.storage().save();
        info!(topic = %name, "topic created");
        self.cluster.topic_created(name);
        channels.extend(self.known_channels(name));
        for channel in &channels {
            topic.channels().create(channel);
        }
        self.executor().begin_topic(&topic, PauseScope::Cluster);
        prepare(&topic);
        self.executor().topic_created(&topic);
        self.active.insert(&topic);
        self.topics.insert(name.clone(), Arc::clone(&topic));
        drop(creation);
        Ok(topic)
    }

    /// The topic, if it exists.
    pub fn existing_topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.get(name).map(|topic| Arc::clone(&topic))
    }

    /// Every topic, sorted by name.
    pub fn all_topics(&self) -> Vec<Arc<Topic>> {
        let mut topics: Vec<_> = self.topics.iter().map(|topic| Arc::clone(&topic)).collect();
        topics.sort_unstable_by(|a, b| a.name().cmp(b.name()));
        topics
    }

    /// The topics that regular work must visit, oldest first.
    pub(crate) fn active_topics(&self) -> Vec<Arc<Topic>> {
        self.active.list()
    }

    /// Has regular work visit a topic again.
    pub(crate) fn note_activity(&self, topic: &Arc<Topic>) {
        self.active.insert(topic);
    }

    /// Has a topic handle its timeouts and deferred messages at `due`.
    pub(crate) fn schedule(&self, due: Moment, topic: &Arc<Topic>) {
        self.timer_task.schedule(due, topic);
    }

    /// Runs the timer of all topics, for ever.
    pub(crate) fn run_timers(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.timer_task).run(self.clock)
    }

    /// Deletes a topic with its channels and messages; `false` if there is none.
    pub fn delete_topic(&self, name: &str) -> bool {
        self.delete_topic_if(name, |_| true)
    }

    fn delete_topic_if(&self, name: &str, wants: impl FnOnce(&Arc<Topic>) -> bool) -> bool {
        let creation = self.creating_one(name);
        let Some((name, topic)) = self.topics.remove_if(name, |_, topic| wants(topic)) else {
            return false;
        };
        topic.delete();
        self.active.remove(&topic);
        info!(topic = %name, "topic deleted");
        // The cluster is told under the lock. Otherwise it could forget a new topic of the same
        // name.
        self.cluster.topic_deleted(&name);
        drop(creation);
        true
    }

    /// Deletes a topic, unless a new one has taken its name.
    pub(crate) fn ended(&self, topic: &Arc<Topic>) {
        self.delete_topic_if(topic.name(), |now| Arc::ptr_eq(now, topic));
    }

    /// Every connected client, sorted by id.
    pub fn all_clients(&self) -> Vec<Arc<Client>> {
        let mut clients: Vec<_> = self.clients.iter().map(|client| Arc::clone(&client)).collect();
        clients.sort_unstable_by_key(|client| client.id);
        clients
    }

    /// Locks the creation and deletion of topics.
    pub(crate) fn creating(&self) -> Vec<LockGuard<'_, ()>> {
        self.creation.iter().map(Lock::lock).collect()
    }

    /// The same for one topic.
    pub(crate) fn creating_one(&self, name: &str) -> LockGuard<'_, ()> {
        self.creation[creation_lock_of(name)].lock()
    }

    /// The client with this id, if it is connected.
    pub(crate) fn client(&self, id: ConsumerId) -> Option<Arc<Client>> {
        self.clients.get(&id).map(|client| Arc::clone(&client))
    }

    /// Number of connected clients.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.len()
    }

    pub(crate) fn add_client(&self, client: &Arc<Client>) {
        self.clients.insert(client.id, Arc::clone(client));
    }

    pub(crate) fn remove_client(&self, id: ConsumerId) {
        self.clients.remove(&id);
    }

    /// Refuses the publishes of clients from now on, because the node stops.
    pub(crate) fn end_publishes(&self) {
        self.has_ended_publishes.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_ended_publishes(&self) -> bool {
        self.has_ended_publishes.load(Ordering::Relaxed)
    }

    /// Refuses new topics, publishes and subscriptions, and closes every client.
    pub(crate) fn exit(&self) {
        self.is_exiting.store(true, Ordering::Release);
        drop(self.creating());
        for client in self.all_clients() {
            grapevine_broker::Signal::close(&*client.wake);
        }
        for topic in self.all_topics() {
            topic.exit();
        }
    }

    /// Saves which message ids were given out.
    pub(crate) fn save_ids(&self) -> std::io::Result<()> {
        self.ids.save_mark(&self.data_path.disk(), self.is_fsync())
    }
}

/// Number of locks for creating and deleting topics.
const CREATION_LOCKS: usize = 256;

/// The one of these locks that belongs to a topic.
fn creation_lock_of(name: &str) -> usize {
    crc32c::crc32c(name.as_bytes()) as usize % CREATION_LOCKS
}

/// Maximum size of a compacted log's segment, in bytes.
const COMPACTED_SEGMENT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Maximum size of message data in memory: recent messages and read-ahead of all topics.
const CACHE_BYTES_MAX: u64 = 32 * 1024 * 1024;
