//! What is wrong with this node's seeds, network and limits, in sentences for an operator.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::driver::SEED_GRACE;
use super::{Handle, now_since};
use crate::cluster::{PathTrouble, SeedFailure, SeedTrouble};
use crate::node_state::{NODE_STATE_TOPICS_MAX, Quota, REGISTRATIONS_MAX};

/// Most sentences about single members. A firewall between two sites concerns many alike.
const PATH_TROUBLES_MAX: usize = 5;

impl Handle {
    /// What keeps this node from joining other members, one sentence each.
    pub fn troubles(&self) -> Vec<String> {
        let cluster = self.shared.cluster.lock();
        if cluster.is_stopped() {
            return vec![
                "gossip has stopped: another node has this id or gossip address".to_owned(),
            ];
        }
        // `other_cluster_trouble` has these, on both sides.
        let failures = cluster.seed_troubles().into_iter();
        let failures = failures.filter(|it| it.trouble != SeedTrouble::OtherCluster);
        failures.map(|failure| seed_sentence(&self.shared.seeds[failure.seed], failure)).collect()
    }

    /// Says that a seed leads from this cluster to another one of the same name, or the other way.
    pub fn other_cluster_trouble(&self) -> Option<String> {
        let at = self.shared.cluster.lock().other_cluster_at(now_since(self.shared.started).at)?;
        Some(format!(
            "the node at {at} belongs to another cluster of the same name, and a seed of one leads \
             to the other; the two stay apart"
        ))
    }

    /// Says that this node has met nobody, although none of its seeds fails.
    pub fn solitude_trouble(&self) -> Option<String> {
        let has_looked =
            *self.shared.synced.borrow() || self.shared.started.elapsed() >= SEED_GRACE;
        let cluster = self.shared.cluster.lock();
        let is_alone = has_looked && cluster.has_met_nobody() && cluster.seed_troubles().is_empty();
        is_alone.then(|| {
            let seeds = self.shared.seeds.join(", ");
            format!("this node has met no other node; no other one answers at its seeds: {seeds}")
        })
    }

    /// What `/lookup` leaves out because this node's state is full, one sentence each.
    pub fn limit_troubles(&self) -> Vec<String> {
        let cluster = self.shared.cluster.lock();
        let catalogue = cluster.catalogue();
        let mut quotas = BTreeSet::from_iter(catalogue.exhausted_quotas());
        if cluster.refused_nsqds() > 0 {
            quotas.insert(Quota::Registered);
        }
        let mut sentences = Vec::from_iter(quotas.into_iter().map(quota_sentence));
        for record in catalogue.full_nsqlookupds() {
            let host = &record.producer.broadcast_address;
            sentences.push(refusal_sentence(&format!("The nsqlookupd at {host}")));
        }
        sentences
    }

    /// What is wrong with this node's own network.
    pub fn network_trouble(&self) -> Option<String> {
        let no_udp = || self.path_sentences(|trouble| *trouble == PathTrouble::NoUdp).pop();
        self.address_trouble().or_else(no_udp)
    }

    /// What is wrong with the links to single members, one sentence each.
    pub fn link_troubles(&self) -> Vec<String> {
        self.path_sentences(|trouble| *trouble != PathTrouble::NoUdp)
    }

    fn path_sentences(&self, is_wanted: impl Fn(&PathTrouble) -> bool) -> Vec<String> {
        let port = self.local_address().port();
        let troubles = self.shared.cluster.lock().path_troubles(now_since(self.shared.started).at);
        let first = troubles.into_iter().filter(is_wanted).take(PATH_TROUBLES_MAX);
        first.map(|trouble| path_sentence(trouble, port)).collect()
    }

    /// Says that the advertised address is gone, unless no other node has ever had a use for it.
    fn address_trouble(&self) -> Option<String> {
        let addresses = *self.shared.addresses.lock();
        (addresses.is_gone && !self.shared.cluster.lock().is_unknown()).then(|| {
            format!(
                "this machine no longer has the address {}, and gossip cannot choose another; \
                 check the network, -gossip-address and -gossip-advertise-address",
                addresses.advertised.ip()
            )
        })
    }

