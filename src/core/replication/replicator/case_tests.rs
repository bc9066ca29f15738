//! Scripted cases with two nodes, such as a disk that refuses writes and what the other node learns
//! of it. Some are for planted bugs that the random runs of `model_tests` seldom find.

use std::ops::Range;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant::{IS_AVAILABLE, Mutant, plant};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Attempt, Position, PriorAttempts, Ranges, Reader, Span};

use super::receive::{FrameSender, Status};
use super::replica::FinishedMark;
use super::replicate::RateLimiter;
use crate::frame::{Frame, Payload, StatusKind, Updates, WireAttempt};
use crate::{
    Aspect, Chapter, ChapterState, Config, Entry, Input, Member, Output, Queue, ReplicaTarget,
    Replicator, Term, Value,
};

const NOW: Moment = Moment(1_000_000_000);
const WRITER: NodeId = NodeId(1);
const REPLICA: NodeId = NodeId(2);
const RECORD_BYTES: u64 = 40;

fn cursor(seq: u64) -> Position {
    Position { seq, offset: seq * RECORD_BYTES }
}

fn member(node: NodeId) -> Member {
    Member { node, epoch: 1, accepts_replicas: true, is_suspect: false, is_same_zone: false }
}

/// The first output, apart from the frame with which each stream begins.
fn first_after_hello(core: &mut Replicator) -> Option<Output> {
    assert!(matches!(core.poll().map(Output::into_work), Some(Output::Send { .. })));
    work_of(core).find(|output| !matches!(output, Output::Send { .. }))
}

/// Two nodes with a stream. One writes a chapter, the other keeps a replica.
struct Pair {
    writer: Replicator,
    replica: Replicator,
    chapter: Chapter,
}

impl Pair {
    fn new() -> Self {
        let core = |me, other| {
            let mut core = Replicator::new(me, 1, Config::default());
            core.handle(NOW, Input::Members(vec![member(other)]));
            core.handle(NOW, Input::StreamOpened { node: other, epoch: 1 });
            core
        };
        let mut writer = core(WRITER, REPLICA);
        let replica = core(REPLICA, WRITER);
        let topic = TopicName::new("t").unwrap();
        let channel = ChannelName::new("c").unwrap();
        let target = ReplicaTarget { factor: 2, min: 1 };
        let chapter = writer.begin(NOW, &topic, Reader::all_of([&channel]), false, target).unwrap();
        Self { writer, replica, chapter }
    }

    /// Two nodes with a complete replica of `end` records each.
    fn with_records(end: u64) -> Self {
        let mut pair = Self::new();
        pair.append(end);
        pair.writes_of_replica();
        pair.has_written(end, true);
        pair.writes_of_replica();
        pair
    }

    /// The writer appends records up to `end`, and the in-sync replica receives them.
    fn append(&mut self, end: u64) {
        self.append_without(0, end);
    }

    /// The same, but the writer's log has no records below `first` any more.
    fn append_without(&mut self, first: u64, end: u64) {
        self.writer.handle(NOW, Input::Appended { chapter: &self.chapter, end: cursor(end) });
        while let Some(output) = self.writer.poll().map(Output::into_work) {
            match output {
                Output::Save { chapter, version, .. } => save(&mut self.writer, &chapter, version),
                Output::Read { chapter, to, from } => {
                    read(&mut self.writer, &chapter, to, from, first.max(from.seq)..end);
                }
                Output::Send { frame, .. } => {
                    self.replica.handle(NOW, Input::Frame { from: WRITER, bytes: &frame });
                }
                _ => {}
            }
        }
    }

    /// Carries out what the in-sync replica wants, except for writes of records. Returns the place
    /// of each: where the log must end, and the records.
    fn writes_of_replica(&mut self) -> Vec<(u64, u64, u64)> {
        let mut writes = Vec::new();
        while let Some(output) = self.replica.poll().map(Output::into_work) {
            match output {
                Output::Save { chapter, version, .. } => save(&mut self.replica, &chapter, version),
                Output::Write { after, span, .. } => {
                    writes.push((after.seq, span.first.seq, span.end.seq));
                }
                Output::Send { frame, .. } => {
                    self.writer.handle(NOW, Input::Frame { from: REPLICA, bytes: &frame });
                }
                _ => {}
            }
        }
        writes
    }

    fn has_written(&mut self, end: u64, is_written: bool) {
        let chapter = &self.chapter;
        let end = cursor(end);
        self.replica.handle(NOW, Input::Written { chapter, from: WRITER, end, is_written });
    }

    fn lose_writer(&mut self) {
        self.replica.handle(NOW, Input::StreamLost(WRITER));
        self.replica.handle(NOW, Input::Members(Vec::new()));
    }

    /// Records that the in-sync replica has, as the writer knows.
    fn records_at_replica(&self) -> Option<u64> {
        self.writer.report()[0].replica_nodes[&REPLICA].records
    }
}

/// Takes the outputs of a node.
fn work_of(core: &mut Replicator) -> impl Iterator<Item = Output> {
    std::iter::from_fn(|| core.poll().map(Output::into_work))
}

