//! Cases with a compacted chapter at its next primary. Its messages are not sorted by time.

use grapevine_storage::{MemoryDisk, Reader, ReplayMark, StoredMessage};

use super::*;
use crate::edge_tests::{channel, drain, seek};
use crate::{Coverage, ExportSize, LargeFile, ReplicationHandle};

const OLD: i64 = NOW.wall - 2_000;
const TARGET: i64 = NOW.wall - 1_000;
const NEW: i64 = NOW.wall;

fn writer() -> Node {
    let node = Node::new(true, &Arc::default());
    channel(&mut node.lock(), "c");
    node
}

fn return_letter(node: &mut Node, id: u64, timestamp: i64) {
    let body = id.to_string().into_bytes().into();
    let letter = StoredMessage { id, timestamp, deliver_at: timestamp, body, ..Default::default() };
    store_letter(node, letter);
}

fn store_letter(node: &mut Node, letter: StoredMessage<'_>) {
    let replication =
        node.replication.as_mut().map(|it| it as &mut dyn ReplicationHandle<MemoryDisk>);
    let wakes = &mut Wakes::default();
    node.topic.return_to_channel("c", &[letter], replication, NOW, wakes, &Owner).unwrap();
}

/// The next primary of 30 letters in several files. Only 2 and 17 are newer than the target.
fn successor_with_letters() -> Node {
    let mut node = writer();
    for id in 1..=30 {
        return_letter(&mut node, id, if id == 2 || id == 17 { NEW } else { OLD });
    }
    node.successor(NOW)
}

fn finish_all(node: &Node) -> Vec<String> {
    let now = later(NOW, MINUTE);
    node.lock().expire(now, &mut Wakes::default());
    drain(&mut node.lock(), "c", now)
}

#[test]
fn a_replay_leaves_it_out_as_at_its_writer() {
    let node = successor_with_letters();
    consumer(&mut node.lock(), "c", BY, 10);
    assert_eq!(finish_all(&node).len(), 30);
    for target in [OLD, TARGET] {
        let moved = seek(&mut node.lock(), Seek::new(Target::Time(target), false), NOW);
        assert_eq!((moved.again, finish_all(&node).len()), (0, 0));
    }
}

#[test]
fn a_seek_drops_exactly_the_older_messages() {
    let mut node = successor_with_letters();
    let moved = seek(&mut node.lock(), Seek::new(Target::Time(TARGET), true), NOW);
    assert_eq!((moved.dropped, moved.waiting, moved.again), (28, 2, 0));
    for node in [node.successor(NOW), node] {
        consumer(&mut node.lock(), "c", BY, 10);
        assert_eq!(finish_all(&node), ["2", "17"]);
    }
}

#[test]
fn a_missed_request_to_empty_spares_the_newer_messages() {
    let node = successor_with_letters();
    node.lock().drop_older_in_channel("c", TARGET, NOW, &mut Wakes::default()).unwrap();
    consumer(&mut node.lock(), "c", BY, 10);
    let rest = finish_all(&node);
    assert!(rest.contains(&"2".to_owned()) && rest.contains(&"17".to_owned()), "{rest:?}");
}

#[test]
fn a_letter_that_was_returned_after_a_seek_is_not_dropped_by_the_next_primary() {
    let mark = ReplayMark::new("c", NOW.wall);
    let request = |coverage| Seek::recorded(Target::Time(TARGET), true, mark, coverage);
    let mut node = writer();
    return_letter(&mut node, 1, OLD);
    seek(&mut node.lock(), request(Coverage::AllLogs), NOW);
    return_letter(&mut node, 2, OLD);

    let successor = node.successor(NOW);
    let chapter = successor.lock().chapter_names().into_iter().next().unwrap();
    seek(&mut successor.lock(), request(Coverage::Chapter(chapter)), NOW);
    consumer(&mut successor.lock(), "c", BY, 10);
    assert_eq!(finish_all(&successor), ["2"]);
}

#[test]
fn a_drop_that_arrives_late_spares_the_letters_that_were_returned_since_its_request() {
    let requested_at = NOW.wall - 500;
    let drops: [fn(&Node, i64); 2] = [
        |node, at| {
            let mark = ReplayMark::new("c", at);
            seek(
                &mut node.lock(),
                Seek::recorded(Target::Time(TARGET), true, mark, Coverage::AllLogs),
                NOW,
            );
        },
        |node, at| node.lock().drop_older_in_channel("c", at, NOW, &mut Wakes::default()).unwrap(),
    ];
    for drop_older in drops {
        let mut node = writer();
        for (body, returned_at) in [("before", requested_at - 1), ("after", requested_at + 1)] {
            let id = node.ids.reserve(1, NOW.wall);
            let origin = crate::origin_of_return(returned_at).into();
            let body = body.as_bytes().into();
            store_letter(
                &mut node,
                StoredMessage { id, timestamp: OLD, body, origin, ..Default::default() },
            );
        }
        for node in [node.successor(NOW), node] {
            drop_older(&node, requested_at);
            consumer(&mut node.lock(), "c", BY, 10);
            assert_eq!(finish_all(&node), ["after"]);
        }
    }
}

#[test]
fn the_export_of_a_drain_is_marked_if_it_has_returned_letters() {
    for timestamps in [[OLD, NEW], [NEW, OLD]] {
        let mut node = Node::new(false, &Arc::default());
        channel(&mut node.lock(), "c");
        for (id, timestamp) in (1..).zip(timestamps) {
            return_letter(&mut node, id, timestamp);
        }
        let mut topic = node.lock();
        topic.set_exporting(true, NOW, &mut Wakes::default());
        let size =
            ExportSize { bytes_max: 1_000, file_bytes_max: 1_000, large_file: LargeFile::Divide };
        let mut export = topic.plan_export(size, NOW).unwrap();
        assert!(!topic.read_export(&mut export, &mut Batch::new()).unwrap());
        let known = topic.exported_chapter(&export).unwrap();
        assert!(known.channels.contains_key(&Reader::Compacted));
    }
}
