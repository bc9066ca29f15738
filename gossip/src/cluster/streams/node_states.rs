//! Node states sent by stream: as deltas if possible, otherwise as snapshots in parts.

use grapevine_protocol::Moment;

use super::{PASSED_ON_MAX, STAGED_BYTES_MAX};
use crate::NodeId;
use crate::cluster::{Cluster, ConnId};
use crate::message::{Ask, Frame, Head, OwnedDelta};
use crate::node_state::{Delta, NODE_STATE_BYTES_MAX, NodeState, Op, Snapshot};

/// Bytes of writes in one frame, well below [`FRAME_BYTES_MAX`](crate::message::FRAME_BYTES_MAX).
const FRAME_OPS_BYTES_MAX: usize = 48 * 1024;

/// Maximum bytes of node states that one exchange sends. The next digest finds the rest.
const EXCHANGE_BYTES_MAX: usize = 16 * 1024 * 1024;

impl Cluster {
    /// Stores a part of a snapshot, and applies the snapshot after its last part. Returns false if
    /// the stream must end.
    pub(super) fn take_part(
        &mut self,
        now: Moment,
        id: ConnId,
        owner: NodeId,
        part: Snapshot,
        is_last: bool,
    ) -> bool {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        conn.node_states += usize::from(is_last);
        let passes_on = !conn.is_join() && conn.node_states <= PASSED_ON_MAX;
        let Some((peer, _)) = conn.hello else { return false };
        let bytes: usize = part.ops.iter().map(Op::size).sum();
        let empty = || (owner, Snapshot { ops: vec![], ..part.clone() }, 0);
        let (of, staged, size) = conn.staged.get_or_insert_with(empty);
        let is_same = *of == owner
            && (staged.epoch, staged.ver, staged.floor) == (part.epoch, part.ver, part.floor);
        *size += bytes;
        if !is_same || *size > NODE_STATE_BYTES_MAX {
            return false;
        }
        staged.ops.extend(part.ops);
        if is_last && let Some((_, snapshot, _)) = conn.staged.take() {
            self.take_snapshot(now, peer.node, owner, &snapshot, passes_on);
        }
        let (.., staged_bytes) = self.streams.sizes();
        staged_bytes <= STAGED_BYTES_MAX
    }

    /// Returns what a node with the heads `theirs` would ask for: the node states that are newer
    /// here.
    pub(super) fn lacking(&self, mut theirs: Vec<Head>) -> Vec<Ask> {
        // Already sorted, except for the sender's own head.
        theirs.sort_by_key(|head| head.owner);
        let mut at = 0;
        let mine = self.catalogue.heads();
        mine.filter_map(|(owner, epoch, ver)| {
            // These are sorted too, except for this node's own.
            if at > 0 && theirs[at - 1].owner >= owner {
                at = theirs.partition_point(|head| head.owner < owner);
            }
            at += theirs[at..].iter().take_while(|head| head.owner < owner).count();
            let has = theirs.get(at).filter(|head| head.owner == owner);
            let ask = Ask {
                owner,
                epoch: has.map_or(0, |head| head.epoch),
                have: has.map_or(0, |head| head.ver),
            };
            ((ask.epoch, ask.have) < (epoch, ver)).then_some(ask)
        })
        .collect()
    }

    /// Sends the writes that `wanted` asks for: as deltas, or as a snapshot if deletions among them
    /// are forgotten.
    pub(super) fn write_node_states(&mut self, now: Moment, id: ConnId, wanted: Vec<Ask>) {
        let seeds = [self.boot.seed, now.0, id.0];
        let mut sent = 0;
        // Most node states are small, so one frame holds many.
        let mut frame = Vec::new();
        let mut frame_bytes = 0;
        for Ask { owner, epoch, have } in wanted {
            let serves = owner == self.boot.node || self.membership.active().contains_key(&owner);
            let Some(node_state) = self.catalogue.node_state(owner).filter(|_| serves) else {
                continue;
            };
            let have = if node_state.epoch == epoch { have } else { 0 };
            if node_state.ver <= have || node_state.epoch < epoch {
                continue;
            }
            if have < node_state.floor {
                sometimes!("snapshot_below_floor");
            }
            let is_whole =
                buggify!("snapshot_instead_of_delta", seeds[0], seeds[1], seeds[2], owner.0);
            match deltas_since(node_state, have).filter(|_| !is_whole) {
                None => {
                    let snapshot = node_state.snapshot();
                    sent += self.write_snapshot(id, owner, snapshot);
                }
                Some(deltas) => {
                    for delta in deltas {
                        let delta = OwnedDelta { owner, delta };
                        let size = delta.size();
                        if frame_bytes + size > FRAME_OPS_BYTES_MAX && !frame.is_empty() {
                            self.write(id, &Frame::Deltas(std::mem::take(&mut frame)));
                            frame_bytes = 0;
                        }
                        frame.push(delta);
                        frame_bytes += size;
                        sent += size;
                    }
                }
            }
            let ends_early = buggify!("exchange_ends_early", seeds[0], seeds[1], seeds[2]);
            if sent > EXCHANGE_BYTES_MAX || ends_early {
                sometimes!("exchange_cut");
                self.count("exchanges_cut");
                break;
            }
        }
        if !frame.is_empty() {
            self.write(id, &Frame::Deltas(frame));
        }
    }

    /// Sends a snapshot in parts. Returns the bytes of its writes.
    fn write_snapshot(&mut self, id: ConnId, owner: NodeId, snapshot: Snapshot) -> usize {
        let Snapshot { epoch, ver, floor, ops } = snapshot;
        let mut parts: Vec<(Vec<Op>, usize)> = vec![(vec![], 0)];
        for op in ops {
            let size = op.size();
            match parts.last_mut() {
                Some((part, bytes)) if *bytes + size <= FRAME_OPS_BYTES_MAX => {
                    *bytes += size;
                    part.push(op);
                }
                Some(_) | None => parts.push((vec![op], size)),
            }
        }
        self.count("snapshot_sent");
        sometimes!("snapshot_sent");
        let last = parts.len() - 1;
        let mut sent = 0;
        for (at, (ops, bytes)) in parts.into_iter().enumerate() {
            sent += bytes;
            let is_last = at == last;
            self.write(id, &Frame::Snapshot { owner, epoch, ver, floor, ops, is_last });
        }
        sent
    }
}

/// Returns all writes after `have`, in deltas that each fit into a frame. `None`: a snapshot is
/// needed.
fn deltas_since(node_state: &NodeState, have: u64) -> Option<Vec<Delta>> {
    let mut deltas = Vec::new();
    let mut from = have;
    while from < node_state.ver {
        let delta = node_state.delta_since(from, usize::MAX, FRAME_OPS_BYTES_MAX)?;
        from = delta.to;
        deltas.push(delta);
    }
    Some(deltas)
}
