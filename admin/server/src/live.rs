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
use tokio::time::{Instant, sleep, sleep_until};

use super::polls::Poll;
use super::subject::Subject;
use super::web::Visit;

/// Maximum number of open pages that get updates.
const VIEWERS_MAX: usize = 100;

/// Time between two updates.
const PERIOD: Duration = Duration::from_secs(2);

/// Slow servers are asked less often: requests are this many answer times apart, or more.
const REST: u32 = 5;

/// But the rest ends after this time. An answer that takes longer has waited for a silent node, and
/// the news of that one must not wait.
const REST_MAX: Duration = Duration::from_secs(3);

/// Time between two signs of life. By their absence, a page notices that this server is gone.
const ALIVE_PERIOD: Duration = Duration::from_secs(1);

/// Maximum duration of a stream. The browser then asks again, and its permissions are checked.
const STREAM_MAX: Duration = Duration::from_secs(600);

/// The event with the part of a page that changes.
const PAGE: &str = "page";

/// The event with the reason why there is no page.
const FAILURE: &str = "failure";

/// The event in place of a page that has not changed.
const SAME: &str = "same";

/// The sign of life.
const ALIVE: &str = "alive";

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
    let stay_alive = async {
        // A browser ignores an event without data.
        while events.send(ALIVE, ALIVE).await {
            sleep(ALIVE_PERIOD).await;
        }
    };
    tokio::select! {
        () = send_pages(&visit, &subject, &events) => {}
        () = stay_alive => {}
        () = events.gone() => {}
    }
}

async fn send_pages(visit: &Visit, subject: &Subject, events: &Events) {
    let until = Instant::now() + STREAM_MAX;
    let mut shown = String::new();
    // After a change of the auth file, the browser must ask again too.
    while Instant::now() < until && !visit.caller.visitor.as_ref().is_some_and(Visitor::is_outdated)
    {
        let (poll, frame) = visit.poll(subject).await;
        let (event, text) = shown_of(visit, &poll, frame);
        let is_there = match event == PAGE && text == shown {
            true => events.send(SAME, SAME).await,
            false => events.send(event, &text).await,
        };
        if !is_there {
            return;
        }
        shown = text;
        let next = poll.asked + PERIOD.max((poll.took * REST).min(poll.took + REST_MAX));
        // The next poll adds to `recent`, which is copied if this poll still holds it.
        drop(poll);
        sleep_until(next).await;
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
