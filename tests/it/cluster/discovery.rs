//! A cluster of nodes: each one answers for all.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use crate::replication::replicas::wait_for_replicas;
use crate::support::{Cluster, FixedPorts, Nsqd, eventually, for_a_while, get, post, put_pipe};

#[test]
fn any_node_answers_lookup_for_topics_of_all_nodes() {
    let cluster = Cluster::of(3);
    for (index, node) in cluster.nodes.iter().enumerate() {
        node.create_channel("shared", &format!("c{index}"));
        node.create_channel(&format!("only{index}"), "c");
    }
    cluster.wait_for_lookup("shared", &[0, 1, 2], &[0, 1, 2]);
    for index in 0..3 {
        cluster.wait_for_lookup(&format!("only{index}"), &[0, 1, 2], &[index]);
    }
    for node in &cluster.nodes {
        eventually("the channels of all nodes are in one answer", || {
            let lookup = node.get("/lookup?topic=shared").json();
            lookup["channels"] == serde_json::json!(["c0", "c1", "c2"])
        });
    }
}

#[test]
fn a_deleted_topic_is_gone_everywhere_and_stays_gone() {
    let cluster = Cluster::of(3);
    cluster.nodes[1].create_channel("t", "c");
    cluster.wait_for_lookup("t", &[0, 1, 2], &[1]);
    cluster.nodes[1].post_ok("/topic/delete?topic=t", b"");
    cluster.wait_for_lookup("t", &[0, 1, 2], &[]);
    for_a_while(Duration::from_secs(3), "the topic stays away", || {
        cluster.nodes.iter().all(|node| {
            let lookup = node.get("/lookup?topic=t");
            lookup.status == 404 || lookup.json()["producers"] == serde_json::json!([])
        })
    });
}

#[test]
fn a_topic_that_a_lookup_port_has_deleted_comes_back_with_a_publish_or_a_failover() {
    let mut cluster = Cluster::with(2, &["-replicas=2"]);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
    }
    wait_for_replicas(&cluster.nodes[0], "t");
    cluster.wait_for_lookup("t", &[0, 1], &[0, 1]);
    let deletion = post(&cluster.nodes[1].lookup_http(), "/topic/delete?topic=t", b"");
    assert_eq!(deletion.unwrap().status, 200);
    cluster.wait_for_lookup("t", &[0, 1], &[]);

    cluster.nodes[0].post_ok("/pub?topic=t", b"new");
    cluster.wait_for_lookup("t", &[0, 1], &[0]);
    assert_eq!(cluster.nodes[1].get("/channels?topic=t").json()["channels"][0], "c");

    assert!(cluster.nodes[0].terminate().success());
    cluster.wait_for_lookup("t", &[1], &[1]);
}

#[test]
fn a_node_is_not_ready_while_it_waits_for_the_clusters_topics() {
    let seed = Nsqd::start(&[]);
    seed.create_channel("t", "c");
    seed.freeze();
    let mut node = Nsqd::prepare(&["-init-grace=1h"]);
    node.set_seeds(vec![seed.gossip()]);
    node.launch();
    let probes =
        || [node.http(), node.lookup_http()].map(|port| get(&port, "/health/ready").unwrap());
    eventually("the node has started", || probes().iter().all(|it| it.text().contains("JOINING")));
    seed.thaw();
    eventually("the node is ready", || probes().iter().all(|it| it.status == 200));
    assert_eq!(node.get("/lookup?topic=t").status, 200);
}

#[test]
fn a_killed_node_leaves_the_answers_and_comes_back_once() {
    let mut cluster = Cluster::of(3);
    for index in [0, 2] {
        cluster.nodes[index].create_channel("t", "c");
    }
    cluster.wait_for_lookup("t", &[0, 1, 2], &[0, 2]);
    cluster.nodes[2].kill();
    cluster.wait_for_lookup("t", &[0, 1], &[0]);
    cluster.wait_until_known(&[0, 1]);

    cluster.nodes[2].launch();
    cluster.wait_for_lookup("t", &[0, 1, 2], &[0, 2]);
    cluster.wait_until_known(&[0, 1, 2]);
}

#[test]
fn a_node_that_is_stopped_says_goodbye() {
    let mut cluster = Cluster::of(3);
    cluster.nodes[1].create_channel("t", "c");
    cluster.wait_for_lookup("t", &[0, 1, 2], &[1]);
    assert!(cluster.nodes[1].terminate().success());
    cluster.wait_for_lookup("t", &[0, 2], &[]);
    cluster.wait_until_known(&[0, 2]);
    // Without a goodbye, the others would take it for down.
    for index in [0, 2] {
        eventually("the node has left", || {
            let metrics = cluster.nodes[index].get("/metrics").text();
            metrics.contains("grapevine_gossip_members{state=\"left\"} 1\n")
        });
    }
}