fn reads(core: &mut Replicator) -> usize {
    work_of(core).filter(|it| matches!(it, Output::Read { .. })).count()
}

/// Whether a node begins to deliver a chapter, so many seconds after `NOW`.
fn delivers(core: &mut Replicator, second: u64) -> bool {
    core.handle(NOW + Duration::from_secs(second), Input::Wake);
    work_of(core).any(|output| matches!(output, Output::StartDelivery { .. }))
}

/// Has a node complete a read with these records.
fn read(core: &mut Replicator, chapter: &Chapter, to: NodeId, from: Position, seqs: Range<u64>) {
    let bytes = vec![0; ((seqs.end - seqs.start) * RECORD_BYTES) as usize];
    let span = Span { index_base: 0, first: cursor(seqs.start), end: cursor(seqs.end) };
    core.handle(NOW, Input::Read { chapter, to, from, records: Some((span, &bytes)) });
}

/// Has a node complete a save.
fn save(core: &mut Replicator, chapter: &Chapter, version: u64) {
    core.handle(NOW, Input::Saved { chapter, version, is_saved: true });
}

#[test]
fn a_write_that_fails_is_no_reason_to_leave_a_hole() {
    let mut pair = Pair::new();
    pair.append(3);
    pair.append(5);
    assert_eq!(pair.writes_of_replica(), [(0, 0, 3), (3, 3, 5)], "each follows the one before");
    pair.has_written(0, false);
    pair.has_written(0, false); // its log does not end at 3
    assert_eq!(pair.writes_of_replica(), []);
    assert_eq!(pair.records_at_replica(), Some(0));
}

#[test]
fn a_replica_that_cannot_write_counts_as_a_full_node() {
    let mut pair = Pair::new();
    pair.append(3);
    pair.writes_of_replica();
    assert!(!pair.writer.has_full_node(NOW));
    pair.has_written(0, false);
    pair.writes_of_replica();
    assert!(pair.writer.has_full_node(NOW));
}

#[test]
fn no_record_counts_while_the_state_of_its_replica_cannot_be_saved() {
    let mut pair = Pair::new();
    pair.append(3);
    let Some(Output::Save { chapter, version, .. }) = first_after_hello(&mut pair.replica) else {
        panic!("a replica begins with its state");
    };
    pair.replica.handle(NOW, Input::Saved { chapter: &chapter, version, is_saved: false });
    assert_eq!(pair.writes_of_replica(), []);
    assert_eq!(pair.records_at_replica(), Some(0));

    pair.replica.handle(NOW + Duration::from_secs(1), Input::Wake);
    let mut outputs = work_of(&mut pair.replica);
    assert!(outputs.any(|output| matches!(output, Output::Save { is_durable: true, .. })));
}

#[test]
fn a_publisher_without_any_replica_is_refused() {
    let mut pair = Pair::new();
    let Some(Output::Save { chapter, version, .. }) = first_after_hello(&mut pair.writer) else {
        panic!("a chapter begins with its state");
    };
    pair.writer.handle(NOW, Input::Appended { chapter: &chapter, end: cursor(1) });
    pair.writer.handle(NOW, Input::Saved { chapter: &chapter, version, is_saved: false });
    pair.writer.handle(NOW + Duration::from_secs(2), Input::StreamLost(REPLICA));
    let acknowledged = work_of(&mut pair.writer).find_map(|output| match output {
        Output::Acknowledge { replicas, .. } => Some(replicas),
        _ => None,
    });
    assert_eq!(acknowledged, Some(0));
}

#[test]
fn a_chapter_that_could_not_be_delivered_is_delivered_later() {
    let mut pair = Pair::with_records(3);
    pair.lose_writer();
    let second = (0..60).find(|it| delivers(&mut pair.replica, *it)).expect("it has the replica");
    pair.replica.handle(NOW + Duration::from_secs(second), Input::DeliveryFailed(&pair.chapter));
    assert!(!delivers(&mut pair.replica, second + 1));
    assert!(delivers(&mut pair.replica, second + 11));
}

#[test]
fn records_that_were_refused_are_not_sent_again_at_once() {
    let mut pair = Pair::new();
    pair.append(3);
    assert_eq!(pair.writes_of_replica(), [(0, 0, 3)]);
    pair.has_written(0, false);
    assert_eq!(pair.writes_of_replica(), []);
    assert_eq!(reads(&mut pair.writer), 0, "or two nodes would do nothing else");
    pair.writer.handle(NOW + Duration::from_secs(1), Input::Wake);
    assert_eq!(reads(&mut pair.writer), 1);
}

#[test]
fn a_read_that_gave_nothing_is_not_repeated_at_once() {
    let Pair { mut writer, chapter, .. } = Pair::new();
    writer.handle(NOW, Input::Appended { chapter: &chapter, end: cursor(3) });
    assert_eq!(reads(&mut writer), 1);
    writer.handle(
        NOW,
        Input::Read { chapter: &chapter, to: REPLICA, from: cursor(0), records: None },
    );
    writer.replicate(NOW, &chapter, REPLICA);
    assert_eq!(reads(&mut writer), 0, "or a node that hands over to a home would do nothing else");
    writer.handle(NOW + Duration::from_secs(1), Input::Wake);
    assert_eq!(reads(&mut writer), 1);
}

