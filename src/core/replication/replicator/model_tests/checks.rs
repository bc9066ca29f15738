//! Checks the rules that the parent module lists.

use super::faults::Faults;
use super::machine::{File, Machine};
use super::world::{Checked, Message, World, check};
use crate::{Chapter, Leaving, Role};

impl World {
    pub(super) fn is_needed(&self, message: &Message) -> bool {
        let owed = &self.owed[&message.chapter];
        let is_open = owed.is_empty() || !owed.is_subset(&message.finished);
        message.promised > 0 && !message.is_gone && is_open
    }

    /// Replicas of a chapter, on machines that are up or down.
    pub(super) fn all(&self, chapter: &Chapter) -> impl Iterator<Item = (&Machine, &File)> {
        let machines = self.machines.iter();
        machines.filter_map(move |machine| Some((machine, machine.disk.get(chapter)?)))
    }

    pub(super) fn replicas(&self, message: &Message) -> usize {
        let has = |file: &File| file.log.get(message.seq as usize).is_some_and(Option::is_some);
        self.all(&message.chapter).filter(|(_, file)| has(file)).count()
    }

    pub(super) fn primaries(&self, chapter: &Chapter) -> usize {
        let replicas = self.machines.iter().filter_map(|machine| {
            machine.core.as_ref().and_then(|core| core.replicas.get(chapter))
        });
        replicas.filter(|replica| replica.role() == Role::Primary).count()
    }

    pub(super) fn is_one_message_each(&self, chapter: &Chapter) -> Checked {
        let longest = self.all(chapter).map(|(_, file)| file.log.len()).max().unwrap_or(0);
        for seq in 0..longest {
            let mut all = self.all(chapter).filter_map(|(_, file)| *file.log.get(seq)?);
            let first = all.next();
            check(all.all(|message| Some(message) == first), || {
                format!("R1 one-writer: record {seq} of {chapter} is two messages")
            })?;
        }
        Ok(())
    }

    /// Checks R6 when a machine becomes the primary of a chapter.
    pub(super) fn serves(&mut self, x: usize, chapter: &Chapter) -> Checked {
        self.count("taken over");
        let known = self.known(x, chapter);
        self.machines[x].served.entry(chapter.clone()).or_default().known = known;
        check(self.faults == Faults::CrashesAndPartitions || self.primaries(chapter) <= 1, || {
            format!("R6 one-primary: two deliver {chapter}, {x} is one")
        })
    }

    /// Checks R8 when a primary forgets a chapter.
    pub(super) fn forgets(&mut self, x: usize, chapter: &Chapter) -> Checked {
        self.count("forgotten");
        let me = self.machines[x].id;
        let is_left = self.all(chapter).any(|(machine, file)| machine.id != me && file.is_open());
        check(!is_left, || {
            format!("R8 forgotten: {x} forgets {chapter}, somebody may come back with it")
        })
    }

    /// Checks R2 after messages were removed from a replica.
    fn check_removal(&self, x: usize, messages: impl IntoIterator<Item = usize>) -> Checked {
        for number in messages {
            let message = &self.messages[number];
            let is_enough = self.replicas(message) + message.lost >= message.promised;
            check(is_enough || !self.is_needed(message), || {
                format!("R2 kept: {x} removed {number}, a channel needs it")
            })?;
        }
        Ok(())
    }

    pub(super) fn removed(&mut self, x: usize, chapter: &Chapter) -> Checked {
        self.log(|| format!("{x} removes {}", chapter.folder()));
        let id = self.machines[x].id;
        self.known_finished.remove(&(chapter.clone(), id));
        self.machines[x].served.remove(chapter);
        let file = self.machines[x].disk.remove(chapter);
        self.check_removal(x, file.into_iter().flat_map(|file| file.log).flatten())
    }

    pub(super) fn free(&mut self, x: usize, chapter: &Chapter, below: u64) -> Checked {
        let Some(file) = self.machines[x].disk.get_mut(chapter) else { return Ok(()) };
        file.synced_state = Some(file.state.clone());
        let below = (below as usize).min(file.log.len());
        let freed: Vec<usize> = file.log[..below].iter_mut().filter_map(Option::take).collect();
        self.check_removal(x, freed)
    }

    /// Checks R6, R7 and R9 after a heal, before messages are consumed.
    pub(super) fn is_repaired(&self) -> Checked {
        for message in self.messages.iter().filter(|message| self.is_needed(message)) {
            let replicas = self.replicas(message);
            check(replicas == usize::from(self.factor), || {
                let logs =
                    self.all(&message.chapter).map(|(machine, file)| (machine.id, &file.log));
                let logs = Vec::from_iter(logs);
                format!(
                    "R7 repaired: {replicas} replicas of {} in {}: {logs:?}",
                    message.seq, message.chapter
                )
            })?;
        }
        for machine in &self.machines {
            for (chapter, file) in &machine.disk {
                let primaries = self.primaries(chapter);
                check(primaries == 1, || {
                    format!("R6 one-primary: {primaries} deliver {chapter}, {} has it", machine.id)
                })?;
                check(machine.leaving != Leaving::Drains || !file.is_open(), || {
                    format!("R9 drained: {} has {chapter}", machine.id)
                })?;
            }
        }
        Ok(())
    }

    /// Checks R2 and R8 after all messages were consumed.
    pub(super) fn is_all_consumed(&self) -> Checked {
        let promised = self.messages.iter().filter(|m| m.promised > 0 && !m.is_gone);
        for message in promised {
            check(self.owed[&message.chapter].is_subset(&message.got), || {
                format!("R2 kept: a message of {} was acknowledged and never came", message.chapter)
            })?;
        }
        for machine in &self.machines {
            for (chapter, file) in &machine.disk {
                // A finished chapter stays while a replica is missing: here, one with a lost disk.
                let replica_nodes = &file.state.replica_nodes;
                let is_excused = replica_nodes.iter().any(|node| self.is_somebody_else(node.0));
                check(!file.is_open() && is_excused, || {
                    let all =
                        self.machines.iter().map(|m| (m.disk.get(chapter), m.served.get(chapter)));
                    let all = Vec::from_iter(all);
                    format!("R8 freed: {chapter} stays at {}: {all:?}", machine.id)
                })?;
            }
        }
        Ok(())
    }
}
