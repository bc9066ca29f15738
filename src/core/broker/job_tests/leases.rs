//! A running job with a lease, at the node that holds its message.

use super::bench::{Bench, Job};
use super::{SECOND, attempts, working};
use crate::edge_tests::MINUTE;
use crate::{Moving, Rules};

/// Two jobs, of which worker 1 runs the first with a lease.
fn leased(rules: Rules) -> (Bench, Job) {
    let mut bench = working(rules, 1, 2);
    let job = bench.job();
    bench.with(|topic, now, wakes| topic.lease_in_flight(Moving::All, now, wakes));
    (bench, job)
}

/// Does what the table of leases does in a cluster.
fn apply_reports(bench: &mut Bench) {
    bench.with(|topic, now, wakes| {
        for (channel, leases) in topic.take_lease_reports() {
            topic.apply_leases(&channel, &leases, now, wakes);
        }
    });
}

#[test]
fn a_lease_keeps_its_credit_its_key_and_its_place_until_the_answer() {
    let ordered = Rules { in_order: Some(true), ..Rules::default() };
    let limited = Rules { max_in_flight: Some(1), ..Rules::default() };
    for (rules, rdy_of_other) in [(Rules::default(), 0), (ordered, 1), (limited, 1)] {
        let (mut bench, job) = leased(rules);
        bench.connect(2, rdy_of_other);
        bench.pass(30 * SECOND);
        assert!(bench.jobs().is_empty(), "{rules:?}");

        bench.finish(&job);
        apply_reports(&mut bench);
        assert_ne!(bench.job().id, job.id);
    }
}

#[test]
fn a_last_attempt_comes_again_if_its_lease_times_out_because_the_answer_may_be_lost() {
    let (mut bench, job) = leased(attempts(1));
    bench.set_ready(1, 0);
    bench.pass(MINUTE + 2 * SECOND);
    bench.connect(2, 2);
    assert!(bench.jobs().iter().any(|it| it.id == job.id));
    assert!(bench.dead_letters().is_empty());
}

#[test]
fn the_lease_of_another_node_with_the_same_id_finishes_no_job() {
    let (mut other, job) = leased(Rules::default());
    other.finish(&job);
    let (channel, mut leases) = other.with(|topic, _, _| topic.take_lease_reports()).remove(0);
    let finished = leases.pop().unwrap();

    for (later_by, is_left) in [(0, false), (1, true)] {
        let mut bench = working(Rules::default(), 1, 1);
        let twin = bench.job();
        assert_eq!(twin.id, job.id);
        bench.requeue(&twin, MINUTE);
        let lease = finished.with_timestamp(finished.timestamp().map(|it| it + later_by));
        bench.with(|topic, now, wakes| {
            topic.hold(&channel, &[lease], now);
            topic.apply_leases(&channel, &[lease], now, wakes);
        });
        bench.pass(2 * MINUTE);
        assert_eq!(!bench.jobs().is_empty(), is_left);
    }
}

#[test]
fn another_job_with_the_id_of_a_lease_waits_because_an_answer_could_mean_either() {
    let mut bench = working(Rules::default(), 2, 1);
    let job = bench.job();
    bench.with(|topic, now, wakes| topic.lease_in_flight(Moving::All, now, wakes));
    bench.publish_with_first_id("other");
    bench.pass(10 * SECOND);
    assert!(bench.jobs().is_empty());

    bench.finish(&job);
    apply_reports(&mut bench);
    bench.pass(2 * SECOND);
    let other = bench.job();
    assert_eq!((other.id, other.body.as_str()), (job.id, "other"));
}

#[test]
fn a_requeue_of_the_last_attempt_makes_a_dead_letter() {
    let (mut bench, job) = leased(attempts(1));
    bench.requeue(&job, SECOND);
    apply_reports(&mut bench);
    bench.pass(SECOND);
    assert_eq!(bench.dead_letters().len(), 1);
}

#[test]
fn an_interrupted_attempt_is_repeated_also_after_the_limit_was_lowered_to_one() {
    let interruptions: [fn(&mut Bench); 2] = [Bench::restart, |bench| {
        bench.with(|topic, now, wakes| topic.lease_in_flight(Moving::All, now, wakes));
        bench.set_ready(1, 0);
    }];
    for interrupt in interruptions {
        let mut bench = working(attempts(5), 1, 1);
        let job = bench.job();
        bench.requeue(&job, SECOND);
        bench.pass(2 * SECOND);
        assert_eq!(bench.job().id, job.id);

        bench.set_rules(attempts(1));
        interrupt(&mut bench);
        bench.pass(MINUTE + 2 * SECOND);
        assert_eq!(bench.dead_letters().len(), 0);

        bench.connect(2, 1);
        let job = bench.job();
        bench.requeue(&job, SECOND);
        assert_eq!(bench.dead_letters().len(), 1);
    }
}
