//! Checks what owners write to their node states, and what remote states hold.

mod incarnation;
mod limits;
mod owner_logs;
mod registrations;
mod remote_states;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::catalogue::Catalogue;
use grapevine_gossip::cluster::ClusterEvent;
use grapevine_gossip::envelope::claimed_sender;
use grapevine_protocol::Moment;

use crate::outcome::Violation;
use crate::plan::{DiskFate, DiskTrouble, Fault, Plan};
use crate::world::{Action, Cause, NodeView};

use incarnation::Incarnation;
use owner_logs::{LogId, Owner, OwnerLogs};
use remote_states::RemoteUpdate;
use rules::{AHEAD, Broken, EPOCH, OUTSIDER, UNDEAD};

/// Every node state as its owner wrote it, and how far each node's remote states have come.
///
/// Of a remote state, only epoch and version are kept. The owner's log says what the remote state
/// must hold.
#[derive(Debug)]
pub(crate) struct NodeStates {
    truth: OwnerLogs,
    /// Running processes, by node.
    incarnations: Vec<Option<Box<Incarnation>>>,
    /// Nodes whose disk may have shown them an older epoch than they had used.
    may_reuse_epoch: Vec<bool>,
    /// By node: id and epoch that its next process finds on the disk.
    found: Vec<Option<(NodeId, u64)>>,
    /// By node: id and epoch of its last process.
    last: Vec<Option<(NodeId, u64)>>,
}

