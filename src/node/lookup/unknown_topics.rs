//! Names a node to a library that asks for a topic before its first message.
//!
//! With nsqlookupd's 404, the services that start first all wait for their next poll, and the first
//! of them takes the backlog alone. With a node to subscribe at, each has its channel in time.

use std::sync::Arc;

use grapevine_protocol::TopicName;
use grapevine_protocol::documents::{LookupAnswer, LookupDocument};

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
        let (_, node) = self.cluster.handle().node_for_unknown_topic(topic)?;
        let producers = vec![node.producer.document()];
        let document = LookupDocument { channels: Vec::new(), producers };
        Some(LookupAnswer::new(&document))
    }
}
