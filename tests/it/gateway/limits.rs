//! A node passes on only what the client chose, so nodes may have different limits.

use super::*;

/// A node with the channel and `limits`, and a second one with a gateway and `defaults`.
fn pair(limits: &[&str], defaults: &[&str]) -> [Nsqd; 2] {
    let far = Nsqd::start(limits);
    far.create_channel("t", "c");
    let seed = format!("-gossip-seed-address={}", far.gossip());
    let near = Nsqd::start(&[&PORTS, defaults, &[&seed]].concat());
    eventually("the topic is known", || near.get("/lookup?topic=t").text().contains(r#"["c"]"#));
    [near, far]
}

const LONG_TIMEOUTS: [&str; 2] = ["-msg-timeout=30m", "-max-msg-timeout=1h"];

#[test]
fn a_take_leaves_the_timeout_to_the_other_node_and_reports_its_refusal() {
    let [near, far] = pair(&[], &LONG_TIMEOUTS);
    far.post_ok("/pub?topic=t", b"x");
    let refused = || near.post("/message/take?topic=t&channel=c&timeout=30m&wait=1s", b"");
    eventually("the refusal is passed on", || refused().status == 400);
    let said = refused().json();
    assert_eq!(
        (&said["message"], &said["node"]),
        (&json!("INVALID_ARG_TIMEOUT"), &json!(far.http()))
    );
    assert_eq!(taken(&near, "wait=1m")[0]["body"], "x");
    near.post_ok("/pub?topic=t", b"own");
    assert_eq!(taken(&near, "timeout=30m")[0]["body"], "own", "messages go before a refusal");
}

#[test]
fn legs_and_relays_leave_their_defaults_to_the_other_node() {
    let limits = ["-max-heartbeat-interval=10s", "-min-output-buffer-timeout=100ms"];
    let [near, far] = pair(&limits, &LONG_TIMEOUTS);
    near.post_ok("/drain", b"");
    RawClient::v2(&gateway(&near, "TCP")).publish("t", b"x");
    assert_eq!(far.channel_stats("t", "c")["depth"], 1);
    assert_eq!(consumer(&near, 1).take(), "x");
}

#[test]
fn a_leg_to_a_home_leaves_the_timeouts_to_it() {
    let home = Nsqd::start(&["-min-output-buffer-timeout=100ms"]);
    set_policy(&home, "once = '10m'");
    home.create_channel("t", "c");
    home.post_ok("/pub?topic=t", b"x");
    let seed = format!("-gossip-seed-address={}", home.gossip());
    let other = Nsqd::start(&[&LONG_TIMEOUTS[..], &[&seed]].concat());
    assert_eq!(other.consumer("t", "c", 1).take(), "x");
}

#[test]
fn a_message_is_in_flight_for_the_time_of_its_node_unless_the_client_has_named_one() {
    let [near, far] = pair(&["-msg-timeout=10m"], &["-msg-timeout=1s"]);
    far.post_ok("/pub?topic=t", b"x");
    let mut client = consumer(&near, 1);
    let (id, ..) = client.message();
    assert_eq!(client.frame_or_silence(Duration::from_millis(1_500)), Frame::Silence);
    client.command(&format!("FIN {id}"), None);
    far.wait_for_stat("t", "c", "in_flight_count", 0);
    drop(client);
    far.wait_for_stat("t", "c", "client_count", 0);

    // The same value as the gateway's default, but chosen.
    let mut client = RawClient::v2(&gateway(&near, "TCP"));
    client.command("IDENTIFY", Some(br#"{"msg_timeout":1000}"#));
    client.expect_ok();
    let mut client = subscribed(client, 1);
    far.post_ok("/pub?topic=t", b"y");
    assert_eq!((client.message().1, client.message().1), (1, 2));
}

#[test]
fn sub_fails_if_one_node_refuses_the_timeout_that_the_client_has_chosen() {
    let [near, _far] = pair(&[], &LONG_TIMEOUTS);
    near.create_channel("t", "c");
    // A node that is slow to answer is not waited for.
    eventually("the refusal is passed on", || {
        let mut client = RawClient::v2(&gateway(&near, "TCP"));
        client.command("IDENTIFY", Some(br#"{"msg_timeout":1800000}"#));
        client.expect_ok();
        client.command("SUB t c", None);
        matches!(client.frame(), Frame::Error(text) if text.contains("msg timeout"))
    });
}