#[test]
fn the_chapters_of_a_host_without_power_fail_over_although_its_stream_looks_open() {
    let mut pair = Pair::with_records(3);
    pair.replica.handle(NOW, Input::Members(Vec::new()));
    let mut seen = Vec::new();
    for second in 0..30 {
        pair.replica.handle(NOW + Duration::from_secs(second), Input::Wake);
        for output in work_of(&mut pair.replica) {
            match output {
                Output::HangUp(node) => seen.push((second, node)),
                Output::StartDelivery { .. } => seen.push((second, REPLICA)),
                _ => {}
            }
        }
    }
    let [(left, WRITER), (delivered, REPLICA)] = seen[..] else { panic!("{seen:?}") };
    assert!(left <= 5, "{seen:?}");
    assert_eq!(delivered, 10, "the time until the stream was closed counts for takeover_after");
}

/// A lone node that has found a chapter of its last process.
fn writer_after_restart(writer: NodeId, term: Term, factor: u8, is_stale: bool) -> Replicator {
    let mut core = Replicator::new(writer, 2, Config::default());
    let chapter = Chapter { topic: TopicName::new("t").unwrap(), writer, epoch: 1, number: 1 };
    let mut state = ChapterState { factor, term, ..ChapterState::default() };
    state.channels.insert(Reader::decode("c").unwrap(), Ranges::new());
    core.handle(NOW, Input::Found { chapter, state, end: cursor(3), is_stale });
    core.handle(NOW, Input::Members(Vec::new()));
    core
}

#[test]
fn a_stale_replica_is_delivered_only_if_an_operator_says_so() {
    let mut core =
        writer_after_restart(REPLICA, Term { primary: REPLICA, ..Term::default() }, 2, true);
    assert!((0..100).all(|second| !delivers(&mut core, second)));
    assert!(core.report()[0].is_stale);
    core.handle(NOW + Duration::from_secs(100), Input::Dead(REPLICA));
    assert!(delivers(&mut core, 101));
}

#[test]
fn a_stale_replica_is_not_copied_to_a_primary_that_has_forgotten_its_chapter() {
    for is_stale in [false, true] {
        let mut pair = Pair::new();
        let chapter = Chapter { epoch: 0, ..pair.chapter.clone() };
        let mut state = ChapterState { factor: 2, ..ChapterState::default() };
        state.term = Term { number: 1, primary: WRITER, epoch: 1 };
        state.replica_nodes.extend([WRITER, REPLICA]);
        state.channels.insert(Reader::decode("c").unwrap(), Ranges::new());
        pair.exchange_frames();
        pair.replica.handle(NOW, Input::Found { chapter, state, end: cursor(3), is_stale });
        pair.replica.handle(NOW + Duration::from_secs(1), Input::Wake);
        pair.exchange_frames();

        let mut outputs = work_of(&mut pair.replica);
        assert_eq!(outputs.any(|output| matches!(output, Output::Read { .. })), !is_stale);
    }
}

#[test]
fn a_writer_does_not_deliver_what_it_has_handed_over_without_replicas_before_its_restart() {
    for (factor, is_delivered) in [(1, false), (2, true)] {
        let term = Term { number: 1, primary: REPLICA, epoch: 1 };
        let mut core = writer_after_restart(WRITER, term, factor, false);
        assert_eq!((0..100).any(|second| delivers(&mut core, second)), is_delivered);
        if !is_delivered {
            core.handle(NOW + Duration::from_secs(100), Input::Dead(REPLICA));
            assert!(delivers(&mut core, 101), "an operator says that the primary is gone for good");
        }
    }
}

#[test]
fn the_next_primary_knows_the_attempts_of_messages() {
    let mut pair = Pair::with_records(3);
    let channel = ChannelName::new("c").unwrap();
    let due_at = |due: i64| PriorAttempts::from([(1, Attempt::new(4, due))]);
    // A retry shortens the delay.
    for (second, due) in [(2, 2_000), (4, 1_000)] {
        let chapter = &pair.chapter;
        let prior_attempts = due_at(due);
        pair.writer.handle(NOW, Input::Attempts { chapter, channel: &channel, prior_attempts });
        pair.writer.handle(NOW + Duration::from_secs(second), Input::Wake);
        pair.append(3);
    }

    pair.lose_writer();
    let delivered = (0..60).find_map(|second| {
        pair.replica.handle(NOW + Duration::from_secs(second), Input::Wake);
        work_of(&mut pair.replica).find_map(|output| match output {
            Output::StartDelivery { prior_attempts, .. } => Some(prior_attempts),
            _ => None,
        })
    });
    assert_eq!(delivered.unwrap()[&channel][&1].due, 1_000);
}

/// The frames that a node sends next.
fn frames_of(core: &mut Replicator) -> Vec<Vec<u8>> {
    let frames = work_of(core).filter_map(|output| match output {
        Output::Send { frame, .. } => Some(frame),
        _ => None,
    });
    frames.collect()
}

