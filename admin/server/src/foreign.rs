//! Keeps the queues of other clusters out of the sums.
//!
//! A node of another cluster may get the address of a member. Statistics do not say whose they are,
//! but reports do, and each page has those anyway.

use std::collections::BTreeSet;

use grapevine_admin::health::NoReport;
use grapevine_admin::sums::HostStats;
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::Unanswered;

use super::Admin;
use super::failure::Failure;
use super::upstreams::{Answers, Host};

impl Admin {
    /// The addresses of members at which a node answers that is no member.
    pub(super) async fn foreign_addresses(&self) -> BTreeSet<String> {
        let health = self.poll_of_nodes().await.health().unwrap_or_default();
        health.foreign_addresses().into_iter().map(str::to_owned).collect()
    }

    /// The metrics of the topics on `hosts`. `which` has further parameters of `/stats`.
    pub(super) async fn stats(
        &self,
        hosts: &[Host],
        which: &str,
        timeout: Timeout,
    ) -> Result<Answers<Vec<HostStats>>, Failure> {
        let (stats, foreign) =
            tokio::join!(self.upstreams.stats(hosts, which, timeout), self.foreign_addresses());
        Ok(stats?.without(&foreign, |host| &host.node))
    }
}

impl<T> Answers<Vec<T>> {
    /// Counts the answers from `foreign` addresses as missing.
    pub(super) fn without(
        mut self,
        foreign: &BTreeSet<String>,
        address: fn(&T) -> &String,
    ) -> Self {
        for answer in self.value.extract_if(.., |it| foreign.contains(address(it))) {
            let reason = NoReport::ADDRESS_TAKEN.to_owned();
            self.missing.push(Unanswered {
                address: address(&answer).clone(),
                reason,
                status: None,
            });
        }
        self
    }
}
