//! Connections between nodes that fall silent, while both ends take them for open.

use super::{Node, in_own_network, ip, wait_for_members};
use crate::support::{RawClient, eventually, get, post};

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter, ip and nft"]
fn a_home_moves_when_a_firewall_cuts_the_connections_that_it_has() {
    in_own_network(a_home_moves_when_a_firewall_cuts_the_connections_that_it_has, raise_firewall);
}

fn raise_firewall() {
    let nodes = [Node::start_as_home(1), Node::start(2), Node::start(3)];
    wait_for_members(&nodes, 3);
    let [home, other, _] = &nodes;
    other.post_ok("/pub?topic=t", "before");

    // Gossip goes on over UDP, so the home stays a member.
    home.run("nft add table ip firewall");
    home.run("nft add chain ip firewall in { type filter hook input priority 0 ; }");
    home.run("nft add rule ip firewall in iifname eth0 ip protocol tcp drop");
    eventually("the fault is named", || {
        let troubles = other.json("/health/troubles").to_string();
        troubles.contains("no replication stream to the member at 10.77.0.1:4162")
    });

    home.run("nft flush chain ip firewall in ; add rule ip firewall in tcp dport 4162 drop");
    eventually("a publish gets OK", || {
        post(&other.http(), "/pub?topic=t", b"after").is_ok_and(|it| it.status == 200)
    });
}

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter and ip"]
fn a_node_takes_its_messages_back_from_the_gateway_of_a_lost_machine() {
    in_own_network(a_node_takes_its_messages_back_from_the_gateway_of_a_lost_machine, lose_gateway);
}

fn lose_gateway() {
    let flags = ["-broadcast-address=10.77.0.1", "-msg-timeout=15m"];
    let nodes = [Node::start_with(1, &flags), Node::start_with(2, &["-gateway"])];
    wait_for_members(&nodes, 2);
    nodes[0].post_ok("/pub?topic=t", "held");
    let mut lost = RawClient::v2("10.78.2.2:4155");
    lost.command("SUB t c", None);
    lost.expect_ok();
    lost.command("RDY 10", None);
    assert_eq!(lost.message().2, "held");

    ip("link set c2 master part");
    assert_eq!(nodes[0].consumer().take(), "held");
    // Missing heartbeats would have ended the leg too, but only after a minute.
    eventually("gossip was the cause", || nodes[0].log().contains("its gateway's node is down"));
}

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter, ip and nft"]
fn a_gateway_behind_a_firewall_that_rejects_is_not_ready() {
    in_own_network(a_gateway_behind_a_firewall_that_rejects_is_not_ready, reject_third_node);
}

fn reject_third_node() {
    let nodes = [1, 2, 3].map(|number| {
        let address = format!("-broadcast-address=10.77.0.{number}");
        Node::start_with(number, &["-safety=machine", "-gateway", &address])
    });
    let probe = || get("10.78.3.2:4156", "/health/ready").expect("an answer").status;
    let streams = |event: &str| nodes[2].log().matches(event).count();
    for rejection in ["reject", "reject with tcp reset"] {
        wait_for_members(&nodes, 3);
        eventually("the third node has both streams", || {
            streams("replication stream open") >= streams("replication stream lost") + 2
                && post(&nodes[2].http(), "/pub?topic=t", b"x").is_ok_and(|it| it.status == 200)
        });
        // A stream that has outlasted the last cut works before its node is a member again.
        eventually("clients are let in", || probe() == 200);

        for (node, from) in nodes.iter().zip(["10.77.0.3", "10.77.0.3", "10.77.0.0/24"]) {
            node.run(&format!(
                "nft add table ip cut ; \
                 add chain ip cut in {{ type filter hook input priority 0 ; }} ; \
                 add rule ip cut in tcp flags rst accept ; \
                 add rule ip cut in iifname eth0 ip saddr {from} ip protocol tcp {rejection} ; \
                 add rule ip cut in iifname eth0 ip saddr {from} ip protocol udp drop"
            ));
        }
        wait_for_members(&nodes[2..], 1);
        eventually("clients go elsewhere", || probe() == 503);
        for node in &nodes {
            node.run("nft delete table ip cut");
        }
    }
}
