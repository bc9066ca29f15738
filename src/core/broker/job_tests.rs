//! The path of a job that fails: backoff, rejection, crashing workers, and limits on deliveries.

mod bench;
mod leases;

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_storage::LogId;
use proptest::prelude::*;

use self::bench::{Bench, Job};
use crate::edge_tests::{MINUTE, NOW, later};
use crate::{Backoff, ConsumerId, DeadReason, Rules, WorkerState};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

fn backoff() -> Rules {
    Rules { backoff: Backoff::new(&[10 * SECOND, 20 * SECOND]), ..Rules::default() }
}

fn attempts(max: u16) -> Rules {
    Rules { max_attempts: Some(max), ..Rules::default() }
}

fn rate(text: &str) -> Rules {
    Rules { max_rate: text.parse().ok(), ..Rules::default() }
}

/// A bench whose worker 1 has this RDY, with so many messages.
fn working(rules: Rules, rdy: u64, messages: usize) -> Bench {
    let mut bench = Bench::new(rules);
    bench.connect(1, rdy);
    bench.publish(messages, 0);
    bench
}

/// The one job that comes after `least`, and at most a tenth later.
#[track_caller]
fn job_after(bench: &mut Bench, least: Duration) -> Job {
    bench.pass(least - MILLISECOND);
    assert!(bench.jobs().is_empty(), "too early");
    bench.pass(least / 10 + MILLISECOND);
    bench.job()
}

#[test]
fn each_kind_of_failure_waits_for_its_backoff_and_a_longer_delay_wins() {
    for in_order in [None, Some(true)] {
        let mut bench = working(Rules { in_order, ..backoff() }, 1, 1);
        bench.job();
        bench.pass(MINUTE);
        let job = job_after(&mut bench, 10 * SECOND);

        bench.requeue(&job, SECOND);
        job_after(&mut bench, 20 * SECOND);

        bench.disconnect(1);
        bench.connect(2, 1);
        let job = job_after(&mut bench, 20 * SECOND);

        bench.requeue(&job, MINUTE);
        assert_eq!(job_after(&mut bench, MINUTE).attempts, 5);
    }
}

#[test]
fn backoffs_are_spread_and_survive_a_restart() {
    let mut bench = working(backoff(), 100, 100);
    bench.jobs();
    bench.disconnect(1);
    bench.restart();
    bench.connect(1, 100);
    bench.pass(11 * SECOND);

    let jobs = bench.jobs();
    let tenths = BTreeSet::from_iter(jobs.iter().map(|job| job.at.as_millis() / 100));
    assert_eq!((jobs.len(), tenths.first()), (100, Some(&100)));
    assert!(tenths.len() >= 10, "{tenths:?}");
}

#[test]
fn neither_an_unseen_message_nor_a_dead_letter_waits_for_a_backoff() {
    let mut bench = working(Rules { max_attempts: Some(2), ..backoff() }, 2, 1);
    let id = bench.job().id;
    let returned =
        bench.with(|it, now, wakes| it.requeue_unseen("c", ConsumerId(1), id, now, wakes));
    returned.expect("in flight");
    let job = bench.job();

    bench.requeue(&job, Duration::ZERO);
    let job = job_after(&mut bench, 10 * SECOND);
    bench.requeue(&job, Duration::ZERO);
    assert_eq!(bench.dead_letters().len(), 1);
}

#[test]
fn after_its_backoff_a_job_waits_for_an_idle_worker_behind_a_gateway() {
    let mut bench = working(backoff(), 1, 1);
    bench.job();
    bench.connect(2, 0);
    assert!(!bench.with(|topic, _, _| topic.listen("c", ConsumerId(2))));

    bench.pass(MINUTE + 10 * SECOND);
    while bench.depth() == 0 {
        bench.pass(100 * MILLISECOND);
        assert!(bench.jobs().is_empty(), "the hanging worker has got it again");
    }
    bench.set_ready(2, 1);
    assert_eq!(bench.job().worker, 2);
}

#[test]
fn after_its_backoff_a_job_goes_to_a_worker_that_has_not_hung() {
    let mut bench = working(backoff(), 1, 1);
    bench.job();
    bench.pass(MINUTE);
    bench.connect(2, 1);
    assert_eq!(job_after(&mut bench, 10 * SECOND).worker, 2);
}

