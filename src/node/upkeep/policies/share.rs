//! Exchanges policies with other nodes.
//!
//! Every few seconds a node and a random member send each other their policies, and both keep the
//! newer ones. After a change a node also calls some members at once. So a change reaches all nodes
//! after a few rounds, even nodes that were away. The streams are sealed with gossip's key, if
//! there is one.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::side::{self, Side};
use grapevine_net::{sockets, task};
use rand::seq::IteratorRandom as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tracing::{debug, warn};

use super::Document;
use crate::node::registry::Registry;

/// Time between two exchanges that a node begins.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// Longest time for one exchange.
const EXCHANGE_MAX: Duration = Duration::from_secs(5);

/// Number of members that are told of a change at once.
const TOLD_MAX: usize = 8;

/// Exchanges policies, for ever. `streams`: those that other nodes open.
pub(in crate::node) async fn run(registry: Arc<Registry>, mut streams: mpsc::Receiver<TcpStream>) {
    let mut rounds = tokio::time::interval(EXCHANGE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let calls = tokio::select! {
            Some(stream) = streams.recv() => {
                task::spawn(within(Arc::clone(&registry), accept(Arc::clone(&registry), stream)));
                continue;
            }
            _ = rounds.tick() => 1,
            () = registry.policies.changed.notified() => TOLD_MAX,
        };
        for address in some_members(&registry, calls) {
            task::spawn(within(Arc::clone(&registry), call(Arc::clone(&registry), address)));
        }
    }
}

/// Addresses of random members that are alive.
fn some_members(registry: &Registry, count: usize) -> Vec<SocketAddr> {
    let handle = registry.cluster().handle();
    let (me, members) = (handle.identity().0, handle.members());
    let others = members.iter().filter(|member| member.node != me && member.state == "alive");
    others.map(|member| member.address).sample(&mut rand::rng(), count)
}

/// Runs one exchange, and puts the received policies in force if they are newer.
async fn within(registry: Arc<Registry>, exchange: impl Future<Output = io::Result<Document>>) {
    let outcome = tokio::time::timeout(EXCHANGE_MAX, exchange).await;
    let theirs = match outcome.unwrap_or_else(|late| Err(late.into())) {
        Ok(theirs) if theirs > registry.policies.document() => theirs,
        Ok(_) => return,
        Err(error) => return debug!(%error, "no exchange of policies"),
    };
    let taken = task::blocking(move || registry.adopt_policies(theirs));
    if let Ok(Err(error)) = taken.await {
        warn!(%error, "another node has policies that this build cannot read");
    }
}

async fn call(registry: Arc<Registry>, address: SocketAddr) -> io::Result<Document> {
    let mut stream = TcpStream::connect(address).await?;
    sockets::ready(&stream);
    stream.write_all(&side::POLICIES).await?;
    let handle = registry.cluster().handle();
    let side = handle.greet(&mut stream, handle.identity(), true).await?;
    exchange(&registry, stream, side).await
}

async fn accept(registry: Arc<Registry>, mut stream: TcpStream) -> io::Result<Document> {
    sockets::ready(&stream);
    let mut first = [0; side::POLICIES.len()];
    stream.read_exact(&mut first).await?;
    if first != side::POLICIES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "unknown kind of stream"));
    }
    let handle = registry.cluster().handle();
    let side = handle.greet(&mut stream, handle.identity(), false).await?;
    exchange(&registry, stream, side).await
}

/// Sends the policies of this node, and returns those of the other one.
async fn exchange(registry: &Registry, mut stream: TcpStream, side: Side) -> io::Result<Document> {
    let (mut takes, mut gives) = side.split();
    let own = gives.seal(&registry.policies.document().encode());
    let (mut reader, mut writer) = stream.split();
    let write = async {
        writer.write_u32(own.len() as u32).await?;
        writer.write_all(&own).await
    };
    let read = async {
        let length = reader.read_u32().await? as usize;
        if length > side::FRAME_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "too long"));
        }
        let mut frame = vec![0; length];
        reader.read_exact(&mut frame).await?;
        Ok(frame)
    };
    let ((), frame) = tokio::try_join!(write, read)?;
    let document = Document::decode(&takes.open(&frame)?);
    document.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no policies"))
}
