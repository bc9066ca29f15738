//! The gossip task: passes bytes, resolved names and time between the sockets and the core.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::sockets::{self, Datagrams};
use grapevine_net::task;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use super::address_watch::AddressWatch;
use super::names::NamesFile;
use super::state::StateDir;
use super::stream::{self, StreamEvent};
use super::successors::Uptimes;
use super::{Handle, Shared, TransitionKind, now_since, port};
use crate::cluster::{ClusterEvent, ConnId, Input, Output};
use crate::identity::Identity;

/// Most datagrams read in one turn, before the task does anything else.
const DATAGRAMS_PER_TURN_MAX: usize = 256;

/// Events of streams that wait for the task. A full queue blocks the streams.
const EVENTS_MAX: usize = 64;

/// Most accepted streams at once, including those that only drain.
const ACCEPTED_MAX: usize = 64;

/// A longer turn is logged, because other nodes may suspect this one.
const TURN_MAX: Duration = Duration::from_millis(100);

/// Period of the warning that unencrypted gossip leaves this machine.
const WARN_PERIOD: Duration = Duration::from_secs(60);

/// Timeout for resolving a seed's name. The next round tries again.
const RESOLVE_MAX: Duration = Duration::from_secs(5);

/// Time between two checks of an epoch whose write has failed. It is announced once it is stored.
const PERSIST_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// A node's leave message is a datagram of its own, and may come after the report that it is
/// down.
const LEAVE_LATE_MAX: Duration = Duration::from_millis(200);

/// Shortest time between two checks of names, successors and seeds.
const CHECK_PERIOD: Duration = Duration::from_millis(500);

/// Seeds may be starting too, so their troubles are logged only after this time.
pub(super) const SEED_GRACE: Duration = Duration::from_secs(5);

pub(super) struct Driver {
    shared: Arc<Shared>,
    socket: Datagrams,
    listener: TcpListener,

    /// Seeds whose names could not be resolved the last time.
    unresolved: BTreeSet<usize>,
    state: StateDir,
    streams: HashMap<ConnId, mpsc::UnboundedSender<Vec<u8>>>,
    accepted: u64,
    slots: Arc<Semaphore>,
    events: mpsc::Sender<StreamEvent>,
    inbox: mpsc::Receiver<StreamEvent>,
    warn_at: Instant,
    check_at: Instant,
    check_members_at: Instant,
    uptimes: Uptimes,
    /// Members that went down, each with the time until which its leave message may still come.
    pending_downs: Vec<(Instant, Identity)>,

    names: NamesFile,
    has_left: bool,
    address_watch: AddressWatch,
    /// Troubles of seeds and of the network that are logged already.
    logged_troubles: Vec<String>,
}

impl Driver {
    pub(super) fn new(
        shared: Arc<Shared>,
        socket: Datagrams,
        listener: TcpListener,

        state: StateDir,
        names: NamesFile,
        address_watch: AddressWatch,
    ) -> Self {
        let (events, inbox) = mpsc::channel(EVENTS_MAX);
        Self {
            shared,
            socket,
            listener,
            uptimes: Uptimes::default(),
            pending_downs: Vec::new(),
            names,
            has_left: false,
            address_watch,
            check_at: Instant::now(),
            check_members_at: Instant::now(),
            logged_troubles: Vec::new(),
            unresolved: BTreeSet::new(),
            state,
            streams: HashMap::new(),
            accepted: 0,
            slots: Arc::new(Semaphore::new(ACCEPTED_MAX)),
            events,
            inbox,
            warn_at: Instant::now(),
        }
    }

