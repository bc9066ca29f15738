//! Cases with chapters that another node wrote.

use grapevine_storage::{ChapterName, MemoryDisk, Position, Ranges, Reader};

use super::*;
use crate::Gate;

pub(super) fn after(steps: &[Step]) -> Twin {
    let mut twin = Twin::new(Node::new(true, &Arc::default()), NOW);
    for &step in steps.iter() {
        twin.take(step);
    }
    twin
}

fn with_messages(count: u64) -> Twin {
    after(&[Step::Create("c"), Step::Publish { count, delay_ms: 0 }])
}

pub(super) fn successor_of(twin: &mut Twin) -> Twin {
    Twin::new(twin.node.successor(twin.now), twin.now)
}

pub(super) fn first_chapter(twin: &Twin) -> (ChapterName, node::Chapter) {
    let replication = twin.node.replication.as_ref().expect("it is replicated");
    replication
        .chapters
        .first_key_value()
        .map(|(&name, chapter)| (name, chapter.clone()))
        .expect("one chapter")
}

pub(super) fn numbers(got: &[Got]) -> Vec<u64> {
    got.iter().map(|&(number, _)| number).collect()
}

/// Sends the records of the first chapter that `to` lacks.
fn send(from: &Twin, to: &Twin) {
    let (name, _) = first_chapter(from);
    let (id, _) = to.node.lock().chapter(name).expect("it has the chapter");
    loop {
        let (end, mut bytes): (Position, _) = (to.node.lock().end_of(id), Vec::new());
        let mut core = from.node.lock();
        let span = core.log_of(name).and_then(|log| log.read_span(end, 60, &mut bytes));
        drop(core);
        let span = span.expect("reads");
        let Some(span) = span else { return };
        let wakes = &mut Wakes::default();
        to.node.lock().append_span(name, end, span, &bytes, to.now, wakes).expect("writes");
    }
}

#[test]
fn what_was_finished_elsewhere_does_not_come() {
    let mut successor = successor_of(&mut with_messages(10));
    assert_eq!(numbers(&successor.pull("c", 3)), [0, 1, 2]);
    let done = [(Reader::decode("c").expect("valid"), Ranges::from_iter([(2, 5), (8, 9)]))];
    successor.node.lock().apply_remote_progress(
        first_chapter(&successor).0,
        &done.into(),
        NOW,
        &mut Wakes::default(),
    );
    assert_eq!(successor.node.lock().stats(NOW, &|_| true).channels[0].depth, 4, "5, 6, 7 and 9");
    successor.take(Step::Finish { channel: "c", pick: 1, count: 1 });
    assert_eq!(successor.drain(&["c"]), [[0, 5, 6, 7, 9].into()]);
}

#[test]
fn a_seek_does_not_count_what_was_finished_elsewhere_before_its_target() {
    let mut writer = with_messages(6);
    writer.take(Step::Pass { ms: 1_000 });
    writer.publish(4, 0);
    let mut successor = successor_of(&mut writer);
    let done = [(Reader::decode("c").expect("valid"), Ranges::from_iter([(2, 5), (8, 9)]))];
    let chapter = first_chapter(&successor).0;
    let mut core = successor.node.lock();
    core.apply_remote_progress(chapter, &done.into(), writer.now, &mut Wakes::default());

    let to_six = Seek::new(Target::Time(writer.now.wall), false);
    let moved = crate::edge_tests::seek(&mut core, to_six, writer.now);
    drop(core);
    assert_eq!(moved, crate::Moved { again: 0, dropped: 0, waiting: 6 });
    assert_eq!(successor.drain(&["c"]), [[0, 1, 5, 6, 7, 9].into()]);
}

#[test]
fn a_replay_at_a_home_begins_where_the_next_home_could_continue_it() {
    let mut home = successor_of(&mut with_messages(10));
    let rules = Rules { retention: Some(Duration::from_secs(3_600)), ..Rules::default() };
    home.node.lock().set_policies(&policy_for_all(rules));
    assert_eq!(home.pull("c", 10).len(), 10);
    home.take(Step::Finish { channel: "c", pick: 0, count: 10 });

    // An earlier home was short of disk space, and has given up the first four.
    let retained = [(Reader::Retention, Ranges::below(4))];
    let chapter = first_chapter(&home).0;
    let mut core = home.node.lock();
    let wakes = &mut Wakes::default();
    core.set_gate(Gate::Home { lease: Arc::default(), stalls: 0, delivers: true }, wakes);
    core.apply_remote_progress(chapter, &retained.into(), NOW, wakes);
    let moved = crate::edge_tests::seek(&mut core, Seek::new(Target::Oldest, false), NOW);
    assert_eq!(moved.again, 6);
}

#[test]
fn records_of_another_replica_come_like_published_ones() {
    let mut writer = with_messages(1);
    let mut successor = successor_of(&mut writer);
    writer.publish(2, 0);
    writer.publish(1, 5_000);
    send(&writer, &successor);
    assert_eq!(successor.pull("c", 100), writer.pull("c", 100));
    assert_eq!(successor.node.lock().stats(NOW, &|_| true).channels[0].deferred_count, 1);
}

#[test]
fn another_node_goes_on_counting_and_waiting() {
    let mut before = with_messages(3);
    before.pull("c", 3);
    for delay_ms in [0, 30_000] {
        before.take(Step::Requeue { channel: "c", pick: 0, delay_ms });
    }
    let mut successor = successor_of(&mut before);
    let mut got = successor.pull("c", 100);
    got.sort_unstable();
    assert_eq!(got, [(0, 2), (2, 1)], "a first delivery is not reported");
    successor.take(Step::Pass { ms: 31_000 });
    assert_eq!(successor.pull("c", 100), [(1, 2)]);
}