impl Pair {
    /// Gives the writer the attempts of a failed job, which the replica does not know yet.
    fn fail_job(&mut self) -> (ChannelName, PriorAttempts) {
        let channel = ChannelName::new("c").unwrap();
        let failed = PriorAttempts::from([(1, Attempt::new(4, 0).stamped(None, 0))]);
        let (chapter, prior_attempts) = (&self.chapter, failed.clone());
        self.writer.handle(NOW, Input::Attempts { chapter, channel: &channel, prior_attempts });
        (channel, failed)
    }

    /// Passes the replica's frames to the writer, and the answers back.
    fn exchange_frames(&mut self) {
        for frame in frames_of(&mut self.replica) {
            self.writer.handle(NOW, Input::Frame { from: REPLICA, bytes: &frame });
        }
        for frame in frames_of(&mut self.writer) {
            self.replica.handle(NOW, Input::Frame { from: WRITER, bytes: &frame });
        }
    }
}

#[test]
fn a_new_replica_gets_the_attempts_with_its_first_records() {
    let mut pair = Pair::new();
    let (channel, failed) = pair.fail_job();
    pair.append(3);

    assert_eq!(pair.records_at_replica(), Some(0), "the replica has not answered yet");
    assert_eq!(pair.replica.replicas[&pair.chapter].prior_attempts().get(&channel), Some(&failed));
}

#[test]
fn a_node_that_gets_its_first_records_from_a_secondary_gets_the_attempts_too() {
    let mut pair = Pair::with_records(3);
    let (channel, failed) = pair.fail_job();
    pair.exchange_frames();
    pair.writer.remove(&pair.chapter);
    pair.replica.send_status(NOW, WRITER, &pair.chapter, StatusKind::Ask);
    pair.exchange_frames();

    let Pair { mut writer, mut replica, chapter } = pair;
    while let Some(output) = replica.poll().map(Output::into_work) {
        match output {
            Output::Read { to, from, .. } => read(&mut replica, &chapter, to, from, from.seq..3),
            Output::Send { frame, .. } => {
                writer.handle(NOW, Input::Frame { from: REPLICA, bytes: &frame });
            }
            _ => {}
        }
    }
    assert!(!replica.replicas[&chapter].is_primary());
    assert_eq!(writer.replicas[&chapter].prior_attempts().get(&channel), Some(&failed));
}

#[test]
fn a_node_that_has_refused_its_first_records_gets_the_attempts_again() {
    let mut pair = Pair::new();
    let (channel, failed) = pair.fail_job();
    pair.append(3);
    pair.writes_of_replica();
    pair.has_written(0, false);
    pair.writes_of_replica();
    // A node that sets a diverged replica aside refuses records too, and then makes a new one.
    pair.replica.replicas.remove(&pair.chapter);

    pair.writer.handle(NOW + Duration::from_secs(2), Input::Wake);
    pair.append(5);
    pair.writes_of_replica();
    pair.has_written(5, true);
    pair.exchange_frames();
    assert_eq!(pair.replica.replicas[&pair.chapter].prior_attempts().get(&channel), Some(&failed));
}

#[test]
fn a_failover_does_not_take_the_answer_to_an_earlier_question_for_its_own() {
    let rule_holds = || {
        let mut pair = Pair::with_records(3);
        let (channel, failed) = pair.fail_job();
        pair.replica.send_status(NOW, WRITER, &pair.chapter, StatusKind::Ask);
        pair.replica.begin_term(NOW, &pair.chapter, "the test says so");
        pair.exchange_frames();
        let replica = &pair.replica.replicas[&pair.chapter];
        replica.is_primary() && replica.prior_attempts().get(&channel) == Some(&failed)
    };
    check(rule_holds, Mutant::FailoverGetsNoAttemptsFromReplicas);
}

#[test]
fn a_primary_that_restarts_after_a_crash_does_not_depose_the_one_that_has_taken_over() {
    // Its id is the greater one, so it would win a tie.
    let crashed = NodeId(9);
    let mut pair = Pair::with_records(3);
    let term = Term { number: 1, primary: crashed, epoch: 1 };
    let updates = ChapterState { term, ..ChapterState::default() };
    pair.replica.apply_updates(NOW, &pair.chapter, &updates, None);
    let state = pair.replica.state(&pair.chapter).unwrap().0.clone();
    pair.replica.begin_term(NOW, &pair.chapter, "its primary has crashed");

    let mut restarted = Replicator::new(crashed, 2, Config::default());
    let chapter = pair.chapter.clone();
    restarted.handle(NOW, Input::Found { chapter, state, end: cursor(3), is_stale: false });
    restarted.handle(NOW, Input::Members(Vec::new()));
    restarted.handle(NOW + Duration::from_secs(1), Input::Wake);
    let term_of = |core: &Replicator| core.replicas[&pair.chapter].term();
    assert_eq!(term_of(&restarted).epoch, 2, "it has begun a term");
    assert!(term_of(&restarted) < term_of(&pair.replica));
}

