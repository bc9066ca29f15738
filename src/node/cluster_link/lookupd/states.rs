//! The state of each nsqlookupd, and whether new topics still wait for one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// After the node began to register, an unreachable nsqlookupd may be starting for this long. Its
/// name may also not be in DNS yet.
const STARTING: Duration = Duration::from_secs(30);

/// State of one nsqlookupd.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum LookupdState {
    /// The first attempt is running.
    Untried,
    /// The last attempt failed.
    Lost,
    /// Another kind of server listens there, so waiting is of no use.
    Other,
    /// The nsqlookupd answered; with its HTTP address, if it sent one.
    Found(Option<String>),
}

/// The states of all configured nsqlookupds, by TCP address.
pub(super) struct LookupdStates {
    all: watch::Sender<BTreeMap<String, LookupdState>>,
    /// When the node began to register.
    begun: OnceLock<Instant>,
}

impl LookupdStates {
    /// No nsqlookupd has been tried yet.
    pub(super) fn new(wanted: &[String]) -> Self {
        let all = wanted.iter().map(|address| (address.clone(), LookupdState::Untried)).collect();
        Self { all: watch::Sender::new(all), begun: OnceLock::new() }
    }

    /// Adds an nsqlookupd, unless it is there already.
    pub(super) fn want(&self, address: &str) {
        self.begun.get_or_init(Instant::now);
        self.all.send_modify(|all| {
            all.entry(address.to_owned()).or_insert(LookupdState::Untried);
        });
    }

    /// Removes an nsqlookupd. Later reports of its task are ignored.
    pub(super) fn forget(&self, address: &str) {
        self.all.send_modify(|all| {
            all.remove(address);
        });
    }

    /// Records the result of an attempt.
    pub(super) fn set(&self, address: &str, state: LookupdState) {
        self.all.send_modify(|all| {
            if let Some(known) = all.get_mut(address) {
                *known = state;
            }
        });
    }

    /// HTTP addresses of the nsqlookupds that answered, without duplicates.
    pub(super) fn http_addresses(&self) -> BTreeSet<String> {
        let all = self.all.borrow();
        let found = all.values().filter_map(|state| match state {
            LookupdState::Found(http_address) => http_address.clone(),
            LookupdState::Untried | LookupdState::Lost | LookupdState::Other => None,
        });
        found.collect()
    }

    /// Whether unreachable nsqlookupds may still be starting.
    pub(super) fn are_starting(&self) -> bool {
        self.begun.get().is_none_or(|begun| begun.elapsed() < STARTING)
    }

    /// Waits until one nsqlookupd has answered and all were tried, or none is configured. Returns
    /// `false` if that takes until `grace` after the node began to register.
    pub(super) async fn first_answer(&self, grace: Duration) -> bool {
        let until = *self.begun.get_or_init(Instant::now) + grace;
        let mut changes = self.all.subscribe();
        timeout_at(until, changes.wait_for(is_answered)).await.is_ok()
    }
}

fn is_answered(all: &BTreeMap<String, LookupdState>) -> bool {
    let is_found = |state: &LookupdState| matches!(state, LookupdState::Found(_));
    all.values().all(|it| *it == LookupdState::Other)
        || all.values().any(is_found) && !all.values().any(|it| *it == LookupdState::Untried)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(5);

    /// Whether there is an answer, without waiting.
    async fn has_answer(states: &LookupdStates) -> bool {
        states.first_answer(Duration::ZERO).await
    }

    #[tokio::test]
    async fn one_that_is_found_is_enough_when_the_others_were_tried() {
        assert!(has_answer(&LookupdStates::new(&[])).await, "none to wait for");
        let states = LookupdStates::new(&["a:1".to_owned(), "b:1".to_owned()]);
        assert!(!has_answer(&states).await);
        states.set("a:1", LookupdState::Lost);
        assert!(!has_answer(&states).await, "b is not tried yet");
        states.set("b:1", LookupdState::Lost);
        assert!(!has_answer(&states).await, "both may be starting");
        states.set("b:1", LookupdState::Found(None));
        assert!(has_answer(&states).await);
    }

    #[tokio::test]
    async fn who_waits_goes_on_with_the_answer() {
        let states = LookupdStates::new(&["a:1".to_owned()]);
        let answer = async { states.set("a:1", LookupdState::Found(Some("a:2".to_owned()))) };
        let (is_answered, ()) = tokio::join!(states.first_answer(GRACE), answer);
        assert!(is_answered);
        assert_eq!(states.http_addresses(), BTreeSet::from(["a:2".to_owned()]));
    }

    #[tokio::test]
    async fn one_that_is_not_wanted_is_not_asked_whatever_it_still_says() {
        let states = LookupdStates::new(&["a:1".to_owned()]);
        states.forget("a:1");
        states.set("a:1", LookupdState::Found(Some("a:2".to_owned())));
        assert_eq!(states.http_addresses(), BTreeSet::new());
        assert!(has_answer(&states).await);
    }
}
