//! The failures of storage tasks, for the log, `/ping`, `/stats`, `/health` and the metrics.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_broker::FileTask;
use grapevine_protocol::TopicName;
use grapevine_storage::{is_disk_full, lacks_handles};
use parking_lot::Mutex;
use tracing::{error, info};

/// What logs, probes and refusals say of a disk that hangs.
pub(crate) const DISK_HANGS: &str = "the disk does not answer";

/// A storage task of the node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Task {
    /// Create a topic's directory and first files.
    Create,
    /// Write messages to the topic log.
    Write,
    /// Sync the messages to the device.
    Sync,
    /// Save which messages the channels have finished.
    Checkpoint,
    /// Move old messages to the compacted log.
    Compaction,
    /// Save which message ids were given out.
    Ids,
    /// Store replicas for other nodes.
    Replica,
}

impl Task {
    /// All tasks, in the order of their numbers.
    pub(crate) const ALL: [Self; 7] = [
        Self::Create,
        Self::Write,
        Self::Sync,
        Self::Checkpoint,
        Self::Compaction,
        Self::Ids,
        Self::Replica,
    ];

    /// Its name in metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Checkpoint => "checkpoint",
            Self::Compaction => "move",
            Self::Ids => "ids",
            Self::Replica => "copy",
        }
    }

    const fn problem(self) -> &'static str {
        match self {
            Self::Create => "cannot create the topic; publishes to it are refused",
            Self::Write => {
                "cannot write the topic log; publishes are refused until there is disk space"
            }
            Self::Sync => "cannot sync the topic log; publishes are refused",
            Self::Checkpoint => {
                "cannot write a checkpoint; messages may be redelivered after a crash"
            }
            Self::Compaction => {
                "cannot compact old messages; the disk space of finished messages is not freed"
            }
            Self::Ids => "cannot store the message id mark",
            Self::Replica => "cannot write replicas for other nodes; they will choose another node",
        }
    }

    const fn end(self) -> &'static str {
        match self {
            Self::Create | Self::Write | Self::Sync => "messages can be stored again",
            Self::Checkpoint => "checkpoints can be written again",
            Self::Compaction => "old messages can be compacted again",
            Self::Ids => "the message id mark can be stored again",
            Self::Replica => "replicas can be written again",
        }
    }
}

impl From<FileTask> for Task {
    fn from(task: FileTask) -> Self {
        match task {
            FileTask::Sync => Self::Sync,
            FileTask::Checkpoint => Self::Checkpoint,
            FileTask::Compaction => Self::Compaction,
        }
    }
}

/// The failing task, and its topic if it has one.
pub(crate) type Subject = (Task, Option<TopicName>);

/// Current storage problems. Each lasts until the same task succeeds for the same topic.
#[derive(Debug, Default)]
pub struct Health {
    /// Whether there is any trouble. Without one, a successful task checks only this flag.
    is_troubled: AtomicBool,
    troubles: Mutex<BTreeMap<Subject, Trouble>>,
    /// Whether a disk operation has not returned for a long time.
    is_hanging: AtomicBool,
    /// Number of failures of each task since the start.
    failures: [AtomicU64; Task::ALL.len()],
}

#[derive(Debug)]
struct Trouble {
    error: String,
    /// `false`: only file handles were missing. That ends soon, so the node stays healthy.
    is_of_disk: bool,
    /// The disk is full.
    is_disk_full: bool,
    /// Whether the log has reported it.
    is_logged: bool,
    /// Whether the task failed again since the last call of [`Health::quiet`].
    is_recent: bool,
}

/// The failures of one task.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct TaskFailures {
    pub(crate) task: Task,
    /// Number of failures since the start.
    pub(crate) total: u64,
    /// Number of topics for which the task fails now.
    pub(crate) topics: u64,
}

