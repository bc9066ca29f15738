//! The requests of a take to other nodes.
//!
//! A request that has missed its time stays open for a few seconds. Its answer may be on the way,
//! and those messages would otherwise be in flight until their timeout, with nobody to finish them.
//! A node that hangs longer finds the connection closed, and takes nothing.

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task::{self, Tasks};
use grapevine_net::{Answer, HttpError};
use grapevine_protocol::{ChannelName, TopicName, read_go_json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::abandoned::sent_now;
use super::batch::Wanted;
use super::document::{Taken, TakenMessage};
use super::refusal::Refusal;
use crate::Node;
use crate::gateway::answer_times::Pace;
use crate::gateway::directory::{Peer, escaped};
use crate::http::message::{Caller, REQUEUE_PATH, TAKE_PATH, receipt_parameters};

/// How long a node without a ready notification is left alone, such as a stock nsqd or one that is
/// down.
pub(super) const SILENT_NODE_PAUSE: Duration = Duration::from_secs(1);

/// How long a request listens at another node. This replaces a connection that has died.
const LISTEN_TIME: Duration = Duration::from_secs(30);

/// A channel at another node, for one caller.
#[derive(Clone)]
pub(super) struct RemoteChannel {
    node: Arc<Node>,
    caller: Caller,
    peer: Peer,
    topic: TopicName,
    channel: ChannelName,
}

/// Messages that another node has handed out. They are requeued there unless they are used.
pub(super) struct Reply {
    from: RemoteChannel,
    messages: Vec<TakenMessage>,
    refusal: Option<Refusal>,
}

/// The replies that have missed their time.
pub(super) type LateReplies = Tasks<Option<Reply>>;

/// One request for messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ask {
    pub(super) wanted: Wanted,
    /// Whether gossip does not know the channel yet.
    pub(super) is_new: bool,
    pub(super) time_limit: Duration,
}

impl RemoteChannel {
    pub(super) fn new(
        node: &Arc<Node>,
        caller: &Caller,
        peer: Peer,
        topic: &TopicName,
        channel: &ChannelName,
    ) -> Self {
        let node = Arc::clone(node);
        Self { node, caller: caller.clone(), peer, topic: topic.clone(), channel: channel.clone() }
    }

    /// How the node has answered lately. One that is overdue is named as unreachable.
    pub(super) fn pace(&self) -> Pace {
        let pace = self.node.gateway.answer_times().pace(&self.pace_key());
        if pace == Pace::Overdue {
            self.node.gateway.reachability().failed(self.name(), &"it does not answer in time");
        }
        pace
    }

    /// Asks for messages. `None`: the node has missed its time, and its reply will be in `late`.
    pub(super) async fn take(&self, ask: Ask, late: &mut LateReplies) -> Option<Reply> {
        let (sender, mut receiver) = oneshot::channel();
        let from = self.clone();
        task::spawn(async move {
            let (messages, refusal) = match from.request(ask).await {
                Ok(messages) => (messages, None),
                Err(refusal) => (Vec::new(), Some(refusal)),
            };
            drop(sender.send(Reply { from, messages, refusal }));
        });
        if let Ok(reply) = timeout(ask.time_limit, &mut receiver).await {
            return reply.ok();
        }
        late.spawn(async move { receiver.await.ok() });
        let gateway = &self.node.gateway;
        gateway.reachability().failed(self.name(), &HttpError::Timeout(ask.time_limit));
        let probed = self.clone();
        gateway.answer_times().missed(&self.pace_key(), move || {
            let probed = probed.clone();
            async move { probed.listen(Duration::ZERO).await.is_ok() }
        });
        None
    }

    /// Returns when the node may have a message, at the latest soon after [`LISTEN_TIME`].
    pub(super) async fn notified(self) {
        if !self.listen(LISTEN_TIME).await.is_ok_and(|answer| answer.status == 200) {
            sleep(SILENT_NODE_PAUSE).await;
        }
    }

