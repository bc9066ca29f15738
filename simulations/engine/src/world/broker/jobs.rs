//! Workers that reject jobs or crash on them, and the checks of the rules J1 to J5.

use grapevine_broker::{ChannelStats, DeadReason};
use grapevine_replication::Leaving;

use super::{Result, unreadable};
use crate::broker::clients::Consumer;
use crate::broker::gateways::SessionKey;
use crate::broker::jobs::{
    Continuity, DIES_ALONE, RATE_SLACK, REJECTED, USES_LIMITS, WITHIN_LIMITS,
};
use crate::broker::process::{Answer, Delivered};
use crate::broker::{Brokers, JOB, LocalTopic, Subscription, names};
use crate::plan::JobPlan;
use crate::world::World;

impl Brokers {
    /// Whether a message crashes each worker that gets it.
    pub(super) fn is_poison(&self, number: u64) -> bool {
        self.rng.draw(&[JOB, number]).chance(0, self.plan.jobs.poison)
    }

    /// Whether workers reject a message before they finish it.
    pub(super) fn is_hopeless(&self, number: u64) -> bool {
        self.rng.draw(&[JOB, number]).chance(1, self.plan.jobs.reject)
    }

    /// Whether nothing has happened so far but clean stops and starts.
    fn has_had_only_restarts(&self) -> bool {
        self.is_planned && !self.may_be_out_of_reach && !self.plan.has_requests()
    }
}

fn with_consumers(stats: &ChannelStats) -> u64 {
    stats.consumers.values().map(|consumer| consumer.in_flight_count).sum()
}