impl Health {
    /// Records a failed task. Logs it if the problem is new.
    pub fn failed(&self, task: Task, topic: Option<&TopicName>, error: &io::Error) {
        let mut troubles = self.troubles.lock();
        let text = error.to_string();
        if task == Task::Write && troubles.contains_key(&(Task::Sync, topic.cloned())) {
            return; // refused because of the failed sync
        }
        self.failures[task as usize].fetch_add(1, Ordering::Relaxed);
        if let Some(trouble) = troubles.get_mut(&(task, topic.cloned()))
            && trouble.error == text
        {
            trouble.is_recent = true;
            return;
        }
        if troubles.len() >= TROUBLES_MAX {
            return;
        }
        let is_same =
            |((of, _), trouble): &(&Subject, &Trouble)| *of == task && trouble.error == text;
        let logged = troubles.iter().filter(is_same).count();
        let is_logged = logged < TOPICS_LOGGED_MAX;
        let topic_name = topic.map(|name| &**name);
        if is_logged {
            error!(topic = topic_name, %error, "{}", task.problem());
        }
        if logged + 1 == TOPICS_LOGGED_MAX {
            error!(%error, "more topics have the same problem; they are not listed");
        }
        let is_of_disk = !lacks_handles(error);
        let is_disk_full = is_disk_full(error);
        let trouble = Trouble { error: text, is_of_disk, is_disk_full, is_logged, is_recent: true };
        troubles.insert((task, topic.cloned()), trouble);
        self.is_troubled.store(true, Ordering::Release);
    }

    /// Records a successful task.
    pub fn succeeded(&self, task: Task, topic: Option<&TopicName>) {
        if !self.is_troubled.load(Ordering::Acquire) {
            return;
        }
        let mut troubles = self.troubles.lock();
        if let Some(trouble) = troubles.remove(&(task, topic.cloned()))
            && trouble.is_logged
        {
            info!(topic = topic.map(|name| &**name), "{}", task.end());
        }
        self.is_troubled.store(!troubles.is_empty(), Ordering::Release);
    }

    /// Records a task that has ended, with its `error` if it failed.
    pub(crate) fn tried(&self, task: Task, topic: Option<&TopicName>, error: Option<&io::Error>) {
        match error {
            None => self.succeeded(task, topic),
            Some(error) => self.failed(task, topic, error),
        }
    }

    /// Notes whether a disk operation has not returned for a long time. Logs a change.
    pub(crate) fn set_hanging(&self, is_hanging: bool) {
        if self.is_hanging.swap(is_hanging, Ordering::Relaxed) == is_hanging {
            return;
        }
        if is_hanging { error!("{DISK_HANGS}") } else { info!("the disk answers again") }
    }

    /// Removes the troubles of a deleted topic.
    pub fn forget(&self, topic: &TopicName) {
        let mut troubles = self.troubles.lock();
        troubles.retain(|(_, of), _| of.as_ref() != Some(topic));
        self.is_troubled.store(!troubles.is_empty(), Ordering::Release);
    }

    /// Troubles that have not come again since the last call. The caller must test these tasks: a
    /// failing node may get no publishes that would. Without `has_space`, troubles of a full disk
    /// are left out. `was_full`: until now all publishes were refused, so these troubles are
    /// returned even if they have come again.
    pub(crate) fn quiet(&self, has_space: bool, was_full: bool) -> Vec<Subject> {
        let mut troubles = self.troubles.lock();
        let to_try = troubles.iter_mut().filter(|(_, trouble)| has_space || !trouble.is_disk_full);
        let quiet = to_try.filter_map(|(subject, trouble)| {
            let is_quiet = !std::mem::take(&mut trouble.is_recent);
            (is_quiet || was_full && trouble.is_disk_full).then(|| subject.clone())
        });
        quiet.collect()
    }

