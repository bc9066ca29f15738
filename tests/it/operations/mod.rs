//! Running a node: its flags, its stop, its health and its metrics.

mod flags;
mod mistakes;
mod serving;
mod statsd;
mod stops;
mod systemd;
pub(crate) mod troubles;
