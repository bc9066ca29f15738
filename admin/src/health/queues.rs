//! What is wrong with queues.
//!
//! Each node's part of a queue is judged alone, since a sum would hide a node without consumers.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::is_ephemeral;

use super::consumers::Consumers;
use super::{Kind, Queue, SurveyedNode, Trouble};
use crate::words::{Clock, count, counted, counted_are, lasted, listed, rate};

/// Seconds that messages must wait before that is a trouble. A consumer finds a new node earlier
/// only by chance, but an operator who looks wants to know.
pub(super) const LAG_MIN: u64 = 3;

/// Seconds without a finished message after which consumers are stuck: the usual message timeout.
const STANDSTILL_MIN: u64 = 60;

/// Seconds that messages may wait for a worker that polls over HTTP.
const POLL_INTERVAL_MAX: u64 = 60;

/// Fewer waiting messages are no backlog.
const BACKLOG_MIN: u64 = 10;

/// The share of the inflow by which a backlog must grow. Less is noise.
const GROWTH_SHARE_MIN: f64 = 0.05;

/// A backlog that shrinks is a trouble if its end is more seconds away.
const TIME_TO_EMPTY_MAX: u64 = 600;

/// A throttled backlog that keeps growing is a trouble if it has more seconds of work.
const THROTTLED_TIME_MAX: u64 = 3_600;

/// So many dead letters without a FIN between them mean that consumers fail, and not a message.
const DEAD_IN_A_ROW_MIN: u64 = 5;

/// Most nodes that a sentence names.
pub(super) const NODES_MAX: usize = 3;

/// Most blocked keys of a channel that are named.
const BLOCKING_MAX: usize = 10;

impl Queue {
    /// What is wrong with one node's part of a queue, the worst first.
    pub fn troubles(&self) -> impl Iterator<Item = Kind> + use<> {
        // Ephemeral queues drop by design, and no publisher waits for them.
        let is_durable = !is_ephemeral(&self.topic) && !is_ephemeral(&self.channel);
        let dead_letters = match (self.dead_are_old, self.dead_are_few_rejections) {
            (true, _) => Kind::OldDeadLetters,
            (false, true) => Kind::Rejections,
            (false, false) => Kind::DeadLetters,
        };
        let kinds = [
            self.full.then_some(Kind::Full),
            (self.overflow > 0.0 && is_durable).then_some(Kind::Overflow),
            (self.expired > 0.0 && is_durable).then_some(Kind::Expiring),
            (self.failed_attempts > 0 && is_durable && !self.paused).then_some(Kind::AttemptsFail),
            (self.dead_in_a_row >= DEAD_IN_A_ROW_MIN).then_some(Kind::AllFailing),
            (!self.blocking.is_empty()).then_some(Kind::Blocked),
            self.failing.as_ref().filter(|_| self.blocking.is_empty()).map(|_| Kind::Failing),
            self.why_late().filter(|_| is_durable),
            (self.dead > 0).then_some(dead_letters),
        ];
        kinds.into_iter().flatten()
    }

    /// Whether a consumer gets its messages, directly or through a leg.
    pub const fn has_consumers(&self) -> bool {
        self.consumers + self.legs > 0
    }

    /// Notes that its consumers have left at a restart, and may need a poll to come back.
    pub const fn excuse_restart(&mut self) {
        self.awaits_poll = self.lag >= LAG_MIN && !self.channel.is_empty();
        self.lag = 0;
    }

    fn why_late(&self) -> Option<Kind> {
        let is_far = self.time_to_empty().is_some_and(|time| time > TIME_TO_EMPTY_MAX);
        let is_stuck = self.standstill >= STANDSTILL_MIN && !self.working;
        Some(match () {
            () if self.waiting == 0 => return None,
            () if self.paused => Kind::Paused,
            () if self.awaits_poll => Kind::AwaitsPoll,
            () if self.lag < LAG_MIN => return None,
            () if self.channel.is_empty() => Kind::NoChannel,
            () if !self.has_consumers() => Kind::NoConsumer,
            () if !self.blocking.is_empty() || self.failed_attempts > 0 => return None,
            // Jobs that hang may have taken all places of `max_in_flight`.
            () if self.throttled && !(is_stuck && self.in_flight > 0) => {
                let is_too_low = self.keeps_growing && self.throttled_for > THROTTLED_TIME_MAX;
                if is_too_low { Kind::LimitTooLow } else { Kind::Throttled }
            }
            () if self.polled && self.lag < POLL_INTERVAL_MAX => return None,
            () if self.suspects > 0 && self.standstill < STANDSTILL_MIN => Kind::Isolating,
            () if self.in_flight == 0 && self.standstill >= LAG_MIN => Kind::NotAsking,
            () if is_stuck => Kind::Stuck,
            () if self.waiting >= BACKLOG_MIN && (self.grows() || is_far) => {
                if self.busy_key.is_some() { Kind::BusyKey } else { Kind::Slow }
            }
            () => return None,
        })
    }

    fn grows(&self) -> bool {
        self.growth > self.rate_in * GROWTH_SHARE_MIN
    }

