//! The rules F5 and F6: which nodes end in one cluster.

use grapevine_gossip::NodeId;
use grapevine_gossip::cluster::Cluster;
use grapevine_protocol::Moment;

use super::Views;
use crate::oracle::violation;
use crate::outcome::Violation;
use crate::world::NodeView;

impl Views {
    /// Notes that a node which starts belongs to another cluster of the same name.
    pub(crate) fn note_other_cluster(&mut self, node: NodeId) {
        self.of_other_cluster.insert(node);
    }

    /// F5: after the healing, no two groups with different ids stay apart.
    pub(super) fn check_one_cluster(
        &self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        if self.members_agreed.is_some() || self.agreement_due_for(now).is_none() {
            return Ok(());
        }
        let judged = (0..nodes.len()).filter(|at| self.table.is_judged(*at));
        let ids = judged.filter_map(|at| Some((at, nodes[at].cluster?.id())));
        let mut ids = ids.filter(|(_, id)| id.is_drawn());
        let Some((first, id)) = ids.next() else { return Ok(()) };
        ids.find(|(_, other)| *other != id).map_or(Ok(()), |(node, other)| {
            let what = format!("cluster={other} peer={first} its-cluster={id}");
            Err(violation("F5", "one-cluster", node, what))
        })
    }

    /// F6: a node that lists a new member is in the same cluster as that one.
    pub(super) fn check_same_cluster(
        &self,
        node: usize,
        cluster: &Cluster,
        member: NodeId,
    ) -> Result<(), Violation> {
        let me = cluster.membership().me().node;
        if self.of_other_cluster.contains(&me) == self.of_other_cluster.contains(&member) {
            return Ok(());
        }
        Err(violation("F6", "never-mix", node, format!("peer={} id={member}", self.name(member))))
    }
}