impl World<'_> {
    /// J1 and J4: checks a delivery, before the other ledgers note it.
    pub(super) fn check_job(
        &self,
        b: &mut Brokers,
        to: Subscription,
        message: Delivered,
    ) -> Result {
        if b.plan.jobs == JobPlan::default() {
            return Ok(());
        }
        let now = self.broker_now(to.node);
        let is_unmoved = b.replica_ledger.deliveries.has(to, message.number)
            && !b.replica_ledger.was_compacted(message.number);
        let continuity = if is_unmoved || self.quiet_since == 0 && !b.is_replicated() {
            Some(Continuity::SameProcess)
        } else {
            b.has_had_only_restarts().then_some(Continuity::Planned { now: self.now })
        };
        if let Some((backoff, continuity)) = b.rules.backoff.zip(continuity) {
            b.jobs.has_backed_off(to, message, backoff, now, continuity)?;
        }

        b.jobs.delivered(to, message, now, b.plan.msg_timeout);
        b.rules.max_rate.map_or(Ok(()), |rate| b.jobs.keeps_rate(to, rate, now.mono))
    }

    /// Notes an answer that a node has taken.
    pub(super) fn note_job_answer(
        &self,
        b: &mut Brokers,
        from: Subscription,
        (id, number): (u64, u64),
        answer: Answer,
    ) {
        if let Some(workers) = &mut b.workers {
            workers.answered((number, from.channel), id, answer, self.now);
        }
        let now = self.broker_now(from.node);
        // A node that leaves may have handed the message over while it was in flight.
        let stays = b.hosts[from.node].leaving == Leaving::No;
        match answer {
            Answer::Touch => b.jobs.touched(from, number, now, b.plan.msg_timeout),
            Answer::Requeue(_) if stays => b.jobs.requeued(from, number, now, self.now),
            Answer::Requeue(_) | Answer::Finish | Answer::Unseen => {
                b.jobs.forget(number, from.channel)
            }
        }
    }

    /// J2: lets a worker reject a message that it still has, and checks the dead letter.
    pub(super) fn reject(
        &self,
        b: &mut Brokers,
        from: Subscription,
        id: u64,
        number: u64,
    ) -> Result {
        let now = self.broker_now(from.node);
        let Some(process) = &mut b.hosts[from.node].process else { return Ok(()) };
        let detail = format!("job {number} is hopeless");
        if !process.reject(from, id, &detail, now) {
            return Ok(());
        }

        let letter = process.finish_dead_letter(from, id);
        let letter = letter.map_err(|error| unreadable(from.node, from.topic, &error))?;
        if let Some(letter) = &letter {
            b.note_letter(from.node, letter, self.now)?;
        }
        let is_right =
            letter.is_some_and(|it| it.reason == DeadReason::Rejected && it.detail == detail);
        // A damaged record cannot be copied.
        if !is_right && !b.hosts[from.node].has_lost_data {
            let what = format!("channel=c{} message={number} has-no-letter", from.channel);
            return Err(REJECTED.broken(from.node, what));
        }
        b.counters.dead_letters += 1;
        Ok(())
    }

    /// Lets a job crash the worker that has got it at a node's own port.
    pub(super) fn crash_at_node(
        &mut self,
        b: &mut Brokers,
        index: usize,
        conn: u64,
        number: u64,
    ) -> Result {
        let Some(&state) = b.clients.conns.get(&(index, conn)) else { return Ok(()) };
        let from = Subscription { node: index, topic: state.topic, channel: state.channel, conn };
        self.note_crash(b, state.consumer, number, &[from])?;
        self.disconnect(b, index, |it| it.consumer == state.consumer && it.leg.is_none());
        self.settle_broker(b, index);
        Ok(())
    }

    /// The same for a worker at a gateway.
    pub(super) fn crash_at_gateway(
        &mut self,
        b: &mut Brokers,
        key: SessionKey,
        session: u32,
        number: u64,
    ) -> Result {
        let Some(session) = b.gateways.session(key).filter(|it| it.number() == session) else {
            return Ok(());
        };
        let legs = session.legs().into_iter();
        let conns = Vec::from_iter(legs.filter_map(|leg| Some(b.gateways.leg(leg)?.to())));
        self.note_crash(b, key.consumer, number, &conns)?;
        self.close_consumer(b, key);
        Ok(())
    }

    /// J3: between two faults, a job crashes workers no more often than it has attempts.
    fn note_crash(
        &self,
        b: &mut Brokers,
        consumer: u32,
        number: u64,
        conns: &[Subscription],
    ) -> Result {
        let Consumer { channel, .. } = b.clients.consumers[consumer as usize];
        b.jobs.crashed(number, channel, conns, self.now);
        let crashes = b.jobs.crashes_since(number, channel, self.recovered_at());
        if self.is_calm_since(b, self.now)
            && b.rules.max_attempts.is_some_and(|max| crashes > max.into())
        {
            let what = format!("channel=c{channel} message={number} crashes={crashes}");
            return Err(DIES_ALONE.broken(conns.first().map_or(0, |it| it.node), what));
        }
        Ok(())
    }

    /// J3: checks that the crash of another job has not made this dead letter.
    pub(super) fn died_of_itself(
        &self,
        b: &Brokers,
        index: usize,
        number: u64,
        channel: u32,
    ) -> Result {
        // After other faults, a second node may have used up the attempts of the same message.
        if b.has_had_only_restarts() && b.jobs.was_lost_in_crash(number, channel) {
            let what = format!("channel=c{channel} message={number} died-of-another-job");
            return Err(DIES_ALONE.broken(index, what));
        }
        Ok(())
    }

    /// Whether `max_rate` and `max_in_flight` surely allow a channel another delivery.
    fn has_allowance(
        &self,
        b: &Brokers,
        at: LocalTopic,
        channel: u32,
        stats: &ChannelStats,
    ) -> bool {
        let now = self.broker_now(at.node).mono;
        let last = b.rules.max_rate.zip(b.jobs.last_delivery(at, channel));
        last.is_none_or(|(rate, last)| now.since(last) > rate.interval() + RATE_SLACK)
            && b.rules.max_in_flight.is_none_or(|max| with_consumers(stats) < max.into())
    }

    /// J4 and J5: checks a throttled channel after a pull.
    pub(super) fn check_limits(&self, b: &Brokers, to: Subscription) -> Result {
        let process = b.hosts[to.node].process.as_ref().filter(|_| b.rules.throttles());
        let Some(process) = process else { return Ok(()) };
        let name = names::channel(to.channel);
        let all = process.counts(to.topic, self.broker_now(to.node));
        let Some(stats) = all.iter().find(|stats| stats.name == name) else { return Ok(()) };
        let in_flight = with_consumers(stats);
        let what = || format!("channel={name} in-flight={in_flight} depth={}", stats.depth);
        if b.rules.max_in_flight.is_some_and(|max| in_flight > max.into()) {
            return Err(WITHIN_LIMITS.broken(to.node, what()));
        }

        // Faults and requests hold messages up too. With `in_order`, Q7 knows which ones may come.
        let must_deliver = self.is_calm_since(b, self.now)
            && b.rules.in_order.is_none()
            && b.home_ledger.views.must_deliver(to.local_topic(), self.now);
        if must_deliver && stats.depth > 0 && self.waits_with_credit(b, to.local_topic(), stats) {
            return Err(USES_LIMITS.broken(to.node, what()));
        }
        Ok(())
    }

    /// Whether a consumer of a channel may have a message, and no pull is scheduled.
    pub(super) fn waits_with_credit(
        &self,
        b: &Brokers,
        at: LocalTopic,
        stats: &ChannelStats,
    ) -> bool {
        let Some(channel) = names::channel_number(&stats.name) else { return false };
        let mut consumers = stats.consumers.values().filter(|it| !it.is_held);
        let has_credit = consumers.any(|it| it.in_flight_count < it.ready_count);
        let mut conns = b.clients.conns.range((at.node, 0)..=(at.node, u64::MAX));
        let is_pull_scheduled = conns
            .any(|(_, it)| (it.topic, it.channel) == (at.topic, channel) && it.is_pull_scheduled);
        has_credit && !is_pull_scheduled && self.has_allowance(b, at, channel, stats)
    }
}
