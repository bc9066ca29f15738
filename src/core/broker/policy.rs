//! Policies: limits, expiry, retention, replication, dead letters and order of topics and channels.
//!
//! A policy has patterns for names, and some settings. A queue takes each setting from the first
//! matching policy that has it. So exceptions come first, and a policy names only the settings that
//! it changes.
//!
//! In `topic/`, `limits.rs`, `retention.rs` and `dead_letters.rs` apply policies. Beside these,
//! `peek.rs` shows messages and `seek.rs` replays them.

use std::time::Duration;

use grapevine_protocol::{ChannelName, TopicName, is_ephemeral};

use crate::{Backoff, DEAD_SUFFIX, Fields, KeyExtractor, Rate};

/// What happens to a publish when the queue is full.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Overflow {
    /// The publisher gets an error, and nothing is stored.
    #[default]
    Reject,
    /// The queue drops its oldest waiting messages.
    DropOldest,
}

/// Where `in_order`, `once`, `max_rate` and `max_in_flight` hold.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Scope {
    /// In the whole cluster: the topic has a home.
    #[default]
    Cluster,
    /// At each node by itself.
    Node,
}

/// The settings of a policy or a queue. `None`: not set.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Rules {
    /// The maximum number of bytes that may wait.
    pub max_bytes: Option<u64>,
    /// The maximum number of messages that may wait.
    pub max_messages: Option<u64>,
    /// What happens when the queue is full.
    pub overflow: Option<Overflow>,
    /// Age at which a message that no consumer has had is dropped.
    pub message_ttl: Option<Duration>,
    /// How long finished messages stay; only for topics.
    pub retention: Option<Duration>,
    /// Deliveries after which a message is a dead letter; only for channels.
    pub max_attempts: Option<u16>,
    /// The least delays after failures; only for channels.
    pub backoff: Option<Backoff>,
    /// The highest rate of deliveries to all consumers together; only for channels.
    pub max_rate: Option<Rate>,
    /// The most messages that all consumers together may have; only for channels.
    pub max_in_flight: Option<u32>,
    /// Number of nodes that have each message; only for topics.
    pub replicas: Option<u8>,
    /// Whether messages of one key come one at a time; only for channels.
    pub in_order: Option<bool>,
    /// Time within which a repeated publish is not stored; only for topics.
    pub once: Option<Duration>,
    /// Whether the settings that need a home get one; only for topics.
    pub scope: Option<Scope>,
}

impl Rules {
    /// Takes settings from `other` that are not set here.
    fn or(self, other: &Self) -> Self {
        Self {
            max_bytes: self.max_bytes.or(other.max_bytes),
            max_messages: self.max_messages.or(other.max_messages),
            overflow: self.overflow.or(other.overflow),
            message_ttl: self.message_ttl.or(other.message_ttl),
            retention: self.retention.or(other.retention),
            max_attempts: self.max_attempts.or(other.max_attempts),
            backoff: self.backoff.or(other.backoff),
            max_rate: self.max_rate.or(other.max_rate),
            max_in_flight: self.max_in_flight.or(other.max_in_flight),
            replicas: self.replicas.or(other.replicas),
            in_order: self.in_order.or(other.in_order),
            once: self.once.or(other.once),
            scope: self.scope.or(other.scope),
        }
    }

    /// Whether a message that fails after so many deliveries is a dead letter.
    pub(crate) fn is_last_attempt(&self, attempts: u16) -> bool {
        self.max_attempts.is_some_and(|max| attempts >= max)
    }

    /// How long a message waits after a failed delivery. A dead letter does not wait.
    pub(crate) fn backoff_after(&self, id: u64, attempts: u16) -> Duration {
        match &self.backoff {
            Some(backoff) if !self.is_last_attempt(attempts) => backoff.delay(id, attempts),
            Some(_) | None => Duration::ZERO,
        }
    }

    /// Whether the messages of a lost worker wait for [`Backoff::after_lost_worker`]. A policy with
    /// `backoff` or `max_attempts` has its own answer to a crash loop.
    pub(crate) fn uses_lost_delays(&self) -> bool {
        mutant!(ReturnsLostMessagesAtOnce, return false);
        self.backoff.is_none() && self.max_attempts.is_none()
    }

