//! Operators who look at a topic with `nsq_tail`, and the rule M8.

use std::time::Duration;

use super::event::ServiceEvent;
use super::{BrokerEvent, Result, unreadable};
use crate::broker::process::Process;
use crate::broker::requests::QUIET_TOPIC;
use crate::broker::{Brokers, LocalTopic, TAIL};
use crate::oracle::violation;
use crate::world::{World, pause};

/// Average time between two looks, in seconds.
const PERIOD_SECONDS: f64 = 3.0;

/// Longest time for which the tool runs.
const LASTS_MAX: Duration = Duration::from_secs(2);

impl World<'_> {
    /// Starts the tool at one node of a topic.
    pub(super) fn begin_tail(&mut self, b: &mut Brokers, number: u32) -> Result {
        if self.is_healed {
            return Ok(());
        }
        let draw = b.rng.draw(&[TAIL, u64::from(number)]);
        let next = BrokerEvent::Service(ServiceEvent::BeginTail { number: number + 1 });
        self.broker_after(pause(draw.exponential(0, PERIOD_SECONDS)), next);
        let node = draw.pick(1, self.nodes.len());
        let topic = draw.pick(2, b.topics as usize) as u32;
        // R15 expects that this topic has no clients. A consumer keeps it through a late deletion.
        let must_stay_quiet = topic == QUIET_TOPIC && b.plan.cluster_requests > 0.0;
        if must_stay_quiet || !self.takes_requests(b, node) {
            return Ok(());
        }

        let now = self.broker_now(node);
        let mut begun = None;
        self.look(b, LocalTopic { node, topic }, |process| {
            begun = process.begin_tail(topic, now);
            begun.map_or(Ok(()), |conn| process.read_tail(topic, conn, now))
        })?;
        if let Some(conn) = begun {
            self.record_broker(node, "tail", topic.into());
            let end = BrokerEvent::Service(ServiceEvent::EndTail { topic, conn: conn as u32 });
            self.broker_later(LASTS_MAX.mul_f64(draw.unit(3)), node, end);
        }
        Ok(())
    }

    pub(super) fn end_tail(&mut self, b: &mut Brokers, at: LocalTopic, conn: u64) -> Result {
        let now = self.broker_now(at.node);
        self.look(b, at, |process| {
            process.read_tail(at.topic, conn, now)?;
            process.end_tail(at.topic, conn, now);
            Ok(())
        })
    }

    /// M8: what the tool does leaves the backlog of its topic as it was.
    fn look(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        work: impl FnOnce(&mut Process) -> std::io::Result<()>,
    ) -> Result {
        let Some(process) = &mut b.hosts[at.node].process else { return Ok(()) };
        let now = self.broker_now(at.node);
        // Any read applies the topic's limits, and Q1 checks what these drop.
        let backlog = |process: &Process| {
            let mut core = process.topic(at.topic)?.lock();
            let dropped = core.limit_stats().topic;
            Some(core.stats(now, &|_| false).depth + dropped.overflow + dropped.expired)
        };
        let Some(before) = backlog(process) else { return Ok(()) };
        work(process).map_err(|error| unreadable(at.node, at.topic, &error))?;
        let after = backlog(process).unwrap_or(0);
        if after < before {
            let what = format!("topic=m{:03} backlog={before} left={after}", at.topic);
            return Err(violation("M8", "tail-consumes-nothing", at.node, what));
        }
        self.settle_broker(b, at.node);
        Ok(())
    }
}
