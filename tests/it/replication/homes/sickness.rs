//! A home that cannot work gives up its topics.

use super::{GatewayPorts, Homed, home_among, is_home, is_repeat};
use crate::support::{Frame, Nsqd, Trouble, assert_says, eventually, tool};

const FLAGS: [&str; 2] = ["-replicas=2", "-takeover-after=1s"];

/// Three nodes with replicas. The home has the trouble.
fn with_trouble_at_home(trouble: &Trouble) -> Homed {
    let mut homed = Homed::around("", |policy| trouble.node_with(&[FLAGS[0], FLAGS[1], policy]));
    homed.join(&FLAGS);
    homed.join(&FLAGS);
    homed.wait_for_replicas();
    homed
}

/// Publishes as a client does that repeats what got no `OK`.
fn publish(node: &Nsqd, body: &str) {
    eventually("it is stored", || node.post("/pub?topic=t", body.as_bytes()).status == 200);
}

/// The next `count` messages, without those that may come again because they were finished last.
fn next_messages(node: &Nsqd, count: usize) -> Vec<String> {
    let mut consumer = node.consumer("t", "c", 1);
    let bodies = std::iter::repeat_with(|| consumer.take());
    let is_old = |body: &str| body.starts_with("replicated") || body.starts_with("through");
    bodies.filter(|body| !is_old(body)).take(count).collect()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_home_whose_disk_hangs_is_replaced_and_takes_part_again_afterwards() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let homed = with_trouble_at_home(&disk);
    publish(homed.node(1), "before");
    disk.begin();
    publish(homed.node(1), "during");
    home_among(&homed.cluster, &[1, 2]);
    assert_eq!(next_messages(homed.node(2), 2), ["before", "during"]);

    assert_eq!(homed.node(0).get("/health/ready").status, 503);
    assert_eq!(homed.node(0).post("/pub?topic=t", b"refused").status, 503);
    assert_says(homed.node(1), "status", 1, "The disk does not answer");
    assert_eq!(homed.node(0).post("/cluster/empty?topic=t", b"").json()["message"], "DISK_HANGS");
    let seek = homed.node(0).get("/channel/seek?topic=t&channel=c&to=oldest");
    assert_eq!(seek.json()["message"], "DISK_HANGS");
    homed.node(0).post_ok("/drain", b"");
    assert_eq!(homed.node(0).post("/undrain", b"").json()["message"], "DISK_HANGS");

    disk.end();
    eventually("the drain ends", || homed.node(0).post("/undrain", b"").status == 200);
    publish(homed.node(0), "after");
    assert!(is_repeat(homed.node(0), "during"));
    assert_eq!(next_messages(homed.node(0), 1), ["after"]);
    eventually("all is well", || tool(homed.node(1), "status").0 == Some(0));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_home_whose_disk_is_full_moves() {
    let disk = Trouble::new("DISK_FULL");
    let homed = with_trouble_at_home(&disk);
    publish(homed.node(1), "before");
    disk.begin();
    publish(homed.node(1), "during");
    assert_eq!(next_messages(homed.node(2), 2), ["before", "during"]);
    assert!(!is_home(homed.node(0)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn publishers_that_wait_at_a_home_whose_disk_hangs_lose_their_connections() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let homed = with_trouble_at_home(&disk);
    let mut clients = [homed.node(0).client(), homed.node(0).client()];
    disk.begin();
    // One is inside the write, and the other one waits behind it.
    for (client, body) in clients.iter_mut().zip([b"a", b"b"]) {
        client.command("PUB t", Some(body));
    }
    for client in &mut clients {
        assert_eq!(client.frame(), Frame::Closed);
    }
    disk.end();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn consumers_of_a_home_whose_disk_hangs_are_sent_to_other_nodes() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let homed = with_trouble_at_home(&disk);
    let mut consumer = homed.node(0).consumer("t", "c", 0);
    disk.begin();
    publish(homed.node(1), "during");
    assert_eq!(consumer.frame(), Frame::Closed);

    let mut again = homed.node(0).client();
    again.command("SUB t c", None);
    let refusal = "E_SUB_FAILED SUB failed the disk does not answer";
    assert_eq!(again.frame(), Frame::Error(refusal.to_owned()));
    disk.end();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_node_whose_disk_answers_again_does_not_deliver_what_others_have_finished() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let sick = disk.node_with(&FLAGS);
    let mut other = Nsqd::prepare(&FLAGS);
    other.set_seeds(vec![sick.gossip()]);
    other.launch();
    sick.create_channel("t", "c");
    sick.post_ok("/pub?topic=t", b"old");
    eventually("it has a replica", || other.get("/replicas").text().contains("\"t\""));
    assert_says(&sick, "status -wait", 0, "");
    let mut waiting = sick.consumer("t", "c", 0);

    disk.begin();
    let mut publisher = sick.client();
    publisher.command("PUB unrelated", Some(b"hangs"));
    assert_eq!(other.consumer("t", "c", 1).take(), "old");
    waiting.command("RDY 1", None);
    disk.end();
    publish(&sick, "new");
    assert_eq!(waiting.take(), "new");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn the_gateway_of_a_home_whose_disk_hangs_serves_its_clients_from_the_next_home() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let gateway = GatewayPorts::new();
    let start = |policy: &str| disk.node_with(&[&FLAGS[..], &gateway.flags(), &[policy]].concat());
    let mut homed = Homed::around("", start);
    homed.join(&FLAGS);
    homed.join(&FLAGS);
    homed.wait_for_replicas();
    let mut consumer = gateway.client();
    consumer.command("SUB t c", None);
    consumer.expect_ok();
    consumer.command("RDY 1", None);

    disk.begin();
    publish(homed.node(1), "during");
    // The last finished messages may come again first.
    eventually("the message comes", || consumer.take() == "during");
    gateway.client().publish("t", b"relayed");
    assert_eq!(consumer.take(), "relayed");
    disk.end();
}
