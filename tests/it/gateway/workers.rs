//! Workers behind a gateway: where they begin, and how they are counted.

use super::*;
use crate::support::{GATEWAY_PORTS, get};

#[test]
fn workers_that_do_one_job_get_the_jobs_of_all_nodes() {
    let cluster = cluster(3, &[]);
    for (index, node) in cluster.nodes.iter().enumerate() {
        node.post_ok("/mpub?topic=t", format!("{index}\n").repeat(100).as_bytes());
    }
    let job = |_| {
        let mut worker = consumer(&cluster.nodes[0], 1);
        let (id, _, body) = worker.message();
        worker.send(format!("RDY 0\nFIN {id}\n").as_bytes());
        body
    };
    assert_eq!(BTreeSet::from_iter((0..12).map(job)).len(), 3);
}

#[test]
fn a_consumer_counts_once_also_after_its_first_node_is_gone() {
    let mut cluster = cluster(3, &[]);
    let lookups = cluster.nodes.iter().map(|node| format!("-lookupd-http-address={}", node.http()));
    let lookups = Vec::from_iter(lookups);
    let (_program, [tcp, http]) = program_with(&Vec::from_iter(lookups.iter().map(String::as_str)));
    let _worker = subscribed(RawClient::v2(&tcp), 3);
    let counts_it = |node: &Nsqd| {
        let metrics = node.get("/metrics").text();
        metrics
            .lines()
            .any(|it| it.starts_with("grapevine_channel_consumers{") && it.ends_with('1'))
    };
    let counts_once = |nodes: &[Nsqd]| {
        let stats = get(&http, "/stats?format=json&topic=t").expect("an answer").json();
        let channel = &stats["topics"][0]["channels"][0];
        let clients = channel["clients"].as_array().map_or(0, Vec::len);
        let is_merged = clients == 1 && channel["clients"][0]["ready_count"] == 3;
        is_merged
            && channel["client_count"] == 1
            && nodes.iter().filter(|it| counts_it(it)).count() == 1
    };
    eventually("it counts once", || counts_once(&cluster.nodes));
    let first = cluster.nodes.iter().position(counts_it).expect("one node counts it");
    cluster.nodes.remove(first).kill();
    eventually("another node counts it", || counts_once(&cluster.nodes));
}

#[test]
fn a_job_goes_to_the_idle_worker_of_its_zone_and_to_another_zone_while_that_is_busy() {
    let mut cluster = cluster(1, &["-topology-zone=near"]);
    let mut far = Nsqd::prepare(&[&GATEWAY_PORTS[..], &["-topology-zone=far"]].concat());
    far.set_seeds(vec![cluster.nodes[0].gossip()]);
    far.launch();
    cluster.nodes.push(far);
    cluster.wait_for_lookup("t", &[1], &[0]);
    let node = &cluster.nodes[0];
    let mut far_worker = consumer(&cluster.nodes[1], 1);
    let mut near_worker = consumer(node, 1);
    eventually("both have a credit", || {
        let stats = node.channel_stats("t", "c");
        stats["clients"][0]["ready_count"] == 1 && stats["clients"][1]["ready_count"] == 1
    });
    node.post_ok("/pub?topic=t", b"first");
    assert_eq!(near_worker.message().2, "first");
    node.post_ok("/pub?topic=t", b"second");
    assert_eq!(far_worker.take(), "second");
}