    /// Whether these rules limit the deliveries of a channel.
    pub const fn throttles(&self) -> bool {
        self.max_rate.is_some() || self.max_in_flight.is_some()
    }

    /// Whether a queue with these rules must count its messages.
    pub(crate) const fn has_limits(&self) -> bool {
        self.max_bytes.is_some() || self.max_messages.is_some() || self.message_ttl.is_some()
    }

    /// Whether the queue may drop waiting messages.
    pub fn drops(&self) -> bool {
        self.message_ttl.is_some() || self.overflow == Some(Overflow::DropOldest)
    }

    /// Whether the queue refuses publishes when it is full.
    pub(crate) fn rejects(&self) -> bool {
        (self.max_bytes.is_some() || self.max_messages.is_some())
            && self.overflow.unwrap_or_default() == Overflow::Reject
    }
}

/// A policy: patterns for names, and rules for the queues that match.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Policy {
    /// Pattern for topics.
    pub topic: Pattern,
    /// Pattern for channels. `None`: the policy is for the topic and all its channels.
    pub channel: Option<Pattern>,
    /// The settings.
    pub rules: Rules,
    /// The settings that name fields of a message; only for topics.
    pub fields: Fields,
}

/// All policies, in order.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Policies(Vec<Policy>);

impl Policies {
    /// Makes a list in which earlier policies take precedence.
    pub const fn new(policies: Vec<Policy>) -> Self {
        Self(policies)
    }

    /// Whether any channel can have dead letters.
    pub fn has_dead_letters(&self) -> bool {
        let mut rules = self.0.iter().map(|policy| &policy.rules);
        rules.any(|it| {
            it.max_attempts.is_some() || it.in_order.is_some() || it.message_ttl.is_some()
        })
    }

    /// Whether any topic can have chapters, for its replicas or for its retention.
    pub fn has_chapters(&self) -> bool {
        self.0.iter().any(|it| it.rules.replicas > Some(1) || it.rules.retention.is_some())
    }

    /// Whether one node must store and deliver all messages of a topic: it has `once`, or a channel
    /// of any name may have `in_order` or a limit on its deliveries, and its scope is the cluster.
    pub fn needs_home(&self, topic: &str) -> bool {
        if is_ephemeral(topic) || topic.ends_with(DEAD_SUFFIX) {
            return false;
        }
        let rules = self.rules_by_name(topic, None);
        rules.scope != Some(Scope::Node)
            && (rules.once.is_some() || self.may_order(topic) || self.may_throttle(topic))
    }

    /// Whether a channel of any name may have `max_rate` or `max_in_flight` in this topic.
    pub fn may_throttle(&self, topic: &str) -> bool {
        self.0.iter().any(|policy| policy.rules.throttles() && policy.topic.fits(topic))
    }

    /// Whether a channel of any name may have `in_order` in this topic.
    fn may_order(&self, topic: &str) -> bool {
        // Only a `*` matches a `*`, so a pattern that fits the text of another one covers it.
        let mut exceptions: Vec<&Pattern> = Vec::new();
        for policy in self.0.iter().filter(|policy| policy.topic.fits(topic)) {
            let Some(in_order) = policy.rules.in_order else { continue };
            let Some(channel) = &policy.channel else { return in_order };
            if !in_order {
                exceptions.push(channel);
            } else if !exceptions.iter().any(|exception| exception.fits(channel.as_str())) {
                return true;
            }
        }
        false
    }

    /// Whether any topic can need a home.
    pub fn has_homes(&self) -> bool {
        let mut rules = self.0.iter().map(|policy| &policy.rules);
        rules.any(|it| it.once.is_some() || it.in_order == Some(true) || it.throttles())
    }

    /// Whether a topic, or a channel that it may get, has a limit or a `message_ttl`.
    pub(crate) fn has_limits(&self, topic: &str) -> bool {
        let mut rules = self.0.iter().filter(|it| it.topic.fits(topic)).map(|it| &it.rules);
        rules.any(|it| it.max_bytes.or(it.max_messages).is_some() || it.message_ttl.is_some())
    }

