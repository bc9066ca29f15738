//! Decisions of a consumer, without I/O. Time and randomness are arguments.

pub(crate) mod backoff;
pub(crate) mod nodes;
pub(crate) mod polls;
pub(crate) mod throttle;
