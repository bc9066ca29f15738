//! The nodes of a temporary cluster with their network.

use std::io::{self, PipeWriter};
use std::net::SocketAddr;
use std::time::Duration;

use axum::http::Method;
use bytes::Bytes;
use grapevine_config::key_entry;
use grapevine_remote::servers::{Servers, Unanswered};
use tokio::time::{Instant, sleep};

use super::action::Action;
use super::cuts::Cuts;
use super::folder::Folder;
use super::local_node::{LocalNode, State};
use super::lookups::{ANSWER_MAX, Lookups, NodeSet};
use super::names::{self, NAMES_VARIABLE};
use super::network::{Network, PROXY_VARIABLE};
use super::ports::{Ports, Service};
use super::setup::Setup;

/// The longest wait until the nodes have found each other, or have noticed a fault.
pub(super) const SETTLING_MAX: Duration = Duration::from_secs(60);

/// Time between two rounds of lookups during such a wait.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct LocalCluster {
    nodes: Vec<LocalNode>,
    seeds: Vec<SocketAddr>,
    network: Network,
    folder_handle: PipeWriter,
    servers: Servers,
}

impl LocalCluster {
    /// Reserves the ports, but starts no node.
    pub(super) async fn prepare(setup: &Setup, folder: &Folder) -> io::Result<Self> {
        let mut ports = Vec::new();
        if setup.prefers_usual_ports() {
            ports.extend(Ports::usual());
        }
        while ports.len() < setup.node_count() {
            ports.push(Ports::free()?);
        }
        // Commands list nodes by their addresses, so the names follow the order of the ports.
        ports.sort_by_key(|it| it.address(Service::Http));
        let network = Network::start(&ports).await?;

        let key_file = folder.path().join("keys.toml");
        std::fs::write(&key_file, key_entry(1, &rand::random(), true))?;
        let own_flags = vec![
            "-cluster-name=temporary".to_owned(),
            "-broadcast-address=127.0.0.1".to_owned(),
            format!("-gossip-key-file={}", key_file.display()),
        ];
        let seeds = setup.seeds().iter().map(|it| ports[*it].address(Service::Gossip)).collect();

        let names = names::variable(setup, &ports);
        let mut nodes = Vec::new();
        for (index, ports) in ports.into_iter().enumerate() {
            let data_path = folder.data_path(index);
            let flags = [own_flags.clone(), setup.flags_of(index, folder.path())?].concat();
            let environment =
                vec![(PROXY_VARIABLE, network.proxy_of(index)?), (NAMES_VARIABLE, names.clone())];
            nodes.push(LocalNode::new(setup.name_of(index), ports, data_path, flags, environment));
        }
        let servers = Servers::new(ANSWER_MAX, ANSWER_MAX).keeping(nodes.len());
        Ok(Self { nodes, seeds, network, folder_handle: folder.handle()?, servers })
    }

    pub(super) fn nodes(&self) -> &[LocalNode] {
        &self.nodes
    }

