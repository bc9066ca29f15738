//! Log lines of requests, in nsqd's format: `200 POST /topic/empty?topic=t (1.2.3.4:5) 9µs`.
//!
//! As in nsqd, every request except publishes has a line at level INFO. The line ends with the
//! sender's name, if it is known.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use http::request::Parts;
use http::{HeaderName, Method, Request, StatusCode, Uri};
use tracing::{debug, info};

use crate::access::Identity;
use crate::routes::{Logged, Remote, Verdict};

/// The header in which a proxy with a login names the user.
const FORWARDED_USER: HeaderName = HeaderName::from_static("x-forwarded-user");

/// The data of a request that its log line needs, kept until the answer.
pub(crate) struct Line {
    started: Instant,
    logged: Logged,
    /// `None`: the request is not logged.
    request: Option<(Method, Uri)>,
    /// The sender's name.
    user: Option<Arc<str>>,
}

impl Line {
    pub(crate) fn of(verdict: &Verdict<'_>, is_refused: bool, request: &Request<Body>) -> Self {
        let logged = match verdict {
            Verdict::Found(route) => route.logged,
            Verdict::WrongMethod(_) | Verdict::NotFound if !is_refused => Logged::Always,
            Verdict::WrongMethod(_)
            | Verdict::NotFound
            | Verdict::Redirect(_)
            | Verdict::Options(_) => Logged::Never,
        };
        let is_logged = match logged {
            Logged::Never => false,
            Logged::Quietly => tracing::enabled!(tracing::Level::DEBUG),
            Logged::Always | Logged::IfRefused => tracing::enabled!(tracing::Level::INFO),
        };
        let request = is_logged.then(|| (request.method().clone(), request.uri().clone()));
        Self { started: Instant::now(), logged, request, user: None }
    }

    /// Sets the sender's name: the guard's `Identity`, or else the name from a proxy.
    pub(crate) fn sent_by(&mut self, parts: &Parts) {
        if self.request.is_none() {
            return;
        }
        let named = || {
            let name = parts.headers.get(FORWARDED_USER)?;
            Some(String::from_utf8_lossy(name.as_bytes()).into())
        };
        self.user = match parts.extensions.get::<Identity>() {
            Some(identity) => identity.0.clone(),
            None => named(),
        };
    }

    /// Writes the line when the request is answered.
    pub(crate) fn write(self, status: StatusCode, remote: &Remote) {
        let Some((method, uri)) = self.request else { return };
        let code = status.as_u16();
        let took = self.started.elapsed();
        let from = &*remote.0;
        let is_refused = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status);
        let user = self.user.as_deref();
        match self.logged == Logged::Always || (self.logged == Logged::IfRefused && is_refused) {
            true => info!(user, "{code} {method} {uri} ({from}) {took:?}"),
            false => debug!(user, "{code} {method} {uri} ({from}) {took:?}"),
        }
    }
}
