//! Publishes over HTTP, on connections that are kept alive.

use std::time::Duration;

use bytes::Bytes;
use grapevine_net::{HttpPool, Limits, TLS_HEADER, authorization};
use grapevine_protocol::TopicName;
use http::header::{AUTHORIZATION, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use serde::Deserialize;

use super::flags::BenchFlags;
use super::load::Tally;
use super::{Broken, Target};

/// An answer to a publish is `OK` or a short refusal.
const LIMITS: Limits = Limits {
    connect_timeout: Duration::from_secs(5),
    request_timeout: Duration::from_secs(30),
    body_bytes_max: 64 << 10,
};

/// What a server says when it refuses a request.
#[derive(Default, Deserialize)]
struct Refusal {
    message: Option<String>,
    /// Set if the server has `-tls-required`.
    https_port: Option<u16>,
}

impl Refusal {
    fn of(answer: &Response<Bytes>) -> Self {
        serde_json::from_slice(answer.body()).unwrap_or_default()
    }
}

/// Sends the same `POST /pub` again and again. The client of the other requests cannot do that,
/// because it opens a new connection for each POST.
#[derive(Debug)]
pub(super) struct Publisher {
    address: String,
    connections: HttpPool,
    request: Request<Bytes>,
}

impl Publisher {
    /// Publishes a first message. Requests without a body first show whether the server wants TLS
    /// or the secret, so that no measured request is sent twice.
    pub(super) async fn open(
        flags: &BenchFlags,
        target: &Target,
        topic: &TopicName,
        body: Bytes,
    ) -> Result<Self, Broken> {
        let count = usize::try_from(flags.http_connections).unwrap_or(usize::MAX);
        let uri = |url: String| url.parse::<Uri>().map_err(|error| target.unfit(error.to_string()));
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = uri(format!("http://{}/ping", target.address))?;
        let need = if flags.client.prefers_tls() { "required" } else { "optional" };
        request.headers_mut().insert(TLS_HEADER, HeaderValue::from_static(need));
        let connections = HttpPool::new(LIMITS, None, count);
        let mut publisher = Self { address: target.address.clone(), connections, request };

        let mut origin = format!("http://{}", target.address);
        if let Some(port) = Refusal::of(&publisher.send().await?).https_port {
            origin =
                format!("https://{}:{port}", publisher.request.uri().host().unwrap_or_default());
            let tls = flags.client.tls_config().map_err(|why| target.unfit(why))?;
            publisher.connections = HttpPool::new(LIMITS, Some(tls), count);
        } else if target.options.tls.authorities.is_some() {
            return Err(target.unfit("the server offers no TLS over HTTP, which a CA file needs"));
        }
        publisher.request = Request::new(Bytes::new());
        *publisher.request.method_mut() = Method::POST;
        *publisher.request.uri_mut() = uri(format!("{origin}/pub?topic={topic}"))?;

        let answer = publisher.send().await?;
        if answer.status() == StatusCode::UNAUTHORIZED
            && let Some(secret) = flags.client.secret()
            && let Ok(secret) = HeaderValue::try_from(authorization(secret.as_bytes()))
        {
            publisher.request.headers_mut().insert(AUTHORIZATION, secret);
        }
        *publisher.request.body_mut() = body;
        publisher.check(&publisher.send().await?)?;
        Ok(publisher)
    }

    /// Publishes one message at a time until the load is over. Each caller keeps one connection
    /// busy.
    pub(super) async fn publish(&self, tally: &Tally) -> Result<(), Broken> {
        while !tally.is_over() {
            self.check(&self.send().await?)?;
            tally.add(1);
        }
        Ok(())
    }

    async fn send(&self) -> Result<Response<Bytes>, Broken> {
        let answer = self.connections.fetch(self.request.clone()).await;
        answer.map_err(|error| self.failure(&error.to_string()))
    }

    fn check(&self, answer: &Response<Bytes>) -> Result<(), Broken> {
        if answer.status() == StatusCode::OK {
            return Ok(());
        }
        let status = || format!("HTTP status {}", answer.status().as_u16());
        Err(self.failure(&Refusal::of(answer).message.unwrap_or_else(status)))
    }

    fn failure(&self, reason: &str) -> Broken {
        Broken::Unfit { address: self.address.clone(), what: format!("POST /pub: {reason}") }
    }
}
