//! Pauses that hold for the whole cluster, also for nodes that get the queue later or come back.
//!
//! They travel with the policies. A node applies each pause and resume once, when it learns of it.
//! So nsqd's own routes still change one node, until the next request to the cluster.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_clock::wall_ns;
use grapevine_net::task;
use grapevine_replication::Subject;
use grapevine_storage::{Lock, checked_files};
use parking_lot::Mutex;
use tracing::{info, warn};

use self::table::{State, Table};
use crate::registry::Registry;

mod table;

/// File in the data path with the table.
const PAUSES_FILE: &str = "cluster-pauses";

/// How often a node checks whether the cluster has forgotten a paused queue that it has deleted.
/// Tools delete at one node after the other, and gossip takes a moment.
const NAME_CHECKS_MAX: u32 = 200;

/// Time between two such checks.
const NAME_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The cluster's pauses, as this node knows them.
pub(crate) struct ClusterPauses {
    /// No other lock is taken under this one.
    table: Mutex<Table>,
    /// Held while a change is applied and saved, so that an older one never comes last.
    changing: Lock<()>,
    is_unsaved: AtomicBool,
}

impl Default for ClusterPauses {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            changing: Lock::new(()),
            is_unsaved: AtomicBool::new(false),
        }
    }
}

impl ClusterPauses {
    /// Whether a topic or a channel must begin paused.
    pub(crate) fn is_paused(&self, queue: &Subject) -> bool {
        self.table.lock().state(queue) == Some(State::Paused)
    }

    /// Whether nothing was ever paused or resumed in the whole cluster.
    pub(super) fn is_empty(&self) -> bool {
        self.table.lock().is_empty()
    }

    /// The pauses, for another node.
    pub(super) fn text(&self) -> String {
        self.table.lock().text()
    }

    /// Whether the file lacks a change, because the disk has failed.
    pub(super) fn is_unsaved(&self) -> bool {
        self.is_unsaved.load(Ordering::Relaxed)
    }

    /// The paused ones among a channel, or among a topic and its channels.
    fn paused_within(&self, queue: &Subject) -> Vec<Subject> {
        let mut paused = self.table.lock().paused();
        paused.retain(|it| it == queue || matches!(queue, Subject::Topic(of) if of == it.topic()));
        paused
    }
}

