//! Closes the connections of clients that wait for a disk that hangs, so that they try another
//! node. These are publishers, and the consumers of a topic whose home this node was.
//!
//! A client's task cannot do that itself, because its thread may be inside the write. So the
//! socket is shut down from outside, by its number.

use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nix::sys::socket::{Shutdown, SockaddrStorage, getpeername, shutdown};
use parking_lot::Mutex;

/// Topics whose files still answer need less time for a publish.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// All accepted connections, by their ids.
static CONNECTIONS: Mutex<BTreeMap<u64, Watched>> = Mutex::new(BTreeMap::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    static OWN: Registration;
}

/// The side of a connection's task.
struct Registration {
    id: u64,
    /// Counts up when a [`DiskWait`] begins and when it ends, so it is odd in between.
    count: Arc<AtomicU64>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        CONNECTIONS.lock().remove(&self.id);
    }
}

/// The watcher's side.
struct Watched {
    socket: RawFd,
    /// A heartbeat task may have closed the socket, and its number may belong to another one.
    peer: Option<SockaddrStorage>,
    count: Arc<AtomicU64>,
    last_count: u64,
    waited: Duration,
}

/// Watches `connection`, which serves `socket`.
pub(crate) fn watch_client(
    socket: RawFd,
    connection: impl Future<Output = ()>,
) -> impl Future<Output = ()> {
    let own = Registration { id: NEXT_ID.fetch_add(1, Relaxed), count: Arc::default() };
    let watched = Watched {
        socket,
        peer: getpeername(socket).ok(),
        count: Arc::clone(&own.count),
        last_count: 0,
        waited: Duration::ZERO,
    };
    CONNECTIONS.lock().insert(own.id, watched);
    OWN.scope(own, connection)
}

/// Says that the client of this task depends on the disk, until it is dropped.
pub(crate) struct DiskWait(());

impl DiskWait {
    pub(crate) fn begin() -> Self {
        advance_count(1);
        Self(())
    }
}

impl Drop for DiskWait {
    fn drop(&mut self) {
        advance_count(0);
    }
}

/// Gives the count of this task's connection, if it has one, a new value with this lowest bit.
fn advance_count(lowest_bit: u64) {
    let _ = OWN.try_with(|own| {
        own.count.store((own.count.load(Relaxed) | 1) + 1 + lowest_bit, Relaxed);
    });
}

/// Closes the connections whose wait does not end. Call this once in each `period` while other
/// nodes go on without this one.
pub(crate) fn close_waiting_clients(period: Duration) {
    for it in CONNECTIONS.lock().values_mut() {
        let count = it.count.load(Relaxed);
        let has_stayed = std::mem::replace(&mut it.last_count, count) == count && count & 1 == 1;
        it.waited = if has_stayed { it.waited + period } else { Duration::ZERO };
        let socket = it.socket;
        let is_same = |peer: &mut SockaddrStorage| getpeername(socket) == Ok(*peer);
        if it.waited >= WAIT_MAX && it.peer.take_if(is_same).is_some() {
            // The client may have left already.
            let _ = shutdown(socket, Shutdown::Both);
        }
    }
}