    /// Whether a task fails because the disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_troubled.load(Ordering::Acquire)
            && self.troubles.lock().values().any(|trouble| trouble.is_disk_full)
    }

    /// Whether a trouble says that publishes are refused for lack of disk space.
    pub(crate) fn refuses_publishes(&self) -> bool {
        let troubles = self.troubles.lock();
        let mut of_full_disk = troubles.iter().filter(|(_, trouble)| trouble.is_disk_full);
        of_full_disk.any(|((task, _), _)| matches!(task, Task::Create | Task::Write))
    }

    /// The failures of each task.
    pub(crate) fn failures(&self) -> [TaskFailures; Task::ALL.len()] {
        let mut failures = Task::ALL.map(|task| {
            let total = self.failures[task as usize].load(Ordering::Relaxed);
            TaskFailures { task, total, topics: 0 }
        });
        if self.is_troubled.load(Ordering::Acquire) {
            for (task, _) in self.troubles.lock().keys() {
                failures[*task as usize].topics += 1;
            }
        }
        failures
    }

    /// `OK`, or `NOK - ` and the reason.
    pub fn text(&self) -> String {
        if self.is_hanging() {
            return format!("NOK - {DISK_HANGS}");
        }
        let troubles = self.troubles.lock();
        let mut of_disk = troubles.iter().filter(|(_, trouble)| trouble.is_of_disk);
        let Some(((task, topic), trouble)) = of_disk.next() else { return "OK".to_owned() };
        let topic = topic.as_ref().map(|name| format!(" (topic {name})")).unwrap_or_default();
        let more = match of_disk.count() {
            0 => String::new(),
            more => format!("; and {more} more"),
        };
        format!("NOK - {}: {}{topic}{more}", trouble.error, task.problem())
    }

    /// Whether storage works. Missing file handles do not count.
    pub fn is_ok(&self) -> bool {
        let has_failures = self.is_troubled.load(Ordering::Acquire)
            && self.troubles.lock().values().any(|trouble| trouble.is_of_disk);
        !has_failures && !self.is_hanging()
    }

    /// Whether a disk operation has not returned for a long time.
    pub(crate) fn is_hanging(&self) -> bool {
        self.is_hanging.load(Ordering::Relaxed)
    }
}

/// Maximum number of troubles kept. On a full disk each topic in use has one or two.
const TROUBLES_MAX: usize = 10_000;
/// Maximum number of topics that the log names for the same error: a full disk affects all.
const TOPICS_LOGGED_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    #[test]
    fn a_trouble_lasts_until_the_same_task_works_for_the_same_topic() {
        let health = Health::default();
        let a = topic("a");
        let b = topic("b");
        health.failed(Task::Create, Some(&a), &io::Error::other("no"));
        health.failed(Task::Write, Some(&b), &io::Error::other("full"));
        health.succeeded(Task::Write, Some(&a));
        health.succeeded(Task::Create, Some(&b));
        assert!(!health.is_ok());
        assert!(
            health.text().starts_with("NOK - no: cannot create the topic"),
            "{}",
            health.text()
        );
        assert!(health.text().ends_with("(topic a); and 1 more"), "{}", health.text());
        health.succeeded(Task::Create, Some(&a));
        assert!(!health.is_ok());
        health.forget(&b);
        assert_eq!((health.is_ok(), health.text().as_str()), (true, "OK"));
    }

    #[test]
    fn a_trouble_is_tried_once_a_round_has_passed_without_it() {
        let health = Health::default();
        assert_eq!(health.quiet(true, false), []);
        health.failed(Task::Ids, None, &io::Error::other("full"));
        assert_eq!(health.quiet(true, false), []);
        assert_eq!(health.quiet(true, false), [(Task::Ids, None)]);
        health.failed(Task::Ids, None, &io::Error::other("full"));
        assert_eq!(health.quiet(true, false), [], "it failed again");
        health.failed(Task::Write, Some(&topic("a")), &rustix::io::Errno::NOSPC.into());
        assert_eq!(health.quiet(true, true), [(Task::Write, Some(topic("a"))), (Task::Ids, None)]);
        let failures = health.failures();
        let counts = |task: Task| {
            let of_task = failures[task as usize];
            (of_task.task, of_task.total, of_task.topics)
        };
        assert!(Task::ALL.iter().enumerate().all(|(number, task)| *task as usize == number));
        assert_eq!(counts(Task::Ids), (Task::Ids, 2, 1));
        assert_eq!(counts(Task::Sync), (Task::Sync, 0, 0));
    }

    #[test]
    fn too_few_file_handles_do_not_make_a_node_unwell() {
        let health = Health::default();
        health.failed(Task::Write, Some(&topic("a")), &io::Error::from_raw_os_error(24));
        assert_eq!((health.is_ok(), health.text().as_str()), (true, "OK"));
        assert!(health.is_troubled.load(Ordering::Relaxed), "its end is told");
    }

    #[test]
    fn what_a_failed_sync_refuses_is_no_second_trouble() {
        let health = Health::default();
        let a = topic("a");
        health.failed(Task::Sync, Some(&a), &io::Error::other("device"));
        health.failed(Task::Write, Some(&a), &io::Error::other("device"));
        health.succeeded(Task::Sync, Some(&a));
        assert!(health.is_ok());
    }
}
