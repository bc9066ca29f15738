//! `nsq_tail`: prints the messages of topics.

use std::os::fd::AsFd as _;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use clap::Parser;
use grapevine_client::{Consumer, Delivery, Stopper};
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::{ChannelName, TopicName};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Mutex;

use super::backlog_warning::warn_of_backlogs;
use super::command_line::{EXIT_PIPE, NsqTool, Sources, block_on, fail, give_back, print, stopped};
use crate::config::values::integer;

/// Maximum number of messages that are printed with one write.
const BATCH_MAX: usize = 1000;
/// Time for which a reader that does not read can delay the end of the tool.
const END_WAIT: Duration = Duration::from_secs(5);

/// Flags with the official names, defaults and descriptions.
/// Source: apps/nsq_tail/nsq_tail.go (nsq v1.3.0).
#[derive(Debug, Parser)]
#[command(name = "nsq_tail")]
pub(super) struct TailFlags {
    /// NSQ topic (may be given multiple times)
    #[arg(long = "topic")]
    topics: Vec<String>,
    /// NSQ channel
    #[arg(long, value_name = "string", default_value = "")]
    channel: String,
    /// total messages to show (will wait if starved)
    #[arg(long = "n", value_name = "int", default_value = "0", value_parser = integer)]
    total: i64,
    /// print topic name where message was received
    #[arg(long)]
    print_topic: bool,
    #[command(flatten)]
    sources: Sources,
}

impl NsqTool for TailFlags {
    fn check(&mut self, _: Vec<String>) -> Result<(), String> {
        self.sources.check()?;
        if self.topics.is_empty() {
            return Err("--topic required".to_owned());
        }
        if self.total > 0 {
            self.sources.max_in_flight = self.sources.max_in_flight.min(self.total);
        }
        if self.channel.is_empty() {
            self.channel = format!("tail{:06}#ephemeral", rand::random_range(0..999_999));
        }
        Ok(())
    }

    /// Prints until a signal, until one topic has shown `-n` messages, or until the reader of the
    /// output ends.
    fn run(self) -> ExitCode {
        block_on(async { run(self).await.err().unwrap_or(ExitCode::SUCCESS) })
    }
}

async fn run(flags: TailFlags) -> Result<(), ExitCode> {
    let mut stopped = pin!(stopped());
    let invalid = |kind: &str, name: &str, error| fail(&format!("--{kind}={name}: {error}"));
    let channel = ChannelName::new(&flags.channel)
        .map_err(|error| invalid("channel", &flags.channel, error))?;
    let mut subscriptions = Vec::new();
    for name in &flags.topics {
        let topic = TopicName::new(name).map_err(|error| invalid("topic", name, error))?;
        subscriptions.push(flags.sources.subscription(topic, channel.clone(), "nsq_tail"));
    }
    tokio::select! {
        () = &mut stopped => return Ok(()),
        () = warn_of_backlogs(&subscriptions, &flags.sources.secret) => {}
    }
    let is_over = Arc::new(AtomicBool::new(false));
    let output = Arc::new(Mutex::new(()));
    let (mut tails, mut stoppers) = (Tasks::default(), Vec::new());
    for subscription in subscriptions {
        let topic = subscription.topic.clone();
        let consumer = Consumer::start(subscription).await.map_err(|error| fail(&error))?;
        stoppers.push(consumer.stopper());
        let tail = Tail {
            prefix: if flags.print_topic { format!("{topic} | ") } else { String::new() },
            left: usize::try_from(flags.total).ok().filter(|total| *total > 0),
            output: Arc::clone(&output),
            is_over: Arc::clone(&is_over),
        };
        tails.spawn(tail.run(consumer));
    }
    let ended = tokio::select! {
        () = stopped => Ok(()),
        () = reader_gone() => Err(ExitCode::from(EXIT_PIPE)),
        Some(Ok(ended)) = tails.join_next() => ended,
    };
    stoppers.iter().for_each(Stopper::stop);
    let all = async { while tails.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(END_WAIT, all).await;
    ended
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

/// Prints one topic.
struct Tail {
    /// Text before each body.
    prefix: String,
    /// Number of messages left to print, if there is a limit.
    left: Option<usize>,
    /// Locked for each batch of lines, so that those of several topics do not mix.
    output: Arc<Mutex<()>>,
    /// Set when no topic may print any more.
    is_over: Arc<AtomicBool>,
}

impl Tail {
    /// Finishes messages that were printed and requeues the others. Ends with the consumer, or
    /// after the last message that was asked for.
    async fn run(mut self, mut consumer: Consumer) -> Result<(), ExitCode> {
        let (mut batch, mut result) = (Vec::new(), Ok(()));
        while consumer.next_batch(&mut batch, BATCH_MAX).await > 0 {
            let left = self.left.unwrap_or(usize::MAX);
            let shown = if self.is_over.load(Relaxed) { 0 } else { left.min(batch.len()) };
            batch.drain(shown..).for_each(give_back);
            if shown == 0 {
                continue;
            }
            let bodies = batch.iter().map(|delivery| &delivery.body()[..]);
            result = self.print(lines(&self.prefix, bodies)).await;
            let answer = if result.is_ok() { Delivery::finish } else { give_back };
            batch.drain(..).for_each(answer);
            self.left = self.left.map(|left| left - shown);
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

/// The messages as they are printed.
fn lines<'a>(prefix: &str, bodies: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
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
        assert_eq!(lines("", bodies.into_iter()), b"a\n\n\xff\r\nb\n");
        assert_eq!(lines("t | ", bodies.into_iter().take(2)), b"t | a\nt | \n");
    }
}
