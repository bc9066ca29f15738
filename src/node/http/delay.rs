//! The delay of a publish or a requeue. NSQ calls it `defer`, and `delay` is a second name.

use std::time::Duration;

use grapevine_http::Query;

use crate::lookup::watch::go_duration;

pub(super) const NAMES: [&str; 2] = ["defer", "delay"];

/// Why a request has no usable delay.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum DelayError {
    Invalid,
    /// It has several different ones.
    Conflict,
}

/// The delay of a request in whole milliseconds; zero if it has none.
pub(super) fn delay_of(query: &Query) -> Result<Duration, DelayError> {
    let mut found = None;
    for name in NAMES {
        for text in query.all(name) {
            let delay = parse(name, text);
            if found.is_some_and(|first| first != delay) {
                return Err(DelayError::Conflict);
            }
            found = Some(delay);
        }
    }
    found.unwrap_or(Some(Duration::ZERO)).ok_or(DelayError::Invalid)
}

fn parse(name: &str, text: &str) -> Option<Duration> {
    let millis = match text.parse::<i64>() {
        // Other queues count a `delay` in seconds, so a guess would run jobs early.
        Ok(millis) if name == "defer" => millis.try_into().ok()?,
        _ => go_duration(text)?.as_nanos().div_ceil(1_000_000).try_into().ok()?,
    };
    Some(Duration::from_millis(millis))
}
