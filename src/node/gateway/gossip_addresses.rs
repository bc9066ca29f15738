//! The addresses of other nodes' machines, as gossip knows them.
//!
//! A restarted pod has a new address. Gossip knows it at once, but DNS often only after 30 s.

use std::net::IpAddr;

use grapevine_gossip::{Handle, Producer};
use grapevine_net::AddressHints;
use grapevine_protocol::documents::MemberState;

#[derive(Debug)]
pub(super) struct GossipAddresses {
    gossip: Handle,
}

impl GossipAddresses {
    pub(super) const fn new(gossip: Handle) -> Self {
        Self { gossip }
    }
}

impl AddressHints for GossipAddresses {
    fn address_of(&self, host: &str) -> Option<IpAddr> {
        let members = self.gossip.members();
        let mut running = members.iter().filter(|member| member.state != MemberState::Down);
        let member = running.find(|member| {
            member.record.as_ref().is_some_and(|record| names_own_machine(host, &record.producer))
        })?;
        Some(member.address.ip())
    }
}

/// Whether `node` announces `host`, and that is its hostname with or without a domain. Any other
/// name may be a proxy's, whose port could belong to another server on the node's machine.
fn names_own_machine(host: &str, node: &Producer) -> bool {
    host == node.broadcast_address && host.split('.').next() == node.hostname.split('.').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_proxy_does_not_lead_to_the_machine_behind_it() {
        let node = |broadcast_address: &str| Producer {
            hostname: "nsqd-0".to_owned(),
            broadcast_address: broadcast_address.to_owned(),
            ..Producer::default()
        };
        for own in ["nsqd-0", "nsqd-0.headless.default.svc"] {
            assert!(names_own_machine(own, &node(own)), "{own}");
        }
        for other in ["proxy.example.org", "nsqd-01", "10.0.0.1"] {
            assert!(!names_own_machine(other, &node(other)), "{other}");
        }
        assert!(!names_own_machine("nsqd-0.elsewhere", &node("nsqd-0.here")));
    }
}