    /// Runs until this node has left the cluster.
    pub(super) async fn run(mut self) {
        let mut datagram = [0; 2048];
        let address = self.listener.local_addr().map(|address| address.to_string());
        let mut accepting = sockets::Accepting::at(address.unwrap_or_default());
        loop {
            self.check_if_due();
            self.record_pending_downs(None);
            self.perform();
            if self.has_left {
                return self.finish().await;
            }
            let record_at = self.pending_downs.first().map(|(at, _)| *at);
            let wake_at = record_at.into_iter().fold(self.shared.next_wake(), Instant::min);
            if wake_at <= Instant::now() {
                // Read packets before timers run. After a pause of the process, the answers to its
                // probes are still in the socket.
                self.read_datagrams(&mut datagram);
                self.shared.handle(Input::Wake);
                self.warn_if_due();
                continue;
            }
            tokio::select! {
                () = self.shared.wake_task.notified() => {}
                Some(event) = self.inbox.recv() => self.take(event),
                ready = self.socket.readable() => {
                    if ready.is_ok() {
                        self.read_datagrams(&mut datagram);
                    }
                }
                (stream, from) = accepting.next(|cx| self.listener.poll_accept(cx)) => {
                    self.accept(stream, sockets::canonical(from));
                }
                () = tokio::time::sleep_until(wake_at) => {}
            }
        }
    }

    /// Stores the names before the process may end.
    async fn finish(mut self) {
        self.names.store(&self.shared.cluster.lock(), now_since(self.shared.started).at);
        self.state.flush().await;
        self.shared.left.send_replace(true);
    }

    fn read_datagrams(&mut self, datagram: &mut [u8]) {
        let started = Instant::now();
        for _ in 0..DATAGRAMS_PER_TURN_MAX {
            match self.socket.try_recv_from(datagram) {
                Ok((len, from)) if port::is_request(from, &datagram[..len]) => self.give_way(),
                Ok((len, from)) => {
                    self.uptimes.note_datagram(from, now_since(self.shared.started).at);
                    self.shared.handle(Input::Datagram { from, bytes: &datagram[..len] });
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // An ICMP error for an earlier datagram. The next read works.
                Err(error) => tracing::debug!(%error, "gossip socket"),
            }
        }
        let took = started.elapsed();
        if took > TURN_MAX {
            tracing::warn!(
                took_us = took.as_micros(),
                "gossip is running late; peers may suspect this node"
            );
        }
    }

    /// Moves to any free port, unless other nodes may know this one.
    fn give_way(&mut self) {
        let old = self.shared.addresses.lock().bound;
        if !self.shared.gives_way || !self.shared.cluster.lock().is_unknown() {
            return;
        }
        let (socket, listener, bound) = match super::bind(SocketAddr::new(old.ip(), 0)) {
            Ok(sockets) => sockets,
            Err(error) => return tracing::warn!(%error, "gossip cannot move to another port"),
        };
        self.shared.cluster.lock().change_port(bound.port());
        let mut addresses = self.shared.addresses.lock();
        addresses.bound = bound;
        addresses.advertised.set_port(bound.port());
        self.socket = socket;
        self.listener = listener;
        tracing::warn!(
            "another program on this machine needs port {}; gossip is on port {}",
            old.port(),
            bound.port()
        );
    }

    fn take(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Connected(conn) => self.shared.handle(Input::Connected(conn)),
            StreamEvent::Frame(conn, frame) => self.shared.handle(Input::Frame(conn, &frame)),
            StreamEvent::Unframed(conn, bytes) => self.shared.handle(Input::Unframed(conn, &bytes)),
            StreamEvent::AddressChosen(ip) => self.address_watch.chosen(&self.shared, ip),
            StreamEvent::Closed { conn, is_refused } => {
                self.streams.remove(&conn);
                self.shared.handle(Input::Closed { conn, is_refused });
            }
            StreamEvent::Resolved { seed, found } => {
                let addrs = self.addresses(seed, found);
                self.shared.handle(Input::Resolved { seed, addrs });
            }
            StreamEvent::Persisted(epoch) => self.shared.handle(Input::Persisted(epoch)),
        }
    }

