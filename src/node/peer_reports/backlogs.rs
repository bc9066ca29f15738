//! Reports the backlog of this node to two other members, which show it when this node is gone.
//!
//! Gossip does not carry the number: it changes each second, and would reach all nodes each time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_admin::health::{Backlog, Down, LastQueues, Loading, ReportedBacklog};
use grapevine_clock::unix_seconds;
use grapevine_gossip::agent::Member;
use grapevine_gossip::{NodeId, peer_stream};
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::Moment;
use grapevine_protocol::documents::MemberState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::debug;

use super::PeerReports;
use super::stop_notice::StopNotice;
use super::stops::{Entry, Stops};
use crate::exchange;
use crate::registry::Registry;

/// Number of members that get the report. One of them may be gone too.
const RECIPIENTS: usize = 2;

/// Most members whose backlogs are remembered. The oldest report goes first.
const REMEMBERED_MAX: usize = 16;

/// Time after which a number that has not changed is sent again, to members that may be new.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// New recipients get the number this many times at this interval. A member that starts listens a
/// little later than it joins.
const REPEATS_AFTER_CHANGE: u32 = 6;
const INTERVAL: Duration = Duration::from_secs(1);

/// A node that loads its topics says so at this interval, and the others keep that for a while.
const LOADING_INTERVAL: Duration = Duration::from_secs(1);
const LOADING_KEPT: Duration = Duration::from_secs(10);

/// What a node sends.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Frame {
    #[serde(flatten)]
    backlog: Backlog,
    #[serde(default, skip_serializing_if = "LastQueues::is_empty")]
    queues: LastQueues,
    #[serde(default, rename = "goodbye", skip_serializing_if = "Option::is_none")]
    notice: Option<StopNotice>,
    /// The stops of other nodes, which those who have joined since then do not know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stops: Vec<(u64, Entry)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loading: Option<Loading>,
}

