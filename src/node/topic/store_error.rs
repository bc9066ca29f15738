//! Why a publish gets no `OK`, and what that means for its sender.

use std::io;

use grapevine_broker::PublishError;
use grapevine_protocol::{PublishFailure, TopicName};

/// Why a batch was not stored, or not as durably as an `OK` promises.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The node is draining.
    #[error("draining: this node accepts no new messages")]
    Draining,
    /// The node has reached `-max-disk-bytes`.
    #[error("-max-disk-bytes is full")]
    DiskLimit,
    /// The topic is closing or full, too few nodes are in reach, or the disk fails.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The disk has failed after the append. The messages may still be delivered.
    #[error(transparent)]
    NotSynced(io::Error),
    /// Too few nodes have stored a replica in time. The messages may still be delivered.
    #[error("not enough replicas")]
    TooFewReplicas,
    /// No node has taken the batch as the topic's home in time.
    #[error("the topic's home is not available")]
    NoHome,
    /// The batch was sent to the home, and no answer has come. The messages may still be delivered.
    #[error("the topic's home has not answered")]
    NoAnswer,
    /// The home is another node, and has reached `-max-disk-bytes`.
    #[error("-max-disk-bytes is full at the topic's home")]
    HomeDiskLimit,
    /// The home is another node, and cannot write for this reason.
    #[error("{0} at the topic's home")]
    HomeFailed(String),
    /// The batch is larger than any that nodes send each other.
    #[error("the publish is too large to be sent to the topic's home")]
    TooLargeToForward,
}

impl StoreError {
    /// The error for the rest of a batch whose first messages have filled a queue.
    pub(crate) fn full_queue(topic: &TopicName) -> Self {
        PublishError::Full(format!("a queue of topic {topic}")).into()
    }

    /// Whether the publish was stored, and whether another node may take it.
    pub(crate) const fn failure(&self) -> PublishFailure {
        match self {
            Self::Draining
            | Self::DiskLimit
            | Self::Publish(PublishError::Exiting | PublishError::Disk(_)) => {
                PublishFailure::Unavailable
            }
            Self::Publish(PublishError::Full(_) | PublishError::TooFew | PublishError::NotHome)
            | Self::NoHome
            | Self::HomeDiskLimit
            | Self::HomeFailed(_)
            | Self::TooLargeToForward => PublishFailure::Refused,
            Self::NotSynced(_) | Self::TooFewReplicas | Self::NoAnswer => PublishFailure::Unclear,
        }
    }

    /// The reason in an error frame. The words of the system do not say what was stored, so that
    /// is added.
    pub(crate) fn reason(&self) -> String {
        let outcome = match self {
            Self::Publish(PublishError::Disk(_)) => PublishFailure::NOT_STORED,
            Self::NotSynced(_) | Self::NoAnswer => PublishFailure::MAY_BE_STORED,
            Self::NoHome | Self::HomeDiskLimit | Self::HomeFailed(_) | Self::TooLargeToForward => {
                PublishFailure::NO_OTHER_NODE
            }
            _ => "",
        };
        format!("{self}{outcome}")
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::{ClientError, Verb};

    use super::*;
    use crate::disk_space::full;

    #[test]
    fn a_gateway_reads_each_error_frame_as_its_node_means_it() {
        for error in [
            StoreError::Draining,
            StoreError::DiskLimit,
            StoreError::TooFewReplicas,
            StoreError::NoHome,
            StoreError::NoAnswer,
            StoreError::HomeDiskLimit,
            StoreError::HomeFailed(full().to_string()),
            StoreError::TooLargeToForward,
            StoreError::NotSynced(full()),
            PublishError::Exiting.into(),
            PublishError::Full("channel c".to_owned()).into(),
            PublishError::Disk(io::Error::other("a write has failed")).into(),
        ] {
            let frame = ClientError::publish_failed(Verb::Mpub, error.reason());
            assert_eq!(PublishFailure::of_frame(&frame), error.failure(), "{error:?}");
        }
    }
}
