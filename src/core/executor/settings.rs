//! Records the requests of operators in the [`ClusterSettings`], and follows the entries that come
//! from other nodes.
//!
//! A node applies each entry once, when it is new to its table, and saves the table afterwards. So
//! after a crash in between, it learns of the entry again.
//!
//! [`ClusterSettings`]: grapevine_replication::ClusterSettings

mod creations;
mod cutoff;
mod dropped;
mod drops;
mod files;
mod pauses;
mod replays;
mod replicas;
mod table_files;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::TopicName;
use grapevine_replication::{
    Aspect, Comparison, Entry, PolicyText, Queue, RemoteSettings, Replay, SETTINGS_MAX, Section,
    Subject, Value,
};
use grapevine_storage::Lock;
use parking_lot::Mutex;

use self::cutoff::Cutoff;
use self::dropped::DroppedRecords;
use self::table_files::Unsaved;
use crate::{Executor, Host, HostedTopic as _};

/// A node that learns of an emptying or a deletion within this time drops all that it has. A later
/// one keeps the messages that were published since.
const PROMPT_MAX: Duration = Duration::from_secs(1);

/// How long an emptying or a deletion stays unanswered unless all members have applied it. So no
/// node drops what is published after the answer, even if its clock is a second behind.
pub const DROP_WAIT: Duration = PROMPT_MAX.saturating_mul(2);

/// Time between two exchanges of settings that a node begins while nothing changes.
pub const EXCHANGE_PERIOD: Duration = Duration::from_secs(5);

const NS_PER_MS: i64 = 1_000_000;

/// What an operator asks the whole cluster to do with a durable queue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Request {
    /// Pause it, also at nodes that get it later.
    Pause,
    /// Resume it.
    Resume,
    /// Give a channel to all nodes that have its topic.
    Create,
    /// Drop the messages of a channel, or the backlog and the dedup ids of a topic.
    Empty,
    /// Delete it with its messages.
    Delete,
    /// Give a channel its retained messages again. Nodes that lack the channel create it.
    Replay(Replay),
}

/// Why a node does not take a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Refusal {
    /// The table of settings is full of pauses and replication factors.
    TableIsFull,
    /// The node stops, so it could not apply the request.
    Stopping,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TableIsFull => {
                write!(f, "the cluster has {SETTINGS_MAX} pauses and replication factors")
            }
            Self::Stopping => write!(f, "the node is stopping"),
        }
    }
}

/// What the executor remembers beside the table.
#[derive(Default)]
pub(crate) struct SettingsState {
    /// Held while entries are applied and saved, so that an older one never comes last.
    changing: Lock<()>,
    /// What the files lack. No lock is taken under this.
    unsaved: Mutex<Unsaved>,
    /// When this node first had the settings of another one, in Unix milliseconds. Earlier requests
    /// were not about its queues, which may have been imported, or restored from a backup.
    member_since: Mutex<Option<u64>>,
    merged: Mutex<Option<Merged>>,
    /// What this node finishes in a replica if it becomes the primary. No lock is taken under this.
    dropped: Mutex<DroppedRecords>,
}

/// The last time that this process has given up its cluster id for another one.
#[derive(Clone, Copy)]
struct Merged {
    count: u64,
    /// Unix milliseconds.
    at: u64,
}

/// An entry that is new to this node.
struct Learned {
    subject: Subject,
    entry: Entry,
    /// Whether it ends a pause that this node knew of.
    ends_pause: bool,
}

