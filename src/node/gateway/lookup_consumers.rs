//! What a node keeps for [lookup consumers](grapevine_gateway::LookupNotes): their notes, the nodes
//! of their topics, and the limits of their legs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_broker::Scope;
use grapevine_config::{Options, TlsRequired};
use grapevine_gateway::{LookupNotes, MemberId, NOTE_AFTER_MAX, caller_address};
use grapevine_gossip::message::LookupNote;
use grapevine_protocol::{Moment, TopicName};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::directory::CHECK_INTERVAL;
use super::topic_watches::{Report, TopicWatches};
use crate::client::Protection;
use crate::handles::process_limit;
use crate::registry::Registry;

/// Most legs that a node opens to other nodes for lookup consumers. It accepts as many.
const LEGS_MAX: usize = 1_024;

/// The legs of one direction may take one of so many file handles, because clients need them more.
const HANDLES_PER_LEG_MIN: usize = 8;

/// The other nodes of a topic, each with its epoch.
pub(crate) type Processes = Arc<[(MemberId, u64)]>;

/// Why a lookup consumer lacks legs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Limit {
    Notes,
    Legs,
    TopicNodes,
    ChannelConsumers,
    Security,
}

impl Limit {
    pub(crate) const ALL: [Self; 5] =
        [Self::Notes, Self::Legs, Self::TopicNodes, Self::ChannelConsumers, Self::Security];

    /// Its label in the metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Notes => "notes",
            Self::Legs => "legs",
            Self::TopicNodes => "topic_nodes",
            Self::ChannelConsumers => "channel_consumers",
            Self::Security => "security",
        }
    }
}

/// See the [module](self).
pub(crate) struct LookupConsumers {
    registry: Arc<Registry>,
    /// What the node's port requires of a client.
    required: Protection,
    limits_consumers: bool,
    notes: watch::Sender<LookupNotes>,
    watches: TopicWatches<Processes>,
    outgoing: Arc<Semaphore>,
    incoming: Arc<Semaphore>,
    reached: [AtomicU64; Limit::ALL.len()],
}

impl LookupConsumers {
    pub(super) fn new(registry: &Arc<Registry>, options: &Options) -> Arc<Self> {
        let legs_max = LEGS_MAX.min(process_limit() / HANDLES_PER_LEG_MIN);
        Arc::new(Self {
            registry: Arc::clone(registry),
            required: Protection {
                has_tls: options.tls_required != TlsRequired::No,
                has_secret: !options.auth_file.is_empty()
                    || !options.auth_http_addresses.is_empty(),
            },
            limits_consumers: options.max_channel_consumers > 0,
            notes: watch::Sender::default(),
            watches: TopicWatches::default(),
            outgoing: Arc::new(Semaphore::new(legs_max)),
            incoming: Arc::new(Semaphore::new(legs_max)),
            reached: Default::default(),
        })
    }

    /// Takes the notes that gossip brings. Never returns.
    pub(crate) async fn receive_notes(self: Arc<Self>) {
        loop {
            let received = self.registry.cluster().handle().lookup_notes().await;
            let now = self.registry.clock().moment();
            self.notes.send_modify(|notes| {
                for LookupNote { topic, caller, listed } in received {
                    let listed = listed.iter().map(|node| node.0).collect();
                    if !notes.insert(topic, caller, listed, now) {
                        self.count(Limit::Notes);
                    }
                }
            });
        }
    }

    /// Waits for the note of a subscription. Returns the nodes that it lists, or `None` if the
    /// client is no lookup consumer.
    pub(crate) async fn note_of(
        &self,
        topic: &TopicName,
        client: SocketAddr,
        subscribed_at: Moment,
    ) -> Option<Vec<MemberId>> {
        let own = self.registry.cluster().handle().local_address().ip();
        let caller = caller_address(client.ip(), own);
        let mut listed = None;
        let mut notes = self.notes.subscribe();
        let found = notes.wait_for(|notes| {
            listed = notes.find(topic, caller, subscribed_at).map(<[_]>::to_vec);
            listed.is_some()
        });
        drop(tokio::time::timeout(NOTE_AFTER_MAX, found).await);
        listed
    }

    /// Follows the other nodes of a topic, for as long as the receiver is kept.
    pub(crate) fn watch(&self, topic: &TopicName) -> watch::Receiver<Option<Processes>> {
        let registry = Arc::clone(&self.registry);
        self.watches.watch(topic, |topic, report| follow(registry, topic, report))
    }

    /// Checks that a client may have a leg that begins or ends at this node.
    pub(crate) fn admit(&self, client: Protection) -> Result<(), Limit> {
        let gossip = self.registry.cluster().handle();
        // The tunnel of a leg is as private as gossip, and has no check of its own.
        let would_expose = client != Protection::default() && !gossip.is_encrypted();
        if would_expose || !client.covers(self.required) {
            Err(self.count(Limit::Security))
        } else if self.limits_consumers {
            // A leg would take the place of a client.
            Err(self.count(Limit::ChannelConsumers))
        } else {
            Ok(())
        }
    }

    /// Takes a place for a leg to another node.
    pub(super) fn place_for_outgoing(&self) -> Result<OwnedSemaphorePermit, Limit> {
        Arc::clone(&self.outgoing).try_acquire_owned().map_err(|_| self.count(Limit::Legs))
    }

    /// Takes a place for a leg from another node.
    pub(crate) fn place_for_incoming(&self) -> Result<OwnedSemaphorePermit, Limit> {
        Arc::clone(&self.incoming).try_acquire_owned().map_err(|_| self.count(Limit::Legs))
    }

    /// Counts that a limit was reached.
    pub(crate) fn count(&self, limit: Limit) -> Limit {
        self.reached[limit as usize].fetch_add(1, Ordering::Relaxed);
        limit
    }

    /// How often a limit was reached.
    pub(crate) fn times_reached(&self, limit: Limit) -> u64 {
        self.reached[limit as usize].load(Ordering::Relaxed)
    }
}

async fn follow(registry: Arc<Registry>, topic: TopicName, report: Report<Processes>) {
    let gossip = registry.cluster().handle();
    loop {
        let watch = gossip.watch(&topic);
        let is_sharded = registry.policies().rules(&topic, None).scope == Some(Scope::Node);
        let nodes = gossip.view().nodes_for_legs(&topic).filter(|_| !is_sharded);
        let others = gossip.other_processes(&nodes.unwrap_or_default());
        report.send(others.into_iter().map(|(node, epoch)| (node.0, epoch)).collect());
        tokio::select! {
            Some(()) = async { watch?.changed().await.then_some(()) } => {}
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}
