//! The DNS names among the seeds, which tell whether two groups with different ids belong together.
//!
//! A node of release 0.6.0 could not decode names in a hello or a node state. So a caller sends its
//! names only after a refusal, and the node that it calls asks members for theirs when it needs
//! them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::seq::IteratorRandom;

use super::Cluster;
use crate::identity::Identity;
use crate::message::{Message, SEED_NAMES_BYTES_MAX};

/// How many members are asked for their names after a refusal, and how often at most.
const ASKED_MEMBERS: usize = 4;
const ASK_PERIOD: Duration = Duration::from_secs(1);

/// Most members whose names are remembered.
const REMEMBERED_MAX: usize = 32;

/// The names of seeds, each as `host:port`.
#[derive(Debug, Default)]
pub(super) struct SeedNames {
    own: Vec<String>,
    of_members: BTreeMap<Identity, Vec<String>>,
    asked_at: Option<Moment>,
    /// The node that gets the own names with the next call.
    introduces_at: Option<SocketAddr>,
}

impl SeedNames {
    /// The names for a call to `to`, if it follows a refusal there.
    pub(super) fn take_introduction(&mut self, to: SocketAddr) -> Option<Vec<String>> {
        self.introduces_at.take_if(|it| *it == to).map(|_| self.own.clone())
    }
}

/// A name in the form in which names are compared. `None`: the host says nothing about a machine.
fn name_of(host: &str, port: u16) -> Option<String> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let is_address = host.starts_with('[') || host.parse::<std::net::IpAddr>().is_ok();
    (!is_address && !host.is_empty() && host != "localhost").then(|| format!("{host}:{port}"))
}

impl Cluster {
    /// Takes the seeds as the operator has written them, each as `host:port`.
    pub fn set_seed_names(&mut self, seeds: &[String]) {
        let mut bytes = 0;
        for seed in seeds {
            let Some((host, port)) = seed.rsplit_once(':') else { continue };
            let Some(name) = port.parse().ok().and_then(|port| name_of(host, port)) else {
                continue;
            };
            bytes += name.len();
            if bytes <= SEED_NAMES_BYTES_MAX {
                self.seed_names.own.push(name);
            }
        }
    }

    /// Whether a seed is a name, which may lead to another machine each time.
    pub(super) fn has_seed_names(&self) -> bool {
        !self.seed_names.own.is_empty()
    }

    /// Calls a node of another group again, this time with the names of this node's seeds.
    pub(super) fn introduce_at(&mut self, addr: SocketAddr) {
        mutant!(KeepsSeedNamesToItself, return);
        if !self.seed_names.own.is_empty() {
            self.seed_names.introduces_at = Some(addr);
            // Another call to the seed's address may lead to yet another node.
            self.join.add_seed_addr(addr);
            self.join.call_again(addr);
        }
    }

    /// Whether one of a caller's seeds is a seed of this group too, or the name of a member's host.
    pub(super) fn is_named_by(&mut self, now: Moment, theirs: &[String]) -> bool {
        if theirs.is_empty() {
            return false;
        }
        mutant!(MergesWithAnyName, return true);
        // A member that has restarted may have other seeds now.
        let active = self.membership.active();
        let runs = |it: &Identity| active.get(&it.node).is_some_and(|now| now.epoch == it.epoch);
        self.seed_names.of_members.retain(|member, _| runs(member));

        let of_members = self.seed_names.of_members.values().flatten();
        let is_seed = self.seed_names.own.iter().chain(of_members).any(|it| theirs.contains(it));
        let is_named = is_seed || self.host_names().any(|it| theirs.contains(&it));
        if !is_named {
            self.ask_for_seed_names(now);
        }
        is_named
    }

    /// The names of the members' machines, each with its gossip port.
    fn host_names(&self) -> impl Iterator<Item = String> {
        let members = self.membership.active().values().copied().chain([self.membership.me()]);
        let records = members.filter_map(|it| Some((self.record_of(&it)?, it.addr.port())));
        records.flat_map(|(record, port)| {
            let hosts = [&record.producer.hostname, &record.producer.broadcast_address];
            hosts.into_iter().filter_map(move |host| name_of(host, port))
        })
    }

    /// Asks some members for their seeds, so that the caller's next attempt may succeed.
    fn ask_for_seed_names(&mut self, now: Moment) {
        if self.seed_names.asked_at.is_some_and(|at| now.since(at) < ASK_PERIOD) {
            return;
        }
        self.seed_names.asked_at = Some(now);
        let members = self.membership.active().values().copied();
        let members = Vec::from_iter(members.filter(|it| self.may_be_of_this_release(it)));
        for member in members.into_iter().sample(&mut self.rng, ASKED_MEMBERS) {
            self.send_to_member(now, member, Message::AskSeedNames);
        }
    }

    pub(super) fn answer_with_seed_names(&mut self, now: Moment, peer: Identity) {
        if !self.seed_names.own.is_empty() {
            self.send_to_member(now, peer, Message::SeedNames(self.seed_names.own.clone()));
        }
    }

    pub(super) fn take_seed_names(&mut self, member: Identity, names: Vec<String>) {
        let of_members = &mut self.seed_names.of_members;
        if of_members.len() >= REMEMBERED_MAX {
            of_members.pop_first();
        }
        of_members.insert(member, names);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_as_in_dns_and_addresses_are_no_names() {
        assert_eq!(name_of("NSQ.Example.org.", 4162).as_deref(), Some("nsq.example.org:4162"));
        for host in ["10.0.0.1", "[fe80::1%eth0]", "::1", "localhost", ""] {
            assert_eq!(name_of(host, 4162), None, "{host}");
        }
    }
}
