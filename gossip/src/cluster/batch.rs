//! Packs deltas and heads for one member into datagrams.

use crate::broadcast_queue::DATAGRAMS_PER_ROUND_MAX;
use crate::message::{DELTA_HEADER_BYTES, HEADS_MAX, Head, Message, OwnedDelta};

/// Bytes of writes in one datagram. The rest is room for headers.
const OPS_BYTES_MAX: usize = 1000;

/// Bytes of one head, at most: owner, epoch, version and a flag.
const HEAD_BYTES: usize = 28;

/// Bytes of writes in one datagram.
pub(super) fn ops_bytes_max() -> usize {
    mutant!(OverfillsDatagrams, return 2 * OPS_BYTES_MAX);
    OPS_BYTES_MAX
}

/// Bytes of deltas in one datagram. One delta with the most writes fits.
pub(super) fn deltas_bytes_max() -> usize {
    ops_bytes_max() + DELTA_HEADER_BYTES
}

/// What a broadcast says about one node state.
#[derive(Clone, Debug)]
pub(super) enum Update {
    /// The writes.
    Delta(OwnedDelta),
    /// Only the node state's version. The receiver asks for the writes.
    Head(Head),
}

impl Update {
    /// Upper bound of the encoded size.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Delta(delta) => delta.size(),
            Self::Head(_) => HEAD_BYTES,
        }
    }
}

/// Deltas and heads for one member, split into datagrams.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Deltas of each datagram, and an upper bound of their size.
    datagrams: Vec<(Vec<OwnedDelta>, usize)>,
    heads: Vec<Head>,
}

impl Batch {
    /// Adds a delta or a head. Returns false if the datagrams are full.
    pub(super) fn add(&mut self, part: Update) -> bool {
        let size = part.size();
        let delta = match part {
            Update::Delta(delta) => delta,
            Update::Head(head) => {
                self.heads.push(head);
                return true;
            }
        };
        if size > deltas_bytes_max() {
            return false;
        }
        let count = self.datagrams.len();
        match self.datagrams.last_mut() {
            Some((deltas, bytes)) if *bytes + size <= deltas_bytes_max() => {
                deltas.push(delta);
                *bytes += size;
            }
            _ if count < DATAGRAMS_PER_ROUND_MAX => self.datagrams.push((vec![delta], size)),
            _ => return false,
        }
        true
    }

    /// Returns the messages, one for each datagram.
    pub(super) fn messages(self) -> Vec<Message> {
        let deltas = self.datagrams.into_iter().map(|(deltas, _)| Message::Deltas(deltas));
        let heads = self.heads.chunks(HEADS_MAX).map(|heads| Message::Heads {
            heads: heads.to_vec(),
            bucket_count: 0,
            asks: vec![],
        });
        deltas.chain(heads).collect()
    }
}