#[test]
fn a_rejected_job_is_a_dead_letter_and_keeps_its_credit_until_it_is_answered_or_times_out() {
    let mut bench = working(Rules::default(), 1, 3);
    let job = bench.job();
    assert!(bench.with(|topic, _, wakes| topic.reject("c", job.id, "no such user", wakes)));
    let [letter] = &bench.dead_letters()[..] else { panic!("one letter") };
    assert_eq!((letter.reason, &*letter.detail), (DeadReason::Rejected, "no such user"));
    assert!(!bench.with(|topic, _, wakes| topic.reject("c", job.id, "", wakes)));
    assert!(bench.jobs().is_empty());

    bench.requeue(&job, Duration::ZERO);
    let job = bench.job();
    assert_eq!(job.body, "1");
    assert!(bench.with(|topic, _, wakes| topic.reject("c", job.id, "", wakes)));
    assert_eq!(job_after(&mut bench, MINUTE).body, "2");
}

#[test]
fn an_unread_message_that_is_given_up_is_skipped_only_once_its_letter_is_stored() {
    for (is_stored, restarts, left) in [(true, true, 4), (false, true, 5), (false, false, 4)] {
        let mut bench = Bench::new(Rules::default());
        bench.publish(2, 0);
        let position = bench.with(|topic, _, _| topic.end_of(LogId::OWN));
        bench.publish(3, 0);
        let give_up = |bench: &mut Bench| {
            bench.with(|it, _, _| it.give_up_unread("c", LogId::OWN, position, "").expect("reads"))
        };
        assert!(give_up(&mut bench));
        if is_stored {
            assert_eq!(bench.dead_letters()[0].reason, DeadReason::GivenUp);
            assert_eq!((give_up(&mut bench), bench.depth()), (false, 4));
        }
        if restarts {
            bench.restart();
        }

        bench.connect(1, 9);
        assert_eq!(bench.jobs().len(), left);
        assert_eq!(bench.dead_letters().len(), usize::from(!restarts));
    }
}

#[test]
fn a_delayed_job_that_is_given_up_never_comes() {
    let mut bench = Bench::new(Rules::default());
    bench.publish(2, later(NOW, SECOND).wall);
    let limits = crate::PeekLimits { messages_max: 1, body_bytes_max: 0 };
    let seen = bench.with(|it, now, _| it.peek("c", crate::MessageState::Deferred, limits, now));
    let id = seen.expect("reads").expect("the channel is there")[0].id;
    assert!(bench.with(|topic, _, wakes| topic.give_up("c", id, "cancelled", wakes)));
    assert_eq!(bench.dead_letters()[0].detail, "cancelled");

    bench.restart();
    bench.connect(1, 9);
    assert_eq!(job_after(&mut bench, SECOND).body, "1");
}

/// Lets a worker with RDY 50 do all jobs. It crashes whenever it has the job `7`, and `restarts`
/// names the crash after which the node restarts. Returns the number of crashes.
fn work_with_crashes(bench: &mut Bench, restarts: Option<u16>) -> u16 {
    let mut crashes = 0;
    let mut done = BTreeSet::new();
    for _ in 0..200 {
        let jobs = bench.jobs();
        if jobs.iter().any(|job| job.body == "7") {
            crashes += 1;
            bench.disconnect(1);
            if restarts == Some(crashes) {
                bench.restart();
            }
            bench.pass(MINUTE);
            bench.connect(1, 50);
            continue;
        }
        for job in jobs {
            bench.finish(&job);
            assert!(done.insert(job.id));
        }
    }
    let dead = Vec::from_iter(bench.dead_letters().into_iter().map(|it| it.message.body));
    assert_eq!((done.len(), dead), (79, vec![b"7".into()]));
    crashes
}

#[test]
fn only_the_job_that_crashes_its_worker_becomes_a_dead_letter() {
    for (max, crashes) in [(1, 2), (2, 2), (3, 3), (10, 10)] {
        for rules in [attempts(max), Rules { max_attempts: Some(max), ..backoff() }] {
            assert_eq!(work_with_crashes(&mut working(rules, 50, 80), None), crashes);
        }
    }
}

#[test]
fn a_restart_between_the_crashes_costs_one_more_crash_and_no_good_job() {
    assert_eq!(work_with_crashes(&mut working(attempts(3), 50, 80), Some(2)), 4);
}

#[test]
fn a_restart_ends_no_last_attempt() {
    let mut bench = working(attempts(1), 1, 1);
    bench.job();
    bench.restart();
    bench.connect(1, 1);
    assert_eq!(bench.job().attempts, 1);
}

#[test]
fn one_lost_connection_slows_nobody_down() {
    let mut bench = working(attempts(3), 50, 50);
    bench.jobs();
    bench.disconnect(1);
    bench.connect(1, 50);
    assert_eq!(bench.jobs().len(), 50);
}