#[test]
fn a_cluster_works_on_without_its_seed() {
    let mut cluster = Cluster::of(3);
    let dead = cluster.nodes[0].gossip();
    cluster.nodes[0].kill();
    cluster.nodes[1].create_channel("t", "c");
    cluster.wait_for_lookup("t", &[1, 2], &[1]);

    // A new node with one dead and one living seed, and a restart whose only seed is dead.
    let mut joining = Nsqd::prepare(&[]);
    joining.set_seeds(vec![dead, cluster.nodes[2].gossip()]);
    joining.launch();
    cluster.nodes.push(joining);
    cluster.wait_until_known(&[1, 2, 3]);
    cluster.wait_for_lookup("t", &[1, 2, 3], &[1]);
    cluster.nodes[1].restart();
    cluster.wait_for_lookup("t", &[1, 2, 3], &[1]);
}

#[test]
fn a_seed_that_starts_last_is_found() {
    let mut first = Nsqd::prepare(&[]);
    let mut second = Nsqd::prepare(&[]);
    second.set_seeds(vec![first.gossip()]);
    second.launch();
    assert_eq!(second.get("/ping").text(), "OK", "a dead seed does not keep a node from starting");
    first.launch();
    let cluster = Cluster { nodes: vec![first, second] };
    cluster.wait_until_known(&[0, 1]);
}

#[test]
fn nodes_on_nsqds_flags_alone_share_a_machine() {
    let _ports = FixedPorts::wait_for_turn();
    let nodes = [Nsqd::start_like_nsqd(), Nsqd::start_like_nsqd()];
    for node in &nodes {
        node.post_ok("/pub?topic=t", b"taken");
    }
    let log = nodes[1].log();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("in use: ")).collect();
    assert!(lines.len() == 1 && lines[0].contains("; gossip is on port "), "{log}");
}

/// Bytes that look random, the same in every run.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    (0..len)
        .map(|_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 32) as u8
        })
        .collect()
}

#[test]
fn garbage_from_strangers_does_no_harm() {
    let mut cluster = Cluster::of(3);
    cluster.nodes[1].create_channel("t", "c");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    for node in &cluster.nodes {
        for seed in 0..1_000_u64 {
            let mut packet = noise(seed, 1 + (seed as usize * 37) % 1_400);
            if seed % 3 == 0 {
                packet[0] = (seed % 4) as u8; // a possible version byte
            }
            let _ = socket.send_to(&packet, node.gossip());
        }
        for (seed, address) in (0..40_u64).flat_map(|seed| {
            [node.gossip(), node.tcp(), node.http(), node.lookup_http()].map(|to| (seed, to))
        }) {
            if let Ok(mut stream) = TcpStream::connect(address) {
                let mut bytes = noise(seed, 3_000);
                if seed % 2 == 0 {
                    bytes[..4].copy_from_slice(&[0xff; 4]); // the greatest possible length
                }
                let _ = stream.write_all(&bytes);
            }
        }
    }
    cluster.wait_until_known(&[0, 1, 2]);
    cluster.wait_for_lookup("t", &[0, 1, 2], &[1]);
    for node in &mut cluster.nodes {
        assert!(node.is_running());
        assert!(!node.log().contains("panicked"), "{}", node.log());
        node.client().publish("after", b"all is well");
    }
}

#[test]
fn a_node_of_another_cluster_name_is_not_let_in() {
    let cluster = Cluster::of(2);
    cluster.nodes[0].create_channel("t", "c");
    let mut stranger = Nsqd::prepare(&["-cluster-name=another"]);
    stranger.set_seeds(vec![cluster.nodes[0].gossip()]);
    stranger.launch();
    stranger.create_channel("strange", "c");

    for_a_while(Duration::from_secs(3), "the clusters stay apart", || {
        let known = |node: &Nsqd| {
            let nodes = node.get("/nodes").json();
            nodes["producers"].as_array().map_or(0, Vec::len)
        };
        known(&stranger) <= 1 && cluster.nodes.iter().all(|node| known(node) == 2)
    });
    assert_eq!(cluster.nodes[0].get("/lookup?topic=strange").status, 404);
    assert_eq!(stranger.get("/lookup?topic=t").status, 404);
}

#[test]
fn the_first_message_of_a_topic_reaches_every_channel_the_cluster_knows() {
    let cluster = Cluster::of(3);
    cluster.nodes[0].create_channel("t", "a");
    cluster.nodes[1].create_channel("t", "b");
    cluster.nodes[1].create_channel("t", "e%23ephemeral");
    cluster.wait_for_lookup("t", &[2], &[0, 1]);
    eventually("node 2 knows the channels", || {
        cluster.nodes[2].get("/channels?topic=t").json()["channels"].as_array().map(Vec::len)
            == Some(3)
    });

    cluster.nodes[2].client().publish("t", b"first");
    let stats = cluster.nodes[2].get("/stats?format=json&topic=t").json();
    let channels: BTreeSet<&str> = stats["topics"][0]["channels"]
        .as_array()
        .expect("channels")
        .iter()
        .filter_map(|channel| channel["channel_name"].as_str())
        .collect();
    assert_eq!(channels, ["a", "b"].into(), "ephemeral ones are not made");
    for channel in ["a", "b"] {
        assert_eq!(cluster.nodes[2].consumer("t", channel, 1).take(), "first");
    }
}

