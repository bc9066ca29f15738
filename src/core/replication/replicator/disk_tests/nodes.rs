//! Nodes with real logs on disks in memory, and streams without delay.

mod damage;
mod homes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    Batch, CHAPTER_STATE_FILE, Disk as _, Log, LogOptions, MemoryDisk, Mode, Position, Reader,
    Salvage, Span,
};

use self::homes::HomeState;
use crate::{
    Chapter, ChapterState, Config, Input, Leaving, Member, Output, ReplicaTarget, Replicator, Role,
    SPAN_BYTES_MAX, SalvageFiles,
};

const STEP: Duration = Duration::from_millis(100);

/// The chapters of one node.
#[derive(Default)]
struct Files {
    disks: BTreeMap<Chapter, MemoryDisk>,
    logs: BTreeMap<Chapter, Log<MemoryDisk>>,
    /// Whether dropped replicas stay on the disk.
    are_kept: bool,
}

impl Files {
    fn log(&mut self, chapter: &Chapter) -> &mut Log<MemoryDisk> {
        let disk = self.disks.entry(chapter.clone()).or_default();
        self.logs.entry(chapter.clone()).or_insert_with(|| open(disk))
    }
}

fn open(disk: &MemoryDisk) -> Log<MemoryDisk> {
    let options =
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1 << 30, cache: Arc::default() };
    let (mut log, _) = Log::open(disk.clone(), options).unwrap();
    log.set_replicated(true);
    log
}

impl SalvageFiles for Files {
    type Disk = MemoryDisk;

    fn disk(&mut self, chapter: &Chapter) -> io::Result<MemoryDisk> {
        Ok(self.disks.entry(chapter.clone()).or_default().clone())
    }

    fn append(
        &mut self,
        of: &Chapter,
        _: Position,
        span: Span,
        bytes: &[u8],
    ) -> io::Result<Position> {
        let log = self.log(of);
        log.append_span(span, bytes).map(|()| log.end())
    }

    fn sync(&mut self, _: &Chapter) -> io::Result<()> {
        Ok(())
    }

    fn create(&mut self, chapter: &Chapter) -> io::Result<Log<MemoryDisk>> {
        Ok(open(&self.disk(chapter)?))
    }

    fn discard(&mut self, chapter: &Chapter) {
        self.logs.remove(chapter);
        self.disks.remove(chapter);
    }
}

#[derive(Default)]
struct Node {
    /// `None` while the node is down.
    core: Option<Replicator>,
    epoch: u64,
    leaving: Leaving,
    files: Files,
    /// Its address, if that is not its own, and its file of expected nodes.
    address: Option<usize>,
    saved_nodes: String,
    saved_absences: String,
    homes: HomeState,
}

pub(crate) struct Nodes {
    nodes: Vec<Node>,
    config: Config,
    now: Moment,
    /// The highest record below which any node was told to free files.
    freed_below: u64,
    reads: usize,
    /// Where the log ended each time that a node began to deliver a chapter.
    ends_at_delivery: Vec<u64>,
    acknowledgements: Vec<usize>,
}

pub(crate) fn channel() -> ChannelName {
    ChannelName::new("c").unwrap()
}

impl Nodes {
    pub(crate) fn new(count: usize, config: Config) -> Self {
        let nodes = (0..count).map(|_| Node::default()).collect();
        let mut all = Self {
            nodes,
            config,
            now: Moment(1_000_000_000),
            freed_below: 0,
            reads: 0,
            ends_at_delivery: Vec::new(),
            acknowledgements: Vec::new(),
        };
        for index in 0..count {
            all.start(index);
        }
        all
    }

    pub(crate) fn core(&self, index: usize) -> &Replicator {
        self.nodes[index].core.as_ref().unwrap()
    }

    pub(crate) const fn now(&self) -> Moment {
        self.now
    }

    pub(crate) fn left_to_hand_over(&self, index: usize) -> u64 {
        self.core(index).messages_to_hand_over(true)
    }

    /// Checks a drain as the executor does. Returns whether the node may be removed.
    pub(crate) fn is_drained(&mut self, index: usize) -> bool {
        let core = self.nodes[index].core.as_mut().unwrap();
        let is_needed = core.messages_awaiting_replicas(self.now) > 0
            || core.has_finished_to_hand_over(self.now);
        core.set_drained(self.now, !is_needed);
        self.work();
        let reports = self.core(index).report();
        !is_needed
            && !self.core(index).is_drain_unconfirmed(self.now)
            && !reports.iter().any(|it| it.role == Role::Primary && it.finished < it.records)
    }

