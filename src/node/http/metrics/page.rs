//! `/metrics`.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_http::{Api, ApiError, Routes, plain};
use grapevine_net::task;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::Semaphore;

use super::Format;
use crate::node::stalls;

/// Writes the page. `true`: it may wait for the disk.
type Write = dyn Fn(Format, bool) -> String + Send + Sync;

/// State that the scrapers of one listener share.
#[derive(Clone)]
struct Page {
    write: Arc<Write>,
    /// Allows one scrape at a time, so that many scrapers use only one thread.
    turn: Arc<Semaphore>,
}

/// `GET /metrics`, answered with the output of `write`.
pub(crate) fn api(write: impl Fn(Format, bool) -> String + Send + Sync + 'static) -> Api {
    let page = Page { write: Arc::new(write), turn: Arc::new(Semaphore::new(1)) };
    Routes::default().probe("/metrics", scrape).with_state(page)
}

async fn scrape(State(page): State<Page>, headers: HeaderMap) -> Result<Response, ApiError> {
    let accepts = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = Format::wanted_by(&accepts.collect::<Vec<_>>().join(","));
    let (write, turn) = (Arc::clone(&page.write), page.turn.acquire_owned());
    let fresh = async {
        let turn = turn.await;
        task::blocking(move || (write(format, true), turn).0).await
    };
    let text = tokio::select! {
        text = fresh => text.map_err(|_| ApiError::INTERNAL_ERROR)?,
        () = stalls::slow() => (page.write)(format, false),
    };
    let mut response = plain(StatusCode::OK, text);
    let content_type = HeaderValue::from_static(format.content_type());
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}
