//! What topics need from the settings of the cluster: the policies in force, the replication
//! factors, and a wait for the settings after a start.

use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use grapevine_admin::history::{Event, EventKind};
use grapevine_broker::{Pointer, Policies};
use grapevine_config::{ReplicasRule, parse_policies};
use grapevine_executor::{Executor, Host as _};
use grapevine_gossip::cluster::ALONE_AFTER;
use grapevine_net::task;
use grapevine_protocol::documents::MemberState;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{ClusterSettings, Entry, PolicyText, Queue, Subject};
use grapevine_storage::SmallFile;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::timeout;
use tracing::{debug, info};

use super::Registry;

/// How long publishes and new topics wait for the first exchange, since a member may hang.
const FIRST_EXCHANGE_TIME_MAX: Duration = Duration::from_secs(1);

/// The most pointers `id` that a node remembers.
const ID_POINTERS_MAX: usize = 32;

/// The policies in force, and the signals between the registry and the task that exchanges
/// settings.
#[derive(Debug, Default)]
pub(super) struct SettingsLink {
    policies: ArcSwap<Policies>,
    /// The text that they were parsed from.
    policy_text: Mutex<String>,
    /// The pointers `id` that any policies have had at this node, the newest last.
    id_pointers: Mutex<Vec<Pointer>>,
    /// Tasks line up here for the executor's lock, so that only the first one takes a thread.
    queue: Arc<tokio::sync::Mutex<()>>,
    changed: Notify,
    first_exchange_wanted: Notify,
    /// Whether this process has asked the cluster for its settings.
    has_exchanged: watch::Sender<bool>,
    /// Set when publishes no longer wait for that, whether or not the cluster has answered.
    wait_after_start: OnceCell<()>,
}

/// What has set the replication factor of a topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FactorSource {
    /// `POST /topic/replicas`.
    Request,
    /// A policy with `replicas`.
    Policy,
    /// `-replicas`, or its default.
    Flag,
}

impl FactorSource {
    /// Its name in answers to operators.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Policy => "policy",
            Self::Flag => "flag",
        }
    }
}

/// Ends the cluster's creations with their names, or new topics would still get these channels.
pub(super) fn end_creations(registry: Weak<Registry>) -> impl Fn(&Queue) + Send + Sync {
    move |queue| {
        if let Some(registry) = registry.upgrade() {
            registry.executor().end_creations(queue);
        }
    }
}

impl Registry {
    /// Reads the settings of the cluster, under the replicator's lock.
    pub(crate) fn read_settings<R>(&self, read: impl FnOnce(&ClusterSettings) -> R) -> R {
        read(self.replicator().settings())
    }

