//! Tells the next home what this one has stored while nodes were missing. Any of that may be the
//! retry of a message that such a node brings late, and which must then give way.
//!
//! The list goes before the messages, so that the next home does not take these for late ones. It
//! goes only in a planned move: after a partition, the messages of the other home are late too.

use grapevine_gossip::NodeId;
use grapevine_gossip::codec::{Decode, Encode};
use grapevine_protocol::{ChannelName, TopicName};

use super::about;
use crate::Replicator;
use crate::events::Output;
use crate::frame::{FrameError, Payload, RETRIES_REVISION};

/// Most records and most channels in one frame; both together fit. Further channels get late
/// messages besides their retries.
const RECORDS_MAX: usize = 500;
const CHANNELS_MAX: usize = 500;

/// A record that a home has stored while nodes were missing.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub struct StoredRecord {
    /// The dedup id.
    pub id: u128,
    /// The id of the message.
    pub message_id: u64,
    /// When it was published, by the wall clock.
    pub wall: i64,
    /// The hash of its key.
    pub key: Option<u32>,
    /// The id of the last late message of that key that has no retry.
    pub last_other: Option<u64>,
    /// Whether it has the replicas that an `OK` promises.
    pub is_safe: bool,
}

impl Replicator {
    /// Sends such records to the next home, if this node has just moved the home as planned.
    /// `channels` have got them.
    pub fn send_retries(
        &mut self,
        topic: &TopicName,
        channels: &[ChannelName],
        records: &[StoredRecord],
    ) {
        let is_planned = self.follower_mut(topic).is_some_and(|it| it.has_chosen_home());
        let home = self.homes.get(topic).and_then(|home| home.claim).map(|claim| claim.primary);
        let Some(to) = home.filter(|it| is_planned && self.has_revision(*it, RETRIES_REVISION))
        else {
            return;
        };
        let channels = Vec::from_iter(channels.iter().take(CHANNELS_MAX).map(|name| &**name));
        for some in records.chunks(RECORDS_MAX) {
            let payload = Payload::Retries { channels: channels.clone(), records: some.to_vec() };
            self.send(to, &about(topic), payload);
        }
    }

    /// Handles a frame with such records.
    pub(in crate::replicator) fn receive_retries(
        &mut self,
        from: NodeId,
        topic: TopicName,
        channels: &[&str],
        records: Vec<StoredRecord>,
    ) -> Result<(), FrameError> {
        if records.len() > RECORDS_MAX || channels.len() > CHANNELS_MAX {
            return Err(FrameError::TooLong);
        }
        let channels = channels.iter().map(|name| ChannelName::new(*name));
        let channels = channels.collect::<Result<_, _>>().map_err(|_| FrameError::Name)?;
        let is_late = self.homes.get(&topic).is_some_and(|home| home.missing.contains_key(&from));
        if self.is_home(&topic) && !is_late {
            self.outputs.push_back(Output::AddRetries { topic, channels, records });
        }
        Ok(())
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
