//! What a consumer can rely on. Each test runs at a node's own port, and at a gateway of three
//! nodes. A difference between the two is a fault, unless `docs/gateway.md` names it.

mod queue;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;

use self::queue::{Entrance, Queue};
use crate::support::{Frame, Nsqd, RawClient, eventually, set_policy};

macro_rules! at_both_ports {
    ($($test:ident)*) => {
        mod at_a_node {
            $(
                #[test]
                fn $test() {
                    super::$test(super::Entrance::Node);
                }
            )*
        }

        mod at_a_gateway {
            $(
                #[test]
                fn $test() {
                    super::$test(super::Entrance::Gateway);
                }
            )*
        }
    };
}

// It uses the macro.
mod jobs;

at_both_ports! {
    the_three_answers_to_a_message_fail_without_closing
    a_deferred_message_comes_when_its_time_has_come
    a_requeued_message_comes_back_with_one_more_attempt
    an_unanswered_message_comes_back_after_its_timeout_and_touch_postpones_it
    the_messages_of_a_lost_consumer_reach_another_one
    what_a_lost_consumer_held_is_given_out_at_once
    rdy_is_a_level_and_not_a_credit
    cls_is_answered_and_leaves_the_messages_in_flight_answerable
    messages_are_not_held_back_for_the_sake_of_an_output_buffer
    messages_of_one_topic_and_one_consumer_come_in_order_however_many_there_are
    with_in_order_a_key_waits_for_its_requeued_message
    a_sampled_consumer_gets_its_share_and_the_rest_is_gone
    the_last_identify_before_sub_rules_delivery
    each_idle_worker_gets_one_of_the_jobs
    a_job_that_has_timed_out_goes_to_an_idle_worker
    a_worker_that_backs_off_leaves_the_jobs_to_the_others
    orderly_stops_of_busy_workers_cost_no_attempts
    a_paused_channel_delivers_nothing_until_it_is_resumed
    a_job_that_always_fails_is_tried_as_often_as_the_policy_says
    a_consumer_counts_once
}

fn the_three_answers_to_a_message_fail_without_closing(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut client = queue.consumer(1);
    for (line, code, verb) in [
        ("FIN 0123456789abcdef", "E_FIN_FAILED", "FIN"),
        ("REQ 0123456789abcdef 0", "E_REQ_FAILED", "REQ"),
        ("TOUCH 0123456789abcdef", "E_TOUCH_FAILED", "TOUCH"),
    ] {
        client.command(line, None);
        client.expect_error(&format!("{code} {verb} 0123456789abcdef failed ID not in flight"));
    }
    client.command("PUB t", Some(b"still open"));
    let frames = [client.frame(), client.frame()];
    assert!(frames.contains(&Frame::Response(b"OK".to_vec())), "{frames:?}");
    assert!(frames.iter().any(|frame| matches!(frame, Frame::Message { .. })), "{frames:?}");
}

fn a_deferred_message_comes_when_its_time_has_come(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut consumer = queue.consumer(5);
    let mut producer = queue.far_node().client();
    producer.command("DPUB t 3600000", Some(b"in an hour"));
    producer.expect_ok();
    producer.publish("t", b"now");
    assert_eq!(consumer.take(), "now");
    queue.wait_for("deferred_count", 1);

    let start = Instant::now();
    producer.command("DPUB t 700", Some(b"later"));
    producer.expect_ok();
    let (_, attempts, body) = consumer.message();
    assert_eq!((attempts, body.as_str()), (1, "later"));
    assert!(start.elapsed() >= Duration::from_millis(690), "{:?}", start.elapsed());
}

fn a_requeued_message_comes_back_with_one_more_attempt(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut consumer = queue.consumer(1);
    queue.publish(&["again"]);
    let (id, attempts, _) = consumer.message();
    assert_eq!(attempts, 1);
    consumer.command(&format!("REQ {id} 0"), None);
    assert_eq!(consumer.message(), (id.clone(), 2, "again".to_owned()));

    let start = Instant::now();
    // The word of a gateway's legs means nothing from a consumer.
    consumer.command(&format!("REQ {id} 300 unseen"), None);
    assert_eq!(consumer.message().1, 3);
    assert!(start.elapsed() >= Duration::from_millis(290), "{:?}", start.elapsed());
    queue.wait_for("requeue_count", 2);
}

