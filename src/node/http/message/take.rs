//! `POST /message/take`.
//!
//! The nodes are asked one after the other, so that no more is taken than is returned, and each
//! take begins at the next one. A take that waits only listens for their ready notifications: a
//! caller that hangs up has taken nothing. Such takes share an `Interest`, and ask only the nodes
//! that may have a message.
//!
//! `Turns` says at which node a take begins, and `AnswerTimes` limits the wait for each node or
//! lookup.

pub(super) mod abandoned;
mod batch;
mod document;
mod refusal;
mod remote;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::IntoResponse;
use grapevine_broker::{Locality, SubscribeError};
use grapevine_http::{ApiError, Outcome, Presence, Query, json};
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::HomeRole;
use http::StatusCode;
use http::header::RETRY_AFTER;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::error;

use self::abandoned::is_abandoned;
use self::batch::{Batch, Wanted};
use self::refusal::Refusal;
use self::remote::{Ask, LateReplies, RemoteChannel, Reply, SILENT_NODE_PAUSE};
use super::{COUNT_MAX, Caller, INVALID_DELAY, TOO_MANY_WAITING, time};
use crate::Node;
use crate::gateway::answer_times::Pace;
use crate::gateway::directory::Peer;
use crate::gateway::http_consumer::HttpConsumer;
use crate::gateway::interest::Interest;
use crate::gateway::{NODE_TIMEOUT, WAIT_MAX};
use crate::http::delay::delay_of;
use crate::http::publish::EXITING;
use crate::lookup::api::topic_and_channel;

/// `-max-channel-consumers` leaves no place for the consumer `http`.
const TOO_MANY_CONSUMERS: ApiError = ApiError::unavailable("TOO_MANY_CONSUMERS");

/// How long a node without the topic waits for gossip to bring the name of a new channel.
const GOSSIP_TIME_MAX: Duration = Duration::from_millis(250);

/// The time that a node gets to answer, however little is left of `wait`.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Until how long after its start a round without messages waits for late nodes.
const ROUND_TIME_MAX: Duration = Duration::from_secs(1);

/// A take with a shorter `wait` asks all nodes, because a notification might come too late for it.
const NOTIFICATION_TIME_MAX: Duration = Duration::from_millis(200);

/// A request, and what it has taken so far.
struct Take {
    node: Arc<Node>,
    caller: Caller,
    topic: TopicName,
    channel: ChannelName,
    /// The end of `wait`; `None` for a take that does not wait.
    until: Option<Instant>,
    batch: Batch,
    interest: Arc<Interest>,
    /// Whether it waits long enough to leave out the nodes at which `interest` listens.
    relies_on_interest: bool,
    /// Whether the node of the worker has recorded the channel for the cluster.
    is_shared: bool,
    /// Those of the last round.
    refusals: Vec<Refusal>,
}

/// Where a take looks for messages.
enum Source {
    Own(Arc<HttpConsumer>),
    Other(Peer),
}

/// One pass over the nodes.
struct Round {
    /// Whether gossip does not know the channel yet.
    is_new: bool,
    /// For the next node. It is halved by each node that misses it, so that their sum is limited.
    time_limit: Duration,
    late: LateReplies,
}

