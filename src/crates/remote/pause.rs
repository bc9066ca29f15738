//! Tells the cluster of a pause or its end, for `grapevine pause` and the web admin.
//!
//! Both also ask each node of the queue with nsqd's own route, which confirms the change there, and
//! reaches stock nsqds and older builds.

use grapevine_protocol::is_ephemeral;

use crate::servers::{Servers, Unanswered, query_of};

/// The parameter for nsqd's route after the cluster has taken a resume. Without it, a slow request
/// would end a pause that has followed.
pub const CONFIRMS_RESUME: &str = "cluster=true";

/// A pause of a topic or a channel, or its end.
#[derive(Clone, Copy, Debug)]
pub struct Pause<'a> {
    /// The topic.
    pub topic: &'a str,
    /// `None` for the topic itself.
    pub channel: Option<&'a str>,
    /// `false` for the end of the pause.
    pub is_paused: bool,
}

impl Pause<'_> {
    /// Gives the request to the first of `nodes` that passes it on to all others, and returns that
    /// node. `None`: the queue is ephemeral or unknown, or no node has such a route.
    ///
    /// # Errors
    ///
    /// The first failure, if no node has taken the request.
    pub async fn tell_cluster(
        self,
        servers: &Servers,
        nodes: &[String],
    ) -> Result<Option<String>, Unanswered> {
        if is_ephemeral(self.topic) || self.channel.is_some_and(is_ephemeral) {
            return Ok(None);
        }
        let route = if self.is_paused { "pause" } else { "unpause" };
        let query =
            query_of(&[("topic", self.topic), ("channel", self.channel.unwrap_or_default())]);
        let mut failure = None;
        for node in nodes {
            match servers.post(node, &format!("/cluster/{route}?{query}")).await {
                Ok(_) => return Ok(Some(node.clone())),
                Err(error) if error.status == Some(404) => {}
                // The other nodes would say the same.
                Err(error) if error.is_refusal() => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(None), Err)
    }
}
