//! Access control: the permission that each route needs, and the guard that checks it.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use http::request::Parts;

/// The time that a client gets to show who it is, at a port that requires TLS or a secret.
pub const AUTH_TIME_MAX: Duration = Duration::from_secs(10);

/// The permission that a request needs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Need {
    /// None: probes, and the requests with which a browser logs in.
    Nothing,
    /// Find producers, as consumers do.
    Discovery,
    /// Publish to the topic of the query.
    Publish,
    /// Take and answer messages. The handler checks the topic and the channel.
    Consume,
    /// Read the statistics of topics and channels. Their clients need [`Read`](Self::Read).
    Stats,
    /// Read everything.
    Read,
    /// Change everything.
    Admin,
}

/// Checks requests before their handlers run.
pub trait Guard: std::fmt::Debug + Send + Sync {
    /// Returns the answer to a refused request, or `None` to let the request in.
    ///
    /// In both cases the guard adds what it knows of the sender to `parts`, at least an
    /// [`Identity`]. The [`Remote`](crate::Remote) is in there already.
    fn refusal(&self, need: Need, parts: &mut Parts) -> Option<Response>;
}

/// The name of a request's sender. A guard adds it to the extensions of the request.
///
/// `None`: the guard does not know the sender.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Identity(pub Option<Arc<str>>);