pub(super) async fn take(
    State(node): State<Arc<Node>>,
    caller: Caller,
    client: Presence,
    query: Query,
) -> Outcome {
    let is_raw = match query.first("format") {
        None | Some("json") => false,
        Some("raw") => true,
        Some(_) => return Err(ApiError::bad_request("INVALID_ARG_FORMAT")),
    };
    let mut take = Take::new(Arc::clone(&node), caller, &query, is_raw)?;
    match query.first("scope") {
        None => {
            if is_abandoned(&query, &client).await {
                return Err(EXITING);
            }
            take.take_anywhere().await?;
            if let Some(until) = take.until.filter(|_| take.batch.is_empty()) {
                let Some(_permit) = node.gateway.http_consumers().wait_permit() else {
                    return Ok(([(RETRY_AFTER, "1")], TOO_MANY_WAITING).into_response());
                };
                take.wait(until, &client).await?;
            }
            if let Some(refusal) = take.refusals.pop().filter(|_| take.batch.is_empty()) {
                return Ok(refusal.into_response());
            }
        }
        Some("node") => {
            if query.first("new").is_some() {
                take.wait_for_channel().await;
            }
            if let Some(http_consumer) = take.http_consumer(false).await?
                && take.knows_pauses().await
                && !is_abandoned(&query, &client).await
            {
                take.take_here(&http_consumer);
            }
        }
        Some("bell") => {
            let http_consumer =
                take.http_consumer(false).await?.ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?;
            let until = take.until.unwrap_or_else(Instant::now);
            let zone = query.first("zone").filter(|zone| !zone.is_empty());
            let is_near = zone == Some(&node.options.topology_zone);
            let asker = if is_near { Locality::Zone } else { Locality::Global };
            tokio::select! {
                _ = timeout_at(until, http_consumer.notified(Some(asker))) => {}
                () = client.gone() => {}
            }
        }
        Some(_) => return Err(ApiError::bad_request("INVALID_ARG_SCOPE")),
    }
    let mut taken = take.batch.into_taken();
    Ok(match is_raw {
        true => match taken.messages.pop() {
            Some(message) => message.into_raw(),
            None => StatusCode::NO_CONTENT.into_response(),
        },
        false => json(&taken),
    })
}

impl Take {
    fn new(node: Arc<Node>, caller: Caller, query: &Query, is_raw: bool) -> Result<Self, ApiError> {
        let (topic, channel) = topic_and_channel(query)?;
        caller.check(&topic, &channel)?;
        if delay_of(query) != Ok(Duration::ZERO) {
            return Err(INVALID_DELAY);
        }
        let count = query.first("count").map_or(Some(1), |count| count.parse().ok());
        let count = count.filter(|count| (1..=if is_raw { 1 } else { COUNT_MAX }).contains(count));
        let options = &node.options;
        let invalid = "INVALID_ARG_TIMEOUT";
        let timeout = time(query, "timeout", options.max_msg_timeout, invalid)?;
        if timeout.is_some_and(|timeout| timeout < Duration::from_millis(1)) {
            return Err(ApiError::bad_request(invalid));
        }
        let is_base64 = match query.first("encoding") {
            None | Some("utf-8") => is_raw,
            Some("base64") => true,
            Some(_) => return Err(ApiError::bad_request("INVALID_ARG_ENCODING")),
        };
        let bytes_max = query.first("room").and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
        let batch = Batch::new(Wanted {
            count: count.ok_or(ApiError::bad_request("INVALID_ARG_COUNT"))?,
            timeout: timeout.unwrap_or(options.msg_timeout.min(options.max_msg_timeout)),
            is_timeout_named: timeout.is_some(),
            is_base64,
            bytes_max: bytes_max.min(options.max_body_size),
            continues: query.first("continues").is_some(),
        });
        let wait = time(query, "wait", WAIT_MAX, "INVALID_ARG_WAIT")?;
        let until = wait.filter(|wait| !wait.is_zero()).map(|wait| Instant::now() + wait);
        let interest = node.gateway.interests().of(&topic, &channel, caller.secret.as_ref());
        let relies_on_interest = wait >= Some(NOTIFICATION_TIME_MAX);
        let refusals = Vec::new();
        Ok(Self {
            node,
            caller,
            topic,
            channel,
            until,
            batch,
            interest,
            relies_on_interest,
            is_shared: query.first("shared").is_some(),
            refusals,
        })
    }

    /// This node's consumer. `None`: the node lacks the topic, and `creates` is not set.
    async fn http_consumer(&self, creates: bool) -> Result<Option<Arc<HttpConsumer>>, ApiError> {
        let registry = &self.node.registry;
        let topic = match registry.existing_topic(&self.topic) {
            Some(topic) => topic,
            None if creates => registry.topic(&self.topic).await.map_err(|_| EXITING)?,
            None => return Ok(None),
        };
        match self
            .node
            .gateway
            .http_consumers()
            .open(registry, topic, &self.channel, self.is_shared)
            .await
        {
            Ok(http_consumer) => Ok(Some(http_consumer)),
            Err(SubscribeError::TooManyConsumers(_)) => Err(TOO_MANY_CONSUMERS),
            Err(SubscribeError::Exiting) => Err(EXITING),
        }
    }