    /// Seconds until nothing waits, at the present rates; `None` if the queue does not shrink.
    pub fn time_to_empty(&self) -> Option<u64> {
        match self.waiting {
            0 => Some(0),
            waiting => (self.growth < 0.0).then(|| (waiting as f64 / -self.growth) as u64),
        }
    }

    /// Adds the part of another node.
    pub(super) fn add(&mut self, other: &Self) {
        self.waiting += other.waiting;
        self.in_flight += other.in_flight;
        self.deferred += other.deferred;
        self.consumers += other.consumers;
        self.legs += other.legs;
        self.oldest = self.oldest.max(other.oldest);
        self.standstill = self.standstill.max(other.standstill);
        self.rate_in += other.rate_in;
        self.rate_out += other.rate_out;
        self.growth += other.growth;
        self.overflow += other.overflow;
        self.expired += other.expired;
        self.paused |= other.paused;
        self.throttled |= other.throttled;
        self.throttled_for = self.throttled_for.max(other.throttled_for);
        self.suspects += other.suspects;
        self.failing = self.failing.take().max(other.failing.clone());
        self.oldest_due = self.oldest_due.max(other.oldest_due);
        self.keeps_growing |= other.keeps_growing;
        self.failed_attempts += other.failed_attempts;
        self.good_attempts += other.good_attempts;
        self.busy_key = self.busy_key.take().or_else(|| other.busy_key.clone());
        self.dead += other.dead;
        self.dead_in_a_row += other.dead_in_a_row;
        self.blocks_all |= other.blocks_all;
        self.http_publishers.extend_from_slice(&other.http_publishers);
        self.blocking.extend_from_slice(&other.blocking);
        self.blocking.sort_by_key(|it| std::cmp::Reverse(it.behind));
        self.blocking.truncate(BLOCKING_MAX);
    }

    /// `topic/channel`, or the topic alone.
    pub fn name(&self) -> String {
        match self.channel.as_str() {
            "" => self.topic.clone(),
            channel => format!("{}/{channel}", self.topic),
        }
    }
}

/// One trouble for each queue and kind, over the nodes that have it.
pub(super) fn judge(heard: &[SurveyedNode], clock: &Clock) -> Vec<Trouble> {
    let mut found: BTreeMap<_, (Queue, Vec<String>)> = BTreeMap::new();
    let reports = heard.iter().filter_map(SurveyedNode::report);
    let long_jobs = BTreeSet::from_iter(reports.flat_map(|it| &it.long_jobs));
    let consumers = Consumers::of(heard);
    for node in heard {
        for queue in node.report().into_iter().flat_map(|report| &report.queues) {
            let in_cluster = |kind| match kind {
                // A consumer that is busy at another node may have no credit left for this one.
                Kind::NotAsking if long_jobs.contains(&queue.name()) => None,
                // A stock nsqd does not say how long its messages have waited, so it stays at this.
                Kind::NoConsumer if consumers.are_about_to_find(queue) => Some(Kind::AwaitsPoll),
                _ => Some(kind),
            };
            for kind in queue.troubles().filter_map(in_cluster) {
                let (sum, nodes) = found.entry((&queue.topic, &queue.channel, kind)).or_default();
                sum.add(queue);
                nodes.push(node.row.address.clone());
            }
        }
    }
    // A channel has one line about its dead letters, although only some nodes get new ones.
    for (topic, channel, kind) in Vec::from_iter(found.keys().copied()) {
        let milder: &[Kind] = match kind {
            Kind::DeadLetters => &[Kind::Rejections, Kind::OldDeadLetters],
            Kind::Rejections => &[Kind::OldDeadLetters],
            _ => &[],
        };
        for &other in milder {
            if let Some((more, more_nodes)) = found.remove(&(topic, channel, other))
                && let Some((sum, nodes)) = found.get_mut(&(topic, channel, kind))
            {
                sum.add(&more);
                nodes.extend(more_nodes);
            }
        }
    }
    let troubles = found.into_iter().map(|((topic, channel, kind), (sum, mut nodes))| {
        let sum = Queue { topic: topic.clone(), channel: channel.clone(), ..sum };
        nodes.sort_unstable();
        let mut text = format!("{}: {}", sum.name(), sentences(kind, &sum, &nodes, clock));
        if matches!(kind, Kind::NoConsumer | Kind::AwaitsPoll) {
            text += &consumers.elsewhere(&sum.name()).unwrap_or_default();
        }
        let messages = sum.waiting + sum.dead;
        let blocking = sum.blocking.first().map(|it| &it.id);
        let message_id = blocking.or(sum.failing.as_ref().map(|it| &it.id));
        let message_id = message_id.cloned().unwrap_or_default();
        let is_deserted = matches!(kind, Kind::NoConsumer | Kind::NoChannel);
        let may_be_consumed = is_deserted && consumers.may_read(&sum);
        let advice = match may_be_consumed {
            true => consumers.advice(&sum),
            false => advice(kind, &sum, &message_id),
        };
        let Queue { topic, channel, .. } = sum;
        let trouble = Trouble::of_nodes(kind, nodes, text);
        Trouble { topic, channel, messages, advice, message_id, may_be_consumed, ..trouble }
    });
    troubles.collect()
}

