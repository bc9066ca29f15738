//! Who gets a caller's secret: members of the cluster, and servers that the operator has named.
//!
//! Lookups also list servers that have merely registered, which needs no secret. The rule is about
//! the address that is dialled, so such a server gains nothing by claiming a member's name: with
//! that member's port too, the request goes to the member.

use std::collections::HashSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::Credentials;

/// How long a member counts as one before the source is asked again.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// How long the source may take to confirm a known member. The members may outlive their lookups.
const CONFIRM_TIME_MAX: Duration = Duration::from_millis(300);

/// How long it may take to tell about any other address.
const ASK_TIME_MAX: Duration = Duration::from_secs(3);

/// The answer of a lookup at [`PATH`](Self::PATH).
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct MemberAddresses {
    /// `None`: the lookup knows of no members, as NSQ's nsqlookupd.
    addresses: Option<Vec<String>>,
}

impl MemberAddresses {
    /// The route. A lookup that answers 404 has the default value.
    pub const PATH: &str = "/members/addresses";

    /// `addresses`: `host:port` of the TCP and HTTP ports of all members.
    pub const fn new(addresses: Vec<String>) -> Self {
        Self { addresses: Some(addresses) }
    }
}

/// The answers of a [`MemberSource`], one for each lookup that has answered.
pub type MemberAnswers<'a> = Pin<Box<dyn Future<Output = Vec<MemberAddresses>> + Send + 'a>>;

/// Gossip, or the lookups that the operator has named.
pub trait MemberSource: Send + Sync {
    /// Whether the operator has named this `host:port`.
    fn is_named(&self, address: &str) -> bool;

    /// Asks for the members. `credentials` are for lookups that need a secret.
    fn ask<'a>(&'a self, credentials: Option<&'a Credentials>) -> MemberAnswers<'a>;
}

#[derive(Default)]
enum Membership {
    /// No lookup has answered yet.
    #[default]
    Unknown,
    /// The lookups know of no members, so all that they list are the cluster.
    AllListed,
    Only(HashSet<String>),
}

#[derive(Default)]
struct Known {
    membership: Membership,
    /// When the source was last asked.
    tried_at: Option<Instant>,
    /// When the last request that it has answered was sent.
    asked_at: Option<Instant>,
}

impl Known {
    fn has(&self, address: &str) -> bool {
        match &self.membership {
            Membership::Unknown => false,
            Membership::AllListed => true,
            Membership::Only(addresses) => addresses.contains(address),
        }
    }

    fn update(&mut self, answers: Vec<MemberAddresses>, asked_at: Instant) {
        if answers.is_empty() {
            return;
        }
        self.asked_at = Some(asked_at);
        let lists = Vec::from_iter(answers.into_iter().filter_map(|answer| answer.addresses));
        if !lists.is_empty() {
            self.membership = Membership::Only(lists.into_iter().flatten().collect());
        } else if matches!(self.membership, Membership::Unknown) {
            // Not later: the lookups that know the members may only be down.
            self.membership = Membership::AllListed;
        }
    }
}

/// The members of a cluster. Clones share their state.
#[derive(Clone)]
pub struct Members {
    source: Arc<dyn MemberSource>,
    known: Arc<Mutex<Known>>,
    /// Callers that wait for the source at the same time share one answer.
    asking: Arc<tokio::sync::Mutex<()>>,
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Members")
    }
}

impl Members {
    /// The members that `source` tells of. It is asked only when a secret is to be sent.
    pub fn new(source: impl MemberSource + 'static) -> Self {
        Self { source: Arc::new(source), known: Arc::default(), asking: Arc::default() }
    }

    /// Whether the server at `host:port` may get a caller's secret, over HTTP or TCP.
    /// `credentials`: as for [`MemberSource::ask`].
    pub async fn may_get_secret(&self, address: &str, credentials: Option<&Credentials>) -> bool {
        if self.source.is_named(address) {
            return true;
        }
        let now = Instant::now();
        let limit = {
            let mut known = self.known.lock();
            let is_member = known.has(address);
            if is_member && known.tried_at.is_some_and(|at| now < at + CACHE_TIME) {
                return true;
            }
            known.tried_at = Some(now);
            if is_member { CONFIRM_TIME_MAX } else { ASK_TIME_MAX }
        };
        // Without an answer in time, the earlier one counts.
        let _ = timeout(limit, self.refresh(now, credentials)).await;
        self.known.lock().has(address)
    }

    /// Gets an answer that is newer than `needed_at`, because a member may just have joined.
    async fn refresh(&self, needed_at: Instant, credentials: Option<&Credentials>) {
        let _asking = self.asking.lock().await;
        if self.known.lock().asked_at > Some(needed_at) {
            return;
        }
        let asked_at = Instant::now();
        let answers = self.source.ask(credentials).await;
        self.known.lock().update(answers, asked_at);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Lookups whose answers a test sets. The operator has named `named:1`.
    #[derive(Clone, Default)]
    pub(crate) struct Lookups(Arc<Mutex<Vec<MemberAddresses>>>);

    impl Lookups {
        /// One entry for each lookup that answers: its only member, if it knows of members.
        pub(crate) fn answer(&self, members: &[Option<&str>]) {
            let answer = |member: &Option<&str>| MemberAddresses {
                addresses: member.map(|member| vec![member.to_owned()]),
            };
            *self.0.lock() = members.iter().map(answer).collect();
        }
    }

    impl MemberSource for Lookups {
        fn is_named(&self, address: &str) -> bool {
            address == "named:1"
        }

        fn ask<'a>(&'a self, _: Option<&'a Credentials>) -> MemberAnswers<'a> {
            Box::pin(async { self.0.lock().clone() })
        }
    }

    #[tokio::test]
    async fn a_member_counts_from_the_moment_it_joins_until_soon_after_it_leaves() {
        let lookups = Lookups::default();
        let members = Members::new(lookups.clone());
        assert!(members.may_get_secret("named:1", None).await);
        assert!(!members.may_get_secret("a:1", None).await, "no lookup has answered");
        lookups.answer(&[Some("a:1"), None]);
        assert!(members.may_get_secret("a:1", None).await);
        assert!(!members.may_get_secret("a:2", None).await, "the name alone is not enough");
        lookups.answer(&[Some("b:1")]);
        members.known.lock().tried_at = Some(Instant::now() - CACHE_TIME);
        assert!(!members.may_get_secret("a:1", None).await);
    }

    #[tokio::test]
    async fn all_that_stock_lookups_list_count_unless_a_lookup_has_known_members() {
        let lookups = Lookups::default();
        let members = Members::new(lookups.clone());
        lookups.answer(&[None]);
        assert!(members.may_get_secret("stock:1", None).await);

        let members = Members::new(lookups.clone());
        for answers in [&[Some("a:1"), None][..], &[None], &[]] {
            lookups.answer(answers);
            assert!(!members.may_get_secret("stock:1", None).await, "{answers:?}");
            assert!(members.may_get_secret("a:1", None).await, "{answers:?}");
        }
    }
}
