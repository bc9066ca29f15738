//! The streams that this node opens to send requests. One opens with the first request for its
//! node, opens again after a failure, and ends when it is not needed.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use std::time::Duration;

use bytes::Bytes;
use grapevine_gossip::NodeId;
use grapevine_gossip::agent::Member;
use grapevine_gossip::peer_stream::{self, Stream};
use grapevine_net::task;
use grapevine_protocol::documents::MemberState;
use grapevine_replication::Peers;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::Forwarder;
use super::messages::{GREET_MAX, MESSAGES_TOGETHER_MAX, Message, Reader, Writer};
use super::request::Reply;

/// A stream that was silent for longer gets no new requests, since their end would be unclear.
const TRUSTED_SILENCE_MAX: Duration = Duration::from_secs(3);

/// The pause before a stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// A stream ends when no request has asked for it for this time.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The streams to other nodes.
#[derive(Default)]
pub(super) struct Links {
    by_node: Mutex<BTreeMap<NodeId, Link>>,
}

struct Link {
    /// The budgets of the topics limit this queue.
    calls: mpsc::UnboundedSender<Call>,
    /// Until when it gets new requests, unless the other node is heard again.
    usable_until: Instant,
    wanted_at: Instant,
}

/// A request that is not sent yet.
struct Call {
    request: Bytes,
    reply: oneshot::Sender<Reply>,
}

/// Those who wait for replies, by the numbers of their requests.
type Unanswered = Mutex<HashMap<u64, oneshot::Sender<Reply>>>;

impl Call {
    fn refuse(self) {
        // The caller may have given up.
        let _ = self.reply.send(Reply::NotHome);
    }
}

impl Links {
    /// Whether the stream to `node` gets requests; `None` if there is none.
    fn is_usable(&self, node: NodeId) -> Option<bool> {
        let mut by_node = self.by_node.lock();
        let link = by_node.get_mut(&node)?;
        link.wanted_at = Instant::now();
        Some(link.wanted_at < link.usable_until)
    }

    fn set_usable_for(&self, node: NodeId, time: Duration) {
        if let Some(link) = self.by_node.lock().get_mut(&node) {
            link.usable_until = Instant::now() + time;
        }
    }

    fn is_idle(&self, node: NodeId) -> bool {
        self.by_node.lock().get(&node).is_none_or(|link| link.wanted_at.elapsed() >= IDLE_MAX)
    }
}

/// The other nodes, as far as requests can reach them.
#[derive(Clone, Copy)]
pub(super) struct Nodes<'a> {
    forwarder: &'a Arc<Forwarder>,
}

impl<'a> Nodes<'a> {
    pub(super) const fn new(forwarder: &'a Arc<Forwarder>) -> Self {
        Self { forwarder }
    }

    /// Sends a request to `node`. The reply is [`Reply::NotHome`] if it never leaves this node.
    pub(super) fn call(self, node: NodeId, request: Bytes) -> impl Future<Output = Reply> + use<> {
        let (reply, replied) = oneshot::channel();
        let mut by_node = self.forwarder.links.by_node.lock();
        let link = by_node.entry(node).or_insert_with(|| {
            let (calls, queue) = mpsc::unbounded_channel();
            task::spawn(run_link(Arc::clone(self.forwarder), node, queue));
            let now = Instant::now();
            Link { calls, usable_until: now + GREET_MAX, wanted_at: now }
        });
        if let Err(unsent) = link.calls.send(Call { request, reply }) {
            // Its task has panicked. The next request begins another one.
            by_node.remove(&node);
            unsent.0.refuse();
        }
        async { replied.await.unwrap_or(Reply::Lost) }
    }

    /// The other members that run and store messages.
    fn living(self) -> impl Iterator<Item = Member> {
        let (me, _) = self.forwarder.registry.replication().identity();
        self.forwarder.registry.cluster().handle().members().into_iter().filter(move |member| {
            member.node != me && member.state != MemberState::Down && member.stores_messages()
        })
    }

    fn address(self, node: NodeId) -> Option<SocketAddr> {
        self.living().find(|member| member.node == node).map(|member| member.address)
    }
}

