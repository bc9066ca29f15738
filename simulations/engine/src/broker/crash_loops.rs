//! Counts the crashes of consumers that each message has seen, for the rule J6.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Subscription;
use super::clients::library::ATTEMPTS_MAX;
use super::process::Delivered;
use crate::oracle::Rule;
use crate::outcome::Violation;
use crate::world::nanos;

const OUTLASTS_CRASH_LOOP: Rule = Rule::new("J6", "outlasts-crash-loop");

/// nsqd's default `msg_timeout`. A longer one gives an operator no more time here.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
struct Crashes {
    count: u16,
    /// When the first one happened (ns of the run).
    since: u64,
}

/// The crashes that the running processes have seen, by node, message and channel.
#[derive(Debug, Default)]
pub(crate) struct CrashLoops(BTreeMap<(usize, u64, u32), Crashes>);

impl CrashLoops {
    /// Notes that a consumer has crashed with a message.
    pub(crate) fn crashed(&mut self, from: Subscription, number: u64, now: u64) {
        let first = Crashes { count: 0, since: now };
        self.0.entry((from.node, number, from.channel)).or_insert(first).count += 1;
    }

    /// J6: checks a delivery in a channel whose policy says nothing about failures.
    pub(crate) fn check(
        &self,
        to: Subscription,
        message: Delivered,
        msg_timeout: Duration,
        now: u64,
    ) -> Result<(), Violation> {
        let Delivered { number, attempts, .. } = message;
        let Some(crashes) = self.0.get(&(to.node, number, to.channel)) else { return Ok(()) };
        let is_given_up = attempts > ATTEMPTS_MAX && crashes.count >= ATTEMPTS_MAX;
        // That is the time which nsqd gives an operator until libraries give up.
        let time_to_repair = msg_timeout.min(TIMEOUT_MAX) * ATTEMPTS_MAX.into();
        if !is_given_up || now >= crashes.since + nanos(time_to_repair) {
            return Ok(());
        }
        let after = Duration::from_nanos(now - crashes.since);
        let Subscription { topic, channel, .. } = to;
        let what = format!(
            "topic=m{topic:03} channel=c{channel} message={number} attempts={attempts} \
             after={after:.1?}"
        );
        Err(OUTLASTS_CRASH_LOOP.broken(to.node, what))
    }

    pub(crate) fn process_ended(&mut self, node: usize) {
        self.0.retain(|(of, ..), _| *of != node);
    }

    /// Notes that an operator may end the waits of messages.
    pub(crate) fn retried(&mut self) {
        self.0.clear();
    }
}
