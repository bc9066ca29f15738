//! What a change of the policies does to queues.
//!
//! Texts cannot tell that: a policy counts only where no earlier one has the setting, and settings
//! of several policies work together. So this compares the settings that each queue ends up with.

use std::collections::BTreeSet;

use crate::policy::{Overflow, Policies, Policy, Rules, Scope};
use crate::{Fields, Pattern, Rate};

/// The maximum number of patterns with a `*` whose overlaps are examined, since there is one for
/// each pair.
const OVERLAPPING_MAX: usize = 32;

/// The maximum number of queues that stand for patterns. Each is compared with all policies.
const EXAMPLES_MAX: usize = 10_000;

/// A topic or one of its channels. Names with a `*` stand for all that no more specific pattern
/// matches.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct QueueName {
    topic: String,
    channel: Option<String>,
}

impl QueueName {
    /// A topic, or with `channel` one of its channels.
    pub fn new(topic: &str, channel: Option<&str>) -> Self {
        Self { topic: topic.to_owned(), channel: channel.map(str::to_owned) }
    }

    /// The topic's name.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The channel's name; `None` for a topic.
    pub fn channel(&self) -> Option<&str> {
        self.channel.as_deref()
    }
}

/// A setting by which new policies drop messages that the old ones keep.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum DropCause {
    /// `message_ttl` is new or shorter.
    MessageTtl,
    /// `drop_oldest` has a new or lower limit, or a limit has got `drop_oldest`.
    DropOldest,
    /// `retention` is gone or shorter. That drops finished messages only.
    Retention,
}

/// The settings of one queue before and after a change. Each is written as one policy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct QueueChange {
    old: Policy,
    new: Policy,
    /// Whether the queue's topic had a home before the change.
    had_home: bool,
}

impl QueueChange {
    /// Compares the settings of a queue. `None`: they stay the same.
    pub fn of(queue: &QueueName, old: &Policies, new: &Policies) -> Option<Self> {
        let had_home = old.needs_home(queue.topic());
        let change = Self { old: in_force(old, queue), new: in_force(new, queue), had_home };
        (change.old != change.new).then_some(change)
    }

    /// The settings before the change.
    pub const fn before(&self) -> &Policy {
        &self.old
    }

    /// The settings after the change.
    pub const fn after(&self) -> &Policy {
        &self.new
    }

    /// Why the queue may drop messages that it would have kept.
    pub fn drop_causes(&self) -> Vec<DropCause> {
        let old = &self.old.rules;
        let new = &self.new.rules;
        let mut causes = Vec::new();
        if is_tighter(old.message_ttl, new.message_ttl) {
            causes.push(DropCause::MessageTtl);
        }
        if drops_more(old, new) {
            causes.push(DropCause::DropOldest);
        }
        if new.retention < old.retention {
            causes.push(DropCause::Retention);
        }
        causes
    }

    /// Whether a setting of the queue is gone, or protects less than before.
    pub fn weakens(&self) -> bool {
        fn is_replaced<T: PartialEq>(old: &Option<T>, new: &Option<T>) -> bool {
            old.is_some() && old != new
        }
        let old = &self.old.rules;
        let new = &self.new.rules;
        // `None` is less than any value.
        new.max_messages < old.max_messages
            || new.max_bytes < old.max_bytes
            || new.message_ttl < old.message_ttl
            || new.retention < old.retention
            || new.max_attempts < old.max_attempts
            || new.max_rate.map(Rate::interval) < old.max_rate.map(Rate::interval)
            || is_tighter(new.max_in_flight, old.max_in_flight)
            || old
                .backoff
                .is_some_and(|old| new.backoff.is_none_or(|it| it.is_ever_shorter_than(&old)))
            || new.replicas < old.replicas
            || new.in_order < old.in_order
            || new.once < old.once
            || self.had_home && new.scope == Some(Scope::Node)
            || old.scope == Some(Scope::Node) && new.scope != old.scope
            || is_replaced(&old.overflow, &new.overflow)
            || is_replaced(&self.old.fields.key, &self.new.fields.key)
            || is_replaced(&self.old.fields.id, &self.new.fields.id)
    }
}

/// Whether `drop_oldest` has a new or lower limit.
pub(crate) fn drops_more(old: &Rules, new: &Rules) -> bool {
    let dropping = |rules: &Rules| match rules.overflow {
        Some(Overflow::DropOldest) => *rules,
        Some(Overflow::Reject) | None => Rules::default(),
    };
    is_tighter(dropping(old).max_messages, dropping(new).max_messages)
        || is_tighter(dropping(old).max_bytes, dropping(new).max_bytes)
}