#[test]
fn a_cancellation_is_not_confirmed_after_a_handover_to_the_node_that_has_taken_over() {
    let mut pair = Pair::with_records(3);
    pair.replica.begin_term(NOW, &pair.chapter, "its primary stands still");
    let taken_over = pair.replica.state(&pair.chapter).unwrap().0.clone();

    let mut confirmation = pair.writer.begin_confirmation(&pair.chapter.topic, true);
    confirmation.note_change(pair.chapter.name());
    pair.writer.hand_over_to(NOW, &pair.chapter, REPLICA, "that node is the home");
    pair.writer.join(NOW, REPLICA, &pair.chapter, Some(taken_over));
    // The new primary has finished all jobs, so no replica is left to say who has run them.
    pair.writer.remove(&pair.chapter);
    assert_eq!(pair.writer.confirm(NOW, &mut confirmation), crate::Confirmed::Replaced);
}

#[test]
fn a_late_answer_does_not_undo_an_attempt_at_a_handover() {
    let mut pair = Pair::with_records(3);
    let (channel, failed) = pair.fail_job();
    pair.writer.hand_over_to(NOW, &pair.chapter, REPLICA, "the test says so");
    let older = WireAttempt { seq: 1, attempts: 9, due: 9 };
    for sender in [None, Some(NodeId(3))] {
        pair.writer.receive_attempts(&pair.chapter, &channel, vec![(older, 0, 0)], sender).unwrap();
    }
    let attempts = pair.writer.replicas[&pair.chapter].prior_attempts();
    assert_eq!(attempts.get(&channel), Some(&failed));
}

#[test]
fn a_primary_of_the_last_release_lowers_an_attempt() {
    let mut pair = Pair::with_records(3);
    for due in [2_000, 1_000] {
        let all = vec![(WireAttempt { seq: 1, attempts: 1, due }, 0, 0)];
        pair.replica.receive_attempts(&pair.chapter, "c", all, Some(WRITER)).unwrap();
    }
    assert_eq!(pair.replica.replicas[&pair.chapter].prior_attempts()["c"][&1].due, 1_000);
}

#[test]
fn a_chapter_ends_although_retention_began_after_a_longer_replica_had_freed_its_files() {
    let mut pair = Pair::with_records(3);
    let chapter = pair.chapter.clone();
    let finished = |reader, end| ChapterState {
        channels: [(reader, Ranges::below(end))].into(),
        ..ChapterState::default()
    };
    let channel = Reader::of(&ChannelName::new("c").unwrap());
    pair.replica.apply_updates(NOW, &chapter, &finished(channel, 3), None);
    pair.replica.save(&chapter, true);
    pair.writes_of_replica();

    // The primary has only the first record, so its retention cannot let the others expire.
    let status = Status { kind: StatusKind::Ask, end: cursor(1), finished: FinishedMark::Below(1) };
    let updates = Updates { state: finished(Reader::Retention, 1), is_whole: false };
    let sender = FrameSender { from: WRITER, seen: 0 };
    pair.replica.receive_status(NOW, sender, &chapter, Some(updates), status);
    assert!(pair.replica.is_finished(&chapter));
}

#[test]
fn a_handover_keeps_the_attempts_if_a_third_node_reports_it_first() {
    let mut pair = Pair::with_records(3);
    let (channel, failed) = pair.fail_job();
    pair.writer.hand_over_to(NOW, &pair.chapter, REPLICA, "the test says so");
    let state = pair.writer.state(&pair.chapter).unwrap().0.clone();
    pair.replica.join(NOW, NodeId(3), &pair.chapter, Some(state));
    pair.exchange_frames();

    assert_eq!(pair.replica.replicas[&pair.chapter].prior_attempts().get(&channel), Some(&failed));
}

#[test]
fn a_surplus_replica_stays_until_the_primary_has_stored_the_attempts() {
    let mut pair = Pair::with_records(3);
    let chapter = pair.chapter.clone();
    pair.fail_job();
    pair.writer.handle(NOW, Input::Ended { chapter: &chapter, end: cursor(3) });
    let subject = Queue::new(chapter.topic.clone(), None).subject(Aspect::Factor);
    pair.writer.merge_setting(NOW, &subject, &Entry::new(7, WRITER, Value::Factor(1)));
    let has_replica_after_round = |pair: &mut Pair, second: u64| {
        pair.writer.handle(NOW + Duration::from_secs(second), Input::Verified(&chapter));
        pair.writer.handle(NOW + Duration::from_secs(second), Input::Wake);
        pair.append(3);
        pair.writes_of_replica();
        pair.replica.state(&chapter).is_some()
    };
    assert!(has_replica_after_round(&mut pair, 1) && has_replica_after_round(&mut pair, 2));

    let write = pair.writer.begin_progress_write(&chapter).unwrap();
    pair.writer.end_progress_write(&chapter, Some(write.end()), false);
    assert!(!has_replica_after_round(&mut pair, 3));
}

#[test]
fn repairs_keep_to_their_rate() {
    let mut limiter = RateLimiter::new(1_000);
    assert!(limiter.allows(NOW));
    limiter.spend(5_000);
    assert!(!limiter.allows(NOW));
    assert!(!limiter.allows(NOW + Duration::from_secs(3)));
    assert!(limiter.allows(NOW + Duration::from_secs(5)));
}

