//! Runs the exports that the executor asks for: during a drain, after a replication factor was
//! raised, and for the homes of topics.

use std::sync::Arc;

use grapevine_executor::{EXPORT_PERIOD, EXPORTS_AT_ONCE_MAX, ExportStep, HostedTopic as _};
use grapevine_net::task;
use tracing::warn;

use crate::drain::Drain;
use crate::registry::Registry;
use crate::topic::Topic;

/// Exports for drains and for replicas, for ever.
pub(crate) async fn run(registry: Arc<Registry>, drain: Arc<Drain>) {
    loop {
        if registry.is_draining() || registry.executor().has_backlogs_to_replicate() {
            let looking = Arc::clone(&registry);
            let Ok(due) = task::blocking(move || due(&looking)).await else { return };
            export_all(&registry, due).await;
        }
        let _ = tokio::time::timeout(EXPORT_PERIOD, drain.begun()).await;
    }
}

/// Exports the messages that must go to their homes, for ever.
pub(crate) async fn gather(registry: Arc<Registry>) {
    loop {
        registry.replication().export_wanted().await;
        let looking = Arc::clone(&registry);
        let Ok(due) = task::blocking(move || looking.executor().topics_to_gather()).await else {
            return;
        };
        export_all(&registry, due).await;
    }
}

fn due(registry: &Registry) -> Vec<Arc<Topic>> {
    // Without replicas, a node has no streams until a drain needs them.
    let has_messages = |topic: &Arc<Topic>| {
        let core = topic.stored().lock();
        core.unexported() + core.retained_messages() > 0
    };
    if registry.is_draining()
        && !registry.replication().is_active()
        && registry.all_topics().iter().any(has_messages)
    {
        registry.activate_replication();
    }
    registry.executor().topics_to_export()
}

/// Exports chapter after chapter, until no topic has more that can go now.
async fn export_all(registry: &Arc<Registry>, mut topics: Vec<Arc<Topic>>) {
    while !topics.is_empty() {
        let next = topics.split_off(topics.len().saturating_sub(EXPORTS_AT_ONCE_MAX));
        let running = Vec::from_iter(next.into_iter().map(|topic| {
            let registry = Arc::clone(registry);
            task::blocking(move || (registry.executor().export(&topic), topic))
        }));
        for job in running {
            match job.await {
                Ok((Ok(ExportStep::Moved), topic)) => topics.push(topic),
                Ok((Err(error), topic)) => warn!(
                    topic = %topic.name(), %error,
                    "cannot prepare unreplicated messages for a handover or for replicas; trying \
                     again later"
                ),
                Ok((Ok(ExportStep::Idle), _)) | Err(_) => {}
            }
        }
    }
}