/// Whether a limit is new or lower.
fn is_tighter<T: Ord>(old: Option<T>, new: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

/// All settings that count for a queue.
fn in_force(policies: &Policies, queue: &QueueName) -> Policy {
    let mut rules = policies.rules_by_name(queue.topic(), queue.channel());
    let mut fields = Fields::default();
    if queue.channel.is_some() {
        rules = Rules { retention: None, replicas: None, once: None, scope: None, ..rules };
    } else {
        rules.replicas = policies.replicas(queue.topic());
        fields = policies.fields(queue.topic());
    }
    Policy { topic: Pattern::any(), channel: None, rules, fields }
}

/// Queues that stand for those which do not exist yet, or whose node does not answer: one for each
/// pattern of `old` and `new`, and one for each overlap of two.
pub fn example_queues(old: &Policies, new: &Policies) -> Vec<QueueName> {
    let all = || old.iter().chain(new.iter());
    let topics = examples(all().map(|policy| &policy.topic));
    let mut queues = Vec::from_iter(topics.iter().map(|topic| QueueName::new(topic, None)));
    // The queues that policies name come first, so that the limit cuts off only combinations.
    for policy in all().filter(|policy| policy.channel.is_some()) {
        let channel = policy.channel.as_ref().map(Pattern::as_str);
        queues.push(QueueName::new(policy.topic.as_str(), channel));
    }
    for topic in &topics {
        if queues.len() >= EXAMPLES_MAX {
            break;
        }
        let matching = all().filter(|policy| policy.topic.fits(topic));
        for channel in examples(matching.filter_map(|policy| policy.channel.as_ref())) {
            queues.push(QueueName::new(topic, Some(&channel)));
        }
    }
    queues.sort_unstable();
    queues.dedup();
    queues
}

impl Policies {
    /// A sentence about the channels whose `message_ttl` ends a job before its backoffs are over.
    pub fn short_ttl_warning(&self) -> Option<String> {
        self.iter().find(|policy| policy.rules.message_ttl.is_some())?;
        let is_short = |queue: &QueueName| {
            let rules = self.rules_by_name(queue.topic(), queue.channel());
            let Some((ttl, backoff)) = rules.message_ttl.zip(rules.backoff) else { return false };
            let failures =
                rules.max_attempts.map_or(backoff.delays().count() as u16, |max| max - 1);
            ttl < (1..=failures).map(|failure| backoff.least_delay(failure)).sum()
        };
        let queues = example_queues(self, &Self::default());
        let first = queues.into_iter().find(|queue| queue.channel.is_some() && is_short(queue))?;
        Some(format!(
            "The message_ttl of {}/{} is shorter than its backoffs together, so a failing job \
             becomes a dead letter before its last attempt.",
            first.topic(),
            first.channel()?
        ))
    }
}

/// The text of each pattern, and a name for each overlap of two. Only a `*` matches a `*`, so each
/// is the least specific name of its kind.
fn examples<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> BTreeSet<String> {
    let texts = BTreeSet::from_iter(patterns.map(Pattern::as_str));
    let with_star = texts.iter().filter(|text| text.contains('*'));
    let with_star = Vec::from_iter(with_star.take(OVERLAPPING_MAX));
    let mut names = BTreeSet::from_iter(texts.iter().map(|text| (*text).to_owned()));
    for (index, first) in with_star.iter().enumerate() {
        names.extend(with_star[..index].iter().filter_map(|second| overlap(first, second)));
    }
    names
}

/// A name that two patterns with a `*` both match, unless one of them covers the other.
fn overlap(first: &str, second: &str) -> Option<String> {
    if Pattern::new(first)?.fits(second) || Pattern::new(second)?.fits(first) {
        return None;
    }
    let mut first = Vec::from_iter(first.split('*'));
    let mut second = Vec::from_iter(second.split('*'));
    let mut starts = [first.remove(0), second.remove(0)];
    let mut ends = [first.pop()?, second.pop()?];
    starts.sort_by_key(|start| start.len());
    ends.sort_by_key(|end| end.len());
    let is_possible = starts[1].starts_with(starts[0]) && ends[1].ends_with(ends[0]);
    is_possible.then(|| [vec![starts[1]], first, second, vec![ends[1]]].concat().join("*"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn policy(names: &str, rules: Rules) -> Policy {
        let mut patterns = names.split('/').map(|text| Pattern::new(text).expect("valid"));
        let topic = patterns.next().expect("a topic");
        Policy { topic, channel: patterns.next(), rules, fields: Fields::default() }
    }

    fn ttl(names: &str, seconds: u64) -> Policy {
        policy(names, Rules { message_ttl: Some(Duration::from_secs(seconds)), ..Rules::default() })
    }

    fn limit(names: &str, messages: u64) -> Policy {
        policy(names, Rules { max_messages: Some(messages), ..Rules::default() })
    }

    fn overflow(names: &str, overflow: Overflow) -> Policy {
        policy(names, Rules { overflow: Some(overflow), ..Rules::default() })
    }

    fn retention(names: &str, seconds: u64) -> Policy {
        policy(names, Rules { retention: Some(Duration::from_secs(seconds)), ..Rules::default() })
    }

    fn causes(old: &[&Policy], new: &[&Policy]) -> Vec<DropCause> {
        let old = Policies::new(old.iter().copied().cloned().collect());
        let new = Policies::new(new.iter().copied().cloned().collect());
        let queues = example_queues(&old, &new);
        let changes = queues.iter().filter_map(|queue| QueueChange::of(queue, &old, &new));
        Vec::from_iter(BTreeSet::from_iter(changes.flat_map(|change| change.drop_causes())))
    }

    #[test]
    fn the_order_of_policies_counts_where_they_overlap() {
        for (long, short, overlaps) in [
            ("orders", "*", true),
            ("eu.*", "*.logs", true),
            ("orders/audit", "*", true),
            ("orders/*", "*/audit", true),
            ("orders", "mail", false),
            ("eu.*", "us.*", false),
            ("orders.billing.dead", "*", false),
        ] {
            let long = ttl(long, 100);
            let short = ttl(short, 1);
            let found = causes(&[&long, &short], &[&short, &long]);
            assert_eq!(found == [DropCause::MessageTtl], overlaps, "{long:?} {short:?}");
            assert_eq!(causes(&[&short, &long], &[&long, &short]), []);
        }
    }

    #[test]
    fn settings_of_several_policies_drop_together() {
        let general = overflow("*", Overflow::DropOldest);
        let exception = overflow("orders", Overflow::Reject);
        let five = limit("orders", 5);
        let nine = limit("orders", 9);
        let drops = [DropCause::DropOldest];
        assert_eq!(causes(&[&general], &[&general, &five]), drops);
        assert_eq!(causes(&[&five], &[&general, &five]), drops);
        assert_eq!(causes(&[&general, &nine], &[&general, &five]), drops);
        assert_eq!(causes(&[&exception, &general, &five], &[&general, &five]), drops);
        assert_eq!(causes(&[&general, &five], &[&general, &nine]), []);
        assert_eq!(causes(&[&exception, &general], &[&exception, &general, &five]), []);
    }

    #[test]
    fn a_shorter_retention_drops_and_a_longer_one_does_not() {
        let general = retention("*", 100);
        assert_eq!(causes(&[&general], &[&retention("t", 1), &general]), [DropCause::Retention]);
        assert_eq!(causes(&[&general], &[]), [DropCause::Retention]);
        assert_eq!(causes(&[&general], &[&retention("t", 999), &general]), []);
    }

    #[test]
    fn a_scope_weakens_a_topic_that_loses_its_home_or_its_independence() {
        let once = Rules { once: Some(Duration::from_secs(60)), ..Rules::default() };
        let local = Rules { scope: Some(Scope::Node), ..once };
        let shared = Rules { scope: Some(Scope::Cluster), ..once };
        let weakens = |old, new| {
            let [old, new] = [old, new].map(|rules| Policies::new(vec![policy("t", rules)]));
            QueueChange::of(&QueueName::new("t", None), &old, &new).unwrap().weakens()
        };
        assert!(weakens(once, local) && weakens(local, once) && weakens(local, shared));
        assert!(!weakens(Rules::default(), local));
        assert!(!weakens(once, shared) && !weakens(shared, once));
    }

    proptest! {
        #[test]
        fn two_patterns_that_share_a_name_share_an_example(
            first in "[ab*]{1,4}",
            second in "[ab*]{1,4}",
            name in "[ab]{1,5}",
        ) {
            let patterns = [first, second].map(|text| Pattern::new(&text).unwrap());
            let fits_both = |name: &str| patterns.iter().all(|pattern| pattern.fits(name));
            let has_example = examples(patterns.iter()).iter().any(|name| fits_both(name));
            prop_assert!(has_example || !fits_both(&name));
        }
    }
}
