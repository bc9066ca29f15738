//! The rules M4 and M6 for channels that are new, and R23 for the lookups of deleted topics.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_broker::Rules;
use grapevine_gossip::ProducerId;
use grapevine_gossip::catalogue::Catalogue;
use grapevine_gossip::node_state::{Key, Value};
use grapevine_replication::Leaving;

use super::Result;
use super::new_queues::channels_held;
use super::results::originals;
use crate::broker::clients::Consumer;
use crate::broker::observer::Place;
use crate::broker::promises::{Gap, PROMISED_AFTER};
use crate::broker::{Brokers, LocalTopic, names};
use crate::oracle::violation;
use crate::plan::{DiskFate, Durability};
use crate::world::{World, nanos};

/// Time in which a node suspects some member, when it has lost touch. Only then its hold begins.
const SUSPECTS_WITHIN: Duration = Duration::from_secs(5);

/// Time in which a node that has met its cluster creates the channels of its topics.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(3);

/// Time in which a node that reaches the others learns of a request, or gets their state.
const LEARNS_WITHIN: Duration = Duration::from_secs(2);

impl World<'_> {
    /// Notes a subscription that is about to create its channel at a node.
    pub(super) fn note_subscription(&self, b: &mut Brokers, consumer: u32) {
        let Consumer { topic, channel, ref stock, .. } = b.clients.consumers[consumer as usize];
        let Some(client) = stock.as_ref().filter(|_| b.plan.has_services()) else { return };
        let running = b.hosts.iter().enumerate().filter(|(_, host)| host.process.is_some());
        let left_out =
            running.map(|(node, host)| (node, host.machine)).filter(|(node, machine)| {
                client.addresses.as_ref().is_some_and(|all| all.get(node) != Some(machine))
            });
        b.promises.subscribed((topic, channel), left_out.collect(), self.now);
    }

    /// Notes a lookup at node `asked`. A consumer that starts before its topic must not wait for
    /// its next poll, so this counts as its subscription.
    pub(super) fn note_lookup(&self, b: &mut Brokers, asked: usize, consumer: u32) {
        let Consumer { topic, .. } = b.clients.consumers[consumer as usize];
        let host = &b.hosts[asked];
        let has_joined = host.process.as_ref().is_some_and(|it| it.is_synced)
            && host.up_since + nanos(LEARNS_WITHIN) < self.now
            && host.leaving == Leaving::No;
        if has_joined && self.quiet_since == 0 && !b.promises.has_existed(topic, None) {
            self.note_subscription(b, consumer);
        }
    }

    /// Notes messages that a node has just stored, in case it lacks a channel that must get them.
    pub(super) fn note_gaps(
        &self,
        b: &mut Brokers,
        at: LocalTopic,
        numbers: &[u64],
        may_move: bool,
    ) {
        let host = &b.hosts[at.node];
        let Some(process) = host.process.as_ref().filter(|_| b.plan.has_services()) else { return };
        let channels = process.channels(at.topic);
        let lacking = b.promises.lacking((at.node, host.machine), at.topic, &channels, self.now);
        for (channel, subscribed_at) in lacking {
            for &number in numbers {
                b.promises.add_gap(Gap {
                    number,
                    at,
                    channel,
                    subscribed_at,
                    stored_at: self.now,
                    may_have_moved: may_move,
                    was_apart: self.is_apart(b, at.node),
                    removed_at: None,
                });
            }
        }
    }

    /// Whether a node lacks another one, although both have run for a while. That is a partition
    /// without a fault of the network: new machines that find only new seeds know no old member.
    fn is_apart(&self, b: &Brokers, node: usize) -> bool {
        let Some(cluster) = &self.nodes[node].cluster else { return false };
        let has_run = |index: usize| {
            self.nodes[index].is_up() && b.hosts[index].up_since + nanos(LEARNS_WITHIN) < self.now
        };
        let is_lacking =
            |other: usize| !cluster.membership().active().contains_key(&self.nodes[other].id);
        has_run(node) && (0..self.nodes.len()).any(|it| it != node && has_run(it) && is_lacking(it))
    }

    /// Notes a fault that may take the times of creation from the disk of a node.
    pub(super) fn lose_creation_times(&mut self, node: usize, fate: DiskFate) {
        let Some(mut b) = self.brokers.take() else { return };
        let mut known = BTreeSet::new();
        for (topic, channel, subscribed_at) in b.promises.all() {
            let name = Key::new(ProducerId::NAMES, &names::topic(topic), &names::channel(channel));
            for other in (0..self.nodes.len()).filter(|it| *it != node) {
                let Some(cluster) = &self.nodes[other].cluster else { continue };
                let ago = self.now as i64 - (subscribed_at + nanos(PROMISED_AFTER)) as i64;
                // The names of a machine that never returns go to an heir, with their times. If it
                // returns without them, the others take its new state for the truth.
                let time = earliest_time(cluster.catalogue(), &name, fate == DiskFate::Destroyed);
                if time.is_some_and(|it| it <= self.broker_now(other).wall - ago) {
                    known.insert((topic, channel));
                }
            }
        }
        b.promises.may_forget_times(node, &known);
        self.brokers = Some(b);
    }

    /// After a round of a node, finds the messages of its gaps that have left its disk. Excuses
    /// those that the hold does not cover.
    pub(super) fn review_gaps(&self, b: &mut Brokers, node: usize) {
        let is_open = |gap: &Gap| gap.at.node == node && gap.removed_at.is_none();
        if !b.promises.gaps().iter().any(is_open) {
            return;
        }
        let host = &b.hosts[node];
        // A compacted copy belongs to one channel, so only the original can go to a new one.
        let on_disk = BTreeSet::from_iter(originals(&host.store));
        let can_hold = b.durability_at(node) != Durability::Memory && !host.store.is_full();
        let is_cut = self.now < self.disturbed_until(0).saturating_add(nanos(SUSPECTS_WITHIN));
        let leaves_while_cut = host.leaving != Leaving::No && (is_cut || self.is_apart(b, node));
        b.promises.review_gaps(|gap| {
            if !is_open(gap) {
                return true;
            }
            gap.may_have_moved |= leaves_while_cut;
            if on_disk.contains(&gap.number) {
                return true;
            }
            gap.removed_at = Some(self.now);
            let has_heard = |it| channels_held(it, gap.at.topic).contains(&gap.channel);
            let must_hold = self.now > gap.subscribed_at + nanos(SUSPECTS_WITHIN)
                || self.nodes[node].cluster.as_ref().is_some_and(has_heard);
            can_hold && must_hold
        });
    }

    /// After the end of a process, ends the promises of the channels that only it has known.
    pub(super) fn review_promises(&self, b: &mut Brokers) {
        let clusters = || self.nodes.iter().filter_map(|node| node.cluster.as_ref());
        for (topic, channel, subscribed_at) in Vec::from_iter(b.promises.all()) {
            let was_on_its_way = self.now < subscribed_at + nanos(PROMISED_AFTER);
            let is_known = clusters().any(|it| channels_held(it, topic).contains(&channel));
            if !is_known && (was_on_its_way || b.promises.has_existed(topic, Some(channel))) {
                b.promises.end(|of, it| (of, it) == (topic, channel));
            }
        }
    }

    /// M4: at the end of a run, each promised message has come, or still waits in its channel.
    pub(super) fn check_promises(&self, b: &Brokers) -> Result {
        let policies =
            b.workers.as_ref().map_or(std::slice::from_ref(&b.rules), |it| it.policies());
        let are_all_back = self.nodes.iter().all(|node| node.is_up() && !node.is_stranger);
        let can_tell = self.has_caught_up(b) && are_all_back && !policies.iter().any(Rules::drops);
        if b.promises.gaps().is_empty() || !can_tell {
            return Ok(());
        }

        let mut waiting = BTreeSet::new();
        for (node, host) in b.hosts.iter().enumerate() {
            let queues = host.process.iter().flat_map(|it| it.unfinished(self.broker_now(node)));
            for (place, numbers) in queues {
                if let Place::Channel(channel) = place {
                    waiting.extend(numbers.into_iter().map(|number| (number, channel)));
                }
            }
        }
        let is_missed =
            |gap: &&Gap| !waiting.contains(&(gap.number, gap.channel)) && !self.is_excused(b, gap);
        let Some(gap) = b.promises.gaps().iter().find(is_missed) else { return Ok(()) };
        let time = |at: u64| format!("{:.3?}", Duration::from_nanos(at));
        let what = format!(
            "topic={} channel=c{} message={} missed-by-new-channel subscribed={} stored={} \
             removed={}",
            names::topic(gap.at.topic),
            gap.channel,
            gap.number,
            time(gap.subscribed_at),
            time(gap.stored_at),
            gap.removed_at.map_or("never".to_owned(), time)
        );
        Err(violation("M4", "at-least-once", gap.at.node, what))
    }

    fn is_excused(&self, b: &Brokers, gap: &Gap) -> bool {
        // What a node holds does not move with its unfinished messages.
        let was_cut = self.disturbed_until(0) > gap.subscribed_at || gap.was_apart;
        !b.observer.is_acknowledged(gap.number)
            || b.replica_ledger.may_be_lost(gap.number)
            || gap.may_have_moved && was_cut
            // The time of a channel's creation is compared with the times of messages.
            || b.hosts.iter().any(|host| host.has_jumps)
    }

    /// Notes the channels that a node finds at its first contact, for the topics that it has
    /// created before.
    pub(super) fn note_first_contact(&self, b: &mut Brokers, node: usize) {
        let Some((process, cluster)) =
            b.hosts[node].process.as_mut().zip(self.nodes[node].cluster.as_ref())
        else {
            return;
        };
        let due = self.now + nanos(CATCHES_UP_WITHIN);
        for topic in std::mem::take(&mut process.topics_before_contact) {
            let channels = channels_held(cluster, topic);
            process.channels_due.extend(channels.into_iter().map(|it| (due, topic, it)));
        }
    }

    /// M6: soon after its first contact, the node has those channels.
    pub(super) fn check_first_contact(&self, b: &mut Brokers, node: usize) -> Result {
        let Some(process) = &mut b.hosts[node].process else { return Ok(()) };
        let due = Vec::from_iter(process.channels_due.extract_if(.., |it| it.0 <= self.now));
        for (_, topic, channel) in due {
            if !process.channels(topic).contains(&channel)
                && !b.promises.was_deleted(topic, channel)
            {
                let what = format!("topic=m{topic:03} channel=c{channel} missing-after-contact");
                return Err(violation("M6", "every-channel", node, what));
            }
        }
        Ok(())
    }

    /// R23: checks that node `asked` may name a node for a topic that none has.
    pub(super) fn may_name_node(&self, b: &Brokers, asked: usize, topic: u32) -> Result {
        let deleted_at = b.requests.deleted_at(topic);
        let since = deleted_at.max(b.hosts[asked].up_since);
        let must_know = deleted_at > self.disturbed_until(0)
            && since + nanos(LEARNS_WITHIN) < self.now
            && b.contacts_of(asked).len() + 1 == self.nodes.len();
        if !must_know {
            return Ok(());
        }
        let deleted = Duration::from_nanos(deleted_at);
        let what = format!("topic={} deleted={deleted:.3?}", names::topic(topic));
        Err(violation("R23", "stays-deleted", asked, what))
    }
}

/// The earliest time of creation that a node announces for a channel. With `has_others`, the times
/// that it has only heard of count too.
fn earliest_time(catalogue: &Catalogue, name: &Key, has_others: bool) -> Option<i64> {
    let others = catalogue.remote_states().map(|(_, it)| &it.node_state).filter(|_| has_others);
    let entries = others.chain([catalogue.own()]).flat_map(|it| it.registrations(name));
    let times = entries.filter_map(|(_, entry)| match entry.value {
        Some(Value::Registered { tombstoned_at_ns }) => tombstoned_at_ns,
        _ => None,
    });
    times.min()
}
