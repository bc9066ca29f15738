//! Recognizes a take whose gateway has given up while this node hung.
//!
//! The sign is a closed connection, which a node notices only a moment after the request. Waiting
//! for that would slow down every take, so gateways say when they have sent one, and only an old
//! one waits. A wrong clock therefore costs that moment, but never a message.

use std::time::Duration;

use grapevine_clock::wall_ns;
use grapevine_http::{Presence, Query};
use tokio::time::timeout;

/// The age in milliseconds from which a take is checked.
const OLD_MS: u64 = 500;

/// How long an old take waits for the end of its connection.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(10);

/// The parameter that a gateway adds to a take.
pub(crate) fn sent_now() -> String {
    format!("sent={}", now_ms())
}

/// Takes of other callers are never abandoned, because some of them close their side of the
/// connection and still read the answer.
pub(super) async fn is_abandoned(query: &Query, client: &Presence) -> bool {
    let sent = query.first("sent").and_then(|sent| sent.parse().ok());
    if sent.is_none_or(|sent| now_ms().abs_diff(sent) < OLD_MS) {
        return false;
    }
    // On a busy machine, the first wait can be over before the server has looked at the socket.
    let is_closed = async || timeout(CLOSE_TIME_MAX, client.gone()).await.is_ok();
    is_closed().await || is_closed().await
}

fn now_ms() -> i64 {
    wall_ns() / 1_000_000
}
