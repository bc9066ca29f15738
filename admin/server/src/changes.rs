//! Makes changes on several servers, and reports which of them succeeded.

mod jobs;

use bytes::Bytes;
use grapevine_admin::health::{Selection, SurveyedNode};
use grapevine_admin::pages::Action;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_http::{ApiError, LookupSource, Query};
use grapevine_protocol::documents::{Member, SeekDocument};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_remote::change::{Operation, QueueRequest, Targets};
use grapevine_remote::down::{MESSAGES_LEFT_OUT, errors_of, missing_nodes};
use grapevine_remote::fan_out::{Replies, Timeout};
use grapevine_remote::replay::Place;
use grapevine_remote::servers::{Unanswered, escaped, query_of};
use http::Method;
use http::StatusCode;

use super::failure::Failure;
use super::upstreams::{GOSSIP, Upstreams};

/// A change that a user asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) action: Action,
    /// Empty for a change of a node or of the policies.
    pub(super) topic: &'a str,
    pub(super) channel: Option<&'a str>,
    /// The node that is changed, that loses the topic, or that gets the policies.
    pub(super) node: Option<&'a str>,
    /// For a channel that is moved: its new place.
    pub(super) to: Option<&'a str>,
    /// Further parameters for the nodes.
    pub(super) more: &'a str,
    /// The message, or the policies.
    pub(super) body: &'a str,
    /// Whether a new channel must exist on a node at once, so that the list of channels has it.
    pub(super) needs_node: bool,
}

/// The servers that have made a change, and those that failed.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    pub(super) done: Vec<String>,
    pub(super) failed: Vec<Unanswered>,
    /// Nodes that have the topic without the channel. Only the JSON API names them, as NSQ's does.
    pub(super) lacking: Vec<Unanswered>,
    /// Nodes that are down, and will apply the change when they are back.
    pub(super) later: Vec<Unanswered>,
    /// What the change has done to messages, on all servers together.
    pub(super) counts: SeekDocument,
    /// The ids of the jobs that a retry or a cancellation has counted, unless they are too many.
    pub(super) counted_ids: Option<String>,
}

/// The policy `once` knew the message of the form, so it was not stored.
const REPEAT: ApiError = ApiError { status: StatusCode::CONFLICT, code: "MESSAGE_IS_A_REPEAT" };

/// Errors which mean that the topic or channel is already gone.
const GONE: &[&str] = &["TOPIC_NOT_FOUND", "CHANNEL_NOT_FOUND"];

/// Errors which mean that a channel cannot go to a place.
const NO_PLACE: [&str; 3] = ["MESSAGE_NOT_FOUND", "TIME_IS_IN_THE_FUTURE", "EPHEMERAL_HAS_NO_PAST"];

impl Report {
    /// Adds answers. A refusal for a reason in `expected` is neither done nor failed.
    fn add(&mut self, answers: Replies<SeekDocument>, expected: &[&str]) {
        for (address, answer) in answers {
            match answer {
                Ok(counts) => {
                    self.counts.again += counts.again;
                    self.counts.dropped += counts.dropped;
                    self.counts.waiting += counts.waiting;
                    let times = [self.counts.timestamp, counts.timestamp].into_iter();
                    self.counts.timestamp = times.filter(|at| *at > 0).min().unwrap_or(0);
                    if !self.done.contains(&address) {
                        self.done.push(address);
                    }
                }
                Err(error) if expected.contains(&error.reason.as_str()) => {}
                Err(error) if self.failed.contains(&error) => {}
                Err(error) => self.failed.push(error),
            }
        }
    }