    /// Runs `work`, which changes the settings or waits for a change, on a thread that may wait for
    /// the disk. Returns `None` after a panic.
    pub(crate) async fn with_settings<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Executor<'_, Self>) -> R + Send + 'static,
    ) -> Option<R> {
        let first = Arc::clone(&self.settings_link.queue).lock_owned().await;
        let registry = Arc::clone(self);
        let done = task::blocking(move || {
            let _first = first;
            work(registry.executor())
        });
        done.await.ok()
    }

    /// The durable channels that the cluster has for a topic.
    pub(crate) fn known_channels(&self, topic: &TopicName) -> Vec<ChannelName> {
        let known = self.cluster.channels_for_new_topic(topic);
        let known = known.iter().flat_map(ChannelName::new).collect();
        let view = self.cluster.view();
        // Unlike a stock nsqd, a node records it when it creates a deleted channel again.
        let is_recorded = |channel: &ChannelName| view.is_only_at_grapevine_nodes(topic, channel);
        self.executor().channels_of_cluster(topic, known, is_recorded)
    }

    /// Returns when the settings have changed since the last call.
    pub(crate) async fn next_change_of_settings(&self) {
        self.settings_link.changed.notified().await;
    }

    pub(super) fn note_change_of_settings(&self) {
        self.settings_link.changed.notify_one();
    }

    /// The policies in force.
    pub(crate) fn policies(&self) -> Arc<Policies> {
        self.settings_link.policies.load_full()
    }

    /// Their version and their text. The version is 0 if there never were any.
    pub(crate) fn policy_text(&self) -> (u64, PolicyText) {
        let found = self.read_settings(|it| it.policies().map(|(at, text)| (at, text.clone())));
        found.unwrap_or_default()
    }

    /// Takes the policies of the data path, before any topic is loaded.
    pub(crate) fn restore_policies(&self, entry: &Entry, policies: Policies) {
        self.executor().restore_setting(&Subject::Policies, entry);
        self.policy_text().1.text().clone_into(&mut self.settings_link.policy_text.lock());
        self.settings_link.policies.store(Arc::new(policies));
    }

    /// Gives all topics the policies that the settings have now.
    pub(super) fn apply_policies(&self) {
        let (version, new) = self.policy_text();
        let files = self.data_path.small_files();
        if let Ok(None) = files.read(SmallFile::PolicyFileText) {
            // With this empty file, a `-policy-file` that is named later counts as a change.
            files.save(SmallFile::PolicyFileText, "", false);
        }
        let text = new.text().to_owned();
        if std::mem::replace(&mut *self.settings_link.policy_text.lock(), text) == new.text() {
            return;
        }
        let policies = Arc::new(parse_policies(new.text()).expect("only valid policies are taken"));
        info!(origin = new.origin(), version, "policies changed");
        let at = (version / 1_000).cast_signed();
        self.note_event(Event { at, kind: EventKind::Policies, name: new.origin().to_owned() });
        self.note_id_pointers(&policies);
        let _creation = self.creating();
        self.settings_link.policies.store(Arc::clone(&policies));
        if policies.has_chapters() {
            self.replicate_with_all();
        }
        for topic in self.all_topics() {
            topic.set_policies(&policies);
            topic.set_replicas(self.replication_factor(topic.name()));
        }
        self.apply_home_policies();
    }

    /// The pointers under which waiting jobs may have got their ids.
    pub(crate) fn id_pointers(&self) -> Vec<Pointer> {
        self.settings_link.id_pointers.lock().clone()
    }

    fn note_id_pointers(&self, policies: &Policies) {
        let files = self.data_path.small_files();
        let saved = files.read(SmallFile::IdPointers).ok().flatten().unwrap_or_default();
        let saved: Vec<String> = serde_json::from_slice(&saved).unwrap_or_default();
        let mut all = saved.clone();
        for pointer in policies.iter().filter_map(|policy| policy.fields.id.as_ref()) {
            all.retain(|text| text != pointer.text());
            all.push(pointer.text().to_owned());
        }
        all.drain(..all.len().saturating_sub(ID_POINTERS_MAX));
        if all != saved {
            files.save(SmallFile::IdPointers, serde_json::json!(all).to_string(), true);
        }
        *self.settings_link.id_pointers.lock() =
            all.iter().filter_map(|it| Pointer::new(it)).collect();
    }

    /// Holds a publish right after a start, until the node has the policies of the cluster. They
    /// may have changed while it was down, also for the topics that it has.
    #[inline] // for each publish over HTTP
    pub(crate) async fn wait_for_policies(&self) {
        let wait_after_start = &self.settings_link.wait_after_start;
        if wait_after_start.initialized() {
            return;
        }
        let wait = async || {
            if timeout(ALONE_AFTER, self.cluster.handle().first_sync()).await.is_ok() {
                self.wait_for_first_exchange().await;
            }
        };
        Box::pin(wait_after_start.get_or_init(wait)).await;
    }

    /// Holds a subscription or a request until the node has the settings of the cluster. A node
    /// without seeds can ask only when the others have found it.
    pub(crate) async fn wait_for_settings(&self) {
        self.wait_for_policies().await;
        self.wait_for_first_exchange().await;
    }

    /// Has the other nodes asked for their settings, once. Call it when the cluster has answered,
    /// before a topic is created. A node that has just joined would otherwise store its first
    /// messages without the keys and ids that the policies ask for. A node that is alone asks at a
    /// later call, when it has members.
    pub(crate) async fn wait_for_first_exchange(&self) {
        let link = &self.settings_link;
        if *link.has_exchanged.borrow() || !self.has_living_members() {
            return;
        }
        link.first_exchange_wanted.notify_one();
        let mut has_exchanged = link.has_exchanged.subscribe();
        if timeout(FIRST_EXCHANGE_TIME_MAX, has_exchanged.wait_for(|it| *it)).await.is_err() {
            debug!("not all members have sent their settings in time");
        }
        self.end_first_exchange();
    }

    fn has_living_members(&self) -> bool {
        let handle = self.cluster.handle();
        let me = handle.identity().0;
        handle
            .members()
            .iter()
            .any(|member| member.node != me && member.state == MemberState::Alive)
    }

    /// Returns when somebody waits for the first exchange.
    pub(crate) async fn first_exchange_wanted(&self) {
        self.settings_link.first_exchange_wanted.notified().await;
    }

    /// Ends all waits for the first exchange.
    pub(crate) fn end_first_exchange(&self) {
        self.settings_link.has_exchanged.send_replace(true);
    }

    /// The highest replication factor that `--replicas` gives to any topic.
    pub(crate) fn most_replicas(&self) -> u8 {
        ReplicasRule::most_replicas(&self.options.replication.replicas)
    }

    /// Number of nodes that should have the messages of a topic.
    pub(crate) fn replication_factor(&self, topic: &TopicName) -> u8 {
        let (factor, _) = self.replication_factor_with_source(topic);
        factor
    }

    /// The replication factor of a topic, and what has set it.
    pub(crate) fn replication_factor_with_source(&self, topic: &TopicName) -> (u8, FactorSource) {
        if topic.is_ephemeral() {
            (1, FactorSource::Flag)
        } else if let Some(factor) = self.read_settings(|settings| settings.factor(topic)) {
            self.with_safety(factor, FactorSource::Request)
        } else {
            self.factor_without_request(topic)
        }
    }

    /// The replication factor of a topic that no request, policy or flag names.
    pub(crate) fn default_replication_factor(&self) -> u8 {
        let (factor, _) = self.factor_without_request("");
        factor
    }

    /// A node without `-safety` may have accepted a request or a policy that contradicts it.
    fn with_safety(&self, factor: u8, source: FactorSource) -> (u8, FactorSource) {
        let least = self.replication.factor_min();
        if factor < least { (least, FactorSource::Flag) } else { (factor, source) }
    }

    fn factor_without_request(&self, topic: &str) -> (u8, FactorSource) {
        let rules = &self.options.replication.replicas;
        match self.policies().replicas(topic) {
            Some(factor) => self.with_safety(factor, FactorSource::Policy),
            None => (ReplicasRule::replicas_of(rules, topic), FactorSource::Flag),
        }
    }
}