impl Registry {
    /// Reads the pauses from before this start. Call it when the topics are loaded: their journals
    /// may lack a pause after a power failure.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) fn load_pauses(&self) -> io::Result<()> {
        let bytes = match self.data_path().read_file(PAUSES_FILE) {
            Err(error) if checked_files::is_lost(&error) => {
                // The journals keep the queues paused until the first exchange.
                checked_files::warn_of_loss(PAUSES_FILE);
                self.pauses.is_unsaved.store(true, Ordering::Relaxed);
                return Ok(());
            }
            read => read?.unwrap_or_default(),
        };
        let mut queues = self.pauses.table.lock().merge(&String::from_utf8_lossy(&bytes));
        for queue in &queues {
            self.share_resume(queue);
        }
        // The queue may have been paused at this node alone since a resume.
        queues.retain(|queue| self.pauses.is_paused(queue));
        for queue in &queues {
            self.set_queue_paused(queue, true);
        }
        Ok(())
    }

    /// Pauses or resumes a queue in the whole cluster. Returns `false` if too many are paused.
    pub(crate) async fn pause_in_cluster(
        self: &Arc<Self>,
        queue: Subject,
        is_paused: bool,
    ) -> bool {
        let registry = Arc::clone(self);
        let noted = task::blocking(move || registry.note_request(&queue, is_paused)).await;
        let is_noted = noted.unwrap_or(false);
        if is_noted {
            self.share_with_all().await;
        }
        is_noted
    }

    fn note_request(&self, queue: &Subject, is_paused: bool) -> bool {
        let _changing = self.pauses.changing.lock();
        let state = if is_paused { State::Paused } else { State::Resumed };
        let (node, _) = self.replication().identity();
        let now = u64::try_from(wall_ns() / 1_000_000).unwrap_or(0);
        if !self.pauses.table.lock().request(queue, state, node, now) {
            return false;
        }
        // Failovers follow the last pause of any node, and no running node may have the queue.
        self.change_setting(queue, is_paused);
        self.share_resume(queue);
        self.set_queue_paused(queue, is_paused);
        self.write_pauses();
        true
    }

    /// Takes the newer pauses of another node. Returns whether there were any.
    pub(super) fn merge_pauses(&self, text: &str) -> bool {
        let _changing = self.pauses.changing.lock();
        let paused_before = BTreeSet::from_iter(self.pauses.table.lock().paused());
        let changed = self.pauses.table.lock().merge(text);
        if changed.is_empty() {
            return false;
        }
        // The queues come first. After a crash in between, the node learns of the change again.
        for queue in &changed {
            self.share_resume(queue);
            let state = self.pauses.table.lock().state(queue);
            match state {
                Some(State::Paused) => self.set_queue_paused(queue, true),
                Some(State::Resumed) => self.set_queue_paused(queue, false),
                Some(State::Superseded) if paused_before.contains(queue) => {
                    self.set_queue_paused(queue, false);
                }
                Some(State::Released | State::Superseded) | None => {}
            }
        }
        self.write_pauses();
        true
    }

    /// Ends the cluster's pause of a queue that is unpaused at this node alone. Tools of NSQ resume
    /// a queue at each node in this way, and a later node must not begin paused after that.
    pub(crate) async fn release_pause(self: &Arc<Self>, queue: Subject) {
        if self.pauses.is_paused(&queue) {
            self.release_all(vec![queue]).await;
        }
    }

    /// Notes that a queue is paused at this node alone. Tools of NSQ pause each node in this way,
    /// and a node that learns of an earlier resume only now, after its upgrade, must stay paused.
    pub(crate) async fn supersede_resume(self: &Arc<Self>, queue: Subject) {
        if self.pauses.table.lock().state(&queue) == Some(State::Resumed) {
            self.change_all(vec![queue], Table::supersede).await;
        }
    }

    /// Ends the cluster's pauses of a queue whose name is deleted, and of its channels.
    pub(crate) async fn release_pauses_within(self: &Arc<Self>, queue: &Subject) {
        self.release_all(self.pauses.paused_within(queue)).await;
    }

    /// The same for a queue that is deleted at this node alone, if the name soon goes with it.
    pub(crate) async fn release_pauses_with_name(self: &Arc<Self>, queue: &Subject) {
        let mut paused = self.pauses.paused_within(queue);
        self.release_nameless(&mut paused).await;
        if paused.is_empty() {
            return;
        }
        let registry = Arc::clone(self);
        task::spawn(async move {
            for _ in 0..NAME_CHECKS_MAX {
                tokio::time::sleep(NAME_CHECK_INTERVAL).await;
                registry.release_nameless(&mut paused).await;
            }
        });
    }

    /// Releases those of the `paused` queues that the cluster has forgotten, and leaves the others.
    async fn release_nameless(self: &Arc<Self>, paused: &mut Vec<Subject>) {
        let nameless = Vec::from_iter(paused.extract_if(.., |queue| !self.is_named(queue)));
        self.release_all(nameless).await;
    }

    /// Whether the cluster knows a topic or a channel.
    pub(crate) fn is_named(&self, queue: &Subject) -> bool {
        let view = self.cluster().view();
        match queue {
            Subject::Channel(topic, channel) => {
                view.channels(topic).iter().any(|known| known == channel.as_str())
            }
            Subject::Topic(topic) | Subject::Deletion(topic) => view.lookup(topic).is_some(),
        }
    }

    async fn release_all(self: &Arc<Self>, queues: Vec<Subject>) {
        self.change_all(queues, Table::release).await;
    }

    /// Changes the entries of queues, saves them, and tells the other nodes.
    async fn change_all(self: &Arc<Self>, queues: Vec<Subject>, change: fn(&mut Table, &Subject)) {
        if queues.is_empty() {
            return;
        }
        let registry = Arc::clone(self);
        let changed = task::blocking(move || {
            let _changing = registry.pauses.changing.lock();
            for queue in &queues {
                change(&mut registry.pauses.table.lock(), queue);
            }
            registry.write_pauses();
        });
        if changed.await.is_ok() {
            self.share_with_all().await;
        }
    }

    /// Tells the replicator of the cluster's resume of a queue, for failovers and drains.
    fn share_resume(&self, queue: &Subject) {
        let resume = self.pauses.table.lock().resume(queue);
        if let Some(resume) = resume {
            self.adopt_resume(queue, resume);
        }
    }

    /// Pauses or resumes a queue, if this node has it.
    fn set_queue_paused(&self, queue: &Subject, is_paused: bool) {
        // A topic that is being created may have read the table before the change.
        let _creation = self.creating_one(queue.topic());
        let Some(topic) = self.existing_topic(queue.topic()) else { return };
        if let Subject::Channel(_, channel) = queue {
            let stats = topic.stats(&|name| name == channel);
            if stats.channels.first().is_some_and(|it| it.is_paused != is_paused) {
                topic.channels().set_paused(channel, is_paused);
                info!(topic = %topic.name(), %channel, is_paused, "pause of the cluster applied");
            }
        } else if topic.stats(&|_| false).is_paused != is_paused {
            topic.set_paused(is_paused);
            info!(topic = %topic.name(), is_paused, "pause of the cluster applied");
        }
    }

    /// Writes the file again after a failure.
    pub(super) fn save_pauses(&self) {
        let _changing = self.pauses.changing.lock();
        self.write_pauses();
    }

    /// Call this under the lock `changing`.
    fn write_pauses(&self) {
        let text = self.pauses.text();
        let written = self.data_path().replace_file(PAUSES_FILE, text.as_bytes(), true);
        let was_unsaved = self.pauses.is_unsaved.swap(written.is_err(), Ordering::Relaxed);
        if let Err(error) = written
            && !was_unsaved
        {
            warn!(%error, "cannot store the pauses of the cluster; trying again");
        }
    }
}
