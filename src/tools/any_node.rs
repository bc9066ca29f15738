//! The flags of the tools that start from any node of a cluster.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use grapevine_admin::health::{Denial, SurveyedNode};
use grapevine_admin::sums::tombstoned;
use grapevine_config::{is_host_port, variable};
use grapevine_process::node_names::with_names;
use grapevine_process::terminal;
use grapevine_protocol::documents::{
    LookupDocument, Member, MembersDocument, NodesDocument, Producer,
};
use grapevine_remote::gateway::refuse_gateway;
use grapevine_remote::servers::{Servers, Unanswered, escaped, joined};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::client_flags::ClientFlags;
use super::command_line::positive;
use super::view::View;

/// Stands in for `-nsqd-http-address`.
const ADDRESS_VARIABLE: &str = "GRAPEVINE_NSQD_HTTP_ADDRESS";

const DEFAULT_ADDRESS: &str = "127.0.0.1:4151";

/// Where to ask, and how to answer.
#[derive(clap::Parser, Clone, Debug)]
pub struct AnyNode {
    /// HTTP address of any node, or of an nsqlookupd (may be given multiple times: the first that
    /// answers is asked); without it, the environment variable GRAPEVINE_NSQD_HTTP_ADDRESS has the
    /// addresses, separated by commas, or else 127.0.0.1:4151 is asked
    #[arg(long = "nsqd-http-address")]
    addresses: Vec<String>,
    /// The flag or the variable that has named them.
    #[arg(skip = "-nsqd-http-address")]
    source: &'static str,
    /// timeout for HTTP connect
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = positive)]
    http_client_connect_timeout: Duration,
    /// timeout for HTTP request
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = positive)]
    http_client_request_timeout: Duration,
    /// print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) client: ClientFlags,
}

impl AnyNode {
    /// Checks the addresses and reads the files. Call this before [`servers`](Self::servers).
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.client.check()?;
        if self.addresses.is_empty() {
            if let Some(list) = variable(ADDRESS_VARIABLE)? {
                self.addresses = list.split(',').map(|it| it.trim().to_owned()).collect();
                self.source = ADDRESS_VARIABLE;
            } else {
                self.addresses.push(DEFAULT_ADDRESS.to_owned());
            }
        }
        match self.addresses.iter().find(|address| !is_host_port(address)) {
            Some(bad) => Err(format!("{}={bad} is not host:port", self.source)),
            None => Ok(()),
        }
    }

    /// The addresses of `-nsqd-http-address`, or of its variable.
    pub(super) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(super) fn servers(&self) -> Servers {
        self.servers_with_timeout(self.http_client_request_timeout)
    }

    /// The same for requests that take long.
    pub(super) fn servers_with_timeout(&self, timeout: Duration) -> Servers {
        let named = self.addresses.clone();
        let servers = self.client.servers(self.http_client_connect_timeout, timeout);
        servers.among_members_of(move || named.clone())
    }

    /// Returns the first address that answers, and its document.
    ///
    /// # Errors
    ///
    /// The error of each address.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        servers: &Servers,
        path: &str,
    ) -> Result<(String, T), Vec<Unanswered>> {
        let mut refused = Vec::new();
        for address in &self.addresses {
            match servers.get(address, path).await {
                Ok(document) => return Ok((address.clone(), document)),
                Err(error) => refused.push(error),
            }
        }
        Err(self.with_hint(refused))
    }

    /// As [`ask`](Self::ask), for a path that no gateway has. A gateway ends the search, because it
    /// would answer the command's other requests as if it were the only node.
    pub(super) async fn ask_no_gateway<T: DeserializeOwned>(
        &self,
        servers: &Servers,
        path: &str,
    ) -> Result<(String, T), Vec<Unanswered>> {
        let mut refused = Vec::new();
        for address in &self.addresses {
            let error = match servers.get(address, path).await {
                Ok(document) => return Ok((address.clone(), document)),
                Err(error) => error,
            };
            if error.is_refusal() {
                refuse_gateway(servers, address).await.map_err(|error| vec![error])?;
            }
            refused.push(error);
        }
        Err(self.with_hint(refused))
    }

    fn with_hint(&self, mut refused: Vec<Unanswered>) -> Vec<Unanswered> {
        let is_silent = |it: &Unanswered| it.status.is_none() && Denial::of(&it.reason).is_none();
        if let Some(error) = refused.last_mut().filter(|error| is_silent(error)) {
            let source = self.source;
            error.reason +=
                &format!("; {source} must name the HTTP port of a running node, usually 4151");
        }
        refused
    }

    /// [`View::of`], with its errors in one line.
    pub(super) async fn view(&self) -> Result<View, String> {
        View::of(self).await.map_err(|refused| match lack_the_path(&refused) {
            true => joined(&refused) + "; NSQ's servers know no members, so name a Grapevine node",
            false => in_one_line(&refused),
        })
    }

    /// The members that the first node sees, and the way to them.
    ///
    /// # Errors
    ///
    /// No address answers. The text is one line.
    pub(super) async fn members(&self) -> Result<(Servers, Vec<Member>), String> {
        let view = self.view().await?;
        Ok((view.servers().clone(), view.members().to_vec()))
    }

    /// The HTTP addresses of the nodes that accept messages: first the one that was asked, then
    /// those that have the topic.
    pub(super) async fn nodes_for_publishing(
        &self,
        servers: &Servers,
        topic: &str,
    ) -> Result<Vec<String>, String> {
        let listed = self.ask::<NodesDocument>(servers, "/nodes").await;
        let (asked, listed) = listed.map_err(|refused| in_one_line(&refused))?;
        let mut nodes = listed.producers;
        nodes.sort_by_key(|it| !it.topics.iter().any(|known| known == topic));
        let mut nodes = Vec::from_iter(nodes.iter().map(|it| it.producer.http_address()));
        // A lookup has no `/stats`, and accepts no messages.
        if servers.get::<IgnoredAny>(&asked, "/stats?format=json&topics=").await.is_ok() {
            nodes.retain(|node| *node != asked);
            nodes.insert(0, asked);
        }
        Ok(nodes)
    }

    /// The HTTP addresses of the nodes that have a topic, and the way to them.
    pub(super) async fn nodes_of(&self, topic: &str) -> Result<(Servers, Vec<String>), String> {
        let servers = self.servers();
        let path = format!("/lookup?topic={}", escaped(topic));
        let found = self.ask::<LookupDocument>(&servers, &path).await;
        let (asked, found) = found.map_err(|refused| in_one_line(&refused))?;
        let hosts = hosts_of(&servers, &asked, topic, &found).await;
        if hosts.is_empty() {
            return Err(format!("no reachable node has topic {topic}"));
        }
        Ok((servers, hosts))
    }
}

