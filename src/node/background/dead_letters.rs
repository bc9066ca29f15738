//! Moves dead letters to topics of their own.

mod mover;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{DeadLetter, PublishError, dead_topic};
use grapevine_net::task;
use grapevine_protocol::documents::{DetailedLetter, LetterView};
use grapevine_protocol::{ChannelName, MessageId};
use grapevine_storage::{Batch, StoredMessage};
use tracing::{error, info};

pub(crate) use self::mover::{Mover, NotStored};
use crate::registry::Registry;
use crate::topic::{StoreError, Topic};

/// Time between two checks of the active topics.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a dead letter has not left its channel.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveError {
    /// Its dead-letter topic has refused it.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Other(#[from] io::Error),
}

/// Stores dead letters, for ever. That needs no policy, since workers may reject messages.
pub(crate) async fn run(registry: Arc<Registry>) {
    let mut logged = String::new();
    loop {
        task::pause(CHECK_INTERVAL).await;
        let mut failed = String::new();
        for topic in registry.active_topics() {
            if topic.dead_letters().has_outgoing()
                && let Err(error) = move_letters(&registry, &topic).await
            {
                failed = format!("topic {}: {error}", topic.name());
            }
        }
        // The dead letters stay in their channel, and the next round tries again.
        if !failed.is_empty() && failed != logged {
            error!(error = failed, "cannot store dead letters");
        }
        logged = failed;
    }
}

/// Moves all dead letters of a topic. Each is stored before its channel forgets it.
pub(crate) async fn move_letters(
    registry: &Arc<Registry>,
    topic: &Arc<Topic>,
) -> Result<(), MoveError> {
    loop {
        // The lock is free between two batches, for workers that wait with a rejection.
        let _one_at_a_time = topic.dead_letters().lock().await;
        let Moved { stored, mut errors } = move_batch(registry, topic).await?;
        if stored.is_empty() {
            return errors.pop_first().map_or(Ok(()), |(_, error)| Err(error));
        }
    }
}

/// What became of one batch of letters.
#[derive(Default)]
struct Moved {
    /// The channel and the id of each message that is stored.
    stored: Vec<(ChannelName, u64)>,
    errors: BTreeMap<ChannelName, MoveError>,
}

/// Moves the next letters of a topic. The caller holds the lock of its dead letters.
async fn move_batch(registry: &Arc<Registry>, topic: &Arc<Topic>) -> io::Result<Moved> {
    let reading = Arc::clone(topic);
    let letters = task::blocking(move || reading.dead_letters().outgoing());
    let letters = letters.await.map_err(io::Error::other)??;
    let mut by_channel: BTreeMap<&ChannelName, Vec<&DeadLetter>> = BTreeMap::new();
    for letter in &letters {
        by_channel.entry(&letter.channel).or_default().push(letter);
    }
    let mut moved = Moved::default();
    for (channel, letters) in by_channel {
        // One full topic of dead letters must not keep back those of other channels.
        let result = move_letters_of(registry, topic, channel, &letters, &mut moved).await;
        if let Err(error) = result {
            moved.errors.insert(channel.clone(), error);
        }
    }
    Ok(moved)
}

async fn move_letters_of(
    registry: &Arc<Registry>,
    topic: &Arc<Topic>,
    channel: &ChannelName,
    letters: &[&DeadLetter],
    moved: &mut Moved,
) -> Result<(), MoveError> {
    let name = dead_topic(topic.name(), channel);
    let dead = registry.topic(&name).await.map_err(io::Error::other)?;
    let mut result = store(registry, topic, &dead, letters).await;
    let mut count = if result.is_ok() { letters.len() } else { 0 };
    if matches!(result, Err(StoreError::Publish(PublishError::Full(_)))) {
        // Some of them may still fit.
        for letter in letters {
            result = store(registry, topic, &dead, &[letter]).await;
            if result.is_err() {
                break;
            }
            count += 1;
        }
    }
    if count > 0 {
        info!(topic = %topic.name(), %channel, count, to = %name, "dead letters moved");
    }
    moved.stored.extend(letters[..count].iter().map(|it| (channel.clone(), it.message.id)));
    Ok(result?)
}

/// Stores dead letters in their topic. Then the channel forgets them.
async fn store(
    registry: &Registry,
    topic: &Arc<Topic>,
    dead: &Arc<Topic>,
    letters: &[&DeadLetter],
) -> Result<(), StoreError> {
    let now = registry.now().wall;
    let first = registry.ids().reserve(letters.len() as u64, now);
    let mut batch = Batch::new();
    for (letter, place) in letters.iter().zip(0..) {
        let id = first + place * grapevine_broker::IdSource::STEP;
        let view = LetterView {
            was: MessageId::from_u64(letter.message.id).to_string(),
            reason: letter.reason.as_str().to_owned(),
            attempts: letter.attempts,
            topic: topic.name().to_string(),
            channel: letter.channel.to_string(),
            died: now,
            ..LetterView::default()
        };
        let origin = DetailedLetter { view, detail: letter.detail.clone() };
        let origin = serde_json::to_vec(&origin).unwrap_or_default();
        batch.push_message(&StoredMessage { id, origin: origin.into(), ..letter.message.moved() });
    }
    dead.dead_letters().store(&mut batch).await?;
    topic.dead_letters().finish(letters);
    Ok(())
}
