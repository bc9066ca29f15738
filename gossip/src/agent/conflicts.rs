//! Keeps a restored or cloned node away from its cluster while the original runs.
//!
//! Gossip alone cannot do that. To its members, a copy looks like a restart at another address, and
//! the newer epoch wins. So a process that may be a copy first asks, on a peer stream that changes
//! nothing at the other end, where its id is a member. If a process with its id answers there, the
//! later copy gives up. A node that was never restored or moved asks nothing, and never gives way.
//!
//! | A possible copy asks | So that it does not |
//! |---|---|
//! | its seeds and former members, before it serves clients | deliver anything |
//! | each address that is no member, before it calls that | join when a network comes back |
//! | its members, before it takes a greater epoch | push out an original that has returned |

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use grapevine_net::sockets;
use grapevine_net::task::{self, Tasks};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::origin::Origin;
use super::peer_stream::{IDENTITY, Stream};
use super::state::StateDir;
use super::{Config, Handle};
use crate::NodeId;
use crate::codec::{Decode, Encode, decode_frame, encode};
use crate::identity::{Identity, ProcessId};

/// Longest time for one question and its answer.
const EXCHANGE_MAX: Duration = Duration::from_secs(3);

/// Longest time in which a process tells the others that it gives up.
const TELLING_MAX: Duration = Duration::from_secs(1);

/// Most members that are asked, or told, at once.
const ADDRESSES_MAX: usize = 16;

/// Most questions that a node answers at once. Further ones wait.
const ANSWERS_MAX: usize = 64;

/// How long the other nodes report that a member has given up.
const REPORTED_FOR: Duration = Duration::from_secs(3600);

/// The frame of the node that opens the stream.
#[derive(Clone, Copy, Debug, Decode, Encode)]
enum Request {
    /// Where is my id a member?
    Ask,
    /// I have given up.
    GaveUp { address: SocketAddr },
}

/// The frame of the other node.
#[derive(Debug, Decode, Encode)]
struct Answer {
    /// The member that has the caller's id, unless it is down.
    member: Option<Identity>,
    /// Of the answering process; see [`Origin::Member`].
    copied_in: u64,
}

/// What an address knows about another process with this node's id.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Finding {
    /// No node of this cluster is there.
    Nothing,
    NoOriginal,
    /// The address does not answer.
    Silence,
    /// The id is a member at an address that does not answer. Gossip will soon know more.
    MaybeOriginal,
    Original,
}

/// This process's part in conflicts about an id or an address.
#[derive(Debug)]
pub(super) struct Conflicts {
    /// See [`Origin::Member`].
    copied_in: u64,
    /// Without seeds and former members, a copy finds no cluster that it could harm.
    calls_others: bool,
    state: StateDir,
    /// What this process has last stored.
    stored: Mutex<Option<Origin>>,
    /// The addresses of the last run: the own one, and those of the members.
    last_addresses: Vec<SocketAddr>,
    /// Why this process must end.
    gave_up: watch::Sender<Option<String>>,
    /// The last member that has given up, and when.
    reported: Mutex<Option<(SocketAddr, NodeId, Instant)>>,
}

impl Conflicts {
    /// For a process that starts in `epoch` at `address`.
    pub(super) fn new(config: &Config, state: StateDir, address: SocketAddr, epoch: u64) -> Self {
        let peers = state.peers().addrs;
        let origin = state.origin();
        let copied_in = match origin {
            _ if config.is_restored => epoch,
            Some(origin) => origin.copied_in(address, epoch),
            None => 0,
        };
        // A clone that is made before this node has met any other must know its origin too.
        if origin.is_none() {
            state.store_origin(Origin::Member { address, copied_in });
        }
        let last_addresses = origin.and_then(Origin::address).into_iter().chain(peers.clone());
        Self {
            copied_in,
            calls_others: !config.seeds.is_empty() || !peers.is_empty(),
            last_addresses: last_addresses.take(ADDRESSES_MAX).collect(),
            state,
            stored: Mutex::default(),
            gave_up: watch::Sender::default(),
            reported: Mutex::default(),
        }
    }

    const fn may_be_copy(&self) -> bool {
        self.copied_in > 0
    }

    fn store(&self, origin: Origin) {
        let mut stored = self.stored.lock();
        // Gossip goes on for a moment after this process has given up.
        if *stored != Some(origin) && *stored != Some(Origin::GaveUp) {
            *stored = Some(origin);
            self.state.store_origin(origin);
        }
    }
}