fn an_unanswered_message_comes_back_after_its_timeout_and_touch_postpones_it(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=6s"]);
    let mut consumer = queue.consumer(1);
    queue.publish(&["slow"]);
    let (id, _, _) = consumer.message();
    // Part of the timeout has to pass. The rest is for a busy machine.
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(500)), Frame::Silence);
    let touched = Instant::now();
    consumer.command(&format!("TOUCH {id}"), None);
    let (again, attempts, _) = consumer.message();

    assert_eq!((again, attempts), (id.clone(), 2));
    assert!(touched.elapsed() >= Duration::from_millis(5_990), "{:?}", touched.elapsed());
    queue.wait_for("timeout_count", 1);
    consumer.command(&format!("FIN {id}"), None);
    queue.wait_for("in_flight_count", 0);
}

fn the_messages_of_a_lost_consumer_reach_another_one(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=2s"]);
    let mut lost = queue.consumer(1);
    queue.publish(&["handed on"]);
    let (id, attempts, _) = lost.message();
    assert_eq!(attempts, 1);
    drop(lost);
    assert_eq!(queue.consumer(1).message(), (id, 2, "handed on".to_owned()));
}

fn what_a_lost_consumer_held_is_given_out_at_once(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=15m"]);
    let mut lost = queue.consumer(1);
    queue.publish(&["held"]);
    lost.message();
    drop(lost);
    assert_eq!(queue.consumer(1).message().1, 2);
}

fn rdy_is_a_level_and_not_a_credit(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut consumer = queue.consumer(2);
    queue.publish(&["1", "2", "3", "4"]);

    let (first, _, _) = consumer.message();
    consumer.message();
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(300)), Frame::Silence);
    consumer.command(&format!("FIN {first}"), None);
    consumer.message();
    consumer.command("RDY 0", None);
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(300)), Frame::Silence);
}

fn cls_is_answered_and_leaves_the_messages_in_flight_answerable(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut consumer = queue.consumer(1);
    queue.publish(&["last"]);
    let (id, _, _) = consumer.message();
    consumer.command("CLS", None);
    assert_eq!(consumer.frame(), Frame::Response(b"CLOSE_WAIT".to_vec()));
    consumer.command(&format!("FIN {id}"), None);
    queue.wait_for("in_flight_count", 0);
    assert_eq!(queue.stat("depth"), 0);
    queue.publish(&["not for this one"]);
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(300)), Frame::Silence);
    consumer.command("CLS", None);
    consumer.expect_fatal("E_INVALID cannot CLS in current state");
}

fn messages_are_not_held_back_for_the_sake_of_an_output_buffer(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut consumer = queue.consumer_with(&[json!({"output_buffer_timeout": -1})], 100);
    queue.publish(&["at once"]);
    assert_eq!(consumer.take(), "at once");
}

fn messages_of_one_topic_and_one_consumer_come_in_order_however_many_there_are(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-mem-queue-size=3"]);
    for index in 0..50 {
        queue.publish(&[index.to_string()]);
    }
    let mut consumer = queue.consumer(10);
    for index in 0..50 {
        assert_eq!(consumer.take(), index.to_string());
    }
}

fn with_in_order_a_key_waits_for_its_requeued_message(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    set_policy(queue.far_node(), "channel = 'c'\nin_order = true");
    for node in queue.nodes() {
        eventually("the policy is known", || {
            node.get("/config/policy").text().contains("in_order")
        });
    }
    let mut consumer = queue.consumer(5);
    for (index, node) in queue.nodes().iter().cycle().take(6).enumerate() {
        let published = || node.post("/pub?topic=t&key=k", index.to_string().as_bytes());
        eventually("the topic has a home", || published().status == 200);
    }
    for index in 0..6 {
        let (id, _, body) = consumer.message();
        assert_eq!(body, index.to_string());
        consumer.command(&format!("REQ {id} 20"), None);
        assert_eq!(consumer.take(), body);
    }
}

fn a_sampled_consumer_gets_its_share_and_the_rest_is_gone(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut sampled = queue.consumer_with(&[json!({"sample_rate": 20})], 2_500);
    queue.wait_for_ready(2_500);
    queue.publish(&["x"; 1_000]);
    queue.wait_for("depth", 0);
    let share = queue.stat("in_flight_count");
    // Of 100 draws 21 deliver, so 210 are expected. Six standard deviations are 77.
    assert!((133..=287).contains(&share), "{share} of 1,000");
    for _ in 0..share {
        sampled.message();
    }
    assert_eq!(sampled.frame_or_silence(Duration::from_millis(100)), Frame::Silence);
    assert_eq!(queue.stat("message_count"), 1_000);
}

