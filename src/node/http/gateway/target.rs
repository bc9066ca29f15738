//! The path and the query with which a request is passed on.

use std::time::Duration;

use grapevine_http::{ApiError, Query};
use http::Uri;

use crate::http::delay::{self, delay_of};
use crate::http::message::{INVALID_DELAY, REQUEUE_PATH};
use crate::http::publish::{self, INVALID_DEFER};

/// A request for another node.
pub(super) struct Target {
    text: String,
    is_delayed_batch: bool,
}

impl Target {
    /// Stock nsqds know one spelling of the delay on each route, and ignore the other name.
    /// So the delay is written that way.
    pub(super) fn of(uri: &Uri) -> Result<Self, ApiError> {
        let text = uri.path_and_query().map_or("/", |it| it.as_str()).to_owned();
        let mut target = Self { text, is_delayed_batch: false };
        if matches!(uri.path(), "/pub" | "/mpub") {
            let query = publish::parse_query(uri.query())?;
            let delay = delay_of(&query).map_err(|_| INVALID_DEFER)?;
            if delay::NAMES.iter().any(|name| query.first(name).is_some()) {
                target.replace(&delay::NAMES, &format!("defer={}", delay.as_millis()));
            }
            target.is_delayed_batch = uri.path() == "/mpub" && !delay.is_zero();
            return Ok(target);
        }
        match delay_of(&Query::parse(uri.query())?) {
            Ok(delay) if delay.is_zero() => {}
            Ok(delay) if uri.path() == REQUEUE_PATH => {
                target.replace(&delay::NAMES, &format!("delay={}ms", delay.as_millis()));
            }
            Ok(_) | Err(_) => return Err(INVALID_DELAY),
        }
        Ok(target)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether this is an `/mpub` with a delay, which a stock nsqd would deliver at once.
    pub(super) const fn is_delayed_batch(&self) -> bool {
        self.is_delayed_batch
    }

    /// Changes the `wait` of a take.
    pub(super) fn set_wait(&mut self, wait: Duration) {
        self.replace(&["wait"], &format!("wait={}ms", wait.as_millis().max(1)));
    }

    /// Puts `pair` in the place of all parameters with these names, however they are escaped.
    fn replace(&mut self, names: &[&str], pair: &str) {
        let (path, query) = self.text.split_once('?').unwrap_or((&self.text, ""));
        let is_named = |query: Query| names.iter().any(|name| query.first(name).is_some());
        let others = query.split('&').filter(|it| !Query::parse(Some(it)).is_ok_and(is_named));
        self.text = format!("{path}?{}", Vec::from_iter(others.chain([pair])).join("&"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(uri: &'static str) -> Target {
        Target::of(&Uri::from_static(uri)).unwrap()
    }

    #[test]
    fn a_take_waits_at_the_next_node_for_the_rest_of_its_time() {
        let mut target = target("/take?topic=a%23&w%61it=9s&channel=wait");
        target.set_wait(Duration::from_secs(2));
        assert_eq!(target.as_str(), "/take?topic=a%23&channel=wait&wait=2000ms");
    }

    #[test]
    fn a_delay_is_passed_on_as_every_server_reads_it() {
        assert_eq!(target("/pub?d%65lay=1m&topic=t").as_str(), "/pub?topic=t&defer=60000");
        assert_eq!(target("/pub?topic=t&defer=1us").as_str(), "/pub?topic=t&defer=1");
        assert_eq!(target("/message/requeue?defer=5").as_str(), "/message/requeue?delay=5ms");
        assert!(target("/mpub?delay=1s").is_delayed_batch());
        assert!(Target::of(&Uri::from_static("/pub?topic=t&delay=soon")).is_err());
    }
}
