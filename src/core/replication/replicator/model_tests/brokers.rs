//! The brokers of the machines: deliveries, FINs and checkpoints.

use grapevine_protocol::ChannelName;
use grapevine_storage::{Ranges, Reader};

use super::faults::Faults;
use super::machine::Done;
use super::world::{Checked, SLOTS, World, check, join, slot};
use crate::{Chapter, Input};

impl World {
    /// Adds a channel to the topic on all machines, which then begin new chapters.
    pub(super) fn add_channel(&mut self, name: ChannelName) -> Checked {
        if !self.channels.insert(name) {
            return Ok(());
        }
        for x in 0..SLOTS {
            if let Some(chapter) = self.machines[x].writes.clone() {
                self.end_chapter(x, &chapter)?;
            }
            self.release(x)?;
        }
        Ok(())
    }

    /// Gives delivered chapters without channels to the topic's channels, if there are any.
    pub(super) fn release(&mut self, x: usize) -> Checked {
        let machine = &self.machines[x];
        let channels = self.channels.clone();
        let Some(core) = machine.core.as_ref().filter(|_| !channels.is_empty()) else {
            return Ok(());
        };
        let served = machine.served.iter().filter(|(_, served)| served.is_served);
        let early = served.filter(|(it, _)| core.finished(it).is_some_and(Done::is_empty));
        for chapter in &Vec::from_iter(early.map(|(chapter, _)| chapter.clone())) {
            for channel in &channels {
                let reader = &Reader::of(channel);
                self.tell(x, Input::Finished { chapter, reader, done: &Ranges::new() })?;
            }
            self.owe(chapter, channels.iter());
        }
        Ok(())
    }

