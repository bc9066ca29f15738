//! Tests of cost: ten times the consumers take about ten times the steps.

use std::sync::Arc;
use std::time::Duration;

use grapevine_storage::MemoryDisk;

use crate::edge_tests::{MINUTE, NOW, Woken, channel, later, publish, topic_named};
use crate::steps::steps_of;
use crate::{ConsumerId, ConsumerSettings, IdSource, Locality, Now, PullLimits, Topic, Wakes};

const LIMITS: PullLimits = PullLimits { messages_max: 1, bytes_max: 1 };

/// Runs `work` with 500 and with 5,000 consumers. Its steps must grow in proportion.
fn grows_with_the_work(work: fn(u64)) {
    let few = steps_of(|| work(500));
    let many = steps_of(|| work(5_000));
    assert!(few > 500, "{few} steps: nothing was counted");
    assert!(many < 20 * few, "{few} steps for 500 consumers, {many} for 5,000");
}

/// A channel whose consumers wait, each with credit for one message.
fn waiting(channel_name: &str, count: u64, mem_queue_size: u64) -> Topic<MemoryDisk> {
    let mut topic = topic_named("t", &MemoryDisk::default(), mem_queue_size);
    channel(&mut topic, channel_name);
    for id in 0..count {
        let settings = ConsumerSettings {
            locality: [Locality::Zone, Locality::Region, Locality::Global][id as usize % 3],
            is_topology_aware: true,
            ..crate::edge_tests::plain(ConsumerId(id), Arc::new(Woken::default()), MINUTE)
        };
        topic.subscribe(channel_name, settings).expect("subscribes");
        topic.set_ready(channel_name, ConsumerId(id), 1);
        assert!(topic.park(channel_name, ConsumerId(id), NOW, &mut Wakes::default()));
    }
    topic
}

fn pull(topic: &mut Topic<MemoryDisk>, channel: &str, id: u64, now: Now) -> u64 {
    let by = ConsumerId(id);
    let pulled = topic.pull(channel, by, LIMITS, now, &mut Wakes::default(), &mut |_| {});
    pulled.expect("reads").count
}

#[test]
fn consumers_that_leave_together_cost_as_much_as_one_by_one() {
    grows_with_the_work(|count| {
        let mut topic = waiting("c", count, 100);
        let ids = IdSource::new(1, 0);
        for _ in 0..count / 10 {
            publish(&mut topic, &ids, &["a"], 0);
        }
        let pending: u64 = (0..count / 2).map(|id| pull(&mut topic, "c", id, NOW)).sum();
        assert!(pending > 0);
        for id in (0..count).rev() {
            topic.unsubscribe("c", ConsumerId(id), NOW, &mut Wakes::default());
        }
        assert_eq!(topic.stats(NOW, &|_| true).channels[0].depth, count / 10);
    });
}

#[test]
fn turns_without_a_message_do_not_look_at_the_others() {
    grows_with_the_work(|count| {
        let mut topic = waiting("c", count, 100);
        for id in 0..count {
            assert_eq!(pull(&mut topic, "c", id, NOW), 0);
            assert!(topic.park("c", ConsumerId(id), NOW, &mut Wakes::default()));
        }
    });
}

#[test]
fn timeouts_one_by_one_do_not_look_at_the_others() {
    grows_with_the_work(|count| {
        let mut topic = waiting("c", count, 100);
        publish(&mut topic, &IdSource::new(1, 0), &vec!["a"; count as usize], 0);
        for id in 0..count {
            assert_eq!(pull(&mut topic, "c", id, later(NOW, Duration::from_millis(id))), 1);
        }
        for id in 0..count {
            topic.expire(later(NOW, MINUTE + Duration::from_millis(id)), &mut Wakes::default());
            assert_eq!(topic.channel_named("c").pending().in_flight().len() as u64, count - id - 1);
        }
    });
}

#[test]
fn publishing_without_a_queue_does_not_look_at_all_that_wait() {
    grows_with_the_work(|count| {
        let mut topic = waiting("c#ephemeral", count, 0);
        let ids = IdSource::new(1, 0);
        for _ in 0..count + 1 {
            publish(&mut topic, &ids, &["a"], 0);
        }
        let depth = topic.stats(NOW, &|_| true).channels[0].depth;
        assert_eq!(depth, count, "one for each that waits, and none more");
    });
}

/// Counts the messages in a checkpoint, which must hold changes only.
fn changed(topic: &mut Topic<MemoryDisk>, now: Now) -> usize {
    let checkpoint = topic.checkpoint(now, false);
    topic.checkpointed(&checkpoint, true);
    let entry = &checkpoint.frame.expect("it has changes").channels[0].1;
    entry.left.as_ref().expect("it is not whole").len() + entry.state.pending.len()
}

#[test]
fn a_checkpoint_names_as_many_messages_as_have_changed() {
    const PENDING: usize = 20_000;
    let mut topic = waiting("c", 2, 100);
    let ids = IdSource::new(1, 0);
    let due = later(NOW, 2 * MINUTE).wall;
    publish(&mut topic, &ids, &vec!["deferred"; PENDING], due);
    publish(&mut topic, &ids, &vec!["in flight"; PENDING], 0);
    let limits = PullLimits { messages_max: u64::MAX, bytes_max: usize::MAX };
    let by = ConsumerId(0);
    topic.set_ready("c", by, PENDING as u64);
    let mut pending = Vec::new();
    while pending.len() < PENDING {
        let deliver = &mut |message: crate::Delivery<'_>| pending.push(message.id);
        topic.pull("c", by, limits, NOW, &mut Wakes::default(), deliver).expect("reads");
    }
    let first = topic.checkpoint(NOW, false);
    assert_eq!(first.frame.as_ref().expect("it is new").channels[0].1.left, None);
    topic.checkpointed(&first, true);

    // Finished and requeued out of order, and some new ones.
    for &id in pending.iter().step_by(1_000) {
        topic.finish("c", by, id, NOW).expect("in flight");
    }
    assert_eq!(changed(&mut topic, NOW), 20);
    for &id in pending.iter().skip(7).step_by(1_000) {
        topic.requeue("c", by, id, MINUTE, NOW, &mut Wakes::default()).expect("in flight");
    }
    publish(&mut topic, &ids, &["deferred"; 5], due);
    assert_eq!(changed(&mut topic, NOW), 20 + 20 + 5, "before, after, and new");
    for _ in 0..10 {
        publish(&mut topic, &ids, &["soon finished"; 1_000], 0);
        topic.set_ready("c", by, u64::MAX);
        let mut ids = Vec::new();
        let deliver = &mut |message: crate::Delivery<'_>| ids.push(message.id);
        topic.pull("c", by, limits, NOW, &mut Wakes::default(), deliver).expect("reads");
        for &id in ids.iter() {
            topic.finish("c", by, id, NOW).expect("in flight");
        }
    }
    assert_eq!(changed(&mut topic, NOW), 0);
    // All delays end at once. The files have these messages already.
    topic.expire(later(NOW, 3 * MINUTE), &mut Wakes::default());
    assert_eq!(changed(&mut topic, later(NOW, 3 * MINUTE)), 0);
}
