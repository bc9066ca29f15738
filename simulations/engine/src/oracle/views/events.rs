//! Checks what nodes report about members that come and go.

use grapevine_gossip::NodeId;
use grapevine_gossip::cluster::{Cluster, ClusterEvent};
use grapevine_gossip::identity::Identity;
use grapevine_protocol::Moment;

use super::table::{NOBODY, Standing};
use super::{Finding, Subject, Views, lookups};
use crate::oracle::violation;
use crate::outcome::Violation;
use crate::world::{index_of, nanos};

impl Views {
    /// Checks an event that a core reports to the rest of its node.
    pub(in crate::oracle) fn event(
        &mut self,
        node: usize,
        event: &ClusterEvent,
        cluster: Option<&Cluster>,
        now: Moment,
    ) -> Result<(), Violation> {
        match event {
            ClusterEvent::MemberUp(id) => {
                cluster.map_or(Ok(()), |it| self.check_same_cluster(node, it, id.node))?;
                self.member_up(node, id, now)
            }
            ClusterEvent::MemberDown(id) => self.member_down(node, id, cluster, now),
            ClusterEvent::MemberLeft(id) => {
                self.member_left(node, *id, cluster, now);
                Ok(())
            }
            ClusterEvent::NodeIdConflict => self.conflict(node, now),
            ClusterEvent::Synced | ClusterEvent::Left => Ok(()),
        }
    }

    fn member_up(&mut self, node: usize, id: &Identity, now: Moment) -> Result<(), Violation> {
        self.nodes[node].member_addresses.extend(index_of(id.addr));
        self.traffic.note_member_address(node, id.addr);
        let owner = self.table.owner(id.node, now);
        let left = self.nodes[node].left.iter();
        let left = left.filter(|(known, epoch)| *known == owner && *epoch >= id.epoch);
        // One of two twins may leave in the other's name.
        if let Some((_, epoch)) = left.max().filter(|_| !self.has_clones) {
            let what = format!("peer={} epoch={} left={epoch}", self.name(id.node), id.epoch);
            return Err(violation("S6", "listed-after-leaving", node, what));
        }
        let step = self.table.lists(node, id.node, Some(id.epoch), now);
        step.map_or(Ok(()), |step| self.step(node, &step, &[], now))
    }

    fn member_left(&mut self, node: usize, id: NodeId, cluster: Option<&Cluster>, now: Moment) {
        let owner = self.table.owner(id, now);
        let it = &mut self.table.owners[owner];
        // The node's list says which epoch left. Otherwise the owner's last leave message counts.
        let listed = cluster.and_then(|cluster| cluster.membership().left().get(&id).copied());
        let Some(epoch) = listed.or(it.left_epoch) else { return };
        if it.standing == Standing::Gone && epoch == it.epoch {
            it.left_at.get_or_insert(now);
        }
        self.nodes[node].left.push((owner, epoch));
    }

    fn member_down(
        &mut self,
        node: usize,
        id: &Identity,
        cluster: Option<&Cluster>,
        now: Moment,
    ) -> Result<(), Violation> {
        if self.is_blamed(node, id, now) {
            self.false_downs += 1;
            let owner = self.table.owner(id.node, now);
            let owner = &self.table.owners[owner];
            self.findings.add(Finding::new(Subject::FalseDown, node, owner, now, now));
            // Allowed false deaths are only counted. The sum is checked at the end.
            if self.plan.expect.false_down.unwrap_or(0) == 0 {
                let what = format!("peer={} renew={}", self.name(id.node), id.renew);
                return Err(violation("V5", "declared-dead", node, what));
            }
        }
        if let Some(step) = self.table.lists(node, id.node, None, now) {
            self.step(node, &step, &[], now)?;
        }
        cluster.map_or(Ok(()), |cluster| lookups::check_one_of(node, id.node, cluster))
    }

    /// Whether `node` declares a live member dead and nothing excuses that.
    fn is_blamed(&mut self, node: usize, id: &Identity, now: Moment) -> bool {
        let owner = self.table.owner(id.node, now);
        let owner = &self.table.owners[owner];
        let is_alive = owner.standing == Standing::Member && owner.epoch == id.epoch;
        // A node that lost its disk takes a new id, and its epoch from its clock. If the clock was
        // set back, others take it for its dead predecessor at the same address.
        let mut owners = self.table.owners.iter();
        let looks_dead = owners.any(|it| it.node == owner.node && it.epoch > owner.epoch);
        let untouched = || self.paths.untouched_since(node, owner.node);
        is_alive
            && !looks_dead
            && self.table.is_judged(node)
            && untouched().is_some_and(|since| self.is_time_to_blame(since, now))
    }

    /// Whether a fault that ended at `since` no longer explains a death.
    fn is_time_to_blame(&self, since: Moment, now: Moment) -> bool {
        since == Moment(0) || now.since(since) >= self.limits.blame
    }

    /// Whether there are two nodes that may not declare each other dead.
    pub(super) fn is_any_pair_watched(&self, now: Moment) -> bool {
        let since = now.as_nanos().saturating_sub(nanos(self.limits.blame));
        self.paths.is_any_untouched_since(Moment(since))
    }

    /// Handles that a node stops because its id seems to be in use elsewhere.
    fn conflict(&mut self, node: usize, now: Moment) -> Result<(), Violation> {
        self.nodes[node].has_stopped = true;
        let owner = self.table.viewers[node].owner;
        if owner != NOBODY {
            self.table.dismiss(owner, now);
        }
        if self.has_clones {
            return Ok(());
        }
        let what = "reason=node-id-conflict twins=0".to_owned();
        Err(violation("L3", "exiled", node, what))
    }
}
