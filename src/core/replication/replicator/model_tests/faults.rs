//! The faults of a run: crashes, lost power, lost disks, partitions and wrong suspicions.

use super::machine::Machine;
use super::world::{Checked, IDS, SLOTS, World, check};
use crate::{Input, Leaving, Output};

/// The worst that may happen in a run.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum Faults {
    #[default]
    None,
    Crashes,
    CrashesAndPartitions,
}

/// A kind of fault. Each run has only some of them.
#[derive(Clone, Copy)]
pub(super) enum FaultKind {
    Kill,
    PowerLoss,
    DiskLoss,
    Leave,
    LinkDown,
    Isolation,
    WrongSuspicion,
}

/// What a crash destroys.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Loss {
    Memory,
    UnsyncedData,
    Disk,
}

impl World {
    pub(super) fn fault(&mut self, x: usize, y: usize, what: usize) -> Checked {
        let is_up = self.machines[x].is_up();
        let has = |kind: FaultKind| self.kinds >> kind as usize & 1 == 1;
        let has_partitions = self.faults == Faults::CrashesAndPartitions;
        match what {
            0..5 if is_up && has(FaultKind::Kill) => self.crash(x, Loss::Memory)?,
            5 if is_up && has(FaultKind::PowerLoss) => self.crash(x, Loss::UnsyncedData)?,
            6 if is_up && has(FaultKind::DiskLoss) && self.machines[x].id < IDS - SLOTS as u64 => {
                self.crash(x, Loss::Disk)?;
            }
            7..13 if !is_up => self.start(x),
            13 if is_up && has(FaultKind::Leave) => self.set_leaving(x, Leaving::Drains)?,
            14 if is_up && has(FaultKind::Leave) => self.set_leaving(x, Leaving::Stops)?,
            15 => self.set_leaving(x, Leaving::No)?,
            16..18 if has_partitions && has(FaultKind::LinkDown) => self.cut(x, y)?,
            18 if has_partitions && has(FaultKind::Isolation) => {
                for z in 0..SLOTS {
                    self.cut(x, z)?;
                }
            }
            19..22 => {
                self.is_cut[x][y] = false;
                self.is_cut[y][x] = false;
            }
            22 => self.is_cut = Default::default(),
            23..25 if has_partitions && x != y && is_up && has(FaultKind::WrongSuspicion) => {
                self.machines[x].view[y] = None;
                self.hang_up(x, y)?;
                self.tell_members(x);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn set_leaving(&mut self, x: usize, leaving: Leaving) -> Checked {
        self.machines[x].leaving = leaving;
        self.tell(x, Input::Leaving(leaving))
    }

    /// Partitions the network between two machines.
    fn cut(&mut self, x: usize, y: usize) -> Checked {
        if x == y {
            return Ok(());
        }
        self.is_cut[x][y] = true;
        self.hang_up(x, y)
    }

    /// Ends the stream between two machines. Frames on their way are lost.
    fn hang_up(&mut self, x: usize, y: usize) -> Checked {
        if !self.is_open[x][y] {
            return Ok(());
        }
        self.is_open[x][y] = false;
        self.is_open[y][x] = false;
        for (x, y) in [(x, y), (y, x)] {
            self.streams[x][y].clear();
            self.parts.remove(&(x, y));
            let node = self.machines[y].node();
            let goes = |output: &Output| matches!(output, Output::Send { to, .. } if *to == node);
            self.machines[x].work.retain(|output| !goes(output));
            self.tell(x, Input::StreamLost(node))?;
        }
        Ok(())
    }

    /// Kills the process.
    fn crash(&mut self, x: usize, loss: Loss) -> Checked {
        self.log(|| format!("{x} crashes, with loss of {loss:?}"));
        self.count("crashes");
        let machine = &mut self.machines[x];
        machine.core = None;
        machine.writes = None;
        machine.work.clear();
        machine.served.clear();
        machine.pending.clear();
        for y in 0..SLOTS {
            self.hang_up(x, y)?;
        }
        let machine = &mut self.machines[x];
        let mut lost = Vec::new();
        machine.disk.retain(|_, file| {
            let surviving = match loss {
                Loss::Memory => Some(file.log.len()),
                Loss::UnsyncedData => file.synced_state.is_some().then_some(file.synced),
                Loss::Disk => None,
            };
            let first_lost = surviving.unwrap_or(0).min(file.log.len());
            lost.extend(file.log.drain(first_lost..).flatten());
            if loss != Loss::Memory {
                file.state = file.synced_state.clone().unwrap_or_default();
            }
            surviving.is_some()
        });
        if loss == Loss::Disk {
            *machine = Machine { id: machine.id + SLOTS as u64, ..Machine::default() };
        }
        for number in lost {
            self.messages[number].lost += 1;
            let message = self.messages[number].clone();
            if self.is_needed(&message) && self.replicas(&message) == 0 {
                check(message.lost >= message.promised, || {
                    format!("R2 kept: {number} is gone with {} replicas", message.lost)
                })?;
                self.messages[number].is_gone = true;
                self.count("gone with all replicas");
            }
        }
        Ok(())
    }
}