/// Checks that `rule_holds` returns `true`, and that it does not with this bug.
fn check(rule_holds: fn() -> bool, bug: Mutant) {
    assert!(rule_holds());
    assert!(!IS_AVAILABLE || !plant(Some(bug), rule_holds), "{bug} is not found");
}

fn finish(core: &mut Replicator, chapter: &Chapter, records: Range<u64>) {
    let channel = ChannelName::new("c").unwrap();
    let mut done = Ranges::new();
    done.insert(records.start, records.end);
    core.handle(NOW, Input::Finished { chapter, reader: &Reader::of(&channel), done: &done });
}

#[test]
fn a_primary_saves_a_new_replica_before_it_sends_records_there() {
    let rule_holds = || {
        let Pair { mut writer, chapter, .. } = Pair::new();
        writer.handle(NOW, Input::Appended { chapter: &chapter, end: cursor(3) });
        let mut is_saved = false;
        while let Some(output) = writer.poll().map(Output::into_work) {
            match output {
                Output::Save { state, version, .. } => {
                    let state = ChapterState::decode(&state).unwrap();
                    is_saved = state.replica_nodes.contains(&REPLICA);
                    save(&mut writer, &chapter, version);
                }
                Output::Read { to: REPLICA, .. } => return is_saved,
                _ => {}
            }
        }
        panic!("no records are sent")
    };
    check(rule_holds, Mutant::SavesNewReplicaLate);
}

#[test]
fn a_replica_stays_while_only_it_knows_what_is_finished() {
    let rule_holds = || {
        let mut pair = Pair::with_records(3);
        // The in-sync replica was the primary before, and a consumer finishes a message in flight.
        finish(&mut pair.replica, &pair.chapter, 0..1);
        pair.writer.send_status(NOW, REPLICA, &pair.chapter, StatusKind::Drop);
        pair.append(3);
        !work_of(&mut pair.replica).any(|it| matches!(it, Output::Remove(_)))
    };
    check(rule_holds, Mutant::DropsReplicaAheadOfPrimary);
}

#[test]
fn an_unfinished_replica_stays_when_its_primary_has_none() {
    let rule_holds = || {
        let mut pair = Pair::with_records(3);
        pair.writer.send(REPLICA, &pair.chapter, Payload::NoReplica);
        pair.append(3);
        !work_of(&mut pair.replica).any(|it| matches!(it, Output::Remove(_)))
    };
    check(rule_holds, Mutant::DropsReplicaPrimaryLacks);
}

#[test]
fn an_outdated_primary_cannot_have_a_replica_dropped() {
    let rule_holds = || {
        let mut pair = Pair::with_records(3);
        let term = Term { number: 1, primary: NodeId(3), epoch: 1 };
        let newer = ChapterState { term, ..ChapterState::default() };
        pair.replica.apply_updates(NOW, &pair.chapter, &newer, None);
        pair.writer.send_status(NOW, REPLICA, &pair.chapter, StatusKind::Drop);
        pair.append(3);
        !work_of(&mut pair.replica).any(|it| matches!(it, Output::Remove(_)))
    };
    check(rule_holds, Mutant::ObeysAnyDropRequest);
}

#[test]
fn a_chapter_is_not_handed_over_to_an_incomplete_replica() {
    let rule_holds = || {
        let mut pair = Pair::with_records(3);
        pair.append(5); // the in-sync replica does not write these
        pair.writer.handle(NOW, Input::Ended { chapter: &pair.chapter, end: cursor(5) });
        pair.writer.handle(NOW, Input::Leaving(crate::Leaving::Stops));
        pair.writer.handle(NOW, Input::Wake);
        !work_of(&mut pair.writer).any(|it| matches!(it, Output::Suspend(_)))
    };
    check(rule_holds, Mutant::CountsIncompleteReplicas);
}

#[test]
fn a_chapter_is_not_handed_over_to_a_replica_that_is_being_dropped() {
    for is_dropped in [false, true] {
        let Pair { mut writer, chapter, .. } = Pair::with_records(3);
        writer.handle(NOW, Input::Ended { chapter: &chapter, end: cursor(3) });
        if is_dropped {
            writer.replicas[&chapter].note_dropped_at(REPLICA);
        }
        writer.leaving = crate::Leaving::Stops;
        writer.hand_over(NOW, &chapter);
        assert_eq!(writer.replicas[&chapter].is_primary(), is_dropped);
    }
}

#[test]
fn records_are_left_out_only_after_the_state_shows_them_as_finished() {
    let rule_holds = || {
        let mut pair = Pair::with_records(3);
        finish(&mut pair.writer, &pair.chapter, 1..5);
        pair.append_without(5, 6);
        let mut saved = ChapterState::default();
        while let Some(output) = pair.replica.poll().map(Output::into_work) {
            match output {
                Output::Save { state, .. } => saved = ChapterState::decode(&state).unwrap(),
                Output::Write { span, .. } => {
                    assert_eq!((span.first.seq, span.end.seq), (5, 6));
                    return !saved.channels.is_empty() && saved.first_needed(3, 5) == 5;
                }
                _ => {}
            }
        }
        panic!("the replica does not write the last record");
    };
    check(rule_holds, Mutant::SkipsRecordsBeforeCheckpoint);
}

