//! `nsq_tail`: prints the messages of topics.

use std::pin::pin;
use std::process::ExitCode;

use clap::Parser;
use grapevine_config::values::integer;
use grapevine_protocol::{ChannelName, TopicName};

use super::backlog_warning::warn_of_backlogs;
use super::command_line::{NsqTool, Sources, block_on, fail, stopped};
use super::printer::{Format, Printing, temporary_channel};

/// Flags with the official names, defaults and descriptions.
/// Source: apps/nsq_tail/nsq_tail.go (nsq v1.3.0).
#[derive(Debug, Parser)]
#[command(name = "nsq_tail")]
pub struct TailFlags {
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
            self.channel = temporary_channel().to_string();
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
        () = warn_of_backlogs("nsq_tail", &subscriptions, &flags.sources.client) => {}
    }
    let format = if flags.print_topic { Format::TopicAndBody } else { Format::Body };
    let total = usize::try_from(flags.total).ok().filter(|total| *total > 0);
    Printing::new(format, total).run(subscriptions, stopped).await
}
