//! The nsqds that are registered at a cluster without being its members, as during a migration from
//! NSQ. A command that cannot cover them names them, and fails.

use grapevine_admin::words::{listed, plain};
use grapevine_protocol::documents::{NodeProducer, NodesDocument};
use grapevine_protocol::is_grapevine_version;
use grapevine_remote::servers::Unanswered;

use super::view::View;

/// Most nsqds that an error names.
const NAMES_MAX: usize = 10;

/// Registered nsqds that are no members.
pub(super) struct Outsiders(Vec<NodeProducer>);

impl Outsiders {
    /// Those that the node of `view` lists.
    ///
    /// # Errors
    ///
    /// The node does not say.
    pub(super) async fn of(view: &View) -> Result<Self, String> {
        let listed = view.servers().get::<NodesDocument>(view.asked(), "/nodes").await;
        let mut nsqds = listed.map_err(|error| error.to_string())?.producers;
        nsqds.retain(|it| {
            let address = it.producer.http_address();
            view.members().iter().all(|member| member.is_down() || member.name() != address)
        });
        nsqds.sort_by_key(|it| it.producer.http_address());
        // An nsqd that registers at several nodes may be listed by each.
        nsqds.dedup_by_key(|it| it.producer.http_address());
        Ok(Self(nsqds))
    }

    /// Only those that have `topic`.
    pub(super) fn with_topic(mut self, topic: &str) -> Self {
        self.0.retain(|it| it.topics.iter().any(|known| known == topic));
        self
    }

    /// Only those that run Grapevine, with their gossip off or in another cluster.
    pub(super) fn of_grapevine(mut self) -> Self {
        self.0.retain(|it| is_grapevine_version(&it.producer.version));
        self
    }

    pub(super) fn nsqds(&self) -> &[NodeProducer] {
        &self.0
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.iter().map(|it| it.producer.http_address()).collect()
    }

    /// Fails if one of them has this `name`. A search among the members would suggest another.
    pub(super) fn check_not_named(&self, name: &str) -> Result<(), String> {
        let is_named = |it: &NodeProducer| {
            it.producer.http_address() == name || it.producer.broadcast_address == name
        };
        match self.0.iter().any(is_named) {
            true => Err(format!("{name} is a registered nsqd, and this needs a member")),
            false => Ok(()),
        }
    }

    /// Fails if there are any. `what` begins the sentence, as in "the backup leaves out".
    pub(super) fn check_none(&self, what: &str) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }
        let names = plain(&listed(&self.addresses(), NAMES_MAX));
        Err(format!("{what} the nsqds that are registered, but are no members: {names}"))
    }
}

/// Explains the answer of a stock nsqd to a request that only Grapevine knows.
pub(super) fn explained(mut error: Unanswered) -> Unanswered {
    if error.reason == "NOT_FOUND" {
        error.reason = "this nsqd does not know the request, and was left out".to_owned();
    }
    error
}