#[test]
fn a_node_needs_its_replica_while_records_from_it_are_on_their_way() {
    let rule_holds = || {
        let mut pair = Pair::new();
        pair.append(3); // the in-sync replica answers nothing yet
        finish(&mut pair.writer, &pair.chapter, 0..3);
        pair.writer.handle(NOW, Input::Ended { chapter: &pair.chapter, end: cursor(3) });
        pair.append(3);
        let asker = NodeId(3);
        pair.writer.handle(NOW, Input::StreamOpened { node: asker, epoch: 1 });
        let payload =
            Payload::Status { kind: StatusKind::Ask, end: cursor(0).into(), finished_mark: 0 };
        let bytes = Frame::new(0, &pair.chapter, payload).encode();
        pair.writer.handle(NOW, Input::Frame { from: asker, bytes: &bytes });
        let answers = work_of(&mut pair.writer).filter_map(|output| match output {
            Output::Send { to, frame } if to == asker => {
                match Frame::decode(&frame).unwrap().payload {
                    Payload::Status { kind: StatusKind::Answer, finished_mark, .. } => {
                        Some(finished_mark)
                    }
                    _ => None,
                }
            }
            _ => None,
        });
        answers.last().expect("an answer") == 0
    };
    check(rule_holds, Mutant::ReleasesWhileShipping);
}

#[test]
fn publishers_do_not_wait_for_a_replica_that_goes_after_the_chapter_has_ended() {
    const THIRD: NodeId = NodeId(3);
    let mut pair = Pair::new();
    let writer = &mut pair.writer;
    let chapter = pair.chapter.clone();
    let replica = member(REPLICA);
    let third = member(THIRD);
    writer.handle(NOW, Input::Members(vec![replica, third]));
    writer.handle(NOW, Input::StreamOpened { node: THIRD, epoch: 1 });
    let mut acknowledged = Vec::new();
    let mut carry_out = |writer: &mut Replicator, now: Moment| {
        while let Some(output) = writer.poll().map(Output::into_work) {
            match output {
                Output::Save { chapter, version, .. } => {
                    writer.handle(now, Input::Saved { chapter: &chapter, version, is_saved: true });
                }
                Output::End(chapter) => {
                    writer.handle(now, Input::Ended { chapter: &chapter, end: cursor(1) });
                }
                Output::Acknowledge { through, .. } => acknowledged.push((now, through)),
                _ => {}
            }
        }
        acknowledged.len()
    };
    carry_out(writer, NOW);
    // A message on its way to the in-sync replica, which announces its stop and hangs up.
    let now = NOW + Duration::from_secs(5);
    writer.handle(now, Input::Appended { chapter: &chapter, end: cursor(1) });
    carry_out(writer, now);
    writer.handle(now, Input::Members(vec![third]));
    writer.handle(now, Input::Wake);
    carry_out(writer, now);
    let now = now + Duration::from_millis(300);
    writer.handle(now, Input::StreamLost(REPLICA));
    carry_out(writer, now);
    for tenth in 1..100 {
        let now = now + Duration::from_millis(100 * tenth);
        writer.handle(now, Input::Wake);
        if carry_out(writer, now) > 0 {
            assert!(tenth < 12, "only after {tenth} tenths of a second");
            return;
        }
    }
    panic!("the publisher waits for more than 10 s");
}

#[test]
fn a_replica_that_is_only_late_stays_and_costs_one_timeout_for_all_topics() {
    let mut pair = Pair::new();
    let writer = &mut pair.writer;
    let first = pair.chapter.clone();
    let topic = TopicName::new("other").unwrap();
    let target = ReplicaTarget { factor: 2, min: 1 };
    let second = writer.begin(NOW, &topic, Default::default(), true, target).unwrap();
    let members = |is_suspect| {
        Input::Members(
            [REPLICA, NodeId(3)].map(|node| Member { is_suspect, ..member(node) }).to_vec(),
        )
    };
    writer.handle(NOW, members(false));
    writer.handle(NOW, Input::StreamOpened { node: NodeId(3), epoch: 1 });
    // Returns how many chapters were acknowledged, and how many ended.
    let mut at = |seconds, input: Input<'_>| {
        let now = NOW + Duration::from_secs(seconds);
        let mut counts = (0, 0);
        writer.handle(now, input);
        while let Some(output) = writer.poll().map(Output::into_work) {
            match output {
                Output::Save { chapter, version, .. } => {
                    writer.handle(now, Input::Saved { chapter: &chapter, version, is_saved: true })
                }
                Output::Read { chapter, to, from } => {
                    let records =
                        Some((Span { index_base: 0, first: from, end: cursor(1) }, &b"x"[..]));
                    writer.handle(now, Input::Read { chapter: &chapter, to, from, records });
                }
                Output::Acknowledge { .. } => counts.0 += 1,
                Output::End(_) => counts.1 += 1,
                _ => {}
            }
        }
        counts
    };
    assert_eq!(at(0, Input::Appended { chapter: &first, end: cursor(1) }), (0, 0));
    assert_eq!(at(2, Input::Wake), (1, 0));
    assert_eq!(at(2, Input::Appended { chapter: &second, end: cursor(1) }), (1, 0));
    at(2, members(true));
    assert_eq!(at(2, Input::Wake), (0, 2));
}

