//! Asks other servers with the caller's secret, so that each applies its own auth file.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use grapevine_auth::http_auth::Visitor;
use grapevine_auth::{Digest, Secret};
use grapevine_net::Credentials;
use http::request::Parts;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Admin;
use super::upstreams::Upstreams;

/// Maximum number of callers. Beyond it, the least recently used one is removed.
const CALLERS_MAX: usize = 100;

/// An [`Admin`] for each secret, because answers for one caller may be forbidden to another.
#[derive(Default)]
pub(super) struct Callers {
    by_secret: Mutex<HashMap<Digest, (Instant, Arc<Admin>)>>,
}

/// The [`Admin`] with the secret of the request's sender. Without `-http-auth`, all requests have
/// the same one.
pub(super) struct OnBehalf(pub(super) Arc<Admin>);

impl FromRequestParts<Arc<Admin>> for OnBehalf {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, admin: &Arc<Admin>) -> Result<Self, Infallible> {
        Ok(Self(admin.on_behalf_of(parts)))
    }
}

impl Admin {
    /// The admin for the sender of the request with this head.
    pub(super) fn on_behalf_of(self: &Arc<Self>, parts: &Parts) -> Arc<Self> {
        let visitor = parts.extensions.get::<Visitor>();
        let Some(secret) = visitor.and_then(|visitor| visitor.secret.as_ref()) else {
            return Arc::clone(self);
        };
        let digest = Digest::of(secret.as_bytes());
        let now = Instant::now();
        let mut callers = self.callers.by_secret.lock();
        if !callers.contains_key(&digest) && callers.len() >= CALLERS_MAX {
            let oldest =
                callers.iter().min_by_key(|(_, (used, _))| *used).map(|(digest, _)| *digest);
            oldest.and_then(|oldest| callers.remove(&oldest));
        }
        let admin = || (now, Arc::new(self.with_secret(secret)));
        let (used, admin) = callers.entry(digest).or_insert_with(admin);
        *used = now;
        Arc::clone(admin)
    }

    fn with_secret(&self, secret: &Secret) -> Self {
        Self {
            options: Arc::clone(&self.options),
            upstreams: self.upstreams.with_secret(secret),
            notifier: Arc::clone(&self.notifier),
            graphite: self.graphite.clone(),
            polls: self.polls.of_another(),
            viewers: self.viewers.clone(),
            callers: Callers::default(),
        }
    }
}

impl Upstreams {
    /// The same servers, with this secret for the members that ask for one.
    fn with_secret(&self, secret: &Secret) -> Self {
        let credentials = Credentials::new(secret.as_bytes());
        let mut upstreams = self.clone();
        upstreams.servers = upstreams.servers.with_credentials(credentials);
        upstreams
    }
}