impl<H: Host> Executor<'_, H> {
    /// Records a request for the whole cluster, and applies it at this node.
    ///
    /// # Errors
    ///
    /// [`Refusal`]. Nothing has changed then.
    pub fn request(self, queue: &Queue, request: Request) -> Result<(), Refusal> {
        assert!(!queue.is_ephemeral(), "an ephemeral queue ends at each node by itself");
        let drops = Value::DropsBefore(self.wall_ms());
        let (aspect, value) = match request {
            Request::Pause => (Aspect::Pause, Value::Paused),
            Request::Resume => (Aspect::Pause, Value::Resumed),
            Request::Create => (Aspect::Creation, Value::Created),
            Request::Empty => (Aspect::Emptying, drops),
            Request::Delete => (Aspect::Deletion, drops),
            Request::Replay(replay) => return self.record_replay(queue, replay),
        };
        self.record_and_follow(&queue.subject(aspect), value)
    }

    /// Sets the replication factor of a topic, at every node; 0: as policies and flags say.
    ///
    /// # Errors
    ///
    /// [`Refusal`]. Nothing has changed then.
    pub fn set_factor(self, topic: &TopicName, factor: u8) -> Result<(), Refusal> {
        let subject = Queue::new(topic.clone(), None).subject(Aspect::Factor);
        self.record_and_follow(&subject, Value::Factor(factor))
    }

    /// Replaces the policies of all nodes. The caller has checked the text.
    ///
    /// # Errors
    ///
    /// [`Refusal`]. Nothing has changed then.
    pub fn set_policies(self, policies: PolicyText) -> Result<(), Refusal> {
        self.record_and_follow(&Subject::Policies, Value::Policies(Arc::new(policies)))
    }

    fn record_and_follow(self, subject: &Subject, value: Value) -> Result<(), Refusal> {
        let _changing = self.state().settings().changing.lock();
        if self.state().is_stopping() {
            return Err(Refusal::Stopping);
        }
        // This comes first, because it may free entries of a full table.
        if let Subject::Queue(queue, Aspect::Deletion) = subject {
            self.record_releases(queue);
        }
        if !self.host().replicator().settings().has_room_for(subject) {
            return Err(Refusal::TableIsFull);
        }
        let entry = self.record(subject, value);
        self.follow(subject, Cutoff::of(&entry).map(Cutoff::everything));
        self.write_settings();
        Ok(())
    }

    /// Ends the cluster's pauses and creations of a queue whose name is gone and of its channels,
    /// and the replication factor of a topic.
    pub fn release(self, queue: &Queue) {
        self.record_releases(queue);
        self.save_cluster_settings();
    }

    fn record_releases(self, queue: &Queue) {
        let releases = self.host().replicator().settings().releases(queue);
        self.insert_releases(releases);
    }

    fn insert_releases(self, releases: Vec<(Subject, Entry)>) {
        for (subject, entry) in releases {
            if self.insert(&subject, &entry)
                && let Subject::Queue(queue, Aspect::Factor) = &subject
            {
                // The topic may outlive its name at this node.
                self.host().factor_changed(queue.topic());
            }
        }
    }

    /// Ends the replication factors of topics that are deleted. Returns the horizon that would drop
    /// the entries which are older than `age`, if there are any.
    pub fn review_settings(self, age: Duration) -> Option<u64> {
        let orphaned = self.host().replicator().settings().ends_of_orphaned_factors();
        self.insert_releases(orphaned);
        let time =
            self.wall_ms().saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        self.host().replicator().settings().horizon_for(time)
    }

    /// This node's message for a step of a comparison. It waits for entries that are being applied,
    /// so a node whose table is equal knows that this one follows it.
    pub fn settings_message(self, comparison: &Comparison) -> Vec<u8> {
        let _changing = self.state().settings().changing.lock();
        comparison.message(self.host().replicator().settings())
    }

    /// All sections of the table, for a node that fetches its policies. This waits in the same way.
    pub fn encode_settings(self) -> [Vec<u8>; Section::ALL.len()] {
        let _changing = self.state().settings().changing.lock();
        let replicator = self.host().replicator();
        Section::ALL.map(|section| section.encode(replicator.settings()))
    }

    /// Takes the entries of another node that are newer, applies them and saves them. Then it takes
    /// that node's horizon. The caller has checked the text of policies. Returns whether there were
    /// any such entries.
    ///
    /// # Errors
    ///
    /// [`Refusal::Stopping`]. The node learns of the entries after its next start.
    pub fn merge_settings(self, theirs: RemoteSettings) -> Result<bool, Refusal> {
        let _changing = self.state().settings().changing.lock();
        if self.state().is_stopping() {
            return Err(Refusal::Stopping);
        }
        let entries = self.host().replicator().settings().without_dropped(theirs.entries);
        // All are in the table first, because a deletion depends on what has followed it.
        let mut learned = Vec::new();
        for (subject, entry) in entries {
            let known = self.host().replicator().settings().get(&subject).cloned();
            if self.insert(&subject, &entry) {
                let ends_pause = known.is_some_and(|it| *it.value() == Value::Paused);
                learned.push(Learned { subject, entry, ends_pause });
            }
        }
        learned.sort_by_key(|it| it.entry.at());
        let new_channels = creations::channels_by_topic(learned.iter().map(|it| &it.subject));
        for it @ Learned { subject, entry, ends_pause } in &learned {
            if !self.concerns_me(it) {
                self.keep_queues(subject);
                continue;
            }
            // A later deletion hides this entry, and may not be meant for this node.
            if let Subject::Queue(queue, Aspect::Pause) = subject
                && *ends_pause
                && *entry.value() == Value::Resumed
            {
                self.follow_pause(queue, Some(false));
                continue;
            }
            if let Subject::Queue(queue, Aspect::Creation) = subject {
                let others = new_channels.get(queue.topic()).map_or(&[][..], Vec::as_slice);
                self.follow_creation(queue, others);
                continue;
            }
            let cutoff = Cutoff::of(entry).map(|cutoff| cutoff.learned_at(self.wall_ms()));
            mutant!(IgnoresMissedDrops && cutoff.is_some_and(|it| !it.covers_all()), continue);
            self.follow(subject, cutoff);
        }
        self.follow_horizon(theirs.horizon);
        self.write_settings();
        Ok(!learned.is_empty())
    }

    fn follow_horizon(self, horizon: u64) {
        if self.host().replicator().raise_horizon(horizon) {
            self.state().settings().unsaved.lock().note_horizon();
            self.host().settings_changed();
        }
    }

    /// Whether this node applies an entry to its queues. What is in force holds for every node. A
    /// change that is made once is only for the nodes that were members at the time.
    fn concerns_me(self, Learned { subject, entry, ends_pause }: &Learned) -> bool {
        let is_made_once = match subject {
            Subject::Queue(_, Aspect::Emptying | Aspect::Deletion) => true,
            Subject::Queue(_, Aspect::Pause) => *entry.value() == Value::Resumed && !ends_pause,
            Subject::Queue(..) | Subject::Policies => false,
        };
        !is_made_once || self.was_member_for(entry)
    }

    /// Whether this node was a member when a request was made.
    fn was_member_for(self, entry: &Entry) -> bool {
        let now = self.wall_ms();
        let since = self.state().settings().member_since.lock().map_or(now, |at| at.min(now));
        let requested_at = entry.drops_before().unwrap_or(entry.at());
        Duration::from_millis(since.saturating_sub(requested_at)) < PROMPT_MAX
    }

    /// Notes the queues that this node keeps, because a deletion was not meant for it.
    fn keep_queues(self, subject: &Subject) {
        if let Subject::Queue(queue, Aspect::Deletion) = subject
            && let Some(topic) = self.host().topic_after_creation(queue.topic())
        {
            self.end_cluster_pauses(&topic, queue);
            self.adopt_topic(&topic);
        }
    }

    /// Follows an entry that the replicator has taken from a frame.
    pub(crate) fn setting_changed(self, subject: &Subject) {
        self.note_unsaved(subject);
        self.follow(subject, None);
    }

    /// Applies the entry for a subject to this node. An emptying or a deletion has a `cutoff`.
    fn follow(self, subject: &Subject, cutoff: Option<Cutoff>) {
        let Subject::Queue(queue, aspect) = subject else {
            return self.host().policies_changed();
        };
        let cutoff = || cutoff.expect("an emptying or a deletion has a cutoff");
        match aspect {
            Aspect::Pause => self.follow_pause(queue, None),
            Aspect::NodePause if self.has_home(queue.topic()) => self.follow_pause(queue, None),
            Aspect::NodePause | Aspect::Recreation => {}
            Aspect::Creation => self.follow_creation(queue, &[]),
            Aspect::Emptying => self.follow_emptying(queue, cutoff()),
            Aspect::Deletion => self.follow_deletion(queue, cutoff()),
            Aspect::NodeDeletion => self.keep_delivered_topic(queue.topic()),
            Aspect::Replay(requested_at) => self.follow_replay(queue, *requested_at),
            Aspect::Factor => {
                self.host().factor_changed(queue.topic());
                if let Some(topic) = self.host().topic_after_creation(queue.topic()) {
                    self.topic_created(&topic);
                }
            }
        }
    }

    /// Notes that this node has a queue. If the cluster has deleted it, the nodes that have missed
    /// that must now keep theirs.
    fn note_existing(self, queue: &Queue) {
        if !queue.is_ephemeral() && self.host().replicator().settings().is_deleted(queue) {
            self.record(&queue.subject(Aspect::Recreation), Value::Recreated);
        }
    }

    /// Puts a new request of this node into the table. Any lock but the replicator's may be held.
    pub(crate) fn record(self, subject: &Subject, value: Value) -> Entry {
        let now = self.wall_ms();
        let mut replicator = self.host().replicator();
        let entry = replicator.settings().new_entry(subject, value, self.state().me(), now);
        replicator.merge_setting(self.host().now().mono, subject, &entry);
        drop(replicator);
        self.note_unsaved(subject);
        entry
    }

    /// Puts an entry that has its version into the table. Returns whether it is new.
    pub(crate) fn insert(self, subject: &Subject, entry: &Entry) -> bool {
        let now = self.host().now().mono;
        let is_new = self.host().replicator().merge_setting(now, subject, entry);
        if is_new {
            self.note_unsaved(subject);
        }
        is_new
    }

    fn note_unsaved(self, subject: &Subject) {
        self.state().settings().unsaved.lock().note_change(subject);
        self.host().wake_driver();
        self.host().settings_changed();
    }

    /// Saves a change durably, because the table is going to say that it was made. Returns whether
    /// that has worked. The owner hears of a failure, and the next round tries again.
    fn save_topic(self, topic: &H::Topic) -> bool {
        let owner = self.host().owner(topic);
        let is_written = topic.stored().save(self.host().now(), &owner);
        let is_synced = topic.stored().sync_all(&owner).is_ok();
        is_written && is_synced
    }

    fn wall_ms(self) -> u64 {
        u64::try_from(self.host().now().wall / NS_PER_MS).unwrap_or(0)
    }
}
