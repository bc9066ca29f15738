//! The topics that a scenario names: their policies at the scale of a run, and their publishers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{DEAD_SUFFIX, Fields, Pattern, Pointer, Policies, Policy, Rules, Scope};
use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{HomeRole, SavedHomes, Term};

use super::observer::{NewMessage, Observer};
use super::workers::WorkerLedger;
use super::{LocalTopic, names};
use crate::plan::{Deployment, NamedTopic, Plan, SIMULATED_RATE_MAX, Scale};
use crate::world::nanos;

/// When publishers begin. The cluster has formed by then.
const PUBLISHERS_BEGIN: Duration = Duration::from_secs(5);

/// When consumers begin with a backlog in a run without faults.
const BACKLOG_ENDS: Duration = Duration::from_secs(10);

/// Time from the first fault until consumers begin with a backlog.
const AFTER_FAULT: Duration = Duration::from_millis(1);

/// Longest time from a consumer's last quick lookup until the first fault.
const LAST_POLL_BEFORE_FAULT: Duration = Duration::from_secs(1);

/// Fewest publishers of a topic. Each has one key, and one message under way.
const PUBLISHERS_MIN: usize = 20;

/// Pause before a publisher sends a message again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A message of a backlog, before a publisher gets it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogMessage {
    /// The turn of its publisher.
    pub(crate) turn: usize,
    /// Number of real messages that it stands for.
    pub(crate) weight: f64,
    pub(crate) is_unreplicated: bool,
}

/// One publisher of one topic.
#[derive(Debug, Default)]
struct Publisher {
    /// Its messages without an `OK`, oldest first.
    queue: VecDeque<u64>,
    /// Number of errors since its last `OK`.
    errors: usize,
}

/// A message of a named topic.
#[derive(Clone, Copy, Debug)]
struct Made {
    publisher: u32,
    /// When its publisher had it (ns of the run).
    at: u64,
    /// Whether it is stored without replicas, whatever its topic's replication factor is.
    is_unreplicated: bool,
}

/// All named topics of a run. Publishers are numbered through all topics, and messages from 0.
#[derive(Debug)]
pub(crate) struct NamedTopics {
    deployment: Deployment,
    /// The policies under the simulated names, with scaled limits.
    policies: Arc<Policies>,
    /// When the first fault has begun (ns of the run).
    outage_at: u64,
    /// The time between two lookups, if the consumers are stock ones.
    poll: Option<Duration>,
    /// The most messages a second that all publishers send together.
    rate_max: f64,
    publishers_per_topic: usize,
    publishers: Vec<Publisher>,
    messages: Vec<Made>,
    /// What each node has last said about the home of each topic.
    roles: BTreeMap<LocalTopic, HomeRole>,
    /// The node that has last become the home of each topic.
    homes: BTreeMap<u32, usize>,
}

impl NamedTopics {
    pub(crate) fn new(plan: &Plan, deployment: &Deployment) -> Self {
        let real = grapevine_syntax::parse_policies(&deployment.policies).unwrap_or_default();
        let topics = (0..).zip(&deployment.topics);
        let policies = topics.flat_map(|(number, topic)| {
            simulated_policies(&real, number, topic, deployment.scale(topic))
        });
        let scaled = Policies::new(policies.collect());
        // The policies of `everything` are drawn for the simulated names and the scale of a run.
        let is_drawn = plan.broker.as_ref().is_some_and(|broker| broker.everything.is_some());
        // Each node has the same number of them.
        let publishers_per_topic = PUBLISHERS_MIN.next_multiple_of(plan.nodes);
        let publishers = 0..publishers_per_topic * deployment.topics.len();
        let first_fault = plan.faults.iter().map(|timed| timed.at + AFTER_FAULT).min();
        Self {
            deployment: deployment.clone(),
            policies: Arc::new(if is_drawn { real } else { scaled }),
            outage_at: nanos(first_fault.unwrap_or(BACKLOG_ENDS)),
            poll: plan.broker.as_ref().and_then(|broker| Some(broker.stock?.poll)),
            rate_max: SIMULATED_RATE_MAX,
            publishers_per_topic,
            publishers: publishers.map(|_| Publisher::default()).collect(),
            messages: Vec::new(),
            roles: BTreeMap::new(),
            homes: BTreeMap::new(),
        }
    }

    /// The same topics for publishers that send more than simulated ones.
    pub(crate) fn with_rate_max(self, rate_max: f64) -> Self {
        Self { rate_max, ..self }
    }

    /// A ledger for the jobs of the first topic.
    pub(crate) fn workers(&self) -> WorkerLedger {
        let rules = self.policies.rules(&names::topic(0), Some(&names::channel(0)));
        WorkerLedger::new(self.topic(0).channels.len() as u32, rules)
    }

    pub(crate) const fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    pub(crate) fn topic(&self, topic: u32) -> &NamedTopic {
        &self.deployment.topics[topic as usize]
    }

    pub(crate) fn scale(&self, topic: u32) -> Scale {
        self.deployment.scale_within(self.topic(topic), self.rate_max)
    }

    pub(crate) const fn policies(&self) -> &Arc<Policies> {
        &self.policies
    }