#[test]
fn a_message_published_the_moment_a_node_is_up_reaches_the_channels_of_the_cluster() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[0].create_channel("t", "a");
    cluster.wait_for_lookup("t", &[1], &[0]);
    for _ in 0..3 {
        let mut joining = Nsqd::prepare(&[]);
        joining.set_seeds(vec![cluster.nodes[1].gossip()]);
        joining.launch();
        joining.post_ok("/pub?topic=t", b"at once");
        joining.wait_for_stat("t", "a", "depth", 1);
        cluster.nodes.push(joining);
    }
}

#[test]
fn names_made_through_the_lookup_api_are_known_everywhere_without_a_producer() {
    let cluster = Cluster::of(2);
    let address = cluster.nodes[0].lookup_http();
    let path = "/channel/create?topic=named&channel=c";
    assert_eq!(crate::support::post(&address, path, b"").expect("an answer").status, 200);
    for node in &cluster.nodes {
        eventually("the name is known", || {
            get(&node.lookup_http(), "/channels?topic=named")
                .is_ok_and(|answer| answer.json()["channels"] == serde_json::json!(["c"]))
        });
        assert_eq!(
            node.get("/stats?format=json&topic=named").json()["topics"],
            serde_json::json!(null)
        );
    }
}

#[test]
fn a_channel_deleted_at_every_lookup_address_is_there_for_each_of_them_once() {
    let cluster = Cluster::of(3);
    cluster.nodes[1].create_channel("t", "c");
    cluster.nodes[2].create_channel("t", "c");
    cluster.wait_for_lookup("t", &[0, 1, 2], &[1, 2]);
    // A topic may be known before its channel is.
    cluster.wait_until_agreed();
    let channels = |node: &Nsqd| node.get("/lookup?topic=t").json()["channels"].clone();
    let path = "/channel/delete?topic=t&channel=c";
    for node in &cluster.nodes {
        let delete = || crate::support::post(&node.lookup_http(), path, b"").expect("an answer");
        assert_eq!(delete().status, 200);
        let again = delete();
        assert_eq!((again.status, &*again.text()), (404, r#"{"message":"CHANNEL_NOT_FOUND"}"#));
        // All nodes know of it before the next one is asked.
        for other in &cluster.nodes {
            eventually("it is gone", || channels(other) == serde_json::json!([]));
        }
    }
    let path = "/channel/delete?topic=t&channel=never";
    let answer = crate::support::post(&cluster.nodes[0].lookup_http(), path, b"");
    assert_eq!(answer.expect("an answer").status, 404);
}

#[test]
fn a_starting_node_is_found_when_it_serves_and_not_before() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[1].create_channel("t", "c");
    assert!(cluster.nodes[1].terminate().success());
    cluster.wait_for_lookup("t", &[0], &[]);
    // The node joins the others, but cannot load its topic yet.
    let file = cluster.nodes[1].data_path().join("topics/t.topic/journal");
    let state = std::fs::read(&file).expect("the topic's state");
    let joined = cluster.nodes[0].log().matches("member up").count();
    put_pipe(&file);
    cluster.nodes[1].launch_without_waiting();
    eventually("it joins", || cluster.nodes[0].log().matches("member up").count() > joined);
    for_a_while(Duration::from_secs(1), "nobody finds it", || {
        let nodes = cluster.nodes[0].get("/nodes").json();
        nodes["producers"].as_array().is_some_and(|producers| producers.len() == 1)
    });
    assert!(cluster.nodes[1].is_running());
    std::fs::write(&file, state).expect("read at last");
    cluster.wait_for_lookup("t", &[0], &[1]);
    assert_eq!(cluster.nodes[1].get("/ping").text(), "OK", "who finds it is served");
    cluster.wait_until_known(&[0, 1]);
}

#[test]
fn a_dead_member_keeps_its_ports_at_a_node_that_hears_late_of_its_earlier_stop() {
    let mut cluster = Cluster::of(3);
    for index in [0, 1] {
        cluster.nodes[index].restart();
        cluster.wait_until_agreed();
    }
    cluster.nodes[0].kill();
    let port_of_dead = || {
        let members = cluster.nodes[1].get("/members").json()["members"].take();
        let dead = members.as_array()?.iter().find(|it| it["state"] == "down")?;
        dead["http_port"].as_u64()
    };
    eventually("the death is noticed", || port_of_dead().is_some());
    for_a_while(Duration::from_secs(2), "its ports are known", || port_of_dead() != Some(0));
}
