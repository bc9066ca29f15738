//! Moves one dead letter for a caller that waits for the result.

use std::io;
use std::sync::Arc;

use grapevine_net::task;
use grapevine_protocol::ChannelName;
use tokio::sync::oneshot;
use tracing::error;

use super::{MoveError, Moved, move_batch};
use crate::registry::Registry;
use crate::topic::Topic;

/// A task that has the lock of a topic's dead letters.
///
/// The lock comes before the message is set aside. Otherwise another task might store the letter,
/// and the caller could not tell that from a message that was handed over to another node. The task
/// outlives a caller that hangs up, which would leave the letter in two places.
pub(crate) struct Mover {
    is_set_aside: oneshot::Sender<()>,
    result: oneshot::Receiver<Result<(), MoveError>>,
}

impl Mover {
    /// Returns when the message with this id may be set aside.
    pub(crate) async fn start(
        registry: &Arc<Registry>,
        topic: &Arc<Topic>,
        channel: ChannelName,
        id: u64,
    ) -> Self {
        let (has_lock, locked) = oneshot::channel();
        let (is_set_aside, set_aside) = oneshot::channel();
        let (has_result, result) = oneshot::channel();
        let registry = Arc::clone(registry);
        let topic = Arc::clone(topic);
        task::spawn(async move {
            let one_at_a_time = topic.dead_letters().lock().await;
            let _ = has_lock.send(());
            if set_aside.await.is_err() {
                return;
            }
            let mut result = move_up_to(&registry, &topic, &channel, id).await;
            drop(one_at_a_time);
            if result.is_ok() {
                result = topic.dead_letters().save_finished().await.map_err(MoveError::from);
            }
            // The regular rounds report a dead-letter topic that refuses letters.
            if let Err(MoveError::Other(error)) = &result {
                error!(topic = %topic.name(), %channel, %error, "cannot store dead letters");
            }
            let _ = has_result.send(result);
        });
        let _ = locked.await;
        Self { is_set_aside, result }
    }

    /// Returns when the letter is stored, and its channel has saved that.
    pub(crate) async fn store(self) -> Result<(), MoveError> {
        let _ = self.is_set_aside.send(());
        self.result.await.map_err(io::Error::other)?
    }
}

/// Moves letters until the one with this id is among them.
async fn move_up_to(
    registry: &Arc<Registry>,
    topic: &Arc<Topic>,
    channel: &ChannelName,
    id: u64,
) -> Result<(), MoveError> {
    loop {
        let Moved { stored, mut errors } = move_batch(registry, topic).await?;
        if stored.contains(&(channel.clone(), id)) {
            return Ok(());
        }
        if let Some(error) = errors.remove(channel) {
            return Err(error);
        }
        if stored.is_empty() {
            let why = "the message is damaged, has left this node, or waits behind other letters";
            return Err(io::Error::other(why).into());
        }
    }
}
