//! Delivery: nearness, and clients that do not read.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Frame, Nsqd, RawClient, eventually, mpub_body};

/// A node in zone z1 of region r1 that prefers near consumers.
fn aware(flags: &[&str]) -> Nsqd {
    let place = [
        "-enable-experiment=topology-aware-consumption",
        "-topology-region=r1",
        "-topology-zone=z1",
    ];
    Nsqd::start(&[&place, flags].concat())
}

/// A client that has sent these settings in an IDENTIFY.
#[track_caller]
fn identified(node: &Nsqd, settings: &Value) -> RawClient {
    let mut client = node.client();
    identify(&mut client, settings);
    client
}

#[track_caller]
fn identify(client: &mut RawClient, settings: &Value) {
    client.command("IDENTIFY", Some(settings.to_string().as_bytes()));
    client.expect_ok();
}

/// A consumer of channel `c` of topic `t` with these settings.
#[track_caller]
fn consumer(node: &Nsqd, settings: &Value, rdy: u32) -> RawClient {
    let mut client = identified(node, settings);
    subscribe(node, &mut client, rdy);
    client
}

/// Subscribes and waits until the node knows how many messages the client wants.
#[track_caller]
fn subscribe(node: &Nsqd, client: &mut RawClient, rdy: u32) {
    client.command("SUB t c", None);
    client.expect_ok();
    let ready = |node: &Nsqd| {
        let clients = node.channel_stats("t", "c")["clients"].take();
        let counts = clients.as_array().cloned().unwrap_or_default();
        counts.iter().filter_map(|client| client["ready_count"].as_u64()).sum::<u64>()
    };
    let before = ready(node);
    client.command(&format!("RDY {rdy}"), None);
    eventually("RDY", || ready(node) == before + u64::from(rdy));
}

#[track_caller]
fn publish(node: &Nsqd, count: usize) {
    let mut producer = node.client();
    producer.command("MPUB t", Some(&mpub_body(&vec!["x"; count])));
    producer.expect_ok();
}

/// Reads exactly `count` messages, and answers none of them.
#[track_caller]
fn expect_messages(client: &mut RawClient, count: u64) {
    for _ in 0..count {
        client.message();
    }
    assert_eq!(client.frame_or_silence(Duration::from_millis(100)), Frame::Silence);
}

/// Deliveries to the zone, to the region, and elsewhere. A missing counter is 0.
#[track_caller]
fn localities(node: &Nsqd) -> [u64; 3] {
    let stats = node.channel_stats("t", "c");
    ["zone_local_msg_count", "region_local_msg_count", "global_msg_count"]
        .map(|counter| stats[counter].as_u64().unwrap_or(0))
}

#[test]
fn messages_go_to_the_zone_then_to_the_region_then_anywhere() {
    let far = json!({"topology_region": "r9", "topology_zone": "z9"});
    let neighbour = json!({"topology_region": "r1", "topology_zone": "z2"});
    let near = json!({"topology_region": "r1", "topology_zone": "z1"});
    for (index, settings) in [&near, &neighbour].into_iter().enumerate() {
        let node = aware(&[]);
        let mut others = vec![consumer(&node, &far, 100)];
        if index == 0 {
            others.push(consumer(&node, &neighbour, 100));
        }
        let mut chosen = consumer(&node, settings, 100);
        let mut producer = node.client();
        for count in 1..=20 {
            producer.publish("t", b"x");
            let all = |node: &Nsqd| localities(node).iter().sum::<u64>();
            eventually("a delivery", || all(&node) == count);
        }
        // A consumer is preferred only while it is ready, which takes a moment after a delivery.
        let counts = localities(&node);
        assert!(counts[index] >= 16, "{counts:?} of 20");
        expect_messages(&mut chosen, counts[index]);
        // The others are in the order of `counts`, from its end.
        for (other, count) in others.iter_mut().zip(counts.into_iter().rev()) {
            expect_messages(other, count);
        }
    }
}

#[test]
fn messages_from_the_disk_are_counted_by_nearness_as_well() {
    let node = aware(&["-mem-queue-size=0"]);
    node.create_channel("t", "c");
    publish(&node, 10);
    let near = json!({"topology_region": "r1", "topology_zone": "z1"});
    let mut near = consumer(&node, &near, 10);
    for _ in 0..10 {
        near.take();
    }
    assert_eq!(localities(&node), [10, 0, 0]);
}

#[test]
fn a_client_that_does_not_say_where_it_is_is_far() {
    let node =
        Nsqd::start(&["-enable-experiment=topology-aware-consumption", "-topology-region=r1"]);
    let mut silent = node.client();
    subscribe(&node, &mut silent, 1);
    publish(&node, 1);
    silent.take();
    let mut nameless = consumer(&node, &json!({"topology_region": "", "topology_zone": ""}), 1);
    drop(silent);
    eventually("the first one is gone", || node.channel_stats("t", "c")["client_count"] == 1);
    publish(&node, 1);
    nameless.take();
    assert_eq!(localities(&node), [0, 0, 2]);
}

#[test]
fn a_client_that_writes_but_does_not_read_loses_its_connection_and_what_it_held() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let mut producer = node.client();
    for _ in 0..40 {
        producer.publish("t", &vec![b'x'; 1_000_000]); // more than both sockets' buffers hold
    }
    // The client comes last, so that its short heartbeat does not run during the publishes.
    let mut stuck = identified(&node, &json!({"heartbeat_interval": 1_000}));
    stuck.send(b"SUB t c\nRDY 2500\n");
    stuck.expect_ok();
    stuck.message();
    eventually("the connection ends", || {
        let _ = stuck.try_send(b"NOP\n");
        node.channel_stats("t", "c")["client_count"] == 0
    });
    let stats = node.channel_stats("t", "c");
    assert_eq!((&stats["depth"], &stats["in_flight_count"]), (&json!(40), &json!(0)));
}
