//! The machines, the network between them, and the steps of a run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Reader, Span};

use super::faults::Faults;
use super::machine::{Done, File, Machine, RECORD_BYTES, Served, cursor};
use crate::frame::{Frame, Payload, StatusKind, Updates, frames_in};
use crate::{
    Chapter, ChapterState, Config, Input, Leaving, Member, Output, ReplicaTarget, Replicator,
};

/// Number of machines. A machine that lost its disk returns as another node.
pub(super) const SLOTS: usize = 4;
/// Number of node ids.
pub(super) const IDS: u64 = 16;
/// Records in a chapter before the next one begins.
const CHAPTER_RECORDS_MAX: usize = 12;
/// Most messages in a run.
const MESSAGES_MAX: usize = 40;

pub(super) type Checked = Result<(), String>;

/// A published message, and what happened to it.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) chapter: Chapter,
    pub(super) seq: u64,
    /// Number of replicas when it was acknowledged; 0: it was not acknowledged.
    pub(super) promised: usize,
    /// Number of replicas lost by faults.
    pub(super) lost: usize,
    pub(super) is_gone: bool,
    pub(super) got: BTreeSet<ChannelName>,
    pub(super) finished: BTreeSet<ChannelName>,
}

#[derive(Debug, Default)]
pub(super) struct World {
    rng: u64,
    pub(super) now: Moment,
    pub(super) factor: u8,
    pub(super) factor_min: u8,
    pub(super) channels: BTreeSet<ChannelName>,
    is_traced: bool,
    slowness: usize,
    pub(super) faults: Faults,
    /// The [kinds of faults](super::faults::FaultKind) that this run has, one bit each.
    pub(super) kinds: usize,
    pub(super) machines: [Machine; SLOTS],
    pub(super) is_cut: [[bool; SLOTS]; SLOTS],
    pub(super) is_open: [[bool; SLOTS]; SLOTS],
    pub(super) streams: [[VecDeque<Vec<u8>>; SLOTS]; SLOTS],
    pub(super) messages: Vec<Message>,
    /// The channels that must get each chapter. Empty: the topic had none when the chapter began.
    pub(super) owed: BTreeMap<Chapter, BTreeSet<ChannelName>>,
    /// The finished records that each node was told, by chapter and node.
    pub(super) known_finished: BTreeMap<(Chapter, u64), Done>,
    /// Parts of a state that belong to the next frame, by sender and receiver.
    pub(super) parts: BTreeMap<(usize, usize), Updates>,
    pub(super) counts: BTreeMap<&'static str, usize>,
}

pub(super) fn check(is_true: bool, what: impl FnOnce() -> String) -> Checked {
    if is_true { Ok(()) } else { Err(what()) }
}

pub(super) fn slot(id: u64) -> usize {
    id as usize % SLOTS
}

pub(super) fn channel(number: usize) -> ChannelName {
    ChannelName::new(["a", "b"][number]).unwrap()
}

pub(super) fn join(done: &mut Done, other: &Done) {
    for (channel, ranges) in other {
        done.entry(channel.clone()).or_default().union(ranges);
    }
}

impl World {
    pub(super) fn new(seed: u64, is_traced: bool) -> Self {
        let rng = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let mut world = Self { rng, is_traced, ..Self::default() };
        world.faults = match seed % 4 {
            0 => Faults::None,
            1 => Faults::Crashes,
            _ => Faults::CrashesAndPartitions,
        };
        world.kinds = world.draw(128);
        world.slowness = 1 << world.draw(4);
        world.factor = 2 + world.draw(2) as u8;
        world.factor_min = 1 + world.draw(2) as u8;
        if world.draw(4) > 0 {
            world.channels.insert(channel(0));
        }
        for x in 0..SLOTS {
            world.machines[x].id = x as u64;
            world.start(x);
        }
        for x in 0..SLOTS {
            world.look_at_all(x);
        }
        world
    }

