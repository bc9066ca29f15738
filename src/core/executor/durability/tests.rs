use parking_lot::Mutex;

use super::DurabilityStep::{
    Acknowledge, AskAgainAt, AwaitReplicas, Refuse, Sync, SyncOriginals, Yield,
};
use super::*;
use crate::Acknowledged;

const END: Position = Position { seq: 7, offset: 700 };
const OWN: BatchEnd = BatchEnd { log_id: LogId::OWN, name: None, end: END };
const CHAPTER: BatchEnd =
    BatchEnd { name: Some(ChapterName { epoch: 1, writer: 1, number: 1 }), ..OWN };

#[derive(Debug, Default)]
struct Counts(Mutex<Acknowledged>);

impl Waiters for Counts {
    fn update(&self, change: impl FnOnce(&mut Acknowledged)) {
        change(&mut self.0.lock());
    }

    fn acknowledged(&self, end: u64) -> Option<usize> {
        self.0.lock().replica_count(end)
    }
}

/// A node with the factor 3. Its logs are never synced in the background.
#[derive(Default)]
struct Node {
    /// `None`: the clock must not be read.
    now: Option<Moment>,
    is_fsync: bool,
    min: u8,
    counts: Arc<Counts>,
    /// `None`: the log cannot be read.
    originals: Option<Originals>,
}

impl Node {
    fn with_min(min: u8) -> Self {
        Self { now: Some(Moment::default()), min, ..Self::default() }
    }

    fn publish_in_chapter(&self) -> Durability<Counts> {
        Durability::without_repeats(CHAPTER, Some(Arc::clone(&self.counts)))
    }

    fn replicate(&self, replicas: usize) {
        self.counts.update(|it| it.note(END.seq, replicas));
    }
}

impl DurabilityHost for Node {
    type Waiters = Counts;

    fn moment(&self) -> Moment {
        self.now.unwrap()
    }

    fn is_fsync(&self) -> bool {
        self.is_fsync
    }

    fn replica_target(&self) -> ReplicaTarget {
        ReplicaTarget { factor: 3, min: self.min }
    }

    fn is_synced(&self, _: BatchEnd) -> bool {
        false
    }

    fn waiters(&self, _: ChapterName) -> Option<Arc<Counts>> {
        Some(Arc::clone(&self.counts))
    }

    fn originals(&self, _: BatchEnd, _: &[u128]) -> io::Result<Originals> {
        self.originals.ok_or_else(|| io::ErrorKind::Other.into())
    }
}

fn repeat_of(place: BatchEnd) -> Durability<Counts> {
    Durability::without_repeats(OWN, None).with_repeats(&[1], vec![place], true)
}

fn outcome(step: DurabilityStep<Counts>) -> PublishOutcome {
    match step {
        Acknowledge(Some(it)) if it.outcome != PublishOutcome::Refused => it.outcome,
        Refuse(NotDurable::TooFewReplicas(it)) if it.outcome == PublishOutcome::Refused => {
            it.outcome
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_plain_publish_is_acknowledged_at_once_without_a_look_at_the_clock() {
    let node = Node::default();
    for mut publish in [Durability::without_repeats(OWN, None), repeat_of(OWN)] {
        assert!(!publish.must_wait(&node));
        assert!(matches!(publish.step(&node), Acknowledge(None)));
    }
}

#[test]
fn with_fsync_no_number_of_replicas_replaces_the_sync() {
    let node = Node { is_fsync: true, ..Node::default() };
    let mut publish = node.publish_in_chapter();
    node.replicate(3);
    for _ in 0..2 {
        assert!(matches!(publish.step(&node), Sync { end: END, .. }));
    }
    publish.synced();
    assert_eq!(outcome(publish.step(&node)), PublishOutcome::Replicated);
}

#[test]
fn the_minimum_of_replicas_decides_the_answer() {
    use PublishOutcome::{Degraded, Refused, Replicated};
    for (replicas, expected) in [(1, Refused), (2, Degraded), (3, Replicated)] {
        let node = Node::with_min(2);
        let mut publish = node.publish_in_chapter();
        assert!(publish.must_wait(&node));
        assert!(matches!(publish.step(&node), AwaitReplicas { end: 7, .. }));
        node.replicate(replicas);
        assert_eq!(outcome(publish.step(&node)), expected);
    }
}

#[test]
fn a_batch_counts_as_one_replica_when_the_wait_is_over() {
    let limit = Moment::default() + REPLICAS_WAIT_MAX;
    for (min, expected) in [(1, PublishOutcome::Degraded), (2, PublishOutcome::Refused)] {
        let mut node = Node::with_min(min);
        let mut publish = node.publish_in_chapter();
        for now in [Moment::default(), Moment::default() + REPLICAS_WAIT_MAX / 2] {
            node.now = Some(now);
            assert!(matches!(publish.step(&node), AwaitReplicas { until, .. } if until == limit));
        }
        node.now = Some(limit);
        assert_eq!(outcome(publish.step(&node)), expected);
    }
}

#[test]
fn a_repeat_waits_for_the_replicas_and_the_sync_of_its_original() {
    let mut node = Node { is_fsync: true, ..Node::with_min(2) };
    let mut publish = repeat_of(CHAPTER);
    assert!(matches!(publish.step(&node), AwaitReplicas { .. }));
    node.replicate(2);
    node.originals = Some(Originals::Searching);
    assert!(matches!(publish.step(&node), Yield));
    node.originals = Some(Originals::Durable(CHAPTER));
    assert!(matches!(publish.step(&node), SyncOriginals(CHAPTER)));
    publish.synced();
    assert!(matches!(publish.step(&node), Acknowledge(None)));
}

#[test]
fn the_sync_of_an_original_does_not_count_for_the_new_messages_of_its_batch() {
    let node = Node { is_fsync: true, ..Node::default() };
    let mut publish = Durability::without_repeats(OWN, None).with_repeats(&[1], vec![OWN], false);
    assert!(matches!(publish.step(&node), SyncOriginals(OWN)));
    publish.synced();
    assert!(matches!(publish.step(&node), Sync { .. }));
}

#[test]
fn a_repeat_is_refused_if_its_original_gets_no_replicas_or_cannot_be_read() {
    let mut node = Node::with_min(2);
    node.replicate(1);
    assert!(matches!(repeat_of(CHAPTER).step(&node), Refuse(NotDurable::Unreadable(_))));

    node.originals = Some(Originals::AwaitingDurability);
    let mut publish = repeat_of(CHAPTER);
    assert!(publish.must_wait(&node));
    while let AskAgainAt(next) = publish.step(&node) {
        assert!(Some(next) > node.now);
        node.now = Some(next);
    }
    assert_eq!(node.now, Some(Moment::default() + ORIGINALS_WAIT_MAX));
    assert!(matches!(publish.step(&node), Refuse(NotDurable::OriginalLacksReplicas)));
}
