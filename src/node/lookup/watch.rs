//! `/lookup` requests that wait for a change, and headers with the index and age of an answer.
//!
//! The index is a hash of the answer, so all nodes give equal answers the same index. A client that
//! switches to another node misses no change and gets no false one.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use grapevine_http::{ApiError, LookupSource, Outcome, Presence, Query, v1_json_text};
use grapevine_protocol::documents::LookupAnswer;
use grapevine_protocol::parse_duration;
use http::header::HeaderName;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;

use super::unknown_topics::UnknownTopics;

/// Longest wait; longer ones are cut to it. Consul allows ten minutes. This limit is lower, because
/// a client whose host died silently keeps its place until the end of the wait.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// Index of a `/lookup` answer; 0 for a 404.
const INDEX: HeaderName = HeaderName::from_static("x-nsq-gossip-index");

/// Milliseconds since the node last compared its data with another node.
const AGE: HeaderName = HeaderName::from_static("x-nsq-gossip-age");

/// [`LookupSource::watch`] has no free place.
const TOO_MANY: ApiError = ApiError::unavailable("TOO_MANY_WATCHES");

const NOT_FOUND: ApiError = ApiError::not_found("TOPIC_NOT_FOUND");

/// The wait that a request asks for.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Wait {
    /// Index of the answer that the client has.
    index: Option<u64>,
    /// How long to wait.
    time: Duration,
}

impl Wait {
    /// Reads `wait` and `index` of a query. If one is missing, the request does not wait.
    ///
    /// # Errors
    ///
    /// `INVALID_WAIT`, `INVALID_INDEX`.
    pub(crate) fn of(query: &Query) -> Result<Self, ApiError> {
        let time = query.first("wait").map_or(Some(Duration::ZERO), go_duration);
        let time = time.ok_or(ApiError::bad_request("INVALID_WAIT"))?.min(WAIT_MAX);
        let index = query.first("index").map(str::parse).transpose();
        let index = index.map_err(|_| ApiError::bad_request("INVALID_INDEX"))?;
        Ok(Self { index, time })
    }

    /// Answers for `topic` as soon as the index differs from the client's. Also answers when the
    /// time is up or the client has gone. `unknown_topics` answers in the place of a 404.
    ///
    /// # Errors
    ///
    /// `TOO_MANY_WATCHES`, without a wait.
    pub(crate) async fn answer(
        self,
        source: &dyn LookupSource,
        unknown_topics: Option<&UnknownTopics>,
        topic: &str,
        client: &Presence,
    ) -> Outcome {
        let mut answer = Answer::of(source, unknown_topics, topic).await;
        if self.time.is_zero() || self.index != Some(answer.index()) {
            return Ok(answer.into_response());
        }
        let until = Instant::now() + self.time;
        let mut watch = source.watch(topic).ok_or(TOO_MANY)?;
        loop {
            // Read the answer after the watch began, so that no change is missed.
            answer = Answer::of(source, unknown_topics, topic).await;
            if self.index != Some(answer.index()) {
                break;
            }
            let has_changed = tokio::select! {
                changed = tokio::time::timeout_at(until, watch.changed()) => changed == Ok(true),
                () = client.gone() => false,
            };
            if !has_changed {
                break;
            }
        }
        Ok(answer.into_response())
    }
}

/// Parses a duration of Go that is not negative.
pub(crate) fn go_duration(text: &str) -> Option<Duration> {
    u64::try_from(parse_duration(text).ok()?).ok().map(Duration::from_nanos)
}

/// An answer of `/lookup`; `None` if the topic is not known.
struct Answer(Option<LookupAnswer>);

impl Answer {
    async fn of(source: &dyn LookupSource, unknown: Option<&UnknownTopics>, topic: &str) -> Self {
        match (source.answer(topic), unknown) {
            // The topic may come between the two looks, and then counts as known.
            (None, Some(unknown)) => {
                Self(unknown.answer(topic).await.or_else(|| source.answer(topic)))
            }
            (answer, _) => Self(answer),
        }
    }

    fn index(&self) -> u64 {
        self.0.as_ref().map_or(0, LookupAnswer::index)
    }

    fn into_response(self) -> Response {
        let index = self.index();
        let mut response = match self.0 {
            Some(answer) => v1_json_text(StatusCode::OK, answer.into_json()),
            None => NOT_FOUND.into_response(),
        };
        response.headers_mut().insert(INDEX, HeaderValue::from(index));
        response
    }
}

/// Adds the age of the node's data, unless it was never compared with another node's.
pub(crate) fn aged(source: &dyn LookupSource, answer: impl IntoResponse) -> Response {
    let mut response = answer.into_response();
    if let Some(age) = source.age() {
        let millis = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        response.headers_mut().insert(AGE, HeaderValue::from(millis));
    }
    response
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::LookupDocument;
    use grapevine_protocol::stable_hash;

    use super::*;

    fn wait(query: &str) -> Result<Wait, &'static str> {
        Wait::of(&Query::parse(Some(query)).unwrap()).map_err(|error| error.code)
    }

    #[test]
    fn a_wait_is_a_go_duration_and_limited() {
        let of = |index, time| Ok(Wait { index, time });
        assert_eq!(wait("topic=t"), of(None, Duration::ZERO));
        assert_eq!(wait("wait=30s&index=0"), of(Some(0), Duration::from_secs(30)));
        assert_eq!(wait("wait=1h&index=18446744073709551615"), of(Some(u64::MAX), WAIT_MAX));
        for query in ["wait=30", "wait=-1s", "wait=", "wait=soon"] {
            assert_eq!(wait(query), Err("INVALID_WAIT"), "{query}");
        }
        for query in ["index=", "index=-1", "index=x", "index=18446744073709551616"] {
            assert_eq!(wait(query), Err("INVALID_INDEX"), "{query}");
        }
    }

    #[test]
    fn an_index_is_the_same_on_every_machine() {
        assert_eq!(
            stable_hash(b"foobar"),
            0x8594_4171_f739_67e8,
            "the published FNV-1a test vector"
        );
        let answer = LookupAnswer::new(&LookupDocument::default());
        assert_eq!(answer.index(), stable_hash(br#"{"channels":[],"producers":[]}"#));
    }
}