    /// The replication factor of a topic. General policies count for dead letters too.
    pub fn replicas(&self, topic: &str) -> Option<u8> {
        self.0.iter().filter(|it| it.topic.fits(topic)).find_map(|policy| policy.rules.replicas)
    }

    /// The policies, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Policy> {
        self.0.iter()
    }

    /// Whether there are no policies.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The policies that match a topic or one of its channels, each with its number, from 1.
    pub fn matching(&self, topic: &str, channel: Option<&str>) -> Vec<(usize, &Policy)> {
        // Dead letters are old when they come. General limits would drop or refuse them.
        let is_dead = topic.ends_with(DEAD_SUFFIX);
        let fits = |(_, policy): &(usize, &Policy)| {
            policy.topic.fits(topic)
                && (!is_dead || policy.topic.0.ends_with(DEAD_SUFFIX))
                && match (&policy.channel, channel) {
                    (None, _) => true,
                    (Some(pattern), Some(channel)) => pattern.fits(channel),
                    (Some(_), None) => false,
                }
        };
        (1..).zip(&self.0).filter(fits).collect()
    }

    /// The extractor of a topic's ordering keys and dedup ids; `None` if no policy needs either.
    pub fn key_extractor(&self, topic: &TopicName) -> Option<KeyExtractor> {
        let fields = self.fields(topic);
        let has_ids = self.rules(topic, None).once.is_some();
        (has_ids || fields.key.is_some()).then_some(KeyExtractor { fields, has_ids })
    }

    /// Where the messages of a topic have their keys and ids.
    pub fn fields(&self, topic: &str) -> Fields {
        let all = self.matching(topic, None);
        let first = |field: fn(&Fields) -> &Option<_>| {
            all.iter().find_map(|(_, it)| field(&it.fields).clone())
        };
        Fields { key: first(|it| &it.key), id: first(|it| &it.id) }
    }

    /// The rules of a topic, or of one of its channels.
    pub fn rules(&self, topic: &TopicName, channel: Option<&ChannelName>) -> Rules {
        self.rules_by_name(topic, channel.map(ChannelName::as_str))
    }

    /// The same for any texts, also those of patterns.
    pub(crate) fn rules_by_name(&self, topic: &str, channel: Option<&str>) -> Rules {
        let all = self.matching(topic, channel).into_iter();
        let mut rules = all.fold(Rules::default(), |rules, (_, policy)| rules.or(&policy.rules));
        if topic.ends_with(DEAD_SUFFIX) {
            rules.max_attempts = None; // else the letters would move on for ever
        }
        if is_ephemeral(topic) || channel.is_some_and(is_ephemeral) {
            // A reader that only watches must not hold up publishers.
            rules.overflow = Some(Overflow::DropOldest);
        }
        rules
    }
}

/// A name in which `*` stands for any characters, or none. No name of NSQ has a `*`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pattern(String);

impl Pattern {
    /// Reads a pattern; `None` if no name can fit it.
    pub fn new(text: &str) -> Option<Self> {
        let allowed = |byte: u8| {
            byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b'#' | b'*')
        };
        let is_valid = !text.is_empty() && text.len() <= PATTERN_BYTES_MAX;
        (is_valid && text.bytes().all(allowed)).then(|| Self(text.to_owned()))
    }

    /// The pattern that all names match.
    pub(crate) fn any() -> Self {
        Self("*".to_owned())
    }

    /// The pattern as it is written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the whole name matches.
    pub fn fits(&self, name: &str) -> bool {
        let mut pieces = self.0.split('*');
        let Some(mut rest) = name.strip_prefix(pieces.next().unwrap_or_default()) else {
            return false;
        };
        let Some(last) = pieces.next_back() else { return rest.is_empty() };
        for piece in pieces {
            // The first match is the best: it leaves the most characters for later parts.
            let Some(at) = rest.find(piece) else { return false };
            rest = &rest[at + piece.len()..];
        }
        rest.ends_with(last)
    }
}