impl NodeStates {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            truth: OwnerLogs::default(),
            incarnations: (0..plan.nodes).map(|_| None).collect(),
            may_reuse_epoch: vec![false; plan.nodes],
            found: vec![None; plan.nodes],
            last: vec![None; plan.nodes],
        }
    }

    pub(super) fn started(&mut self, node: usize, catalogue: &Catalogue) {
        let id = catalogue.me();
        let epoch = catalogue.own().epoch;
        let owner = self.truth.owner(id, node);
        let lost = self.lost_epoch(node, id);
        let (log, broken) = self.begin(owner, epoch, node, None);
        let broken = broken.or(lost);
        self.incarnations[node] = Some(Box::new(Incarnation {
            id,
            owner,
            log,
            epoch,
            durable: epoch,
            broken,
            ..Incarnation::default()
        }));
    }

    pub(super) fn ended(&mut self, node: usize) {
        if let Some(incarnation) = self.incarnations[node].take() {
            self.last[node] = Some((incarnation.id, incarnation.epoch));
        }
    }

    /// Notes what a process that is about to start finds on its disk.
    pub(crate) fn found(&mut self, node: usize, id: NodeId, epoch: Option<u64>) {
        self.found[node] = Some((id, epoch.unwrap_or(0)));
    }

    /// Checks that the disk has the epoch that the last process of `node` used.
    fn lost_epoch(&mut self, node: usize, id: NodeId) -> Option<Broken> {
        let (_, found) = self.found[node].take().filter(|(found, _)| *found == id)?;
        let (_, epoch) = self.last[node].filter(|(last, _)| *last == id)?;
        let is_lost = found < epoch && !self.may_reuse_epoch[node];
        is_lost.then(|| Broken::new(&EPOCH, format!("epoch={epoch} found={found}")))
    }

    /// Notes that the node's disk has this epoch.
    pub(crate) fn persisted(&mut self, node: usize, epoch: u64) {
        if let Some(incarnation) = &mut self.incarnations[node] {
            incarnation.durable = epoch;
        }
    }

    /// Notes what a client or an operator did at the node.
    pub(crate) fn did(&mut self, node: usize, action: &Action<'_>, now: Moment) {
        if let Some(incarnation) = &mut self.incarnations[node] {
            incarnation.registrations.did(action, now);
        }
    }

    /// Notes the nodes whose disks may show an older epoch after this fault.
    pub(super) fn fault(&mut self, fault: &Fault) {
        let nodes = match *fault {
            Fault::Crash { node, disk: DiskFate::CloneOf(of), .. } => [node, of],
            Fault::Crash {
                node,
                disk: DiskFate::Old(_) | DiskFate::Lose | DiskFate::Destroyed,
                ..
            }
            | Fault::Replace { node, .. }
            | Fault::Disk { node, trouble: DiskTrouble::Torn(_) | DiskTrouble::FsyncLies } => {
                [node, node]
            }
            _ => return,
        };
        for node in nodes {
            if let Some(may_reuse_epoch) = self.may_reuse_epoch.get_mut(node) {
                *may_reuse_epoch = true;
            }
        }
    }

    /// Starts the log of an epoch. Only a disk fault excuses an epoch that was used before.
    fn begin(
        &mut self,
        owner: Owner,
        epoch: u64,
        node: usize,
        before: Option<LogId>,
    ) -> (LogId, Option<Broken>) {
        let Some(log) = self.truth.find(owner, epoch) else {
            return (self.truth.begin(owner, epoch, node, before), None);
        };
        let other = self.truth.log(log).node;
        self.truth.log_mut(log).is_contested = true;
        let is_excused = self.may_reuse_epoch[node] || self.may_reuse_epoch[other];
        let what = format!("epoch={epoch} used-by={other} versions={}", self.truth.log(log).head());
        (log, (!is_excused).then(|| Broken::new(&EPOCH, what)))
    }

    /// Checks what an event did to the states a node holds. `left`: the last epochs of owners that
    /// left.
    pub(super) fn handled(
        &mut self,
        node: usize,
        catalogue: &Catalogue,
        left: &BTreeMap<NodeId, u64>,
        touched: &[Touched],
        now: Moment,
        cause: Cause,
    ) -> Result<(), Violation> {
        let Some(mut incarnation) = self.incarnations[node].take() else { return Ok(()) };
        let result = match incarnation.broken.take() {
            Some(broken) => Err(broken),
            None => self.examine_own_state(node, &mut incarnation, catalogue, touched, now, cause),
        };
        let result = result.and_then(|()| {
            incarnation.dropped.clear();
            let me = incarnation.id;
            for touched in touched.iter().filter(|touched| touched.owner != me) {
                self.examine_remote_state(&mut incarnation, catalogue, left, touched)?;
            }
            Ok(())
        });
        self.incarnations[node] = Some(incarnation);
        result.map_err(|broken| broken.at(node))
    }

    /// Checks the node's own state.
    fn examine_own_state(
        &mut self,
        node: usize,
        incarnation: &mut Incarnation,
        catalogue: &Catalogue,
        touched: &[Touched],
        now: Moment,
        cause: Cause,
    ) -> Result<(), Broken> {
        let own = catalogue.own();
        if own.epoch != incarnation.epoch {
            if own.epoch != incarnation.durable {
                let what = format!("epoch={} durable={}", own.epoch, incarnation.durable);
                return Err(Broken::new(&EPOCH, what));
            }
            let (log, broken) =
                self.begin(incarnation.owner, own.epoch, node, Some(incarnation.log));
            incarnation.log = log;
            incarnation.epoch = own.epoch;
            broken.map_or(Ok(()), Err)?;
        }
        let log = self.truth.log_mut(incarnation.log);
        if let Some(touched) = touched.iter().find(|touched| touched.owner == incarnation.id) {
            incarnation::take_writes(log, own, &touched.touches, cause)?;
            for touch in &touched.touches {
                incarnation.registrations.check(&touch.key, own, now)?;
            }
        }
        if own.ver != log.head() && !log.is_contested {
            let what = format!("ver={} written={} cause={cause:?}", own.ver, log.head());
            return Err(Broken::new(&OUTSIDER, what));
        }
        incarnation.registrations.check_changed(own, now)
    }

    /// Checks the node's remote state of another node.
    fn examine_remote_state(
        &mut self,
        incarnation: &mut Incarnation,
        catalogue: &Catalogue,
        left: &BTreeMap<NodeId, u64>,
        touched: &Touched,
    ) -> Result<(), Broken> {
        let replica = catalogue.remote_state(touched.owner);
        let Some(owner) = self.truth.known(touched.owner) else {
            let ver = replica.map_or(0, |replica| replica.node_state.ver);
            let what = format!("owner={} ver={ver} written=0", touched.owner);
            return if ver == 0 { Ok(()) } else { Err(Broken::new(&AHEAD, what)) };
        };
        let Some(replica) = replica else {
            if let Some(epoch) = incarnation.held.entry(owner).or_default().drop_it(&self.truth) {
                match left.get(&touched.owner) {
                    Some(&left) if left >= epoch => {
                        incarnation.left.insert(owner, epoch);
                    }
                    Some(_) => {}
                    None => incarnation.dropped.push((owner, epoch)),
                }
            }
            return Ok(());
        };
        let node_state = &replica.node_state;
        let may_reuse_epoch =
            self.truth.nodes(owner).iter().any(|&node| self.may_reuse_epoch[node]);
        let update = RemoteUpdate { owner, node_state, touches: &touched.touches, may_reuse_epoch };
        update.check(&self.truth, incarnation.held.entry(owner).or_default())?;
        if let Some(&left) = incarnation.left.get(&owner)
            && node_state.ver > 0
            && node_state.epoch <= left
            && replica.is_shown()
            && !may_reuse_epoch
        {
            let node = self.truth.nodes(owner).last().copied().unwrap_or_default();
            let what = format!("owner={node} epoch={} left={left}", node_state.epoch);
            return Err(Broken::new(&UNDEAD, what));
        }
        Ok(())
    }

    pub(super) fn sent(&self, node: usize, bytes: &[u8]) -> Result<(), Violation> {
        let Some(incarnation) = &self.incarnations[node] else { return Ok(()) };
        let Some(sender) = claimed_sender(bytes) else { return Ok(()) };
        incarnation.check_sender(sender).map_err(|broken| broken.at(node))
    }

    pub(super) fn event(&mut self, node: usize, event: &ClusterEvent) {
        let Some(incarnation) = &mut self.incarnations[node] else { return };
        match event {
            ClusterEvent::NodeIdConflict => incarnation.has_stopped = true,
            ClusterEvent::MemberLeft(id) => {
                let Some(owner) = self.truth.known(*id) else { return };
                let mut dropped =
                    incarnation.dropped.iter().filter(|(dropped, _)| *dropped == owner);
                if let Some(&(_, epoch)) = dropped.next_back() {
                    incarnation.left.insert(owner, epoch);
                }
            }
            _ => {}
        }
    }

    /// Checks at the end that the topic index holds only names that some node state has.
    pub(super) fn finish(&self, nodes: &[NodeView<'_>]) -> Result<(), Violation> {
        for (node, view) in nodes.iter().enumerate() {
            let unowned = view.cluster.map_or(0, |cluster| cluster.catalogue().unowned_topics());
            if unowned > 0 {
                return Err(limits::unowned(unowned).at(node));
            }
        }
        Ok(())
    }

    pub(super) fn check_all(&mut self, nodes: &[NodeView<'_>]) -> Result<(), Violation> {
        for (node, view) in nodes.iter().enumerate() {
            if let Some(cluster) = view.cluster {
                limits::check(&cluster.sizes(), self.truth.owners())
                    .map_err(|broken| broken.at(node))?;
            }
        }
        Ok(())
    }
}
