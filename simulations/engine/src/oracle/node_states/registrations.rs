//! What a node's own state must list, by the rules of nsqlookupd's registration table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::node_state::{Key, NodeState, Value};
use grapevine_gossip::{Producer, ProducerId};
use grapevine_protocol::Moment;

use super::owner_logs::{name, state};
use super::rules::{Broken, OWN_REGISTRATIONS};
use crate::world::Action;

/// A foreign producer heard of within this time must not be hidden. This is half of the world's
/// inactive-producer timeout, since a node's clock may run at another rate.
const HEARD_WITHIN: Duration = Duration::from_secs(150);

/// The registrations of one process.
#[derive(Debug, Default)]
pub(super) struct Registrations {
    /// Every key that must be live.
    must: BTreeMap<Key, Must>,
    /// Topics for which an operator asked to hide the node's nsqd.
    hidden: BTreeSet<String>,
    /// Keys to compare at the next check.
    changed: Vec<Key>,
}

/// What a live key must say.
#[derive(Debug)]
enum Must {
    Registration,
    Producer { producer: Box<Producer>, heard_at: Moment },
}

impl Registrations {
    /// Applies an action of a client or an operator.
    ///
    /// Source: nsqlookupd/lookup_protocol_v1.go:108-187 (nsq 3103474b).
    pub(super) fn did(&mut self, action: &Action<'_>, now: Moment) {
        match *action {
            Action::Describes { producer, what } => {
                let must = Must::Producer { producer: Box::new(what.clone()), heard_at: now };
                self.insert(Key::record(producer), must);
            }
            Action::Registers { producer, topic, channel } => {
                let is_known = self.must.contains_key(&Key::record(producer));
                if is_known || producer == ProducerId::NSQD {
                    self.register(Key::new(producer, topic, ""));
                    if let Some(channel) = channel {
                        self.register(Key::new(producer, topic, channel));
                    }
                }
            }
            Action::Deletes { topic, channel: Some(channel) } => {
                self.remove(&Key::new(ProducerId::NSQD, topic, channel));
            }
            Action::Deletes { topic, channel: None } => {
                for key in self.of(ProducerId::NSQD, topic) {
                    self.remove(&key);
                }
            }
            Action::Unregisters { producer, topic, channel } => {
                for key in self.of(producer, topic) {
                    if channel.is_none_or(|channel| *key.channel == *channel) {
                        self.leave_name(&key);
                    }
                }
            }
            Action::HangsUp { producer } => {
                let all = self.must.keys().filter(|key| key.producer == producer);
                let all: Vec<Key> = all.filter(|key| !key.topic.is_empty()).cloned().collect();
                for key in all {
                    self.leave_name(&key);
                }
                self.remove(&Key::record(producer));
            }
            Action::Pings { producer } => {
                let must = self.must.get_mut(&Key::record(producer));
                if let Some(Must::Producer { heard_at, .. }) = must {
                    *heard_at = now;
                }
            }
            Action::Hides { topic } => {
                self.hidden.insert(topic.to_owned());
            }
        }
    }

    fn insert(&mut self, key: Key, must: Must) {
        self.changed.push(key.clone());
        self.must.insert(key, must);
    }

    fn register(&mut self, key: Key) {
        self.insert(key, Must::Registration);
    }

    fn remove(&mut self, key: &Key) {
        self.must.remove(key);
        self.changed.push(key.clone());
    }

    /// Ends a registration. The name stays, unless it is ephemeral.
    fn leave_name(&mut self, key: &Key) {
        self.remove(key);
        if is_durable(key) {
            self.register(Key { producer: ProducerId::NAMES, ..key.clone() });
        }
    }

    /// Keys of a producer in a topic.
    fn of(&self, producer: ProducerId, topic: &str) -> Vec<Key> {
        let from = Key::new(producer, topic, "");
        let keys = self.must.range(from..).map(|(key, _)| key);
        keys.take_while(|key| *key.topic == *topic && key.producer == producer).cloned().collect()
    }

    /// Compares every key that changed since the last call.
    pub(super) fn check_changed(&mut self, own: &NodeState, now: Moment) -> Result<(), Broken> {
        for key in std::mem::take(&mut self.changed) {
            self.check(&key, own, now)?;
        }
        Ok(())
    }

    /// Compares one key.
    pub(super) fn check(&self, key: &Key, own: &NodeState, now: Moment) -> Result<(), Broken> {
        let is = own.get(key);
        let must = self.must.get(key);
        let is_right = match (must, is) {
            (None, None) => true,
            // An inherited name. Rule V10 checks that none is lost.
            (None, Some(_)) => key.producer == ProducerId::NAMES && is_durable(key),
            (Some(_), None) => false,
            (Some(Must::Registration), Some(Value::Registered { tombstoned_at_ns: at })) => {
                // The time of a channel is that of its creation, and no tombstone.
                at.is_none() || !key.channel.is_empty() || self.may_be_hidden(key)
            }
            (Some(Must::Producer { producer, heard_at }), Some(Value::Producer(record))) => {
                let must_be_active =
                    key.producer == ProducerId::NSQD || now.since(*heard_at) < HEARD_WITHIN;
                *record.producer == **producer && (record.active || !must_be_active)
            }
            (Some(Must::Registration), Some(Value::Producer(_)))
            | (Some(Must::Producer { .. }), Some(Value::Registered { .. })) => false,
        };
        if is_right {
            return Ok(());
        }
        let is = state(is);
        let must = if must.is_some() { "live" } else { "deleted" };
        Err(Broken::new(&OWN_REGISTRATIONS, format!("key={} is={is} must={must}", name(key))))
    }

    fn may_be_hidden(&self, key: &Key) -> bool {
        key.producer == ProducerId::NSQD && self.hidden.contains(&*key.topic)
    }
}

fn is_durable(key: &Key) -> bool {
    !key.topic.ends_with("#ephemeral") && !key.channel.ends_with("#ephemeral")
}
