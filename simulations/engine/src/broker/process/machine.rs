//! A simulated process as the host of the executor, which real nodes run too.

use std::cell::RefCell;
use std::io;
use std::ops::DerefMut;
use std::rc::Rc;
use std::sync::Arc;

use grapevine_broker::{Deleted, FileOptions, IdSource, Now, Policies, Topic, TopicOwner, Wakes};
use grapevine_executor::{Executor, ExecutorState, Host, HostedTopic as _};
use grapevine_hooks::buggify;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Capacity, Chapter, PauseScope, Queue, ReplicaTarget, Replicator};
use grapevine_storage::{CHAPTER_STATE_FILE, Disk as _, LockGuard, LogOptions, SmallFiles};

use super::files::NoLog;
use super::replication::Replication;
use super::{Process, SimulatedTopic};
use crate::broker::shared_log::{SimulatedDisk, SimulatedLog};
use crate::broker::store::Store;
use crate::broker::{NameChange, names};

/// A process with its disk and its view of the cluster, at one moment.
pub(crate) struct Machine<'a> {
    process: RefCell<&'a mut Process>,
    store: RefCell<&'a mut Store>,
    replication: Rc<Replication>,
    ids: Arc<IdSource>,
    shared_log: SimulatedLog,
    now: Now,
    /// The channels that the cluster knows for a topic.
    known_channels: &'a dyn Fn(u32) -> Vec<u32>,
}

impl<'a> Machine<'a> {
    /// `None` if messages have no replicas.
    pub(crate) fn new(
        process: &'a mut Process,
        store: &'a mut Store,
        now: Now,
        known_channels: &'a dyn Fn(u32) -> Vec<u32>,
    ) -> Option<Self> {
        let replication = Rc::clone(process.replication.as_ref()?);
        let ids = Arc::clone(&process.ids);
        let shared_log = process.shared_log.clone();
        let process = RefCell::new(process);
        let store = RefCell::new(store);
        Some(Self { process, store, replication, ids, shared_log, now, known_channels })
    }
}

impl Machine<'_> {
    /// The policies in force. After a start, an operator may have set them earlier.
    pub(crate) fn restore_policies(&self) -> Arc<Policies> {
        let mut process = self.process.borrow_mut();
        if self.replicator().settings().policies().is_some() {
            process.apply_later_policies();
        }
        Arc::clone(&process.options.policies)
    }

    /// Whether messages have filled a disk with a size.
    pub(crate) fn has_run_full(&self) -> bool {
        self.store.borrow().has_run_full()
    }

    /// Whether messages have filled the disk so recently that homes may still be moving away.
    pub(crate) fn has_just_run_full(&self) -> bool {
        let full_for = self.store.borrow().space().and_then(|it| it.full_for(self.now.mono));
        let config = self.process.borrow().options.replication.map(|it| it.config);
        full_for.zip(config).is_some_and(|(time, config)| time < config.hang_timeout())
    }

    fn add_channels(&self, topic: &Arc<SimulatedTopic>, channels: &[ChannelName]) {
        let executor = Executor::new(self);
        let created = executor.change(topic, |core, now, wakes| {
            let created = core.create_channels(channels, now, wakes);
            executor.begin_channels(topic.name(), core, &created, PauseScope::Cluster, wakes);
            created
        });
        self.channels_created(topic, &created);
    }
}

