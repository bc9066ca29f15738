//! How long to wait for each server, so that one that hangs delays only the first request.
//!
//! A server that misses its time is overdue. Requests leave it out, and a probe in the background
//! finds out when it answers again. The probe also measures it, so a distant server gets more time
//! and is not mistaken for one that hangs.
//!
//! The request that missed its time stays open, so that late messages are requeued.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::ANSWER_TIME_MAX;

/// Most servers that are remembered. Each overdue one has a probe with a socket.
const SERVERS_MAX: usize = 256;

/// How long a server is probed. It may have left the cluster by then; if not, the next request
/// finds it overdue again.
const PROBING_MAX: Duration = Duration::from_secs(60);

/// How a server has answered lately.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Pace {
    Quick,
    /// It needs this timeout, which is more than the usual one.
    Slow(Duration),
    Overdue,
}

/// The pace of the servers that are not quick. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct AnswerTimes {
    usual_timeout: Duration,
    paces: Arc<Mutex<HashMap<String, Pace>>>,
}

impl AnswerTimes {
    pub(crate) fn new(usual_timeout: Duration) -> Self {
        Self { usual_timeout, paces: Arc::default() }
    }

    pub(crate) fn pace(&self, server: &str) -> Pace {
        self.paces.lock().get(server).copied().unwrap_or(Pace::Quick)
    }

    /// How long to wait for a server; `None` if it is overdue.
    pub(crate) fn time_limit(&self, server: &str) -> Option<Duration> {
        match self.pace(server) {
            Pace::Quick => Some(self.usual_timeout),
            Pace::Slow(time_limit) => Some(time_limit),
            Pace::Overdue => None,
        }
    }

    /// Notes an answer that has come in time.
    pub(crate) fn answered(&self, server: &str, took: Duration) {
        self.replace(server, self.pace_of(took));
    }

    /// Notes that a server has missed its time, and probes it. `probe` sends a request that may be
    /// repeated without harm, and returns whether there was an answer.
    pub(crate) fn missed<F>(&self, server: &str, probe: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = bool> + Send,
    {
        if !self.replace(server, Pace::Overdue) {
            return;
        }
        let times = self.clone();
        let server = server.to_owned();
        task::spawn(async move {
            let pace = timeout(PROBING_MAX, times.measure(probe)).await.unwrap_or(Pace::Quick);
            match pace {
                Pace::Slow(_) => times.paces.lock().insert(server, pace),
                Pace::Quick | Pace::Overdue => times.paces.lock().remove(&server),
            };
        });
    }

    /// Probes until the server answers, or fails so quickly that it delays nobody.
    async fn measure<F: Future<Output = bool>>(&self, probe: impl Fn() -> F) -> Pace {
        let mut has_answered = false;
        loop {
            let began = Instant::now();
            let is_answered = timeout(ANSWER_TIME_MAX, probe()).await.unwrap_or(false);
            let pace = self.pace_of(began.elapsed());
            // The first answer includes the time for which the server has hung.
            if pace == Pace::Quick || is_answered && has_answered {
                return pace;
            }
            has_answered = is_answered;
        }
    }

    fn pace_of(&self, took: Duration) -> Pace {
        let needed = (took * 2).min(ANSWER_TIME_MAX);
        if needed > self.usual_timeout { Pace::Slow(needed) } else { Pace::Quick }
    }

    /// Returns `false` if the pace was not noted. Only its probe changes an overdue server.
    fn replace(&self, server: &str, pace: Pace) -> bool {
        let mut paces = self.paces.lock();
        if paces.get(server) == Some(&Pace::Overdue) {
            return false;
        }
        paces.remove(server);
        if pace == Pace::Quick {
            return true;
        }
        if paces.len() >= SERVERS_MAX {
            paces.retain(|_, pace| *pace == Pace::Overdue);
        }
        let has_space = paces.len() < SERVERS_MAX;
        if has_space {
            paces.insert(server.to_owned(), pace);
        }
        has_space
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::watch;
    use tokio::time::sleep;

    use super::*;

    const USUAL_TIMEOUT: Duration = Duration::from_millis(20);

    async fn timeout_after_probing(times: &AnswerTimes) -> Duration {
        let probed = async {
            loop {
                match times.time_limit("a") {
                    Some(time_limit) => return time_limit,
                    None => sleep(Duration::from_millis(1)).await,
                }
            }
        };
        timeout(Duration::from_secs(20), probed).await.expect("the probe ends")
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_is_left_out_until_its_probe_is_answered() {
        let times = AnswerTimes::new(Duration::from_secs(4));
        let (thaw, is_thawed) = watch::channel(false);
        times.missed("a", move || {
            let mut is_thawed = is_thawed.clone();
            async move { is_thawed.wait_for(|it| *it).await.is_ok() }
        });
        times.answered("a", Duration::ZERO);
        assert_eq!((times.pace("a"), times.pace("b")), (Pace::Overdue, Pace::Quick));
        thaw.send_replace(true);
        assert_eq!(timeout_after_probing(&times).await, Duration::from_secs(4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_server_gets_the_time_that_it_needs() {
        let times = AnswerTimes::new(USUAL_TIMEOUT);
        times.missed("a", || async {
            sleep(USUAL_TIMEOUT * 2).await;
            true
        });
        assert!(timeout_after_probing(&times).await >= USUAL_TIMEOUT * 4);
        times.answered("a", Duration::ZERO);
        assert_eq!(times.pace("a"), Pace::Quick);
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_probes_is_limited() {
        let times = AnswerTimes::new(USUAL_TIMEOUT);
        for number in 0..2 * SERVERS_MAX {
            times.missed(&number.to_string(), pending);
        }
        assert_eq!(times.paces.lock().len(), SERVERS_MAX);
    }
}
