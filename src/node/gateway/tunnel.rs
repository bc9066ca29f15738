//! Carries the leg of a consumer at a node's own port to the gossip port of another node.
//!
//! ```text
//! Legs -- pipe -- carry ~~ stream ~~ carry -- pipe -- Session at the other node
//! ```
//! These legs come without any setting of the network. So they must work wherever gossip
//! does, also if the nodes cannot reach each other's TCP ports or do not trust each other's
//! certificates. The client's node has checked its permissions, as for a forwarded publish.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::peer_stream::{self, PIECE_BYTES, Reader, Stream, Writer};
use grapevine_gossip::{Handle, NodeId};
use grapevine_net::sockets;
use grapevine_net::task::{self, Tasks};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;

use super::down_members::{self, Processes};
use super::{ANSWER_TIME_MAX, Gateway, LEG_HEARTBEAT, PIPE_BYTES};
use crate::handles::Caller;
use crate::listener::{self, Port};
use crate::tcp::session::SessionOptions;
use crate::tcp::transport::Transport;

/// The first size of a read, so that idle consumers need little memory.
const PIECE_BYTES_MIN: usize = 1_024;

/// How long one direction may go on after the other has ended, to deliver the last answers.
const LINGER_MAX: Duration = Duration::from_secs(5);

/// Opens a tunnel to `node`, which gossips at `address`. The caller limits the time.
pub(super) async fn open(
    gossip: &Handle,
    node: NodeId,
    address: SocketAddr,
    down: watch::Receiver<Processes>,
) -> io::Result<DuplexStream> {
    let stream = Stream::open(gossip, peer_stream::LEG, address).await?;
    if stream.peer().node != node {
        return Err(io::Error::other("another node has the address"));
    }
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    task::spawn(carry_while_in_reach(stream, far, down));
    Ok(near)
}

/// Accepts the tunnels of other nodes until `stop`. Their consumers are served until they leave.
pub(crate) async fn accept(gateway: Arc<Gateway>, mut stop: watch::Receiver<bool>) {
    let (Some(port), Some(registry)) = (&gateway.own, gateway.registry()) else { return };
    let port = for_tunnels(port);
    let gossip = registry.cluster().handle();
    let mut sockets = gossip.take_streams(peer_stream::LEG);
    let quota = gateway.handles.quota(Caller::Client, usize::MAX);
    let down = &gateway.down_members;
    let mut watching = Tasks::default();
    let addresses = gateway.down_addresses.clone();
    watching.spawn(down_members::watch(Arc::clone(registry), down.clone(), addresses));
    loop {
        let next = async { Some((sockets.recv().await?, quota.acquire().await)) };
        let (socket, handle) = tokio::select! {
            Some(next) = next => next,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        let served = serve(gossip.clone(), socket, port.clone(), stop.clone(), down.subscribe());
        task::spawn(async move {
            if let Err(error) = served.await {
                debug!(%error, "cannot accept the leg of a consumer at another node");
            }
            drop(handle);
        });
    }
}

/// The other node chooses the heartbeats and the buffering of its legs, by its own limits.
fn for_tunnels(port: &Port) -> Port {
    let mut options = SessionOptions::clone(&port.options);
    options.server.max_heartbeat_interval = LEG_HEARTBEAT;
    options.server.min_output_buffer_timeout = Duration::ZERO;
    Port { options: Arc::new(options), ..port.clone() }
}

async fn serve(
    gossip: Handle,
    socket: TcpStream,
    port: Port,
    stop: watch::Receiver<bool>,
    down: watch::Receiver<Processes>,
) -> io::Result<()> {
    let remote = sockets::canonical(socket.peer_addr()?).to_string();
    let stream =
        timeout(ANSWER_TIME_MAX, Stream::accept(&gossip, peer_stream::LEG, socket)).await??;
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    task::spawn(listener::welcome(Transport::Pipe(near), remote, port, stop));
    carry_while_in_reach(stream, far, down).await;
    Ok(())
}

/// The heartbeats of a leg are too rare to tell that the other end is gone. The node must take its
/// messages back then, and the gateway must not deliver them out of order when the link returns.
async fn carry_while_in_reach(
    stream: Stream,
    pipe: DuplexStream,
    mut down: watch::Receiver<Processes>,
) {
    let process = (stream.peer().node, stream.peer().epoch);
    tokio::select! {
        () = carry(stream, pipe) => {}
        Ok(_) = down.wait_for(|down| down.has_process(&process)) => {}
    }
}

/// Passes bytes between the stream and the pipe, until one of them ends.
async fn carry(mut stream: Stream, pipe: DuplexStream) {
    let (from_pipe, to_pipe) = tokio::io::split(pipe);
    let carried = stream.run(|reader, writer| async {
        let mut sending = pin!(send(from_pipe, writer));
        let mut receiving = pin!(receive(reader, to_pipe));
        tokio::select! {
            _ = &mut sending => timeout(LINGER_MAX, receiving).await?,
            _ = &mut receiving => timeout(LINGER_MAX, sending).await?,
        }
    });
    if let Err(error) = carried.await {
        debug!(%error, "the tunnel of a leg has ended");
    }
}

async fn send(mut pipe: impl AsyncRead + Unpin, writer: &mut Writer) -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES_MIN];
    while let Ok(length @ 1..) = writer.wait_for(pipe.read(&mut piece)).await? {
        writer.push(&piece[..length]);
        writer.flush().await?;
        if length == piece.len() {
            piece.resize((4 * length).min(PIECE_BYTES), 0);
        }
    }
    writer.shutdown().await
}

async fn receive(reader: &mut Reader, mut pipe: impl AsyncWrite + Unpin) -> io::Result<()> {
    while let Ok(piece) = reader.read().await {
        pipe.write_all(piece).await?;
    }
    pipe.shutdown().await
}
