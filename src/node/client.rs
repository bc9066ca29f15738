//! A connected client: its data for `/stats`, and the signal that wakes its connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use grapevine_auth::Permissions;
use grapevine_broker::{ConsumerId, Signal};
use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, ClientSettings, ClientState, TopicName};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The layers between a client's frames and its socket, as `/stats` shows them.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Layers {
    /// `None`: no TLS.
    pub tls: Option<TlsFacts>,
    /// Snappy, on top of TLS if there is any.
    pub is_snappy: bool,
    /// Deflate, on top of TLS if there is any.
    pub is_deflate: bool,
}

/// Result of a TLS handshake.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TlsFacts {
    /// `TLS1.2` or `TLS1.3`.
    pub version: &'static str,
    /// The IANA name, as `TLS_AES_128_GCM_SHA256`.
    pub cipher_suite: String,
    /// Common name of the client's certificate; empty without one.
    pub common_name: String,
}

/// What protects the connection of a client.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Protection {
    pub(crate) has_tls: bool,
    pub(crate) has_secret: bool,
}

impl Protection {
    /// Whether it has all that is `required`.
    pub(crate) const fn covers(self, required: Self) -> bool {
        (self.has_tls || !required.has_tls) && (self.has_secret || !required.has_secret)
    }
}

/// Wakes a connection's task from other tasks.
#[derive(Debug, Default)]
pub struct Wake {
    notify: Notify,
    is_closed: AtomicBool,
    is_forwarded: AtomicBool,
    is_counted_elsewhere: AtomicBool,
    is_at_own_gateway: AtomicBool,
    is_lookup_leg: AtomicBool,
}

/// What a lookup consumer has through its legs. `/stats` adds it to its own subscription.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LegCounts {
    pub(crate) ready: u64,
    pub(crate) in_flight: u64,
    pub(crate) messages: u64,
    pub(crate) finished: u64,
    pub(crate) requeued: u64,
}

/// An id that no other consumer or listener of this process has.
pub(crate) fn next_consumer_id() -> ConsumerId {
    static LAST_ID: AtomicU64 = AtomicU64::new(0);
    ConsumerId(LAST_ID.fetch_add(1, Ordering::Relaxed) + 1)
}

impl Wake {
    pub(crate) fn set_at_own_gateway(&self, is_at_own_gateway: bool) {
        self.is_at_own_gateway.store(is_at_own_gateway, Ordering::Relaxed);
    }

    /// Returns after a call of [`Signal::wake`] or [`Signal::close`] since the last return.
    pub(crate) async fn wait(&self) {
        self.notify.notified().await;
    }

    /// See [`Signal::is_forwarded`].
    pub(crate) fn set_forwarded(&self, is_forwarded: bool) {
        self.is_forwarded.store(is_forwarded, Ordering::Relaxed);
    }

    /// See [`Signal::is_counted_elsewhere`].
    pub(crate) fn set_counted_elsewhere(&self, is_counted_elsewhere: bool) {
        self.is_counted_elsewhere.store(is_counted_elsewhere, Ordering::Relaxed);
    }

    /// See [`Signal::is_lookup_leg`].
    pub(crate) fn set_lookup_leg(&self) {
        self.is_lookup_leg.store(true, Ordering::Relaxed);
    }

    /// Whether the connection must end.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

impl Signal for Wake {
    fn wake(&self) {
        self.notify.notify_one();
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    fn is_forwarded(&self) -> bool {
        self.is_forwarded.load(Ordering::Relaxed)
    }

    fn is_at_own_gateway(&self) -> bool {
        self.is_at_own_gateway.load(Ordering::Relaxed)
    }

    fn is_counted_elsewhere(&self) -> bool {
        self.is_counted_elsewhere.load(Ordering::Relaxed)
    }

    fn is_lookup_leg(&self) -> bool {
        self.is_lookup_leg.load(Ordering::Relaxed)
    }
}

/// So a gateway's legs wake the task of their client.
impl std::task::Wake for Wake {
    fn wake(self: Arc<Self>) {
        self.notify.notify_one();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.notify.notify_one();
    }
}

/// One connection, from its magic to its end. The connection's task writes, and `/stats` reads.
#[derive(Debug)]
pub struct Client {
    /// Unique within the process.
    pub id: ConsumerId,
    /// `ip:port`, or `@` for a unix socket.
    pub remote_address: String,
    /// Unix seconds.
    pub connect_ts: i64,
    /// Wakes and closes its task.
    pub wake: Arc<Wake>,
    state: AtomicU8,
    settings: Mutex<Arc<ClientSettings>>,
    /// Whether the `msg_timeout` of the settings is the client's own, and not the node's default.
    has_own_msg_timeout: AtomicBool,
    gateway_process: Mutex<Option<(NodeId, u64)>>,
    layers: Mutex<Layers>,
    subscription: Mutex<Option<(TopicName, ChannelName)>>,
    published: Mutex<BTreeMap<TopicName, u64>>,
    permissions: Mutex<Option<Arc<Permissions>>>,
    leg_counts: Mutex<LegCounts>,
}

impl Client {
    /// A client that has just come.
    pub(crate) fn connected(remote_address: String, settings: ClientSettings) -> Arc<Self> {
        Arc::new(Self::new(
            next_consumer_id(),
            remote_address,
            grapevine_clock::wall_ns() / 1_000_000_000,
            settings,
        ))
    }