#[test]
fn a_replica_that_lost_its_end_in_a_power_failure_gets_it_from_another() {
    let mut writer = with_messages(1);
    let mut successor = successor_of(&mut writer);
    successor.node.topic.sync_all(&Owner).expect("syncs");
    let name = first_chapter(&successor).0;
    let short = first_chapter(&successor).1.disk.snapshot();
    writer.publish(5, 0);
    send(&writer, &successor);
    for chapter in successor.node.replication.iter_mut().flat_map(|it| it.chapters.get_mut(&name)) {
        chapter.disk = MemoryDisk::clone(&short);
    }
    successor.take(Step::Restart);
    send(&writer, &successor);
    assert_eq!(numbers(&successor.pull("c", 100)), [0, 1, 2, 3, 4, 5]);
}

fn lose_states(twin: &mut Twin) {
    for chapter in twin.node.replication.iter_mut().flat_map(|it| it.chapters.values_mut()) {
        chapter.known = crate::KnownChapter::default();
    }
}

#[test]
pub(super) fn all_durable_channels_get_a_chapter_whose_state_is_lost() {
    let mut writer = after(&[Step::Create("c"), Step::Create("d")]);
    writer.publish(3, 0);
    writer.pull("d", 2);
    writer.take(Step::Finish { channel: "d", pick: 0, count: 2 });
    writer.node.report_updates();
    lose_states(&mut writer);
    writer.take(Step::Restart);
    writer.node.report_updates();
    assert_eq!(first_chapter(&writer).1.known.channels.len(), 2, "the other nodes learn the list");
    assert_eq!(numbers(&writer.pull("c", 100)), [0, 1, 2]);
    assert_eq!(numbers(&writer.pull("d", 100)), [2], "the journal knows what is finished");
}

#[test]
fn a_chapter_whose_state_is_lost_waits_for_the_first_channel() {
    let mut writer = with_messages(3);
    writer.node.report_updates();
    lose_states(&mut writer);
    let mut successor = successor_of(&mut writer);
    successor.take(Step::Restart);
    successor.take(Step::Create("c"));
    assert_eq!(numbers(&successor.pull("c", 100)), [0, 1, 2]);
}

#[test]
fn a_backlog_that_was_finished_elsewhere_does_not_wait_for_the_first_channel() {
    let mut writer = after(&[Step::Publish { count: 3, delay_ms: 0 }]);
    let chapters = writer.node.replication.iter_mut().flat_map(|it| it.chapters.values_mut());
    for chapter in chapters {
        chapter.known = crate::KnownChapter::finished(BTreeMap::new());
    }
    writer.take(Step::Restart);
    writer.take(Step::Create("c"));
    assert_eq!(writer.pull("c", 100), []);
}

#[test]
pub(super) fn a_deletion_spares_records_that_this_node_never_had() {
    let mut writer = with_messages(2);
    let mut successor = successor_of(&mut writer);
    successor.take(Step::Delete("c"));
    writer.publish(1, 0);
    send(&writer, &successor);
    assert_eq!(numbers(&successor.pull("c", 100)), [2]);
}

#[test]
pub(super) fn two_messages_with_one_id_come_one_after_the_other() {
    let mut writer = with_messages(1);
    let mut successor = successor_of(&mut writer);
    let (name, chapter) = first_chapter(&writer);
    successor.node.add(
        ChapterName { writer: 7, ..name },
        &chapter.disk.snapshot(),
        chapter.known,
        NOW,
    );
    for _ in 0..2 {
        assert_eq!(successor.pull("c", 100), [(0, 1)]);
        successor.take(Step::Finish { channel: "c", pick: 0, count: 1 });
        successor.take(Step::Pass { ms: 1_000 });
    }
    assert_eq!(successor.pull("c", 100), []);
}

#[test]
fn a_failover_during_a_compaction_brings_no_finished_message_back() {
    let delayed = Step::Publish { count: 1, delay_ms: 500_000 };
    let mut twin = after(&[Step::Create("c"), Step::Create("d"), delayed]);
    for _ in 0..40 {
        twin.publish(1, 0);
    }
    twin.pull("c", 100);
    twin.take(Step::Finish { channel: "c", pick: 0, count: 100 });
    twin.take(Step::Empty("d"));
    twin.take(Step::EndChapters);
    twin.take(Step::Round { is_thorough: true });
    assert!(twin.node.lock().is_compacting());
    assert_eq!(successor_of(&mut twin).drain(&["c", "d"]), [[0].into(), [].into()]);
}

#[test]
pub(super) fn a_compacted_message_is_finished_only_when_it_has_its_replicas() {
    let mut twin = after(&[Step::Create("c"), Step::Publish { count: 1, delay_ms: 500_000 }]);
    for _ in 0..40 {
        twin.publish(1, 0);
    }
    twin.pull("c", 100);
    twin.take(Step::Finish { channel: "c", pick: 0, count: 100 });
    twin.take(Step::EndChapters);
    let (old, _) = first_chapter(&twin);
    for is_replicated in [false, true] {
        twin.take(Step::Round { is_thorough: true });
        twin.take(Step::Forget);
        assert_eq!(twin.node.lock().chapter(old).is_none(), is_replicated);
        assert_eq!(successor_of(&mut twin).drain(&["c"]), [[0].into()]);
    }
}