/// The advice for a trouble, with commands that can be run as they stand.
fn advice(kind: Kind, sum: &Queue, message_id: &str) -> String {
    let mut name = sum.name();
    // A command would take such a name for a flag.
    if name.starts_with('-') {
        name.insert_str(0, "-- ");
    }
    // The name comes last, since it may have the other word in it.
    kind.advice().replace("ID", message_id).replace("QUEUE", &name)
}

/// The sentences about a channel that waits for `max_rate` or `max_in_flight`.
fn throttled(sum: &Queue, waiting: &str) -> String {
    let cause = format!("{waiting}, because a policy limits the rate of deliveries.");
    if sum.throttled_for == 0 {
        return cause;
    }
    let time = lasted(sum.throttled_for);
    let outlook =
        if sum.grows() || sum.keeps_growing { ", and their number is growing" } else { "" };
    format!("{cause} They need {time} at that rate{outlook}.")
}

fn blocked(sum: &Queue, on: &str) -> String {
    let first = sum.blocking.first().cloned().unwrap_or_default();
    let others = if sum.blocks_all { " Other keys are blocked too." } else { "" };
    format!(
        "Message {} is blocking {} with {} on {on}, after {}.{others}",
        first.id,
        counted(first.behind, "later message"),
        first.key_in_words(),
        counted(first.attempts, "attempt"),
    )
}

fn busy_key(sum: &Queue, waiting: &str) -> String {
    let busy = sum.busy_key.clone().unwrap_or_default();
    let key = if busy.key.is_empty() { "the same key".to_owned() } else { busy.key_in_words() };
    format!("{waiting}. At least {} of them have {key}, and run one at a time.", count(busy.behind))
}

fn slow(sum: &Queue, waiting: &str) -> String {
    let finished = format!("Consumers finish {}", per_second(sum.rate_out));
    match sum.time_to_empty() {
        Some(time) => format!("{waiting}. {finished}, and need {} to catch up.", lasted(time)),
        None => {
            format!("{waiting}, and their number grows by {}. {finished}.", per_second(sum.growth))
        }
    }
}

fn per_second(messages: f64) -> String {
    match rate(messages).as_str() {
        "1" => "1 message per second".to_owned(),
        rate => format!("{rate} messages per second"),
    }
}

fn sentences(kind: Kind, sum: &Queue, nodes: &[String], clock: &Clock) -> String {
    let on = listed(nodes, NODES_MAX);
    let waiting = format!("{} waiting on {on}", counted_are(sum.waiting, "message"));
    match kind {
        Kind::Full => {
            format!("Publishes are refused, because the queue is at its limit. {waiting}.")
        }
        Kind::Overflow => format!(
            "The queue is at its limit on {on}, so its policy drops {}.",
            per_second(sum.overflow)
        ),
        Kind::Expiring => format!(
            "Messages expire on {on} before they are consumed. The policy's message_ttl drops {}, \
             and consumers finish {}.",
            per_second(sum.expired),
            per_second(sum.rate_out)
        ),
        Kind::AllFailing => format!(
            "The last {} messages on {on} have all become dead letters.",
            count(sum.dead_in_a_row)
        ),
        Kind::Failing => {
            let super::Failing { attempts, id } = sum.failing.clone().unwrap_or_default();
            let attempts = counted(attempts, "attempt");
            format!("Message {id} keeps failing on {on}, with {attempts} so far.")
        }
        Kind::Blocked => blocked(sum, &on),
        Kind::NoConsumer => format!("{waiting}, where no consumer is connected."),
        Kind::AwaitsPoll => format!("{waiting}, which no consumer has found yet."),
        Kind::NoChannel => format!("{waiting}, where the topic has no channel yet."),
        Kind::NotAsking => format!("{waiting}, where no consumer is ready for messages (RDY 0)."),
        Kind::Stuck => {
            format!("{waiting}. Consumers have finished none for {}.", lasted(sum.standstill))
        }
        Kind::Slow => slow(sum, &waiting),
        Kind::Isolating => format!(
            "Consumers have lost their connections. So {} delivered one at a time on {on}, in \
             case one of them crashes its worker.",
            counted_are(sum.suspects, "message")
        ),
        Kind::AttemptsFail => format!(
            "Nearly all attempts fail on {on}: {} of the last {}.",
            count(sum.failed_attempts),
            count(sum.failed_attempts + sum.good_attempts)
        ),
        Kind::BusyKey => busy_key(sum, &waiting),
        Kind::Throttled | Kind::LimitTooLow => throttled(sum, &waiting),
        Kind::DeadLetters | Kind::Rejections | Kind::OldDeadLetters => format!(
            "The channel has {}. The oldest is from {}.",
            counted(sum.dead, "dead letter"),
            clock.ago(sum.oldest)
        ),
        _ if sum.channel.is_empty() => format!("The topic is {}. {waiting}.", kind.tag()),
        _ => format!("The channel is {}. {waiting}.", kind.tag()),
    }
}
