//! What a node does for consumers that cannot find it, and the rule M9.
//!
//! Gossip and the broker decide. A real node makes the same calls in
//! `src/node/background/missed_channels.rs`, `registry/disk.rs` and `lookup/unknown_topics.rs`.

use std::time::Duration;

use grapevine_broker::HoldReview;
use grapevine_executor::{Executor, Host as _};
use grapevine_gossip::MissedChannel;

use super::delivery::node_of;
use super::{BrokerEvent, Result, unreadable};
use crate::broker::ledger::CatchUp;
use crate::broker::{Brokers, LocalTopic, names};
use crate::oracle::violation;
use crate::trace::What;
use crate::world::{World, nanos};

/// Time between two tries while a topic cannot be saved.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time after the last fault in which the members find each other, and a hold lingers.
const HOLD_ENDS_WITHIN: Duration = Duration::from_secs(25);

impl World<'_> {
    /// Wakes the task for missed channels, if the gossip of a node has any.
    pub(in crate::world) fn notice_missed_channels(&mut self, index: usize) {
        let cluster = self.nodes[index].cluster.as_ref();
        if cluster.is_some_and(|it| it.catalogue().has_missed_channels())
            && let Some(process) =
                self.brokers.as_mut().and_then(|b| b.hosts[index].process.as_mut())
            && !std::mem::replace(&mut process.awaits_missed_channels, true)
        {
            self.broker_later(Duration::ZERO, index, BrokerEvent::MissedChannels);
        }
    }

    pub(super) fn take_missed_channels(&mut self, b: &mut Brokers, index: usize) -> Result {
        let Some(cluster) = &self.nodes[index].cluster else { return Ok(()) };
        let missed = cluster.catalogue().missed_channels();
        self.exchange_first_settings(b, index)?;
        let taken =
            match self.on_machine(b, index, |it| Executor::new(it).take_missed_channels(&missed)) {
                Some(taken) => {
                    self.run_replicator(b, index)?;
                    taken
                }
                None => self.take_without_executor(b, index, &missed)?,
            };
        for channel in &taken {
            let ago = (self.broker_now(index).wall - channel.created_at()) / 1_000_000;
            let name = format!("{}/{}", channel.topic(), channel.channel());
            let line = format!("has missed the channel {name}, which was created {ago} ms ago");
            self.record(Some(index), What::Decision { line });
        }
        self.register(index, |registrar| {
            for channel in &taken {
                registrar.own.settle_missed(channel);
            }
        });

        if taken.len() < missed.len() {
            self.broker_later(RETRY_PAUSE, index, BrokerEvent::MissedChannels);
        } else if let Some(process) = &mut b.hosts[index].process {
            process.awaits_missed_channels = false;
        }
        Ok(())
    }

    /// Returns the channels that are dealt with. Such a broker has no settings of the cluster.
    fn take_without_executor(
        &mut self,
        b: &mut Brokers,
        node: usize,
        missed: &[MissedChannel],
    ) -> Result<Vec<MissedChannel>> {
        let now = self.broker_now(node);
        let mut taken = Vec::new();
        for missed in missed.chunk_by(|one, next| one.topic() == next.topic()) {
            let has_topic =
                |topic: &u32| b.hosts[node].process.iter().any(|it| it.has_topic(*topic));
            let Some(topic) = names::topic_number(missed[0].topic()).filter(has_topic) else {
                taken.extend_from_slice(missed);
                continue;
            };
            self.restore_channels(b, LocalTopic { node, topic });
            let Some(process) = &mut b.hosts[node].process else { break };
            let created = process.add_late_channels(topic, missed, now);
            let is_saved = process.is_saved(topic) && !process.is_exiting;
            for channel in created {
                self.channel_created(b, node, topic, channel);
            }
            for channel in missed {
                self.note_catch_up(b, LocalTopic { node, topic }, channel, is_saved)?;
            }
            self.check_dropped(b, node, topic)?;
            if is_saved {
                b.ledger.saved(node, topic, now);
                taken.extend_from_slice(missed);
            } else {
                b.ledger.may_have_saved(node, topic);
            }
        }
        self.settle_broker(b, node);
        Ok(taken)
    }

    /// Tells the ledger which earlier messages a channel has got. M4 checks that none is left out.
    fn note_catch_up(
        &self,
        b: &mut Brokers,
        at: LocalTopic,
        missed: &MissedChannel,
        is_saved: bool,
    ) -> Result {
        let host = &b.hosts[at.node];
        let Some((process, channel)) =
            host.process.as_ref().zip(names::channel_number(missed.channel()))
        else {
            return Ok(());
        };
        let now = self.broker_now(at.node);
        let numbers = process.unfinished_in(at.topic, channel, now);
        let numbers = numbers.map_err(|error| unreadable(at.node, at.topic, &error))?;
        let created_at = (!host.has_jumps).then(|| missed.created_at());
        b.ledger.caught_up(at, CatchUp { channel, numbers, created_at, is_saved, now })
    }

    /// A process asks all members for their settings once, before it acts on a missing entry.
    fn exchange_first_settings(&mut self, b: &mut Brokers, index: usize) -> Result {
        let members =
            self.nodes[index].cluster.iter().flat_map(|it| it.membership().active().keys());
        let members = Vec::from_iter(members.filter_map(|member| self.index_of_id(*member)));
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        let is_needed = b.plan.exchanges_settings() && !members.is_empty();
        if is_needed && !std::mem::replace(&mut process.has_exchanged_settings, true) {
            for member in members {
                self.receive_settings(b, index, member)?;
            }
        }
        Ok(())
    }

    /// The node that `asked` names to a library for a topic that its lookup does not know.
    pub(super) fn node_for_unknown_topic(
        &mut self,
        b: &mut Brokers,
        asked: usize,
        topic: u32,
    ) -> Result<Option<usize>> {
        self.exchange_first_settings(b, asked)?;
        let name = names::topic(topic);
        if self.on_machine(b, asked, |it| it.replicator().settings().was_deleted(&name))
            == Some(true)
        {
            return Ok(None);
        }
        let now = self.broker_now(asked).mono;
        let cluster = self.nodes[asked].cluster.as_mut();
        let Some((_, record)) = cluster.and_then(|it| it.node_for_unknown_topic(now, &name)) else {
            return Ok(None);
        };
        self.may_name_node(b, asked, topic)?;
        Ok(node_of(&record.producer))
    }

    /// Begins or ends the hold of a node, and checks M9.
    pub(super) fn review_hold(&self, b: &Brokers, index: usize) -> Result {
        let host = &b.hosts[index];
        let Some((process, cluster)) =
            host.process.as_ref().zip(self.nodes[index].cluster.as_ref())
        else {
            return Ok(());
        };
        let now = self.broker_now(index).mono;
        let spare_bytes = host.store.space().map_or(0, |space| space.spare_bytes());
        let review = HoldReview {
            silence: cluster.silence(now),
            held_bytes: process.held_bytes(),
            free_bytes: host.store.free_bytes().saturating_sub(spare_bytes),
        };
        let hold = process.hold();
        hold.await_channels(now, cluster.catalogue().topics_awaiting_channels());
        hold.review(now, review);

        // No run has a topic with the last of these numbers, so only the whole node can hold it.
        let mut topics = (0..=b.topics).map(names::topic);
        if self.all_have_answered(b)
            && let Some(topic) = topics.find(|topic| hold.keeps(topic))
        {
            let HoldReview { silence, held_bytes, .. } = review;
            let what = format!("topic={topic} silence={silence:?} bytes={held_bytes}");
            return Err(violation("M9", "hold-ends", index, what));
        }
        Ok(())
    }

    /// Whether each node that has ever been a member has run and been in reach for a while.
    fn all_have_answered(&self, b: &Brokers) -> bool {
        let since = b.hosts.iter().map(|host| host.up_since).fold(self.quiet_since, u64::max);
        since.saturating_add(nanos(HOLD_ENDS_WITHIN)) < self.now
            && !b.is_never_calm
            && b.dead_ids.is_empty()
            && self.nodes.iter().all(|node| node.is_up() && !node.is_stranger)
    }
}
