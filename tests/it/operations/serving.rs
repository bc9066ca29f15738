//! `/health/serving`, the readiness of a pod on Kubernetes.

use crate::support::{Cluster, Nsqd, eventually};

fn serving(node: &Nsqd) -> String {
    node.get("/health/serving").text()
}

fn fill(node: &Nsqd) {
    node.create_channel("t", "c");
    eventually("the node is full", || {
        node.post("/pub?topic=t", &[b'x'; 500_000]);
        node.get("/health/ready").status == 503
    });
}

/// A node that waits for others in vain. After a minute it serves anyway, as each node does.
fn waiting_in_vain() -> Nsqd {
    let mut node = Nsqd::prepare(&["-replicas=2"]);
    node.set_seeds(vec![node.gossip()]);
    node.launch();
    node
}

/// Shows that nodes which have started after `earlier` do not serve because their minute is over.
#[track_caller]
fn assert_still_waits(earlier: &Nsqd) {
    assert!(serving(earlier).starts_with("JOINING: "), "{}", serving(earlier));
}

#[test]
fn a_full_node_gets_clients_only_if_no_other_node_takes_publishes() {
    let cluster = Cluster::with(2, &["-max-disk-bytes=8000000"]);
    let all_serve = || cluster.nodes.iter().all(|node| serving(node) == "OK");
    eventually("both serve", all_serve);
    fill(&cluster.nodes[0]);
    eventually("publishers go to the other node", || {
        serving(&cluster.nodes[0]).contains("-max-disk-bytes is reached")
    });
    assert_eq!(serving(&cluster.nodes[1]), "OK");
    fill(&cluster.nodes[1]);
    eventually("consumers can get in", all_serve);
}

#[test]
fn a_node_does_not_serve_before_its_seed_answers() {
    let earlier = waiting_in_vain();
    let mut seed = Nsqd::prepare(&[]);
    let mut node = Nsqd::prepare(&[]);
    node.set_seeds(vec![seed.gossip()]);
    node.launch();
    eventually("it takes publishes", || node.get("/health/ready").status == 200);
    assert!(serving(&node).starts_with("JOINING: "), "{}", serving(&node));
    seed.launch();
    eventually("it has joined", || serving(&node) == "OK");
    assert_still_waits(&earlier);
}

#[test]
fn a_node_that_is_its_own_seed_serves_at_once_unless_it_needs_replicas() {
    let earlier = waiting_in_vain();
    let own_seed = |flags: &[&str]| {
        let mut node = Nsqd::prepare(flags);
        node.set_seeds(vec![node.gossip()]);
        node.launch();
        node
    };
    let single = own_seed(&[]);
    eventually("it serves", || serving(&single) == "OK");

    let first = own_seed(&["-replicas=2"]);
    eventually("it waits", || serving(&first).starts_with("JOINING: this node is alone"));
    let _second = Nsqd::start(&[&format!("-gossip-seed-address={}", first.gossip())]);
    eventually("it serves", || serving(&first) == "OK");
    assert_still_waits(&earlier);
}

#[test]
fn a_first_node_with_safety_waits_for_the_others() {
    let mut first = Nsqd::prepare(&["-safety=machine"]);
    first.set_seeds(vec![first.gossip()]);
    first.launch();
    eventually("it has found only itself", || {
        serving(&first).contains("JOINING: this node is alone")
    });
    let mut second = Nsqd::prepare(&["-safety=machine"]);
    second.set_seeds(vec![first.gossip()]);
    second.launch();
    eventually("both serve", || serving(&first) == "OK" && serving(&second) == "OK");
}