    /// Starts a node with an empty disk at the address of another one. Returns its index.
    pub(crate) fn add_at(&mut self, address: usize) -> usize {
        self.nodes.push(Node { address: Some(address), ..Node::default() });
        self.start(self.nodes.len() - 1);
        self.work();
        self.tell_members();
        self.nodes.len() - 1
    }

    /// Sets the configuration of the nodes that start from now on. Returns the earlier one.
    pub(crate) const fn set_config(&mut self, config: Config) -> Config {
        std::mem::replace(&mut self.config, config)
    }

    /// Does what `grapevine members forget` does.
    pub(crate) fn forget(&mut self, node: NodeId) {
        for index in self.running() {
            self.tell(index, Input::Forget(node));
        }
    }

    pub(crate) fn disk(&self, index: usize, chapter: &Chapter) -> Option<&MemoryDisk> {
        self.nodes[index].files.disks.get(chapter)
    }

    pub(crate) fn tell(&mut self, index: usize, input: Input<'_>) {
        if let Some(core) = &mut self.nodes[index].core {
            core.handle(self.now, input);
        }
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].core.is_some()).collect()
    }

    pub(crate) fn tell_members(&mut self) {
        for index in self.running() {
            let others = self.running().into_iter().filter(|other| *other != index);
            let members = others.map(|other| Member {
                node: NodeId(other as u64),
                epoch: self.nodes[other].epoch,
                accepts_replicas: self.nodes[other].leaving == Leaving::No,
                is_suspect: false,
                is_same_zone: false,
            });
            let members = members.collect();
            self.tell(index, Input::Members(members));
        }
    }

    pub(crate) fn start(&mut self, index: usize) {
        let me = NodeId(index as u64);
        let node = &mut self.nodes[index];
        node.epoch += 1;
        let epoch = node.epoch;
        let mut core = Replicator::new(me, epoch, self.config);
        core.restore_nodes(&node.saved_nodes, vec![format!("n{}", node.address.unwrap_or(index))]);
        core.restore_absences(&node.saved_absences);
        for (chapter, disk) in &node.files.disks {
            let state = disk.read(CHAPTER_STATE_FILE).unwrap();
            let state = state.and_then(|bytes| ChapterState::decode(&bytes));
            let state = state.unwrap_or_else(|| ChapterState::assumed(chapter, me, 2));
            state
                .set_aside_behind_hole(disk, &grapevine_storage::FoundLog::read(disk).unwrap())
                .unwrap();
            let end = open(disk).end();
            let found = Input::Found { chapter: chapter.clone(), state, end, is_stale: false };
            core.handle(self.now, found);
            if let Some(salvage) = Salvage::find(disk.clone()).unwrap() {
                core.handle(self.now, Input::SetAside { chapter, end: salvage.end().unwrap() });
            }
        }
        let others = self.running();
        self.nodes[index].core = Some(core);
        if self.nodes[index].homes.has_policy {
            self.begin_homes(index);
        }
        self.tell_members();
        for other in others {
            let node = NodeId(other as u64);
            self.tell(index, Input::StreamOpened { node, epoch: self.nodes[other].epoch });
            self.tell(other, Input::StreamOpened { node: me, epoch });
        }
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.save_homes(index);
        if let Some(saved) =
            self.nodes[index].core.as_mut().and_then(Replicator::take_unsaved_absences)
        {
            self.nodes[index].saved_absences = saved;
        }
        if let Some(saved) =
            self.nodes[index].core.take().and_then(|mut it| it.take_unsaved_nodes())
        {
            self.nodes[index].saved_nodes = saved;
        }
        self.nodes[index].files.logs.clear();
        for other in self.running() {
            self.tell(other, Input::StreamLost(NodeId(index as u64)));
        }
        self.tell_members();
    }

    /// Gives the topic of [`publish`](Self::publish) the policy `in_order`.
    pub(crate) fn set_ordered(&mut self, index: usize) {
        self.nodes[index].core.as_mut().unwrap().set_ordered(&TopicName::new("t").unwrap(), true);
    }

    /// From now on, a node never gets to remove the files of a replica.
    pub(crate) fn keep_files(&mut self, index: usize) {
        self.nodes[index].files.are_kept = true;
    }

    pub(crate) fn drain(&mut self, index: usize) {
        self.nodes[index].leaving = Leaving::Drains;
        self.tell(index, Input::Leaving(Leaving::Drains));
        self.tell_members();
    }

    pub(crate) fn end_drain(&mut self, index: usize) {
        self.nodes[index].leaving = Leaving::No;
        self.tell(index, Input::Leaving(Leaving::No));
        self.tell_members();
    }

    /// Node 0 writes a chapter with two replicas and ends it. Each message has its seq as its id.
    /// Returns the chapter, and the node with the other replica.
    pub(crate) fn publish(&mut self, count: u64, body_bytes: usize) -> (Chapter, usize) {
        let chapter = self.write_chapter(count, body_bytes, 2);
        let replica = (1..self.nodes.len()).find(|other| self.disk(*other, &chapter).is_some());
        (chapter, replica.expect("another node has a replica"))
    }

    /// The same with any replication factor.
    pub(crate) fn write_chapter(&mut self, count: u64, body_bytes: usize, factor: u8) -> Chapter {
        self.write_files(&[count], body_bytes, factor)
    }

    /// The same in several files. `counts` has the number of messages of each.
    pub(crate) fn write_files(&mut self, counts: &[u64], body_bytes: usize, factor: u8) -> Chapter {
        let topic = TopicName::new("t").unwrap();
        let target = ReplicaTarget { factor, min: factor };
        let core = self.nodes[0].core.as_mut().unwrap();
        let channels = BTreeSet::from([channel()]);
        let chapter =
            core.begin(self.now, &topic, Reader::all_of(&channels), false, target).unwrap();
        let log = self.nodes[0].files.log(&chapter);
        for &count in counts {
            let mut batch = Batch::new();
            for _ in 0..count {
                batch.push(&vec![b'x'; body_bytes], 0);
            }
            let first_id = log.end().seq;
            log.append(&mut batch, first_id, 1, 0).unwrap();
            log.roll();
        }
        let end = log.end();
        self.tell(0, Input::Ended { chapter: &chapter, end });
        self.run(Duration::from_secs(1));
        chapter
    }

    /// Node 0 begins a chapter with two replicas, in a topic of its own.
    pub(crate) fn begin(&mut self, topic: &str) -> Chapter {
        self.try_to_begin(topic, 1).unwrap()
    }

    /// The same, unless fewer than `min` nodes are there.
    pub(crate) fn try_to_begin(&mut self, topic: &str, min: u8) -> Option<Chapter> {
        let topic = TopicName::new(topic).unwrap();
        let core = self.nodes[0].core.as_mut().unwrap();
        let target = ReplicaTarget { factor: 2, min };
        core.begin(self.now, &topic, Reader::all_of(&[channel()]), false, target).ok()
    }

    /// Node 0 adds a message to an open chapter, and all nodes do what follows from it.
    pub(crate) fn append(&mut self, chapter: &Chapter) {
        let mut batch = Batch::new();
        batch.push(b"x", 0);
        let log = self.nodes[0].files.log(chapter);
        log.append(&mut batch, 0, 1, 0).unwrap();
        let end = log.end();
        self.tell(0, Input::Appended { chapter, end });
        self.work();
    }

    /// Tells a node that gossip has found its cluster.
    pub(crate) fn find_cluster(&mut self, index: usize) {
        self.nodes[index].core.as_mut().unwrap().note_cluster_found();
    }

    /// The numbers of replicas that publishers were told.
    pub(crate) fn acknowledgements(&self) -> &[usize] {
        &self.acknowledgements
    }

    /// Number of times that nodes have read records for other nodes.
    pub(crate) const fn reads(&self) -> usize {
        self.reads
    }

    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + STEP;
            for index in self.running() {
                self.tell(index, Input::Wake);
            }
            self.work();
        }
    }

    /// Carries out all outputs. Like a node's driver, it asks for the next wake-up after each.
    fn work(&mut self) {
        while let Some(index) = self.running().into_iter().find(|it| self.core(*it).has_work()) {
            let output =
                self.nodes[index].core.as_mut().unwrap().poll().map(Output::into_work).unwrap();
            self.carry_out(index, output);
            self.report_damage(index);
            self.core(index).next_wake(self.now);
        }
    }

    fn carry_out(&mut self, index: usize, output: Output) {
        let Some(output) = self.nodes[index].homes.hold(output) else { return };
        let files = &mut self.nodes[index].files;
        match output {
            Output::Send { to, frame } => {
                self.tell(
                    to.0 as usize,
                    Input::Frame { from: NodeId(index as u64), bytes: &frame },
                );
            }
            Output::Close { reason, .. } => panic!("node {index} closes a stream: {reason}"),
            Output::Read { chapter, to, from } => {
                self.reads += 1;
                let mut bytes = Vec::new();
                let span = files.log(&chapter).read_span(from, SPAN_BYTES_MAX, &mut bytes).unwrap();
                let records = span.map(|span| (span, &bytes[..]));
                self.tell(index, Input::Read { chapter: &chapter, to, from, records });
            }
            Output::Save { chapter, state, version, .. } => {
                files.disk(&chapter).unwrap().replace(CHAPTER_STATE_FILE, &state, true).unwrap();
                self.tell(index, Input::Saved { chapter: &chapter, version, is_saved: true });
            }
            Output::Write { chapter, from, after, span, bytes } => {
                let end = files.append(&chapter, after, span, &bytes).unwrap();
                self.tell(index, Input::Written { chapter: &chapter, from, end, is_written: true });
            }
            Output::SaveProgress { chapter, is_durable } => {
                let disk = files.disk(&chapter).unwrap();
                let Some(core) = &mut self.nodes[index].core else { return };
                if let Some(write) = core.begin_progress_write(&chapter) {
                    write.write_to(&disk, is_durable).unwrap();
                    core.end_progress_write(&chapter, Some(write.end()), is_durable);
                }
            }
            Output::Salvage(job) => {
                let salvaged = job.run(files);
                self.tell(index, Input::Salvaged { chapter: job.chapter(), salvaged });
            }
            Output::StartDelivery { chapter, .. } => {
                self.ends_at_delivery.push(files.log(&chapter).end().seq)
            }
            Output::Acknowledge { replicas, .. } => self.acknowledgements.push(replicas),
            Output::End(chapter) => {
                let end = files.log(&chapter).end();
                self.tell(index, Input::Ended { chapter: &chapter, end });
            }
            Output::Suspend(chapter) => self.tell(index, Input::Suspended(&chapter)),
            Output::Verify(chapter) => self.tell(index, Input::Verified(&chapter)),
            Output::Free { below, .. } => self.freed_below = self.freed_below.max(below),
            Output::Remove(_) if files.are_kept => {}
            Output::Remove(chapter) | Output::Forget(chapter) => files.discard(&chapter),
            other => self.carry_out_for_damage(index, other),
        }
    }

    /// Consumers take and finish all that the running primaries have. Returns the ids, sorted.
    pub(crate) fn consume(&mut self) -> Vec<u64> {
        let mut ids = Vec::new();
        for index in self.running() {
            let reports = self.core(index).report();
            for report in reports.iter().filter(|report| report.role == Role::Primary) {
                let chapter = &report.chapter;
                let finished =
                    self.core(index).finished(chapter).unwrap()[&Reader::of(&channel())].clone();
                let log = self.nodes[index].files.log(chapter);
                let read = log.read(log.start(), u64::MAX, &mut |record| {
                    ids.extend((!finished.contains(record.position.seq)).then_some(record.id));
                    ControlFlow::Continue(())
                });
                self.finish(index, chapter, &channel(), read.unwrap().seq);
            }
        }
        ids.sort_unstable();
        ids
    }

    /// A channel of a node finishes the records below `end`.
    pub(crate) fn finish(&mut self, index: usize, chapter: &Chapter, channel: &str, end: u64) {
        let reader = &Reader::decode(channel).unwrap();
        let done = [(0, end)].into_iter().collect();
        self.tell(index, Input::Finished { chapter, reader, done: &done });
    }

    pub(crate) fn ends_at_delivery(&self) -> &[u64] {
        &self.ends_at_delivery
    }

    pub(crate) const fn freed_below(&self) -> u64 {
        self.freed_below
    }

    /// Whether no running node has any file left.
    pub(crate) fn are_empty(&self) -> bool {
        self.running().into_iter().all(|index| self.nodes[index].files.disks.is_empty())
    }
}
