//! Passes on what a home has stored while nodes were missing. Any of that may be the retry of a
//! message that such a node brings late, and which must then give way.
//!
//! These records go to the nodes that get the [dedup ids](super::ids): the home's replicas, and the
//! next home. A replica cannot tell them from its log, which does not say which channels were there
//! when a record was stored.

use grapevine_gossip::NodeId;
use grapevine_gossip::codec::{Decode, Encode};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{ChapterName, Retries, Retry};

use super::about;
use crate::Replicator;
use crate::chapter::Chapter;
use crate::frame::{FrameError, Payload};

/// Most records and most channels in one frame; both together fit. Further channels get late
/// messages besides their retries.
const RECORDS_MAX: usize = 500;
const CHANNELS_MAX: usize = 500;

/// A [`Retry`] in a frame.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) struct StoredRecord {
    id: u128,
    message_id: u64,
    wall: i64,
    key: Option<u32>,
    last_other: Option<u64>,
    /// Whether it has the replicas that an `OK` promises. Any other record is ignored.
    is_safe: bool,
}

/// Reads the fields of a [`Payload::Retries`].
pub(crate) fn decode_retries(
    channels: &[&str],
    records: &[StoredRecord],
) -> Result<Retries, FrameError> {
    if records.len() > RECORDS_MAX || channels.len() > CHANNELS_MAX {
        return Err(FrameError::TooLong);
    }

    let channels = channels.iter().map(|name| ChannelName::new(*name));
    let channels = channels.collect::<Result<_, _>>().map_err(|_| FrameError::Name)?;
    let records = Vec::from_iter(records.iter().filter(|it| it.is_safe).map(|record| {
        let StoredRecord { id, message_id, wall, key, last_other, .. } = *record;
        Retry { id, message_id, wall, seq: 0, key, last_other }
    }));
    Ok(Retries { chapter: None, channels, records })
}

impl Replicator {
    /// Since when the latest of the expected nodes is away that this home has never asked. An
    /// earlier process may have gone on without such a node, which may then bring late messages.
    pub(super) fn unheard_since(&self, now: Moment, topic: &TopicName) -> Option<Moment> {
        let leader = self.homes.leader(topic)?;
        let known = self.nodes.iter().map(|(node, _)| node);
        let unheard = known.filter(|node| *node != self.me && !leader.wait().knows(*node));
        let awaited = unheard.filter(|&node| {
            self.expects(node) && !self.is_forgotten(now, node) && !self.has_left(node)
        });
        awaited.filter_map(|node| self.liveness.away_since(node)).max()
    }

    /// Whether a record has had the replicas that an `OK` promises, even if one of their nodes is
    /// away now. The late message that gives way to it may have got an `OK`.
    pub fn is_retry_safe(
        &self,
        topic: &TopicName,
        stored: Option<(ChapterName, u64)>,
        min: usize,
    ) -> bool {
        let Some((name, seq)) = stored else { return true };
        let chapter = Chapter::of(topic, name);
        min <= 2 && self.replicas.get(&chapter).is_some_and(|it| it.was_at_lost_node(seq))
            || self.is_durable(&chapter, seq..seq + 1, min)
    }

    /// Sends retries to the replicas of this home, up to the first one that is not safe yet.
    pub fn replicate_retries(&mut self, topic: &TopicName, lists: &[Retries], min: usize) {
        // The next home must not rely on a record that is lost with this one.
        let min = min.max(2);
        for list in lists {
            let is_safe = |retry: &&Retry| self.is_listed_safe(topic, list, retry, min);
            let safe = &list.records[..list.records.iter().take_while(is_safe).count()];
            let Some(leader) = self.homes.leader_mut(topic) else { return };
            let replicas = leader.id_replicas();
            if let Some(last) = safe.last() {
                *replicas.retries_end() = last.message_id.saturating_add(1);
            }
            for node in replicas.nodes().clone() {
                self.send_retries(node, topic, &list.channels, safe);
            }
            if safe.len() < list.records.len() {
                return;
            }
        }
    }

    /// Sends the safe retries to the home, with the ids.
    pub(super) fn hand_over_retries(
        &mut self,
        home: NodeId,
        topic: &TopicName,
        lists: &[Retries],
        min: usize,
    ) {
        for list in lists {
            let safe = list.records.iter().filter(|it| self.is_listed_safe(topic, list, it, min));
            self.send_retries(home, topic, &list.channels, &Vec::from_iter(safe.copied()));
        }
    }

    fn is_listed_safe(&self, topic: &TopicName, list: &Retries, retry: &Retry, min: usize) -> bool {
        self.is_retry_safe(topic, list.chapter.map(|name| (name, retry.seq)), min)
    }

    fn send_retries(
        &mut self,
        to: NodeId,
        topic: &TopicName,
        channels: &[ChannelName],
        records: &[Retry],
    ) {
        if !self.is_connected(to) {
            return;
        }
        let channels = Vec::from_iter(channels.iter().take(CHANNELS_MAX).map(|name| &**name));
        for some in records.chunks(RECORDS_MAX) {
            let records = Vec::from_iter(some.iter().map(|retry| {
                let Retry { id, message_id, wall, key, last_other, .. } = *retry;
                StoredRecord { id, message_id, wall, key, last_other, is_safe: true }
            }));
            self.send(to, &about(topic), Payload::Retries { channels: channels.clone(), records });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Frame, PIECE_BYTES_MAX};

    #[test]
    fn the_largest_list_fits_a_frame() {
        let record = StoredRecord {
            id: u128::MAX,
            message_id: u64::MAX,
            wall: i64::MIN,
            key: Some(u32::MAX),
            last_other: Some(u64::MAX),
            is_safe: true,
        };
        let name = "c".repeat(64);
        let payload = Payload::Retries {
            channels: vec![&name; CHANNELS_MAX],
            records: vec![record; RECORDS_MAX],
        };
        assert!(Frame::about_node(0, payload).encode().len() <= PIECE_BYTES_MAX);
    }
}
