//! Backoff, jobs that crash their workers, and the limits on a channel's deliveries.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::queue::{Entrance, Queue};
use crate::support::{Frame, Nsqd, eventually};

at_both_ports! {
    each_kind_of_failure_backs_off_and_the_delays_survive_a_rolling_restart
    a_job_that_crashes_its_worker_takes_no_others_with_it
    nor_does_it_at_a_home
    a_worker_with_one_job_makes_it_a_dead_letter_by_crashing
    the_limits_hold_for_all_consumers_together
}

fn start(entrance: Entrance, settings: &str) -> Queue {
    let queue = Queue::start(entrance, &[]);
    queue.set_policy(settings);
    queue
}

/// Publishes the numbers below `count`, at all nodes in turn.
fn publish_everywhere(queue: &Queue, count: usize) {
    for (number, node) in (0..count).zip(queue.nodes().iter().cycle()) {
        node.client().publish("t", number.to_string().as_bytes());
    }
}

fn dead_bodies(queue: &Queue) -> Vec<Value> {
    let letters = |node: &Nsqd| node.get("/dead?topic=t&channel=c").json()["letters"].take();
    let letters = queue.nodes().iter().filter_map(|node| letters(node).as_array().cloned());
    letters.flatten().map(|mut letter| letter["body"].take()).collect()
}

fn each_kind_of_failure_backs_off_and_the_delays_survive_a_rolling_restart(entrance: Entrance) {
    let mut queue = start(entrance, "backoff = ['1h']");
    let mut worker = queue.consumer(2);
    queue.publish(&["requeued", "lost"]);
    let [(id, ..), _] = [worker.message(), worker.message()];
    worker.command(&format!("REQ {id} 0"), None);
    queue.wait_for("deferred_count", 1);
    drop(worker);
    queue.wait_for("deferred_count", 2);

    let mut hanging = queue.consumer_with(&[json!({"msg_timeout": 1_000})], 1);
    queue.publish(&["timed out"]);
    hanging.message();
    queue.wait_for("deferred_count", 3);
    drop(hanging);

    queue.restart_all();
    queue.wait_for("deferred_count", 3);
    assert_eq!(queue.stat("depth"), 0);
}

/// Lets a worker take all 50 jobs, and crash.
fn crash_with_all(queue: &Queue) {
    let mut worker = queue.consumer(50);
    for _ in 0..50 {
        worker.message();
    }
    drop(worker);
    queue.wait_for("in_flight_count", 0);
}

fn only_the_crashing_job_dies(mut queue: Queue) {
    publish_everywhere(&queue, 50);
    crash_with_all(&queue);
    queue.restart_all();
    queue.wait_for("depth", 50);
    crash_with_all(&queue);

    let mut worker = queue.consumer(50);
    let mut done = BTreeSet::new();
    eventually("all good jobs are done, and the other one is dead", || {
        while let Frame::Message { id, body, .. } =
            worker.frame_or_silence(Duration::from_millis(50))
        {
            if body == b"7" {
                worker = queue.consumer(50);
            } else {
                worker.command(&format!("FIN {id}"), None);
                done.insert(body);
            }
        }
        done.len() == 49 && !dead_bodies(&queue).is_empty()
    });
    assert_eq!(dead_bodies(&queue), ["7"]);
}

fn a_job_that_crashes_its_worker_takes_no_others_with_it(entrance: Entrance) {
    let queue = start(entrance, "max_attempts = 3");
    only_the_crashing_job_dies(queue);
}

fn nor_does_it_at_a_home(entrance: Entrance) {
    let queue = start(entrance, "max_attempts = 3\nmax_in_flight = 50");
    only_the_crashing_job_dies(queue);
}

fn a_worker_with_one_job_makes_it_a_dead_letter_by_crashing(entrance: Entrance) {
    let queue = start(entrance, "max_attempts = 1");
    queue.publish(&["poison"]);
    queue.consumer(1).message();
    eventually("it is a dead letter", || dead_bodies(&queue) == ["poison"]);
}

fn the_limits_hold_for_all_consumers_together(entrance: Entrance) {
    let queue = start(entrance, "max_in_flight = 4\nmax_rate = '10/s'");
    publish_everywhere(&queue, 9);
    let start = Instant::now();
    let mut first = queue.consumer(3);
    let [(id, ..), _, _] = [(); 3].map(|()| first.message());
    let mut second = queue.consumer(9);
    second.message();
    assert!(start.elapsed() >= Duration::from_millis(290), "{:?}", start.elapsed());

    eventually("the cluster is well, and says why messages wait", || {
        let health = queue.far_node().get("/health/cluster").json();
        health["well"] == true && health["troubles"].to_string().contains("throttled")
    });
    assert_eq!((queue.stat("in_flight_count"), queue.stat("depth")), (4, 5));

    first.command("RDY 0", None);
    queue.wait_for_ready(9);
    first.command(&format!("FIN {id}"), None);
    second.message();
}
