//! Moves dead letters of one channel for a caller that waits for the result.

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
/// The lock comes before the messages are set aside. Otherwise another task might store a letter,
/// and the caller could not tell that from a message that was handed over to another node. The task
/// outlives a caller that hangs up, which would leave the letters in two places.
pub(crate) struct Mover {
    set_aside: oneshot::Sender<Vec<u64>>,
    result: oneshot::Receiver<Result<(), NotStored>>,
}

/// The letters that a [`Mover`] has not stored. It has stored the others.
pub(crate) struct NotStored {
    pub(crate) ids: Vec<u64>,
    pub(crate) error: MoveError,
}

impl Mover {
    /// Returns when messages of the channel may be set aside.
    pub(crate) async fn start(
        registry: &Arc<Registry>,
        topic: &Arc<Topic>,
        channel: ChannelName,
    ) -> Self {
        let (has_lock, locked) = oneshot::channel();
        let (set_aside, ids) = oneshot::channel::<Vec<u64>>();
        let (has_result, result) = oneshot::channel();
        let registry = Arc::clone(registry);
        let topic = Arc::clone(topic);
        task::spawn(async move {
            let one_at_a_time = topic.dead_letters().lock().await;
            let _ = has_lock.send(());
            let Ok(ids) = ids.await else { return };
            let mut left = ids.clone();
            let mut moved = move_all(&registry, &topic, &channel, &mut left).await;
            drop(one_at_a_time);
            if left.len() < ids.len()
                && let Err(error) = topic.dead_letters().save_finished().await
            {
                (moved, left) = (Err(error.into()), ids);
            }
            // The regular rounds report a dead-letter topic that refuses letters.
            if let Err(MoveError::Other(error)) = &moved {
                error!(topic = %topic.name(), %channel, %error, "cannot store dead letters");
            }
            let _ = has_result.send(moved.map_err(|error| NotStored { ids: left, error }));
        });
        let _ = locked.await;
        Self { set_aside, result }
    }

    /// Returns when the letters with these ids are stored, and their channel has saved that.
    pub(crate) async fn store(self, ids: Vec<u64>) -> Result<(), NotStored> {
        let _ = self.set_aside.send(ids.clone());
        let result = self.result.await;
        result.map_err(|error| NotStored { ids, error: io::Error::other(error).into() })?
    }
}

/// Moves letters until those with these `ids` were among them, and takes each out of `ids`.
async fn move_all(
    registry: &Arc<Registry>,
    topic: &Arc<Topic>,
    channel: &ChannelName,
    ids: &mut Vec<u64>,
) -> Result<(), MoveError> {
    while !ids.is_empty() {
        let Moved { stored, mut errors } = move_batch(registry, topic).await?;
        ids.retain(|id| !stored.iter().any(|(of, it)| it == id && of == channel));
        if let Some(error) = errors.remove(channel).filter(|_| !ids.is_empty()) {
            return Err(error);
        }
        if stored.is_empty() {
            let why = "the message is damaged, has left this node, or waits behind other letters";
            return Err(io::Error::other(why).into());
        }
    }
    Ok(())
}