    /// The numbers of a topic's channels.
    pub(crate) fn channels(&self, topic: u32) -> Vec<u32> {
        (0..self.topic(topic).channels.len() as u32).collect()
    }

    pub(crate) fn is_ordered(&self, topic: u32, channel: u32) -> bool {
        let rules = self.policies.rules(&names::topic(topic), Some(&names::channel(channel)));
        rules.in_order == Some(true)
    }

    /// When the backlogs are published.
    pub(crate) const fn backlog_begins() -> Duration {
        PUBLISHERS_BEGIN
    }

    /// When the consumers of a topic begin (ns of the run). They leave a backlog alone until the
    /// first fault, so that the fault meets all of it.
    pub(crate) fn consumers_begin(&self, topic: u32) -> u64 {
        let has_backlog = self.topic(topic).backlog.iter().any(|messages| *messages > 0);
        if has_backlog { self.outage_at } else { 0 }
    }

    /// The time between two lookups of stock consumers, once the first fault is near. Until then
    /// they poll often, so that it finds them connected to all nodes, and just after a lookup.
    pub(crate) fn slow_poll(&self, now: u64) -> Option<Duration> {
        let is_near = now + nanos(LAST_POLL_BEFORE_FAULT) >= self.outage_at;
        self.poll.filter(|_| is_near).map(|poll| poll.max(LAST_POLL_BEFORE_FAULT))
    }

    /// When the steady traffic of a topic begins. It must not add to a backlog.
    pub(crate) fn traffic_begins(&self, topic: u32) -> Duration {
        let consumers_begin = Duration::from_nanos(self.consumers_begin(topic));
        consumers_begin.saturating_sub(self.deployment.consumer_lag).max(PUBLISHERS_BEGIN)
    }

    /// The time from `now` (ns of the run) until a channel's consumer is done with a message.
    pub(crate) fn work_time(
        &self,
        number: u64,
        channel: u32,
        is_at_gateway: bool,
        now: u64,
    ) -> Duration {
        let lag = self.deployment.consumer_lag;
        let made = self.messages.get(number as usize);
        if !is_at_gateway {
            let made_at = made.map_or(0, |made| made.at);
            return lag.saturating_sub(Duration::from_nanos(now.saturating_sub(made_at)));
        }

        let topic = made.map(|made| self.topic_of(made.publisher));
        let Some(topic) = topic.filter(|it| self.is_ordered(*it, channel)) else { return lag };
        // The jobs of one key run in turn. Longer ones would make a backlog without any fault.
        let key_period = self.publishers_per_topic as f64 / self.scale(topic).rate();
        Duration::try_from_secs_f64(key_period / 2.0).map_or(lag, |longest| longest.min(lag))
    }

    /// The publisher of a topic whose turn it is. Turns go through the nodes in order.
    pub(crate) const fn publisher(&self, topic: u32, turn: usize) -> u32 {
        (topic as usize * self.publishers_per_topic + turn % self.publishers_per_topic) as u32
    }

    pub(crate) const fn topic_of(&self, publisher: u32) -> u32 {
        publisher / self.publishers_per_topic as u32
    }

    /// The nodes that a publisher uses, in the order in which it tries them. After each error, it
    /// begins one further.
    pub(crate) fn choices(&self, publisher: u32) -> Vec<usize> {
        if let Some(node) = self.deployment.places.only_node_of(publisher) {
            return vec![node];
        }
        let first = publisher as usize + self.publishers[publisher as usize].errors;
        let count = self.deployment.nodes.len();
        (0..count).map(|step| (first + step) % count).collect()
    }

    /// The number of publishers of all topics.
    pub(crate) const fn publisher_count(&self) -> usize {
        self.publishers.len()
    }

    /// The messages that stand for the backlog of a topic at one node.
    pub(crate) fn backlog(&self, at: LocalTopic) -> Vec<BacklogMessage> {
        let topic = self.topic(at.topic);
        let all = topic.backlog[at.node];
        let unreplicated = topic.unreplicated[at.node];
        // Both parts together take about as many simulated messages as one would.
        let share = Scale::of_backlog(all) as f64 / all.max(1) as f64;
        let mut messages = Vec::new();
        for (real, is_unreplicated) in [(unreplicated, true), (all - unreplicated, false)] {
            let simulated = Scale::of_backlog((real as f64 * share).ceil() as u64);
            messages.extend((0..simulated as usize).map(|round| BacklogMessage {
                turn: at.node + round * self.deployment.nodes.len(),
                weight: real as f64 / simulated as f64,
                is_unreplicated,
            }));
        }
        messages
    }

    /// Gives a publisher a new message, which stands for `weight` real ones. Returns its number.
    pub(crate) fn make(
        &mut self,
        observer: &mut Observer,
        publisher: u32,
        weight: f64,
        now: u64,
    ) -> u64 {
        let number = self.messages.len() as u64;
        let topic = self.topic_of(publisher);
        observer.add(NewMessage { number, topic, key: Some(u64::from(publisher)), weight }, now);
        // It is owed to each channel, whatever the node that stores it knows.
        observer.stored(&[number], &self.channels(topic));
        self.messages.push(Made { publisher, at: now, is_unreplicated: false });
        self.publishers[publisher as usize].queue.push_back(number);
        number
    }