#[test]
fn a_late_replica_that_publishers_need_is_replaced_only_by_a_node_that_has_been_punctual() {
    const SPARE: NodeId = NodeId(3);
    for was_spare_late in [false, true] {
        let mut pair = Pair::new();
        let writer = &mut pair.writer;
        let topic = TopicName::new("needs_two").unwrap();
        let target = ReplicaTarget { factor: 2, min: 2 };
        let chapter = writer.begin(NOW, &topic, Default::default(), true, target).unwrap();
        writer.handle(NOW, Input::Members([REPLICA, SPARE].map(member).to_vec()));
        writer.handle(NOW, Input::StreamOpened { node: SPARE, epoch: 1 });
        writer.streams.get_mut(&SPARE).unwrap().late_at = was_spare_late.then_some(NOW);
        writer.handle(NOW, Input::Appended { chapter: &chapter, end: cursor(1) });

        let mut has_ended = false;
        for now in [0, 2, 3].map(|seconds| NOW + Duration::from_secs(seconds)) {
            writer.handle(now, Input::Wake);
            while let Some(output) = writer.poll().map(Output::into_work) {
                match output {
                    Output::Save { chapter, version, .. } => writer
                        .handle(now, Input::Saved { chapter: &chapter, version, is_saved: true }),
                    Output::Acknowledge { chapter: of, .. } => assert_ne!(of, chapter),
                    Output::End(ended) => has_ended |= ended == chapter,
                    _ => {}
                }
            }
        }
        assert_eq!(has_ended, !was_spare_late);
    }
}

#[test]
fn a_replica_syncs_a_new_channel_before_it_writes_later_records() {
    let mut pair = Pair::with_records(2);
    let new = ChannelName::new("new").unwrap();
    assert!(pair.writer.add_channel(NOW, &pair.chapter, &new, 2));
    pair.append(3);
    let Some(Output::Save { state, is_durable: true, .. }) =
        pair.replica.poll().map(Output::into_work)
    else {
        panic!("the state comes first");
    };
    assert_eq!(ChapterState::decode(&state).unwrap().channels[&Reader::of(&new)], Ranges::below(2));
    assert_eq!(pair.writes_of_replica(), [(2, 2, 3)]);
}

#[test]
fn a_finished_record_is_durable_without_replicas() {
    let mut pair = Pair::new();
    pair.append(3);
    let channel = ChannelName::new("c").unwrap();
    let done = Ranges::below(1);
    pair.writer.handle(
        NOW,
        Input::Finished { chapter: &pair.chapter, reader: &Reader::of(&channel), done: &done },
    );
    assert!(pair.writer.is_durable(&pair.chapter, 0..1, 2));
    assert!(!pair.writer.is_durable(&pair.chapter, 1..2, 2));
    assert!(!pair.writer.is_durable(&pair.chapter, 0..3, 2));
}

/// Whether the writer, which has sent 60 records, gives up its chapter on this report of a replica.
/// Its own consumers have finished nothing.
fn suspects_a_snapshot(term: u32, replica_end: u64, finished_end: u64) -> bool {
    let mut pair = Pair::with_records(10);
    pair.append(60); // the replica writes none of these
    let primary = if term == 0 { WRITER } else { REPLICA };
    let state = ChapterState {
        channels: [(Reader::decode("c").unwrap(), Ranges::below(finished_end))].into(),
        term: Term { number: term, primary, epoch: 1 },
        ..ChapterState::default()
    };
    let updates = Updates { state, is_whole: false };
    let end = cursor(replica_end).into();
    let status = Payload::Status { kind: StatusKind::Update, end, finished_mark: 0 };
    for payload in updates.parts().into_iter().map(Payload::State).chain([status]) {
        let bytes = Frame::new(0, &pair.chapter, payload).encode();
        pair.writer.handle(NOW, Input::Frame { from: REPLICA, bytes: &bytes });
    }
    work_of(&mut pair.writer).any(|output| matches!(output, Output::Salvage(_)))
}

#[test]
fn a_writer_from_a_snapshot_does_not_take_its_new_records_for_finished() {
    assert!(suspects_a_snapshot(0, 10, 40), "no other node has delivered the chapter");
    assert!(suspects_a_snapshot(0, 40, 40), "the same, and the replica has no record to compare");
    assert!(suspects_a_snapshot(1, 10, 40), "the next primary has never had these records");
    assert!(suspects_a_snapshot(2, 10, 100), "the writer has never sent these records");
}

#[test]
fn records_that_a_later_primary_has_finished_are_no_sign_of_a_snapshot() {
    assert!(!suspects_a_snapshot(1, 60, 40));
    assert!(!suspects_a_snapshot(2, 10, 40), "the primary before it may have had them");
}
