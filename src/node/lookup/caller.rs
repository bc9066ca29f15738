//! Tells the lookups of client libraries from those of programs that only look.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use grapevine_http::Remote;
use grapevine_net::{CONSUMER_AGENT, ONLY_LOOKS_HEADER};
use http::header::{ACCEPT, USER_AGENT};
use http::request::Parts;

/// Who sends a lookup.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    /// Whether it is surely going to subscribe. curl and KEDA are not, and rely on the 404.
    pub(super) is_consumer: bool,
    /// Its address, if it may be a library that finds new nodes only by its polls.
    pub(super) polls_from: Option<Remote>,
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        if parts.headers.contains_key(ONLY_LOOKS_HEADER) {
            return Ok(Self::default());
        }
        let header = |name| parts.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or("");
        let agent = header(USER_AGENT);
        // go-nsq, pynsq and gnsq ask for NSQ's media type. nsqjs has only the user agent of its
        // HTTP library.
        let is_consumer =
            header(ACCEPT).starts_with("application/vnd.nsq") || agent.starts_with("node-fetch");
        // ansq, nsq-j and nsq-ruby share their user agents with many other programs.
        let may_be_consumer =
            agent.contains("aiohttp/") || agent.starts_with("Java") || agent.starts_with("Ruby");
        let polls = (is_consumer || may_be_consumer) && agent != CONSUMER_AGENT;
        let polls_from = parts.extensions.get().filter(|_| polls).cloned();
        Ok(Self { is_consumer, polls_from })
    }
}
