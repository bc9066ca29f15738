//! Brings a change to each running node, after the cluster has recorded it or instead of that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_admin::health::Cause;
use grapevine_protocol::documents::{LookupDocument, Member, MembersDocument, SeekDocument};
use tokio::time::Instant;

use super::record::Record;
use super::{ChangeReport, Operation, QueueRequest, Targets};
use crate::down::{
    APPLIES_LATER, LEFT_OUT, MESSAGES_LEFT_OUT, REPLAYS_LATER, errors_of, missing_nodes, nodes_up,
};
use crate::fan_out::{Replies, Timeout, split};
use crate::servers::{Servers, Unanswered, escaped};

/// Longest wait for all nodes to know a new name.
const SPREAD_TIME_MAX: Duration = Duration::from_secs(10);

/// Time between two requests during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const TOPIC_NOT_FOUND: &str = "TOPIC_NOT_FOUND";
const CHANNEL_NOT_FOUND: &str = "CHANNEL_NOT_FOUND";

/// A change on its way to the nodes.
pub(super) struct Rollout<'a> {
    request: QueueRequest<'a>,
    servers: &'a Servers,
    targets: &'a Targets,
    record: Option<&'a Record>,
    /// The nodes that have the topic, or get it with this change.
    hosts: Vec<String>,
    previews: BTreeMap<String, Result<Option<SeekDocument>, Unanswered>>,
    /// The nodes that get no further request, because their result is known.
    settled: BTreeSet<String>,
    report: ChangeReport,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        request: QueueRequest<'a>,
        servers: &'a Servers,
        targets: &'a Targets,
        record: Option<&'a Record>,
        previews: Replies<Option<SeekDocument>>,
    ) -> Self {
        let mut hosts = targets.hosts.clone();
        if request.operation == Operation::Create {
            // A node that gets the topic later creates the channels that the cluster knows, so one
            // node is enough for a new topic.
            let first = match record {
                Some(record) => Some(record.coordinator()),
                None if hosts.is_empty() => targets.coordinators.first().map(String::as_str),
                None => None,
            };
            if let Some(first) = first
                && hosts.iter().all(|host| host != first)
            {
                hosts.push(first.to_owned());
            }
        }
        Self {
            request,
            servers,
            targets,
            record,
            hosts,
            previews: BTreeMap::from_iter(previews),
            settled: BTreeSet::new(),
            report: ChangeReport::default(),
        }
    }

    pub(super) async fn run(mut self) -> ChangeReport {
        let operation = self.request.operation;
        self.report.accepted_by.extend(self.record.map(|it| it.coordinator().to_owned()));
        self.settle_down_followers();
        // A node that has not answered for its statistics is not waited for a second time.
        let errors = self.previews.values().filter_map(|preview| preview.as_ref().err());
        for error in Vec::from_iter(errors.filter(|it| it.status.is_none()).cloned()) {
            self.note_unconfirmed(error);
        }
        // Consumers may create the queue again at once, and lookups must not forget that one.
        if operation == Operation::Delete {
            self.delete_at_lookups().await;
        }
        self.confirm_at_followers().await;
        self.change_other_hosts().await;
        // This may wait for nodes that hang, so the running ones get the change first.
        self.note_missing_nodes().await;
        match operation {
            Operation::Create => self.spread_name().await,
            Operation::Delete => self.delete_bare_name().await,
            Operation::Pause | Operation::Resume | Operation::Empty | Operation::Seek => {}
        }
        self.report
    }

    fn followers(&self) -> &'a [Member] {
        self.record.map(Record::followers).unwrap_or_default()
    }

    fn unsettled(&self, mut nodes: Vec<String>) -> Vec<String> {
        let mut seen = self.settled.clone();
        nodes.retain(|node| seen.insert(node.clone()));
        nodes
    }

    /// They apply the recorded change by themselves, and must not get nsqd's route as well.
    fn settle_down_followers(&mut self) {
        // A new node may have the address of one that is down.
        let running = nodes_up(self.followers());
        let down = self.followers().iter().filter(|it| it.is_down()).map(Member::name);
        self.settled.extend(down.filter(|name| !running.contains(name)));
    }

    async fn note_missing_nodes(&mut self) {
        // Without a channel, a node that lacks the new topic misses nothing.
        if self.request.operation == Operation::Create && self.request.channel.is_none() {
            return;
        }
        let (later, left_out) = match self.request.operation {
            Operation::Seek => (REPLAYS_LATER, MESSAGES_LEFT_OUT),
            _ => (APPLIES_LATER, LEFT_OUT),
        };
        let followers = self.followers();
        let following = missing_nodes(self.servers, followers).await;
        self.report.later.extend(errors_of(&following, later));

        let follows = |id: &str| {
            followers.iter().any(|it| it.node == id)
                || following.nodes().iter().any(|it| it.id() == id)
        };
        if self.targets.members.iter().all(|member| follows(&member.node)) {
            return;
        }
        let others = missing_nodes(self.servers, &self.targets.members).await;
        // A change without a record is about an ephemeral queue, which ends with a stop, or about
        // one that the cluster does not know. It does know the queues of a node that was stopped.
        let others = others
            .only(|it| !follows(it.id()) && matches!(it.cause(), Cause::Down | Cause::CutOff));
        self.report.left_out = errors_of(&others, left_out);
    }

    fn note_unconfirmed(&mut self, mut error: Unanswered) {
        if !self.settled.insert(error.address.clone()) {
            return;
        }
        if self.followers().iter().all(|it| it.name() != error.address) {
            return self.report.failed.push(error);
        }

        if self.request.operation == Operation::Seek {
            // A failure would make scripts repeat the replay, and deliver everything twice.
            error.reason += &format!(", {REPLAYS_LATER}");
            self.report.later.push(error);
        } else if error.is_stopping() {
            error.reason = format!("the node is stopping, {APPLIES_LATER}");
            self.report.later.push(error);
        } else {
            error.reason += "; the change is recorded, and the node will apply it by itself";
            self.report.failed.push(error);
        }
    }

    /// The messages that `node` had. `None`: it does not have the queue.
    fn counts_at(&self, node: &str) -> Option<SeekDocument> {
        match self.previews.get(node) {
            Some(Ok(counts)) => *counts,
            Some(Err(_)) | None => Some(SeekDocument::default()),
        }
    }

    /// Adds a node's answer to nsqd's route.
    fn note_answer(&mut self, node: String, answer: Result<SeekDocument, Unanswered>) {
        self.settled.insert(node.clone());
        match answer {
            Ok(made) => {
                let SeekDocument { waiting, dropped, .. } =
                    self.counts_at(&node).unwrap_or_default();
                // Of nsqd's routes, only that of a seek counts what it drops.
                let dropped =
                    if self.request.operation.drops_messages() { dropped } else { made.dropped };
                self.report.done.push((node, SeekDocument { waiting, dropped, ..made }));
            }
            Err(error) if error.reason == TOPIC_NOT_FOUND => {}
            Err(error) if error.reason == CHANNEL_NOT_FOUND => self.report.lacking.push(error),
            Err(error) => self.report.failed.push(error),
        }
    }

    /// Adds a server's answer to the deletion of a name.
    fn note_name_deleted(&mut self, server: String, answer: Result<SeekDocument, Unanswered>) {
        match answer {
            Ok(_) => self.report.accepted_by.push(server),
            Err(error) if [TOPIC_NOT_FOUND, CHANNEL_NOT_FOUND].contains(&&*error.reason) => {}
            Err(error) if self.report.failed.contains(&error) => {}
            Err(error) => self.report.failed.push(error),
        }
    }

    async fn confirm_at_followers(&mut self) {
        let Some(record) = self.record else { return };
        let running = self.unsettled(nodes_up(record.followers()));
        for (node, answer) in self.servers.post_all(&running, &record.sync_path()).await {
            match answer {
                Ok(_) => self.note_confirmed(node),
                Err(error) => self.note_unconfirmed(error),
            }
        }
    }

    fn note_confirmed(&mut self, node: String) {
        self.settled.insert(node.clone());
        if !self.hosts.contains(&node) {
            return;
        }
        match self.counts_at(&node) {
            Some(counts) => self.report.done.push((node, counts)),
            None if self.request.channel.is_some() => {
                let reason = CHANNEL_NOT_FOUND.to_owned();
                self.report.lacking.push(Unanswered { address: node, reason, status: Some(404) });
            }
            None => {}
        }
    }

    /// Sends nsqd's route to the hosts that the cluster's settings do not reach.
    async fn change_other_hosts(&mut self) {
        let request = self.request;
        if request.operation == Operation::Create && request.channel.is_some() {
            let path = QueueRequest { channel: None, ..request }.nsq_path();
            let hosts = self.unsettled(self.hosts.clone());
            for error in split(self.servers.post_all(&hosts, &path).await).1 {
                self.note_answer(error.address.clone(), Err(error));
            }
        }

        let hosts = self.unsettled(self.hosts.clone());
        if let Some(place) = request.place {
            for step in place.plan(self.servers, &hosts, &request.names()).await {
                let answer = step.make(self.servers).await;
                self.note_answer(step.node, answer);
            }
            return;
        }
        for (node, answer) in self.servers.post_all(&hosts, &self.path_at_host()).await {
            self.note_answer(node, answer);
        }
    }

    fn path_at_host(&self) -> String {
        let extension = match self.request.operation {
            // Without it, a slow request would end a pause that has followed.
            Operation::Resume if self.record.is_some() => "&cluster=true",
            // The cluster's pause ends with the name, and some node must hear of that.
            Operation::Delete if !self.targets.coordinators.is_empty() => "&name=true",
            _ => "",
        };
        self.request.nsq_path() + extension
    }

    /// Deletes the name at the lookups that do not follow the cluster. One that does may be the
    /// HTTP port of a node, where this path is nsqd's route.
    async fn delete_at_lookups(&mut self) {
        let mut lookups = self.targets.lookups.clone();
        if self.record.is_some() {
            let views = self.servers.get_all(&lookups, "/members", Timeout::Full).await;
            let follows =
                |view: &MembersDocument| self.followers().iter().any(|it| it.node == view.node);
            let mut silent = Vec::new();
            lookups.clear();
            for (lookup, view) in views {
                match view {
                    Ok(view) if follows(&view) => {}
                    Err(error) if error.status != Some(404) => silent.push((lookup, error)),
                    Ok(_) | Err(_) => lookups.push(lookup),
                }
            }
            for (lookup, error) in silent {
                self.note_name_deleted(lookup, Err(error));
            }
        }
        for (lookup, answer) in self.servers.post_all(&lookups, &self.request.nsq_path()).await {
            self.note_name_deleted(lookup, answer);
        }
    }

    /// Deletes a queue that the cluster knows by name, but no running node has.
    async fn delete_bare_name(&mut self) {
        let report = &self.report;
        if self.record.is_some() || !report.done.is_empty() || !report.failed.is_empty() {
            return;
        }
        if let Some(server) = self.targets.coordinators.first() {
            let answer = self.servers.post(server, &self.path_at_host()).await;
            self.note_name_deleted(server.clone(), answer);
        }
    }

    /// Waits for gossip, so that a new channel gets what is published next at any node.
    async fn spread_name(&mut self) {
        // Without hosts, the caller has registered the name at lookups, unless it is ephemeral.
        let is_registered = self.hosts.is_empty() && !self.request.is_ephemeral();
        if self.report.done.is_empty() && self.record.is_none() && !is_registered {
            return;
        }
        let absent = self.report.failed.iter().chain(&self.report.later);
        let absent = BTreeSet::from_iter(absent.map(|it| &it.address));
        let mut others = BTreeSet::from_iter(nodes_up(&self.targets.members));
        others.retain(|node| !self.hosts.contains(node) && !absent.contains(node));
        let others = Vec::from_iter(others);
        for address in self.wait_until_known(others.clone()).await {
            self.settled.insert(address.clone());
            let reason = "the node does not know the new name yet".to_owned();
            self.report.failed.push(Unanswered { address, reason, status: None });
        }
        if self.request.channel.is_some() {
            // A node may have got the topic so recently that the lookup did not list it.
            let others = self.unsettled(others);
            for (node, answer) in self.servers.post_all(&others, &self.request.nsq_path()).await {
                self.note_answer(node, answer);
            }
        }
    }

    /// Returns those of the nodes that do not know the queue in time.
    async fn wait_until_known(&self, mut late: Vec<String>) -> Vec<String> {
        let path = format!("/lookup?topic={}", escaped(self.request.topic));
        let knows = |found: &LookupDocument| {
            self.request.channel.is_none_or(|name| found.channels.iter().any(|it| it == name))
        };
        let end = Instant::now() + SPREAD_TIME_MAX;
        loop {
            let (found, _) = split(self.servers.get_all(&late, &path, Timeout::Full).await);
            late.retain(|node| !found.iter().any(|(at, found)| at == node && knows(found)));
            if late.is_empty() || Instant::now() >= end {
                return late;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
