//! Server-sent events: an answer that stays open while the server has more to send.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderName, HeaderValue};
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::presence::Presence;

/// `Content-Type` of an answer with events.
pub const EVENT_STREAM: &str = "text/event-stream";

/// A client that reads nothing for this long counts as gone.
const UNREAD_MAX: Duration = Duration::from_secs(30);

/// Sends the events of one answer. Dropping it ends the answer.
#[derive(Debug)]
pub struct Events {
    sender: mpsc::Sender<Bytes>,
    client: Presence,
}

impl Events {
    /// Opens an answer for `client`, without any events yet.
    pub fn open(client: Presence) -> (Self, Response) {
        let (sender, receiver) = mpsc::channel(1);
        let mut response = Response::new(Body::new(Stream(receiver)));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // Without this header, nginx sends events only when its buffer is full.
        let buffering = HeaderName::from_static("x-accel-buffering");
        headers.insert(buffering, HeaderValue::from_static("no"));
        (Self { sender, client }, response)
    }

    /// Sends an event; `name` is one word. Returns false if the client has gone.
    pub async fn send(&self, name: &str, text: &str) -> bool {
        let sent = timeout(UNREAD_MAX, self.sender.send(event(name, text).into()));
        matches!(sent.await, Ok(Ok(())))
    }

    /// Resolves when the client has gone, or the server stops.
    pub async fn gone(&self) {
        tokio::select! {
            () = self.client.gone() => {}
            () = self.sender.closed() => {}
        }
    }
}

/// Formats an event. Any kind of line break in `text` starts a new `data` line.
fn event(name: &str, text: &str) -> String {
    let mut event = format!("event: {name}\n");
    for line in text.replace("\r\n", "\n").split(['\n', '\r']) {
        // Writing to a string does not fail.
        let _ = writeln!(event, "data: {line}");
    }
    event.push('\n');
    event
}

struct Stream(mpsc::Receiver<Bytes>);

impl hyper::body::Body for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|event| event.map(|event| Ok(Frame::data(event))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_begin_another_event() {
        let expected = "event: page\ndata: a\ndata: \ndata: event: x\ndata: b\n\n";
        assert_eq!(event("page", "a\n\r\nevent: x\rb"), expected);
        assert_eq!(event("page", ""), "event: page\ndata: \n\n");
    }

    #[tokio::test(start_paused = true)]
    async fn who_sends_learns_that_the_client_has_gone() {
        let (events, response) = Events::open(Presence::default());
        assert!(events.send("page", "x").await);
        drop(response);
        timeout(UNREAD_MAX / 2, events.gone()).await.expect("at once");
        assert!(!events.send("page", "x").await);
    }
}
