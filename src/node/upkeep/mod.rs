//! Work that no request asks for: timers, checkpoints, disk space, health, policies.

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
pub(super) mod storekeeper;
pub(super) mod timekeeper;
