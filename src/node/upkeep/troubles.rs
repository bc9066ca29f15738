//! What is wrong with this node, for `/health/ready`, `/health/troubles` and the metrics.

use crate::node::registry::Registry;

const TOO_FEW_NODES: &str = "too few nodes are in reach for -min-replicas; publishes are refused";
const BOUND_REACHED: &str = "-max-disk-bytes is reached; publishes are refused";

impl Registry {
    /// Why publishers should go to other nodes; `None` if this one is ready.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        let gossip = self.cluster.handle();
        // The empty name matches only rules for all topics.
        let all_have_copies = || self.replication.replicas_of("").0 > 1;
        Some(match self.startup.is_over() {
            false => self.startup.text(),
            true if self.drain.is_on() => "DRAINING".to_owned(),
            true if !self.health.is_ok() => self.health.text(),
            true if self.room.is_over() => format!("NOK - {BOUND_REACHED}"),
            true if self.replication.lacks_nodes(self.clock.moment()) && all_have_copies() => {
                format!("NOK - {TOO_FEW_NODES}")
            }
            // Consumers that ask the cluster would not find the messages.
            true if gossip.is_shut_out() => format!("NOK - {}", gossip.troubles().join("; ")),
            true => return None,
        })
    }

    /// All that needs an operator, one sentence each. A start and a drain need none.
    pub(crate) fn troubles(&self) -> Vec<String> {
        let missing = self.replication.messages_short_of_copies();
        let own = [
            (!self.health.is_ok()).then(|| self.health.text()),
            self.room.is_over().then(|| BOUND_REACHED.to_owned()),
            self.replication.lacks_nodes(self.clock.moment()).then(|| TOO_FEW_NODES.to_owned()),
            (missing > 0).then(|| format!("{missing} messages have fewer copies than asked for")),
        ];
        own.into_iter().flatten().chain(self.cluster.handle().troubles()).collect()
    }
}
