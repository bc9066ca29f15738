//! `/metrics`.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_admin::{Api, ApiError, Routes, plain};
use grapevine_net::task;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::Semaphore;

use crate::node::metrics::Format;

/// Writes the page.
type Write = dyn Fn(Format) -> String + Send + Sync;

/// State that the scrapers of one listener share.
#[derive(Clone)]
struct Page {
    write: Arc<Write>,
    /// Allows one scrape at a time, so that many scrapers use only one thread.
    turn: Arc<Semaphore>,
}

/// `GET /metrics`, answered with the output of `write`.
pub(super) fn api(write: impl Fn(Format) -> String + Send + Sync + 'static) -> Api {
    let page = Page { write: Arc::new(write), turn: Arc::new(Semaphore::new(1)) };
    Routes::default().probe("/metrics", scrape).with_state(page)
}

async fn scrape(State(page): State<Page>, headers: HeaderMap) -> Result<Response, ApiError> {
    let accepts = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = Format::wanted_by(&accepts.collect::<Vec<_>>().join(","));
    let turn = page.turn.acquire_owned().await.map_err(|_| ApiError::INTERNAL_ERROR)?;
    // A file system that hangs must not hold up a thread that serves clients.
    let written = task::blocking(move || {
        let text = (page.write)(format);
        drop(turn);
        text
    });
    let text = written.await.map_err(|_| ApiError::INTERNAL_ERROR)?;
    let mut response = plain(StatusCode::OK, text);
    let content_type = HeaderValue::from_static(format.content_type());
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}
