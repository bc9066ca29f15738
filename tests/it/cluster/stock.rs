//! Stock nsqds that register with a cluster as with nsqlookupds.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::{Cluster, Nsqd, Stock, eventually_ok, for_a_while, stock_program};

/// How often each TCP port is in the answer's `producers`; empty for a 404.
#[track_caller]
fn listed(node: &Nsqd, path: &str) -> BTreeMap<u64, usize> {
    let mut counts = BTreeMap::new();
    let answer = crate::support::get(&node.lookup_http(), path).expect("an answer");
    let json = answer.json();
    for producer in json["producers"].as_array().into_iter().flatten() {
        *counts.entry(producer["tcp_port"].as_u64().expect("a port")).or_default() += 1;
    }
    counts
}

/// Waits until `/lookup?topic=t` and `/nodes` of all `nodes` list the nsqd this many times.
#[track_caller]
fn wait_for(nodes: &[&Nsqd], nsqd: &Stock, lookup: usize, in_nodes: usize) {
    let port = u64::from(nsqd.tcp_port());
    for node in nodes {
        for (path, want) in [("/lookup?topic=t", lookup), ("/nodes", in_nodes)] {
            eventually_ok(&format!("{path} lists the nsqd {want} times"), || {
                let counts = listed(node, path);
                if counts.get(&port).copied().unwrap_or(0) == want {
                    Ok(())
                } else {
                    Err(format!("{counts:?}"))
                }
            });
        }
    }
}

fn lookup_tcp(nodes: &[Nsqd]) -> Vec<String> {
    nodes.iter().map(Nsqd::lookup_tcp).collect()
}

#[test]
#[ignore = "needs NSQ 1.3.0 in NSQ_BIN_DIR"]
fn a_stock_nsqd_registered_at_every_node_is_listed_once() {
    let program = stock_program("nsqd");
    let cluster = Cluster::of(3);
    let nsqd = Stock::nsqd(&program, &lookup_tcp(&cluster.nodes));
    let nodes: Vec<&Nsqd> = cluster.nodes.iter().collect();
    wait_for(&nodes, &nsqd, 0, 1);
    nsqd.post_ok("/topic/create?topic=t", b"");
    nsqd.post_ok("/channel/create?topic=t&channel=c", b"");
    wait_for(&nodes, &nsqd, 1, 1);
    for node in &nodes {
        eventually_ok("the channel is known", || {
            let lookup = node.get("/lookup?topic=t").json();
            if lookup["channels"] == serde_json::json!(["c"]) {
                Ok(())
            } else {
                Err(lookup.to_string())
            }
        });
    }
    nsqd.post_ok("/topic/delete?topic=t", b"");
    wait_for(&nodes, &nsqd, 0, 1);
    drop(nsqd);
    for node in &nodes {
        eventually_ok("the nsqd is gone with its connections", || {
            let counts = listed(node, "/nodes");
            if counts.len() == 3 { Ok(()) } else { Err(format!("{counts:?}")) }
        });
    }
}

#[test]
#[ignore = "needs NSQ 1.3.0 in NSQ_BIN_DIR"]
fn a_stock_nsqd_that_hangs_is_hidden_after_the_inactive_producer_timeout_and_comes_back() {
    let program = stock_program("nsqd");
    // A little more than the 15 s between two PINGs.
    let cluster = Cluster::with(2, &["-inactive-producer-timeout=17s"]);
    let nsqd = Stock::nsqd(&program, &lookup_tcp(&cluster.nodes[..1]));
    nsqd.post_ok("/topic/create?topic=t", b"");
    let nodes: Vec<&Nsqd> = cluster.nodes.iter().collect();
    wait_for(&nodes, &nsqd, 1, 1);
    nsqd.freeze();
    wait_for(&nodes, &nsqd, 0, 0);
    nsqd.thaw();
    wait_for(&nodes, &nsqd, 1, 1);
}

#[test]
#[ignore = "needs NSQ 1.3.0 in NSQ_BIN_DIR"]
fn a_tombstone_hides_a_stock_nsqd_everywhere_for_its_lifetime() {
    let program = stock_program("nsqd");
    // The test must see the tombstone at each node before it ends.
    let cluster = Cluster::with(3, &["-tombstone-lifetime=20s"]);
    let nsqd = Stock::nsqd(&program, &lookup_tcp(&cluster.nodes[..2]));
    nsqd.post_ok("/topic/create?topic=t", b"");
    nsqd.post_ok("/topic/create?topic=other", b"");
    let nodes: Vec<&Nsqd> = cluster.nodes.iter().collect();
    wait_for(&nodes, &nsqd, 1, 1);
    // The request goes to a node that the nsqd is not connected to.
    let path = format!("/topic/tombstone?topic=t&node={}", nsqd.http());
    let answer = crate::support::post(&cluster.nodes[2].lookup_http(), &path, b"");
    assert_eq!(answer.expect("an answer").status, 200);
    wait_for(&nodes, &nsqd, 0, 1);
    let of_nsqd = cluster.nodes[0].get("/nodes").json()["producers"]
        .as_array()
        .expect("producers")
        .iter()
        .find(|producer| producer["tcp_port"] == nsqd.tcp_port())
        .expect("it is listed")
        .clone();
    assert_eq!(of_nsqd["topics"], serde_json::json!(["other", "t"]));
    assert_eq!(of_nsqd["tombstones"], serde_json::json!([false, true]));
    wait_for(&nodes, &nsqd, 1, 1);
}

#[test]
#[ignore = "needs NSQ 1.3.0 in NSQ_BIN_DIR"]
fn a_stock_nsqd_survives_the_death_of_the_node_it_is_registered_with() {
    let program = stock_program("nsqd");
    let mut cluster = Cluster::of(3);
    let one = Stock::nsqd(&program, &lookup_tcp(&cluster.nodes[..1]));
    let two = Stock::nsqd(&program, &lookup_tcp(&cluster.nodes[..2]));
    for nsqd in [&one, &two] {
        nsqd.post_ok("/topic/create?topic=t", b"");
        nsqd.post_ok("/channel/create?topic=t&channel=c", b"");
        wait_for(&cluster.nodes.iter().collect::<Vec<_>>(), nsqd, 1, 1);
    }
    cluster.nodes[0].kill();
    let others = [&cluster.nodes[1], &cluster.nodes[2]];
    for_a_while(Duration::from_secs(6), "who is registered elsewhere too stays", || {
        others
            .iter()
            .all(|node| listed(node, "/lookup?topic=t").get(&two.tcp_port().into()) == Some(&1))
    });
    wait_for(&others, &one, 0, 0);
    let lookup = others[1].get("/lookup?topic=t").json();
    assert_eq!(lookup["channels"], serde_json::json!(["c"]), "{lookup}");
    cluster.nodes[0].launch();
    let all: Vec<&Nsqd> = cluster.nodes.iter().collect();
    for nsqd in [&one, &two] {
        wait_for(&all, nsqd, 1, 1);
    }
}
