//! Stores the batches of one publisher at the home of their topic.

use std::sync::Arc;

use grapevine_broker::PublishError;
use grapevine_clock::wall_ns;
use grapevine_replication::{FORWARD_WAIT_MAX, Route};
use grapevine_storage::Batch;
use tokio::time::timeout;

use super::Forwarder;
use super::attempts::{Attempt, Attempts};
use super::batches;
use super::messages::MESSAGE_BYTES_MAX;
use super::outcome::Outcome;
use super::request::{HEAD_BYTES_MAX, Kind, Reply, Request};
use crate::topic::Source;
use crate::{Registry, StoreError, Topic};

/// Stores batches in order at the node that is the home, which may turn out to be this one. Returns
/// when they are as durable as an `OK` promises. No batch is stored after one that is refused.
pub(crate) async fn publish(
    forwarder: &Arc<Forwarder>,
    topic: &Arc<Topic>,
    mut batches: &mut [Batch],
) -> Outcome {
    let size = batches::size(batches);
    if size > MESSAGE_BYTES_MAX - HEAD_BYTES_MAX {
        return Outcome::failed(StoreError::TooLargeToForward);
    }
    let mut attempts = Attempts::begin(forwarder, topic);
    let budget = forwarder.budgets.take(topic.name(), size);
    let Ok(_permit) = timeout(FORWARD_WAIT_MAX, budget).await else {
        return Outcome::failed(StoreError::NoHome);
    };
    let mut earlier = Outcome::default();
    loop {
        let mut outcome = attempt(&mut attempts, topic, batches).await;
        batches = &mut batches[outcome.batches..];
        outcome.batches += earlier.batches;
        outcome.repeats += earlier.repeats;
        if !outcome.is_not_home() {
            return outcome;
        }
        attempts.refused();
        earlier = outcome;
    }
}

async fn attempt(
    attempts: &mut Attempts<'_>,
    topic: &Arc<Topic>,
    batches: &mut [Batch],
) -> Outcome {
    match attempts.next().await {
        Err(error) => Outcome::failed(error),
        Ok(Attempt::Here) => store(topic, Source::Publisher, batches).await,
        Ok(Attempt::There { home, next_hop }) => {
            let mut request = Request::head(home, Kind::Publish, topic.name());
            batches::encode(batches, wall_ns(), &mut request);
            let answered = match attempts.send(next_hop, request.into()).await {
                Reply::NotHome => return Outcome::failed(PublishError::NotHome),
                Reply::Lost => None,
                Reply::Done(body) => Outcome::decode(&body, batches.len()),
            };
            answered.unwrap_or_else(|| Outcome::failed(StoreError::NoAnswer))
        }
    }
}

/// Stores the batches that another node has sent, if this node is their home.
pub(super) async fn at_home(registry: &Arc<Registry>, request: Request) -> Reply {
    let Request { topic, body, .. } = request;
    let topic = match registry.topic(&topic).await {
        Ok(topic) => topic,
        Err(error) => return Reply::Done(Outcome::failed(error).encode()),
    };
    // A node that lacks the policy would store them too, and nobody would gather them in time.
    let role = topic.home_role();
    if !role.is_home() || role.route() != Route::Here {
        return Reply::NotHome;
    }
    let batches = batches::decode(&body, wall_ns());
    drop(body);
    let outcome = match batches {
        Some(mut batches) => store(&topic, Source::OtherNode, &mut batches).await,
        None => Outcome::failed(StoreError::HomeFailed("an invalid batch has arrived".to_owned())),
    };
    Reply::Done(outcome.encode())
}

/// Stores batches here up to the first refusal. Then waits for them all, so that they share a sync.
async fn store(topic: &Arc<Topic>, source: Source, batches: &mut [Batch]) -> Outcome {
    let mut appended = Vec::new();
    let mut refusal = None;
    for batch in batches.iter_mut() {
        let sent = batch.len();
        match topic.commit_from(source, batch).await {
            Ok(stored) => appended.push((stored, sent)),
            Err(error) => {
                refusal = Some(error);
                break;
            }
        }
        if batch.taken() < sent {
            refusal = Some(StoreError::full_queue(topic.name()));
            break;
        }
    }
    let mut outcome = Outcome { error: refusal, ..Outcome::default() };
    for ((stored, sent), batch) in appended.into_iter().zip(batches.iter()) {
        if let Err(error) = stored.durable(topic).await {
            outcome.error = Some(error);
            break;
        }
        outcome.repeats += batch.repeats().len();
        if batch.taken() < sent {
            outcome.messages = batch.taken();
        } else {
            outcome.batches += 1;
        }
    }
    outcome
}