/// A channel in which a crash has left five suspects.
fn with_suspects() -> Bench {
    let mut bench = working(attempts(2), 5, 5);
    bench.jobs();
    bench.disconnect(1);
    bench
}

fn set_worker_state(bench: &mut Bench, worker: u64, state: WorkerState) {
    bench.with(|topic, _, _| topic.set_worker_state("c", ConsumerId(worker), state));
}

#[test]
fn neither_requeues_nor_workers_that_have_sent_cls_lead_to_isolation() {
    let mut bench = working(attempts(20), 5, 5);
    for _ in 0..3 {
        for job in bench.jobs() {
            bench.requeue(&job, Duration::ZERO);
        }
    }
    for worker in 1..5 {
        assert_eq!(bench.jobs().len(), 5);
        // One real crash is not enough either.
        if worker > 1 {
            set_worker_state(&mut bench, worker, WorkerState::Dismissed);
        }
        bench.disconnect(worker);
        bench.connect(worker + 1, 5);
    }
    assert_eq!(bench.jobs().len(), 5);
}

#[test]
fn one_worker_tries_the_suspects_while_the_others_go_on_at_full_speed() {
    let mut bench = with_suspects();
    bench.connect(2, 9);
    bench.connect(3, 9);
    let mut suspect = bench.job();
    bench.publish(20, 0);
    assert_eq!(Vec::from_iter(bench.jobs().iter().map(|job| job.worker)), [3; 9]);

    for _ in 0..4 {
        bench.finish(&suspect);
        suspect = bench.job();
        assert_eq!((suspect.worker, suspect.attempts), (2, 2));
    }
    bench.finish(&suspect);
    assert_eq!(bench.jobs().len(), 9);
}

#[test]
fn another_worker_takes_the_suspects_if_the_first_hangs_backs_off_or_leaves() {
    let mut bench = with_suspects();
    for worker in 2..6 {
        bench.connect(worker, 9);
    }
    assert_eq!(bench.job().worker, 2);
    bench.pass(MINUTE);
    assert_eq!(bench.job().worker, 3);
    bench.set_ready(3, 0);
    assert_eq!(bench.job().worker, 4);
    bench.disconnect(4);
    assert_eq!(bench.job().worker, 5);
}

#[test]
fn the_suspects_wait_for_the_oldest_worker_of_the_gateways_wherever_its_credit_is() {
    let mut bench = with_suspects();
    for (worker, seniority) in [(2, 20), (3, 10)] {
        bench.connect(worker, 0);
        set_worker_state(&mut bench, worker, WorkerState::Ready { seniority });
    }
    bench.set_ready(2, 9);
    assert!(bench.jobs().is_empty());
    assert!(bench.with(|topic, _, _| topic.listen("c", ConsumerId(3))));
}

#[test]
fn the_end_of_a_gateway_makes_no_suspects_and_its_stop_no_backoff() {
    let ready = WorkerState::Ready { seniority: 0 };
    for (state, wait) in [(WorkerState::Dismissed, Duration::ZERO), (ready, 11 * SECOND)] {
        let mut bench = working(Rules { max_attempts: Some(2), ..backoff() }, 5, 5);
        bench.jobs();
        set_worker_state(&mut bench, 1, state);
        bench.disconnect(1);
        bench.connect(2, 5);
        bench.pass(wait);
        assert_eq!(bench.jobs().len(), 5);
    }
}

#[test]
fn a_free_place_in_flight_goes_to_the_workers_in_turn() {
    let mut bench = working(Rules { max_in_flight: Some(1), ..Rules::default() }, 9, 30);
    bench.connect(2, 9);
    bench.connect(3, 9);
    let mut counts = [0; 3];
    for _ in 0..21 {
        let job = bench.job();
        counts[job.worker as usize - 1] += 1;
        bench.finish(&job);
    }
    assert!(counts.iter().all(|count| *count >= 6), "{counts:?}");
}

#[test]
fn a_hundred_throttled_consumers_get_the_rate_and_do_not_spin() {
    let mut bench = Bench::new(rate("50/s"));
    for worker in 0..100 {
        bench.connect(worker, 200);
    }
    bench.pass(MINUTE);
    let pulls_before = bench.pulls();
    bench.publish(1_000, 0);
    bench.pass(10 * SECOND);

    assert_eq!((bench.jobs().len(), bench.pulls() - pulls_before), (501, 501));
    assert!(bench.with(|topic, now, _| topic.gauges(now)[1].is_throttled));
    assert_eq!(bench.with(|topic, _, _| topic.limit_stats().throttled[0].1), 10 * SECOND);
}

