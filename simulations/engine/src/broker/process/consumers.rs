//! What a process does for the connections of consumers.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use grapevine_broker::{
    ConsumerId, ConsumerSettings, DeadLetter, DiskReads, Locality, Now, Pull, PullLimits, Pulled,
    Signal, Unanswered, WorkerState,
};
use grapevine_leases::JobLease;

use super::Process;
use crate::broker::{Subscription, names, policies};

/// Limits of one pull: `PULL_MESSAGES_MAX` and `PULL_BYTES_MAX` of `src/node/tcp/session`.
pub(super) const PULL: PullLimits = PullLimits { messages_max: 512, bytes_max: 64 * 1024 };

/// Connections that were woken, in order.
#[derive(Debug, Default)]
pub(super) struct Woken(Mutex<Vec<u64>>);

/// Wakes one connection.
struct Wake {
    conn: u64,
    woken: Arc<Woken>,
    is_at_own_gateway: bool,
}

/// Where a consumer is, as its node sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Nearness {
    pub(crate) locality: Locality,
    pub(crate) is_at_own_gateway: bool,
}

impl Signal for Wake {
    fn wake(&self) {
        self.woken.0.lock().unwrap_or_else(PoisonError::into_inner).push(self.conn);
    }

    fn close(&self) {}

    fn is_at_own_gateway(&self) -> bool {
        self.is_at_own_gateway
    }
}

/// A message as a consumer receives it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivered {
    /// Message id.
    pub(crate) id: u64,
    /// Number of deliveries, with this one.
    pub(crate) attempts: u16,
    /// The message's number in the run, from its body.
    pub(crate) number: u64,
}

/// A consumer's answer to a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer {
    /// FIN.
    Finish,
    /// REQ, with this delay.
    Requeue(Duration),
    /// The REQ of a gateway whose consumer has not seen the message.
    Unseen,
    /// TOUCH.
    Touch,
}

impl Process {
    /// Adds a consumer to a channel. Returns the number of its connection.
    pub(crate) fn subscribe(
        &mut self,
        topic: u32,
        channel: u32,
        rdy: u64,
        seed: u64,
        nearness: Nearness,
    ) -> Option<u64> {
        self.conns += 1;
        let conn = self.conns;
        let name = names::channel(channel);
        let mut core = self.topics.get(&topic)?.stored.lock();
        core.subscribe(&name, ConsumerSettings { seed, ..self.consumer(conn, nearness) }).ok()?;
        core.set_ready(&name, ConsumerId(conn), rdy);
        Some(conn)
    }

    /// The settings of a connection that subscribes.
    pub(super) fn consumer(&self, conn: u64, nearness: Nearness) -> ConsumerSettings {
        let Nearness { locality, is_at_own_gateway } = nearness;
        ConsumerSettings {
            id: ConsumerId(conn),
            signal: Arc::new(Wake { conn, woken: Arc::clone(&self.woken), is_at_own_gateway }),
            msg_timeout: self.options.msg_timeout,
            sample_rate: 0,
            locality,
            is_topology_aware: false,
            seed: conn,
        }
    }

    /// Removes a consumer. Its messages in flight are ready again.
    pub(crate) fn unsubscribe(&mut self, topic: u32, channel: u32, conn: u64, now: Now) {
        let name = names::channel(channel);
        self.with(topic, |core, wakes| core.unsubscribe(&name, ConsumerId(conn), now, wakes));
    }

    /// Takes the messages that a consumer may have.
    pub(crate) fn pull(
        &mut self,
        topic: u32,
        channel: u32,
        conn: u64,
        now: Now,
    ) -> io::Result<(Vec<Delivered>, Pulled)> {
        let name = names::channel(channel);
        let mut got = Vec::new();
        let mut reads = DiskReads::default();
        loop {
            let pulled = self.with(topic, |core, wakes| {
                let consumer = ConsumerId(conn);
                let pull = Pull { channel: &name, consumer, limits: PULL, reads: &mut reads };
                core.pull_with(pull, now, wakes, &mut |message| {
                    let number = policies::number(message.body).unwrap_or(u64::MAX);
                    got.push(Delivered { id: message.id, attempts: message.attempts, number });
                })
            });
            let pulled = pulled.transpose()?.unwrap_or_default();
            // A connection reads the block in its next turn. Here that takes no time.
            match self.topic(topic).filter(|_| got.is_empty() && reads.wants_block()) {
                Some(stored) => stored.read_block(&mut reads),
                None => return Ok((got, pulled)),
            }
        }
    }

