//! Brokers whose disks have a size. They delete retained messages in time, as a real node does in
//! `src/node/registry/disk.rs`, and the ledger learns which ones.

use std::sync::Arc;

use grapevine_executor::{Executor, Host as _, HostedTopic as _};
use grapevine_hooks::sometimes;
use grapevine_replication::Capacity;

use crate::broker::policies::{in_file_from, on_disk};
use crate::broker::process::{Machine, SimulatedTopic};
use crate::broker::replication::{readable, readable_in};
use crate::broker::{Brokers, LocalTopic, names};
use crate::world::World;

/// Whether a topic keeps its retained messages on a full disk for now, because its home is about to
/// move to a replica.
fn spares_retained(machine: &Machine<'_>, topic: &SimulatedTopic) -> bool {
    machine.has_just_run_full()
        && Executor::new(machine).home_role(topic.name()).is_home()
        && machine.replica_target(topic.name()).factor > 1
        && machine.replicator().has_other_members()
}

/// The topic with the oldest retained message, and the id of that message.
fn oldest_retained(machine: &Machine<'_>) -> Option<(u64, Arc<SimulatedTopic>)> {
    let topics = machine.topics().into_iter().filter(|topic| !spares_retained(machine, topic));
    let oldest = topics.filter_map(|topic| {
        let id = topic.lock().oldest_retained()?;
        Some((id, topic))
    });
    oldest.min_by_key(|(id, _)| *id)
}

/// The bytes of retained messages that the disk has twice for a moment.
fn bytes_in_export(machine: &Machine<'_>) -> u64 {
    let exported: u64 = machine.topics().iter().map(|it| it.lock().exported_bytes()).sum();
    exported + Executor::new(machine).bytes_being_exported()
}

impl World<'_> {
    /// Measures a disk with a size, and deletes the oldest retained messages if it is short.
    pub(super) fn measure_disk(&self, b: &mut Brokers, index: usize) {
        let host = &mut b.hosts[index];
        if self.is_healed {
            host.store.set_space(None);
        }
        let Some(mut space) = host.store.space() else { return };
        let free = host.store.free_bytes();
        space.note_full(free == 0, self.broker_now(index).mono);
        host.store.set_space(Some(space));

        // The hold ends before space is short, so its bytes cost no retained message.
        let held = host.process.as_ref().map_or(0, |process| process.held_bytes());
        let free = free + held + self.on_machine(b, index, bytes_in_export).unwrap_or(0);
        let lacking = space.bytes_to_free(free);
        let freed = self.give_up_retained(b, index, lacking);
        space.update_capacity(free, freed);
        let host = &mut b.hosts[index];
        host.store.set_space(Some(space));
        host.was_short |= lacking > 0;
        if space.capacity() == Capacity::LOW {
            b.replays.on_low_disk(readable(&host.store).into_iter().map(|(_, number)| number));
        }
        if space.is_full() {
            sometimes!("disk_ran_full");
            // The rules treat this as they treat the fault of a full disk.
            host.was_full = true;
            b.is_planned = false;
            b.may_be_out_of_reach = true;
        }
        self.on_machine(b, index, |machine| Executor::new(machine).review_capacity());
    }

    /// Deletes the oldest retained files of a node, until `bytes` are freed. Returns their size.
    fn give_up_retained(&self, b: &mut Brokers, index: usize, bytes: u64) -> u64 {
        let mut freed = 0;
        while freed < bytes {
            let Some((id, topic)) = self.on_machine(b, index, oldest_retained).flatten() else {
                break;
            };
            sometimes!("retained_deleted_for_space");
            topic.touch();
            freed += topic.lock().give_up_retained();
            b.replays.deleted_for_space(in_file_from(&b.hosts[index].store, topic.number(), id));
        }
        freed
    }

    /// Whether the round of a topic removes all its finished messages, because the disk has run
    /// full. Tells the ledger which ones that may be.
    pub(super) fn frees_all_finished(&self, b: &mut Brokers, at: LocalTopic) -> bool {
        if !b.hosts[at.node].store.has_run_full() {
            return false;
        }
        let is_spared = self.on_topic(b, at.node, at.topic, |it, topic| spares_retained(it, topic));
        let host = &b.hosts[at.node];
        if is_spared != Some(false) {
            return false;
        }

        // The topic retains nothing until its next round, also of the replicas that it takes over.
        let mut chapters = host.store.chapters();
        chapters.retain(|chapter| chapter.topic == names::topic(at.topic));
        let mut numbers = on_disk(&host.store, at.topic).unwrap_or_default();
        numbers.extend(readable_in(&host.store, chapters).into_iter().map(|(_, number)| number));
        numbers.retain(|number| b.replica_ledger.was_delivered_to_all(*number));
        b.replays.deleted_for_space(numbers);
        true
    }
}
