//! Work that no request asks for: timers, checkpoints, disk space, health, policies, pauses.

pub(super) mod active;
pub(super) mod alone;
pub(super) mod checkpointer;
pub(super) mod clock_steps;
pub(super) mod crashes;
pub(super) mod dead_letters;
pub(super) mod disk_space;
pub(super) mod drain;
mod exchange;
pub(super) mod export;
pub(super) mod goodbye;
pub(super) mod handles;
pub(super) mod health;
pub(super) mod neighbours;
pub(super) mod pauses;
pub(super) mod policies;
pub(super) mod statsd;
pub(super) mod stops;
pub(super) mod timer_task;

use std::time::Duration;

use grapevine_net::task;
use tokio::time::MissedTickBehavior;

/// Runs `check`, which may wait for the disk, each second until it panics.
pub(super) async fn each_second(mut check: impl FnMut() + Send + 'static) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Ok(((), again)) = task::blocking(move || (check(), check)).await else { return };
        check = again;
    }
}