    /// Lets a message be stored as if it were older than its topic's replication factor.
    pub(crate) fn set_unreplicated(&mut self, number: u64) {
        self.messages[number as usize].is_unreplicated = true;
    }

    pub(crate) fn is_unreplicated(&self, number: u64) -> bool {
        self.messages[number as usize].is_unreplicated
    }

    /// What a node that starts at `now` (ns of the run) remembers of homes from before the run. Its
    /// claims outrank the first ones of other nodes, so it becomes the home that the plan names.
    pub(crate) fn earlier_homes(&self, index: usize, id: NodeId, now: u64) -> Option<SavedHomes> {
        let topics = (0..).zip(&self.deployment.topics).filter(|(_, it)| it.home == Some(index));
        let claim = Term { number: 2, primary: id, epoch: 0 };
        let claims = BTreeMap::from_iter(topics.map(|(topic, _)| (names::topic(topic), claim)));
        let applies = !claims.is_empty() && now < nanos(PUBLISHERS_BEGIN);
        applies.then(|| SavedHomes { claims, ..SavedHomes::default() })
    }

    /// The ordering key of a message.
    pub(crate) fn key_of(&self, number: u64) -> u32 {
        self.messages[number as usize].publisher
    }

    /// The messages of a publisher that have no `OK`, oldest first.
    pub(crate) fn queue(&self, publisher: u32) -> &VecDeque<u64> {
        &self.publishers[publisher as usize].queue
    }

    /// Notes the `OK` for a publisher's oldest message.
    pub(crate) fn acknowledged(&mut self, observer: &mut Observer, publisher: u32, now: u64) {
        let publisher = &mut self.publishers[publisher as usize];
        if let Some(number) = publisher.queue.pop_front() {
            observer.acknowledged(number, now);
        }
        publisher.errors = 0;
    }

    /// Notes an error for it.
    pub(crate) fn refused(&mut self, observer: &mut Observer, publisher: u32, now: u64) {
        let publisher = &mut self.publishers[publisher as usize];
        publisher.errors += 1;
        // Real clients would have sent the other messages side by side, and got the same error.
        let node = publisher.queue.front().and_then(|number| observer.node_of(*number));
        for &number in &publisher.queue {
            observer.sent_to(number, node);
            observer.refused(number, now);
        }
    }

    /// Notes what a node does for a topic. Returns whether that has changed.
    pub(crate) fn set_role(&mut self, at: LocalTopic, role: HomeRole) -> bool {
        self.roles.insert(at, role) != Some(role)
    }

    /// Notes the new home of a topic. Returns the one before it.
    pub(crate) fn replace_home(&mut self, at: LocalTopic) -> Option<usize> {
        self.homes.insert(at.topic, at.node)
    }
}

/// The policies that give a simulated topic and its channels the rules of the real ones.
fn simulated_policies(
    real: &Policies,
    number: u32,
    topic: &NamedTopic,
    scale: Scale,
) -> Vec<Policy> {
    let Ok(name) = TopicName::new(&topic.name) else { return Vec::new() };
    let has_home = real.needs_home(&name);
    // These never have a home, which their simulated names do not tell.
    let is_homeless = name.is_ephemeral() || name.ends_with(DEAD_SUFFIX);
    let scope = match () {
        () if has_home => Some(Scope::Cluster),
        () if is_homeless => Some(Scope::Node),
        // With `scope = "node"`, lookup consumers would get no legs.
        () => real.rules(&name, None).scope,
    };
    let scaled = |rules: Rules| {
        let by_bytes = rules.max_bytes.map(|bytes| bytes / topic.body_bytes);
        let limit = by_bytes.into_iter().chain(rules.max_messages).min();
        Rules {
            max_bytes: None,
            max_messages: limit.map(|messages| scale.of_limit(messages).max(1)),
            scope,
            // A run has only a sample of the real messages, and ends before a long backoff does.
            backoff: None,
            max_rate: None,
            max_in_flight: None,
            ..rules
        }
    };
    let pattern = |name: &str| Pattern::new(name).expect("a name is a pattern");
    let policy = |channel: Option<u32>, rules: Rules| Policy {
        topic: pattern(&names::topic(number)),
        channel: channel.map(|channel| pattern(&names::channel(channel))),
        rules,
        fields: Fields::default(),
    };
    let mut policies = Vec::new();
    for (index, channel) in (0..).zip(&topic.channels) {
        let channel = ChannelName::new(channel).ok();
        policies.push(policy(Some(index), scaled(real.rules(&name, channel.as_ref()))));
    }
    if has_home {
        // The real topic may have its home for the sake of a channel that is not simulated.
        let in_order = Rules { in_order: Some(true), ..Rules::default() };
        policies.push(policy(Some(topic.channels.len() as u32), in_order));
    }
    let fields = Fields { key: Pointer::new("/key"), id: Pointer::new("/id") };
    policies.push(Policy { fields, ..policy(None, scaled(real.rules(&name, None))) });
    policies
}
