//! Forwards publishes and new channels to the home of their topic.
//!
//! ```text
//! client's node                                               the home
//! publish -> Attempts (Forward decides) -> Links ~~ stream ~~> receive -> store, sync, replicas
//!         <- Outcome <------------------------ Reply <~~~~~~~~
//! ```
//! A node opens a stream to each node that it forwards to. It is not the stream of replication,
//! which waits for disks. Requests of all topics share it, and are answered in any order.
//!
//! Both ends send a sign of life each second, so a silent stream gets no new batches after 3 s, and
//! ends after 10 s. At most 4 MiB of a topic are under way.
//!
//! The home stores the batches of a request in order, up to the first refusal. After syncs and
//! replicas it answers how many were stored, which were repeats, and its error. It never holds a
//! batch that it cannot store yet: it refuses, and the sender tries again. So only the client's
//! node has a deadline, and a batch whose answer is lost is the only unclear case. No error of the
//! home counts as `PublishFailure::Unavailable`, so no relay tries a further node.
//!
//! | file | holds |
//! |---|---|
//! | `publish`, `channel` | the two kinds of requests, at both of their ends |
//! | `attempts` | waiting for a home, and trying again |
//! | `links` | the streams that this node opens |
//! | `receive` | the streams that other nodes open |
//! | `budgets` | the limit of bytes under way for each topic |
//! | `request`, `batches`, `outcome` | what is sent |
//! | `messages` | messages of any length over the frames of a stream |

mod attempts;
mod batches;
mod budgets;
mod channel;
mod links;
mod messages;
mod outcome;
mod publish;
mod receive;
mod request;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::warn;

use self::budgets::Budgets;
use self::links::Links;
use crate::registry::Registry;

pub(crate) use self::channel::{ChannelError, ChannelStart, Created, create_channel};
pub(crate) use self::outcome::Outcome;
pub(crate) use self::publish::publish;
pub(crate) use self::receive::run;

/// Most bytes of one topic that a node has under way to homes. A larger request goes alone.
const TOPIC_BYTES_MAX: u32 = 4 << 20;

/// What the forwarded requests of a node share.
pub(crate) struct Forwarder {
    registry: Arc<Registry>,
    links: Links,
    budgets: Budgets,
    must_warn_of_clear_text: AtomicBool,
}

impl Forwarder {
    pub(crate) fn new(registry: &Arc<Registry>) -> Self {
        Self {
            registry: Arc::clone(registry),
            links: Links::default(),
            budgets: Budgets::new(TOPIC_BYTES_MAX),
            must_warn_of_clear_text: AtomicBool::new(false),
        }
    }

    /// Notes that clients use TLS or secrets, while the streams between nodes are not encrypted.
    /// The first stream then logs a warning.
    pub(crate) fn warn_of_clear_text(&self) {
        self.must_warn_of_clear_text.store(true, Ordering::Relaxed);
    }

    /// Notes that a stream to a home is opened, for publishes or for a consumer.
    pub(crate) fn note_use(&self) {
        if self.must_warn_of_clear_text.swap(false, Ordering::Relaxed) {
            warn!(
                "messages travel to and from the home of their topic unencrypted, although \
                clients use TLS or secrets; set -gossip-key-file"
            );
        }
    }
}
