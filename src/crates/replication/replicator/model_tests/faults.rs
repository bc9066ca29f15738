//! The faults of a run: crashes, lost power, lost disks, partitions and wrong suspicions.

use super::machine::Machine;
use super::world::{Checked, IDS, SLOTS, World, check};
use crate::{Input, Leaving, Output};

impl World {
    pub(super) fn fault(&mut self, x: usize, y: usize, what: usize) -> Checked {
        let is_up = self.machines[x].is_up();
        let has = |kind: usize| self.kinds >> kind & 1 == 1; // each run has some kinds of faults
        match what {
            0..5 if is_up && has(0) => self.crash(x, false, false)?,
            5 if is_up && has(1) => self.crash(x, true, false)?,
            6 if is_up && has(2) && self.machines[x].id < IDS - SLOTS as u64 => {
                self.crash(x, true, true)?;
            }
            7..13 if !is_up => self.start(x),
            13 if is_up && has(3) => self.set_leaving(x, Leaving::Drains)?,
            14 if is_up && has(3) => self.set_leaving(x, Leaving::Stops)?,
            15 => self.set_leaving(x, Leaving::No)?,
            16..19 if self.faults == 2 && has(4 + usize::from(what == 18)) => {
                for z in (0..SLOTS).filter(|&z| z != x && (z == y || what == 18)) {
                    self.is_cut[x][z] = true;
                    self.hang_up(x, z)?;
                }
            }
            19..22 => {
                self.is_cut[x][y] = false;
                self.is_cut[y][x] = false;
            }
            22 => self.is_cut = Default::default(),
            23..25 if self.faults == 2 && x != y && is_up && has(6) => {
                self.machines[x].view[y] = None; // a wrong suspicion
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

    /// Kills the process. With `is_power` unsynced data is lost, with `is_disk` all data.
    fn crash(&mut self, x: usize, is_power: bool, is_disk: bool) -> Checked {
        self.log(|| format!("{x} crashes, power {is_power}, disk {is_disk}"));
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
            let kept = match file.synced_state.is_some() {
                _ if is_disk => 0,
                false if is_power => 0,
                _ if is_power => file.synced,
                _ => file.log.len(),
            };
            lost.extend(file.log.drain(kept.min(file.log.len())..).flatten());
            if is_power {
                file.state = file.synced_state.clone().unwrap_or_default();
            }
            !(is_disk || is_power && file.synced_state.is_none())
        });
        if is_disk {
            *machine = Machine { id: machine.id + SLOTS as u64, ..Machine::default() };
        }
        for number in lost {
            self.messages[number].lost += 1;
            let message = self.messages[number].clone();
            if self.is_needed(&message) && self.replicas(&message) == 0 {
                check(message.lost >= message.promised, || {
                    format!("R2 kept: {number} is gone with {} copies", message.lost)
                })?;
                self.messages[number].is_gone = true;
                self.count("gone with all copies");
            }
        }
        Ok(())
    }
}
