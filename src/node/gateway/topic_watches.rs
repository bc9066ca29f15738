//! Lets all clients of a topic share one task that follows its nodes.

use std::collections::HashMap;
use std::sync::Arc;

use grapevine_net::task;
use grapevine_protocol::TopicName;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Takes the nodes of a topic whenever they may have changed.
pub(super) struct Report<T>(watch::Sender<Option<T>>);

impl<T: PartialEq> Report<T> {
    pub(super) fn send(&self, nodes: T) {
        self.0.send_if_modified(|known| known.replace(nodes) != *known);
    }
}

/// The topics that are followed. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct TopicWatches<T>(Arc<Mutex<HashMap<TopicName, watch::Sender<Option<T>>>>>);

impl<T: Send + Sync + 'static> TopicWatches<T> {
    /// The nodes of a topic; `None` before the first report. The first caller starts `follow`,
    /// which runs for as long as any receiver is kept.
    pub(super) fn watch<F: Future<Output = ()> + Send + 'static>(
        &self,
        topic: &TopicName,
        follow: impl FnOnce(TopicName, Report<T>) -> F,
    ) -> watch::Receiver<Option<T>> {
        let mut watched = self.0.lock();
        if let Some(sender) = watched.get(topic) {
            return sender.subscribe();
        }
        let (sender, receiver) = watch::channel(None);
        watched.insert(topic.clone(), sender.clone());
        let following = follow(topic.clone(), Report(sender.clone()));
        let unwatched = Self(Arc::clone(&self.0)).unwatched(topic.clone(), sender);
        task::spawn(async move {
            tokio::select! {
                () = following => {}
                () = unwatched => {}
            }
        });
        receiver
    }

    pub(super) fn topics(&self) -> Vec<TopicName> {
        self.0.lock().keys().cloned().collect()
    }

    /// Returns when the last receiver is gone, and no new one can come.
    async fn unwatched(self, topic: TopicName, sender: watch::Sender<Option<T>>) {
        loop {
            sender.closed().await;
            let mut watched = self.0.lock();
            if sender.is_closed() {
                watched.remove(&topic);
                return;
            }
        }
    }
}