    /// The address of a node with another key that has just tried to join.
    pub fn refused_caller(&self) -> Option<IpAddr> {
        self.shared.cluster.lock().refused_caller(now_since(self.shared.started).at)
    }

    /// Why other nodes cannot list this one until an operator acts: it has never joined and a seed
    /// refuses it, or its address is gone or belongs to another node.
    pub fn why_shut_out(&self) -> Option<String> {
        let is_synced = *self.shared.synced.borrow();
        let is_refused = || {
            let failures = self.shared.cluster.lock().seed_troubles();
            // A load balancer closes connections until some node behind it is ready.
            let mut troubles = failures.iter().map(|failure| failure.trouble);
            troubles.any(|trouble| trouble.is_refusal() && trouble != SeedTrouble::Closes)
        };
        let is_stopped = self.shared.cluster.lock().is_stopped();
        if is_stopped || (!is_synced && is_refused()) {
            let all = self.troubles().into_iter().chain(self.other_cluster_trouble());
            return Some(Vec::from_iter(all).join("; "));
        }
        self.address_trouble()
    }
}

fn refusal_sentence(who: &str) -> String {
    format!(
        "{who} refuses registrations of nsqds, so /lookup leaves out some of their topics. It has \
         a limit of {REGISTRATIONS_MAX} topics and channels."
    )
}

fn quota_sentence(quota: Quota) -> String {
    match quota {
        Quota::Registered => refusal_sentence("The node"),
        Quota::Own => format!(
            "The node has more topics and channels than it can announce, so /lookup leaves some \
             out. The limit is {NODE_STATE_TOPICS_MAX} topics, or about 100000 names. A restart \
             announces them if it is below the limit by then."
        ),
        Quota::Names => format!(
            "The node cannot keep more names of topics and channels that no nsqd has. The limit is \
             {NODE_STATE_TOPICS_MAX} topics, or about 100000 names."
        ),
    }
}

fn seed_sentence(name: &str, failure: SeedFailure) -> String {
    let what = match failure.trouble {
        SeedTrouble::Unresolved => "does not resolve to an address",
        SeedTrouble::Silent => "does not answer",
        SeedTrouble::Closes => {
            "closes the connection without an answer: it is a load balancer without a ready node, \
             or not a gossip port"
        }
        SeedTrouble::Http => {
            "is an HTTP port; a seed needs the port of -gossip-address, 4162 by default"
        }
        SeedTrouble::NotGossip => {
            "is not a gossip port; a seed needs the port of -gossip-address, 4162 by default"
        }
        SeedTrouble::OtherKey => {
            "refuses this node, because they have no gossip key in common: compare -gossip-key-file"
        }
        SeedTrouble::OtherName => {
            "refuses this node, because it has another cluster name: compare -cluster-name"
        }
        SeedTrouble::OtherVersion => {
            "speaks another version of gossip: upgrade one release at a time, or stop all nodes \
             before you upgrade them"
        }
        SeedTrouble::OtherCluster => {
            "refuses this node, because it belongs to another cluster of the same name"
        }
    };
    match failure.addr.filter(|addr| addr.to_string() != name) {
        Some(addr) => format!("seed {name} {what} (its address is {addr})"),
        None => format!("seed {name} {what}"),
    }
}

fn path_sentence(trouble: PathTrouble, own_port: u16) -> String {
    match trouble {
        PathTrouble::NoUdp => format!(
            "no member answers this node over UDP, so it gossips over TCP; open UDP port \
             {own_port} in both directions"
        ),
        PathTrouble::NoUdpTo(member) => format!(
            "member {} answers over TCP but not over UDP; open its UDP port in both directions",
            member.addr
        ),
        PathTrouble::Unreachable(member) => format!(
            "member {} is alive but does not answer at that address; check the firewall and its \
             -gossip-advertise-address",
            member.addr
        ),
        PathTrouble::StreamsStall(member) => format!(
            "TCP streams with member {} stall, so topics may be missing from /lookup; the path \
             probably drops large packets, check its MTU",
            member.addr
        ),
    }
}