    fn accept(&mut self, stream: tokio::net::TcpStream, from: SocketAddr) {
        let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else { return };
        let conn = ConnId(ConnId::ACCEPTED + self.accepted);
        self.accepted += 1;
        let (sender, frames) = mpsc::unbounded_channel();
        self.streams.insert(conn, sender);
        let events = self.events.clone();
        let shared = Arc::clone(&self.shared);
        task::spawn(async move {
            if let Some(stream) = shared.accept_queues.dispatch(stream).await {
                sockets::ready(&stream);
                stream::run(conn, stream, frames, &events).await;
            }
            let _ = events.send(StreamEvent::Closed { conn, is_refused: false }).await;
            drop(slot);
        });
        self.shared.handle(Input::Accepted(conn, from));
    }

    /// Carries out the core's outputs.
    fn perform(&mut self) {
        for output in self.shared.outputs() {
            match output {
                Output::Datagram { to, bytes } => {
                    if let Err(error) = self.socket.try_send_to(&bytes, to) {
                        tracing::debug!(%to, %error, "packet not sent");
                    }
                }
                Output::Connect { conn, to } => self.connect(conn, to),
                Output::Write(conn, frame) => {
                    if let Some(sender) = self.streams.get(&conn) {
                        // Sending fails if the stream has just ended, which its own event reports.
                        let _ = sender.send(frame);
                    }
                }
                Output::Close(conn) => {
                    self.streams.remove(&conn);
                }
                Output::Resolve(seed) => self.resolve(seed),
                Output::Persist(epoch) => self.persist(epoch),
                Output::PersistPeers(peers) => self.state.store_peers(&peers),
                Output::PersistCluster(id) => self.state.store_cluster(id),
                Output::Event(event) => self.announce(&event),
            }
        }
    }

    fn handle(&self) -> Handle {
        Handle { shared: Arc::clone(&self.shared) }
    }

    fn connect(&mut self, conn: ConnId, to: SocketAddr) {
        let (sender, frames) = mpsc::unbounded_channel();
        self.streams.insert(conn, sender);
        let gossip = self.handle();
        let events = self.events.clone();
        task::spawn(async move {
            if gossip.may_call(to).await {
                stream::open(conn, to, frames, events).await;
            } else {
                let _ = events.send(StreamEvent::Closed { conn, is_refused: false }).await;
            }
        });
    }

    fn resolve(&self, seed: usize) {
        let events = self.events.clone();
        let name = self.shared.seeds.get(seed).cloned();
        task::spawn(async move {
            let name = name.unwrap_or_default();
            let lookup = tokio::time::timeout(RESOLVE_MAX, sockets::resolve(&name));
            let found = lookup.await.unwrap_or_else(|late| Err(late.into()));
            let _ = events.send(StreamEvent::Resolved { seed, found }).await;
        });
    }

    /// The addresses of a seed. The first failure of a name is a warning, repeated ones are not.
    fn addresses(&mut self, seed: usize, found: io::Result<Vec<SocketAddr>>) -> Vec<SocketAddr> {
        let name = self.shared.seeds.get(seed);
        match found {
            Ok(addrs) => {
                self.unresolved.remove(&seed);
                return addrs;
            }
            Err(error) if self.unresolved.insert(seed) => {
                tracing::warn!(seed = name, %error, "cannot resolve a seed; will try again");
            }
            Err(error) => tracing::debug!(seed = name, %error, "still cannot resolve a seed"),
        }
        Vec::new()
    }

    fn persist(&self, epoch: u64) {
        let events = self.events.clone();
        let state = self.state.clone();
        state.store_epoch(epoch);
        let gossip = self.handle();
        task::spawn(async move {
            while !state.has_stored_epoch().await || !gossip.may_take_epoch().await {
                tokio::time::sleep(PERSIST_CHECK_PERIOD).await;
            }
            let _ = events.send(StreamEvent::Persisted(epoch)).await;
        });
    }