/// Maximum length of a pattern. Twice that of a name, so that a `*` fits between any two letters.
const PATTERN_BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::edge_tests::policy_for_all;

    fn rules(max_messages: u64) -> Rules {
        Rules { max_messages: Some(max_messages), ..Rules::default() }
    }

    fn policy(topic: &str, channel: Option<&str>, rules: Rules) -> Policy {
        let pattern = |text| Pattern::new(text).expect("valid");
        Policy {
            topic: pattern(topic),
            channel: channel.map(pattern),
            rules,
            fields: Default::default(),
        }
    }

    #[test]
    fn each_setting_comes_from_the_first_policy_that_has_it() {
        let ttl = Some(Duration::from_secs(60));
        let policies = Policies::new(vec![
            policy("orders", Some("audit"), Rules { max_attempts: Some(3), ..rules(1) }),
            policy("orders*", None, Rules { message_ttl: ttl, ..Rules::default() }),
            policy("*", None, rules(9)),
        ]);
        let of = |topic: &str, channel: Option<&str>| {
            let topic = TopicName::new(topic).expect("valid");
            let channel = channel.map(|name| ChannelName::new(name).expect("valid"));
            policies.rules(&topic, channel.as_ref())
        };
        let audit = Rules { max_attempts: Some(3), message_ttl: ttl, ..rules(1) };
        assert_eq!(of("orders", Some("audit")), audit);
        assert_eq!(of("orders", Some("billing")), Rules { message_ttl: ttl, ..rules(9) });
        assert_eq!(of("orders.eu", None), Rules { message_ttl: ttl, ..rules(9) });
        assert_eq!(of("other", None), rules(9));
        assert_eq!(
            Policies::default().rules(&TopicName::new("t").unwrap(), None),
            Rules::default()
        );
    }

    #[test]
    fn a_topic_needs_a_home_for_once_or_in_order_unless_its_scope_is_the_node() {
        let once = Rules { once: Some(Duration::from_secs(60)), ..Rules::default() };
        let in_order = |it| Rules { in_order: Some(it), ..Rules::default() };
        let scope = |it| Rules { scope: Some(it), ..Rules::default() };
        let policies = Policies::new(vec![
            policy("local.shared", None, scope(Scope::Cluster)),
            policy("local.*", None, scope(Scope::Node)),
            policy("*.unordered", Some("*"), in_order(false)),
            policy("*.partly", Some("audit"), in_order(false)),
            policy("*.*", Some("a*"), in_order(true)),
            policy("*once*", None, once),
        ]);
        for topic in ["once", "a.b", "a.partly", "local.shared", "once.unordered"] {
            assert!(policies.needs_home(topic), "{topic}");
        }
        let without = ["plain", "local.a", "local.once", "a.unordered", "once#ephemeral", "a.dead"];
        for topic in without {
            assert!(!policies.needs_home(topic), "{topic}");
        }
    }

    /// Whether `name` matches `pattern`, by trying everything.
    fn fits(pattern: &[u8], name: &[u8]) -> bool {
        match (pattern.split_first(), name.split_first()) {
            (None, None) => true,
            (Some((b'*', after)), rest) => {
                fits(after, name) || rest.is_some_and(|(_, rest)| fits(pattern, rest))
            }
            (Some((a, after)), Some((b, rest))) => a == b && fits(after, rest),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn a_star_stands_for_anything(pattern in "[ab*]{1,6}", name in "[ab]{0,8}") {
            let found = Pattern::new(&pattern).unwrap().fits(&name);
            prop_assert_eq!(found, fits(pattern.as_bytes(), name.as_bytes()));
        }
    }

    #[test]
    fn what_no_name_can_fit_is_no_pattern() {
        for text in ["", "a b", "^a$", "a/b", &"a".repeat(129)] {
            assert_eq!(Pattern::new(text), None, "{text}");
        }
    }

    #[test]
    fn ephemeral_queues_refuse_no_publisher() {
        let rules = Rules { max_messages: Some(1), ..Rules::default() };
        let all = policy_for_all(rules);
        let rejects = |topic, channel| {
            all.rules(&TopicName::new(topic).unwrap(), ChannelName::new(channel).ok().as_ref())
                .rejects()
        };
        assert!(rejects("t", "c") && rejects("t", ""));
        assert!(
            !rejects("t", "c#ephemeral")
                && !rejects("t#ephemeral", "c")
                && !rejects("t#ephemeral", "")
        );
    }
}