    pub(super) fn draw(&mut self, below: usize) -> usize {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005);
        self.rng = self.rng.wrapping_add(1_442_695_040_888_963_407);
        (self.rng >> 33) as usize % below
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(super) fn log(&self, line: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:>7} {}", self.now.as_nanos() / 1_000_000, line());
        }
    }

    /// Passes an input to a machine's replicator, and queues its outputs.
    pub(super) fn tell(&mut self, x: usize, input: Input<'_>) -> Checked {
        let Some(core) = &mut self.machines[x].core else { return Ok(()) };
        core.handle(self.now, input);
        self.take_work(x)
    }

    pub(super) fn take_work(&mut self, x: usize) -> Checked {
        let Some(core) = &mut self.machines[x].core else { return Ok(()) };
        let new: Vec<Output> = std::iter::from_fn(|| core.poll().map(Output::into_work)).collect();
        for output in &new {
            match output {
                Output::StartDelivery { chapter, .. } => self.serves(x, chapter)?,
                Output::Forget(chapter) => self.forgets(x, chapter)?,
                Output::Close { reason, .. } => return Err(format!("{x} closes: {reason}")),
                _ => {}
            }
        }
        self.machines[x].work.extend(new);
        Ok(())
    }

    /// Carries out at most `most` queued outputs of a machine.
    pub(super) fn work(&mut self, x: usize, most: usize) -> Checked {
        for _ in 0..most {
            let Some(output) = self.machines[x].work.pop_front() else { break };
            self.carry_out(x, output)?;
        }
        Ok(())
    }

    fn carry_out(&mut self, x: usize, output: Output) -> Checked {
        match output {
            Output::Send { to, frame } => {
                let y = slot(to.0);
                if self.is_open[x][y] && self.machines[y].id == to.0 {
                    self.streams[x][y].extend(frames_in(&frame).into_iter().map(<[u8]>::to_vec));
                }
                Ok(())
            }
            Output::Read { chapter, to, from } => self.read(x, &chapter, to, from.seq),
            Output::Save { chapter, state, version, is_durable } => {
                let state = ChapterState::decode(&state).ok_or("a state cannot be read")?;
                let file = self.machines[x].disk.entry(chapter.clone()).or_default();
                file.state = state;
                if is_durable {
                    file.synced_state = Some(file.state.clone());
                }
                self.tell(x, Input::Saved { chapter: &chapter, version, is_saved: true })
            }
            Output::Write { chapter, from, after, span, bytes } => {
                let end = self.machines[x].disk.get(&chapter).map(File::end).unwrap_or_default();
                check(end == after, || format!("{x} writes after {after:?}, but ends at {end:?}"))?;
                self.write(x, &chapter, span, &bytes)?;
                let end = self.machines[x].disk[&chapter].end();
                let chapter = &chapter;
                self.tell(x, Input::Written { chapter, from, end, is_written: true })
            }
            Output::Free { chapter, below, .. } => self.free(x, &chapter, below),
            Output::Remove(chapter) | Output::Forget(chapter) => self.removed(x, &chapter),
            Output::StartDelivery { chapter, channels, .. } => {
                self.log(|| format!("{x} delivers {}", chapter.folder()));
                let remembered = self.machines[x].disk.get(&chapter).map(|file| file.done.clone());
                if !channels.is_empty() {
                    self.owe(&chapter, channels.keys().filter_map(Reader::channel));
                }
                let served = self.machines[x].served.entry(chapter).or_default();
                served.is_served = true;
                join(&mut served.done, &channels);
                join(&mut served.done, &remembered.unwrap_or_default());
                self.release(x)
            }
            Output::StopDelivery(chapter) => {
                if let Some(served) = self.machines[x].served.get_mut(&chapter) {
                    served.is_served = false;
                }
                Ok(())
            }
            Output::Updated { chapter, channels } => {
                if let Some(served) = self.machines[x].served.get_mut(&chapter) {
                    join(&mut served.done, &channels);
                }
                self.owe(&chapter, channels.keys().filter_map(Reader::channel));
                Ok(())
            }
            Output::End(chapter) => self.end_chapter(x, &chapter),
            Output::Acknowledge { chapter, through, replicas } => {
                self.answer(x, &chapter, through, replicas);
                Ok(())
            }
            Output::Suspend(chapter) => self.tell(x, Input::Suspended(&chapter)),
            Output::Verify(chapter) => self.tell(x, Input::Verified(&chapter)),
            // The disks of this model do not rot. Those of the simulator do.
            Output::Fetch { .. }
            | Output::Repair { .. }
            | Output::Skip { .. }
            | Output::Lost { .. } => Err(format!("{x} has no damage, but asks for {output:?}")),
            // No topic of this model has a home. The simulator covers those that have.
            Output::HomeChanged { .. }
            | Output::ConsumersWait(_)
            | Output::NodeMissing { .. }
            | Output::NodeReturned { .. }
            | Output::ReadIds { .. }
            | Output::AddIds { .. }
            | Output::AddRetries { .. }
            | Output::Bookkeeping(_)
            | Output::SaveIds { .. }
            | Output::CheckDisk
            | Output::ForgetIds { .. } => Err(format!("{x} has no home, but asks for {output:?}")),
            Output::Close { .. }
            | Output::Contact { .. }
            | Output::Forgotten
            | Output::Compare { .. }
            | Output::Resume(_)
            | Output::HangUp(_)
            | Output::SettingChanged(_)
            | Output::LeasesChanged { .. }
            | Output::SaveProgress { .. }
            | Output::Salvage(_) => Ok(()),
        }
    }

    fn read(&mut self, x: usize, chapter: &Chapter, to: NodeId, from: u64) -> Checked {
        let most = 1 + self.draw(4);
        let log = self.machines[x].disk.get(chapter).map(|file| file.log.clone());
        let log = log.unwrap_or_default();
        let first = (from as usize..log.len()).find(|&seq| log[seq].is_some());
        let run = first.map(|first| {
            let records = log[first..].iter().map_while(|&message| message).take(most);
            let mut bytes = Vec::new();
            for message in records {
                // A record without a body, whose checksum is the number of the message.
                bytes.extend_from_slice(&((message as u64) << 32).to_le_bytes());
                bytes.resize(bytes.len() + RECORD_BYTES as usize - 8, 0);
            }
            let end = cursor(first as u64 + bytes.len() as u64 / RECORD_BYTES);
            (Span { index_base: 0, first: cursor(first as u64), end }, bytes)
        });
        let records = run.as_ref().map(|(span, bytes)| (*span, &bytes[..]));
        self.tell(x, Input::Read { chapter, to, from: cursor(from), records })
    }

    fn write(&mut self, x: usize, chapter: &Chapter, span: Span, bytes: &[u8]) -> Checked {
        let messages = bytes.chunks(RECORD_BYTES as usize).map(|record| {
            (u64::from_le_bytes(*record.first_chunk().expect("a whole record")) >> 32) as usize
        });
        let file = self.machines[x].disk.entry(chapter.clone()).or_default();
        if file.log.len() as u64 > span.first.seq {
            return Err(format!("{x} is to write {span:?} over its end {:?}", file.end()));
        }
        let is_gap = span.first.seq > file.log.len() as u64;
        file.log.resize(span.first.seq as usize, None);
        file.log.extend(messages.map(Some));
        if is_gap {
            self.count("left out");
        }
        self.is_one_message_each(chapter)
    }

    /// A machine publishes a message.
    fn publish(&mut self, x: usize) -> Checked {
        if self.messages.len() >= MESSAGES_MAX || self.machines[x].leaving != Leaving::No {
            return Ok(());
        }
        let is_long = |chapter: &Chapter, machine: &Machine| {
            machine.disk.get(chapter).is_some_and(|file| file.log.len() >= CHAPTER_RECORDS_MAX)
        };
        if let Some(chapter) = self.machines[x].writes.clone()
            && is_long(&chapter, &self.machines[x])
        {
            self.end_chapter(x, &chapter)?;
        }
        let chapter = match self.machines[x].writes.clone() {
            Some(chapter) => chapter,
            None => {
                let topic = TopicName::new("t").unwrap();
                let channels = self.channels.clone();
                let target = ReplicaTarget { factor: self.factor, min: self.factor_min };
                let Some(core) = &mut self.machines[x].core else { return Ok(()) };
                let Ok(chapter) = core.begin(
                    self.now,
                    &topic,
                    Reader::all_of(&channels),
                    channels.is_empty(),
                    target,
                ) else {
                    self.count("refused");
                    return Ok(());
                };
                self.log(|| format!("{x} begins {}", chapter.folder()));
                self.owed.insert(chapter.clone(), channels);
                let machine = &mut self.machines[x];
                machine.writes = Some(chapter.clone());
                machine
                    .served
                    .insert(chapter.clone(), Served { is_served: true, ..Served::default() });
                machine.disk.insert(chapter.clone(), File::default());
                self.take_work(x)?;
                self.work(x, usize::MAX)?; // the state is written before the first record
                chapter
            }
        };
        let number = self.messages.len();
        let Some(file) = self.machines[x].disk.get_mut(&chapter) else { return Ok(()) };
        let seq = file.log.len() as u64;
        file.log.push(Some(number));
        let end = file.end();
        self.machines[x].pending.push((number, chapter.clone(), seq));
        self.messages.push(Message {
            chapter: chapter.clone(),
            seq,
            promised: 0,
            lost: 0,
            is_gone: false,
            got: BTreeSet::new(),
            finished: BTreeSet::new(),
        });
        self.is_one_message_each(&chapter)?;
        self.tell(x, Input::Appended { chapter: &chapter, end })
    }

    pub(super) fn end_chapter(&mut self, x: usize, chapter: &Chapter) -> Checked {
        let machine = &mut self.machines[x];
        machine.writes = machine.writes.take().filter(|written| written != chapter);
        let end = machine.disk.get(chapter).map(File::end).unwrap_or_default();
        self.tell(x, Input::Ended { chapter, end })
    }

    /// Answers the publishers of records below `through`.
    fn answer(&mut self, x: usize, chapter: &Chapter, through: u64, replicas: usize) {
        for (number, of, seq) in std::mem::take(&mut self.machines[x].pending) {
            if of != *chapter || seq >= through {
                self.machines[x].pending.push((number, of, seq));
                continue;
            }
            let replicas = replicas.min(usize::from(self.factor));
            let is_refused = replicas < usize::from(self.factor_min);
            self.messages[number].promised = if is_refused { 0 } else { replicas };
            self.count(match replicas < usize::from(self.factor) {
                _ if is_refused => "refused",
                true => "degraded",
                false => "replicated",
            });
        }
    }

    /// Machine `y` reads the next frame from `x`.
    fn receive(&mut self, y: usize, x: usize) -> Checked {
        let count = self.streams[x][y].len();
        let at = if mutant!(ReordersFrames) { self.draw(count) } else { 0 };
        let Some(bytes) = self.streams[x][y].remove(at) else { return Ok(()) };
        let from = self.machines[x].node();
        self.log(|| format!("{x}>{y} {:?}", Frame::decode(&bytes)));
        let core = self.machines[y].core.as_mut().ok_or("a frame for nobody")?;
        core.handle(self.now, Input::Frame { from, bytes: &bytes });
        if mutant!(ReordersFrames) {
            let is_refused = |output: &Output| matches!(output, Output::Close { .. });
            let work: Vec<Output> =
                std::iter::from_fn(|| core.poll().map(Output::into_work)).collect();
            self.machines[y].work.extend(work.into_iter().filter(|output| !is_refused(output)));
        }
        self.note_known_finished(x, y, &bytes)?;
        self.take_work(y)
    }

    /// Notes which records the receiver of a frame now knows as finished. Checks R3 if the receiver
    /// has dropped its replica: the sender must know all that was finished there.
    fn note_known_finished(&mut self, x: usize, y: usize, bytes: &[u8]) -> Checked {
        let Ok(Frame { chapter, payload, .. }) = Frame::decode(bytes) else { return Ok(()) };
        let Ok(chapter) = chapter.chapter() else { return Ok(()) };
        let mut updates = self.parts.remove(&(x, y)).unwrap_or_default();
        if let Payload::State(part) = payload {
            part.join_to(&mut updates).expect("a good part");
            self.parts.insert((x, y), updates);
            return Ok(());
        }
        let receiver = (chapter.clone(), self.machines[y].id);
        let has_replica = |core: &Replicator| core.replicas.contains_key(&chapter);
        if self.machines[y].core.as_ref().is_some_and(has_replica) {
            join(self.known_finished.entry(receiver).or_default(), &updates.state.channels);
        } else if matches!(payload, Payload::Status { kind: StatusKind::Drop, .. }) {
            let known = |node| {
                self.known_finished.get(&(chapter.clone(), node)).cloned().unwrap_or_default()
            };
            let [sender, receiver] = [self.machines[x].id, receiver.1]
                .map(|node| ChapterState { channels: known(node), ..ChapterState::default() });
            check(sender.covers(&receiver), || {
                format!("R3 finished-stays: {y} drops {chapter}, only it knew what is finished")
            })?;
        }
        Ok(())
    }

    /// Tells `x` whether `y` is alive, and opens a stream if there is none.
    pub(super) fn look(&mut self, x: usize, y: usize) {
        let is_alive = self.is_linked(x, y);
        let seen = (self.machines[y].id, self.machines[y].epoch);
        self.machines[x].view[y] = is_alive.then_some(seen);
        if is_alive && !self.is_open[x][y] {
            self.is_open[x][y] = true;
            self.is_open[y][x] = true;
            for (x, y) in [(x, y), (y, x)] {
                let node = self.machines[y].node();
                let epoch = self.machines[y].epoch;
                self.tell(x, Input::StreamOpened { node, epoch }).expect("no rule is about that");
            }
        }
        self.tell_members(x);
    }

    pub(super) fn look_at_all(&mut self, x: usize) {
        for y in (0..SLOTS).filter(|&y| y != x) {
            self.look(x, y);
        }
    }

    pub(super) fn tell_members(&mut self, x: usize) {
        let view = self.machines[x].view.iter().flatten();
        let members = view.map(|&(node, epoch)| Member {
            node: NodeId(node),
            epoch,
            accepts_replicas: self.machines[slot(node)].leaving == Leaving::No,
            is_suspect: false,
            is_same_zone: false,
        });
        let members = Vec::from_iter(members);
        self.tell(x, Input::Members(members)).expect("no rule is about that");
    }

    pub(super) fn is_linked(&self, x: usize, y: usize) -> bool {
        let is_cut = self.is_cut[x][y] || self.is_cut[y][x];
        x != y && self.machines[x].is_up() && self.machines[y].is_up() && !is_cut
    }

    /// Starts a machine with the chapters on its disk.
    pub(super) fn start(&mut self, x: usize) {
        let config = Config {
            takeover_after: Duration::from_secs(1),
            repair_after: Duration::from_secs(3),
            asking_max: Duration::from_secs(3600), // a slow answer is no partition
            silence_max: Duration::from_secs(3600),
            replication_timeout: Duration::from_secs(if self.slowness > 1 { 60 } else { 1 }),
            ..Config::default()
        };
        let machine = &mut self.machines[x];
        machine.epoch += 1;
        machine.view = [None; SLOTS];
        let mut core = Replicator::new(machine.node(), machine.epoch, config);
        for (chapter, file) in &machine.disk {
            let state = file.remembered();
            self.known_finished.insert((chapter.clone(), machine.id), state.channels.clone());
            let chapter = chapter.clone();
            let end = file.end();
            let found = Input::Found { chapter: chapter.clone(), state, end, is_stale: false };
            core.handle(self.now, found);
            if chapter.writer == machine.node() && machine.epoch.is_multiple_of(3) {
                core.handle(self.now, Input::Failback(&chapter));
            }
        }
        // There is one only with the bug `ReopensChapterOnRestart`.
        machine.writes = core.open_chapters().next().cloned();
        if let Some(chapter) = machine.writes.clone() {
            machine.served.insert(chapter, Served { is_served: true, ..Served::default() });
        }
        core.handle(self.now, Input::Leaving(machine.leaving));
        machine.core = Some(core);
        self.look_at_all(x);
    }

    fn step(&mut self) -> Checked {
        let x = self.draw(SLOTS);
        let y = self.draw(SLOTS);
        let what = self.draw(1000);
        self.now = self.now + Duration::from_millis(1);
        if what >= 970 && self.faults != Faults::None {
            return self.fault(x, y, what - 970);
        }
        if !self.machines[x].is_up() {
            return Ok(());
        }
        let number = self.draw(2);
        match what {
            0..60 => self.publish(x),
            60..420 if !self.streams[y][x].is_empty() && self.draw(self.slowness) == 0 => {
                self.receive(x, y)
            }
            420..600 => {
                let most = 1 + self.draw(6);
                self.work(x, most)
            }
            600..605 => self.add_channel(channel(number)),
            605..700 => {
                let pause = self.draw(400) as u64;
                self.now = self.now + Duration::from_millis(pause);
                self.tell(x, Input::Wake)
            }
            700..800 => self.deliver(x, &channel(number)),
            800..880 => self.finish(x, &channel(number)),
            880..890 => {
                self.give_back(x); // REQ, or a consumer is gone
                Ok(())
            }
            890..930 => self.checkpoint(x),
            930..960 => {
                self.look(x, y);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Runs all machines without faults for some rounds, until no work is left.
    pub(super) fn settle(&mut self, rounds: usize, is_consuming: bool) -> Checked {
        for _ in 0..rounds {
            self.now = self.now + Duration::from_secs(1);
            for x in 0..SLOTS {
                self.look_at_all(x);
                self.tell(x, Input::Wake)?;
            }
            let mut is_busy = true;
            while is_busy {
                is_busy = false;
                for x in 0..SLOTS {
                    is_busy |= !self.machines[x].work.is_empty();
                    self.work(x, usize::MAX)?;
                }
                for (x, y) in (0..SLOTS * SLOTS).map(|i| (i / SLOTS, i % SLOTS)) {
                    while !self.streams[x][y].is_empty() {
                        is_busy = true;
                        self.receive(y, x)?;
                    }
                }
            }
            for x in 0..SLOTS {
                for number in (0..if is_consuming { 24 } else { 0 }).map(|i| i % 2) {
                    self.deliver(x, &channel(number))?;
                    self.finish(x, &channel(number))?;
                }
                self.checkpoint(x)?;
            }
        }
        Ok(())
    }

    pub(super) fn run(&mut self, steps: usize) -> Checked {
        for _ in 0..steps {
            self.step()?;
        }
        self.is_cut = Default::default();
        self.add_channel(channel(0))?;
        for x in (0..SLOTS).filter(|&x| !self.machines[x].is_up()).collect::<Vec<_>>() {
            self.start(x);
        }
        let staying = |machine: &&Machine| machine.leaving == Leaving::No;
        let is_enough = self.machines.iter().filter(staying).count() >= self.factor.into();
        for x in 0..SLOTS {
            if !is_enough || self.machines[x].leaving == Leaving::Stops {
                self.set_leaving(x, Leaving::No)?;
            }
        }
        self.settle(40, false)?;
        self.is_repaired()?;
        for x in 0..SLOTS {
            if let Some(chapter) = self.machines[x].writes.clone() {
                self.end_chapter(x, &chapter)?;
            }
        }
        self.settle(80, true)?;
        self.is_all_consumed()
    }
}
