//! Has one node record a change in the settings of its cluster.

use grapevine_protocol::documents::{Member, MembersDocument};

use super::QueueRequest;
use crate::servers::{Servers, Unanswered, query_of};

/// A change that the cluster has recorded.
pub(super) struct Record {
    /// The node that has taken it, by its name among the members.
    coordinator: String,
    coordinator_id: String,
    /// The members of that node's cluster that apply it, now or when they are back.
    followers: Vec<Member>,
}

impl Record {
    /// Gives the request to the first of `coordinators` that takes it. `None`: the queue is
    /// ephemeral or unknown, or no node with such a route answers.
    ///
    /// # Errors
    ///
    /// A node has refused the request, or may have recorded it without saying so.
    pub(super) async fn make(
        request: QueueRequest<'_>,
        servers: &Servers,
        coordinators: &[String],
    ) -> Result<Option<Self>, Unanswered> {
        if request.is_ephemeral() {
            return Ok(None);
        }
        let path = format!("/cluster/{}?{}", request.operation.route(), request.query());
        let mut failure = None;
        for node in coordinators {
            // This comes first, so that no request waits at a node that hangs. It would be
            // recorded at some later time, and drop the messages of that time.
            let Ok(view) = servers.get::<MembersDocument>(node, "/members").await else { continue };
            match servers.post(node, &path).await {
                Ok(_) => return Ok(Some(Self::new(node, view))),
                // It has not heard of the queue yet.
                Err(error) if error.status == Some(404) => {}
                Err(error) if error.is_refusal() || error.status.is_none() => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    fn new(asked: &str, view: MembersDocument) -> Self {
        let own = view.members.iter().find(|it| it.node == view.node);
        let coordinator = own.map_or_else(|| asked.to_owned(), Member::name);
        Self { coordinator, coordinator_id: view.node, followers: view.members }
    }

    pub(super) fn coordinator(&self) -> &str {
        &self.coordinator
    }

    /// The request with which a follower confirms that it has the change.
    pub(super) fn sync_path(&self) -> String {
        format!("/cluster/sync?{}", query_of(&[("node", &self.coordinator_id)]))
    }

    pub(super) fn followers(&self) -> &[Member] {
        &self.followers
    }
}
