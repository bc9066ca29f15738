//! Makes the node the [`Host`] of the executor, by giving it the data path, the topics and the
//! clock.

use std::io;
use std::ops::DerefMut;
use std::sync::Arc;

use grapevine_broker::{Deleted, FileOptions, IdSource, Now, TopicOwner, Wakes};
use grapevine_executor::{ExecutorState, Host};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Capacity, Chapter, HomeRole, Queue, ReplicaTarget, Replicator};
use grapevine_storage::{ChapterDir, DataDisk, LockGuard, LogOptions, SmallFiles, Wait};
use parking_lot::MutexGuard;
use tracing::warn;

use crate::disk_space::{size_and_free, spare_bytes};
use crate::health::Task;
use crate::registry::Registry;
use crate::topic::{Core, Topic};

impl Registry {
    fn chapter_dir(&self, chapter: &Chapter) -> ChapterDir {
        self.data_path().chapter_dir(&chapter.topic, &chapter.folder())
    }
}

impl Host for Registry {
    type Topic = Topic;

    fn executor_state(&self) -> &ExecutorState<Topic> {
        self.replication.executor_state()
    }

    fn replicator(&self) -> impl DerefMut<Target = Replicator> {
        MutexGuard::map(self.replication.lock(), |state| &mut state.core)
    }

    fn wake_driver(&self) {
        self.replication.wake_driver();
    }

    fn bookkeeping_wanted(&self) {
        self.replication.want_bookkeeping();
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn ids(&self) -> &IdSource {
        &self.ids
    }

    fn file_options(&self, topic: &TopicName) -> FileOptions {
        Self::file_options(self, topic)
    }

    fn replica_options(&self) -> LogOptions {
        self.replica_log_options()
    }

    fn is_fsync(&self) -> bool {
        Self::is_fsync(self)
    }

    fn replica_target(&self, topic: &TopicName) -> ReplicaTarget {
        self.replication.replica_target(self.replication_factor(topic))
    }

    fn factor_changed(&self, topic: &TopicName) {
        self.replicate_with_all();
        if let Some(found) = self.existing_topic(topic) {
            found.set_replicas(self.replication_factor(topic));
        }
    }

    fn is_holding(&self, topic: &str) -> bool {
        self.settings.hold.keeps(topic)
    }

    fn is_disk_full(&self) -> bool {
        // A disk that hangs has its own rules, which know when all disks do so at once.
        self.lacks_space() || !self.health.is_ok() && !self.health.is_hanging()
    }

    fn capacity_for_retained(&self) -> Capacity {
        self.disk_space.capacity()
    }

    fn free_bytes(&self) -> u64 {
        Wait::Unlikely.run(|| size_and_free(self.data_path())).map_or(u64::MAX, |disk| disk.free)
    }

    fn spare_bytes(&self) -> u64 {
        // It is compared with the free bytes, so it must not be of an older measurement.
        let disk = Wait::Unlikely.run(|| size_and_free(self.data_path()));
        disk.map_or(0, |disk| spare_bytes(disk.size))
    }

    fn is_known_name(&self, topic: &TopicName) -> bool {
        self.cluster.view().has_topic(topic)
    }

    fn policies_changed(&self) {
        self.apply_policies();
    }

    fn settings_changed(&self) {
        self.note_change_of_settings();
    }

    fn chapters(&self) -> io::Result<Vec<Chapter>> {
        let mut chapters = Vec::new();
        for (topic, folder) in self.data_path().chapters()? {
            let Ok(topic) = TopicName::new(&topic) else { continue };
            match Chapter::in_folder(&topic, &folder) {
                Some(chapter) => chapters.push(chapter),
                None => warn!(%topic, folder, "not a chapter directory, ignored"),
            }
        }
        Ok(chapters)
    }

    fn has_chapter(&self, chapter: &Chapter) -> bool {
        self.chapter_dir(chapter).path().exists()
    }

    fn chapter_disk(&self, chapter: &Chapter) -> io::Result<DataDisk> {
        Ok(self.chapter_dir(chapter).disk())
    }

    fn create_chapter(&self, chapter: &Chapter) -> io::Result<()> {
        self.chapter_dir(chapter).create()
    }

    fn write_state(&self, chapter: &Chapter, state: &[u8], is_durable: bool) -> io::Result<()> {
        self.chapter_dir(chapter).write_state(state, is_durable)
    }

    fn remove_chapter(&self, chapter: &Chapter) -> io::Result<()> {
        self.chapter_dir(chapter).remove_all(self.is_fsync())
    }

    fn small_files(&self) -> &SmallFiles<DataDisk> {
        self.data_path().small_files()
    }

    fn check_disk_space(&self) -> io::Result<()> {
        Self::check_disk_space(self)
    }

    fn bytes_to_spare(&self) -> Option<u64> {
        self.disk_space.bytes_to_spare()
    }

    fn report_write(&self, topic: &TopicName, error: Option<&io::Error>) {
        self.health.tried(Task::Replica, Some(topic), error);
    }

    fn topic(&self, name: &TopicName) -> Option<Arc<Topic>> {
        self.existing_topic(name)
    }

    fn topic_after_creation(&self, name: &TopicName) -> Option<Arc<Topic>> {
        self.existing_topic(name).or_else(|| {
            let _creation = self.creating_one(name);
            self.existing_topic(name)
        })
    }

    fn home_changed(&self, topic: &Topic, role: HomeRole) {
        topic.set_home_role(role, self.clock.moment());
    }

    fn export_wanted(&self) {
        self.replication.want_export();
    }

    fn topics(&self) -> Vec<Arc<Topic>> {
        self.all_topics()
    }

    fn create_topic(
        &self,
        name: &TopicName,
        prepare: impl FnOnce(&Arc<Topic>),
    ) -> io::Result<Arc<Topic>> {
        self.topic_for_failover(name, prepare).map_err(io::Error::other)
    }

    fn create_known_channels(&self, topic: &Arc<Topic>) {
        topic.channels().create_known();
    }

    fn messages_arrived(&self, topic: &TopicName) {
        self.cluster.handle().topic_got_messages(topic);
    }

    fn channels_created(&self, topic: &Arc<Topic>, channels: &[ChannelName]) {
        topic.channels().announce_created(channels);
    }

    fn create_channels(&self, topic: &Arc<Topic>, channels: &[ChannelName]) {
        topic.channels().create_together(channels.to_vec());
    }

    fn channel_deleted(&self, topic: &Arc<Topic>, channel: &ChannelName, deleted: Deleted) {
        topic.channels().complete_deletion(channel, deleted);
    }

    fn delete_topic(&self, topic: &Arc<Topic>) {
        self.ended(topic);
    }

    fn forget_name(&self, queue: &Queue) {
        self.cluster.handle().forget_name(queue.topic(), queue.channel().map(ChannelName::as_str));
    }

    fn with_topic<R>(
        &self,
        topic: &Arc<Topic>,
        work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R,
    ) -> R {
        topic.with_at(topic.now(), work)
    }

    fn try_lock<'t>(&self, topic: &'t Topic) -> Option<LockGuard<'t, Core>> {
        topic.lock_for_driver()
    }

    fn owner<'t>(&'t self, topic: &'t Topic) -> impl TopicOwner {
        topic.owner()
    }
}