    /// Lets the next message wake the consumer. Returns false if a message is ready.
    pub(crate) fn park(&mut self, topic: u32, channel: u32, conn: u64, now: Now) -> bool {
        let name = names::channel(channel);
        self.with(topic, |core, wakes| core.park(&name, ConsumerId(conn), now, wakes))
            != Some(false)
    }

    /// Applies FIN, REQ or TOUCH. An error changes nothing.
    pub(crate) fn answer(
        &mut self,
        topic: u32,
        channel: u32,
        conn: u64,
        id: u64,
        answer: Answer,
        now: Now,
    ) -> Result<(), Unanswered> {
        let name = names::channel(channel);
        let by = ConsumerId(conn);
        let answered = self.with(topic, |core, wakes| match answer {
            Answer::Finish => core.finish(&name, by, id, now),
            Answer::Requeue(delay) => core.requeue(&name, by, id, delay, now, wakes),
            Answer::Unseen => core.requeue_unseen(&name, by, id, now, wakes),
            Answer::Touch => core.touch(&name, by, id, None, now),
        });
        answered.unwrap_or(Err(Unanswered::NotInFlight))
    }

    /// Rejects a message, if the connection still has it. Returns whether it did.
    pub(crate) fn reject(&mut self, from: Subscription, id: u64, detail: &str, now: Now) -> bool {
        let name = names::channel(from.channel);
        let rejected = self.with(from.topic, |core, wakes| {
            let has_it = core.touch(&name, ConsumerId(from.conn), id, None, now).is_ok();
            has_it && core.reject(&name, id, detail, wakes)
        });
        rejected == Some(true)
    }

    /// Takes the dead letter of a rejected message out of its channel.
    pub(crate) fn finish_dead_letter(
        &mut self,
        from: Subscription,
        id: u64,
    ) -> io::Result<Option<DeadLetter>> {
        let name = names::channel(from.channel);
        let letters = self.with(from.topic, |core, _| core.dead_letters()).transpose()?;
        let is_meant = |letter: &DeadLetter| letter.channel == name && letter.message.id == id;
        self.with(from.topic, |core, _| core.finish_dead_letter(&name, id));
        Ok(letters.into_iter().flatten().find(is_meant))
    }

    /// Takes what a gateway says about its consumer.
    pub(crate) fn set_worker_state(&mut self, to: Subscription, state: WorkerState) {
        let name = names::channel(to.channel);
        self.with(to.topic, |core, _| core.set_worker_state(&name, ConsumerId(to.conn), state));
    }

    /// Takes the new leases of a connection.
    pub(crate) fn take_untold_leases(&self, to: Subscription) -> Vec<JobLease> {
        let name = names::channel(to.channel);
        let topic = self.topic(to.topic);
        topic.map(|it| it.lock().take_untold_leases(&name, ConsumerId(to.conn))).unwrap_or_default()
    }

    /// Notes that a gateway has taken a lease over.
    pub(crate) fn leave_lease_to_gateway(&mut self, to: Subscription, id: u64) {
        let name = names::channel(to.channel);
        self.with(to.topic, |core, _| core.leave_lease_to_gateway(&name, ConsumerId(to.conn), id));
    }

    /// The number of messages that use up the RDY of a connection.
    pub(crate) fn unanswered_by(&self, to: Subscription) -> u64 {
        let name = names::channel(to.channel);
        self.topic(to.topic).map_or(0, |it| it.lock().unanswered_by(&name, ConsumerId(to.conn)))
    }

    /// Takes a RDY.
    pub(crate) fn set_ready(&mut self, to: Subscription, rdy: u64) {
        let name = names::channel(to.channel);
        self.with(to.topic, |core, _| core.set_ready(&name, ConsumerId(to.conn), rdy));
    }

    /// Lets the next message wake a consumer without credit. Returns whether one is waiting.
    pub(crate) fn listen(&mut self, to: Subscription) -> bool {
        let name = names::channel(to.channel);
        self.with(to.topic, |core, _| core.listen(&name, ConsumerId(to.conn))) == Some(true)
    }

    /// Connections woken since the last call, in order.
    pub(crate) fn take_woken(&mut self) -> Vec<u64> {
        std::mem::take(&mut *self.woken.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
