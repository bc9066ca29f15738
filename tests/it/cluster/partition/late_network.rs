//! A node that starts before the network of its cluster is up.

use super::{Node, in_own_network};
use crate::support::eventually;

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter and ip"]
fn a_guessed_address_gives_way_to_one_with_a_route_to_a_seed() {
    in_own_network(a_guessed_address_gives_way_to_one_with_a_route_to_a_seed, add_network);
}

fn add_network() {
    // Like Docker's bridge, neither of the node's two networks leads to its seed.
    let flags = ["-gossip-address=0.0.0.0:4162"];
    let node = Node::start_with_seed(1, "10.79.0.2", &flags);
    node.run("ip addr add 10.79.0.1/24 dev eth0");
    eventually("the node gossips in the network of its seed", || {
        node.json("/members")["members"][0]["gossip_address"] == "10.79.0.1:4162"
    });
}
