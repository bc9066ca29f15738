//! Names a node to a library that asks for a topic before its first message.
//!
//! With nsqlookupd's 404, the services that start first all wait for their next poll, and the first
//! of them takes the backlog alone. With a node to subscribe at, each has its channel in time.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use grapevine_net::ONLY_LOOKS_HEADER;
use grapevine_protocol::TopicName;
use grapevine_protocol::documents::{LookupAnswer, LookupDocument};
use http::header::{ACCEPT, USER_AGENT};
use http::request::Parts;

use crate::cluster_link::ClusterLink;
use crate::registry::Registry;

/// Answers for topics that no node has.
pub(crate) struct UnknownTopics {
    cluster: ClusterLink,
    /// `None` at an nsqlookupd, which has no settings.
    registry: Option<Arc<Registry>>,
}

impl UnknownTopics {
    pub(crate) fn new(cluster: ClusterLink, registry: Option<Arc<Registry>>) -> Arc<Self> {
        Arc::new(Self { cluster, registry })
    }

    /// The answer for a consumer, or `None` if its subscription must not create the topic.
    pub(super) async fn answer(&self, topic: &str) -> Option<LookupAnswer> {
        let name = TopicName::new(topic).ok()?;
        if let Some(registry) = &self.registry {
            // The topic may have been deleted while this node was down.
            Box::pin(registry.wait_for_settings()).await;
            if registry.read_settings(|settings| settings.was_deleted(&name)) {
                return None;
            }
        }
        let node = self.cluster.handle().node_for_unknown_topic(topic)?;
        let document = LookupDocument { channels: Vec::new(), producers: vec![node.document()] };
        Some(LookupAnswer::new(&document))
    }
}

/// Who sends a lookup.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Caller {
    /// A client library, which is going to subscribe.
    Consumer,
    /// A program that only looks, such as curl or KEDA. It relies on the 404.
    Other,
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let begins_with = |name, prefix: &str| {
            parts.headers.get(name).is_some_and(|it| it.as_bytes().starts_with(prefix.as_bytes()))
        };
        // go-nsq, pynsq and gnsq ask for NSQ's media type. nsqjs has only the user agent of its
        // HTTP library.
        let is_library =
            begins_with(ACCEPT, "application/vnd.nsq") || begins_with(USER_AGENT, "node-fetch");
        let only_looks = parts.headers.contains_key(ONLY_LOOKS_HEADER);
        Ok(if is_library && !only_looks { Self::Consumer } else { Self::Other })
    }
}
