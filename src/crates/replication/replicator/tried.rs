//! Earlier deliveries of unfinished messages. The next server continues their attempts and delays.
//!
//! Nodes keep them only in memory, for at most `TRIES_MAX` messages a channel. Without them, a
//! message has too few attempts or comes before its time.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::ChannelName;
use grapevine_storage::{Ranges, TRIES_MAX, Tries, Try};

use super::Replicator;
use super::copy::{Copy, Peer, Role};
use crate::chapter::Chapter;
use crate::frame::{FrameError, Word};

/// A [`Try`] as it is sent: number of the record, attempts, due time.
pub(crate) type SentTry = (u64, u16, i64);

/// Most tries in one frame. Older builds refuse more.
const FRAME_TRIES_MAX: usize = 1_000;

impl Copy {
    /// Adds tries of unfinished messages. Returns the new ones.
    fn join_tries(&mut self, channel: &ChannelName, mut tries: Tries) -> Tries {
        let Some(done) = self.state.channels.get(channel) else { return Tries::new() };
        let known = self.tries.entry(channel.clone()).or_default();
        tries.retain(|&seq, tried| {
            let before = known.get(&seq);
            let has_room = before.is_some() || known.len() < TRIES_MAX;
            let is_new = has_room && !done.contains(seq) && tried.is_after(before);
            if is_new {
                known.insert(seq, *tried);
            }
            is_new
        });
        tries
    }

    /// Forgets the tries of messages that are finished.
    pub(super) fn forget_tries(&mut self, finished: &BTreeMap<ChannelName, Ranges>) {
        for (channel, done) in finished {
            let Some(known) = self.tries.get_mut(channel) else { continue };
            for (from, until) in done.iter() {
                known.extract_if(from..until, |_, _| true).for_each(drop);
            }
        }
    }
}

impl Replicator {
    /// Takes the tries of this node's consumers, and sends new ones to the holders.
    pub(super) fn tried(&mut self, chapter: &Chapter, channel: &ChannelName, tries: Tries) {
        let copy = self.copies.get_mut(chapter).filter(|copy| copy.role == Role::Serving);
        let Some(copy) = copy else { return };
        let news = BTreeMap::from([(channel.clone(), copy.join_tries(channel, tries))]);
        // Holders that know no tries yet get all of them in the next round.
        let told = copy.peers.iter().filter(|(_, peer)| peer.knows_tries).map(|(&node, _)| node);
        for node in Vec::from_iter(told) {
            self.send_tries(node, chapter, &news);
        }
    }

    /// Sends all tries to holders that have got none on their present stream.
    pub(super) fn tell_tries(&mut self, chapter: &Chapter) {
        let Some(copy) = self.copies.get_mut(chapter).filter(|copy| !copy.tries.is_empty()) else {
            return;
        };
        let holds = |peer: &Peer| peer.has.is_some_and(|end| end.seq > 0);
        let untold = copy.peers.iter_mut().filter(|(_, peer)| holds(peer) && !peer.knows_tries);
        let untold = untold.map(|(&node, peer)| {
            peer.knows_tries = true;
            node
        });
        let untold = Vec::from_iter(untold);
        let tries = if untold.is_empty() { BTreeMap::new() } else { copy.tries.clone() };
        untold.into_iter().for_each(|node| self.send_tries(node, chapter, &tries));
    }

    fn send_tries(&mut self, to: NodeId, chapter: &Chapter, all: &BTreeMap<ChannelName, Tries>) {
        for (channel, tries) in all.iter().filter(|(_, tries)| !tries.is_empty()) {
            let tries = tries.iter().map(|(&seq, tried)| (seq, tried.attempts, tried.due));
            for some in Vec::from_iter(tries).chunks(FRAME_TRIES_MAX) {
                self.send(to, chapter, Word::Tried { channel, tries: some.to_vec() });
            }
        }
    }

    /// Handles a frame with the tries of another node.
    pub(super) fn hear_tries(
        &mut self,
        chapter: &Chapter,
        channel: &str,
        tries: Vec<SentTry>,
    ) -> Result<(), FrameError> {
        let channel = ChannelName::new(channel).map_err(|_| FrameError::Name)?;
        if tries.len() > FRAME_TRIES_MAX {
            return Err(FrameError::TooLong);
        }
        if let Some(copy) = self.copies.get_mut(chapter).filter(|copy| copy.role != Role::Serving) {
            let tries = tries.into_iter().map(|(seq, attempts, due)| (seq, Try { attempts, due }));
            copy.join_tries(&channel, tries.collect());
        }
        Ok(())
    }
}
