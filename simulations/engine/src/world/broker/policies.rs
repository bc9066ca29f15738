//! Checks what policies have done, after each event that may drop messages.

use grapevine_broker::{Now, Rules};

use super::{Result, unreadable};
use crate::broker::policies::{number, on_disk};
use crate::broker::{Brokers, LocalTopic, names};
use crate::world::World;

impl World<'_> {
    /// Tells the ledger what policies have dropped from a topic.
    pub(super) fn check_dropped(&self, b: &mut Brokers, index: usize, topic: u32) -> Result {
        let now = self.broker_now(index);
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        if b.named.is_some() {
            for (channel, count) in process.count_dropped(topic) {
                b.counters.dropped += count;
                b.observer.dropped(topic, channel, count);
                if let Some(workers) = &mut b.workers {
                    workers.counted_drops(channel, self.now);
                }
            }
            return Ok(());
        }
        let all = process.dropped(topic, now).map_err(|error| unreadable(index, topic, &error))?;
        let primary_chapters = (process.replication.is_some() && !all.is_empty())
            .then(|| process.primary_chapters(topic));
        let local = LocalTopic { node: index, topic };
        for dropped in all {
            b.counters.dropped += dropped.count;
            b.observer.dropped(topic, dropped.channel, dropped.count);
            match (&primary_chapters, dropped.channel) {
                (Some(primary_chapters), Some(channel)) => {
                    b.replica_ledger.dropped(channel, &dropped.left, primary_chapters)
                }
                (Some(primary_chapters), None) => {
                    b.replica_ledger.backlog_dropped(local, &dropped.left, primary_chapters)
                }
                (None, _) => b.ledger.dropped(local, &dropped, &b.rules, now)?,
            }
        }
        Ok(())
    }

    /// Checks the queues of a topic once a second, and stores its dead letters.
    pub(super) fn check_policies(&self, b: &mut Brokers, index: usize, topic: u32) -> Result {
        let has_dead_letters = b.rules.max_attempts.is_some()
            || b.rules.message_ttl.is_some()
            || b.workers.is_some()
            || b.named.as_ref().is_some_and(|named| named.policies().has_dead_letters());
        if b.rules == Rules::default() && !has_dead_letters {
            return Ok(());
        }
        let local = LocalTopic { node: index, topic };
        b.ledger.is_within(local, &b.rules)?;
        let now = self.broker_now(index);
        let rules = b.rules_at(index);
        let host = &mut b.hosts[index];
        let Some(process) = &mut host.process else { return Ok(()) };
        if rules.retention.is_some() {
            let found = on_disk(&host.store, topic);
            let found = found.map_err(|error| unreadable(index, topic, &error))?;
            b.ledger.are_retained(local, &found, &rules, now)?;
        }
        if has_dead_letters {
            let (finished, next) = process
                .finish_dead_letters(topic)
                .map_err(|error| unreadable(index, topic, &error))?;
            b.counters.dead_letters += finished.len() as u64;
            b.ledger.note_dead_letters(local, &finished);
            for letter in &finished {
                b.note_letter(index, letter, self.now)?;
                let channel = names::channel_number(&letter.channel);
                if let Some((number, channel)) = number(&letter.message.body).zip(channel) {
                    self.died_of_itself(b, index, number, channel)?;
                    b.home_ledger.finished(number, channel);
                    b.replica_ledger.finished(index, number, channel);
                    b.observer.finished(number, channel, self.now);
                }
            }
            if b.named.is_none() {
                b.ledger.are_dead(local, &next, &b.rules, now, b.hosts[index].has_jumps)?;
            }
        }
        Ok(())
    }

    /// The last check, at the end of the run, without consumers. `later`: a time at which all
    /// deferrals and timeouts are over.
    pub(super) fn end_policies(&self, b: &mut Brokers, index: usize, later: Now) -> Result {
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        if b.rules == Rules::default() || process.is_exiting {
            return Ok(());
        }
        let topics = process.topics();
        for topic in topics {
            let now = self.broker_now(index);
            let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
            process.drop_excess(topic, now);
            self.check_dropped(b, index, topic)?;
            if let Some(process) = &mut b.hosts[index].process {
                process.expire(later);
            }
            // The first call finds the letters, the second one ends them.
            self.check_policies(b, index, topic)?;
            self.check_policies(b, index, topic)?;
        }
        Ok(())
    }
}