impl Handle {
    /// Returns when some member has said that this node's id is free, or none answers.
    ///
    /// # Errors
    ///
    /// The original runs. The text is for the operator.
    pub async fn look_for_original(&self) -> Result<(), String> {
        let conflicts = &self.shared.conflicts;
        if !conflicts.may_be_copy() || !conflicts.calls_others {
            return Ok(());
        }
        let mut asking = self.ask_all(conflicts.last_addresses.clone());
        for seed in self.shared.seeds.iter().take(ADDRESSES_MAX) {
            let seed = seed.clone();
            let gossip = self.clone();
            asking.spawn(async move {
                let Ok(Ok(addresses)) = timeout(EXCHANGE_MAX, sockets::resolve(&seed)).await else {
                    return Finding::Nothing;
                };
                first_answer(gossip.ask_all(addresses)).await
            });
        }
        first_answer(asking).await;
        conflicts.gave_up.borrow().clone().map_or(Ok(()), Err)
    }

    /// Resolves when this process must end because another one has its id. Returns why.
    pub async fn gave_up(&self) -> String {
        let mut gave_up = self.shared.conflicts.gave_up.subscribe();
        let why = gave_up.wait_for(Option::is_some).await.expect("this handle has the sender");
        why.clone().unwrap_or_default()
    }

    /// A sentence about the member that has lately given up, if one has.
    pub fn member_that_gave_up(&self) -> Option<String> {
        let (address, node, at) = (*self.shared.conflicts.reported.lock())?;
        let is_back = self.member_addresses().contains(&address) && at.elapsed() > EXCHANGE_MAX;
        (at.elapsed() < REPORTED_FOR && !is_back).then(|| {
            format!(
                "the node at {address} has given up, because another process has its id {node}; \
                 its disk may have messages"
            )
        })
    }

    /// Stores this node's address once it is a member there. Until then, each start is a new copy.
    pub(super) fn store_origin_of_member(&self) {
        let conflicts = &self.shared.conflicts;
        if !self.member_addresses().is_empty() {
            let address = self.local_address();
            conflicts.store(Origin::Member { address, copied_in: conflicts.copied_in });
        }
    }

    /// Whether gossip may call `to`.
    pub(super) async fn may_call(&self, to: SocketAddr) -> bool {
        if !self.shared.conflicts.may_be_copy() || self.member_addresses().contains(&to) {
            return true;
        }
        matches!(self.ask(to).await, Finding::Nothing | Finding::NoOriginal)
    }

    /// Whether gossip may take a greater epoch, which pushes out any other process with this id.
    pub(super) async fn may_take_epoch(&self) -> bool {
        let conflicts = &self.shared.conflicts;
        if !conflicts.may_be_copy() {
            return true;
        }
        let last_own = conflicts.last_addresses.first().copied();
        let addresses = last_own.into_iter().chain(self.member_addresses()).collect();
        let findings = self.ask_all(addresses).join_all().await;
        !findings.iter().any(|it| matches!(it, Finding::Original | Finding::MaybeOriginal))
    }

    fn member_addresses(&self) -> Vec<SocketAddr> {
        self.shared.cluster.lock().membership().active().values().map(|it| it.addr).collect()
    }

    fn ask_all(&self, addresses: Vec<SocketAddr>) -> Tasks<Finding> {
        let mut asking = Tasks::default();
        for address in addresses.into_iter().take(ADDRESSES_MAX) {
            let gossip = self.clone();
            asking.spawn(async move { gossip.ask(address).await });
        }
        asking
    }

    /// Asks the node at `to`, and then the process that it names. Gives up if that is the original.
    async fn ask(&self, to: SocketAddr) -> Finding {
        let me = self.process();
        let (mut peer, mut answer) = match self.exchange(to, Request::Ask).await {
            // A seed may lead back to this process.
            Ok((peer, _)) if peer == me => return Finding::Nothing,
            Ok(answered) => answered,
            Err(error) if is_silence(&error) => return Finding::Silence,
            Err(_) => return Finding::Nothing,
        };

        let mut address = to;
        if peer.node != me.node {
            let Some(member) = answer.member.filter(|member| member.epoch != me.epoch) else {
                return Finding::NoOriginal;
            };
            // The member may have ended a moment ago, so only its own answer counts.
            address = member.addr;
            (peer, answer) = match self.exchange(address, Request::Ask).await {
                Ok(answered) => answered,
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    return Finding::NoOriginal;
                }
                // Behind NAT, a node may be unable to reach its own address.
                Err(_) if address == self.local_address() => return Finding::NoOriginal,
                Err(error) => {
                    tracing::warn!(
                        %address, %error,
                        "this node's id is still a member at another address; it joins once that \
                         member is down"
                    );
                    return Finding::MaybeOriginal;
                }
            };
        }