    async fn listen(&self, wait: Duration) -> Result<Answer, HttpError> {
        let zone = grapevine_remote::servers::escaped(&self.node.options.topology_zone);
        let url = self.url(&format!("scope=bell&wait={}ms&zone={zone}", wait.as_millis().max(1)));
        self.caller.ask(&self.node, &url, wait).await
    }

    async fn request(&self, ask: Ask) -> Result<Vec<TakenMessage>, Refusal> {
        let gateway = &self.node.gateway;
        let Wanted { count, timeout, is_timeout_named, is_base64, bytes_max, continues } =
            ask.wanted;
        let timeout = format!("&timeout={}ms", timeout.as_millis());
        let url = self.url(&format!(
            "scope=node&{}&count={count}{}&room={bytes_max}&encoding={}{}{}",
            sent_now(),
            if is_timeout_named { &timeout } else { "" },
            if is_base64 { "base64" } else { "utf-8" },
            if continues { "&continues=true" } else { "" },
            if ask.is_new { "&new=true" } else { "" },
        ));
        let began = Instant::now();
        let answer = match self.caller.ask(&self.node, &url, Duration::ZERO).await {
            Ok(answer) => answer,
            Err(error) => {
                gateway.reachability().failed(self.name(), &error);
                return self.nothing_or(Refusal::of_error(self.name(), &error)).await;
            }
        };
        gateway.reachability().reached(self.name());
        if began.elapsed() <= ask.time_limit {
            gateway.answer_times().answered(&self.pace_key(), began.elapsed());
        }
        if let Ok(taken) = read_go_json::<Taken>(&answer.body) {
            return Ok(taken.messages);
        }
        if self.has_topic() {
            let cause = format!("it answers {TAKE_PATH} with HTTP status {}", answer.status);
            gateway.metrics().refused(self.name(), &cause);
        }
        self.nothing_or(Refusal::of_answer(self.name(), &answer)).await
    }

    /// A refusal concerns the caller only if it keeps messages back. And a server that has merely
    /// registered must not be able to make takes fail.
    async fn nothing_or(&self, refusal: Option<Refusal>) -> Result<Vec<TakenMessage>, Refusal> {
        let members = self.node.gateway.members();
        match refusal.filter(|_| self.has_topic()) {
            Some(refusal) if members.may_get_secret(self.name(), None).await => Err(refusal),
            _ => Ok(Vec::new()),
        }
    }

    fn has_topic(&self) -> bool {
        self.node.gateway.directory().peers_of(&self.topic).contains(&self.peer)
    }

    /// With the topic, because a node may wait for the files of one topic and serve the others.
    fn pace_key(&self) -> String {
        format!("{} {}", self.name(), self.topic)
    }

    fn name(&self) -> &str {
        if self.peer.http.is_empty() { &self.peer.tcp } else { &self.peer.http }
    }

    fn url(&self, query: &str) -> String {
        let topic = escaped(&self.topic);
        let channel = escaped(&self.channel);
        // A node that has the topic has shared the channel when it made its own consumer.
        let own = self.node.gateway.http_consumers().find(&self.topic, &self.channel);
        let shared = if own.is_some() { "&shared=true" } else { "" };
        let address = &self.peer.http;
        format!("http://{address}{TAKE_PATH}?topic={topic}&channel={channel}&{query}{shared}")
    }
}

impl Reply {
    /// Whether the node has had no message, and no objection.
    pub(super) const fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.refusal.is_none()
    }

    pub(super) fn into_result(mut self) -> Result<Vec<TakenMessage>, Refusal> {
        self.refusal.take().map_or_else(|| Ok(std::mem::take(&mut self.messages)), Err)
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let receipts = receipt_parameters(self.messages.iter().map(TakenMessage::receipt));
        let RemoteChannel { node, caller, peer, .. } = self.from.clone();
        task::spawn(async move {
            let url =
                format!("http://{}{REQUEUE_PATH}?scope=node&unseen=true{receipts}", peer.http);
            // If this fails, the messages come back after their timeout.
            drop(caller.ask(&node, &url, Duration::ZERO).await);
        });
    }
}
