//! Publishing to whichever of several nodes works.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use grapevine_protocol::{PublishFailure, TopicName};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::connect::Dialer;
use crate::{ClientError, Message, Options, Producer};

/// Longer than the ten seconds that a publish waits when the machine of its home is silent.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

const RETRY_TIME: Duration = Duration::from_secs(60);

/// The pause after all nodes have failed. It doubles with each round.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Publishes to one of several nodes or gateways, and repeats a failed publish at the next one.
///
/// It begins with the first address, and stays with a node until that fails. Clones are cheap, and
/// share their connections.
///
/// A failed attempt may have been stored, so a retry can store a message twice. To prevent that,
/// give the topic the policy `once`, and each message [an id](Message::with_id).
#[derive(Clone, Debug)]
pub struct FailoverProducer {
    producers: Arc<[Producer]>,
    /// The index of the producer that a publish tries first.
    current: Arc<AtomicUsize>,
    attempt_timeout: Duration,
    retry_time: Duration,
}

impl FailoverProducer {
    /// `addresses`: `host:port` of nodes or gateways, for TCP. The first publish connects.
    ///
    /// # Errors
    ///
    /// There is no address, or the options are invalid.
    pub fn new(
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
        options: Options,
    ) -> Result<Self, ClientError> {
        let producers: Arc<[Producer]> = addresses
            .into_iter()
            .map(|address| Producer::new(address.as_ref(), options.clone()))
            .collect();
        if producers.is_empty() {
            return Err(ClientError::Options("a producer needs at least one address".to_owned()));
        }
        // A producer would report invalid options only at its first publish.
        Dialer::new(options)?;
        Ok(Self {
            producers,
            current: Arc::default(),
            attempt_timeout: ATTEMPT_TIMEOUT,
            retry_time: RETRY_TIME,
        })
    }

    /// Sets how long one node may take to answer, connecting included. The default is 15 s.
    #[must_use]
    pub fn with_attempt_timeout(self, attempt_timeout: Duration) -> Self {
        Self { attempt_timeout, ..self }
    }

    /// Sets the time after which a publish begins no further round of attempts. The default is one
    /// minute. With zero, it tries each address once.
    #[must_use]
    pub fn with_retry_time(self, retry_time: Duration) -> Self {
        Self { retry_time, ..self }
    }

    /// Publishes a message, and returns when a node has acknowledged it.
    ///
    /// Retries can overtake each other. So if the order of two messages matters, wait for the first
    /// before you publish the second.
    ///
    /// # Errors
    ///
    /// A refusal that every node would repeat is returned at once, such as that of an invalid
    /// message, a missing permit or a full queue. Any other error is returned after the
    /// [retry time](Self::with_retry_time). An earlier attempt may have stored the message.
    pub async fn publish(&self, topic: &TopicName, message: Message) -> Result<(), ClientError> {
        let began = Instant::now();
        let mut pause = FIRST_PAUSE;
        loop {
            match self.try_each(topic, &message).await {
                Err(error) if is_worth_retrying(&error) && began.elapsed() < self.retry_time => {}
                result => return result,
            }
            // The jitter keeps publishers that failed together from returning together.
            sleep(rand::random_range(pause / 2..=pause)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Tries each node at most once.
    async fn try_each(&self, topic: &TopicName, message: &Message) -> Result<(), ClientError> {
        let first = self.current.load(Ordering::Relaxed);
        let mut index = first;
        loop {
            let error = match self.try_one(&self.producers[index], topic, message).await {
                Err(error) if is_worth_retrying(&error) => error,
                result => return result,
            };
            warn!("a publish has failed: {error}");
            let next = (index + 1) % self.producers.len();
            // If another publish has moved on already, its choice stays.
            let _ =
                self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
            if next == first {
                return Err(error);
            }
            index = next;
        }
    }

    async fn try_one(
        &self,
        producer: &Producer,
        topic: &TopicName,
        message: &Message,
    ) -> Result<(), ClientError> {
        let publishing = producer.publish_message(topic, message.clone());
        timeout(self.attempt_timeout, publishing).await.unwrap_or_else(|_| {
            let text = format!("no answer within {:?}", self.attempt_timeout);
            let source = io::Error::new(io::ErrorKind::TimedOut, text);
            Err(ClientError::io(&Arc::from(producer.address()), source))
        })
    }
}

/// Whether another node, or a later attempt, may succeed.
fn is_worth_retrying(error: &ClientError) -> bool {
    match error {
        ClientError::Io { .. } | ClientError::Unexpected { .. } => true,
        // The topic's home is away, and another node is about to take over.
        ClientError::Refused { text, .. } if text.ends_with(PublishFailure::NO_OTHER_NODE) => true,
        ClientError::Refused { text, .. } => grapevine_protocol::ClientError::parse(text)
            .is_some_and(|it| PublishFailure::of_frame(&it) != PublishFailure::Refused),
        ClientError::Lookup { .. } | ClientError::Options(_) | ClientError::EmptyMessage => false,
    }
}
