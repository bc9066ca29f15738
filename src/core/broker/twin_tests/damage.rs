//! Cases with a chapter whose first record is damaged.

use std::ops::ControlFlow;

use grapevine_storage::{Disk as _, Position, Span};

use super::cases::{after, first_chapter, numbers, successor_of};
use super::*;

/// Damages the first message of the first chapter, and lets a reader find that. Returns the damaged
/// span and its original bytes.
fn damage_first_message(twin: &Twin) -> (Span, Vec<u8>) {
    let (name, chapter) = first_chapter(twin);
    let mut topic = twin.node.lock();
    let log = topic.log_of(name).expect("it has the chapter");
    log.set_replicated(true);
    let mut original = Vec::new();
    let span = log.read_span(Position::default(), 1, &mut original).expect("reads");
    let span = span.expect("it has a record");
    let file = chapter.disk.list().expect("lists").into_iter().find(|it| it.ends_with(".seg"));
    chapter.disk.damage(&file.expect("a segment"), |bytes| {
        let start = bytes.windows(original.len()).position(|it| it == original);
        bytes[start.expect("the file has the record") + original.len() / 2] ^= 1;
    });
    log.go_idle();
    log.read(span.first, span.end.seq, &mut |_| ControlFlow::Continue(())).expect("reads");
    assert!(log.waits_at(span.first));
    (span, original)
}

#[test]
fn a_damaged_dead_letter_blocks_its_key_only_until_readers_skip_it() {
    let rules = Rules { in_order: Some(true), max_attempts: Some(1), ..Rules::default() };
    let mut twin = Twin::new(Node::new(true, &policy_for_all(rules)), NOW);
    twin.take(Step::Create("c"));
    twin.take(Step::Publish { count: 2, delay_ms: 0 });
    assert_eq!(numbers(&twin.pull("c", 9)), [0]);
    twin.take(Step::Requeue { channel: "c", pick: 0, delay_ms: 0 });
    let (span, _) = damage_first_message(&twin);

    assert_eq!(twin.node.lock().dead_letters().expect("reads"), []);
    assert_eq!(twin.pull("c", 9), [], "a repair may still come soon");

    twin.node.lock().skip_damage(first_chapter(&twin).0, span, true, &mut Wakes::default());
    assert_eq!(twin.node.lock().dead_letters().expect("reads"), []);
    assert_eq!(numbers(&twin.pull("c", 9)), [1]);
    assert!(twin.node.lock().has_dead_letters(), "a later repair still makes it a dead letter");
}

#[test]
fn a_deferred_publish_that_is_repaired_in_an_unread_backlog_comes_once() {
    let mut twin = successor_of(&mut after(&[Step::Publish { count: 2, delay_ms: 1_000 }]));
    let (span, original) = damage_first_message(&twin);
    let name = first_chapter(&twin).0;
    let wakes = &mut Wakes::default();
    let finished = BTreeMap::new();
    twin.node.lock().repair_chapter(name, span, &original, &finished, NOW, wakes).expect("repairs");
    twin.take(Step::Create("c"));
    twin.take(Step::Pass { ms: 2_000 });
    assert_eq!(twin.pull("c", 9).len(), 2);
    twin.take(Step::Finish { channel: "c", pick: 0, count: 2 });
    twin.take(Step::Pass { ms: 2_000 });
    assert_eq!(twin.pull("c", 9), []);
}
