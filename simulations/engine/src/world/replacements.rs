//! Replaces a machine as an autoscaler does. No operator tells the cluster about it.

use std::time::Duration;

use super::World;
use super::queue::Event;
use crate::outcome::Violation;
use crate::plan::{DiskFate, Fault};

/// Time between two looks at a node that stops.
const POLL_PERIOD: Duration = Duration::from_millis(100);

impl World<'_> {
    pub(super) fn begin_replacement(
        &mut self,
        fault: usize,
        index: usize,
        is_graceful: bool,
    ) -> Result<(), Violation> {
        self.nodes[index].is_being_replaced = true;
        if is_graceful {
            self.leave(index, true)?;
        }
        self.remove_machine(fault)
    }

    pub(super) fn remove_machine(&mut self, fault: usize) -> Result<(), Violation> {
        let Fault::Replace { node, is_graceful, gap, is_address_reused } =
            self.plan.faults[fault].fault
        else {
            return Ok(());
        };
        if is_graceful && self.nodes[node].cluster.is_some() {
            self.after(POLL_PERIOD, Event::Remove { fault: fault as u32 });
            return Ok(());
        }

        self.note_removal(fault, node);
        self.destroy_machine(node);
        self.after(gap, Event::Add { fault: fault as u32 });
        if is_address_reused { self.start_other_cluster(node) } else { Ok(()) }
    }

    /// Starts a node of another cluster at the address that this place has just had.
    fn start_other_cluster(&mut self, index: usize) -> Result<(), Violation> {
        let node = &mut self.nodes[index];
        node.moves = node.moves.wrapping_sub(1);
        (node.is_stranger, node.is_in_other_cluster) = (true, true);
        self.start(index, u32::MAX)
    }

    pub(super) fn add_machine(&mut self, fault: usize) -> Result<(), Violation> {
        let Fault::Replace { node, .. } = self.plan.faults[fault].fault else { return Ok(()) };
        if std::mem::take(&mut self.nodes[node].is_in_other_cluster) {
            self.destroy_machine(node);
            self.nodes[node].is_stranger = self.plan.strangers.contains(&node);
        }
        self.nodes[node].is_being_replaced = false;
        // The healing may have ended the fault already.
        self.quiet_since = self.quiet_since.max(self.now);
        self.start(node, fault as u32)
    }

    /// Destroys a machine with its disk. The next one at this place has another name and address.
    pub(super) fn destroy_machine(&mut self, index: usize) {
        self.probe_destroyed_machine(index);
        self.crash(index, DiskFate::Destroyed, true);
        self.apply_disk_fate(index);
        self.nodes[index].machine += 1;
        self.nodes[index].cached_answers = None;
        if let Some(b) = &mut self.brokers {
            b.hosts[index].machine += 1;
        }
    }
}
