//! Watches the homes of topics, and checks the rules H1 to H9 as far as they need the brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_executor::{Executor, Host as _};
use grapevine_gossip::NodeId;
use grapevine_replication::{HomeReport, HomeRole, Leaving, Output, Role};

use super::{BrokerEvent, Result};
use crate::broker::forwarding::SentBatch;
use crate::broker::homes::{Observed, Reach, SETTLES, TOLD};
use crate::broker::policies::numbers_in;
use crate::broker::process::{Answer, Process};
use crate::broker::{Brokers, LocalTopic, Subscription, names};
use crate::plan::{DiskFate, Fault};
use crate::trace::What;
use crate::world::{World, nanos};

/// Longest time from the start of a process until it has streams to all members.
const REJOIN_MAX: Duration = Duration::from_millis(2_500);

/// Time that the export of one chapter for the home takes.
const EXPORT_TIME: Duration = Duration::from_millis(5);

/// Further time that a publisher may wait while all nodes are in reach, beyond `takeover_after`.
const WAIT_EXTRA_MAX: Duration = Duration::from_secs(10);

/// The part of a duration that has surely not passed on any node's clock, in ns. Clocks drift by
/// up to a tenth.
fn surely_within(time: Duration) -> u64 {
    nanos(time) / 10 * 9
}

impl Brokers {
    /// Notes whether a fault that begins may take a node out of a home's reach.
    pub(in crate::world) fn note_fault_for_homes(&mut self, fault: &Fault) {
        self.may_be_out_of_reach |= match fault {
            Fault::Leave { .. } | Fault::Start { .. } | Fault::Burst { .. } => false,
            // With replicas a home does not wait for a node that is down.
            Fault::Crash { restart: Some(down), disk: DiskFate::Keep, moves: false, .. } => {
                self.plan.replicas > 1 || *down + REJOIN_MAX > self.plan.takeover_after
            }
            Fault::Link { link, .. } => link.loss > 0.0 || link.burst.is_some(),
            _ => true,
        };
    }
}

