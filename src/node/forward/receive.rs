//! The streams that other nodes open. Each request runs in a task of its own, so that a topic that
//! waits for its disk holds up no other.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use grapevine_gossip::peer_stream::{self, Stream};
use grapevine_net::task::Tasks;
use grapevine_replication::{Arrival, FORWARD_WAIT_MAX};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;

use super::Forwarder;
use super::budgets::Budgets;
use super::links::Nodes;
use super::messages::{GREET_MAX, MESSAGES_TOGETHER_MAX, Message, Reader, Writer};
use super::request::{Kind, Reply, Request};
use super::{TOPIC_BYTES_MAX, channel, publish};

/// Most streams at once. Further ones are closed.
const STREAMS_MAX: usize = 4_096;

/// Most replies that wait for a stream.
const REPLIES_WAITING_MAX: usize = 1_024;

/// Most bytes of one topic from one stream. The other node keeps to half of it, but it forgets the
/// requests that it has given up, and those that it passes on are not its own.
const RECEIVED_BYTES_MAX: u32 = 2 * TOPIC_BYTES_MAX;

/// Serves the requests of other nodes.
pub(crate) async fn run(forwarder: Arc<Forwarder>) {
    let mut sockets = forwarder.registry.cluster().handle().take_streams(peer_stream::FORWARDING);
    let mut streams = Tasks::default();
    while let Some(socket) = sockets.recv().await {
        while streams.try_join_next().is_some() {}
        if streams.len() < STREAMS_MAX {
            let forwarder = Arc::clone(&forwarder);
            streams.spawn(async move {
                if let Err(error) = serve(&forwarder, socket).await {
                    debug!(%error, "a stream of forwarded requests has ended");
                }
            });
        }
    }
}

/// Serves one stream. The requests that still wait at its end are dropped.
async fn serve(forwarder: &Arc<Forwarder>, socket: TcpStream) -> io::Result<()> {
    let greeting =
        Stream::accept(forwarder.registry.cluster().handle(), peer_stream::FORWARDING, socket);
    let mut stream = timeout(GREET_MAX, greeting).await??;
    let (replies, queue) = mpsc::channel(REPLIES_WAITING_MAX);
    let served = stream.run(|reader, writer| async {
        tokio::select! {
            ended = read_requests(forwarder, Reader::new(reader), replies) => ended,
            ended = write_replies(Writer::new(writer), queue) => ended,
        }
    });
    served.await
}

async fn read_requests(
    forwarder: &Arc<Forwarder>,
    mut reader: Reader<'_>,
    replies: mpsc::Sender<Message>,
) -> io::Result<()> {
    let budgets = Budgets::new(RECEIVED_BYTES_MAX);
    let mut running = Tasks::default();
    loop {
        reader.fill().await?;
        while running.try_join_next().is_some() {}
        while let Some(Message { number, bytes }) = reader.take()? {
            let request = Request::decode(bytes.clone()).ok_or(io::ErrorKind::InvalidData)?;
            let Some(permit) = budgets.try_take(&request.topic, bytes.len()) else {
                let refusal = Message { number, bytes: Reply::NotHome.encode() };
                replies.send(refusal).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
                continue;
            };
            let forwarder = Arc::clone(forwarder);
            let replies = replies.clone();
            running.spawn(async move {
                let bytes = answer(&forwarder, request, bytes).await.encode();
                // This fails if the stream has just ended.
                let _ = replies.send(Message { number, bytes }).await;
                drop(permit);
            });
        }
    }
}

async fn write_replies(
    mut writer: Writer<'_>,
    mut queue: mpsc::Receiver<Message>,
) -> io::Result<()> {
    let mut replies = Vec::new();
    loop {
        // Without a reply in time, the flush sends a sign of life.
        writer.wait_for(queue.recv_many(&mut replies, MESSAGES_TOGETHER_MAX)).await?;
        for reply in replies.drain(..) {
            writer.push(&reply).await?;
        }
        writer.flush().await?;
    }
}

/// Carries a request out, or passes it on. `encoded` is the request as it has arrived.
async fn answer(forwarder: &Arc<Forwarder>, request: Request, encoded: Bytes) -> Reply {
    let (me, _) = forwarder.registry.replication().identity();
    let nodes = Nodes::new(forwarder);
    match Arrival::of(request.home, me, &nodes) {
        Arrival::Refuse => Reply::NotHome,
        Arrival::PassOn => {
            let reply = nodes.call(request.home, encoded);
            timeout(FORWARD_WAIT_MAX, reply).await.unwrap_or(Reply::Lost)
        }
        Arrival::Store => {
            drop(encoded);
            forwarder.registry.wait_for_policies().await;
            match request.kind {
                Kind::Publish => publish::at_home(&forwarder.registry, request).await,
                Kind::CreateChannel => channel::at_home(&forwarder.registry, request).await,
            }
        }
    }
}
