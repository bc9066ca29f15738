//! Two nodes with many topics: one topic that hangs at either of them, and bundles of frames.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::message::FRAME_BYTES_MAX;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Position, Reader, Span};

use crate::frame::Frame;
use crate::{
    BYTES_UNDER_WAY_MAX, Chapter, Config, Input, Member, Output, ReplicaTarget, Replicator,
};

const WRITER: usize = 0;
const REPLICA: usize = 1;

struct Nodes {
    cores: [Replicator; 2],
    now: Moment,
    record_bytes: u64,
    ends: BTreeMap<Chapter, u64>,
    /// For each chapter, the records whose publishers have heard of two replicas.
    replicated: BTreeMap<Chapter, u64>,
    /// The node and the topic whose reads and writes hang, and the one that has begun.
    hangs: Option<(usize, TopicName)>,
    hanging: Option<Output>,
    frames: Vec<Vec<u8>>,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

impl Nodes {
    fn new(record_bytes: u64) -> Self {
        let now = Moment(1_000_000_000);
        let cores = [WRITER, REPLICA].map(|index| {
            let node = id(1 - index);
            let mut core = Replicator::new(id(index), 1, Config::default());
            let member = Member {
                node,
                epoch: 1,
                accepts_replicas: true,
                is_suspect: false,
                is_same_zone: false,
            };
            core.handle(now, Input::Members(vec![member]));
            core.handle(now, Input::StreamOpened { node, epoch: 1 });
            core
        });
        let mut nodes = Self {
            cores,
            now,
            record_bytes,
            ends: BTreeMap::new(),
            replicated: BTreeMap::new(),
            hangs: None,
            hanging: None,
            frames: Vec::new(),
        };
        nodes.work();
        nodes
    }

    fn begin(&mut self, topic: &str) -> Chapter {
        let topic = TopicName::new(topic).unwrap();
        let channels = BTreeSet::from([ChannelName::new("c").unwrap()]);
        let target = ReplicaTarget { factor: 2, min: 1 };
        let chapter = self.cores[WRITER]
            .begin(self.now, &topic, Reader::all_of(&channels), false, target)
            .unwrap();
        self.work();
        chapter
    }

    fn position(&self, seq: u64) -> Position {
        Position { seq, offset: seq * self.record_bytes }
    }

    fn append(&mut self, chapter: &Chapter) {
        *self.ends.entry(chapter.clone()).or_default() += 1;
        let end = self.position(self.ends[chapter]);
        self.cores[WRITER].handle(self.now, Input::Appended { chapter, end });
    }

    fn wait(&mut self, time: Duration) {
        self.now = self.now + time;
        for core in &mut self.cores {
            core.handle(self.now, Input::Wake);
        }
        self.work();
    }

    fn work(&mut self) {
        while let Some(index) = self.cores.iter().position(Replicator::has_work) {
            while let Some(output) = self.cores[index].poll().map(Output::into_work) {
                let is_for_log = matches!(output, Output::Read { .. } | Output::Write { .. });
                match &self.hangs {
                    Some((at, topic))
                        if is_for_log && (*at, Some(topic)) == (index, output.topic()) =>
                    {
                        assert!(self.hanging.replace(output).is_none(), "later work must wait");
                        self.cores[index].block_topic(self.now, topic);
                    }
                    _ => self.carry_out(index, output),
                }
            }
        }
    }

    fn end_hang(&mut self) {
        let (index, topic) = self.hangs.take().unwrap();
        let output = self.hanging.take().unwrap();
        self.carry_out(index, output);
        self.cores[index].unblock_topic(self.now, &topic);
        self.work();
    }

