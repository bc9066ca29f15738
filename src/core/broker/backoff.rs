//! The policy `backoff`: how long a message waits after each failure.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// The least delays after the first failure, the second, and so on. The last one repeats.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Backoff {
    millis: [u32; Self::DELAYS_MAX],
    len: u8,
}

impl Backoff {
    /// The maximum number of delays.
    pub const DELAYS_MAX: usize = 32;

    /// The longest delay: 30 days.
    pub const DELAY_MAX: Duration = Duration::from_secs(30 * 86_400);

    /// The delays after a lost worker, in a channel whose policy says nothing about failures.
    ///
    /// go-nsq, pynsq and gnsq finish a sixth delivery without running it. With these delays that
    /// comes after five timeouts, as with nsqd. Two deployments in a row cost no delay.
    pub(crate) fn after_lost_worker(msg_timeout: Duration) -> Self {
        // A long timeout is meant for long jobs, and five minutes are enough for a rollback.
        let timeout = msg_timeout.min(Duration::from_secs(60));
        Self::new(&[Duration::ZERO, Duration::ZERO, timeout, 2 * timeout])
            .expect("these delays are few and short")
    }

    /// Returns `None` if there is no delay, or if the delays are too many or too long.
    pub fn new(delays: &[Duration]) -> Option<Self> {
        if delays.is_empty() || delays.iter().any(|delay| *delay > Self::DELAY_MAX) {
            return None;
        }
        let mut millis = [0; Self::DELAYS_MAX];
        for (index, delay) in delays.iter().enumerate() {
            *millis.get_mut(index)? = delay.as_nanos().div_ceil(1_000_000) as u32;
        }
        Some(Self { millis, len: delays.len() as u8 })
    }

    /// The delays, in order.
    pub fn delays(&self) -> impl Iterator<Item = Duration> {
        (1..=self.len).map(|failures| self.least_delay(failures.into()))
    }

    /// The least delay of a message that has failed so many times.
    pub fn least_delay(&self, failures: u16) -> Duration {
        let step = usize::from(failures).clamp(1, self.len.into());
        Duration::from_millis(self.millis[step - 1].into())
    }

    /// The same and up to a tenth more, so that messages that fail together do not return together.
    pub(crate) fn delay(&self, id: u64, failures: u16) -> Duration {
        let least = self.least_delay(failures);
        let mut rng = SmallRng::seed_from_u64(id.rotate_left(16) ^ u64::from(failures));
        least + least * rng.random_range(0..=1_000) / 10_000
    }

    /// Whether a message waits less than with `other` after any number of failures.
    pub(crate) fn is_ever_shorter_than(&self, other: &Self) -> bool {
        (1..=Self::DELAYS_MAX as u16)
            .any(|count| self.least_delay(count) < other.least_delay(count))
    }
}