    pub(crate) fn new(
        id: ConsumerId,
        remote_address: String,
        connect_ts: i64,
        settings: ClientSettings,
    ) -> Self {
        Self {
            id,
            remote_address,
            connect_ts,
            wake: Arc::default(),
            state: AtomicU8::new(0),
            settings: Mutex::new(Arc::new(settings)),
            has_own_msg_timeout: AtomicBool::new(false),
            gateway_process: Mutex::default(),
            layers: Mutex::default(),
            subscription: Mutex::new(None),
            published: Mutex::new(BTreeMap::new()),
            permissions: Mutex::new(None),
            leg_counts: Mutex::default(),
        }
    }

    /// nsqd's number of the state: 0 init, 3 subscribed, 4 closing.
    pub fn state(&self) -> u8 {
        self.state.load(Ordering::Relaxed)
    }

    pub(crate) fn set_state(&self, state: ClientState) {
        self.state.store(state.as_number(), Ordering::Relaxed);
    }

    /// The negotiated settings.
    pub fn settings(&self) -> Arc<ClientSettings> {
        Arc::clone(&self.settings.lock())
    }

    pub(crate) fn set_settings(&self, settings: ClientSettings) {
        *self.settings.lock() = Arc::new(settings);
    }

    /// For a leg: the node and the epoch of its gateway, if it has named them.
    pub(crate) fn gateway_process(&self) -> Option<(NodeId, u64)> {
        *self.gateway_process.lock()
    }

    /// Takes that process from the body of the leg's IDENTIFY.
    pub(crate) fn note_gateway_process(&self, identify: &[u8]) {
        #[derive(serde::Deserialize)]
        struct OfLeg {
            gateway_process: (u64, u64),
        }
        if let Ok(OfLeg { gateway_process: (node, epoch) }) = serde_json::from_slice(identify) {
            *self.gateway_process.lock() = Some((NodeId(node), epoch));
        }
    }

    /// The `msg_timeout` that the client has asked for, if any.
    pub(crate) fn own_msg_timeout(&self) -> Option<Duration> {
        self.has_own_msg_timeout.load(Ordering::Relaxed).then(|| self.settings().msg_timeout)
    }

    pub(crate) fn note_own_msg_timeout(&self) {
        self.has_own_msg_timeout.store(true, Ordering::Relaxed);
    }

    /// TLS and compression.
    pub fn layers(&self) -> Layers {
        self.layers.lock().clone()
    }

    pub(crate) fn change_layers(&self, change: impl FnOnce(&mut Layers)) {
        change(&mut self.layers.lock());
    }

    /// The topic and the channel of the subscription.
    pub fn subscription(&self) -> Option<(TopicName, ChannelName)> {
        self.subscription.lock().clone()
    }

    pub(crate) fn set_subscription(&self, topic: TopicName, channel: ChannelName) {
        *self.subscription.lock() = Some((topic, channel));
    }

    /// Permissions that AUTH granted; `None` before it.
    pub(crate) fn permissions(&self) -> Option<Arc<Permissions>> {
        self.permissions.lock().clone()
    }

    pub(crate) fn set_permissions(&self, permissions: &Arc<Permissions>) {
        *self.permissions.lock() = Some(Arc::clone(permissions));
    }

    pub(crate) fn protection(&self) -> Protection {
        let has_tls = self.layers.lock().tls.is_some();
        Protection { has_tls, has_secret: self.permissions.lock().is_some() }
    }

    pub(crate) fn leg_counts(&self) -> LegCounts {
        *self.leg_counts.lock()
    }

    pub(crate) fn set_leg_counts(&self, counts: LegCounts) {
        *self.leg_counts.lock() = counts;
    }

    /// Shows the rights, TLS and compression of `other`. A leg in memory has none of its own, and
    /// must not look like a client without them.
    pub(crate) fn stand_for(&self, other: &Self) {
        *self.permissions.lock() = other.permissions();
        *self.layers.lock() = other.layers();
    }

    /// Messages published per topic.
    pub fn published(&self) -> BTreeMap<TopicName, u64> {
        self.published.lock().clone()
    }

    pub(crate) fn count_published(&self, topic: &TopicName, count: u64) {
        let mut published = self.published.lock();
        match published.get_mut(topic) {
            Some(before) => *before += count,
            None => {
                published.insert(topic.clone(), count);
            }
        }
    }
}
