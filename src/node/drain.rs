//! Drains a node: it refuses publishes while consumers and other nodes take its messages.
//!
//! A drain lasts until an operator ends it. On request, the node exits when it is empty. A drain
//! survives restarts: a supervisor that restarts a crashed node must not end it. The drain of
//! `-drain-on-stop` is not saved, because it belongs to one stop.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_config::Safety;
use grapevine_executor::DRAIN_PERIOD;
use grapevine_net::task;
use grapevine_replication::TooFewNodes;
use grapevine_storage::{Lock, SmallFile};

use tokio::sync::Notify;
use tracing::{info, warn};

use crate::registry::Registry;

/// How long a node that exits when it is empty says so first. Those who wait for it cannot tell an
/// exit from a crash.
const EXIT_DELAY: Duration = Duration::from_secs(1);

/// Content of the drain's file if the node exits when it is empty.
const EXIT_WHEN_EMPTY: &str = "exit-when-empty";

/// Content of the file otherwise. The end of the drain empties it.
const STAY: &str = "stay";

/// Begins, ends and remembers the drains of a node.
pub(crate) struct Drain {
    registry: Arc<Registry>,
    exits_when_empty: AtomicBool,
    /// Whether the last checks have found that the node may be removed.
    is_complete: AtomicBool,
    /// Held while the drain begins or ends, so that the file matches the state.
    changing: Lock<()>,
    changed: Notify,
    /// Wakes the task that exports messages.
    has_begun: Notify,
}

impl Drain {
    pub(crate) fn new(registry: &Arc<Registry>) -> Self {
        Self {
            registry: Arc::clone(registry),
            exits_when_empty: AtomicBool::new(false),
            is_complete: AtomicBool::new(false),
            changing: Lock::new(()),
            changed: Notify::new(),
            has_begun: Notify::new(),
        }
    }

    /// Returns after a drain has begun. It may have ended again.
    pub(crate) async fn begun(&self) {
        self.has_begun.notified().await;
    }

    /// Whether the node may be removed.
    pub(crate) fn is_complete(&self) -> bool {
        self.registry.is_draining() && self.is_complete.load(Ordering::Acquire)
    }

    /// Whether the node ends when it is empty.
    pub(crate) fn exits_when_empty(&self) -> bool {
        self.exits_when_empty.load(Ordering::Acquire)
    }

    /// Refuses publishes from now on, and tells the cluster. `None` keeps the current choice of
    /// whether the node exits when it is empty. That needs no disk; [`save`](Self::save) does.
    pub(crate) fn begin(&self, exits_when_empty: Option<bool>) {
        let changing = self.changing.lock();
        let exits_when_empty = exits_when_empty.unwrap_or(self.exits_when_empty());
        let content = if exits_when_empty { EXIT_WHEN_EMPTY } else { STAY };
        self.stage(content);
        self.set(true, exits_when_empty);
        drop(changing);
        info!(exit_when_empty = exits_when_empty, "draining; publishes are refused");
        if let Some(warning) = self.warning() {
            warn!("after this drain, {warning}");
        }
    }

    /// Accepts publishes again.
    pub(crate) fn end(&self) {
        let _changing = self.changing.lock();
        if self.registry.is_draining() {
            self.stage("");
            self.set(false, false);
            info!("no longer draining");
        }
    }

    /// Continues a drain that an earlier process began.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) fn resume(&self) -> io::Result<()> {
        let content =
            self.registry.data_path().small_files().read(SmallFile::Drain)?.unwrap_or_default();
        if !content.is_empty() {
            let exits_when_empty = content.trim_ascii() == EXIT_WHEN_EMPTY.as_bytes();
            self.set(true, exits_when_empty);
            info!(exit_when_empty = exits_when_empty, "still draining; publishes are refused");
        }
        Ok(())
    }

    /// Begins the drain of `-drain-on-stop`, which takes `time_max` at most.
    pub(crate) fn begin_for_stop(&self, time_max: Duration) {
        self.set(true, false);
        info!(?time_max, "draining before shutdown; another signal stops the node at once");
    }

    /// The warning that the nodes which remain after a drain cannot hold all replicas.
    pub(crate) fn warning(&self) -> Option<String> {
        let TooFewNodes { factor, remaining } =
            self.registry.replication().too_few_nodes(self.registry.clock().moment())?;
        let effect = match self.registry.replication().safety() {
            Safety::Process => "with fewer nodes than -min-replicas, publishes are refused",
            Safety::Machine | Safety::Power => {
                "if that is less than -safety needs, publishes may be refused until this node has \
                 stopped or is forgotten, and are then acknowledged with fewer replicas"
            }
        };
        let nodes = if remaining == 1 { "node remains" } else { "nodes remain" };
        Some(format!("{remaining} {nodes} for a replication factor of {factor}; {effect}"))
    }

    fn set(&self, is_on: bool, exits_when_empty: bool) {
        if self.registry.is_draining() != is_on {
            self.is_complete.store(false, Ordering::Release);
        }
        self.registry.set_draining(is_on);
        self.exits_when_empty.store(exits_when_empty, Ordering::Release);
        self.changed.notify_one();
        if is_on {
            self.has_begun.notify_one();
        }
    }

    fn stage(&self, content: &str) {
        self.registry.data_path().small_files().stage(SmallFile::Drain, content, true);
    }

    /// Saves the state of the drain. It goes on without the write: a failing disk is a reason to
    /// drain.
    pub(crate) fn save(&self) {
        self.registry.data_path().small_files().flush(SmallFile::Drain);
    }
}

/// Checks each drain until it ends. Returns when the node is empty, if it was asked to exit then.
pub(crate) async fn watch(state: &Drain) {
    let registry = &state.registry;
    let mut drain = grapevine_executor::Drain::default();
    loop {
        if !registry.is_draining() {
            drain = grapevine_executor::Drain::default();
            state.changed.notified().await;
            continue;
        }
        // The check takes the lock of each topic, which may wait for its disk.
        let checking = Arc::clone(registry);
        let checked = task::blocking(move || (drain.check(checking.executor()), drain)).await;
        let is_complete;
        (is_complete, drain) = checked.unwrap_or_default();
        state.is_complete.store(is_complete, Ordering::Release);
        let exits = || state.is_complete() && state.exits_when_empty();
        if !exits() {
            tokio::time::sleep(DRAIN_PERIOD).await;
            continue;
        }
        tokio::time::sleep(EXIT_DELAY).await;
        if exits() {
            // The drain is complete, so the next start is a normal one.
            state.stage("");
            return state.save();
        }
    }
}
