//! Intended differences from NSQ 1.3.0. See docs/internals/nsq-differences.md.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Frame, Nsqd, RawClient, eventually, get, request};

#[test]
fn the_timeout_of_a_message_on_a_new_channel_is_kept_to_the_second() {
    let node = Nsqd::start(&["-msg-timeout=1s"]);
    let mut consumer = node.consumer("t", "c", 1);
    let published = Instant::now();
    node.client().publish("t", b"slow");
    consumer.message();
    // Nothing but the timeout wakes this consumer.
    assert_eq!(consumer.message().1, 2);
    assert!(published.elapsed() >= Duration::from_secs(1), "{:?}", published.elapsed());
    // In nsqd, a timeout would not be counted yet: it first scans a channel after five seconds.
    consumer.command("RDY 0", None);
    std::thread::sleep(Duration::from_millis(1_100));
    assert!(node.channel_stats("t", "c")["timeout_count"].as_u64() >= Some(2));
}

#[test]
fn a_deferral_starts_when_it_is_published_even_if_no_channel_is_there() {
    let node = Nsqd::start(&[]);
    let mut producer = node.client();
    for line in ["DPUB over 500", "DPUB running 3600000"] {
        producer.command(line, Some(b"later"));
        producer.expect_ok();
    }
    // The first channels are created when the shorter delay is over.
    std::thread::sleep(Duration::from_millis(600));
    for (topic, deferred) in [("over", 0), ("running", 1)] {
        node.create_channel(topic, "c");
        let stats = node.channel_stats(topic, "c");
        assert_eq!(
            [&stats["deferred_count"], &stats["depth"]],
            [deferred, 1 - deferred],
            "{stats}"
        );
    }
    assert_eq!(node.consumer("over", "c", 1).take(), "later");
}

#[test]
fn a_message_may_be_deferred_for_days_and_a_whole_mpub_too() {
    let node = Nsqd::start(&["-max-defer-timeout=168h", "-max-req-timeout=1m"]);
    node.create_channel("t", "c");
    let mut producer = node.client();
    producer.command("DPUB t 604800000", Some(b"in a week"));
    producer.expect_ok();
    node.post_ok("/mpub?topic=t&defer=604800000", b"a\nb\n");
    node.post_ok("/mpub?topic=t&defer=100", b"c\n");
    assert_eq!(node.consumer("t", "c", 10).take(), "c");
    node.wait_for_stat("t", "c", "deferred_count", 3);
    for path in ["/pub?topic=t&defer=604800001", "/mpub?topic=t&defer=604800001"] {
        let answer = node.post(path, b"x");
        assert_eq!((answer.status, &answer.json()["message"]), (400, &json!("INVALID_DEFER")));
    }
    producer.command("DPUB t 604800001", Some(b"too late"));
    producer.expect_fatal("E_INVALID DPUB timeout 604800001 out of range 0-604800000");
}

#[test]
fn a_star_is_not_a_wild_card_of_the_lookup_api() {
    let node = Nsqd::start(&[]);
    node.create_channel("b", "c");
    node.create_channel("a", "c");
    let lookup = node.lookup_http();
    assert_eq!(get(&lookup, "/lookup?topic=*").unwrap().status, 404);
    let _ = crate::support::post(&lookup, "/topic/delete?topic=*", b"").unwrap();
    let topics = get(&lookup, "/topics").unwrap().json();
    assert_eq!(topics, json!({"topics": ["a", "b"]}), "sorted, and nothing is deleted");
}

#[test]
fn a_negative_length_does_not_end_the_lookup_server() {
    let node = Nsqd::start(&[]);
    let mut client = RawClient::connect(&node.lookup_tcp());
    client.send(b"  V1IDENTIFY\n\xff\xff\xff\xff");
    let size = client.bytes(4);
    let text = client.bytes(u32::from_be_bytes(size.try_into().unwrap()) as usize);
    assert!(text.starts_with(b"E_BAD_BODY IDENTIFY"), "{}", String::from_utf8_lossy(&text));
    assert_eq!(client.frame(), Frame::Closed);
    let mut next = RawClient::connect(&node.lookup_tcp());
    next.send(b"  V1PING\n");
    assert_eq!(next.bytes(6), b"\0\0\0\x02OK");
}

#[test]
fn there_is_no_go_profiler() {
    let node = Nsqd::start(&[]);
    for path in ["/debug/pprof/", "/debug/pprof/heap"] {
        assert_eq!(node.get(path).status, 404, "{path}");
    }
    // nsqd has both of these routes, and answers 500 to the second.
    let rate = request(&node.http(), "PUT", "/debug/setblockrate?rate=1", &[], b"").unwrap();
    assert_eq!(rate.status, 404);
    assert_eq!(node.post("/debug/freememory", b"").status, 404);
}

#[test]
fn sighup_does_not_end_a_node() {
    let mut node = Nsqd::start(&["-durability=memory"]);
    node.create_channel("t", "c");
    node.client().publish("t", b"in memory");
    node.signal(Signal::HUP);
    let told = || node.log().contains("SIGHUP has no effect");
    eventually("a line in the log", told);
    node.restart();
    assert_eq!(node.consumer("t", "c", 1).take(), "in memory");
}

#[test]
fn mem_queue_size_limits_what_is_ephemeral_and_splits_depth_and_nothing_else() {
    let node = Nsqd::start(&["-mem-queue-size=3"]);
    node.create_channel("t", "c");
    node.create_channel("t", "e%23ephemeral");
    let mut producer = node.client();
    for _ in 0..10 {
        producer.publish("t", b"x");
        producer.publish("e#ephemeral", b"x");
    }
    let stats = node.get("/stats?format=json&include_mem=false").json();
    let depths = |of: &Value| (of["depth"].clone(), of["backend_depth"].clone());
    let ephemeral = &stats["topics"][0];
    let durable = &stats["topics"][1];
    assert_eq!(depths(ephemeral), (json!(3), json!(0)), "the rest is dropped");
    assert_eq!(ephemeral["message_count"], 10);
    assert_eq!(depths(&durable["channels"][0]), (json!(10), json!(7)));
    assert_eq!(depths(&durable["channels"][1]), (json!(3), json!(0)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn memory_in_stats_has_the_keys_of_go_s_collector_and_one_value() {
    let node = Nsqd::start(&[]);
    let mut memory = node.get("/stats?format=json").json()["memory"].take();
    let resident = memory["heap_in_use_bytes"].take();
    assert!(resident.as_u64().is_some_and(|bytes| bytes > 1_000_000), "{resident}");
    let expected = json!({
        "heap_objects": 0, "heap_idle_bytes": 0, "heap_in_use_bytes": null,
        "heap_released_bytes": 0, "gc_pause_usec_100": 0, "gc_pause_usec_99": 0,
        "gc_pause_usec_95": 0, "next_gc_bytes": 0, "gc_total_runs": 0,
    });
    assert_eq!(memory, expected);
}
