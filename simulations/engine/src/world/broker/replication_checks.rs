//! Checks of the rules for brokers with replicas, as far as they need the state of the brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_broker::with_replays;
use grapevine_replication::{Chapter, Leaving, Output};
use grapevine_storage::Reader;

use super::Result;
use crate::broker::process::{Delivered, Process};
use crate::broker::replication::{self, Delivery, Timestamp};
use crate::broker::{Brokers, LocalTopic, Subscription, names};
use crate::oracle::violation;
use crate::world::{World, nanos};

/// Further time after the healing until finished chapters must be forgotten. It is long, because
/// nodes ask each other ever less often, in the end every 64 s.
const FORGET: Duration = Duration::from_secs(110);

impl World<'_> {
    /// Checks a delivery from any chapter of a topic.
    pub(super) fn check_replicated_delivery(
        &mut self,
        b: &mut Brokers,
        subscription: Subscription,
        message: Delivered,
    ) -> Result {
        let Subscription { node: index, channel, .. } = subscription;
        self.is_not_dropped(b, index, channel, message.number)?;
        let now = self.broker_now(index);
        let has_homes = b.plan.homes.is_some();
        // A home that moves as planned hands over all that is finished.
        let is_calm = self.quiet_since == 0 && !b.plan.has_requests()
            || has_homes && b.is_planned && !b.may_be_out_of_reach;
        if has_homes {
            self.note_taken_back(b, subscription.topic);
        }
        if b.plan.replays.has_retention() {
            self.check_replayed_delivery(b, subscription, message, is_calm)?;
        }
        let has_bad_disk = b.hosts.iter().any(|host| host.has_lost_data || host.was_full);
        let may_be_doubled = b.replica_ledger.was_compacted(message.number)
            || has_bad_disk && b.replica_ledger.may_be_exported(message.number);
        if is_calm || !may_be_doubled {
            b.replica_ledger.deliveries.delivered(
                subscription,
                message,
                now,
                b.plan.msg_timeout,
            )?;
        } else {
            b.replica_ledger.deliveries.forget(index, |number| number == message.number);
        }
        if has_homes {
            self.is_next_in_cluster(b, subscription, message.number)?;
        } else if b.rules.in_order.is_some() {
            b.replica_ledger.key_advanced(subscription, message, self.now);
            self.is_next_of_key(b, subscription, message.number)?;
        }
        if b.rules.max_attempts.is_some_and(|max| message.attempts > max) {
            let what = format!(
                "channel=c{channel} message={} attempts={}",
                message.number, message.attempts
            );
            return Err(violation("Q4", "dead-letters", index, what));
        }
        // Outputs keep their order, so the topic hears the core's updates after a batch of disk
        // work.
        let process = b.hosts[index].process.as_ref().filter(|_| !b.hosts[index].waits_for_disk());
        // A restored process ends the compaction that it had begun, whatever it hears of the old
        // place.
        let repeats_compaction = b.reused_ids.contains(&self.nodes[index].id)
            && b.replica_ledger.was_compacted(message.number);
        let known_finished = |chapter: &Chapter| {
            let finished = process.filter(|_| !repeats_compaction)?.finished(chapter)?;
            // A record that a replay still needs is not finished.
            Some(with_replays(&finished, &finished))
        };
        b.replica_ledger.delivered(Delivery {
            node: index,
            channel,
            number: message.number,
            known_finished: &known_finished,
            is_calm,
            calm_since: self.is_calm_since(b, self.now).then(|| self.recovered_at()),
            // A replay of an incomplete replica includes all records that arrive later.
            is_replayed: b.replays.interrupts(message.number, channel),
            now: Timestamp { wall: now.wall, run: self.now },
        })
    }

    /// Q5 and Q6: checks that a message is the next of its key.
    fn is_next_of_key(&self, b: &mut Brokers, subscription: Subscription, number: u64) -> Result {
        let Subscription { node: index, topic, channel, .. } = subscription;
        // A node that stops waits only a moment for its consumers.
        let stays = |node: usize| b.hosts[node].leaving != Leaving::Stops;
        let counts = |other: usize| b.is_planned && stays(other) && stays(index);
        b.replica_ledger.takes_key(subscription, number, self.now, b.plan.msg_timeout, counts)?;
        let host = &b.hosts[index];
        let Some(process) = &host.process else { return Ok(()) };
        let primary_chapters = process.primary_chapters(topic);
        b.replica_ledger.passes_none(index, channel, number, |(chapter, seq), writer| {
            if replication::is_own_logs(chapter) {
                // Whichever node has the older message, no fault has kept this one from it.
                // A writer goes on without chapters that it has handed to a node that is away.
                let lacks_chapters = process.replicator().is_some_and(|it| it.has_stale_replicas());
                return b.is_planned && !b.plan.has_requests() && !lacks_chapters;
            }
            // Until the two histories of a restored writer are told apart, what is finished in one
            // counts for the other.
            if b.reused_ids.contains(&chapter.writer) {
                return false;
            }
            if let Some(end) = primary_chapters.get(chapter) {
                // A restored node may hold a backlog back that it had released before. And after a
                // failover, another node may have released the later part of a paused one.
                let state =
                    process.replicator().and_then(|it| Some(it.state(chapter)?.0.began_as_backlog));
                let is_paused = || process.topic(topic).is_some_and(|it| it.lock().is_paused());
                let may_be_held_back = host.has_lost_data || !b.is_planned && is_paused();
                return seq < end && !(may_be_held_back && state == Some(true));
            }
            let Some(replicator) = process.replicator() else { return false };
            let is_here =
                replicator.replica_count(chapter, 0).is_some() && !replicator.is_finished(chapter);
            let is_publishing =
                host.leaving == Leaving::No || host.stored_in_stop.contains(&number);
            let is_own = writer == index && is_publishing && !host.has_lost_data;
            is_here && (is_own || b.is_planned && replicator.is_expected(chapter))
        })
    }

    /// Q7: checks a channel in which a consumer has credit, and no pull is scheduled.
    pub(super) fn has_no_free_key(
        &self,
        b: &Brokers,
        process: &Process,
        local: LocalTopic,
        channel: u32,
    ) -> Result {
        let LocalTopic { node: index, topic } = local;
        let host = &b.hosts[index];
        let reports =
            process.replicator().map(|replicator| replicator.report()).unwrap_or_default();
        let is_held_back = process.topic(topic).is_none_or(|topic| {
            let core = topic.lock();
            core.is_paused() || core.is_exporting() || core.has_replay_waits()
        });
        let is_held_up = !process.awaited_chapters(topic).is_empty()
            || host.waits_for_disk()
            || host.leaving == Leaving::Stops
            || reports.iter().any(|report| report.is_suspended || report.damaged > 0)
            || self.now < host.keys_busy_until
            // The rule cannot tell which damage the broker has met so far.
            || host.has_lost_data;
        if is_held_back || is_held_up {
            return Ok(());
        }
        let primary_chapters = process.primary_chapters(topic);
        let name = names::channel(channel);
        let Some(replicator) = process.replicator() else { return Ok(()) };
        let is_open = |(chapter, seq): &(Chapter, u64)| {
            let finished = replicator.finished(chapter).and_then(|all| all.get(&Reader::of(&name)));
            primary_chapters.get(chapter).is_some_and(|end| seq < end)
                && finished.is_some_and(|it| !it.contains(*seq))
        };
        let is_replaying = |number| b.replays.is_unfinished(number, channel);
        b.replica_ledger.has_no_free_key(local, channel, is_open, is_replaying)
    }

    /// R11: after a failover, messages that were requeued with a delay count as deferred.
    pub(super) fn is_as_after_a_restart(
        &self,
        b: &Brokers,
        index: usize,
        promotion: &Output,
    ) -> Result {
        let Output::StartDelivery { chapter, prior_attempts, began_as_backlog: false, .. } =
            promotion
        else {
            return Ok(());
        };
        let Some(process) = &b.hosts[index].process else { return Ok(()) };
        let now = self.broker_now(index);
        let topic = names::topic_number(&chapter.topic).unwrap_or(0);
        let Some(end) =
            process.primary_chapters(topic).get(chapter).copied().filter(|_| b.is_planned)
        else {
            return Ok(());
        };
        let finished = process.finished(chapter).unwrap_or_default();
        for stats in process.counts(topic, now) {
            let Some((prior_attempts, done)) = prior_attempts
                .get(&stats.name)
                .zip(finished.get(&Reader::Channel(stats.name.clone())))
            else {
                continue;
            };
            let delayed = prior_attempts
                .range(..end)
                .filter(|(seq, it)| it.due > now.wall && !done.contains(**seq));
            let delayed = delayed.count() as u64;
            // A running job comes with its deadline as a delay.
            let leases = process.replicator().map(|it| it.leases().of_topic(&chapter.topic));
            let leases = leases.into_iter().flatten().find(|(name, _)| *name == stats.name);
            let leased = leases.map_or(0, |(_, leases)| leases.len() as u64);
            if stats.deferred_count + leased < delayed {
                let name = stats.name;
                let deferred = stats.deferred_count;
                let what =
                    format!("chapter={chapter} channel={name} deferred={deferred} of={delayed}");
                return Err(violation("R11", "as-after-a-restart", index, what));
            }
        }
        Ok(())
    }

    /// R14: if the output reports messages as lost, no disk of a known replica has one of them.
    pub(super) fn is_lost_everywhere(&self, b: &Brokers, index: usize, output: &Output) -> Result {
        let Output::Lost { chapter, span, .. } = output else { return Ok(()) };
        // Another history has other messages under the same numbers.
        if b.reused_ids.contains(&chapter.writer) {
            return Ok(());
        }
        let replicator = b.hosts[index].process.as_ref().and_then(Process::replicator);
        let Some((state, _)) = replicator.as_ref().and_then(|it| it.state(chapter)) else {
            return Ok(());
        };
        // A node that is out of reach may be forgotten.
        let in_reach = b.streams.of(index).into_iter().chain([index]);
        for node in in_reach.filter(|node| state.replica_nodes.contains(&self.nodes[*node].id)) {
            let seqs = span.first.seq..span.end.seq;
            if let Some(number) = replication::numbers_of(&b.hosts[node].store, chapter, seqs).pop()
            {
                let what = format!("chapter={chapter} message={number} is-at={node}");
                return Err(violation("R14", "lost-everywhere", index, what));
            }
        }
        Ok(())
    }

    /// Whether a primary has a readable and unfinished record of a message, and its channel with
    /// `in_order` is still delivering the messages before it.
    fn waits_at_primary(
        &self,
        b: &Brokers,
        number: u64,
        place: &(Chapter, u64),
        channel: u32,
    ) -> bool {
        let (chapter, seq) = place;
        let Some(topic) = names::topic_number(&chapter.topic) else { return false };
        b.hosts.iter().enumerate().any(|(node, host)| {
            let Some(process) = &host.process else { return false };
            let finished = process.finished(chapter).unwrap_or_default();
            let is_unfinished = finished
                .get(&Reader::of(&names::channel(channel)))
                .is_some_and(|done| !done.contains(*seq));
            if !is_unfinished || !process.primary_chapters(topic).contains_key(chapter) {
                return false;
            }
            replication::id_in(&host.store, chapter, number).is_some_and(|id| {
                b.replica_ledger.is_behind_at(LocalTopic { node, topic }, channel, id, self.now)
            })
        })
    }

    /// Checks the rules for all brokers with replicas, at the end of the run.
    pub(super) fn finish_replication(&self, b: &mut Brokers) -> Result {
        for number in b.requests.messages() {
            b.replica_ledger.excuse(number, |channel| b.requests.may_be_dropped(number, channel));
        }
        // The topics of tenants have no consumers.
        for number in b.year.iter().flat_map(|year| year.messages_of(|topic| topic >= b.topics)) {
            b.replica_ledger.excuse(number, |_| true);
        }
        for (number, channels) in b.home_ledger.superseded().filter(|_| b.rules.once.is_some()) {
            b.replica_ledger
                .excuse(number, |channel| channel.is_some_and(|it| channels.contains(&it)));
        }
        let is_reused = |chapter: &Chapter| b.reused_ids.contains(&chapter.writer);
        replication::is_one_message_each(b.hosts.iter().map(|host| &host.store), is_reused)?;
        let heal = self.plan.heal_at.filter(|_| self.plan.core.is_none());
        let is_over =
            |time| heal.is_some_and(|heal| nanos(heal + b.plan.settle_time() + time) <= self.now);
        let there = |index: &usize| self.nodes[*index].is_up() && !self.nodes[*index].is_stranger;
        let is_settled = is_over(Duration::ZERO);
        let may_have_forgotten = is_over(FORGET);
        if is_settled && b.plan.homes.is_some() {
            self.finish_homes(b)?;
        }
        let is_reused = |chapter: &Chapter| b.reused_ids.contains(&chapter.writer);
        if !is_settled || !(0..self.nodes.len()).all(|index| there(&index)) {
            return Ok(());
        }
        if b.plan.consumers > 0 && b.plan.requeue < 0.9 {
            b.replica_ledger.all_delivered(
                &b.home_ledger,
                self.now,
                |number, place, channel| self.waits_at_primary(b, number, place, channel),
            )?;
            self.finish_replays(b)?;
        }
        let mut reports = Vec::new();
        let mut replicas = Vec::new();
        for (index, host) in b.hosts.iter().enumerate() {
            let Some(replicator) = host.process.as_ref().and_then(Process::replicator) else {
                continue;
            };
            let missing = replicator.under_replicated_messages();
            if missing > 0 && self.nodes.len() >= b.most_replicas() {
                return Err(violation("R7", "repaired", index, format!("messages={missing}")));
            }
            let mut needed = Vec::new();
            for report in replicator.report().into_iter().filter(|it| !is_reused(&it.chapter)) {
                let Some((state, _)) = replicator.state(&report.chapter) else { continue };
                let seqs = (report.finished..report.records)
                    .filter(|&seq| state.count_needed(seq, seq + 1) > 0);
                needed.extend(seqs.map(|seq| (report.chapter.clone(), seq)));
            }
            replicas.push((replication::records(&host.store), needed));
            reports.push((index, replicator.report()));
        }
        replication::are_whole(&replicas)?;
        let ids = BTreeSet::from_iter(self.nodes.iter().map(|node| node.id));
        replication::are_in_order(&reports, &ids, may_have_forgotten)
    }
}
