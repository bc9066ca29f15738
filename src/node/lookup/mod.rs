//! Tells clients where topics are: nsqlookupd's two APIs.

pub(crate) mod api;
mod caller;
pub(crate) mod notes;
pub(super) mod tcp;
pub(crate) mod unknown_topics;
pub(crate) mod unreachable;
pub(super) mod watch;

use std::sync::Arc;
use std::time::Duration;

use grapevine_auth::http_auth::HttpAuth;

use self::notes::NoteSender;
use self::unknown_topics::UnknownTopics;
use self::unreachable::Unreachable;
use crate::cluster_link::ClusterLink;
use crate::handles::Handles;
use crate::startup::Startup;

/// Answers lookups and accepts registrations.
#[derive(Clone)]
pub(crate) struct LookupServer {
    pub(crate) cluster: ClusterLink,
    pub(crate) unreachable: Arc<Unreachable>,
    pub(crate) unknown_topics: Arc<UnknownTopics>,
    pub(crate) notes: Arc<NoteSender>,
    pub(crate) handles: Arc<Handles>,
    /// Lookups wait until the start is over.
    pub(crate) startup: Arc<Startup>,
    /// How long the server is not ready while no other node answers.
    pub(crate) init_grace: Duration,
    /// Checks HTTP requests; `None`: all requests are allowed.
    pub(crate) http_auth: Option<Arc<HttpAuth>>,
    /// The server's address, as producers are told.
    pub(crate) broadcast_address: String,
    pub(crate) hostname: String,
    /// The HTTP port, as producers are told; 0 without one.
    pub(crate) http_port: u16,
}

/// What a member of a cluster adds to nsqlookupd's answers of `/lookup`.
#[derive(Clone)]
pub(crate) struct Additions {
    unreachable: Arc<Unreachable>,
    unknown_topics: Arc<UnknownTopics>,
    notes: Arc<NoteSender>,
}

impl LookupServer {
    pub(crate) fn additions(&self) -> Additions {
        Additions {
            unreachable: Arc::clone(&self.unreachable),
            unknown_topics: Arc::clone(&self.unknown_topics),
            notes: Arc::clone(&self.notes),
        }
    }
}
