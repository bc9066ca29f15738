//! What is wrong with the node, for the log, `/ping`, `/stats`, `/health` and the metrics.

pub(crate) mod alone;
