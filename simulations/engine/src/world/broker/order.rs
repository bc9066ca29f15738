//! Publishers that repeat themselves, and the checks of the policy `order`.

use grapevine_broker::Now;

use super::{Messages, Result};
use crate::broker::order::REPEAT_SHARE;
use crate::broker::policies::on_disk;
use crate::broker::{Brokers, LocalTopic, REPEAT, names};
use crate::world::World;

/// The ids for these messages; none without the policy.
pub(super) fn ids(b: &mut Brokers, local: LocalTopic, numbers: &[u64]) -> Vec<u64> {
    let numbers = numbers.iter().filter(|_| b.rules.once.is_some());
    let id = |&number| {
        let draw = b.rng.draw(&[REPEAT, number]);
        b.ledger.id_for(local, number, draw.chance(0, REPEAT_SHARE).then(|| draw.unit(1)))
    };
    numbers.map(id).collect()
}

/// Checks what a broker has made of a batch. Returns the stored messages.
pub(super) fn sort_out(
    b: &mut Brokers,
    local: LocalTopic,
    messages: &Messages,
    now: Now,
) -> Result<Vec<u64>> {
    let Messages { batch, numbers, ids } = messages;
    let mut stored = numbers.to_vec();
    let host = &b.hosts[local.node];
    for (at, (&number, &id)) in numbers.iter().zip(ids).enumerate() {
        if !batch.repeats().contains(&at) {
            b.ledger.stored_once(local, number, id, now, host.has_jumps)?;
            continue;
        }
        // The ledger does not have the messages of this batch yet.
        if !ids[..at].contains(&id) {
            b.ledger.repeated(local, number, id, || {
                on_disk(&host.store, local.topic).unwrap_or_default()
            })?;
        }
        stored.retain(|it| *it != number);
    }
    b.counters.repeats += (numbers.len() - stored.len()) as u64;
    Ok(stored)
}

impl World<'_> {
    /// Q7: checks the channels of a node in which a consumer has credit, and no pull is scheduled.
    pub(super) fn check_free_keys(&self, b: &Brokers, index: usize) -> Result {
        let is_checked = b.rules.in_order.is_some();
        let Some(process) = b.hosts[index].process.as_ref().filter(|_| is_checked) else {
            return Ok(());
        };
        let now = self.broker_now(index);
        for topic in process.topics() {
            if !b.home_ledger.views.must_deliver(LocalTopic { node: index, topic }, self.now) {
                continue;
            }
            for (stats, gauge) in
                process.counts(topic, now).iter().zip(&process.gauges(topic, now)[1..])
            {
                let Some(channel) = names::channel_number(&stats.name) else { continue };
                let local = LocalTopic { node: index, topic };
                if !self.waits_with_credit(b, local, stats)
                    || gauge.reads_no_further
                    || stats.is_paused
                {
                    continue;
                }
                match b.is_replicated() {
                    true => self.has_no_free_key(b, process, local, channel)?,
                    false => b.ledger.has_no_free_key(local, channel)?,
                }
            }
        }
        Ok(())
    }
}
