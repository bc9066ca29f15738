//! Starts tasks, all of one type, and lets those that repeat wake together.
//!
//! tokio compiles its machinery anew for each type of future or closure that it is given. Behind a
//! box all have the same type. That costs an allocation or two for each task.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::Instant;

/// The time between two moments at which [`pause`] may end.
const BEAT: Duration = Duration::from_millis(250);

/// By how much a pause may be too short. That allows for the work of a task between two pauses.
const EARLY_MAX: Duration = Duration::from_millis(25);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

type Outcome = Box<dyn Any + Send>;

/// As `tokio::spawn`.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(future))
}

/// As `tokio::task::spawn_blocking`: `work` starts at once, and goes on if the future is dropped.
///
/// # Errors
///
/// `work` has panicked, or the runtime ends.
pub fn blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F> {
    let running = spawn_work(Box::new(|| Box::new(work())));
    async { running.await.map(unpack) }
}

/// Sleeps for about `period`, until one of four moments in each second that all tasks share. Waking
/// the process costs more than most periodic checks, so this halves the CPU time of an idle node.
pub async fn pause(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let origin = *ORIGIN;
    let now = Instant::now();
    tokio::time::sleep_until(now + pause_length(now.saturating_duration_since(origin), period))
        .await;
}

fn pause_length(since_origin: Duration, period: Duration) -> Duration {
    let least = period.saturating_sub(EARLY_MAX);
    let past_beat = (since_origin + least).as_nanos() % BEAT.as_nanos();
    least + BEAT - Duration::from_nanos(past_beat as u64)
}

/// As tokio's `JoinSet`: tasks that end when this is dropped.
#[derive(Debug)]
pub struct Tasks<T> {
    set: JoinSet<Outcome>,
    outcome: PhantomData<fn() -> T>,
}

impl<T> Default for Tasks<T> {
    fn default() -> Self {
        Self { set: JoinSet::new(), outcome: PhantomData }
    }
}

impl<T: Send + 'static> Tasks<T> {
    /// Starts a task.
    pub fn spawn(&mut self, future: impl Future<Output = T> + Send + 'static) {
        // Boxed first, or the block below would have space for it twice.
        let future: Boxed<T> = Box::pin(future);
        spawn_in(&mut self.set, Box::pin(async { Box::new(future.await) as Outcome }));
    }

    /// Waits for the next task that ends. `None`: there is none. Cancelling this loses no outcome.
    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        Some(self.set.join_next().await?.map(unpack))
    }

    /// The outcome of a task that has ended already.
    pub fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        Some(self.set.try_join_next()?.map(unpack))
    }

    /// Waits for all tasks. Panics if one does.
    pub async fn join_all(self) -> Vec<T> {
        self.set.join_all().await.into_iter().map(unpack).collect()
    }

    /// Ends all tasks, and waits for that.
    pub async fn shutdown(&mut self) {
        self.set.shutdown().await;
    }

    /// Lets all tasks go on by themselves.
    pub fn detach_all(&mut self) {
        self.set.detach_all();
    }

    /// Number of tasks that were not joined.
    pub fn len(&self) -> usize {
        self.set.len()
    }

    /// Whether all tasks were joined.
    pub fn is_empty(&self) -> bool {
        self.set.is_empty()
    }
}

fn unpack<T: 'static>(outcome: Outcome) -> T {
    *outcome.downcast().expect("the signatures here fix the type")
}

fn spawn_in(set: &mut JoinSet<Outcome>, future: Boxed<Outcome>) {
    set.spawn(future);
}

fn spawn_boxed(future: Boxed<()>) -> JoinHandle<()> {
    tokio::spawn(future)
}

fn spawn_work(work: Box<dyn FnOnce() -> Outcome + Send>) -> JoinHandle<Outcome> {
    tokio::task::spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_at_a_shared_moment_and_keeps_the_period_of_a_quick_task() {
        let ms = Duration::from_millis;
        for (now, period, end) in [(1_003, 1_000, 2_000), (1_003, 250, 1_250), (1_100, 250, 1_500)]
        {
            assert_eq!(ms(now) + pause_length(ms(now), ms(period)), ms(end));
        }
    }
}
