//! Sends each change and its user to `-notification-http-endpoint`.

use std::sync::Arc;

use bytes::Bytes;
use grapevine_net::{HttpPool, Limits, task, tls};
use grapevine_protocol::go_json;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use rustls::ClientConfig;
use serde::Serialize;
use tokio::sync::mpsc;
use tracing::warn;

use super::caller::Caller;
use super::changes::Change;

/// Maximum number of waiting notifications. Further ones are dropped, with a warning.
const WAITING_MAX: usize = 1_000;

/// How much of an answer is read, so that its connection can be used again.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The body of a notification.
#[derive(Debug, Serialize)]
struct Notification<'a> {
    action: &'a str,
    topic: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    timestamp: i64,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    remote_ip: &'a str,
    user_agent: &'a str,
    url: &'a str,
    via: &'a str,
}

/// Sends notifications, if there is an endpoint.
#[derive(Debug, Default)]
pub(super) struct Notifier {
    /// `None` without an endpoint.
    waiting: Option<mpsc::Sender<Vec<u8>>>,
    hostname: String,
}

impl Notifier {
    /// Starts to send notifications to `endpoint`, one after the other. If it is empty, sends none.
    ///
    /// # Errors
    ///
    /// TLS cannot be set up.
    pub(super) fn start(
        endpoint: &str,
        limits: Limits,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Self, String> {
        let hostname = gethostname::gethostname().to_string_lossy().into_owned();
        if endpoint.is_empty() {
            return Ok(Self { waiting: None, hostname });
        }
        let tls = match tls {
            None if endpoint.starts_with("https:") => {
                Some(tls::client(tls::Trusted::BySystem, None, tls::Versions::Both)?)
            }
            tls => tls,
        };
        let limits = Limits { body_bytes_max: ANSWER_BYTES_MAX, ..limits };
        let (waiting, notifications) = mpsc::channel(WAITING_MAX);
        let pool = HttpPool::new(limits, tls, 1);
        task::spawn(send(pool, endpoint.to_owned(), notifications));
        Ok(Self { waiting: Some(waiting), hostname })
    }

    /// Queues the notifications about a change. `now_s` is in unix seconds.
    pub(super) fn tell(&self, caller: &Caller, change: &Change<'_>, now_s: i64) {
        let Some(waiting) = &self.waiting else { return };
        for action in change.names() {
            let is_of_channel = action.ends_with("_channel");
            let channel = change.channel.filter(|_| is_of_channel);
            let notification = go_json(&Notification {
                action: &action,
                topic: change.topic,
                channel,
                node: change.node,
                timestamp: now_s,
                user: &caller.user,
                remote_ip: &caller.remote,
                user_agent: &caller.user_agent,
                url: &caller.url,
                via: &self.hostname,
            });
            if waiting.try_send(notification).is_err() {
                warn!(%action, "notification dropped: the endpoint is too slow");
            }
        }
    }
}

async fn send(pool: HttpPool, endpoint: String, mut notifications: mpsc::Receiver<Vec<u8>>) {
    while let Some(notification) = notifications.recv().await {
        let request = Request::builder()
            .method(Method::POST)
            .uri(&endpoint)
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(notification))
            .expect("the endpoint was checked at the start");
        match pool.send(request).await {
            Ok(answer) if answer.status().is_success() => {}
            Ok(answer) => warn!(status = answer.status().as_u16(), "notification refused"),
            Err(error) => warn!(%error, "notification not sent"),
        }
    }
}