impl Peers for Nodes<'_> {
    fn is_alive(&self, node: NodeId) -> bool {
        self.address(node).is_some() && !self.forwarder.registry.replication().is_hanging(node)
    }

    /// A living node counts as reachable until an attempt has shown otherwise.
    fn has_stream(&self, node: NodeId) -> bool {
        self.forwarder.links.is_usable(node).unwrap_or_else(|| self.is_alive(node))
    }

    fn connected(&self) -> Vec<NodeId> {
        let links = &self.forwarder.links;
        let replication = self.forwarder.registry.replication();
        let nodes =
            self.living().map(|member| member.node).filter(|it| !replication.is_hanging(*it));
        nodes.filter(|node| links.is_usable(*node).unwrap_or(true)).collect()
    }
}

/// Keeps a stream to `node` open, while that node lives and requests ask for it.
async fn run_link(
    forwarder: Arc<Forwarder>,
    node: NodeId,
    mut calls: mpsc::UnboundedReceiver<Call>,
) {
    let links = &forwarder.links;
    forwarder.note_use();
    while let Some(address) = Nodes::new(&forwarder).address(node).filter(|_| !links.is_idle(node))
    {
        if let Err(error) = converse(&forwarder, node, address, &mut calls).await {
            debug!(%node, %address, %error, "a stream for forwarding has failed");
            forwarder.registry.replication().doubt_connection(node);
        }
        links.set_usable_for(node, Duration::ZERO);
        refuse_all(&mut calls);
        sleep(REOPEN_PAUSE).await;
    }
    links.by_node.lock().remove(&node);
    refuse_all(&mut calls);
}

fn refuse_all(calls: &mut mpsc::UnboundedReceiver<Call>) {
    while let Ok(call) = calls.try_recv() {
        call.refuse();
    }
}

/// Opens a stream, and runs it until it fails or is idle. Requests without a reply are then lost.
async fn converse(
    forwarder: &Forwarder,
    node: NodeId,
    address: SocketAddr,
    calls: &mut mpsc::UnboundedReceiver<Call>,
) -> io::Result<()> {
    let gossip = forwarder.registry.cluster().handle();
    let mut stream =
        timeout(GREET_MAX, Stream::open(gossip, peer_stream::FORWARDING, address)).await??;
    if stream.peer().node != node {
        return Err(io::Error::other("another node has the address"));
    }
    let links = &forwarder.links;
    let unanswered = Unanswered::default();
    let is_idle = || links.is_idle(node);
    let conversed = stream.run(|reader, writer| async {
        tokio::select! {
            ended = read_replies(Reader::new(reader), links, node, &unanswered) => ended,
            ended = write_requests(Writer::new(writer), calls, &unanswered, is_idle) => ended,
        }
    });
    conversed.await
}

async fn read_replies(
    mut reader: Reader<'_>,
    links: &Links,
    node: NodeId,
    unanswered: &Unanswered,
) -> io::Result<()> {
    loop {
        links.set_usable_for(node, TRUSTED_SILENCE_MAX);
        while let Some(message) = reader.take()? {
            if let Some(reply) = unanswered.lock().remove(&message.number) {
                // The caller may have given up.
                let _ = reply.send(Reply::decode(message.bytes));
            }
        }
        reader.fill().await?;
    }
}

async fn write_requests(
    mut writer: Writer<'_>,
    calls: &mut mpsc::UnboundedReceiver<Call>,
    unanswered: &Unanswered,
    is_idle: impl Fn() -> bool,
) -> io::Result<()> {
    let mut number = 0;
    loop {
        let first = writer.wait_for(calls.recv()).await?.flatten();
        if first.is_none() && is_idle() {
            return Ok(());
        }
        // One at a time, so that a failure leaves the others in the queue, known to be unsent.
        let more = std::iter::from_fn(|| calls.try_recv().ok());
        for call in first.into_iter().chain(more).take(MESSAGES_TOGETHER_MAX) {
            if !call.reply.is_closed() {
                number += 1;
                unanswered.lock().insert(number, call.reply);
                writer.push(&Message { number, bytes: call.request }).await?;
            }
        }
        writer.flush().await?;
    }
}
