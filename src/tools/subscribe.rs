//! `grapevine sub` consumes a channel and prints its messages.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use grapevine_broker::DEAD_SUFFIX;
use grapevine_client::{Options, Subscription};
use grapevine_config::values::count;
use grapevine_config::{Live, LogLevel};
use grapevine_net::Members;
use grapevine_process::{logging, terminal};
use grapevine_protocol::documents::{LookupDocument, NodeProducer, NodesDocument, Producer};

use super::any_node::{AnyNode, in_one_line};
use super::backlog_warning::{refuse_backlog, warn_of_backlogs};
use super::command_line::{Started, block_on, client_option, ended, stopped, user_agent};
use super::printer::{Format, Printing, temporary_channel};
use super::queue::Queue;
use super::tls_probe::requires_tls;
use super::view::{note, partial_lookup};

/// Most messages that are in flight, as in `nsq_tail`.
const IN_FLIGHT_MAX: usize = 200;

/// Number of lookups that the consumer asks, so that it outlives the node that was named.
const LOOKUPS: usize = 3;

#[derive(Clone, Debug, Parser)]
pub struct SubFlags {
    #[command(flatten)]
    node: AnyNode,
    /// exit after this many messages; 0: run until Ctrl-C
    #[arg(long = "n", value_name = "int", default_value = "0", value_parser = count)]
    total: u64,
    /// option of the consumer, such as snappy (may be given multiple times)
    #[arg(long = "consumer-opt", value_parser = client_option)]
    consumer_options: Vec<String>,
}

/// Prints and finishes messages, until a signal or the last one that was asked for.
pub fn main(flags: SubFlags, words: &[String]) -> Started {
    let SubFlags { mut node, total, consumer_options } = flags;
    let mut queue = Queue::named(words)?;
    node.check()?;
    let total = usize::try_from(total).ok().filter(|total| *total > 0);
    let mut options = node.client.options("consumer-opt", &consumer_options)?;
    options.user_agent = user_agent("grapevine-sub");
    if options.heartbeat_interval == Options::default().heartbeat_interval {
        // This leaves it to the node, whose limit may be lower.
        options.heartbeat_interval = Some(Duration::ZERO);
    }
    let format = if node.json { Format::Json } else { Format::Body };
    let printing = Printing::new(format, total).with_margin();
    options.max_in_flight = printing.allowance(IN_FLIGHT_MAX);
    // The client library reports each connection, which would bury the messages.
    let live = Arc::new(Live::default());
    live.set_log_level(LogLevel::Warn);
    logging::install("", live);
    Ok(block_on(async {
        // A new durable channel would take all dead letters, so that none could be returned.
        let is_durable = queue.channel.as_ref().is_some_and(|channel| !channel.is_ephemeral());
        if is_durable && queue.topic.ends_with(DEAD_SUFFIX) && queue.absence(&node).await.is_some()
        {
            note(&format!(
                "this only shows the dead letters. To consume them, first run `grapevine create \
                 {queue}`."
            ));
            queue.channel = None;
        }
        let (nodes, lookups) = match sources(&node, &queue, &mut options).await {
            Ok(sources) => sources,
            Err(why) => return ended("sub", Err(why)),
        };
        let printing = printing.among(members_of(&node, lookups.clone()));
        let subscriptions = vec![Subscription {
            topic: queue.topic.clone(),
            channel: queue.channel.clone().unwrap_or_else(temporary_channel),
            must_reach_nodes: !nodes.is_empty(),
            nodes,
            lookups,
            options,
        }];
        if queue.channel.is_none() && !queue.topic.is_ephemeral() {
            if let Err(why) = refuse_backlog(&subscriptions[0], &node.client).await {
                return ended("sub", Err(why));
            }
        } else if subscriptions[0].channel.is_ephemeral() {
            warn_of_backlogs("grapevine sub", &subscriptions, &node.client).await;
        }
        printing.run(subscriptions, stopped()).await.err().unwrap_or(ExitCode::SUCCESS)
    }))
}

/// The TCP addresses to subscribe at directly, and the HTTP addresses of lookups. If no node has
/// the topic, the consumer subscribes at one, which creates the channel before the first message.
/// Turns TLS on in `options` if the nodes require it.
///
/// # Errors
///
/// No node answers. A consumer would wait for one in silence.
async fn sources(
    node: &AnyNode,
    queue: &Queue,
    options: &mut Options,
) -> Result<(Vec<String>, Vec<String>), String> {
    let mut lookups = node.addresses().to_vec();
    let listed = match node.ask::<NodesDocument>(&node.servers(), "/nodes").await {
        Ok((asked, listed)) => {
            if let Some(warning) = partial_lookup(&node.servers(), &asked, &queue.topic).await {
                note(&warning);
            }
            listed.producers
        }
        // A gateway answers only `/lookup`.
        Err(refused) if refused.iter().any(|it| it.status == Some(404)) => {
            let found = node.ask::<LookupDocument>(&node.servers(), &queue.lookup()).await;
            find_tls(found.iter().flat_map(|(_, found)| &found.producers), options).await?;
            return Ok((Vec::new(), lookups));
        }
        Err(refused) => return Err(in_one_line(&refused)),
    };
    let topic = queue.topic.as_str();
    let has_topic = listed.iter().any(|it| it.topics.iter().any(|name| name == topic));
    // Any server can register, and claim to be Grapevine. A lookup would get the secret.
    let known = members_of(node, lookups.clone());
    let (mut members, mut others) = (Vec::new(), Vec::new());
    for NodeProducer { producer, .. } in listed {
        if known.may_get_secret(&producer.http_address(), None).await {
            members.push(producer);
        } else {
            others.push(producer);
        }
    }
    let nodes = if members.is_empty() { &others } else { &members };
    find_tls(nodes.iter(), options).await?;
    // A stock nsqd answers no lookups.
    for other in members.iter().filter(|it| grapevine_protocol::is_grapevine_version(&it.version)) {
        let address = other.http_address();
        if lookups.len() < LOOKUPS && !lookups.contains(&address) {
            lookups.push(address);
        }
    }
    if let Some(absence) = queue.absence(node).await {
        let action = if queue.channel.is_some() { "creating" } else { "waiting for" };
        terminal::err(&format!("{action} {queue}: {absence}\n"));
    }
    let first = nodes.first().filter(|_| !has_topic && queue.channel.is_some());
    Ok((Vec::from_iter(first.map(Producer::tcp_address)), lookups))
}

fn members_of(node: &AnyNode, lookups: Vec<String>) -> Members {
    node.servers().members_of(move || lookups.clone())
}

/// Turns TLS on if `nodes` require it. Where it is optional, the nodes' CA may be unknown here.
async fn find_tls(
    nodes: impl Iterator<Item = &Producer>,
    options: &mut Options,
) -> Result<(), String> {
    if !options.tls_v1 {
        options.tls_v1 = requires_tls(nodes.map(Producer::tcp_address)).await?;
    }
    Ok(())
}
