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

/// An [`Admin`] for each kind of caller, because answers for one may be forbidden to another.
#[derive(Default)]
pub(super) struct Callers {
    by_rights: Mutex<HashMap<Rights, (Instant, Arc<Admin>)>>,
}

/// Callers with equal rights get the same answers.
#[derive(Clone, Copy, Eq, Hash, PartialEq)]
struct Rights {
    secret: Option<Digest>,
    may_change: bool,
}

/// The [`Admin`] with the secret of the request's sender. Without `-http-auth` and `-admin-user`,
/// all requests have the same one.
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
        let secret = visitor.and_then(|visitor| visitor.secret.as_ref());
        let may_change = self.lets_change(parts);
        if secret.is_none() && may_change {
            return Arc::clone(self);
        }
        let rights = Rights { secret: secret.map(|it| Digest::of(it.as_bytes())), may_change };
        let now = Instant::now();
        let mut callers = self.callers.by_rights.lock();
        if !callers.contains_key(&rights) && callers.len() >= CALLERS_MAX {
            let oldest =
                callers.iter().min_by_key(|(_, (used, _))| *used).map(|(rights, _)| *rights);
            oldest.and_then(|oldest| callers.remove(&oldest));
        }
        let admin = || (now, Arc::new(self.with_rights(secret, may_change)));
        let (used, admin) = callers.entry(rights).or_insert_with(admin);
        *used = now;
        Arc::clone(admin)
    }

    fn with_rights(&self, secret: Option<&Secret>, may_change: bool) -> Self {
        let mut upstreams =
            secret.map_or_else(|| self.upstreams.clone(), |it| self.upstreams.with_secret(it));
        upstreams.hides_keys = !may_change;
        Self {
            options: Arc::clone(&self.options),
            upstreams,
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
