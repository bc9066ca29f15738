//! Keeps the open streams in step with this node's keys.
//!
//! | the other end sends with a key that | the stream |
//! |---|---|
//! | is no longer accepted | ends |
//! | one of the two nodes uses | goes on |
//! | neither uses, and its change is unread | goes on, and this node reports that key as used |
//!
//! The last row keeps `grapevine key status` from saying that the key may be removed.
//!
//! ```text
//! Handle::set_keys -> OpenStreams::review
//!   Writer::wait_for       sends an empty frame with the new key; Reader::read follows it there
//!   Stream::run            gives its work up if the other end's key is no longer accepted
//!   Cluster::report_keys   gossips the old key as used while a stream has not left it
//! ```

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::greeting::Greeted;
use super::invalid;
use crate::NodeId;
use crate::agent::Shared;
use crate::cluster::{Cluster, ClusterTime};
use crate::envelope::{Key, Keyring, OpenError};
use crate::node_state::ProducerId;

/// The keys that a writer shall change to. Here and below, `None` stands for no encryption.
pub(super) type NewKeys = mpsc::UnboundedReceiver<Option<Key>>;

/// The open streams. Their lock is taken after that of the cluster, and never for a usual frame.
#[derive(Debug, Default)]
pub(in crate::agent) struct OpenStreams(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_number: BTreeMap<u64, Open>,
    count: u64,
}

/// A stream ends when this is dropped. It has whole keys, since an id may get another secret.
#[derive(Debug)]
struct Open {
    node: NodeId,
    takes: Option<Key>,
    sends: Option<Key>,
    new_keys: mpsc::UnboundedSender<Option<Key>>,
    _revoke: oneshot::Sender<()>,
}

impl Open {
    /// Lets the writer change to the key in use. Returns whether the stream may go on.
    fn follow(&mut self, ring: &Keyring) -> bool {
        let used = ring.key(ring.used());
        if self.sends.as_ref() != used {
            self.sends = used.cloned();
            let _ = self.new_keys.send(used.cloned()); // the stream may just be ending
        }
        ring.accepts(self.takes.as_ref())
    }
}

impl OpenStreams {
    /// Applies the table at the top of this file. Call it after a change of the keys, and now and
    /// then for the changes of other nodes.
    pub(in crate::agent) fn review(&self, cluster: &mut Cluster, now: ClusterTime) {
        let Some(ring) = cluster.keys() else { return };
        let used_by = |node| {
            let record = cluster.catalogue().node_state(node)?.record(ProducerId::NSQD)?;
            Some(record.keys.used())
        };
        let mut still_used = None;
        let mut table = self.0.lock();
        let before = table.by_number.len();
        table.by_number.retain(|_, open| {
            let id = open.takes.as_ref().map_or(0, |key| key.id);
            let is_behind = id != ring.used() && used_by(open.node) != Some(id);
            let goes_on = open.follow(ring);
            if goes_on && is_behind {
                still_used = Some(id);
            }
            goes_on
        });
        let streams = before - table.by_number.len();
        drop(table);
        if streams > 0 {
            tracing::info!(streams, "streams to other nodes are closed; their key is out of use");
        }
        cluster.report_keys(now, still_used);
    }
}

/// A stream's place among the open ones, which it leaves when this is dropped.
#[derive(Debug)]
pub(super) struct Registration {
    shared: Arc<Shared>,
    number: u64,
}

/// Notes a new stream. Also returns the keys for its writer, and the signal for its end.
pub(super) fn register(
    shared: &Arc<Shared>,
    greeted: &Greeted,
) -> io::Result<(Registration, NewKeys, oneshot::Receiver<()>)> {
    let (new_keys, keys_for_writer) = mpsc::unbounded_channel();
    let (revoke, is_revoked) = oneshot::channel();
    let mut open = Open {
        node: greeted.peer.node,
        takes: greeted.key.clone(),
        sends: greeted.key.clone(),
        new_keys,
        _revoke: revoke,
    };
    // The keys may have changed during the greetings.
    let cluster = shared.cluster.lock();
    if cluster.keys().is_some_and(|ring| !open.follow(ring)) {
        return Err(revoked());
    }
    let mut table = shared.open_streams.0.lock();
    table.count += 1;
    let number = table.count;
    table.by_number.insert(number, open);
    Ok((Registration { shared: Arc::clone(shared), number }, keys_for_writer, is_revoked))
}

impl Registration {
    /// Notes that the other end changes to the key with this id, and returns that key.
    pub(super) fn change_key(&self, id: u8) -> io::Result<Option<Key>> {
        let cluster = self.shared.cluster.lock();
        let ring = cluster.keys().filter(|ring| ring.accepted().any(|it| it == id));
        let key = ring.ok_or_else(|| invalid(OpenError::Key))?.key(id).cloned();
        let mut table = self.shared.open_streams.0.lock();
        table.by_number.get_mut(&self.number).ok_or_else(revoked)?.takes.clone_from(&key);
        Ok(key)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.open_streams.0.lock().by_number.remove(&self.number);
    }
}

/// The error of a stream that must end because of its key.
pub(super) fn revoked() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the key of the stream is out of use")
}