impl Host for Machine<'_> {
    type Topic = SimulatedTopic;

    fn executor_state(&self) -> &ExecutorState<SimulatedTopic> {
        self.replication.replicas()
    }

    fn replicator(&self) -> impl DerefMut<Target = Replicator> {
        self.replication.replicator()
    }

    /// The world carries out all outputs after each event. A real driver may begin at once, in
    /// another thread.
    fn wake_driver(&self) {
        let can_end = grapevine_executor::Executor::new(self).can_end_open_chapters();
        assert!(can_end, "the driver is woken while an open chapter has no place");
    }

    /// The world looks for it after the outputs.
    fn bookkeeping_wanted(&self) {}

    fn export_wanted(&self) {
        self.process.borrow_mut().wants_export = true;
    }

    fn now(&self) -> Now {
        self.now
    }

    fn ids(&self) -> &IdSource {
        &self.ids
    }

    fn file_options(&self, topic: &TopicName) -> FileOptions {
        self.process.borrow().file_options(names::topic_number(topic))
    }

    fn replica_options(&self) -> LogOptions {
        self.process.borrow().file_options(None).compacted
    }

    fn is_fsync(&self) -> bool {
        self.process.borrow().options.is_fsync
    }

    fn replica_target(&self, topic: &TopicName) -> ReplicaTarget {
        self.replication.wanted(topic)
    }

    fn factor_changed(&self, topic: &TopicName) {
        self.replicator().need_all_members();
        if let Some(topic) = self.topic(topic) {
            Executor::new(self).end_chapters(&topic);
        }
    }

    /// The policies of a run are those of its plan, whatever their text says.
    fn policies_changed(&self) {
        let policies = self.process.borrow_mut().apply_later_policies();
        if let Some(policies) = policies {
            Executor::new(self).set_home_policies(policies);
        }
    }

    fn settings_changed(&self) {
        self.process.borrow_mut().has_new_settings = true;
    }

    fn is_holding(&self, topic: &str) -> bool {
        self.process.borrow().hold().keeps(topic)
    }

    fn is_disk_full(&self) -> bool {
        self.store.borrow().is_full()
    }

    fn capacity_for_retained(&self) -> Capacity {
        self.store.borrow().capacity()
    }

    fn free_bytes(&self) -> u64 {
        self.store.borrow().free_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.store.borrow().space().map_or(0, |space| space.spare_bytes())
    }

    /// No run deletes a topic that has a home.
    fn is_known_name(&self, _: &TopicName) -> bool {
        true
    }

    fn chapters(&self) -> io::Result<Vec<Chapter>> {
        Ok(self.store.borrow().chapters())
    }

    fn has_chapter(&self, chapter: &Chapter) -> bool {
        self.store.borrow().chapter_dir(chapter).is_some()
    }

    fn chapter_disk(&self, chapter: &Chapter) -> io::Result<SimulatedDisk> {
        let dir = self.store.borrow_mut().create_chapter_dir(chapter)?;
        Ok(self.shared_log.chapter_disk(chapter, &dir))
    }

    fn create_chapter(&self, chapter: &Chapter) -> io::Result<()> {
        self.process.borrow_mut().salvaged.push(chapter.clone());
        self.chapter_disk(chapter).map(drop)
    }

    fn write_state(&self, chapter: &Chapter, state: &[u8], is_durable: bool) -> io::Result<()> {
        self.chapter_disk(chapter)?.replace(CHAPTER_STATE_FILE, state, is_durable)?;
        if self.process.borrow().is_being_killed {
            self.store.borrow_mut().note_kill();
        }
        Ok(())
    }

    fn remove_chapter(&self, chapter: &Chapter) -> io::Result<()> {
        self.store.borrow_mut().remove_chapter(chapter);
        Ok(())
    }

    fn small_files(&self) -> &SmallFiles<SimulatedDisk> {
        self.replication.small_files()
    }

    fn check_disk_space(&self) -> io::Result<()> {
        if self.store.borrow().is_full() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn report_write(&self, _: &TopicName, _: Option<&io::Error>) {}

    fn topic(&self, name: &TopicName) -> Option<Arc<SimulatedTopic>> {
        self.process.borrow().topic(names::topic_number(name)?).cloned()
    }

    fn topics(&self) -> Vec<Arc<SimulatedTopic>> {
        self.process.borrow().topics.values().map(|hosted| Arc::clone(&hosted.stored)).collect()
    }

    fn create_topic(
        &self,
        name: &TopicName,
        prepare: impl FnOnce(&Arc<SimulatedTopic>),
    ) -> io::Result<Arc<SimulatedTopic>> {
        if let Some(topic) = self.topic(name) {
            return Ok(topic);
        }
        let number = names::topic_number(name).ok_or(io::ErrorKind::InvalidInput)?;
        self.process.borrow_mut().create_topic(&mut self.store.borrow_mut(), number, self.now)?;
        self.process.borrow_mut().name_changes.push((number, None, NameChange::Created));
        let topic = self.topic(name).ok_or(io::ErrorKind::NotFound)?;
        self.create_known_channels(&topic);
        Executor::new(self).begin_topic(&topic, PauseScope::Cluster);
        Executor::new(self).topic_created(&topic);
        prepare(&topic);
        Ok(topic)
    }

    fn create_known_channels(&self, topic: &Arc<SimulatedTopic>) {
        let known =
            Vec::from_iter((self.known_channels)(topic.number()).into_iter().map(names::channel));
        let known = Executor::new(self).channels_of_cluster(topic.name(), known, |_| true);
        self.add_channels(topic, &known);
    }

    fn channels_created(&self, topic: &Arc<SimulatedTopic>, channels: &[ChannelName]) {
        let mut process = self.process.borrow_mut();
        if let Some(hosted) =
            process.topics.get_mut(&topic.number()).filter(|_| !channels.is_empty())
        {
            hosted.is_saved = hosted.stored.save(self.now, &NoLog);
        }
        let numbers = channels.iter().filter_map(|name| names::channel_number(name));
        let changes = numbers.map(|channel| (topic.number(), Some(channel), NameChange::Created));
        process.name_changes.extend(changes);
    }

    fn create_channels(&self, topic: &Arc<SimulatedTopic>, channels: &[ChannelName]) {
        if topic.takes_lack_of_channels() {
            self.create_known_channels(topic);
        }
        self.add_channels(topic, channels);
    }

    fn channel_deleted(&self, topic: &Arc<SimulatedTopic>, channel: &ChannelName, _: Deleted) {
        topic.save_channel(channel, self.now, &NoLog);
        Executor::new(self).queue_deleted(&Queue::new(topic.name().clone(), Some(channel.clone())));
        let number = names::channel_number(channel);
        let mut process = self.process.borrow_mut();
        process.forget_dropped(topic.number(), |it| it == number);
        process.name_changes.push((topic.number(), number, NameChange::Deleted));
    }

    fn delete_topic(&self, topic: &Arc<SimulatedTopic>) {
        let executor = Executor::new(self);
        executor.change(topic, |core, _, _| drop(core.exit()));
        let mut is_synced = false;
        topic.delete(|is_durable| is_synced = is_durable);
        executor.delete_chapters(topic);
        executor.queue_deleted(&Queue::new(topic.name().clone(), None));
        // The other durabilities promise nothing here, so no rule would know what to expect.
        let may_return = self.process.borrow().options.is_fsync && !is_synced;
        self.store.borrow_mut().remove_dir(topic.number(), may_return);
        let mut process = self.process.borrow_mut();
        process.remove_topic(topic.number());
        process.name_changes.push((topic.number(), None, NameChange::Deleted));
    }

    fn forget_name(&self, queue: &Queue) {
        let topic = names::topic_number(queue.topic()).expect("operators name only such topics");
        let channel = queue.channel().and_then(|name| names::channel_number(name));
        self.process.borrow_mut().name_changes.push((topic, channel, NameChange::Forgotten));
    }

    fn with_topic<R>(
        &self,
        topic: &Arc<SimulatedTopic>,
        work: impl FnOnce(&mut Topic<SimulatedDisk>, Now, &mut Wakes) -> R,
    ) -> R {
        topic.with(|core, wakes| work(core, self.now, wakes))
    }

    fn try_lock<'t>(
        &self,
        topic: &'t SimulatedTopic,
    ) -> Option<LockGuard<'t, Topic<SimulatedDisk>>> {
        // At a real node, another thread may hold the lock for longer than the driver waits.
        let is_busy = buggify!("topic_busy", self.now.mono.0, u64::from(topic.number()));
        (!is_busy).then(|| topic.lock())
    }

    fn owner<'t>(&'t self, _: &'t SimulatedTopic) -> impl TopicOwner {
        NoLog
    }
}
