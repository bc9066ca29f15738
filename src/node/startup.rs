//! Progress of a node's start, for probes and early requests.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use grapevine_http::Gate;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum time that a request waits for the end of the start before it is refused. A usual start
/// is over by then, and a client that waits longer may give up.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// Paths that are answered during the start.
const ALWAYS: [&str; 8] = [
    "/ping",
    "/info",
    "/ready",
    "/health/live",
    "/health/ready",
    "/health/serving",
    "/health/report",
    "/metrics",
];
/// Prefix of further such paths.
const CONFIG: &str = "/config/";

/// Progress of a start.
#[derive(Debug, Default)]
pub struct Startup {
    /// What the progress counts, such as "topics loaded".
    work: Mutex<&'static str>,
    done: AtomicU64,
    total: AtomicU64,
    is_cancelled: AtomicBool,
    is_over: watch::Sender<bool>,
}

impl Startup {
    /// Begins to count up to `total`.
    pub(crate) fn begin(&self, work: &'static str, total: u64) {
        *self.work.lock() = work;
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    /// Adds to the progress.
    pub(crate) fn advance(&self, by: u64) {
        self.done.fetch_add(by, Ordering::Relaxed);
    }

    /// Asks the work to end as soon as possible.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Whether the work should end.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Ends the start: all topics are loaded.
    pub(crate) fn finish(&self) {
        self.is_over.send_replace(true);
    }

    /// Whether all topics are loaded.
    pub(crate) fn is_over(&self) -> bool {
        *self.is_over.borrow()
    }

    /// Waits until all topics are loaded, at most `max`. Returns whether they are.
    pub(crate) async fn wait(&self, max: Duration) -> bool {
        if self.is_over() {
            return true;
        }
        let mut is_over = self.is_over.subscribe();
        tokio::time::timeout(max, is_over.wait_for(|is_over| *is_over)).await.is_ok()
    }

    /// The progress for an operator.
    pub(crate) fn sentence(&self) -> String {
        match self.text().split_once(": ") {
            Some((_, progress)) => format!("The node is starting, with {progress}."),
            None => "The node is starting.".to_owned(),
        }
    }

    /// Describes the progress.
    pub(crate) fn text(&self) -> String {
        let done = self.done.load(Ordering::Relaxed);
        let total = self.total.load(Ordering::Relaxed);
        match *self.work.lock() {
            "" => "STARTING".to_owned(),
            work => format!("STARTING: {done} of {total} {work}"),
        }
    }
}

impl Gate for Startup {
    fn admits(&self, path: &str) -> bool {
        self.is_over() || ALWAYS.contains(&path) || path.starts_with(CONFIG)
    }

    fn opened(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async {
            match self.wait(HOLD_MAX).await {
                true => Ok(()),
                false => Err(self.text()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_waits_while_the_node_starts_and_a_probe_does_not() {
        let startup = Startup::default();
        startup.begin("topics loaded", 7);
        startup.advance(3);
        assert_eq!(startup.text(), "STARTING: 3 of 7 topics loaded");
        assert!(startup.admits("/ping") && startup.admits("/config/log_level"));
        assert!(!startup.admits("/stats"));
        let waited = tokio::time::timeout(Duration::from_millis(1), startup.opened()).await;
        assert!(waited.is_err(), "{waited:?}");
        let (opened, ()) = tokio::join!(startup.opened(), async { startup.finish() });
        assert_eq!(opened, Ok(()));
        assert!(startup.admits("/stats"));
    }
}
