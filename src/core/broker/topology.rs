//! Decides how near a consumer is to a node, by the zones and regions that they name.

use crate::Locality;

/// The zone and the region of a node or a client. Either may be empty.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Topology<'a> {
    zone: &'a str,
    region: &'a str,
}

impl<'a> Topology<'a> {
    /// Takes the values of `topology_zone` and `topology_region`.
    pub const fn new(zone: &'a str, region: &'a str) -> Self {
        Self { zone, region }
    }

    /// The zone.
    pub const fn zone(self) -> &'a str {
        self.zone
    }

    /// The region.
    pub const fn region(self) -> &'a str {
        self.region
    }

    /// The topology of this consumer's legs. Its messages pass its gateway, so that is its place
    /// unless it names one.
    #[must_use]
    pub fn behind(self, gateway: Self) -> Self {
        if self == Self::default() { gateway } else { self }
    }

    /// How near a leg of a gateway is to this node.
    pub fn locality_of_leg(self, leg: Self) -> Locality {
        // An empty zone matches nothing. Otherwise clients without a zone would count as local.
        let is_same = |ours: &str, theirs: &str| !ours.is_empty() && ours == theirs;
        if is_same(self.zone, leg.zone) {
            Locality::Zone
        } else if is_same(self.region, leg.region) {
            Locality::Region
        } else {
            Locality::Global
        }
    }

    /// The same for any other consumer. As in NSQ, its place counts only with the experiment.
    pub fn locality_of_client(self, client: Self, is_topology_aware: bool) -> Locality {
        if is_topology_aware { self.locality_of_leg(client) } else { Locality::Global }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leg_is_where_its_gateway_is_unless_its_consumer_names_a_place() {
        let node = Topology::new("a", "east");
        let of_leg = |consumer: Topology<'_>| node.locality_of_leg(consumer.behind(node));
        assert_eq!(of_leg(Topology::default()), Locality::Zone);
        assert_eq!(of_leg(Topology::new("", "east")), Locality::Region);
        assert_eq!(of_leg(Topology::new("b", "")), Locality::Global);
        assert_eq!(node.locality_of_client(node, false), Locality::Global);
        assert_eq!(Topology::default().locality_of_leg(Topology::default()), Locality::Global);
    }
}
