//! `nsq_to_nsq`: copies topics to other nodes.

mod filter;
mod json;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use grapevine_client::{ClientError, Delivery, Producer};
use grapevine_config::values::integer;
use grapevine_protocol::{ChannelName, TopicName};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::command_line::{NsqTool, Sources, client_option, log, run_or_fail, user_agent};
use super::forward::{Blame, Failure, Forwarder, Mode, Sink, run, status_every};
use filter::{Filter, Verdict};

const NAME: &str = "nsq_to_nsq";
/// Attempts after which a message without the field that decides is dropped. Its body never
/// changes.
const UNDECIDED_MAX: u16 = 5;
/// Timeout of a publish. After it, another node gets the message.
const ANSWER_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Parser)]
#[command(name = NAME)]
pub struct CopyFlags {
    /// nsq topic (may be given multiple times)
    #[arg(long = "topic")]
    topics: Vec<String>,
    /// nsq channel
    #[arg(long, value_name = "string", default_value = NAME)]
    channel: String,
    #[command(flatten)]
    sources: Sources,
    /// destination nsqd TCP address (may be given multiple times)
    #[arg(long = "destination-nsqd-tcp-address")]
    destinations: Vec<String>,
    /// use this destination topic for all consumed topics (default is consumed topic name)
    #[arg(long, value_name = "string", default_value = "")]
    destination_topic: String,
    /// option to passthrough to nsq.Producer (may be given multiple times)
    #[arg(long = "producer-opt")]
    #[arg(value_parser = client_option)]
    producer_options: Vec<String>,
    /// the upstream request mode options: round-robin, hostpool, epsilon-greedy
    #[arg(long, value_name = "string", default_value = "hostpool")]
    mode: String,
    /// the # of requests between logging status (per destination), 0 disables
    #[arg(long, value_name = "int", default_value = "250", value_parser = integer)]
    status_every: i64,
    /// for JSON messages: only pass messages that contain this field
    #[arg(long, value_name = "string", default_value = "")]
    require_json_field: String,
    /// for JSON messages: only pass messages in which the required field has this value
    #[arg(long, value_name = "string", default_value = "")]
    require_json_value: String,
    /// for JSON messages: pass this field (may be given multiple times)
    #[arg(long = "whitelist-json-field")]
    whitelist_json_fields: Vec<String>,
}

impl NsqTool for CopyFlags {
    fn check(&mut self, _rest: Vec<String>) -> Result<(), String> {
        if self.topics.is_empty() || self.channel.is_empty() {
            return Err("--topic and --channel are required".to_owned());
        }
        self.sources.check()?;
        if self.destinations.is_empty() {
            return Err("--destination-nsqd-tcp-address required".to_owned());
        }
        status_every(self.status_every).map(drop)
    }

    fn run(self) -> ExitCode {
        run_or_fail(copy(self))
    }
}

/// Copies the messages of all topics.
struct Copier {
    filter: Filter,
    forwarder: Forwarder,
    nodes: Vec<Producer>,
    /// `None` if each message keeps its topic.
    into: Option<TopicName>,
    channel: ChannelName,
}

/// Copies messages until a signal.
async fn copy(flags: CopyFlags) -> Result<(), String> {
    let topics: Result<Vec<TopicName>, _> = flags.topics.iter().map(TopicName::new).collect();
    let topics = topics.map_err(|_| "--topic is invalid")?;
    let into = match flags.destination_topic.as_str() {
        "" => None,
        topic => Some(TopicName::new(topic).map_err(|_| "--destination-topic is invalid")?),
    };
    let channel: ChannelName =
        ChannelName::new(&flags.channel).map_err(|_| "--channel is invalid")?;
    // A message that is copied into its own topic at the same node is copied without end.
    let looped = into.as_ref().map_or(topics.first(), |into| topics.iter().find(|it| *it == into));
    let both = flags.destinations.iter().find(|it| flags.sources.nsqd_tcp_addresses.contains(it));
    if let (Some(topic), Some(node)) = (looped, both) {
        log(&format!("WARNING: {topic} of {node} is copied into itself, without end"));
    }
    let subscribe = |topic| flags.sources.subscription(topic, channel.clone(), NAME);
    let subscriptions: Vec<_> = topics.into_iter().map(subscribe).collect();
    let mut options = flags.sources.client.options("producer-opt", &flags.producer_options)?;
    options.user_agent = user_agent(NAME);
    let producer = |address: &String| Producer::new(address, options.clone());
    let copier = Arc::new(Copier {
        filter: Filter::new(
            flags.require_json_field,
            flags.require_json_value,
            flags.whitelist_json_fields,
        ),
        forwarder: Forwarder::new(
            &flags.destinations,
            Mode::named(&flags.mode, Mode::RoundRobin),
            status_every(flags.status_every)?,
            &subscriptions[0].options,
        ),
        nodes: flags.destinations.iter().map(producer).collect(),
        into,
        channel,
    });
    run(subscriptions, usize::MAX, move |message| Arc::clone(&copier).copy(message)).await
}

impl Copier {
    /// The id of a copy, for the policy `once` at the destination. A consumer does not see the id
    /// that the first publisher named, and without one, equal bodies would count as repeats. It
    /// leaves the node out, so that a redelivery after a failover is a repeat too.
    fn id_of(&self, message: &Delivery) -> String {
        let message_id = message.id();
        let id = percent_encode(message_id.as_bytes(), NON_ALPHANUMERIC);
        format!("{}/{}/{}/{id}", message.topic(), self.channel, message.timestamp())
    }

    async fn copy(self: Arc<Self>, message: Delivery) {
        match self.filter.judge(message.body()) {
            Verdict::Pass(body) => {
                let topic = self.into.as_ref().unwrap_or(message.topic()).clone();
                let nodes = Nodes { nodes: &self.nodes, topic, id: self.id_of(&message) };
                self.forwarder.forward(message, &body, &nodes).await;
            }
            Verdict::Drop => message.finish(),
            Verdict::Unreadable(why) => {
                log(&format!("ERROR: Unable to decode json: {why}"));
                message.finish();
            }
            Verdict::Undecided if message.attempts() > UNDECIDED_MAX => {
                let id = message.id();
                log(&format!("ERROR: message {id} never had the field of the required value"));
                message.finish();
            }
            Verdict::Undecided => {
                log("ERROR: missing field to check required value");
                self.forwarder.postpone(message);
            }
        }
    }
}

/// The nodes that may get one message.
struct Nodes<'a> {
    nodes: &'a [Producer],
    topic: TopicName,
    id: String,
}

impl Sink for Nodes<'_> {
    async fn send(&self, destination: usize, body: &Bytes) -> Result<(), Failure> {
        let node = &self.nodes[destination];
        let publishing =
            node.publish_with_default_id(&self.topic, self.id.as_bytes(), body.clone());
        let sent = if self.nodes.len() == 1 {
            publishing.await
        } else {
            let answered = tokio::time::timeout(ANSWER_MAX, publishing).await;
            answered.map_err(|_| Failure {
                why: format!("no answer within {ANSWER_MAX:?}"),
                blame: Blame::Destination,
            })?
        };
        sent.map_err(|error| {
            let is_about_message = matches!(error.code(), Some("E_BAD_MESSAGE"))
                || matches!(error, ClientError::EmptyMessage);
            let blame = if is_about_message { Blame::Message } else { Blame::Destination };
            Failure { why: error.cause(), blame }
        })
    }
}
