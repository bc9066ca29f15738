//! The requests with which a node listens at other nodes, for its HTTP workers.
//!
//! Such a request stays open from one take to the next. While it does, its node has no message for
//! these workers, and takes that wait need not ask there.

use std::collections::HashMap;
use std::sync::Arc;

use grapevine_auth::Secret;
use grapevine_net::task;
use grapevine_protocol::{ChannelName, TopicName};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::directory::Peer;
use super::http_consumer::WAITING_MAX;

/// Most interests that outlast their takes.
const INTERESTS_MAX: usize = WAITING_MAX;

/// Other nodes check the secret of each request, so callers with different secrets share none.
type Key = (TopicName, ChannelName, Option<Vec<u8>>);

/// All interests of a node.
#[derive(Default)]
pub(crate) struct Interests(Mutex<HashMap<Key, Arc<Interest>>>);

impl Interests {
    pub(crate) fn of(
        &self,
        topic: &TopicName,
        channel: &ChannelName,
        secret: Option<&Secret>,
    ) -> Arc<Interest> {
        // An open request would keep an ephemeral channel alive after its last take.
        if topic.is_ephemeral() || channel.is_ephemeral() {
            return Arc::default();
        }
        let key = (topic.clone(), channel.clone(), secret.map(|it| it.as_bytes().to_vec()));
        let mut all = self.0.lock();
        if all.len() >= INTERESTS_MAX && !all.contains_key(&key) {
            all.retain(|_, it| Arc::strong_count(it) > 1 || it.listens_anywhere());
            if all.len() >= INTERESTS_MAX {
                return Arc::default();
            }
        }
        Arc::clone(all.entry(key).or_default())
    }
}

/// The open requests for one channel.
#[derive(Default)]
pub(crate) struct Interest {
    /// By the TCP address of the node. Each is closed when its request has ended, and dropping it
    /// ends the request.
    requests: Mutex<HashMap<String, oneshot::Sender<()>>>,
    ends: watch::Sender<()>,
}

impl Interest {
    /// Changes whenever a request ends, so that its node may have a message.
    pub(crate) fn watch(&self) -> watch::Receiver<()> {
        self.ends.subscribe()
    }

    pub(crate) fn listens_at(&self, peer: &Peer) -> bool {
        self.requests.lock().get(&peer.tcp).is_some_and(|it| !it.is_closed())
    }

    fn listens_anywhere(&self) -> bool {
        self.requests.lock().values().any(|it| !it.is_closed())
    }

    /// Runs `request`, unless one to that node is open.
    pub(crate) fn listen(&self, peer: &Peer, request: impl Future<Output = ()> + Send + 'static) {
        let mut requests = self.requests.lock();
        if requests.get(&peer.tcp).is_some_and(|it| !it.is_closed()) {
            return;
        }
        let (handle, cancelled) = oneshot::channel();
        requests.insert(peer.tcp.clone(), handle);
        let ends = self.ends.clone();
        task::spawn(async move {
            tokio::select! {
                () = request => {}
                _ = cancelled => {}
            }
            ends.send_replace(());
        });
    }

    /// Ends the requests to all nodes but these. A node that is gone may never answer.
    pub(crate) fn keep_only(&self, peers: &[Peer]) {
        self.requests.lock().retain(|tcp, _| peers.iter().any(|peer| peer.tcp == *tcp));
    }
}
