//! Caches the latest answers about each subject, for all browsers.
//!
//! The servers are asked only when a browser asks. Others that want the same wait for that answer.
//! So ten browsers cost as much as one, and without a browser no server is asked.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use grapevine_admin::health::Health;
use grapevine_admin::history::Timeline;
use grapevine_admin::pages::Content;
use grapevine_admin::sums::Recent;
use grapevine_net::task;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Admin;
use super::failure::Failure;
use super::subject::{Found, Subject};

/// Maximum number of subjects. Beyond it, the least recently used one is removed.
const SUBJECTS_MAX: usize = 100;

/// Time after which an unused subject is removed. A browser that returns earlier finds its curves
/// again.
const REMEMBERED_FOR: Duration = Duration::from_secs(120);

/// Maximum age of the metrics on a page.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The same for charts, which get a new sample only every ten seconds.
const HISTORY_AGE_MAX: Duration = Duration::from_secs(3);

/// The answers from one time.
#[derive(Clone, Debug)]
pub(super) struct Poll {
    pub(super) found: Arc<Result<Found, Failure>>,
    /// The metrics of this poll and of earlier ones.
    pub(super) recent: Arc<Recent>,
    /// When the servers were asked.
    pub(super) asked: Instant,
    /// How long the servers took.
    pub(super) took: Duration,
}

impl Poll {
    /// The state of the cluster, if this is a poll of [`Subject::Nodes`] and a server has answered.
    pub(super) fn health(&self) -> Option<Arc<Health>> {
        match &*self.found {
            Ok(Found { content: Content::Nodes { health, .. }, .. }) => Some(Arc::clone(health)),
            _ => None,
        }
    }

    /// The sums, if this is a poll of [`Subject::History`] and a server has answered.
    pub(super) fn timeline(&self) -> Option<Arc<Timeline>> {
        match &*self.found {
            Ok(Found { content: Content::History(timeline), .. }) => Some(Arc::clone(timeline)),
            _ => None,
        }
    }
}

/// The subjects that were used recently.
#[derive(Debug)]
pub(super) struct PollCache {
    subjects: Arc<Mutex<Subjects>>,
    started: Instant,
    /// When something was last changed here. Earlier answers are outdated.
    changed: Arc<Mutex<Instant>>,
}

type Subjects = HashMap<Subject, Remembered>;

#[derive(Debug)]
struct Remembered {
    used: Instant,
    /// Locked while the servers are asked.
    latest: Arc<tokio::sync::Mutex<Option<Poll>>>,
}

impl PollCache {
    pub(super) fn new() -> Self {
        let started = Instant::now();
        Self { subjects: Arc::default(), started, changed: Arc::new(Mutex::new(started)) }
    }

    /// An empty cache for another caller, who may get other answers. A change outdates both.
    pub(super) fn of_another(&self) -> Self {
        Self { changed: Arc::clone(&self.changed), ..Self::new() }
    }

    /// Marks all cached answers as outdated.
    pub(super) fn changed(&self) {
        *self.changed.lock() = Instant::now();
    }

    /// The cached poll of `subject`, if it is young enough. Otherwise asks the servers.
    pub(super) async fn at(&self, subject: &Subject, admin: &Admin) -> Poll {
        let wanted = Instant::now();
        let latest = self.remembered(subject);
        let mut latest = latest.lock().await;
        let age_max =
            if matches!(subject, Subject::History(_)) { HISTORY_AGE_MAX } else { AGE_MAX };
        let is_fresh =
            |poll: &&Poll| poll.asked + age_max >= wanted && poll.asked >= *self.changed.lock();
        if let Some(poll) = latest.as_ref().filter(is_fresh) {
            return poll.clone();
        }
        let asked = Instant::now();
        let found = subject.find(admin).await;
        let mut recent = latest.take().map(|poll| poll.recent).unwrap_or_default();
        if let Ok(found) = &found {
            let at = asked - self.started;
            let metrics = found.content.metrics();
            Arc::make_mut(&mut recent).add(at, found.answered, metrics);
        }
        let poll = Poll { found: Arc::new(found), recent, asked, took: asked.elapsed() };
        *latest = Some(poll.clone());
        poll
    }

    fn remembered(&self, subject: &Subject) -> Arc<tokio::sync::Mutex<Option<Poll>>> {
        let mut subjects = self.subjects.lock();
        if subjects.is_empty() {
            task::spawn(forget(Arc::downgrade(&self.subjects)));
        }
        if !subjects.contains_key(subject) && subjects.len() >= SUBJECTS_MAX {
            let oldest = subjects.iter().min_by_key(|(_, remembered)| remembered.used);
            if let Some(oldest) = oldest.map(|(subject, _)| subject.clone()) {
                subjects.remove(&oldest);
            }
        }
        let now = Instant::now();
        let found = subjects.entry(subject.clone());
        let found = found.or_insert_with(|| Remembered { used: now, latest: Arc::default() });
        found.used = now;
        Arc::clone(&found.latest)
    }
}

/// Removes unused subjects, until none is left.
async fn forget(subjects: Weak<Mutex<Subjects>>) {
    loop {
        tokio::time::sleep(REMEMBERED_FOR / 2).await;
        let Some(subjects) = subjects.upgrade() else { return };
        let mut subjects = subjects.lock();
        subjects.retain(|_, remembered| remembered.used.elapsed() < REMEMBERED_FOR);
        if subjects.is_empty() {
            return;
        }
    }
}
