//! Sends a [note](grapevine_gateway::LookupNotes) to the nodes of a topic after a library's lookup.
//!
//! The answer does not wait for that. The first note leaves at once, and later ones in batches.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use grapevine_gateway::{MemberId, caller_address, listed_in_note, noted_nodes};
use grapevine_gossip::message::LookupNote;
use grapevine_gossip::{Handle, NodeId};
use grapevine_net::task;
use parking_lot::Mutex;

/// The shortest time between two batches.
const NOTE_PERIOD: Duration = Duration::from_millis(100);

/// Most notes in a batch.
const BATCH_MAX: usize = 1_024;

#[derive(Debug, Default)]
struct Batch {
    /// The nodes that the first lookup has listed, by topic and by the client's address.
    lookups: HashMap<String, HashMap<IpAddr, Vec<MemberId>>>,
    len: usize,
    /// Whether a task is going to send it.
    is_due: bool,
}

/// The notes that wait to be sent.
#[derive(Debug)]
pub(crate) struct NoteSender {
    gossip: Handle,
    batch: Mutex<Batch>,
    dropped: AtomicU64,
}

impl NoteSender {
    pub(crate) fn new(gossip: Handle) -> Arc<Self> {
        Arc::new(Self { gossip, batch: Mutex::default(), dropped: AtomicU64::new(0) })
    }

    /// The number of notes that have not fitted into a batch.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Notes a lookup. Call this before its answer is made, so that the note names no node that the
    /// consumer does not get.
    pub(super) fn note(self: &Arc<Self>, topic: &str, remote: &str) {
        let Ok(client) = remote.parse::<SocketAddr>().map(|it| it.ip()) else { return };
        let mut batch = self.batch.lock();
        if batch.lookups.get(topic).is_some_and(|clients| clients.contains_key(&client)) {
            return;
        }
        if batch.len >= BATCH_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let listed = self.nodes_of(topic);
        if listed.is_empty() {
            return;
        }
        batch.lookups.entry(topic.to_owned()).or_default().insert(client, listed_in_note(listed));
        batch.len += 1;
        if !std::mem::replace(&mut batch.is_due, true) {
            task::spawn(Arc::clone(self).send_batches());
        }
    }

    /// The nodes that a lookup names, as far as they take notes.
    fn nodes_of(&self, topic: &str) -> Vec<MemberId> {
        let nodes = self.gossip.view().nodes_for_legs(topic).or_else(|| {
            let (node, record) = self.gossip.node_for_unknown_topic(topic)?;
            record.is_current_release().then(|| vec![node])
        });
        nodes.into_iter().flatten().map(|node| node.0).collect()
    }

    async fn send_batches(self: Arc<Self>) {
        loop {
            let lookups = {
                let mut batch = self.batch.lock();
                let is_due = batch.len > 0;
                std::mem::replace(&mut *batch, Batch { is_due, ..Batch::default() }).lookups
            };
            if lookups.is_empty() {
                return;
            }
            self.send(lookups);
            tokio::time::sleep(NOTE_PERIOD).await;
        }
    }

    fn send(&self, lookups: HashMap<String, HashMap<IpAddr, Vec<MemberId>>>) {
        let own = self.gossip.local_address().ip();
        let mut by_node = BTreeMap::<MemberId, Vec<LookupNote>>::new();
        for (topic, clients) in lookups {
            // A later lookup of the batch may have listed more nodes than the first one.
            let now_listed = self.nodes_of(&topic);
            for (client, listed) in clients {
                let mut nodes = [&listed[..], &now_listed].concat();
                nodes.sort_unstable();
                nodes.dedup();
                let caller = caller_address(client, own);
                let listed = listed.into_iter().map(NodeId).collect();
                let note = LookupNote { topic: topic.clone(), caller, listed };
                for node in noted_nodes(nodes, caller) {
                    by_node.entry(node).or_default().push(note.clone());
                }
            }
        }
        for (node, notes) in by_node {
            self.gossip.send_lookup_notes(NodeId(node), &notes);
        }
    }
}
