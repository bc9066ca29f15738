//! Drains a node: it refuses publishes while consumers and other nodes take its messages.
//!
//! A drain lasts until an operator ends it. On request, the node exits when it is empty. A drain
//! survives restarts: a supervisor that restarts a crashed node must not end it. The drain of
//! `-drain-on-stop` is not saved, because it belongs to one stop.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_executor::DRAIN_PERIOD;
use grapevine_net::task;
use grapevine_replication::TooFewNodes;
use grapevine_storage::{Lock, SmallFile};

use tokio::sync::Notify;
use tracing::{info, warn};

use crate::registry::Registry;

/// Why a publish is refused, after `E_PUB_FAILED PUB failed`.
pub(crate) const REFUSAL: &str = "draining: this node accepts no new messages";

/// How long a node that exits when it is empty says so first. Those who wait for it cannot tell an
/// exit from a crash.
const EXIT_DELAY: Duration = Duration::from_secs(1);

/// Content of the drain's file if the node exits when it is empty.
const EXIT_WHEN_EMPTY: &str = "exit-when-empty";

/// Content of the file otherwise. The end of the drain empties it.
const STAY: &str = "stay";

/// State of the drain.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    is_on: AtomicBool,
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
    /// Whether publishes are refused.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Returns after a drain has begun. It may have ended again.
    pub(crate) async fn begun(&self) {
        self.has_begun.notified().await;
    }

    /// Whether the node may be removed.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_on() && self.is_complete.load(Ordering::Acquire)
    }

    /// Whether the node ends when it is empty.
    pub(crate) fn exits_when_empty(&self) -> bool {
        self.exits_when_empty.load(Ordering::Acquire)
    }
}

impl Registry {
    /// Refuses publishes from now on, and tells the cluster. `None` keeps the current choice of
    /// whether the node exits when it is empty.
    pub(crate) fn begin_drain(&self, exits_when_empty: Option<bool>) {
        let changing = self.drain.changing.lock();
        let exits_when_empty = exits_when_empty.unwrap_or(self.drain.exits_when_empty());
        let content = if exits_when_empty { EXIT_WHEN_EMPTY } else { STAY };
        self.remember_drain(content);
        self.set_drain(true, exits_when_empty);
        drop(changing);
        info!(exit_when_empty = exits_when_empty, "draining; publishes are refused");
        if let Some(warning) = self.drain_warning() {
            warn!("after this drain, {warning}");
        }
    }

    /// Accepts publishes again.
    pub(crate) fn end_drain(&self) {
        let _changing = self.drain.changing.lock();
        self.remember_drain("");
        if self.drain.is_on() {
            self.set_drain(false, false);
            info!("no longer draining");
        }
    }

    /// Continues a drain that an earlier process began.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) fn resume_drain(&self) -> io::Result<()> {
        let content = self.data_path().small_files().read(SmallFile::Drain)?.unwrap_or_default();
        if !content.is_empty() {
            let exits_when_empty = content.trim_ascii() == EXIT_WHEN_EMPTY.as_bytes();
            self.set_drain(true, exits_when_empty);
            info!(exit_when_empty = exits_when_empty, "still draining; publishes are refused");
        }
        Ok(())
    }

    /// Begins the drain of `-drain-on-stop`, which takes `time_max` at most.
    pub(crate) fn begin_drain_of_stop(&self, time_max: Duration) {
        self.set_drain(true, false);
        info!(?time_max, "draining before shutdown; another signal stops the node at once");
    }

    /// The warning that the nodes which remain after a drain cannot hold all replicas.
    pub(crate) fn drain_warning(&self) -> Option<String> {
        let TooFewNodes { factor, remaining } =
            self.replication.too_few_nodes(self.clock.moment())?;
        let nodes = if remaining == 1 { "node remains" } else { "nodes remain" };
        Some(format!(
            "{remaining} {nodes} for a replication factor of {factor}; with fewer nodes than \
             -min-replicas, publishes are refused"
        ))
    }

    fn set_drain(&self, is_on: bool, exits_when_empty: bool) {
        // Publishes are refused for as long as chapters may be handed over.
        if self.drain.is_on.fetch_or(is_on, Ordering::AcqRel) != is_on {
            self.drain.is_complete.store(false, Ordering::Release);
        }
        if self.replication.is_active() {
            self.executor().set_draining(is_on);
        }
        self.drain.is_on.store(is_on, Ordering::Release);
        self.drain.exits_when_empty.store(exits_when_empty, Ordering::Release);
        self.cluster().handle().write(|own| own.set_draining(is_on));
        self.drain.changed.notify_one();
        if is_on {
            self.drain.has_begun.notify_one();
        }
    }

    /// Saves the state of the drain. It goes on without the write: a failing disk is a reason to
    /// drain.
    fn remember_drain(&self, content: &str) {
        let files = self.data_path().small_files();
        let is_known = content.is_empty() && matches!(files.read(SmallFile::Drain), Ok(None));
        if !is_known {
            files.save(SmallFile::Drain, content, true);
        }
    }
}

/// Checks each drain until it ends. Returns when the node is empty, if it was asked to exit then.
pub(crate) async fn watch(registry: Arc<Registry>) {
    let state = &registry.drain;
    let mut drain = grapevine_executor::Drain::default();
    loop {
        if !state.is_on() {
            drain = grapevine_executor::Drain::default();
            state.changed.notified().await;
            continue;
        }
        // The check takes the lock of each topic, which may wait for its disk.
        let checking = Arc::clone(&registry);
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
            return registry.remember_drain("");
        }
    }
}
