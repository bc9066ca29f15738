//! A change that was previewed at a node.

use grapevine_protocol::documents::SeekDocument;

use crate::fan_out::Replies;
use crate::servers::{Servers, Unanswered};

/// A change at one node, not yet made.
pub struct Step {
    /// The node's HTTP address.
    pub node: String,
    /// A POST to this path makes the change.
    pub path: String,
    /// What the change would do, or why the node refuses it.
    pub preview: Result<SeekDocument, Unanswered>,
}

impl Step {
    /// A step for each node, unless `count` finds nothing to change in its answer.
    pub fn at_each<T>(
        replies: Replies<T>,
        path: &str,
        count: impl Fn(T) -> Option<SeekDocument>,
    ) -> Vec<Self> {
        let steps = replies.into_iter().filter_map(|(node, reply)| {
            Some(Self { node, path: path.to_owned(), preview: reply.map(&count).transpose()? })
        });
        steps.collect()
    }

    /// Makes the change, unless the node has refused the preview. Returns what it has done.
    pub async fn make(&self, servers: &Servers) -> Result<SeekDocument, Unanswered> {
        self.preview.clone()?;
        servers.post(&self.node, &self.path).await
    }
}