fn the_last_identify_before_sub_rules_delivery(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let first = json!({"sample_rate": 1, "msg_timeout": 900_000});
    let mut client =
        queue.consumer_with(&[first, json!({"sample_rate": 0, "msg_timeout": 1_000})], 100);
    queue.publish(&["x"; 100]);

    let mut ids = BTreeSet::new();
    while ids.len() < 100 {
        ids.insert(client.message().0);
    }
    assert!(client.message().1 > 1, "the second one's timeout is over");
}

fn each_idle_worker_gets_one_of_the_jobs(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=15m"]);
    let mut workers = [1, 1, 1].map(|rdy| queue.consumer(rdy));
    queue.publish(&["a", "b", "c"]);
    let jobs = BTreeSet::from_iter(workers.iter_mut().map(|worker| worker.message().2));
    assert_eq!(jobs.len(), 3);
}

fn a_job_that_has_timed_out_goes_to_an_idle_worker(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=15m"]);
    let mut idle = queue.consumer(0);
    // Behind a gateway, the credit of the idle worker stays at the node of its last job.
    for node in queue.nodes() {
        let mut hanging = queue.consumer_with(&[json!({"msg_timeout": 1_000})], 1);
        node.client().publish("t", b"job");
        hanging.message();
        idle.command("RDY 1", None);
        assert_eq!(idle.take(), "job");
        drop(hanging);
        idle.command("RDY 0", None);
        queue.wait_for_ready(0);
    }
}

fn a_worker_that_backs_off_leaves_the_jobs_to_the_others(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=15m"]);
    let mut failing = queue.consumer(1);
    queue.publish(&["a"]);
    let (id, _, _) = failing.message();
    failing.send(format!("RDY 0\nREQ {id} 0\n").as_bytes());
    queue.publish(&["b"]);
    let mut other = queue.consumer(1);
    assert_eq!(BTreeSet::from([other.take(), other.take()]).len(), 2);
    other.command("RDY 0", None);
    queue.wait_for_ready(0);
    queue.publish(&["c"]);
    failing.command("RDY 1", None);
    assert_eq!(failing.take(), "c");
}

fn orderly_stops_of_busy_workers_cost_no_attempts(entrance: Entrance) {
    let queue = Queue::start(entrance, &["-msg-timeout=15m"]);
    for node in queue.nodes() {
        node.post_ok("/mpub?topic=t", "job\n".repeat(3_000).as_bytes());
    }
    let finish = |worker: &mut RawClient, frame: Frame| {
        let Frame::Message { id, attempts, .. } = frame else { panic!("{frame:?}") };
        assert_eq!(attempts, 1, "no worker has had {id}");
        worker.command(&format!("FIN {id}"), None);
    };
    for round in 0..15 {
        let mut worker = queue.consumer(30);
        for _ in 0..60 + round {
            let frame = worker.frame();
            finish(&mut worker, frame);
        }
        worker.send(b"RDY 0\nCLS\n");
        loop {
            match worker.frame() {
                Frame::Response(data) if data == b"CLOSE_WAIT" => break,
                frame => finish(&mut worker, frame),
            }
        }
        // The slow path is a quarter of the timeout.
        queue.wait_for("in_flight_count", 0);
    }
    assert_eq!(queue.stat("requeue_count"), 0);
}

fn a_paused_channel_delivers_nothing_until_it_is_resumed(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let mut consumer = queue.consumer(1);
    let tell_all = |path: &str| {
        for node in queue.nodes() {
            node.post_ok(&format!("{path}?topic=t&channel=c"), b"");
        }
    };
    tell_all("/channel/pause");
    queue.publish(&["later"]);
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(300)), Frame::Silence);
    tell_all("/channel/unpause");
    assert_eq!(consumer.take(), "later");
}

fn a_job_that_always_fails_is_tried_as_often_as_the_policy_says(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    set_policy(queue.far_node(), "channel = 'c'\nmax_attempts = 3");
    let mut worker = queue.consumer(1);
    queue.publish(&["poison"]);
    for want in 1..=3 {
        let (id, attempts, _) = worker.message();
        assert_eq!(attempts, want);
        worker.command(&format!("REQ {id} 0"), None);
    }
    queue.publish(&["good"]);
    assert_eq!(worker.take(), "good");
    assert_eq!(queue.far_node().consumer("t.c.dead", "c", 1).take(), "poison");
}

fn a_consumer_counts_once(entrance: Entrance) {
    let queue = Queue::start(entrance, &[]);
    let first = queue.consumer(1);
    let _second = queue.consumer(1);
    let has_both = |node: &Nsqd| node.channel_stats("t", "c")["clients"][1].is_object();
    eventually("each node lists both", || queue.nodes().iter().all(has_both));
    queue.wait_for("client_count", 2);
    drop(first);
    queue.wait_for("client_count", 1);
}