    /// Fails if no node has moved a channel, because there is no such place.
    fn check_place(&self) -> Result<(), Failure> {
        let is_said = |code: &&str| self.failed.iter().any(|error| error.reason == *code);
        match NO_PLACE.into_iter().find(is_said) {
            Some(code) if self.done.is_empty() => Err(ApiError::bad_request(code).into()),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the report if any server has made the change, otherwise an error.
    fn or_failure(self, kind: &'static str, nothing: &'static str) -> Result<Self, Failure> {
        match (self.done.is_empty(), self.failed.is_empty()) {
            (true, true) => Err(ApiError::not_found(nothing).into()),
            (true, false) => Err(Failure::Upstream { kind, errors: self.failed }),
            (false, _) => Ok(self),
        }
    }
}

impl<'a> Change<'a> {
    /// A change of a topic, or of one of its channels.
    pub(super) const fn of(action: Action, topic: &'a str, channel: Option<&'a str>) -> Self {
        Self { action, topic, channel, node: None, to: None, more: "", body: "", needs_node: false }
    }

    /// Checks the names of the topic and the channel, and the new place of a channel.
    pub(super) fn check(&self) -> Result<(), ApiError> {
        if self.node.is_some() && self.action != Action::Tombstone {
            return Ok(());
        }
        TopicName::new(self.topic).map_err(|_| ApiError::bad_request("INVALID_TOPIC"))?;
        if let Some(channel) = self.channel {
            ChannelName::new(channel).map_err(|_| ApiError::bad_request("INVALID_CHANNEL"))?;
        }
        match (self.action, self.to) {
            (Action::Seek, to) if to.and_then(|to| seek_target(to, wall_ns())).is_none() => {
                Err(ApiError::bad_request("INVALID_PLACE"))
            }
            _ => Ok(()),
        }
    }

    /// The path of the request to a server.
    fn path(&self, action: &str) -> String {
        let kind = match (self.action, self.channel) {
            (Action::Return | Action::Drop | Action::Make, _) => "dead",
            (_, Some(_)) => "channel",
            (_, None) => "topic",
        };
        let names =
            query_of(&[("topic", self.topic), ("channel", self.channel.unwrap_or_default())]);
        let and = if self.more.is_empty() { "" } else { "&" };
        format!("/{kind}/{action}?{names}{and}{}", self.more)
    }

    /// Makes the change on every server that it concerns.
    ///
    /// # Errors
    ///
    /// No server has made it.
    pub(super) async fn make(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        match self.action {
            Action::Create => self.change_queue(upstreams, Operation::Create).await,
            Action::Pause => self.change_queue(upstreams, Operation::Pause).await,
            Action::Unpause => self.change_queue(upstreams, Operation::Resume).await,
            Action::Empty => self.change_queue(upstreams, Operation::Empty).await,
            Action::Delete => self.change_queue(upstreams, Operation::Delete).await,
            Action::Seek => self.change_queue(upstreams, Operation::Seek).await,
            // The selected letters were listed by nodes that answer.
            Action::Return | Action::Drop if self.selects_letters() => {
                self.take_letters(upstreams).await
            }
            Action::Return | Action::Drop => {
                without_down_nodes(upstreams, self.topic, self.take_letters(upstreams)).await
            }
            Action::Retry | Action::Cancel => {
                without_down_nodes(upstreams, self.topic, self.change_jobs(upstreams, false)).await
            }
            Action::Make => self.make_letter(upstreams).await,
            Action::Tombstone => self.tombstone(upstreams).await,
            Action::Publish => self.publish(upstreams).await,
            Action::Replicas => self.set_replication_factor(upstreams).await,
            Action::Drain | Action::Undrain | Action::Forget => self.change_node(upstreams).await,
            Action::Policy => self.set_policies(upstreams).await,
        }
    }

    fn selects_letters(&self) -> bool {
        Query::parse(Some(self.more))
            .is_ok_and(|it| it.first("id").is_some_and(|id| !id.is_empty()))
    }

    /// Makes one of the changes that the commands make too. An admin for some named nodes changes
    /// only these.
    async fn change_queue(
        &self,
        upstreams: &Upstreams,
        operation: Operation,
    ) -> Result<Report, Failure> {
        let mut report = Report::default();
        let hosts = match self.nodes(upstreams, &mut report).await {
            Ok(hosts) => Some(hosts),
            Err(Failure::Refused(_)) => None,
            Err(failure) => return Err(failure),
        };
        let is_known = hosts.is_some();
        let members = upstreams.members(Timeout::Page).await;
        let mut targets =
            Targets { hosts: hosts.unwrap_or_default(), members, ..Targets::default() };
        if !upstreams.has_only_nodes() {
            if operation != Operation::Create || !self.is_name_enough(&targets, is_known) {
                targets.coordinators = self.any_nodes(upstreams).await?;
            }
            if is_known {
                targets.lookups = upstreams.lookups().to_vec();
            }
            if operation == Operation::Create {
                report = self.register(upstreams, report).await?;
                if is_known && self.channel.is_none() {
                    // No node has anything to do, so none that hangs is waited for.
                    return Ok(report);
                }
            }
        }
        let place =
            self.to.filter(|_| operation == Operation::Seek).map(|to| Place::new(to, false));
        let request = QueueRequest::new(operation, self.topic, self.channel).to(place.as_ref());
        let made = request.make(&upstreams.servers, &targets).await;
        if made.done.is_empty() {
            let accepted = made.accepted_by.into_iter();
            report.add(accepted.map(|it| (it, Ok(SeekDocument::default()))).collect(), &[]);
        }
        let done = made.done.into_iter().map(|(node, mut counts)| {
            // The page of the queue shows how many messages wait.
            if operation != Operation::Seek {
                counts.waiting = 0;
            }
            (node, Ok(counts))
        });
        let failed = made.failed.into_iter().chain(made.left_out);
        report.add(done.chain(failed.map(|it| (it.address.clone(), Err(it)))).collect(), &[]);
        report.later = made.later;
        if operation != Operation::Delete {
            report.lacking = made.lacking;
        }
        report.check_place()?;
        report.or_failure("nsqd", if is_known { self.not_found() } else { "TOPIC_NOT_FOUND" })
    }

    /// As in NSQ, a new topic is only a name until a client brings it to a node. But a member that
    /// is away may have the topic, and learns of a new channel only from the cluster's settings.
    fn is_name_enough(&self, targets: &Targets, is_known: bool) -> bool {
        if self.channel.is_none() || targets.members.is_empty() {
            return true;
        }
        !self.needs_node && !is_known && !targets.members.iter().any(Member::is_down)
    }

    /// Gives the lookups the names of a new queue.
    async fn register(&self, upstreams: &Upstreams, mut report: Report) -> Result<Report, Failure> {
        report.add(Self { channel: None, ..*self }.tell_lookups(upstreams).await, &[]);
        if self.channel.is_some() {
            report.add(self.tell_lookups(upstreams).await, &[]);
        }
        report.or_failure("nsqlookupd", "TOPIC_NOT_FOUND")
    }

    async fn take_letters(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let nodes =
            upstreams.hosts_of_letters(self.topic, self.channel.unwrap_or_default()).await?;
        let mut report = Report { failed: nodes.missing, ..Report::default() };
        let answers =
            upstreams.servers.post_all(&nodes.value, &self.path(self.action.name())).await;
        report.add(answers, &["NO_DEAD_LETTERS"]);
        report.or_failure("nsqd", "NO_DEAD_LETTERS")
    }

    /// One node has the message.
    async fn make_letter(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let mut report = Report::default();
        let nodes = self.nodes(upstreams, &mut report).await?;
        let answers = upstreams.servers.post_all(&nodes, &self.path("make")).await;
        report.add(answers, &["TOPIC_NOT_FOUND", "MESSAGE_NOT_FOUND"]);
        report.or_failure("nsqd", "MESSAGE_NOT_FOUND")
    }

    /// The nodes of the topic, then all others.
    async fn any_nodes(&self, upstreams: &Upstreams) -> Result<Vec<String>, Failure> {
        let mut nodes = upstreams.nodes(Timeout::Page).await?.value;
        nodes.sort_by_key(|row| !row.live_topics().any(|topic| topic == self.topic));
        Ok(nodes.into_iter().map(|row| row.address).collect())
    }

    async fn publish(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let nodes = self.any_nodes(upstreams).await?;
        let query = query_of(&[("topic", self.topic)]);
        let body = Bytes::copy_from_slice(self.body.as_bytes());
        let report = match upstreams.servers.publish(&nodes, &query, body).await {
            // A person who sends the form must not believe that the message is on its way.
            Ok(published) if published.is_repeat() => return Err(REPEAT.into()),
            Ok(published) => {
                Report { done: vec![published.node().to_owned()], ..Report::default() }
            }
            Err(failed) => Report { failed, ..Report::default() },
        };
        report.or_failure("nsqd", "NODE_NOT_FOUND")
    }

    /// One node is enough, because it tells the others.
    async fn set_replication_factor(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let mut report = Report::default();
        for node in self.any_nodes(upstreams).await? {
            report.add(upstreams.servers.post_all(&[node], &self.path("replicas")).await, &[]);
            if !report.done.is_empty() {
                return Ok(Report { failed: Vec::new(), ..report });
            }
        }
        report.or_failure("nsqd", "NODE_NOT_FOUND")
    }

    async fn change_node(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        // Only known nodes get requests, not any address that a user names.
        let all = upstreams.all_nodes(Timeout::Page).await?.value;
        let named = all.iter().filter(|it| Some(&*it.row.address) == self.node);
        // A new node may have the address of one that is down.
        let named = named.min_by_key(|it| it.is_down != (self.action == Action::Forget));
        let named = named.ok_or(ApiError::not_found("NODE_NOT_FOUND"))?;
        let others = all
            .iter()
            .filter(|it| !it.is_down && !it.id.is_empty() && it.row.producer.http_port > 0);
        let (nodes, path) = match self.action {
            Action::Forget if !named.is_down => {
                return Err(ApiError::bad_request("NODE_IS_ALIVE").into());
            }
            Action::Forget if is_running(upstreams, named).await => {
                return Err(ApiError::bad_request("NODE_IS_PARTITIONED").into());
            }
            Action::Forget => {
                (others.collect(), format!("/replicas/forget?node={}", escaped(&named.id)))
            }
            action => (vec![named], format!("/{}", action.name())),
        };
        let nodes = Vec::from_iter(nodes.into_iter().map(|it| it.row.address.clone()));
        let mut report = Report::default();
        report.add(upstreams.servers.post_all(&nodes, &path).await, &[]);
        report.or_failure("nsqd", "NODE_NOT_FOUND")
    }

    async fn set_policies(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let node = self.node.unwrap_or_default();
        let body = Bytes::copy_from_slice(self.body.as_bytes());
        let method = if body.is_empty() { Method::DELETE } else { Method::PUT };
        match upstreams.servers.send(method, node, "/config/policy", body).await {
            Ok(_) => Ok(Report { done: vec![node.to_owned()], ..Report::default() }),
            Err(error) => Err(Failure::Upstream { kind: "nsqd", errors: vec![error] }),
        }
    }

    /// Counts what moving a channel would do on its nodes.
    pub(super) async fn preview_seek(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let mut report = Report::default();
        let nodes = self.nodes(upstreams, &mut report).await?;
        let place = Place::new(self.to.unwrap_or_default(), false);
        let request = QueueRequest::new(Operation::Seek, self.topic, self.channel).to(Some(&place));
        for (node, preview) in request.preview(&upstreams.servers, &nodes).await {
            report.add(vec![(node, preview.map(Option::unwrap_or_default))], GONE);
        }
        report.check_place()?;
        report.or_failure("nsqd", self.not_found())
    }

    async fn tombstone(&self, upstreams: &Upstreams) -> Result<Report, Failure> {
        let node = self.node.unwrap_or_default();
        // Only known nodes get requests, not any address that a user names.
        let nodes = upstreams.nodes(Timeout::Full).await?;
        if !nodes.value.iter().any(|known| known.address == node) {
            return Err(ApiError::not_found("NODE_NOT_FOUND").into());
        }
        let mut report = Report { failed: nodes.missing, ..Report::default() };
        // A node of Grapevine that serves as a lookup learns of the deletion by itself.
        let known = ["TOPIC_NOT_FOUND", "NOT_FOUND"];
        report.add(self.tell_lookups(upstreams).await, &known);
        report
            .add(upstreams.servers.post_all(&[node.to_owned()], &self.path("delete")).await, GONE);
        report.or_failure("nsqd", "TOPIC_NOT_FOUND")
    }

    /// Makes the change on all lookups or, within a node, in gossip, which tells all nodes.
    async fn tell_lookups(&self, upstreams: &Upstreams) -> Replies<SeekDocument> {
        let mut path = self.path(self.action.name());
        if let Some(node) = self.node {
            path += &format!("&node={}", escaped(node));
        }
        match upstreams.gossip.as_deref() {
            Some(gossip) if self.say(gossip) => {
                vec![(GOSSIP.to_owned(), Ok(SeekDocument::default()))]
            }
            Some(_) => {
                let reason = "TOO_MANY_NAMES".to_owned();
                let refusal = Unanswered { address: GOSSIP.to_owned(), reason, status: Some(503) };
                vec![(GOSSIP.to_owned(), Err(refusal))]
            }
            None => upstreams.servers.post_all(&upstreams.lookups(), &path).await,
        }
    }

    /// Makes the change in gossip. Names were checked. Returns false if a name is over the limit.
    fn say(&self, gossip: &dyn LookupSource) -> bool {
        let Ok(topic) = TopicName::new(self.topic) else { return true };
        let channel = self.channel.and_then(|channel| ChannelName::new(channel).ok());
        match (self.action, channel) {
            (Action::Create, None) => gossip.create_topic(&topic),
            (Action::Create, Some(channel)) => gossip.create_channel(&topic, &channel),
            (Action::Tombstone, _) => {
                gossip.tombstone(&topic, self.node.unwrap_or_default());
                true
            }
            _ => true,
        }
    }

    /// The nodes of the topic. Lookups that do not answer are added to `report`.
    async fn nodes(
        &self,
        upstreams: &Upstreams,
        report: &mut Report,
    ) -> Result<Vec<String>, Failure> {
        let hosts = upstreams.hosts_of(self.topic, Timeout::Full).await?;
        report.failed.extend(hosts.missing);
        Ok(hosts.value.into_iter().map(|host| host.node).collect())
    }

    const fn not_found(&self) -> &'static str {
        if self.channel.is_some() { "CHANNEL_NOT_FOUND" } else { "TOPIC_NOT_FOUND" }
    }

    /// The names of this change in notifications, such as `pause_topic`.
    pub(super) fn names(&self) -> Vec<String> {
        let action = self.action.name();
        match (self.action, self.channel) {
            (Action::Tombstone, _) => vec!["tombstone_topic_producer".to_owned()],
            (Action::Policy, _) => vec!["change_policies".to_owned()],
            _ if self.node.is_some() => vec![format!("{action}_node")],
            (Action::Create, Some(_)) => {
                vec!["create_topic".to_owned(), "create_channel".to_owned()]
            }
            (_, Some(_)) => vec![format!("{action}_channel")],
            (_, None) => vec![format!("{action}_topic")],
        }
    }
}

/// Whether a member answers, whatever gossip says about it.
async fn is_running(upstreams: &Upstreams, member: &SurveyedNode) -> bool {
    let mut asked = [member.clone()];
    upstreams.survey(&mut asked, &Selection::Troubled).await;
    asked[0].report().is_some()
}

/// Makes a `change` that only running nodes get. Missing nodes with messages count as failed.
async fn without_down_nodes(
    upstreams: &Upstreams,
    topic: &str,
    change: impl Future<Output = Result<Report, Failure>>,
) -> Result<Report, Failure> {
    let missing = missing_nodes(&upstreams.servers, &upstreams.members(Timeout::Page).await).await;
    let down = errors_of(&missing.only(|node| !node.is_covered_for(topic)), MESSAGES_LEFT_OUT);
    match change.await {
        Ok(report) => Ok(Report { failed: [report.failed, down].concat(), ..report }),
        // A node that is down may have what the running ones lack.
        Err(Failure::Refused(error))
            if error.status == StatusCode::NOT_FOUND && !down.is_empty() =>
        {
            Err(Failure::Upstream { kind: "nsqd", errors: down })
        }
        Err(failure) => Err(failure),
    }
}