/// The nodes that have `topic`, but that the lookup at `asked` hides.
pub(super) async fn tombstoned_at(servers: &Servers, asked: &str, topic: &str) -> Vec<String> {
    tombstoned(&servers.get(asked, "/nodes").await.unwrap_or_default(), topic)
}

/// The nodes that the lookup at `asked` has `found`, and the tombstoned ones, which have messages
/// all the same.
pub(super) async fn hosts_of(
    servers: &Servers,
    asked: &str,
    topic: &str,
    found: &LookupDocument,
) -> Vec<String> {
    let mut hosts = Vec::from_iter(found.producers.iter().map(Producer::http_address));
    for hidden in tombstoned_at(servers, asked, topic).await {
        if !hosts.contains(&hidden) {
            hosts.push(hidden);
        }
    }
    hosts
}

/// Sends requests for the node with this `view` to the address at which it was `asked`. That may
/// differ from the one that it announces.
pub(super) fn reaching(servers: Servers, asked: &str, view: &MembersDocument) -> Servers {
    let is_asked = |it: &&Member| {
        it.node == view.node && asked.ends_with(&format!(":{}", it.producer.http_port))
    };
    match view.members.iter().find(is_asked) {
        Some(member) => servers.with_own(member.name(), asked.to_owned()),
        None => servers,
    }
}

/// Fails if TLS or authentication has kept the command out of every node that runs. That is a fault
/// of its flags, and says nothing about the nodes.
pub(super) fn check_admitted(nodes: &[SurveyedNode]) -> Result<(), Vec<Unanswered>> {
    // A stock nsqd asks for no secret, so only members count.
    let has_report = nodes.iter().any(|it| !it.id.is_empty() && it.report().is_some());
    match nodes.iter().find_map(|it| Some((it.row.address.clone(), it.denial()?.to_owned()))) {
        Some((address, reason)) if !has_report => {
            Err(vec![Unanswered { address, reason, status: None }])
        }
        _ => Ok(()),
    }
}

/// Joins the errors in one line.
pub(super) fn in_one_line(refused: &[Unanswered]) -> String {
    let mut line = joined(refused);
    if lack_the_path(refused) {
        line += "; an nsqd of NSQ knows no other nodes, so name its nsqlookupd";
    }
    line
}

fn lack_the_path(refused: &[Unanswered]) -> bool {
    refused.iter().all(|refused| refused.reason == "NOT_FOUND")
}

/// Time after which progress is shown.
const SHOWN_AFTER: Duration = Duration::from_millis(300);

/// When a wait says what it waits for in a log: first after a moment, and then seldom.
const FIRST_REPORT_AFTER: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The progress of long work, as one line on a terminal. The line disappears at the end.
pub(super) struct Progress {
    shown_from: Instant,
    is_terminal: bool,
    is_shown: bool,
    /// When to [report](Self::report) again, where there is no terminal.
    report_at: Instant,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { shown_from: Instant::now() + SHOWN_AFTER, ..Self::of_long_work() }
    }

    /// Progress that is shown at once, for work that always takes long.
    pub(super) fn of_long_work() -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        Self {
            shown_from: Instant::now(),
            is_terminal,
            is_shown: false,
            report_at: Instant::now() + FIRST_REPORT_AFTER,
        }
    }

    /// As [`say`](Self::say), for a wait that may need the operator. The log of a script gets it
    /// too.
    pub(super) fn report(&mut self, what: &str) {
        let what = with_names(what);
        if self.is_terminal {
            return self.say(&what);
        }
        if Instant::now() >= self.report_at {
            self.report_at = Instant::now() + REPORT_INTERVAL;
            terminal::err(&format!("{what}\n"));
        }
    }

    pub(super) fn say(&mut self, what: &str) {
        if self.is_terminal && Instant::now() >= self.shown_from {
            self.is_shown = true;
            let _ = write!(std::io::stderr(), "\r\x1b[K{what}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
