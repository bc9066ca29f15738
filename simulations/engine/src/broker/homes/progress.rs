//! The rule H8: topics go on at the healthy nodes while one node is sick.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Result;
use crate::oracle::Rule;
use crate::plan::{BrokerPlan, DiskTrouble, Fault, Partition, Plan, TimedFault};
use crate::world::nanos;

const GOES_ON: Rule = Rule::new("H8", "goes-on");

/// What a failover adds to `takeover_after`, if a disk hangs.
const FAILOVER_MAX: Duration = Duration::from_secs(5);

/// What other faults add to twice that time. A stream stalls for 10 s before it ends.
const PAUSE_EXTRA_MAX: Duration = Duration::from_secs(12);

/// The topic of [`DiskTrouble::TopicHangs`].
pub(crate) const HANGING_TOPIC: u32 = 0;

/// How long a publisher of another topic may wait meanwhile. That is less than the replication
/// timeout, after which it would go on with fewer replicas.
const OTHER_TOPIC_WAIT_MAX: Duration = Duration::from_millis(900);

/// When each topic has last made progress, in ns of the run.
#[derive(Debug)]
pub(crate) struct Progress {
    sick_node: usize,
    /// When the first fault begins. A topic that was idle before then has not paused.
    sick_from: u64,
    wait_max: u64,
    pause_max: u64,
    /// From when on one topic hangs at times, if that is all and the node never steps down.
    one_topic_hangs_from: Option<u64>,
    acknowledged_at: BTreeMap<u32, u64>,
    delivered_at: BTreeMap<u32, u64>,
}

/// The one node that a fault concerns.
fn node_of(fault: &Fault) -> Option<usize> {
    match fault {
        Fault::Partition(Partition::Split(groups)) => match groups.as_slice() {
            [group] if group.len() == 1 => Some(group[0]),
            _ => None,
        },
        Fault::Disk {
            node,
            trouble: DiskTrouble::Hangs | DiskTrouble::TopicHangs | DiskTrouble::Full,
        }
        | Fault::Firewall { node }
        | Fault::Crash { node, .. } => Some(*node),
        _ => None,
    }
}

impl Progress {
    /// `None` unless one node of a run is sick, and the others have all that they need to go on.
    pub(crate) fn of(plan: &Plan, broker: &BrokerPlan) -> Option<Self> {
        let faults = || plan.faults.iter().map(|timed| &timed.fault);
        let sick_node = node_of(faults().next()?)?;
        let is_busy = broker.publish >= 5.0 && broker.consumers > 0 && broker.requeue <= 0.1;
        let applies = broker.homes.is_some()
            && is_busy
            && !broker.has_requests()
            && plan.nodes > broker.min_replicas.max(2)
            && faults().all(|fault| node_of(fault) == Some(sick_node));
        let hangs = |fault: &Fault| {
            matches!(
                fault,
                Fault::Disk { trouble: DiskTrouble::Hangs | DiskTrouble::TopicHangs, .. }
            )
        };
        let pause_max = nanos(broker.takeover_after * 2 + PAUSE_EXTRA_MAX);
        let wait_max = if faults().all(hangs) {
            nanos(broker.takeover_after + FAILOVER_MAX)
        } else {
            pause_max
        };
        let is_short_hang = |timed: &TimedFault| {
            matches!(timed.fault, Fault::Disk { trouble: DiskTrouble::TopicHangs, .. })
                && timed.lasts.is_some_and(|lasts| lasts < broker.takeover_after)
        };
        let sick_from = plan.faults.iter().map(|timed| nanos(timed.at)).min()?;
        applies.then_some(Self {
            sick_node,
            sick_from,
            wait_max,
            pause_max,
            one_topic_hangs_from: plan.faults.iter().all(is_short_hang).then_some(sick_from),
            acknowledged_at: BTreeMap::new(),
            delivered_at: BTreeMap::new(),
        })
    }

    /// Checks and notes the answer to a publish at `node`, which was sent at `sent_at`.
    pub(crate) fn answered(
        &mut self,
        node: usize,
        topic: u32,
        is_ok: bool,
        sent_at: u64,
        now: u64,
    ) -> Result {
        if is_ok {
            self.acknowledged_at.insert(topic, now);
        }
        let is_unconcerned =
            topic != HANGING_TOPIC && self.one_topic_hangs_from.is_some_and(|from| sent_at >= from);
        let is_in_time = if is_unconcerned {
            now - sent_at <= nanos(OTHER_TOPIC_WAIT_MAX)
        } else {
            node == self.sick_node || now - sent_at <= self.wait_max
        };
        if is_in_time {
            return Ok(());
        }
        Err(GOES_ON.broken(node, format!("topic={topic} waited={}ms", (now - sent_at) / 1_000_000)))
    }

    pub(crate) fn delivered(&mut self, topic: u32, now: u64) {
        self.delivered_at.insert(topic, now);
    }

    /// Checks a topic to which publishers still send.
    pub(crate) fn check(&self, topic: u32, now: u64) -> Result {
        // A publisher that gets an error and tries again is still waiting.
        let stores = ("stores", &self.acknowledged_at, self.wait_max);
        for (what, times, max) in [stores, ("delivers", &self.delivered_at, self.pause_max)] {
            let last = times.get(&topic).copied().unwrap_or(0);
            if now.saturating_sub(last.max(self.sick_from)) > max {
                let what = format!("topic={topic} {what}-nothing-since={}ms", last / 1_000_000);
                return Err(GOES_ON.broken(self.sick_node, what));
            }
        }
        Ok(())
    }
}