    /// Whether the topic at this node still waits for its disk after `time_limit`.
    async fn is_stalled(&self, time_limit: Duration) -> bool {
        let Some(topic) = self.node.registry.existing_topic(&self.topic) else { return false };
        timeout(time_limit, topic.unlocked()).await.is_err()
    }

    /// Waits until a node that is starting has the cluster's pauses. `false`: the answer is due
    /// before that.
    async fn knows_pauses(&self) -> bool {
        let registry = Arc::clone(&self.node.registry);
        let mut waiting = Box::pin(async move { registry.wait_for_settings().await });
        let Some(due) = self.until.into_iter().chain(self.batch.due()).min() else {
            waiting.await;
            return true;
        };
        let is_in_time = timeout_at(due, &mut waiting).await.is_ok();
        if !is_in_time {
            // The exchange goes on, or short takes would begin it again and again.
            task::spawn(waiting);
        }
        is_in_time
    }

    fn take_here(&mut self, http_consumer: &HttpConsumer) {
        if let Err(error) = self.batch.fill(http_consumer, self.node.options.max_msg_size) {
            let Self { topic, channel, .. } = self;
            error!(%topic, %channel, %error, "cannot read the topic log");
        }
    }

    fn is_channel_known(&self) -> bool {
        let channels = self.node.registry.cluster().view().channels(&self.topic);
        channels.iter().any(|channel| **channel == *self.channel)
    }

    /// Waits until a topic that this node makes would have the channel. Otherwise a message that is
    /// published here right after the take could miss it.
    async fn wait_for_channel(&self) {
        let registry = &self.node.registry;
        let Some(mut watch) = registry.cluster().handle().watch(&self.topic) else { return };
        let lacks = || registry.existing_topic(&self.topic).is_none() && !self.is_channel_known();
        let heard = async { while lacks() && watch.changed().await {} };
        let _ = timeout(GOSSIP_TIME_MAX, heard).await;
    }

    /// Asks the nodes of the topic, beginning with the one whose turn it is.
    async fn take_anywhere(&mut self) -> Result<(), ApiError> {
        let gateway = Arc::clone(&self.node.gateway);
        let late_until = self.within_wait(Instant::now() + ROUND_TIME_MAX);
        let peers = gateway.directory().peers_of(&self.topic);
        self.refusals.clear();
        let is_new = !self.is_channel_known();
        let mut round = Round { is_new, time_limit: NODE_TIMEOUT, late: LateReplies::default() };
        // The own consumer comes first in any case: it makes the channel here, and it may refuse.
        let is_stalled = !peers.is_empty() && self.is_stalled(self.time_limit(&round)).await;
        let own = if is_stalled { None } else { self.http_consumer(peers.is_empty()).await? };
        self.interest.keep_only(&peers);
        let asks_all = is_new || !self.relies_on_interest;
        let asked = peers.iter().filter(|peer| asks_all || !self.interest.listens_at(peer));
        let mut sources = Vec::from_iter(asked.cloned().map(Source::Other));
        sources.extend(own.map(Source::Own));
        gateway.turns().rotate(&self.topic, &self.channel, &mut sources);
        for source in sources {
            if !self.batch.wants_more() {
                break;
            }
            match source {
                Source::Other(peer) => self.take_at(peer, &mut round).await,
                Source::Own(_) if !self.knows_pauses().await => {}
                Source::Own(_)
                    if !peers.is_empty() && self.is_stalled(self.time_limit(&round)).await => {}
                Source::Own(http_consumer) => self.take_here(&http_consumer),
            }
        }
        // Gossip may not know of a new topic yet, and a take without `wait` has no second chance.
        let has_home = gateway.directory().home_role(&self.topic) != HomeRole::NoHome;
        if self.until.is_none() && self.batch.wants_more() && !has_home {
            for peer in gateway.directory().peers().await {
                if !peers.contains(&peer) {
                    self.take_at(peer, &mut round).await;
                }
            }
        }
        while self.batch.is_empty()
            && let Ok(Some(Ok(Some(reply)))) = timeout_at(late_until, round.late.join_next()).await
        {
            self.add(reply);
        }
        Ok(())
    }

