//! Work that no request asks for: timers, checkpoints, disk space, health, policies.

pub(super) mod active;
pub(super) mod alone;
pub(super) mod checkpointer;
pub(super) mod clock_steps;
pub(super) mod dead_letters;
pub(super) mod disk_space;
pub(super) mod drain;
mod exchange;
pub(super) mod handles;
pub(super) mod health;
pub(super) mod neighbours;
pub(super) mod policies;
pub(super) mod statsd;
pub(super) mod timer_task;

use std::time::Duration;

use grapevine_net::task;
use tokio::time::MissedTickBehavior;

/// Runs `look`, which may wait for the disk, each second until it panics.
pub(super) async fn each_second(mut look: impl FnMut() + Send + 'static) {
    let mut looks = tokio::time::interval(Duration::from_secs(1));
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        let Ok(((), again)) = task::blocking(move || (look(), look)).await else { return };
        look = again;
    }
}
