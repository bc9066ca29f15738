//! The words that a leg adds to its commands. Stock nsqds and older releases ignore them.

/// After `SUB topic channel`: the leg asks the node for its own messages alone.
pub(crate) const NODE_SCOPE: &[u8] = b"scope=node";

/// After `REQ id 0`: no client has seen the message, so its delivery was no attempt.
pub(crate) const UNSEEN: &[u8] = b"unseen";

/// After `NOP`: the client counts at another node, in `/stats` and the metrics.
pub(crate) const NOT_COUNTED: &[u8] = b"counted=false";

/// After `NOP`: the client counts at this node again.
pub(crate) const COUNTED: &[u8] = b"counted=true";

/// After `NOP`: the client may have messages of other nodes too. The leg understands [`ISOLATE`].
pub(crate) const SHARED: &[u8] = b"shared=true";

/// After `NOP`: the client is gone, and it had only one message.
pub(crate) const NOT_SHARED: &[u8] = b"shared=false";

/// A response to such a leg: its client must have one message at a time, from all nodes together.
pub(crate) const ISOLATE: &[u8] = b"_isolate_";

/// The response that ends [`ISOLATE`].
pub(crate) const END_ISOLATION: &[u8] = b"_end_isolation_";
