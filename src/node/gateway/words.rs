//! The words that a leg adds to its commands. Stock nsqds and older releases ignore them.

/// After `SUB topic channel`: the leg asks the node for its own messages alone.
pub(crate) const NODE_SCOPE: &[u8] = b"scope=node";

/// After `REQ id 0`: no client has seen the message, so its delivery was no attempt.
pub(crate) const UNSEEN: &[u8] = b"unseen";

/// After `NOP`: the client counts at another node, in `/stats` and the metrics.
pub(crate) const NOT_COUNTED: &[u8] = b"counted=false";

/// After `NOP`: the client counts at this node again.
pub(crate) const COUNTED: &[u8] = b"counted=true";
