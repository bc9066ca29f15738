//! The cluster as one node sees it, from which a command starts. That view may be partial.

use std::collections::BTreeSet;

use grapevine_admin::health::MissingNodes;
use grapevine_admin::words::{counted, listed, plain};
use grapevine_clock::wall_ns;
use grapevine_process::node_names::{self, NodeNames, with_names};
use grapevine_process::terminal;
use grapevine_protocol::documents::{Member, MembersDocument, NodesDocument};
use grapevine_remote::down::missing_nodes;
use grapevine_remote::fan_out::{Timeout, split};
use grapevine_remote::gateway::refuse_gateway;
use grapevine_remote::lookups::{UNREACHABLE_HEADER, lookup_path};
use grapevine_remote::servers::{Servers, Unanswered};
use tokio::sync::OnceCell;

use super::any_node::{AnyNode, in_one_line, reaching};

/// How long a member that has stopped cleanly is named, in nanoseconds: an hour.
const LEFT_NAMED_NS: i64 = 3_600_000_000_000;

/// Most nodes that a note names.
const NAMES_MAX: usize = 5;

/// Most nodes behind an nsqlookupd of NSQ that are asked for their members.
const ASKED_MAX: usize = 3;

/// The answer to `/members`.
#[derive(Default, serde::Deserialize)]
pub(super) struct MembersAnswer {
    #[serde(flatten)]
    document: MembersDocument,
    /// Only the nodes of `grapevine cluster` have these.
    test_names: Option<NodeNames>,
}

impl MembersAnswer {
    /// Returns the members. From now on, this command shows and accepts their names.
    pub(super) fn adopt_names(self) -> MembersDocument {
        if let Some(names) = self.test_names {
            // A server's text must not control the terminal.
            node_names::install(names.into_iter().map(|(name, at)| (plain(&name), at)).collect());
        }
        self.document
    }
}

pub(super) struct View {
    asked: String,
    servers: Servers,
    document: MembersDocument,
    /// Whether the server lacks the route `/members`.
    is_of_stock_server: bool,
    /// To find these, all nodes are asked, for which a pause must not wait.
    missing: OnceCell<MissingNodes>,
}

impl View {
    /// The view of the first node that answers.
    ///
    /// # Errors
    ///
    /// No address answers with its members, or a gateway is named.
    pub(super) async fn of(node: &AnyNode) -> Result<Self, Vec<Unanswered>> {
        let servers = node.servers();
        let (asked, answer) = node.ask_no_gateway::<MembersAnswer>(&servers, "/members").await?;
        let document = answer.adopt_names();
        let servers = reaching(servers, &asked, &document);
        Ok(Self { asked, servers, document, is_of_stock_server: false, missing: OnceCell::new() })
    }

    /// The same for a command that also works without members. An nsqlookupd of NSQ knows none, and
    /// not every secret may read them.
    ///
    /// # Errors
    ///
    /// No address answers, or a gateway is named. The text is one line.
    pub(super) async fn of_any_lookup(node: &AnyNode) -> Result<Self, String> {
        let refused = match Self::of(node).await {
            Ok(view) => return Ok(view),
            Err(refused) => refused,
        };
        let first = refused.iter().find(|it| it.is_refusal());
        let first = first.ok_or_else(|| in_one_line(&refused))?;
        let (asked, is_of_stock_server) = (first.address.clone(), first.status == Some(404));
        let servers = node.servers();
        refuse_gateway(&servers, &asked).await.map_err(|error| error.to_string())?;
        let document = MembersDocument::default();
        Ok(Self { asked, servers, document, is_of_stock_server, missing: OnceCell::new() })
    }

    /// The address that has answered.
    pub(super) fn asked(&self) -> &str {
        &self.asked
    }

    pub(super) const fn is_of_stock_server(&self) -> bool {
        self.is_of_stock_server
    }

    /// The way to the members.
    pub(super) const fn servers(&self) -> &Servers {
        &self.servers
    }

    pub(super) const fn document(&self) -> &MembersDocument {
        &self.document
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.document.members
    }

    /// The expected nodes that this view leaves out.
    pub(super) async fn missing(&self) -> &MissingNodes {
        let finding = async || match self.members() {
            [] => missing_nodes(&self.servers, &self.members_behind_lookup().await).await,
            members => missing_nodes(&self.servers, members).await,
        };
        self.missing.get_or_init(finding).await
    }

    /// Nodes that register at an nsqlookupd of NSQ still pass each change on to their own cluster.
    async fn members_behind_lookup(&self) -> Vec<Member> {
        let listed = self.servers.get::<NodesDocument>(&self.asked, "/nodes").await;
        let producers = listed.unwrap_or_default().producers.into_iter().map(|it| it.producer);
        let own = producers
            .filter(|producer| grapevine_protocol::is_grapevine_version(&producer.version));
        let nodes = Vec::from_iter(own.take(ASKED_MAX).map(|producer| producer.http_address()));
        let views = self.servers.get_all::<MembersDocument>(&nodes, "/members", Timeout::Page);
        split(views.await).0.into_iter().flat_map(|(_, view)| view.members).collect()
    }

    /// Names the members that have stopped cleanly a short time ago, and are not expected back.
    /// That is no failure, since they may have left for good.
    pub(super) async fn name_those_that_left(&self) {
        let mut seen = BTreeSet::from_iter(self.members().iter().map(|member| &member.node));
        let since = wall_ns().saturating_sub(LEFT_NAMED_NS);
        let last_moves = self.document.moves.iter().filter(|it| seen.insert(&it.node));
        let mut addresses = Vec::new();
        for left in last_moves.filter(|it| it.what == "left" && it.at > since) {
            if self.missing().await.nodes().iter().all(|node| node.id() != left.node) {
                addresses.push(left.gossip_address.clone());
            }
        }
        if !addresses.is_empty() {
            let addresses = listed(&addresses, NAMES_MAX);
            note(&format!(
                "these nodes have stopped within the last hour (gossip address): {addresses}"
            ));
        }
    }
}

/// Prints a remark where it does not disturb the output that scripts read.
pub(super) fn note(text: &str) {
    terminal::err(&format!("Note: {}\n", with_names(&plain(text))));
}

/// Names the `missing` nodes in a note that begins with `start`, if there are any.
pub(super) fn note_missing(start: &str, missing: &MissingNodes) {
    if let Some(sentence) = missing.sentence(start) {
        note(&sentence);
    }
}

/// Says that the lookup at `address` is partial, if it is. This needs only a consumer's rights.
pub(super) async fn partial_lookup(
    servers: &Servers,
    address: &str,
    topic: &str,
) -> Option<String> {
    let count = servers.number_in_header(address, &lookup_path(topic), UNREACHABLE_HEADER).await?;
    let members = counted(count, "member");
    (count > 0)
        .then(|| format!("the lookup at {address} leaves out {members} that it cannot reach."))
}