impl Frame {
    pub(super) fn of_stop(backlog: Backlog, notice: StopNotice, stops: &Stops) -> Self {
        Self { backlog, notice: Some(notice), stops: stops.to_pass_on(), ..Self::default() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The backlog of this node, and those that other members have reported.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    own: watch::Sender<Backlog>,
    reports: Mutex<BTreeMap<NodeId, (Moment, Backlog, LastQueues)>>,
    loading: Mutex<BTreeMap<NodeId, (Moment, Loading)>>,
}

impl Backlogs {
    /// Notes this node's backlog.
    pub(super) fn set_own(&self, backlog: Backlog) {
        self.own.send_if_modified(|own| std::mem::replace(own, backlog) != backlog);
    }

    /// The backlogs that other members have reported. Only those that are `down` come with their
    /// queues, because the others can be asked.
    pub(crate) fn reports(&self, now: Moment, down: &[Down]) -> Vec<ReportedBacklog> {
        let mut all = Vec::new();
        for (node, (at, backlog, queues)) in self.reports.lock().iter() {
            let node = node.to_string();
            let is_down = down.iter().any(|it| it.node == node);
            let queues = if is_down { queues.clone() } else { LastQueues::default() };
            let milliseconds = now.since(*at).as_millis() as u64;
            all.push(ReportedBacklog { node, backlog: *backlog, milliseconds, queues });
        }
        all
    }

    /// The last backlog that `node` has reported.
    pub(super) fn backlog_of(&self, node: NodeId) -> Option<Backlog> {
        self.reports.lock().get(&node).map(|(_, backlog, _)| *backlog)
    }

    /// The members that have just said that they load their topics.
    pub(crate) fn loading(&self, now: Moment) -> Vec<Loading> {
        let mut all = self.loading.lock();
        all.retain(|_, (at, _)| now.since(*at) < LOADING_KEPT);
        all.values().map(|(_, loading)| loading.clone()).collect()
    }

    fn note_loading(&self, node: NodeId, loading: Loading, now: Moment) {
        let mut all = self.loading.lock();
        all.retain(|_, (at, _)| now.since(*at) < LOADING_KEPT);
        if all.len() < REMEMBERED_MAX || all.contains_key(&node) {
            all.insert(node, (now, loading));
        }
    }

    fn receive(&self, node: NodeId, backlog: Backlog, queues: LastQueues, now: Moment) {
        let mut reports = self.reports.lock();
        reports.insert(node, (now, backlog, queues));
        let oldest = reports.iter().min_by_key(|(_, (at, ..))| *at).map(|(node, _)| *node);
        if let Some(oldest) = oldest.filter(|_| reports.len() > REMEMBERED_MAX) {
            reports.remove(&oldest);
        }
    }
}

/// Decides when a report is due. If each node sent one whenever any member came or went, a fleet
/// would open thousands of connections to replace one machine.
#[derive(Debug, Default)]
struct Schedule {
    /// The recipients' processes, each with its epoch.
    recipients: Vec<(NodeId, u64)>,
    repeats_left: u32,
    sent: Option<(Moment, Backlog)>,
}

impl Schedule {
    fn set_recipients(&mut self, recipients: Vec<(NodeId, u64)>) {
        if recipients != self.recipients {
            self.recipients = recipients;
            self.repeats_left = REPEATS_AFTER_CHANGE;
        }
    }

    /// Returns whether a report is due, and then counts it as sent.
    fn take_due(&mut self, now: Moment, backlog: Backlog) -> bool {
        let is_current = |(at, sent)| sent == backlog && now.since(at) < REPEAT_INTERVAL;
        let is_due = self.repeats_left > 0 || !self.sent.is_some_and(is_current);
        if is_due {
            self.sent = Some((now, backlog));
            self.repeats_left = self.repeats_left.saturating_sub(1);
        }
        is_due
    }
}

/// Sends and receives reports, for ever.
pub(crate) async fn run(reports: Arc<PeerReports>) {
    let mut streams = reports.registry.cluster().handle().take_streams(peer_stream::BACKLOG);
    let accept = async {
        while let Some(stream) = streams.recv().await {
            task::spawn(listen(Arc::clone(&reports), stream));
        }
    };
    tokio::join!(accept, send_reports(&reports));
}

async fn send_reports(reports: &Arc<PeerReports>) {
    let gossip = reports.registry.cluster().handle();
    let mut own = reports.backlogs.own.subscribe();
    let mut calls = Tasks::default();
    let mut schedule = Schedule::default();
    let mut addresses = Vec::new();
    let mut choose_at = Moment::default();
    loop {
        tokio::select! {
            _ = own.changed() => {}
            () = task::pause(INTERVAL) => {}
        }
        let now = reports.registry.clock().moment();
        if choose_at <= now {
            choose_at = now + (gossip.watch_period(INTERVAL) - INTERVAL);
            let chosen = recipients(gossip.members(), RECIPIENTS);
            schedule.set_recipients(chosen.iter().map(|it| (it.node, it.epoch)).collect());
            addresses = chosen.iter().map(|it| it.address).collect();
        }
        let backlog = *own.borrow_and_update();
        // The answers bring a lost table of stops back.
        if !schedule.take_due(now, backlog) && !reports.stops.is_lost() {
            continue;
        }

        // A call that still hangs would deliver an outdated backlog.
        calls.shutdown().await;
        let queues = own_queues(&reports.registry);
        let frame = Frame { backlog, queues, ..Frame::default() }.encode();
        for &to in &addresses {
            let reports = Arc::clone(reports);
            let frame = frame.clone();
            calls.spawn(async move {
                let gossip = reports.registry.cluster().handle();
                match exchange::call(gossip, peer_stream::BACKLOG, to, |_| frame).await {
                    Ok((_, answer)) => reports.stops.take_answer(&answer),
                    Err(error) => debug!(%error, "cannot send the backlog to another node"),
                }
            });
        }
    }
}

fn own_queues(registry: &Registry) -> LastQueues {
    let now = registry.now();
    let topics = registry.all_topics();
    let filled = topics.iter().filter(|topic| topic.gauges().backlog().unfinished > 0);
    LastQueues::of(filled.flat_map(|topic| topic.gauges().queues(topic.name(), now)))
}

/// Says again and again that this node loads its topics. Until it has, gossip shows it as a lookup.
pub(crate) async fn report_loading(reports: Arc<PeerReports>, describe: impl Fn() -> Loading) {
    let gossip = reports.registry.cluster().handle();
    loop {
        tokio::time::sleep(LOADING_INTERVAL).await;
        let frame = Frame { loading: Some(describe()), ..Frame::default() }.encode();
        for to in recipients(gossip.members(), RECIPIENTS) {
            let calling =
                exchange::call(gossip, peer_stream::BACKLOG, to.address, |_| frame.clone());
            if let Err(error) = calling.await {
                debug!(%error, "cannot tell another node of the startup");
            }
        }
    }
}

async fn listen(reports: Arc<PeerReports>, stream: tokio::net::TcpStream) {
    let answer = |_| reports.stops.answer();
    match exchange::accept(
        reports.registry.cluster().handle(),
        peer_stream::BACKLOG,
        stream,
        answer,
    )
    .await
    {
        Ok((node, frame)) => {
            let Ok(Frame { backlog, queues, notice, stops, loading }) =
                serde_json::from_slice(&frame)
            else {
                return;
            };
            let now = reports.registry.clock().moment();
            match loading {
                Some(loading) => reports.backlogs.note_loading(node, loading, now),
                None => reports.backlogs.receive(node, backlog, queues, now),
            }
            reports.stops.take_over(stops);
            if let Some(notice) = notice {
                reports.stops.note(node, notice, unix_seconds());
            }
        }
        Err(error) => debug!(%error, "cannot get the backlog of another node"),
    }
}

/// The nodes whose ids follow that of the first member, which is this node. One in another zone
/// comes first: it still answers when this node's zone is gone.
pub(super) fn recipients(mut members: Vec<Member>, count: usize) -> Vec<Member> {
    let zone = |it: &Member| it.record.as_ref().map(|record| record.producer.topology_zone.clone());
    let Some((me, own_zone)) = members.first().map(|own| (own.node, zone(own))) else {
        return members;
    };

    members.retain(|it| it.node != me && it.state == MemberState::Alive && it.stores_messages());
    members.sort_by_cached_key(|it| (zone(it) == own_zone, it.node.0.wrapping_sub(me.0)));
    members.truncate(count);
    members
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_recipients_get_an_unchanged_number_before_its_time() {
        let mut schedule = Schedule::default();
        let mut reports_within = |seconds: std::ops::Range<u64>, recipient| {
            schedule.set_recipients(vec![(NodeId(recipient), 1)]);
            let moments = seconds.map(|second| Moment(0) + Duration::from_secs(second));
            moments.filter(|now| schedule.take_due(*now, Backlog::default())).count()
        };
        assert_eq!(reports_within(0..10, 7), 6);
        assert_eq!(reports_within(10..20, 7), 0);
        assert_eq!(reports_within(20..30, 8), 6);
        assert_eq!(reports_within(30..60, 8), 1);
    }
}
