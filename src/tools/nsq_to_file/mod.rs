//! `nsq_to_file`: writes the messages of topics to files.
//!
//! ```text
//! Consumer -> Topic (a task) -> Writer (a thread for blocking work) -> Archive -> RecordFile
//!    ^                                                                               |
//!    +---------------- finish: only what is on the device <--------------------------+
//! ```

mod archive;
mod attribute;
mod datetime;
mod flags;
mod folders;
mod leftovers;
mod marked;
mod names;
mod records;
mod rotation;
mod topic;
mod torn;

use std::collections::HashSet;
use std::fmt::Display;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use grapevine_client::Consumer;
use grapevine_config::Live;
use grapevine_net::task::{self, Tasks};
use grapevine_process::logging;
use grapevine_protocol::TopicName;
use grapevine_protocol::documents::TopicsDocument;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{interval, timeout};

use self::archive::Archive;
use self::flags::Settings;
pub use self::flags::ToFileFlags;
use self::leftovers::repair_leftovers;
use self::topic::{Signals, Topic};
use super::command_line::{block_on, fail, stopped};

/// Time at the end for nodes to stop sending, and for records to be synced. The consumer itself
/// waits for 30 s.
const STOP_WAIT: Duration = Duration::from_secs(40);
/// Time for the other topics to sync their records after an error.
const FAILED_WAIT: Duration = Duration::from_secs(2);
/// Default time after which nsqd gives a message to another consumer.
const MSG_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of topic names that wait to be handled.
const FOUND_MAX: usize = 64;

/// Runs until a signal, or until a file cannot be written.
fn main(settings: Settings) -> ExitCode {
    let live = Live::default();
    live.set_log_level(settings.log_level);
    logging::install(settings.flags.log_prefix.as_str(), Arc::new(live));
    // Repairs come before messages, so that records of this run go to readable files.
    repair_leftovers(&settings.files);
    block_on(run(Arc::new(settings)))
}

async fn run(settings: Arc<Settings>) -> ExitCode {
    let mut stopped = std::pin::pin!(stopped());
    let mut hangups = signal(SignalKind::hangup()).expect("the runtime listens for signals");
    let signals = watch::Sender::new(Signals::default());
    let mut known = HashSet::new();
    let mut topics = Tasks::default();
    let (found, mut finds) = mpsc::channel(FOUND_MAX);
    let _finding = find_topics(&settings, &found);
    let mut code = None;
    // Only the first error is logged: a full disk is full for all topics.
    let mut failed = |why: String| {
        code.get_or_insert_with(|| fail(&why));
    };
    let wait = loop {
        tokio::select! {
            () = &mut stopped => break STOP_WAIT,
            Some(()) = hangups.recv() => signals.send_modify(|signals| signals.hangups += 1),
            Some(topic) = finds.recv() => {
                if known.insert(topic.clone()) && is_wanted(&settings, &topic) {
                    topics.spawn(archive(Arc::clone(&settings), topic, signals.subscribe()));
                }
            }
            Some(Ok(Err(why))) = topics.join_next() => {
                failed(why);
                break FAILED_WAIT;
            }
        }
    };
    signals.send_modify(|signals| signals.is_stopping = true);
    let all = async {
        while let Some(ended) = topics.join_next().await {
            if let Ok(Err(error)) = ended {
                failed(error);
            }
        }
    };
    if timeout(wait, all).await.is_err() {
        tracing::warn!("records may be missing from the files; their messages come again");
    }
    code.unwrap_or(ExitCode::SUCCESS)
}

fn is_wanted(settings: &Settings, topic: &TopicName) -> bool {
    match &settings.pattern {
        Some(pattern) if !pattern.is_match(topic) => {
            tracing::info!("skipping topic {topic} (doesn't match pattern {pattern})");
            false
        }
        _ => true,
    }
}

/// Starts to send topics to `found`: those of the flags once, or those of the lookups at every
/// refresh.
fn find_topics(settings: &Settings, found: &mpsc::Sender<TopicName>) -> Tasks<()> {
    let mut tasks = Tasks::default();
    if !settings.topics.is_empty() {
        let topics = settings.topics.clone();
        let found = found.clone();
        tasks.spawn(async move { send(topics, &found).await });
        return tasks;
    }
    let flags = &settings.flags;
    let servers = flags
        .sources
        .client
        .servers(flags.http_client_connect_timeout, flags.http_client_request_timeout);
    for address in flags.sources.lookupd_http_addresses.clone() {
        let servers = servers.clone();
        let found = found.clone();
        let mut ticks = interval(flags.topic_refresh);
        tasks.spawn(async move {
            loop {
                ticks.tick().await;
                match servers.get::<TopicsDocument>(&address, "/topics").await {
                    Ok(known) => {
                        let topics =
                            known.topics.iter().filter_map(|name| TopicName::new(name).ok());
                        send(topics.collect(), &found).await;
                    }
                    Err(error) => tracing::error!("could not retrieve topic list: {error}"),
                }
            }
        });
    }
    tasks
}

async fn send(topics: Vec<TopicName>, found: &mpsc::Sender<TopicName>) {
    for topic in topics {
        // An error means that the tool is ending.
        let _ = found.send(topic).await;
    }
}

/// Writes one topic until the end.
///
/// # Errors
///
/// A file that cannot be written, in one line.
async fn archive(
    settings: Arc<Settings>,
    topic: TopicName,
    signals: watch::Receiver<Signals>,
) -> Result<(), String> {
    let channel = settings.channel.clone();
    let failed = |why: &dyn Display| format!("[{topic}/{}] {why}", settings.channel);
    let files = Arc::clone(&settings.files);
    let name = topic.clone();
    let files = task::blocking(move || Archive::new(files, &name)).await;
    let files = files.map_err(|panic| failed(&panic))?.map_err(|error| failed(&error))?;
    let subscription = settings.flags.sources.subscription(topic.clone(), channel, "nsq_to_file");
    let timeout = Some(subscription.options.msg_timeout).filter(|timeout| !timeout.is_zero());
    // Otherwise messages would time out while they wait for the sync.
    let sync_interval = settings.flags.sync_interval.min(timeout.unwrap_or(MSG_TIMEOUT) / 2);
    let consumer = Consumer::start(subscription).await.map_err(|error| failed(&error))?;
    let topic = Topic::new(consumer, files, signals, sync_interval);
    topic.run().await.map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests;
