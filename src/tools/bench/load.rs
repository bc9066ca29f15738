//! Publishes and consumes as fast as the server allows.
//!
//! Each connection has its own thread and runtime. On a shared one, connections would wait for each
//! other, and the metrics would include that.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use grapevine_client::{ClientError, Connection};
use grapevine_protocol::TopicName;
use grapevine_protocol::frame::Message;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Broken, Halt, Target};

/// Time to wait for the last answers of a load that is over. Otherwise a message could come after
/// its topic was removed.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(30);

/// The running connections of a load.
pub(super) type Load = JoinSet<Result<(), Broken>>;

/// The messages of a load, counted over all its connections.
#[derive(Debug)]
pub(super) struct Tally {
    wanted: u64,
    count: AtomicU64,
    is_over: watch::Sender<bool>,
}

impl Tally {
    /// Counts a load that is over after `wanted` messages.
    pub(super) fn new(wanted: u64) -> Arc<Self> {
        Arc::new(Self { wanted, count: AtomicU64::new(0), is_over: watch::Sender::new(false) })
    }

    pub(super) fn add(&self, messages: u64) {
        if self.count.fetch_add(messages, Ordering::Relaxed) + messages >= self.wanted {
            self.end();
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn end(&self) {
        self.is_over.send_replace(true);
    }

    pub(super) fn is_over(&self) -> bool {
        *self.is_over.borrow()
    }

    /// Resolves when the load is over.
    pub(super) async fn over(&self) {
        // The sender lives as long as this borrow.
        let _ = self.is_over.subscribe().wait_for(|is_over| *is_over).await;
    }
}

/// How messages are published.
#[derive(Clone, Copy, Debug)]
pub(super) enum PublishMode {
    /// MPUBs of this many messages.
    AtOnce(u64),
    /// PUBs, of which this many are sent before their answers are read.
    OneByOne(u64),
}

/// Opens `count` connections, each on its own thread, and runs `work` on each. `work` also gets the
/// number of its connection.
pub(super) fn on_threads<W>(target: &Target, count: u64, tally: &Arc<Tally>, work: W) -> Load
where
    W: AsyncFn(u64, &mut Connection, &Tally) -> Result<(), ClientError> + Clone + Send + 'static,
{
    let mut load = Load::new();
    for index in 0..count {
        let address = target.tcp_address.clone();
        let options = target.options.clone();
        let tally = Arc::clone(tally);
        let work = work.clone();
        load.spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a thread can have a runtime").block_on(async {
                let mut connection = Connection::open(&address, &options).await?;
                Ok(work(index, &mut connection, &tally).await?)
            })
        });
    }
    load
}

/// Waits for a load, and ends it after `time`.
///
/// # Errors
///
/// A connection failed, or the bench was stopped. All connections have ended, unless the server
/// hangs.
pub(super) async fn finish(
    mut load: Load,
    tally: &Tally,
    time: Duration,
    target: &Target,
    halt: &Halt,
) -> Result<(), Broken> {
    let mut finished = pin!(async {
        let mut outcome = Ok(());
        while let Some(ended) = load.join_next().await {
            let ended = ended.expect("a load does not panic");
            if ended.is_err() {
                tally.end();
            }
            outcome = outcome.and(ended);
        }
        outcome
    });
    let outcome = tokio::select! {
        outcome = &mut finished => outcome,
        _ = timeout(time, halt.called()) => {
            tally.end();
            timeout(LAST_ANSWER_MAX, finished).await.map_err(|_| {
                target.unfit(format!("no answer within {LAST_ANSWER_MAX:?}"))
            })?
        }
    };
    halt.check()?;
    outcome
}

/// Publishes until the load is over, to the topics in turn.
pub(super) async fn publish(
    connection: &mut Connection,
    topics: &[TopicName],
    mode: PublishMode,
    body: &Bytes,
    tally: &Tally,
) -> Result<(), ClientError> {
    let (PublishMode::AtOnce(count) | PublishMode::OneByOne(count)) = mode;
    let bodies: Vec<Bytes> = (0..count).map(|_| body.clone()).collect();
    let mut topics = topics.iter().cycle();
    while !tally.is_over() {
        let answers = match mode {
            PublishMode::AtOnce(_) => {
                if let Some(topic) = topics.next() {
                    connection.note_publish_all(topic, &bodies);
                }
                1
            }
            PublishMode::OneByOne(_) => {
                for (body, topic) in bodies.iter().zip(topics.by_ref()) {
                    connection.note_publish(topic, body);
                }
                count
            }
        };
        for _ in 0..answers {
            connection.acknowledged().await?;
        }
        tally.add(count);
    }
    Ok(())
}

/// Finishes messages until the load is over. The connection must have subscribed.
pub(super) async fn consume(
    connection: &mut Connection,
    tally: &Tally,
    mut seen: impl FnMut(&Message),
) -> Result<(), ClientError> {
    let mut over = pin!(tally.over());
    loop {
        // Writes the noted commands, if no message has arrived yet.
        let first = tokio::select! {
            biased;
            () = &mut over => break,
            message = connection.message() => message?,
        };
        let mut next = Some(first);
        let mut count = 0;
        while let Some(message) = next {
            seen(&message);
            connection.note_finish(&message.id);
            count += 1;
            next = connection.message_at_hand()?;
        }
        tally.add(count);
    }
    connection.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_load_is_over_with_its_last_message_on_any_connection() {
        let tally = Tally::new(10);
        tally.add(4);
        assert!(!tally.is_over());
        let other = Arc::clone(&tally);
        let waiting = tokio::spawn(async move { other.over().await });
        tally.add(7);
        waiting.await.unwrap();
        assert_eq!((tally.is_over(), tally.count()), (true, 11));
    }
}