    fn announce(&mut self, event: &ClusterEvent) {
        match event {
            ClusterEvent::Synced => {
                tracing::info!("gossip is in sync");
                self.shared.synced.send_replace(true);
            }
            ClusterEvent::MemberUp(id) => {
                self.record_pending_downs(Some(id));
                let mut transitions = self.shared.transitions.lock();
                transitions.ups += 1;
                // To a node that has just started, every member is new.
                if *self.shared.synced.borrow() {
                    transitions.add_recent(
                        now_since(self.shared.started).wall_ns,
                        id,
                        TransitionKind::Up,
                    );
                }
                drop(transitions);
                tracing::info!(node = %id.node, address = %id.addr, "member up");
            }
            ClusterEvent::MemberDown(id) => {
                self.pending_downs.push((Instant::now() + LEAVE_LATE_MAX, *id));
            }
            // The node is back, and it was an earlier process of it that left.
            ClusterEvent::MemberLeft(node)
                if self.shared.cluster.lock().membership().active().contains_key(node) => {}
            ClusterEvent::MemberLeft(node) => tracing::info!(%node, "member left"),
            ClusterEvent::Left => {
                tracing::info!("left the cluster");
                self.has_left = true;
            }
            ClusterEvent::NodeIdConflict => {
                let rival = self.shared.cluster.lock().address_rival();
                match rival {
                    Some(rival) => tracing::error!(
                        address = %rival.addr, node = %rival.node,
                        "another node answers at this node's gossip address; gossip has stopped"
                    ),
                    None => {
                        tracing::error!("another process uses this node's id; gossip has stopped");
                        let gossip = self.handle();
                        task::spawn(async move { gossip.give_up(None).await });
                    }
                }
                self.shared.synced.send_replace(true);
            }
        }
    }

    /// Records members as down or left, when their time is over or they are `back`.
    fn record_pending_downs(&mut self, back: Option<&Identity>) {
        let is_due = |(at, id): &mut (Instant, Identity)| {
            *at <= Instant::now() || back.is_some_and(|back| back.node == id.node)
        };
        for (_, id) in self.pending_downs.extract_if(.., is_due) {
            self.shared.went_down(&id);
        }
    }

    /// Stores changed names, forgets replaced members, checks address and streams, logs troubles.
    fn check_if_due(&mut self) {
        let cluster = self.shared.cluster.lock();
        let is_due = self.check_at <= Instant::now();
        self.names.store_if_changed(&cluster, now_since(self.shared.started).at, is_due);
        drop(cluster);
        if !is_due {
            return;
        }
        self.check_at = Instant::now() + CHECK_PERIOD;
        self.address_watch.check_if_due(&self.shared, &self.events);
        self.review_streams();
        let handle = self.handle();
        handle.store_origin_of_member();
        if self.check_members_at <= Instant::now() {
            self.check_members_at =
                self.check_at + handle.watch_period(CHECK_PERIOD) - CHECK_PERIOD;
            self.check_members(&handle);
        }
    }

    fn check_members(&mut self, handle: &Handle) {
        for node in self.uptimes.replaced(&handle.members(), now_since(self.shared.started).at) {
            tracing::info!(%node, "member forgotten; a new node has its address");
            handle.forget(node);
            self.shared.cluster.lock().note_replaced(node);
        }
        if self.shared.started.elapsed() >= SEED_GRACE {
            let mut troubles = handle.troubles();
            troubles.extend(handle.network_trouble());
            troubles.extend(handle.link_troubles());
            for trouble in troubles.iter().filter(|it| !self.logged_troubles.contains(it)) {
                tracing::warn!("{trouble}");
            }
            self.logged_troubles = troubles;
        }
    }

    fn review_streams(&self) {
        let mut cluster = self.shared.cluster.lock();
        self.shared.open_streams.review(&mut cluster, now_since(self.shared.started));
        cluster.publish(&self.shared.view);
    }

    fn warn_if_due(&mut self) {
        if self.warn_at <= Instant::now() {
            self.warn_at = Instant::now() + WARN_PERIOD;
            if self.shared.is_open_to_others() {
                tracing::warn!(
                    "gossip is open to other machines: anyone who can reach its port can join. Set \
                     -gossip-key-file, without `unsealed = true` in that file"
                );
            }
        }
    }
}