    /// Notes that a chapter without channels was given to `channels`.
    pub(super) fn owe<'a>(
        &mut self,
        chapter: &Chapter,
        channels: impl Iterator<Item = &'a ChannelName>,
    ) {
        let channels = channels.cloned().collect();
        let Some(owed) = self.owed.get_mut(chapter) else { return };
        if owed.is_empty() {
            *owed = channels;
        } else if self.messages.iter().any(|message| message.chapter == *chapter) {
            // Only channels to which every primary gave the chapter must get it.
            let both: std::collections::BTreeSet<_> =
                owed.intersection(&channels).cloned().collect();
            if !both.is_empty() {
                *owed = both;
            }
        }
    }

    /// The finished records that the machines within reach of `x` know.
    pub(super) fn known(&self, x: usize, chapter: &Chapter) -> Done {
        let mut known = Done::new();
        let others = (0..SLOTS).filter(|&y| self.is_linked(x, y) && self.is_open[x][y]);
        for y in others {
            let has_replica = self.machines[y].disk.contains_key(chapter);
            if let Some(finished) = self.known_finished.get(&(chapter.clone(), self.machines[y].id))
                && has_replica
            {
                join(&mut known, finished);
            }
        }
        known
    }

    /// Delivers the next message of each chapter whose primary is machine `x`.
    pub(super) fn deliver(&mut self, x: usize, channel: &ChannelName) -> Checked {
        self.work(x, usize::MAX)?; // so that the broker knows all that its replicator knows
        let served = self.machines[x].served.iter().filter(|(_, served)| served.is_served);
        let chapters: Vec<Chapter> = served.map(|(chapter, _)| chapter.clone()).collect();
        for chapter in chapters {
            self.deliver_of(x, &chapter, channel)?;
        }
        Ok(())
    }

    fn deliver_of(&mut self, x: usize, chapter: &Chapter, channel: &ChannelName) -> Checked {
        let reader = &Reader::of(channel);
        let machine = &mut self.machines[x];
        let gets = machine.core.as_ref().and_then(|core| core.replicas.get(chapter));
        let (Some(replica), Some(file)) = (gets, machine.disk.get(chapter)) else { return Ok(()) };
        if !replica.state().channels.contains_key(reader) {
            return Ok(());
        }
        let Some(served) = machine.served.get_mut(chapter) else { return Ok(()) };
        let done = served.done.entry(reader.clone()).or_default();
        let in_flight = served.in_flight.entry(channel.clone()).or_default();
        let ready = file.log.iter().enumerate().find_map(|(seq, message)| {
            let seq = seq as u64;
            (!done.contains(seq) && !in_flight.contains(&seq)).then_some((seq, (*message)?))
        });
        let Some((seq, number)) = ready else { return Ok(()) };
        in_flight.insert(seq);
        let was_known = served.known.get(reader).is_some_and(|known| known.contains(seq));
        self.log(|| format!("{x} delivers {number} of {} to {channel}", chapter.folder()));
        self.count("deliveries");
        self.messages[number].got.insert(channel.clone());
        if !self.messages[number].finished.contains(channel) {
            return Ok(());
        }
        self.count("deliveries after FIN");
        let finished = self.known_finished.get(&(chapter.clone(), self.machines[x].id));
        let knew_itself = finished.and_then(|it| it.get(reader)).is_some_and(|it| it.contains(seq));
        check(!knew_itself, || format!("R3 finished-stays: {x} had been told of {number}"))?;
        check(!was_known, || {
            format!("R4 asks-first: somebody {x} asked knew that {number} is finished")
        })?;
        check(self.faults != Faults::None, || {
            format!("R5 once: {number} came twice without a fault")
        })
    }

    /// Finishes the first message in flight of each chapter, even if its primary has changed.
    pub(super) fn finish(&mut self, x: usize, channel: &ChannelName) -> Checked {
        let reader = &Reader::of(channel);
        let machine = &mut self.machines[x];
        let mut finished = Vec::new();
        for (chapter, served) in &mut machine.served {
            let first = served.in_flight.get_mut(channel).and_then(|held| held.pop_first());
            if let Some(seq) = first {
                let done = served.done.entry(reader.clone()).or_default();
                done.insert(seq, seq + 1);
                finished.push((chapter.clone(), seq, done.clone()));
            }
        }
        for (chapter, seq, done) in finished {
            self.log(|| {
                format!("{x} finishes {seq} of {} for {channel}: {done:?}", chapter.folder())
            });
            let finished =
                self.known_finished.entry((chapter.clone(), self.machines[x].id)).or_default();
            finished.entry(reader.clone()).or_default().insert(seq, seq + 1);
            let is_it = |message: &&mut super::world::Message| {
                message.chapter == chapter && message.seq == seq
            };
            if let Some(message) = self.messages.iter_mut().find(is_it) {
                message.finished.insert(channel.clone());
            }
            self.tell(x, Input::Finished { chapter: &chapter, reader, done: &done })?;
        }
        Ok(())
    }

    pub(super) fn give_back(&mut self, x: usize) {
        for served in self.machines[x].served.values_mut() {
            served.in_flight.clear();
        }
    }

    /// Saves which records are finished, then removes these records.
    pub(super) fn checkpoint(&mut self, x: usize) -> Checked {
        let machine = &mut self.machines[x];
        for (chapter, file) in &mut machine.disk {
            if let Some(served) = machine.served.get(chapter) {
                join(&mut file.done, &served.done);
            }
            file.synced = file.log.len();
            file.synced_state = Some(file.remembered());
            let is_served = machine.served.get(chapter).is_some_and(|served| served.is_served);
            let remembered = file.remembered();
            for seq in 0..if is_served { file.log.len() as u64 } else { 0 } {
                if remembered.first_retained(seq, seq + 1) == seq + 1 {
                    file.log[seq as usize] = None;
                }
            }
        }
        Ok(())
    }

    /// Whether node `id` lost its disk, and another node has its slot.
    pub(super) fn is_somebody_else(&self, id: u64) -> bool {
        self.machines[slot(id)].id != id
    }
}
