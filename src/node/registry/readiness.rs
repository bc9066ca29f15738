//! Whether this node takes publishes: a drain, and the other reasons why it does not.

use std::io;
use std::sync::atomic::Ordering;

use grapevine_broker::PublishError;
use grapevine_protocol::TopicName;

use super::Registry;
use crate::health::DISK_HANGS;
use crate::topic::StoreError;

const TOO_FEW_NODES: &str =
    "too few nodes are reachable for -min-replicas or -safety; publishes are refused";
const LIMIT_REACHED: &str = "-max-disk-bytes is reached; publishes are refused";

impl Registry {
    /// Whether publishes are refused because the node drains.
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Whether the node has begun to close its clients, because it stops.
    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(Ordering::Acquire)
    }

    /// Refuses or accepts publishes from now on, and tells the cluster.
    pub(crate) fn set_draining(&self, is_draining: bool) {
        // Publishes are refused for as long as chapters may be handed over.
        self.is_draining.fetch_or(is_draining, Ordering::AcqRel);
        if self.replication.is_active() {
            self.executor().set_draining(is_draining);
        }
        self.is_draining.store(is_draining, Ordering::Release);
        self.cluster.handle().write(|own| own.set_draining(is_draining));
    }

    /// Whether other nodes go on without this one, because its disk hangs.
    pub(crate) fn has_stepped_down(&self) -> bool {
        self.health.is_hanging() && self.replication.lock().core.has_stepped_down()
    }

    /// Whether this node was the home of a topic when it stepped down.
    pub(crate) fn has_given_up_home(&self, topic: &str) -> bool {
        self.has_stepped_down()
            && self.existing_topic(topic).is_some_and(|topic| topic.home_role().is_home())
    }

    /// Fails while the node has stepped down, for a topic that needs other nodes. They go on
    /// without this one, so a publish would wait without end.
    ///
    /// # Errors
    ///
    /// The error for the publisher.
    pub(crate) fn check_disk_answers(&self, topic: &str) -> Result<(), StoreError> {
        let needs_others = |name: TopicName| {
            self.replication_factor(&name) > 1 || self.policies().needs_home(&name)
        };
        if self.has_stepped_down() && TopicName::new(topic).is_ok_and(needs_others) {
            return Err(
                PublishError::Disk(io::Error::new(io::ErrorKind::TimedOut, DISK_HANGS)).into()
            );
        }
        Ok(())
    }

    /// Why publishers should go to other nodes; `None` if this one is ready.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        let gossip = self.cluster.handle();
        Some(match self.startup.is_over() {
            false => self.startup.text(),
            true if self.replication.executor_state().is_stopping() => "EXITING".to_owned(),
            true if self.is_draining() => "DRAINING".to_owned(),
            true if !self.health.is_ok() => self.health.text(),
            true if self.disk_space.is_over() => format!("NOK - {LIMIT_REACHED}"),
            true => match self.why_no_replicas() {
                Some(reason) => reason,
                // Consumers that ask the cluster would not find the messages.
                None => format!("NOK - {}", gossip.why_shut_out()?),
            },
        })
    }

    /// Why this node's lookups cannot be trusted yet.
    pub(crate) fn why_catching_up(&self) -> Option<String> {
        self.cluster.why_catching_up(self.init_grace())
    }

    /// Why a load balancer should send neither publishes nor lookups here.
    pub(crate) fn why_probe_fails(&self) -> Option<String> {
        self.why_not_ready().or_else(|| self.why_catching_up())
    }

    /// Why all publishes are refused for lack of replicas.
    pub(crate) fn why_no_replicas(&self) -> Option<String> {
        let lacks_nodes = self.replication.lacks_nodes(self.clock.moment());
        (lacks_nodes && self.default_replication_factor() > 1)
            .then(|| format!("NOK - {TOO_FEW_NODES}"))
    }

    /// Whether this node lacks replicas, and so many nodes have fallen silent that they could store
    /// messages without it. A node cannot tell a partition from machines that are off.
    pub(crate) fn others_may_store(&self) -> bool {
        self.why_no_replicas().is_some() && self.replication.misses_enough_for_replicas()
    }
}