        let is_later_copy = answer.copied_in > self.shared.conflicts.copied_in;
        if peer.node != me.node || peer == me || is_later_copy {
            return Finding::NoOriginal;
        }
        self.give_up(Some(address)).await;
        Finding::Original
    }

    /// Tells the other nodes that this one gives up, and lets the process end.
    pub(super) async fn give_up(&self, original: Option<SocketAddr>) {
        self.shared.conflicts.store(Origin::GaveUp);
        let members = self.member_addresses();
        let request = Request::GaveUp { address: self.local_address() };
        let mut telling = Tasks::default();
        for to in original.into_iter().chain(members).take(ADDRESSES_MAX) {
            let gossip = self.clone();
            telling.spawn(async move { gossip.exchange(to, request).await.is_ok() });
        }
        // A member that hangs must not keep this process running.
        let _ = timeout(TELLING_MAX, telling.join_all()).await;
        self.shared.conflicts.state.flush().await;

        let place = original.map(|address| format!(" at {address}")).unwrap_or_default();
        self.shared.conflicts.gave_up.send_replace(Some(format!(
            "this data path is a copy of the node {}, which is running{place}, so gossip has \
             stopped. To replace that node, stop it first. For a drill or a staging copy, use \
             `grapevine cluster -restore` or `grapevine restore -separate`",
            self.process().node
        )));
    }

    async fn exchange(&self, to: SocketAddr, request: Request) -> io::Result<(ProcessId, Answer)> {
        let exchanging = async {
            let mut stream = Stream::open(self, IDENTITY, to).await?;
            let answer = stream.run(|reader, writer| async move {
                writer.push(&encode(&request));
                writer.flush().await?;
                decode_frame(reader.read().await?).map_err(io::Error::other)
            });
            let answer = answer.await?;
            Ok((stream.peer(), answer))
        };
        timeout(EXCHANGE_MAX, exchanging).await?
    }

    /// Answers other nodes from now on.
    pub(super) fn answer_about_ids(&self) {
        task::spawn(self.clone().accept(self.take_streams(IDENTITY)));
    }

    async fn accept(self, mut sockets: mpsc::Receiver<TcpStream>) {
        let mut answering = Tasks::default();
        loop {
            tokio::select! {
                Some(socket) = sockets.recv(), if answering.len() < ANSWERS_MAX => {
                    answering.spawn(timeout(EXCHANGE_MAX, self.clone().answer(socket)));
                }
                Some(_) = answering.join_next() => {}
                else => return,
            }
        }
    }

    async fn answer(self, socket: TcpStream) -> io::Result<()> {
        let mut stream = Stream::accept(&self, IDENTITY, socket).await?;
        let node = stream.peer().node;
        let conflicts = &self.shared.conflicts;
        let cluster = &self.shared.cluster;
        let answer = Answer {
            member: cluster.lock().membership().active().get(&node).copied(),
            copied_in: conflicts.copied_in,
        };
        let answering = stream.run(|reader, writer| async move {
            let request = decode_frame(reader.read().await?).map_err(io::Error::other)?;
            if let Request::GaveUp { address } = request {
                tracing::warn!(%node, %address, "a restored or cloned node has given up");
                // A copy that has never joined leaves nothing for an operator to do here.
                let known = cluster.lock().membership().states();
                // The first of these is this process itself.
                if known[1..]
                    .iter()
                    .any(|it| (it.identity.node, it.identity.addr) == (node, address))
                {
                    *conflicts.reported.lock() = Some((address, node, Instant::now()));
                }
            }
            writer.push(&encode(&answer));
            writer.flush().await
        });
        answering.await
    }
}

/// The first finding that comes from a node. The other questions go on in the background.
async fn first_answer(mut asking: Tasks<Finding>) -> Finding {
    while let Some(Ok(finding)) = asking.join_next().await {
        if !matches!(finding, Finding::Nothing | Finding::Silence) {
            asking.detach_all();
            return finding;
        }
    }
    Finding::Nothing
}

fn is_silence(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
}
