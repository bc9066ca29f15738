//! Keys and ids of simulated messages, for the policy `order`.

use std::time::Duration;

use grapevine_broker::{Gauge, Now};

use super::process::Process;

/// The window of `once`. Ids both survive restarts and expire within a run.
pub(crate) const WINDOW: Duration = Duration::from_secs(12);

/// Messages behind busy keys at which a channel reads no further. Short runs reach it.
pub(crate) const BEHIND_MAX: u64 = 6;

/// Share of messages that repeat the id of an earlier one.
pub(crate) const REPEAT_SHARE: f64 = 0.25;

/// The key of a message. The first one is as common as the five others together.
pub(crate) const fn key_of(number: u64) -> u32 {
    let mixed = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) % 10;
    2 + mixed.saturating_sub(4) as u32
}

impl Process {
    /// The gauges of a topic and its channels.
    pub(crate) fn gauges(&self, topic: u32, now: Now) -> Vec<Gauge> {
        self.topics.get(&topic).map(|hosted| hosted.stored.lock().gauges(now)).unwrap_or_default()
    }
}
