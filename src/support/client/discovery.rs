//! Asking a lookup for the nodes of a topic, repeatedly.

use std::sync::Arc;
use std::time::Instant;

use grapevine_protocol::TopicName;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tracing::{debug, error, info, warn};

use crate::core::polls::{NextPoll, Polls};
use crate::{Lookup, Options};

/// Answer of a lookup.
#[derive(Debug)]
pub struct Found {
    /// Index of the lookup among those of the consumer.
    pub lookup: usize,
    /// `host:port` of the topic's nodes.
    pub nodes: Vec<String>,
}

/// Sends every answer of a lookup to `found`. Ends when the receiver is gone. `losses` signals the
/// loss of a node, after which the lookup is asked soon.
pub async fn watch_lookup(
    index: usize,
    lookup: Lookup,
    topic: TopicName,
    options: Arc<Options>,
    found: mpsc::Sender<Found>,
    mut losses: watch::Receiver<()>,
) {
    let mut polls = Polls::new(&options);
    let mut next_poll = NextPoll { after: std::time::Duration::ZERO, index: None };
    info!("querying nsqlookupd {}", lookup.url(&topic));
    let mut had_nodes = true;
    loop {
        tokio::select! {
            () = sleep(next_poll.after) => {}
            Ok(()) = losses.changed() => sleep(next_poll.after.min(Polls::hurry())).await,
        }
        let began = Instant::now();
        let answer = match next_poll.index {
            None => lookup.nodes(&topic).await,
            Some(last) => lookup.watch(&topic, last, options.lookupd_poll_interval).await,
        };
        next_poll = match answer {
            Ok(answer) => {
                debug!("nsqlookupd {}: {:?}", lookup.url(&topic), answer.nodes);
                if std::mem::replace(&mut had_nodes, !answer.nodes.is_empty()) && !had_nodes {
                    warn!("no node has topic {topic} ({}); waiting for one", lookup.url(&topic));
                }
                if found.send(Found { lookup: index, nodes: answer.nodes }).await.is_err() {
                    return;
                }
                polls.answered(answer.index, began.elapsed(), rand::random())
            }
            Err(error) => {
                error!("error querying nsqlookupd ({}) - {}", lookup.url(&topic), error.cause());
                polls.failed()
            }
        };
    }
}
