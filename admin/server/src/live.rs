//! Keeps open pages up to date, by server-sent events with the part that changes.
//!
//! Pages about the same subject share one request to the servers.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use grapevine_admin::pages::Frame;
use grapevine_auth::http_auth::Visitor;
use grapevine_http::{Events, Presence, plain};
use grapevine_net::task;
use http::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::polls::Poll;
use super::subject::Subject;
use super::web::Visit;

/// Maximum number of open pages that get updates.
const VIEWERS_MAX: usize = 100;

/// Time between two updates.
const PERIOD: Duration = Duration::from_secs(2);

/// Slow servers are asked less often: requests are this many answer times apart, or more.
const REST: u32 = 5;

/// Maximum duration of a stream. The browser then asks again, and its permissions are checked.
const STREAM_MAX: Duration = Duration::from_secs(600);

/// The event with the part of a page that changes.
const PAGE: &str = "page";

/// The event with the reason why there is no page.
const FAILURE: &str = "failure";

/// Limits the number of open pages that get updates.
#[derive(Clone, Debug)]
pub(super) struct Viewers(Arc<Semaphore>);

impl Default for Viewers {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(VIEWERS_MAX)))
    }
}

/// The updates for an open page about `subject`, until it is closed.
pub(super) fn stream(visit: Visit, subject: Subject, client: Presence) -> Response {
    let Ok(place) = Arc::clone(&visit.admin.viewers.0).try_acquire_owned() else {
        let why = format!("{VIEWERS_MAX} pages already receive live updates; this one does not");
        return plain(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    let (events, response) = Events::open(client);
    task::spawn(serve(visit, subject, events, place));
    response
}

async fn serve(visit: Visit, subject: Subject, events: Events, _place: OwnedSemaphorePermit) {
    let until = Instant::now() + STREAM_MAX;
    let mut shown = String::new();
    // After a change of the auth file, the browser must ask again too.
    while Instant::now() < until && !visit.caller.visitor.as_ref().is_some_and(Visitor::is_outdated)
    {
        let (poll, frame) = tokio::select! {
            seen = visit.poll(&subject) => seen,
            () = events.gone() => return,
        };
        let (event, text) = shown_of(&visit, &poll, frame);
        // An unchanged page is not sent again.
        let is_there = match text == shown {
            true => events.beat().await,
            false => events.send(event, &text).await,
        };
        if !is_there {
            return;
        }
        shown = text;
        let next = poll.asked + PERIOD.max(poll.took * REST);
        // The next poll adds to `recent`, which is copied if this poll still holds it.
        drop(poll);
        tokio::select! {
            () = sleep_until(next) => {}
            () = events.gone() => return,
        }
    }
}

fn shown_of(visit: &Visit, poll: &Poll, frame: Frame) -> (&'static str, String) {
    match &*poll.found {
        Ok(found) => {
            (PAGE, found.content.page(&Frame { is_refresh: true, ..frame }, &visit.wanted()))
        }
        Err(failure) => (FAILURE, failure.message()),
    }
}