    fn carry_out(&mut self, index: usize, output: Output) {
        let now = self.now;
        match output {
            Output::Send { frame, .. } => {
                self.cores[1 - index].handle(now, Input::Frame { from: id(index), bytes: &frame });
                self.frames.push(frame);
            }
            Output::Close { reason, .. } => panic!("a stream is closed: {reason}"),
            Output::Save { ref chapter, version, .. } => {
                self.cores[index].handle(now, Input::Saved { chapter, version, is_saved: true });
            }
            Output::Read { ref chapter, to, from } => {
                let span = Span { index_base: 0, first: from, end: self.position(from.seq + 1) };
                let bytes = vec![0; self.record_bytes as usize];
                let records = Some((span, &bytes[..]));
                self.cores[index].handle(now, Input::Read { chapter, to, from, records });
            }
            Output::Write { ref chapter, from, span: Span { end, .. }, .. } => {
                self.cores[index]
                    .handle(now, Input::Written { chapter, from, end, is_written: true });
            }
            Output::Acknowledge { chapter, through, replicas: 2 } => {
                self.replicated.insert(chapter, through);
            }
            _ => {}
        }
    }
}

#[test]
fn a_topic_that_hangs_at_either_node_holds_up_no_other_and_catches_up() {
    for at in [WRITER, REPLICA] {
        let mut nodes = Nodes::new(100);
        let [hangs, healthy] = ["hangs", "healthy"].map(|topic| nodes.begin(topic));
        nodes.hangs = Some((at, hangs.topic.clone()));
        for round in 1..=20 {
            nodes.append(&hangs);
            // Longer than the replication timeout, so that a silent node would be passed over.
            nodes.wait(Duration::from_millis(100));
            nodes.wait(Duration::from_millis(if round == 5 { 1500 } else { 0 }));
            assert!(!nodes.cores[WRITER].is_silent(id(REPLICA), &healthy.topic));
            nodes.append(&healthy);
            nodes.work();
            assert_eq!(nodes.replicated.get(&healthy), Some(&round), "node {at}");
        }
        assert_eq!(nodes.replicated.get(&hangs), None);
        assert_eq!(nodes.cores[WRITER].is_silent(id(REPLICA), &hangs.topic), at == REPLICA);
        nodes.end_hang();
        assert!(!nodes.cores[WRITER].is_silent(id(REPLICA), &hangs.topic));
        assert_eq!(nodes.cores[REPLICA].replicas[&hangs].end().seq, 20);
        let [writer, replica] = &nodes.cores;
        assert_eq!(writer.streams[&id(REPLICA)].sent, replica.streams[&id(WRITER)].read);
        assert_eq!(replica.streams[&id(WRITER)].sent, writer.streams[&id(REPLICA)].read);
    }
}

#[test]
fn the_records_that_wait_for_a_hanging_write_are_limited() {
    const RECORD_BYTES: usize = 256 * 1024;
    let mut nodes = Nodes::new(RECORD_BYTES as u64);
    let [hangs, healthy] = ["hangs", "healthy"].map(|topic| nodes.begin(topic));
    nodes.hangs = Some((REPLICA, hangs.topic.clone()));
    for _ in 0..200 {
        nodes.append(&hangs);
        nodes.work();
    }
    let sent: usize = nodes.frames.iter().map(Vec::len).sum();
    assert!(sent <= BYTES_UNDER_WAY_MAX + RECORD_BYTES, "{sent}");
    nodes.append(&healthy);
    nodes.work();
    assert_eq!(nodes.replicated.get(&healthy), Some(&1));
    nodes.end_hang();
    assert_eq!(nodes.replicated.get(&hangs), Some(&200));
}

#[test]
fn one_frame_carries_many_topics_and_stays_within_its_limit() {
    let mut nodes = Nodes::new(100);
    let chapters = Vec::from_iter((0..2000).map(|number| nodes.begin(&format!("t{number}"))));
    // A chapter's first records come with bookkeeping, for which frames wait only a little.
    for (records, frames_max) in [(1, 50), (2, 20)] {
        nodes.frames.clear();
        for chapter in &chapters {
            nodes.append(chapter);
        }
        nodes.work();
        assert!(chapters.iter().all(|chapter| nodes.replicated[chapter] == records));
        assert!(nodes.frames.len() < frames_max, "{} frames", nodes.frames.len());
    }
    assert!(nodes.frames.iter().all(|frame| frame.len() + 64 <= FRAME_BYTES_MAX));
}

#[test]
fn a_bundle_of_the_shortest_frames_is_read_and_one_within_a_bundle_is_refused() {
    let mut nodes = Nodes::new(100);
    for _ in 0..10_000 {
        nodes.cores[WRITER].confirm_arrival(id(REPLICA));
    }
    nodes.work();
    let [writer, replica] = &mut nodes.cores;
    assert_eq!(writer.streams[&id(REPLICA)].sent, replica.streams[&id(WRITER)].read);
    let bytes = Frame::bundle(&[Frame::bundle(&[Frame::empty(0)])]);
    replica.handle(nodes.now, Input::Frame { from: id(WRITER), bytes: &bytes });
    assert!(matches!(replica.poll().map(Output::into_work), Some(Output::Close { .. })));
}
