//! Prints the messages of subscriptions, for `nsq_tail` and `grapevine sub`.

use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use data_encoding::BASE64;
use grapevine_admin::health::Denial;
use grapevine_client::{ClientError, Consumer, Delivery, Subscription};
use grapevine_net::Members;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::ChannelName;
use serde::Serialize;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Mutex, watch};

use super::command_line::{EXIT_PIPE, fail, give_back, json_line, print};

/// Maximum number of messages that are printed with one write.
const BATCH_MAX: usize = 1000;
/// See [`Printing::with_margin`].
const MARGIN: usize = 8;
/// Time for which a reader that does not read can delay the end of the tool.
const END_WAIT: Duration = Duration::from_secs(5);

/// A name for a channel that ends with its consumer. Nodes know this form from NSQ's `nsq_tail`,
/// and let such a channel consume no backlog.
pub(super) fn temporary_channel() -> ChannelName {
    let name = format!("tail{:06}#ephemeral", rand::random_range(0..999_999));
    ChannelName::new(&name).expect("letters, digits and the suffix make a name")
}

/// What the line of a message has.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Body,
    /// The topic, ` | ` and the body.
    TopicAndBody,
    /// A [`JsonLine`].
    Json,
}

#[derive(Serialize)]
struct JsonLine {
    id: String,
    timestamp: i64,
    attempts: u16,
    /// `utf-8` or `base64`.
    encoding: &'static str,
    body: String,
}

impl JsonLine {
    fn of(delivery: &Delivery) -> Self {
        let (encoding, body) = match std::str::from_utf8(delivery.body()) {
            Ok(text) => ("utf-8", text.to_owned()),
            Err(_) => ("base64", BASE64.encode(delivery.body())),
        };
        let id = delivery.id().to_string();
        Self { id, timestamp: delivery.timestamp(), attempts: delivery.attempts(), encoding, body }
    }
}

/// Prints topics. Each has a clone.
#[derive(Clone)]
pub(super) struct Printing {
    format: Format,
    /// Number of messages left to print, if there is a limit.
    left: Option<usize>,
    /// With a limit, at most this fraction of what is left is in flight: 1 is all, 8 an eighth.
    margin: usize,
    /// See [`among`](Self::among).
    members: Option<Members>,
    /// Locked for each batch of lines, so that those of several topics do not mix.
    output: Arc<Mutex<()>>,
    /// Set when no topic may print any more.
    is_over: Arc<AtomicBool>,
}

impl Printing {
    pub(super) fn new(format: Format, total: Option<usize>) -> Self {
        let (output, is_over) = Default::default();
        Self { format, left: total, margin: 1, members: None, output, is_over }
    }

    /// Gives the secret only to `members`, and fails if TLS or authentication keeps the consumer
    /// out of one before the first message. NSQ's tools log that, and try again for ever.
    pub(super) fn among(self, members: Members) -> Self {
        Self { members: Some(members), ..self }
    }

    /// Asks for far fewer messages than are left, and for the last ones one by one. Messages that
    /// are under way while RDY moves to another node would otherwise exceed the limit.
    pub(super) fn with_margin(self) -> Self {
        Self { margin: MARGIN, ..self }
    }

    /// How many messages may be in flight now, at most `in_flight_max`. A message beyond the limit
    /// must be requeued, which costs it an attempt and its place in the queue.
    pub(super) fn allowance(&self, in_flight_max: usize) -> usize {
        self.left.map_or(in_flight_max, |left| left.div_ceil(self.margin).min(in_flight_max))
    }

