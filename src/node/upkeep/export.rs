//! Exports the unreplicated messages of a draining node, so that it needs no consumers to leave.
//!
//! The executor makes chapters of them, which replication then hands over. This task only decides
//! when: consumers that are about to finish a topic are left to do so. A second task exports the
//! topics whose messages must go to their homes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::{ExportStep, HostedTopic as _};
use grapevine_net::task;
use grapevine_protocol::documents::MemberState;
use grapevine_replication::HomeRole;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::node::registry::Registry;
use crate::node::topic::Topic;

/// Time between two looks at how fast consumers finish their messages.
const ROUND: Duration = Duration::from_secs(1);

/// Consumers keep a topic if they will finish it within this many rounds at their present rate.
const ROUNDS_TO_FINISH_MAX: u64 = 10;

/// Time after which an export that has failed is tried again. Consumers get messages meanwhile.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The most topics that are exported side by side. Each needs disk space for one chapter.
const TOPICS_AT_ONCE_MAX: usize = 8;

/// What the last round has seen of a topic with unreplicated messages.
#[derive(Clone, Copy, Debug)]
struct Seen {
    messages: u64,
    failed_at: Option<Instant>,
}

/// Exports during each drain, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    loop {
        registry.drain.begun().await;
        let mut seen = BTreeMap::new();
        while registry.drain.is_on() {
            let looking = Arc::clone(&registry);
            let before = std::mem::take(&mut seen);
            let Ok((due, now_seen)) = task::blocking(move || due(&looking, &before)).await else {
                return;
            };
            seen = now_seen;
            export_all(&registry, due, &mut seen).await;
            tokio::time::sleep(ROUND).await;
        }
    }
}

/// Exports the messages that must go to their homes, for ever.
pub(crate) async fn gather(registry: Arc<Registry>) {
    let mut seen = BTreeMap::new();
    loop {
        registry.replication.export_wanted().await;
        let looking = Arc::clone(&registry);
        let Ok(mut due) = task::blocking(move || looking.executor().topics_to_gather()).await
        else {
            return;
        };
        let has_failed = |it: &Seen| it.failed_at.is_some_and(|at| at.elapsed() < RETRY_AFTER);
        seen.retain(|_, it| has_failed(it));
        due.retain(|topic| !seen.contains_key(&topic.number()));
        seen.extend(due.iter().map(|it| (it.number(), Seen { messages: 0, failed_at: None })));
        export_all(&registry, due, &mut seen).await;
    }
}

/// The topics to export now, and what there is to remember of all topics, by their numbers.
fn due(
    registry: &Registry,
    before: &BTreeMap<u64, Seen>,
) -> (Vec<Arc<Topic>>, BTreeMap<u64, Seen>) {
    let mut due = Vec::new();
    let mut seen = BTreeMap::new();
    for topic in registry.all_topics().into_iter().filter(|it| it.home_role() == HomeRole::NoHome) {
        let core = topic.stored().lock();
        let messages = core.unexported();
        let is_exporting = core.is_exporting();
        drop(core);
        let last = before.get(&topic.number());
        let failed_at = last.and_then(|it| it.failed_at).filter(|at| at.elapsed() < RETRY_AFTER);
        let is_slow = last.is_some_and(|last| {
            last.messages.saturating_sub(messages).saturating_mul(ROUNDS_TO_FINISH_MAX) < messages
        });
        if messages > 0 {
            seen.insert(topic.number(), Seen { messages, failed_at });
        }
        if is_exporting || is_slow && failed_at.is_none() {
            due.push(topic);
        }
    }
    if !seen.is_empty() && registry.has_staying_member() {
        registry.activate_replication();
    }
    (due, seen)
}

/// Exports chapter after chapter, until no topic has more that can go now.
async fn export_all(
    registry: &Arc<Registry>,
    mut topics: Vec<Arc<Topic>>,
    seen: &mut BTreeMap<u64, Seen>,
) {
    while !topics.is_empty() {
        let next = topics.split_off(topics.len().saturating_sub(TOPICS_AT_ONCE_MAX));
        let running = Vec::from_iter(next.into_iter().map(|topic| {
            let registry = Arc::clone(registry);
            task::blocking(move || {
                let was_exporting = topic.stored().lock().is_exporting();
                let step = registry.executor().export(&topic);
                if !was_exporting && matches!(step, Ok(ExportStep::Moved)) {
                    info!(topic = %topic.name(), "handing unreplicated messages over");
                }
                (topic, step)
            })
        }));
        for job in running {
            match job.await {
                Ok((topic, Ok(ExportStep::Moved))) => topics.push(topic),
                Ok((topic, Err(error))) => {
                    warn!(
                        topic = %topic.name(), %error,
                        "cannot prepare unreplicated messages for a handover; trying again later"
                    );
                    if let Some(seen) = seen.get_mut(&topic.number()) {
                        seen.failed_at = Some(Instant::now());
                    }
                }
                Ok((_, Ok(ExportStep::Idle))) | Err(_) => {}
            }
        }
    }
}

impl Registry {
    /// Whether another node is alive, stores messages and does not drain.
    fn has_staying_member(&self) -> bool {
        let (me, _) = self.replication.identity();
        self.cluster().handle().members().iter().any(|member| {
            member.node != me
                && member.state != MemberState::Down
                && member.stores_messages()
                && !member.is_draining()
        })
    }

    /// The number of unreplicated messages that a drain has yet to export. It is 0 if no node could
    /// take them.
    pub(crate) fn messages_to_export(&self) -> u64 {
        if !self.has_staying_member() || self.replication.has_older_member() {
            return 0;
        }
        self.all_topics().iter().map(|topic| topic.stored().lock().unexported()).sum()
    }
}
