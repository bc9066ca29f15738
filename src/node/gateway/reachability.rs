//! The addresses that a gateway cannot reach, for the log and for the node's troubles.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use grapevine_net::url::without_passwords;
use parking_lot::Mutex;
use tracing::warn;

/// How long a failure is remembered, and the shortest time between two log lines for an address.
const MEMORY: Duration = Duration::from_secs(60);

/// How long an address must fail to be a trouble. Gossip removes a dead node sooner.
const TROUBLE_AFTER: Duration = Duration::from_secs(10);

/// Most addresses that are remembered.
const ADDRESSES_MAX: usize = 4_096;

/// Most addresses that are reported as troubles.
const TROUBLES_MAX: usize = 10;

#[derive(Debug)]
struct Failures {
    /// The first failure since the last success; `None` if the last attempt has succeeded.
    since: Option<Instant>,
    last: Instant,
    logged_at: Option<Instant>,
    cause: String,
}

/// The recent failures of each address.
#[derive(Debug)]
pub(crate) struct Reachability {
    /// What is at the addresses, such as `a node`.
    subject: &'static str,
    failures: Mutex<BTreeMap<String, Failures>>,
}

impl Reachability {
    pub(super) fn of(subject: &'static str) -> Self {
        Self { subject, failures: Mutex::default() }
    }

    /// Notes that an address has not answered.
    pub(crate) fn failed(&self, address: &str, cause: &dyn Display) {
        let cause = cause.to_string();
        if self.note(address, &cause, Instant::now()) {
            let address = &*without_passwords(address);
            let cause = &*without_passwords(&cause);
            warn!(address, cause, "the gateway cannot reach {}", self.subject);
        }
    }

    /// Notes that an address has answered.
    pub(crate) fn reached(&self, address: &str) {
        if let Some(failures) = self.failures.lock().get_mut(address) {
            failures.since = None;
        }
    }

    /// A sentence for each address that has been failing for a while.
    pub(crate) fn troubles(&self, now: Instant) -> Vec<String> {
        let all = self.failures.lock();
        let failing = all.iter().filter(|(_, it)| {
            now - it.last < MEMORY && it.since.is_some_and(|since| it.last - since >= TROUBLE_AFTER)
        });
        let sentences = failing.map(|(address, Failures { cause, .. })| {
            format!("its gateway cannot reach {} at {address} ({cause})", self.subject)
        });
        sentences.take(TROUBLES_MAX).collect()
    }

    /// Returns whether the failure is to be logged.
    fn note(&self, address: &str, cause: &str, now: Instant) -> bool {
        let mut all = self.failures.lock();
        all.retain(|_, it| now - it.last < MEMORY);
        if all.len() >= ADDRESSES_MAX && !all.contains_key(address) {
            return false;
        }
        let first = Failures { since: None, last: now, logged_at: None, cause: String::new() };
        let failures = all.entry(address.to_owned()).or_insert(first);
        failures.since.get_or_insert(now);
        failures.last = now;
        cause.clone_into(&mut failures.cause);
        let is_due = failures.logged_at.is_none_or(|at| now - at >= MEMORY);
        if is_due {
            failures.logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_logged_once_a_minute_even_if_it_answers_in_between() {
        let nodes = Reachability::of("a node");
        let start = Instant::now();
        assert!(nodes.note("a:1", "refused", start));
        nodes.reached("a:1");
        assert!(!nodes.note("a:1", "refused", start + MEMORY / 2));
        assert!(nodes.note("b:1", "refused", start + MEMORY / 2));
        assert!(nodes.note("a:1", "refused", start + MEMORY));
    }

    #[test]
    fn only_a_lasting_failure_is_a_trouble() {
        let nodes = Reachability::of("a node");
        let start = Instant::now();
        let later = start + TROUBLE_AFTER;
        nodes.note("a:1", "refused", start);
        assert!(nodes.troubles(later).is_empty());
        nodes.note("a:1", "refused", later);
        assert_eq!(nodes.troubles(later), ["its gateway cannot reach a node at a:1 (refused)"]);
        assert!(nodes.troubles(later + MEMORY).is_empty());
        nodes.reached("a:1");
        assert!(nodes.troubles(later).is_empty());
    }
}