    /// Asks another node, if more messages are wanted and there is time for it.
    async fn take_at(&mut self, peer: Peer, round: &mut Round) {
        if !self.batch.wants_more() {
            return;
        }
        let remote = self.remote(peer.clone());
        let needed = match remote.pace() {
            Pace::Quick => TIMEOUT_MIN,
            Pace::Slow(time_limit) => time_limit,
            Pace::Overdue => return,
        };
        let now = Instant::now();
        let is_due = |due| now + needed > due || self.until.is_some_and(|until| now >= until);
        if self.batch.due().is_some_and(is_due) {
            return;
        }
        let time_limit = self.time_limit(round).max(needed);
        let ask = Ask { wanted: self.batch.rest(), is_new: round.is_new, time_limit };
        let Some(reply) = remote.take(ask, &mut round.late).await else {
            round.time_limit /= 2;
            return;
        };
        // With a backlog elsewhere no take would ever wait, and each would ask this node in vain.
        if reply.is_empty() && self.relies_on_interest {
            self.interest.listen(&peer, remote.notified());
        }
        self.add(reply);
    }

    fn add(&mut self, reply: Reply) {
        match reply.into_result() {
            Ok(messages) => {
                for message in messages {
                    self.batch.add(message);
                }
            }
            Err(refusal) => self.refusals.push(refusal),
        }
    }

    /// How long to wait for the next node, unless it is known to be slow.
    fn time_limit(&self, round: &Round) -> Duration {
        let now = Instant::now();
        let end = self.within_wait(now + round.time_limit);
        let end = self.batch.due().map_or(end, |due| due.min(end));
        end.saturating_duration_since(now).max(TIMEOUT_MIN)
    }

    fn within_wait(&self, end: Instant) -> Instant {
        self.until.map_or(end, |until| until.min(end))
    }

    fn remote(&self, peer: Peer) -> RemoteChannel {
        RemoteChannel::new(&self.node, &self.caller, peer, &self.topic, &self.channel)
    }

    /// Waits for a message, until the time is over or the caller is gone.
    async fn wait(&mut self, until: Instant, client: &Presence) -> Result<(), ApiError> {
        let queue = self.node.gateway.http_consumers().queue(&self.topic, &self.channel);
        let Some(_first) = unless_over(queue.lock(), until, client).await else { return Ok(()) };
        let mut listed = self.node.gateway.directory().watch(&self.topic);
        while self.batch.is_empty() {
            listed.mark_unchanged();
            let mut other_nodes = self.interest.watch();
            let mut ready_notifications = self.listen().await?;
            let notified = async {
                tokio::select! {
                    Some(_) = ready_notifications.join_next() => {}
                    _ = other_nodes.changed() => {}
                    _ = listed.changed() => {}
                }
            };
            if unless_over(notified, until, client).await.is_none() {
                break;
            }
            drop(ready_notifications);
            // The secret may have been removed during the wait.
            self.caller.check(&self.topic, &self.channel)?;
            self.take_anywhere().await?;
        }
        Ok(())
    }

    /// Listens at each node of the topic. Returns a task for each that `interest` does not cover,
    /// which ends when that node may have a message.
    async fn listen(&self) -> Result<Tasks<()>, ApiError> {
        let mut ready_notifications = Tasks::default();
        if self.is_stalled(TIMEOUT_MIN).await
            && let Some(topic) = self.node.registry.existing_topic(&self.topic)
        {
            ready_notifications.spawn(async move { topic.unlocked().await });
        } else if let Some(http_consumer) = self.http_consumer(false).await? {
            ready_notifications.spawn(async move { http_consumer.notified(None).await });
        }
        for peer in self.node.gateway.directory().peers_of(&self.topic) {
            // A node that keeps its messages back would notify again and again.
            if self.refusals.iter().any(|refusal| refusal.node() == peer.http) {
                ready_notifications.spawn(tokio::time::sleep(SILENT_NODE_PAUSE));
            } else if !self.interest.listens_at(&peer) {
                self.interest.listen(&peer, self.remote(peer.clone()).notified());
            }
        }
        Ok(ready_notifications)
    }
}

/// Waits for `event`. `None`: the time is over, or the caller is gone.
async fn unless_over<T>(
    event: impl Future<Output = T>,
    until: Instant,
    client: &Presence,
) -> Option<T> {
    tokio::select! {
        biased;
        () = client.gone() => None,
        () = tokio::time::sleep_until(until) => None,
        event = event => Some(event),
    }
}