#[test]
fn a_changed_rate_applies_at_once_and_an_emptied_channel_keeps_its_timer() {
    let mut bench = working(rate("1/h"), 9, 9);
    bench.job();
    bench.set_rules(rate("1/h"));
    assert!(bench.jobs().is_empty());

    bench.set_rules(rate("1/s"));
    bench.job();
    bench.with(|topic, _, wakes| topic.empty_channel("c", wakes));
    bench.publish(3, 0);
    job_after(&mut bench, SECOND);

    bench.set_rules(Rules::default());
    assert_eq!(bench.jobs().len(), 2);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_limits_hold_and_no_message_waits_while_allowance_and_credit_exist(
        per_second in prop::sample::select(vec![7_u32, 50, 1_000]),
        steps in prop::collection::vec((0..7_u8, 0..3_u64, 0..4_u64), 1..120),
    ) {
        let rules = Rules { max_in_flight: Some(3), ..rate(&format!("{per_second}/s")) };
        let interval = SECOND / per_second;
        let mut bench = Bench::new(rules);
        let mut ready = [2; 3];
        for worker in 0..3 {
            bench.connect(worker, 2);
        }
        let mut open: Vec<Job> = Vec::new();
        let mut times = Vec::new();
        let mut now = Duration::ZERO;
        for (kind, worker, amount) in steps {
            let time = 30 * MILLISECOND * amount as u32;
            match (kind, open.iter().position(|job| job.worker == worker)) {
                (0, _) => bench.publish(1 + amount as usize, 0),
                (1, Some(index)) => bench.finish(&open.remove(index)),
                (2, Some(index)) => bench.requeue(&open.remove(index), time),
                (3, _) => {
                    ready[worker as usize] = amount;
                    bench.set_ready(worker, amount);
                }
                (4, _) => {
                    open.retain(|job| job.worker != worker);
                    bench.disconnect(worker);
                    bench.connect(worker, ready[worker as usize]);
                }
                _ => {
                    bench.pass(time);
                    now += time;
                }
            }

            for job in bench.jobs() {
                for (since, earlier) in (1..).zip(times.iter().rev()) {
                    prop_assert!(interval * since <= job.at - *earlier + 10 * MILLISECOND);
                }
                times.push(job.at);
                open.push(job);
            }
            prop_assert!(open.len() <= 3);

            let held = |worker| open.iter().filter(|job| job.worker == worker).count() as u64;
            let has_credit = (0..3).any(|worker| held(worker) < ready[worker as usize]);
            let is_due = times.last().is_none_or(|last| now > *last + interval + 5 * MILLISECOND);
            prop_assert!(!(has_credit && is_due && open.len() < 3 && bench.depth() > 0));
        }
    }
}

#[test]
fn a_worker_that_hangs_gets_one_place_until_it_answers() {
    let mut bench = Bench::new(Rules { max_in_flight: Some(4), ..Rules::default() });
    bench.connect(1, 4);
    bench.publish(100, 0);
    assert_eq!(bench.jobs().len(), 4);
    bench.connect(2, 4);
    bench.pass(MINUTE);
    let mut hung = Vec::new();
    for _ in 0..5 {
        let mut jobs = bench.jobs();
        hung.extend(jobs.extract_if(.., |job| job.worker == 1));
        assert!(jobs.len() >= 3);
        jobs.iter().for_each(|job| bench.finish(job));
    }
    bench.disconnect(2);
    hung.extend(bench.jobs().into_iter().filter(|job| job.worker == 1));
    assert_eq!(hung.len(), 1);
    bench.finish(&hung[0]);
    assert_eq!(bench.jobs().len(), 4, "an answer shows that it is well again");
}

#[test]
fn a_job_is_a_dead_letter_right_after_its_last_attempt_whatever_waits_before_it() {
    let mut bench = working(attempts(2), 3, 3);
    let jobs = bench.jobs();
    bench.requeue(&jobs[0], Duration::ZERO);
    let last_attempt = bench.job();

    bench.set_ready(1, 0);
    bench.requeue(&jobs[1], Duration::ZERO);
    bench.requeue(&jobs[2], Duration::ZERO);
    bench.requeue(&last_attempt, MINUTE);
    assert_eq!(Vec::from_iter(bench.dead_letters().iter().map(|it| it.message.id)), [jobs[0].id]);
}
