//! The DNS names of the seeds, and the addresses to which they lead.

use std::net::SocketAddr;
use std::time::Duration;

use super::node::{BALANCER, Node};
use super::{World, nanos};

impl World<'_> {
    /// The seeds of a node, as its operator has written them.
    pub(super) fn seed_names(&self, index: usize) -> Vec<String> {
        let domain = if self.nodes[index].is_in_other_cluster { "other" } else { "own" };
        let name = |seed| match self.plan.has_balancer {
            true => BALANCER.to_string(),
            false => format!("seed{seed}.{domain}.example:4162"),
        };
        (0..self.plan.seeds.len()).map(name).collect()
    }

    /// Lets the machines that run keep the present answers for `ttl`.
    pub(super) fn cache_dns_answers(&mut self, ttl: Duration) {
        self.dns_stale_until = self.now + nanos(ttl);
        let addrs = Vec::from_iter(self.nodes.iter().map(Node::addr));
        let answers = Vec::from_iter(self.plan.seeds.iter().map(|at| addrs.get(*at).copied()));
        for node in &mut self.nodes {
            node.cached_answers = node.cluster.is_some().then(|| answers.clone());
        }
    }

    /// The answer that a node gets for one of its seeds.
    pub(super) fn resolve(&self, index: usize, seed: usize) -> Option<SocketAddr> {
        if self.plan.has_balancer {
            return Some(BALANCER);
        }
        let asker = &self.nodes[index];
        let named = self.nodes.get(*self.plan.seeds.get(seed)?)?;
        // A node without an id joins whichever cluster it meets, so no rule could keep it out.
        let has_id = |node: &Node| node.cluster.as_ref().is_some_and(|it| it.id().is_drawn());
        if asker.is_in_other_cluster {
            return has_id(named).then(|| named.addr());
        }
        let is_stale = self.now < self.dns_stale_until;
        match &asker.cached_answers {
            Some(cached) if is_stale && (has_id(asker) || !named.is_in_other_cluster) => {
                cached[seed]
            }
            None if is_stale && named.cached_answers.is_some() => None,
            _ => (!named.is_in_other_cluster).then(|| named.addr()),
        }
    }
}