    pub(super) fn running(&self) -> NodeSet {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].state() == State::Running).collect()
    }

    /// Starts these nodes, and waits until they know each other and take clients.
    pub(super) async fn form(&mut self, nodes: &NodeSet) -> io::Result<()> {
        // Nodes find each other soonest if they all join one that is running already.
        let is_seed = |it: &&usize| self.seeds.contains(&self.nodes[**it].address(Service::Gossip));
        let mut seeds = self.seeds.clone();
        if let Some(&founder) = nodes.iter().find(is_seed) {
            self.nodes[founder].start(&[], self.folder_handle.try_clone()?).await?;
            self.wait_until_ready().await?;
            seeds = vec![self.nodes[founder].address(Service::Gossip)];
        }
        for &node in nodes {
            self.nodes[node].start(&seeds, self.folder_handle.try_clone()?).await?;
        }
        self.wait_until_ready().await
    }

    async fn wait_until_ready(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + SETTLING_MAX;
        loop {
            if self.nodes.iter_mut().find_map(LocalNode::note_exit).is_some() {
                return Err(io::Error::other("a node cannot start"));
            }
            let reason = match self.probe().await {
                Ok(()) if self.is_settled(&self.lookups(None).await) => return Ok(()),
                Ok(()) => "they do not know each other".to_owned(),
                Err(error) if matches!(error.status, Some(401 | 403)) => {
                    return Err(io::Error::other(format!(
                        "{error}; this command asks for lookups without a secret, so give \
                         [everyone] the role \"lookup\" in the auth file"
                    )));
                }
                Err(error) => error.to_string(),
            };
            if Instant::now() > deadline {
                self.nodes.iter().for_each(|node| node.report("is not ready"));
                let what = format!("the nodes are not ready after {SETTLING_MAX:?}: {reason}");
                return Err(io::Error::other(what));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether all running nodes answer lookups, and have a gateway that is ready.
    async fn probe(&self) -> Result<(), Unanswered> {
        for node in self.running() {
            self.request(Method::GET, node, Service::LookupHttp, "/topics").await?;
            self.request(Method::GET, node, Service::GatewayHttp, "/health/ready").await?;
        }
        Ok(())
    }

    pub(super) async fn request(
        &self,
        method: Method,
        node: usize,
        service: Service,
        path: &str,
    ) -> Result<(), Unanswered> {
        let address = self.nodes[node].address(service).to_string();
        self.servers.send(method, &address, path, Bytes::new()).await.map(drop)
    }

    /// The body of a page of a node's HTTP API.
    pub(super) async fn read(&self, node: usize, path: &str) -> Result<Bytes, Unanswered> {
        let address = self.nodes[node].address(Service::Http).to_string();
        Ok(self.servers.send(Method::GET, &address, path, Bytes::new()).await?.body)
    }

    /// An action that does not fit the state of its node has no effect.
    pub(super) async fn apply(&mut self, actions: &[Action]) -> io::Result<()> {
        // The links change first and in one step, so that no packet passes between two actions.
        let mut cuts = self.network.cuts();
        for action in actions {
            match action {
                Action::Cut(partition) => cuts.add(partition, self.nodes.len()),
                Action::Heal => cuts = Cuts::default(),
                _ => {}
            }
        }
        self.network.set_cuts(cuts);

        for action in actions {
            match *action {
                Action::Kill(node) => self.nodes[node].kill().await?,
                Action::LoseDisk(node) => self.nodes[node].lose_disk().await?,
                Action::Stop(node) => self.nodes[node].ask_to_stop(),
                Action::Discard(node) => {
                    self.nodes[node].stopped().await;
                    self.nodes[node].lose_disk().await?;
                }
                Action::Start(node) => {
                    self.nodes[node].start(&self.seeds, self.folder_handle.try_clone()?).await?;
                }
                Action::Freeze(node) => self.nodes[node].freeze(),
                Action::Resume(node) => self.nodes[node].resume(),
                Action::Cut(_) | Action::Heal => {}
            }
        }
        Ok(())
    }

    /// Notices and reports the nodes that have ended.
    pub(super) fn note_exits(&mut self) {
        for node in &mut self.nodes {
            node.note_exit();
        }
    }

    /// The answers for `topic`, or else for the first topics.
    pub(super) async fn lookups(&self, topic: Option<&str>) -> Lookups {
        Lookups::ask(&self.servers, &self.nodes, topic).await
    }

    /// Whether the lookups show the present state of nodes and links.
    pub(super) fn is_settled(&self, lookups: &Lookups) -> bool {
        let is_stopping = self.nodes.iter().any(|node| node.state() == State::Stopping);
        !is_stopping && lookups.agree(&self.running(), &self.network.cuts())
    }

    /// Waits until the lookups settle, at most until `deadline`. Returns the last answers.
    pub(super) async fn settle(&mut self, topic: Option<&str>, deadline: Instant) -> Lookups {
        loop {
            self.note_exits();
            let lookups = self.lookups(topic).await;
            if self.is_settled(&lookups) || Instant::now() + POLL_INTERVAL > deadline {
                return lookups;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops all nodes. Returns whether each of them stopped cleanly.
    pub(super) async fn stop(mut self) -> bool {
        // A node that stops waits for answers of the others.
        self.network.set_cuts(Cuts::default());
        for node in &mut self.nodes {
            node.ask_to_stop();
        }
        let mut is_clean = true;
        for node in &mut self.nodes {
            is_clean &= node.stopped().await;
        }
        is_clean
    }

    /// Kills all nodes, which may not even have started far enough to stop cleanly.
    pub(super) async fn kill_all(&mut self) -> io::Result<()> {
        self.apply(&Vec::from_iter((0..self.nodes.len()).map(Action::Kill))).await
    }
}