    /// Prints until `stopped`, until one topic has shown its total, or until the reader of the
    /// output ends.
    pub(super) async fn run(
        self,
        subscriptions: Vec<Subscription>,
        stopped: impl Future<Output = ()>,
    ) -> Result<(), ExitCode> {
        let mut topics = Tasks::default();
        let mut stoppers = Vec::new();
        for subscription in subscriptions {
            let in_flight_max = subscription.options.max_in_flight;
            let consumer = Consumer::start_among(subscription, self.members.clone()).await;
            let consumer = consumer.map_err(|error| fail(&error))?;
            stoppers.push(consumer.stopper());
            topics.spawn(self.clone().print_topic(consumer, in_flight_max));
        }
        let ended = tokio::select! {
            () = stopped => Ok(()),
            () = reader_gone() => Err(ExitCode::from(EXIT_PIPE)),
            Some(Ok(ended)) = topics.join_next() => ended,
        };
        for stopper in stoppers.iter() {
            stopper.stop();
        }
        let all = async { while topics.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(END_WAIT, all).await;
        ended
    }

    /// Finishes messages that were printed and requeues the others. Ends with the consumer, or
    /// after the last message that was asked for.
    async fn print_topic(
        mut self,
        mut consumer: Consumer,
        in_flight_max: usize,
    ) -> Result<(), ExitCode> {
        let mut batch = Vec::new();
        let mut result = Ok(());
        if self.members.is_some() {
            let failures = consumer.failures();
            tokio::select! {
                _ = consumer.next_batch(&mut batch, BATCH_MAX) => {}
                Some(error) = first_denial(failures) => return Err(fail(&error)),
            }
        }
        while !batch.is_empty() || consumer.next_batch(&mut batch, BATCH_MAX).await > 0 {
            let left = self.left.unwrap_or(usize::MAX);
            let shown = if self.is_over.load(Relaxed) { 0 } else { left.min(batch.len()) };
            for delivery in batch.drain(shown..) {
                give_back(delivery);
            }
            if shown == 0 {
                continue;
            }
            self.left = self.left.map(|left| left - shown);
            if self.left.is_some() {
                consumer.set_max_in_flight(self.allowance(in_flight_max));
            }
            result = self.print(lines(self.format, &batch)).await;
            let answer = if result.is_ok() { Delivery::finish } else { give_back };
            for delivery in batch.drain(..) {
                answer(delivery);
            }
            if result.is_err() || self.left == Some(0) {
                self.is_over.store(true, Relaxed);
                // Messages that are still on their way are requeued, then the consumer ends.
                consumer.stopper().stop();
            }
        }
        result
    }

    /// Writes in another thread, so that a slow reader does not delay the connections.
    async fn print(&self, lines: Vec<u8>) -> Result<(), ExitCode> {
        let _turn = self.output.lock().await;
        let printed = task::blocking(move || print(&lines)).await;
        printed.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }
}

/// The first of a consumer's `failures` that is a [`Denial`]. `None`: the consumer has ended.
async fn first_denial(mut failures: watch::Receiver<Option<ClientError>>) -> Option<ClientError> {
    let is_denial = |error: &ClientError| Denial::of(&error.cause()).is_some();
    failures.wait_for(|last| last.as_ref().is_some_and(is_denial)).await.ok()?.clone()
}

/// Resolves when the program that reads the output has ended, as `head` does after its last line.
/// The next write would fail too, but may never come. For a file, this never resolves.
#[allow(deprecated, reason = "what replaces it is unsafe, for types other than OwnedFd")]
async fn reader_gone() {
    let output = std::io::stdout().as_fd().try_clone_to_owned();
    let output = output.and_then(|output| AsyncFd::with_interest(output, Interest::ERROR));
    match output {
        Ok(output) => drop(output.ready(Interest::ERROR).await),
        Err(_) => std::future::pending().await,
    }
}

/// The messages of one topic as they are printed.
fn lines(format: Format, batch: &[Delivery]) -> Vec<u8> {
    let bodies = batch.iter().map(|delivery| &delivery.body()[..]);
    match (format, batch.first()) {
        (Format::TopicAndBody, Some(first)) => text_lines(&format!("{} | ", first.topic()), bodies),
        (Format::Json, _) => {
            String::from_iter(batch.iter().map(|it| json_line(&JsonLine::of(it)))).into_bytes()
        }
        _ => text_lines("", bodies),
    }
}

fn text_lines<'a>(prefix: &str, bodies: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut lines = Vec::new();
    for body in bodies {
        lines.extend_from_slice(prefix.as_bytes());
        lines.extend_from_slice(body);
        lines.push(b'\n');
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_a_line_whatever_is_in_it() {
        let bodies = [&b"a"[..], b"", b"\xff\r\nb"];
        assert_eq!(text_lines("", bodies.into_iter()), b"a\n\n\xff\r\nb\n");
        assert_eq!(text_lines("t | ", bodies.into_iter().take(2)), b"t | a\nt | \n");
    }
}
