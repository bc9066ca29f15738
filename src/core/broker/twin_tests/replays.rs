//! Cases with replays, which read the retained records of chapters.

use super::cases::{numbers, successor_of};
use super::*;
use crate::Moved;
use crate::edge_tests::seek;

fn retained() -> Rules {
    Rules { retention: Some(600 * MINUTE), ..Rules::default() }
}

/// A node with the messages from 0 up to `count`, one each second. They all wait.
fn with_a_past(rules: Rules, count: u64) -> Twin {
    let mut twin = Twin::new(Node::new(true, &policy_for_all(rules)), NOW);
    twin.take(Step::Create("c"));
    for _ in 0..count {
        twin.publish(1, 0);
        twin.now = later(twin.now, Duration::from_secs(1));
    }
    twin
}

fn finish_all(twin: &mut Twin) -> Vec<u64> {
    let got = numbers(&twin.pull("c", 1_000));
    twin.take(Step::Finish { channel: "c", pick: 0, count: usize::MAX });
    got
}

fn second(number: u64) -> Target {
    Target::Time(later(NOW, Duration::from_secs(number)).wall)
}

fn seek_to(twin: &Twin, target: Target, drops: bool) -> Moved {
    seek(&mut twin.node.lock(), Seek::new(target, drops), twin.now)
}

#[test]
fn a_channel_gets_what_it_has_finished_from_the_target_on_and_nothing_else() {
    let mut twin = with_a_past(retained(), 100);
    let ids = {
        twin.pull("c", 100);
        twin.pending["c"].clone()
    };
    finish_all(&mut twin);
    for (target, first) in [
        (Target::Oldest, 0),
        (second(41), 41),
        (Target::Id(ids[&99]), 99),
        (Target::Id(ids[&57] - 1), 57),
        (Target::Id(u64::MAX), 100),
        (Target::Newest, 100),
    ] {
        assert_eq!(seek_to(&twin, target, true).again, 100 - first, "{target:?}");
        assert_eq!(finish_all(&mut twin), Vec::from_iter(first..100), "{target:?}");
    }
    assert_eq!(twin.node.lock().preview("d", &Seek::new(Target::Oldest, false)), None);
}

#[test]
fn nothing_is_replayed_without_a_retention() {
    let mut twin = with_a_past(Rules::default(), 10);
    finish_all(&mut twin);
    assert_eq!(seek_to(&twin, Target::Oldest, false), Moved::default());
    assert_eq!(finish_all(&mut twin), [0; 0]);
}

#[test]
fn running_jobs_go_on_and_failed_ones_keep_their_attempts_and_their_delay() {
    let mut twin = with_a_past(retained(), 10);
    twin.pull("c", 10);
    twin.take(Step::Requeue { channel: "c", pick: 0, delay_ms: 60_000 });
    twin.take(Step::Finish { channel: "c", pick: 1, count: 8 });

    assert_eq!(seek_to(&twin, Target::Oldest, false), Moved { again: 8, dropped: 0, waiting: 10 });
    let running = twin.pending["c"][&1];
    assert!(twin.node.lock().finish("c", BY, running, twin.now).is_ok());
    assert_eq!(finish_all(&mut twin), Vec::from_iter(2..10));
    twin.take(Step::Pass { ms: 60_000 });
    assert_eq!(twin.pull("c", 10), [(0, 2)]);
}

#[test]
fn a_replay_goes_on_after_a_restart_and_at_the_next_primary() {
    let mut twin = with_a_past(retained(), 10);
    finish_all(&mut twin);
    seek_to(&twin, second(2), false);
    twin.pull("c", 3);
    twin.take(Step::Finish { channel: "c", pick: 0, count: 3 });

    assert_eq!(finish_all(&mut successor_of(&mut twin)), [5, 6, 7, 8, 9]);
    twin.take(Step::Restart);
    assert_eq!(finish_all(&mut twin), [5, 6, 7, 8, 9]);
}

#[test]
fn a_deferred_publish_that_was_finished_ahead_of_the_channel_comes_again() {
    let mut twin = with_a_past(retained(), 2);
    twin.publish(1, 1_000);
    twin.take(Step::Pass { ms: 2_000 });
    // New messages and due ones take turns.
    assert_eq!(numbers(&twin.pull("c", 2)), [0, 2]);
    twin.take(Step::Finish { channel: "c", pick: 0, count: 2 });

    seek_to(&twin, second(1), false);
    assert_eq!(BTreeSet::from_iter(finish_all(&mut twin)), [1, 2].into());
}

#[test]
fn no_limit_counts_or_drops_a_replay() {
    for overflow in [Overflow::Reject, Overflow::DropOldest] {
        let (max_messages, message_ttl) = (Some(5), Some(10 * MINUTE));
        let rules = Rules { max_messages, message_ttl, overflow: Some(overflow), ..retained() };
        let mut twin = with_a_past(rules, 0);
        for _ in 0..4 {
            twin.publish(5, 0);
            finish_all(&mut twin);
        }
        seek_to(&twin, Target::Oldest, false);
        twin.publish(5, 0);
        twin.take(Step::Pass { ms: 20 * 60_000 });
        assert_eq!(finish_all(&mut twin), Vec::from_iter(0..20), "only the new ones expire");
    }
}

#[test]
fn unfinished_messages_go_only_on_request_and_are_counted() {
    let mut twin = with_a_past(retained(), 100);
    twin.pull("c", 10);
    twin.take(Step::Finish { channel: "c", pick: 2, count: 8 });
    for (index, drops, (again, dropped, waiting)) in
        [(50, false, (0, 0, 92)), (5, false, (5, 0, 97)), (50, true, (0, 47, 50))]
    {
        assert_eq!(seek_to(&twin, second(index), drops), Moved { again, dropped, waiting });
    }
    assert_eq!(numbers(&twin.pull("c", 100)), Vec::from_iter(50..100));
}