impl World<'_> {
    /// Whether neither a fault, nor a request, nor a bad link can have touched what began `since`.
    pub(super) fn is_calm_since(&self, b: &Brokers, since: u64) -> bool {
        let has_lasting_trouble = match self.quiet_since {
            0 => b.may_be_out_of_reach,
            _ => b.is_never_calm || b.hosts.iter().any(|host| host.was_full),
        };
        self.recovered_at() <= since && !has_lasting_trouble && !b.plan.has_requests()
    }

    /// Tells the ledger what a node says about its homes now.
    pub(super) fn observe_homes(&mut self, b: &mut Brokers, index: usize) -> Result {
        if !b.plan.may_have_homes() {
            return Ok(());
        }
        let reports = self.on_machine(b, index, |machine| machine.replicator().home_reports());
        for report in reports.into_iter().flatten() {
            let Some(topic) = names::topic_number(&report.topic) else { continue };
            let at = LocalTopic { node: index, topic };
            match b.named {
                Some(_) => self.follow_home(b, at, &report),
                None => self.observe_home(b, at, &report)?,
            }
        }
        let process = b.hosts[index].process.as_mut();
        if process.is_some_and(|it| std::mem::take(&mut it.wants_export)) {
            self.broker_later(EXPORT_TIME, index, BrokerEvent::Gather);
        }
        Ok(())
    }

    fn observe_home(&mut self, b: &mut Brokers, at: LocalTopic, report: &HomeReport) -> Result {
        let HomeReport { role, missing, .. } = report;
        // The ids that came with an answer may wait for the disk, while the topic already stores.
        let applied = self.on_machine(b, at.node, |it| Executor::new(it).home_role(&report.topic));
        let applied = applied.unwrap_or_default();
        let is_storing_early =
            applied == HomeRole::StoresOnly && role.is_home() && b.hosts[at.node].waits_for_disk();
        let role = if is_storing_early { &HomeRole::StoresOnly } else { role };
        if !missing.is_empty() && !b.may_be_out_of_reach {
            let what = format!("topic={} warns-without-cause of={missing:?}", report.topic);
            return Err(TOLD.broken(at.node, what));
        }
        let mut indexes =
            BTreeSet::from_iter(missing.iter().filter_map(|id| self.index_of_id(*id)));
        if is_storing_early {
            indexes.extend(b.home_ledger.views.missing(at));
        }
        let observed =
            Observed { role: *role, applied, missing: indexes, warns: !missing.is_empty() };
        // A move that is given up may have taken messages back, and the idle time ends here.
        if applied == HomeRole::Serves && b.home_ledger.views.idle_since(at).is_some() {
            self.note_taken_back(b, at.topic);
        }
        let before = b.home_ledger.views.observe(at, observed, self.now);
        let tells = *role == HomeRole::Serves && !missing.is_empty();
        let reaches = |other| {
            tells && b.streams.is_open(at.node, other) && self.network.connects(at.node, other)
        };
        b.home_ledger.retries_told(at, reaches, self.now);
        if *role != before {
            self.record(Some(at.node), What::Home { topic: at.topic, role: role_name(*role) });
            self.step_all_at(b, at.node);
        }
        if *role != HomeRole::Serves {
            return Ok(());
        }
        b.home_ledger.views.answered(at, |other| {
            b.streams.is_open(at.node, other) && !missing.contains(&self.nodes[other].id)
        });
        if before != HomeRole::Serves {
            let reach = self.reach_of(b, at);
            b.home_ledger.gathered(&reach, at.topic, self.now);
        }
        Ok(())
    }

    fn reach_of(&self, b: &mut Brokers, at: LocalTopic) -> Reach {
        let id = self.nodes[at.node].id;
        let is_on_new_disk = b.hosts[at.node].has_lost_data;
        if is_on_new_disk && b.hosts[at.node].joined_id != Some(id) {
            b.home_ledger.views.note_warning(at.topic, self.now);
        }
        let replicator = b.hosts[at.node].process.as_ref().and_then(|it| it.replicator());
        // A home learns of a node only from the first frame on its stream.
        let has_stream = |other: usize| {
            b.streams.is_open(at.node, other)
                && replicator.as_ref().is_some_and(|it| it.is_connected(self.nodes[other].id))
        };
        b.home_ledger.views.work(at, self.nodes.len(), has_stream, self.now)
    }

    /// The reach of a node that stores or delivers a message.
    pub(super) fn reach_at_work(&mut self, b: &mut Brokers, at: LocalTopic) -> Result<Reach> {
        self.observe_homes(b, at.node)?;
        Ok(self.reach_of(b, at))
    }

    /// Exports one chapter of each topic whose home waits for this node's messages.
    pub(super) fn gather(&mut self, b: &mut Brokers, index: usize) -> Result {
        let has_moved = self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            let steps = executor.topics_to_gather().into_iter().map(|it| executor.export(&it));
            steps.filter(|it| matches!(it, Ok(grapevine_executor::ExportStep::Moved))).count() > 0
        });
        if has_moved == Some(true) {
            self.broker_later(EXPORT_TIME, index, BrokerEvent::Gather);
        }
        self.run_replicator(b, index)
    }

    /// Tells the ledger which chapters without replicas a process had handed over when it ended.
    /// Its files of them are no replicas: the next process leaves them to their new primaries.
    pub(super) fn forget_leftovers(&self, b: &mut Brokers, index: usize, process: &Process) {
        let me = self.nodes[index].id;
        for report in process.replicator().map(|it| it.report()).unwrap_or_default() {
            if report.factor == 1 && report.chapter.writer == me && report.term.primary != me {
                b.home_ledger.removed(index, &report.chapter);
            }
        }
    }

    /// Tells the ledger where records and ids go, by an output that is about to be carried out.
    pub(super) fn follow_records(&self, b: &mut Brokers, index: usize, output: &Output) -> Result {
        match output {
            _ if b.plan.homes.is_none() => {}
            Output::Write { chapter, from, bytes, .. } if !b.hosts[index].store.is_full() => {
                let from = self.index_of_id(*from);
                b.home_ledger.replicated(from, index, chapter, numbers_in(bytes), self.now);
            }
            Output::Remove(chapter) | Output::Forget(chapter) => {
                b.home_ledger.removed(index, chapter);
            }
            Output::NodeMissing { topic, .. } => {
                if let Some(topic) = names::topic_number(topic) {
                    b.home_ledger.views.note_warning(topic, self.now);
                }
            }
            // Without replicas, a message is as safe as it will ever be once it is stored.
            Output::AddIds { ids, .. } if b.plan.replicas > 1 => {
                b.home_ledger.ids_are_safe(index, &ids.ids)?;
            }
            // Only the writer of a chapter has its publishers.
            Output::Acknowledge { chapter, through, replicas: 2.. }
                if self.index_of_id(chapter.writer) == Some(index) =>
            {
                let role =
                    self.on_machine(b, index, |it| Executor::new(it).home_role(&chapter.topic));
                if let Some(HomeRole::Follows(home)) = role
                    && let Some(home) = self.index_of_id(home)
                {
                    b.home_ledger.is_at_new_home(index, home, chapter, *through)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Forgets the messages in flight that a former home may have taken back by now.
    pub(super) fn note_taken_back(&self, b: &mut Brokers, topic: u32) {
        for node in 0..self.nodes.len() {
            let at = LocalTopic { node, topic };
            let wait = match b.hosts[node].stop.is_some() {
                true => grapevine_executor::HOME_MOVE_MAX.min(b.plan.takeover_after) / 2,
                false => b.plan.takeover_after / 2,
            };
            // A home that drains leaves its consumers their jobs.
            let host = &b.hosts[node];
            let drains = b.is_planned && host.leaving == Leaving::Drains && host.stop.is_none();
            let idle_since = b
                .home_ledger
                .views
                .idle_since(at)
                .filter(|_| !drains || b.home_ledger.views.role(at) != HomeRole::StoresOnly);
            if idle_since.is_some_and(|since| since + surely_within(wait) <= self.now) {
                b.home_ledger.flights.end_where(|to| to.local_topic() == at);
                b.replica_ledger.may_be_taken_back(at);
            }
        }
    }

    /// H1 and H2: checks that a message is the next of its key, in the whole cluster.
    pub(super) fn is_next_in_cluster(
        &mut self,
        b: &mut Brokers,
        to: Subscription,
        number: u64,
    ) -> Result {
        let reach = self.reach_at_work(b, to.local_topic())?;
        b.home_ledger.note_progress(to, number, self.now);
        b.home_ledger.is_not_superseded(to, number)?;
        if let Some(progress) = &mut b.progress {
            progress.delivered(to.topic, self.now);
        }
        if b.rules.in_order.is_none() {
            b.home_ledger.delivered_in_any_order(number, to.channel);
            return Ok(());
        }
        let until = self.now + surely_within(b.plan.msg_timeout);
        b.home_ledger.takes_key(&reach, to, number, self.now, until)?;
        // The replicas of a compacted chapter learn only later which channels need each record.
        let may_be_stray = !b.is_planned && b.replica_ledger.was_compacted(number);
        // R21 checks the order of what a replay brings to a channel that is younger.
        let may_be_stray = may_be_stray || b.replays.covers(number, to.channel);
        b.home_ledger.delivered(&reach, to, number, may_be_stray)
    }

    /// Tells the ledger of a consumer's answer.
    pub(super) fn note_answer(
        &self,
        b: &mut Brokers,
        from: Subscription,
        number: u64,
        answer: Answer,
    ) {
        let is_touched = matches!(answer, Answer::Touch);
        let until = is_touched.then(|| self.now + surely_within(b.plan.msg_timeout));
        b.home_ledger.flights.answered(from, number, until);
        if matches!(answer, Answer::Finish) {
            b.home_ledger.finished(number, from.channel);
            b.home_ledger.flights.finished(from, number);
        }
    }

    /// H7: a node that began to stop at `since` (ns of the run) has not left its homes in time.
    /// That is allowed only if another node has been away or leaving meanwhile.
    pub(super) fn check_late_stop(&self, b: &mut Brokers, index: usize, since: u64) -> Result {
        let stays = |other: usize| {
            let host = &b.hosts[other];
            let is_there = self.nodes[other].is_up() && host.up_since + nanos(REJOIN_MAX) < since;
            other == index || is_there && host.stop.is_none() && host.leaving == Leaving::No
        };
        let is_calm = b.is_planned && !b.plan.has_requests() && (0..self.nodes.len()).all(stays);
        if is_calm && !b.may_be_out_of_reach && b.named.is_none() {
            return Err(SETTLES.broken(index, "has-not-left-its-homes".to_owned()));
        }
        b.may_be_out_of_reach = true;
        Ok(())
    }

    /// H7: a publisher gets its answer soon, as long as all nodes are in reach.
    pub(super) fn check_wait(&self, b: &mut Brokers, batch: &SentBatch) -> Result {
        let waited = Duration::from_nanos(self.now - batch.sent_at);
        if b.may_be_out_of_reach || waited < b.plan.takeover_after + WAIT_EXTRA_MAX {
            return Ok(());
        }
        let what = format!("message={} waited={}ms", batch.messages[0].number, waited.as_millis());
        Err(SETTLES.broken(batch.entry, what))
    }

    /// Checks H4 and H7, once all faults have healed and consumers have had time.
    pub(super) fn finish_homes(&self, b: &mut Brokers) -> Result {
        let is_there = |node: usize| self.nodes[node].is_up() && !self.nodes[node].is_stranger;
        let nodes = Vec::from_iter((0..self.nodes.len()).filter(|node| is_there(*node)));
        for &node in &nodes {
            if b.hosts[node].stop.is_some() {
                return Err(SETTLES.broken(node, "has-not-left".to_owned()));
            }
        }
        for topic in 0..b.topics {
            self.has_one_home(b, topic, &nodes)?;
        }
        if nodes.len() >= b.plan.min_replicas && !b.forwarding.is_done() {
            return Err(SETTLES.broken(0, "publishers-still-wait".to_owned()));
        }
        let has_consumers = b.plan.consumers > 0 && b.plan.requeue < 0.9;
        if has_consumers && !nodes.is_empty() {
            b.home_ledger.all_delivered(is_there, self.now)
        } else {
            Ok(())
        }
    }

    /// H7: one node serves a topic without a warning about the others, and these have nothing left.
    fn has_one_home(&self, b: &mut Brokers, topic: u32, nodes: &[usize]) -> Result {
        let name = names::topic(topic);
        let role = |node: usize| b.home_ledger.views.role(LocalTopic { node, topic });
        let home = nodes.iter().copied().find(|node| role(*node) == HomeRole::Serves);
        let home_id = home.map(|home| self.nodes[home].id);
        for &node in nodes {
            let problem = self.on_topic(b, node, topic, |machine, topic| {
                let role = Executor::new(machine).home_role(&name);
                let unexported = topic.lock().unexported();
                let replicator = machine.replicator();
                let reports = replicator.home_reports().into_iter().filter(|it| it.topic == name);
                let mut missing = reports.flat_map(|it| it.missing);
                let delivered = replicator.report().into_iter().find(|it| {
                    it.chapter.topic == name && it.role == Role::Primary && it.finished < it.records
                });
                if Some(node) == home {
                    let runs = |id: &NodeId| nodes.iter().any(|it| self.nodes[*it].id == *id);
                    missing.find(runs).map(|id| format!("still-warns-of={id}"))
                } else if Some(role) != home_id.map(HomeRole::Follows) {
                    Some(format!("role={role:?} home={home:?}"))
                } else if unexported > 0 {
                    Some(format!("unexported={unexported}"))
                } else {
                    delivered.map(|it| format!("still-has={}", it.chapter))
                }
            });
            if let Some(problem) = problem.flatten() {
                return Err(SETTLES.broken(node, format!("topic={name} {problem}")));
            }
        }
        Ok(())
    }
}

/// The name of a role in a trace.
pub(super) const fn role_name(role: HomeRole) -> &'static str {
    match role {
        HomeRole::NoHome => "none",
        HomeRole::Unknown => "unknown",
        HomeRole::Gathers => "gathers",
        HomeRole::StoresOnly => "stores_only",
        HomeRole::Serves => "serves",
        HomeRole::Follows(_) => "follows",
    }
}
