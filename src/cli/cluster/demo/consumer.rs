//! A consumer that finds the topic's nodes by `/lookup` and reads from all of them.

use std::sync::Arc;
use std::time::Duration;

use grapevine_client::{ClientError, Consumer, Options, Subscription};
use grapevine_protocol::{ChannelName, TopicName};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::tally::Tally;

/// Time between two lookups, which find a restarted node again.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Maximum number of messages in flight, over all nodes.
const IN_FLIGHT_MAX: usize = 300;

/// Reads `channel` until the future is dropped. `lookups` are HTTP addresses of any nodes. While
/// `is_ready` is false, the consumer takes no messages.
///
/// # Errors
///
/// Those of [`Consumer::start`].
pub(super) async fn consume(
    topic: TopicName,
    channel: ChannelName,
    lookups: Vec<String>,
    tally: Arc<Mutex<Tally>>,
    mut is_ready: watch::Receiver<bool>,
) -> Result<(), ClientError> {
    let options = Options {
        lookupd_poll_interval: RETRY_INTERVAL,
        max_in_flight: IN_FLIGHT_MAX,
        ..Options::default()
    };
    let nodes = Vec::new();
    let must_reach_nodes = false;
    let subscription = Subscription { topic, channel, nodes, lookups, options, must_reach_nodes };
    let mut consumer = Consumer::start(subscription).await?;
    loop {
        tokio::select! {
            Ok(()) = is_ready.changed() => {
                let is_ready = *is_ready.borrow_and_update();
                consumer.set_max_in_flight(if is_ready { IN_FLIGHT_MAX } else { 0 });
            }
            delivery = consumer.next() => {
                let Some(delivery) = delivery else { return Ok(()) };
                let number = std::str::from_utf8(delivery.body()).map(str::parse);
                delivery.finish();
                if let Ok(Ok(number)) = number {
                    tally.lock().consume(number);
                }
            }
        }
    }
}
