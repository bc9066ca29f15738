//! `/channel/seek` moves a channel.

use std::sync::Arc;

use axum::extract::State;
use data_encoding::BASE64;
use grapevine_broker::Target;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use grapevine_protocol::MessageId;
use http::Method;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use tracing::error;

use super::topics::{CHANNEL_NOT_FOUND, topic_of_channel};
use crate::config::values::duration;
use crate::node::topic::SeekError;
use crate::node::{Node, wall_ns};

/// `POST /channel/seek?topic=T&channel=C&to=...`: moves the channel. `GET` only counts.
pub(super) async fn seek(State(node): State<Arc<Node>>, method: Method, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&node, &query)?;
    let to = query.require("to", "MISSING_ARG_TO")?;
    let to = (place(to, wall_ns()).ok_or(ApiError::bad_request("INVALID_ARG_TO"))?, drops(&query)?);
    let moved = task::blocking(move || topic.seek(&channel, to, method != Method::POST));
    let moved = moved.await.map_err(|_| ApiError::INTERNAL_ERROR)?;
    moved.map(|moved| json(&moved)).map_err(|error| refusal(&error))
}

/// The parameter `drop`: whether unfinished messages before a place go.
pub(super) fn drops(query: &Query) -> Result<bool, ApiError> {
    match query.first("drop") {
        None | Some("false" | "0") => Ok(false),
        Some("true" | "1") => Ok(true),
        Some(_) => Err(ApiError::bad_request("INVALID_ARG_DROP")),
    }
}

/// The answer if a channel cannot move.
pub(super) fn refusal(error: &SeekError) -> ApiError {
    match error {
        SeekError::Ephemeral => ApiError::bad_request("EPHEMERAL_HAS_NO_PAST"),
        SeekError::NoChannel => CHANNEL_NOT_FOUND,
        SeekError::NoMessage => ApiError::not_found("MESSAGE_NOT_FOUND"),
        SeekError::Future => ApiError::bad_request("TIME_IS_IN_THE_FUTURE"),
        SeekError::Disk(error) => {
            error!(%error, "cannot read the log to move a channel");
            ApiError::INTERNAL_ERROR
        }
    }
}

/// Whether a body has `text`. Each has the empty one.
pub(super) fn contains(body: &[u8], text: &str) -> bool {
    memchr::memmem::find(body, text.as_bytes()).is_some()
}

/// Parses a place: `oldest`, `newest`, the id of a message, an age (`90m`, `2d`), or a time. One
/// without a zone, and `yesterday`, are by this machine's zone.
pub(crate) fn place(text: &str, now: i64) -> Option<Target> {
    place_in(text.trim(), now, TimeZone::system)
}

fn place_in(text: &str, now: i64, zone: impl Fn() -> TimeZone) -> Option<Target> {
    match text {
        "oldest" => return Some(Target::Oldest),
        "newest" => return Some(Target::Newest),
        _ => {}
    }
    if let Some(id) = MessageId::from_bytes(text.as_bytes()).and_then(|id| id.as_u64()) {
        return Some(Target::Id(id));
    }
    if let Ok(ago) = duration(text) {
        return Some(Target::Time(now.saturating_sub(i64::try_from(ago.as_nanos()).ok()?)));
    }
    let local = || {
        let today = Timestamp::from_nanosecond(now.into()).ok()?.to_zoned(zone()).date();
        let time = match text {
            "yesterday" => today.yesterday().ok()?.into(),
            _ => text.parse::<DateTime>().ok()?,
        };
        zone().to_timestamp(time).ok()
    };
    let time: Timestamp = text.parse().ok().or_else(local)?;
    i64::try_from(time.as_nanosecond()).ok().map(Target::Time)
}

/// The shown part of a body of `bytes` bytes, and how it is encoded.
pub(super) fn readable(body: &[u8], bytes: u64) -> (&'static str, String) {
    let is_cut = bytes > body.len() as u64;
    match std::str::from_utf8(body) {
        Ok(text) => ("utf-8", text.to_owned()),
        // The last character was cut.
        Err(error) if is_cut && error.error_len().is_none() => {
            ("utf-8", String::from_utf8_lossy(&body[..error.valid_up_to()]).into_owned())
        }
        Err(_) => ("base64", BASE64.encode(body)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_word_an_id_a_time_or_how_long_ago() {
        let now = 1_800_000_000_000_000_000;
        let hour = 3_600_000_000_000;
        for (text, wanted) in [
            ("oldest", Some(Target::Oldest)),
            ("newest", Some(Target::Newest)),
            ("00000000000000ff", Some(Target::Id(255))),
            ("90m", Some(Target::Time(now - 5_400_000_000_000))),
            ("2027-01-15T08:00:00Z", Some(Target::Time(now))),
            ("2027-01-15T09:00:00+01:00", Some(Target::Time(now))),
            ("", None),
            ("5", None),
            ("1d", Some(Target::Time(now - 24 * hour))),
            ("2027-01-15 09:00", Some(Target::Time(now))),
            ("2027-01-15", Some(Target::Time(now - 9 * hour))),
            ("yesterday", Some(Target::Time(now - 33 * hour))),
            ("gestern", None),
        ] {
            assert_eq!(
                place_in(text, now, || TimeZone::fixed(jiff::tz::offset(1))),
                wanted,
                "{text}"
            );
        }
    }

    #[test]
    fn a_body_is_text_even_if_its_last_character_was_cut() {
        assert_eq!(readable("aé".as_bytes(), 3), ("utf-8", "aé".to_owned()));
        assert_eq!(readable(b"a\xc3", 9), ("utf-8", "a".to_owned()));
        assert_eq!(readable(b"a\xc3", 2), ("base64", "YcM=".to_owned()));
        assert_eq!(readable(b"\xff\0", 9), ("base64", "/wA=".to_owned()));
    }
}
