//! What a failed publish means for its sender. This is the one place that reads a node's words for
//! it.

use crate::{ClientError, Code};

/// Why a node has not answered a publish with `OK`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PublishFailure {
    /// Nothing was stored, for a reason of this node alone. Another node may take the publish.
    Unavailable,
    /// Nothing was stored, and that is the answer. Another node would say the same, or would evade
    /// a limit and the order.
    Refused,
    /// The publish may have been stored. Sending it again could duplicate it.
    Unclear,
}

impl PublishFailure {
    /// The end of a reason over TCP, if the publish may have been stored.
    pub const MAY_BE_STORED: &str = "; the message may or may not be stored";

    /// The end of a reason over TCP, if a disk has failed before the publish was stored.
    pub const NOT_STORED: &str = "; nothing was stored";

    /// The end of a reason over TCP, if the topic has a home that has not taken the publish.
    pub const NO_OTHER_NODE: &str = "; nothing was stored, and no other node can store it";

    /// Classifies the error frame with which a node has answered a publish.
    pub fn of_frame(error: &ClientError) -> Self {
        if !matches!(error.code, Code::PubFailed | Code::MpubFailed | Code::DpubFailed) {
            return Self::Refused;
        }
        let detail = String::from_utf8_lossy(&error.detail);
        match detail.split_once(" failed ").map_or("", |(_, reason)| reason) {
            reason if reason.ends_with(Self::MAY_BE_STORED) => Self::Unclear,
            reason if reason.ends_with(Self::NOT_STORED) => Self::Unavailable,
            reason if reason.ends_with(Self::NO_OTHER_NODE) => Self::Refused,
            "exiting" | "-max-disk-bytes is full" => Self::Unavailable,
            reason if reason.starts_with("draining") => Self::Unavailable,
            reason if reason.ends_with(" is full") => Self::Refused,
            _ => Self::Unclear,
        }
    }

    /// Whether the frame says that a queue is full. With `precise_errors`, the connection goes on.
    pub fn is_full_queue(error: &ClientError) -> bool {
        Self::of_frame(error) == Self::Refused && error.detail.ends_with(b" is full")
    }

    /// Classifies an HTTP error by its status and its `message`. `has_retry_after`: it has that
    /// header, which a node sends while it starts, and at the limit of its disk.
    pub fn of_http(status: u16, message: &str, has_retry_after: bool) -> Self {
        match (status, message) {
            (400..500, _) => Self::Refused,
            (503, "DRAINING" | "EXITING") => Self::Unavailable,
            (503, "NOT_ENOUGH_REPLICAS" | "MAY_BE_STORED" | "NODE_UNREACHABLE") => Self::Unclear,
            (503, "HOME_UNAVAILABLE") => Self::Refused,
            (503, _) if has_retry_after => Self::Unavailable,
            (503, "QUEUE_FULL") => Self::Refused,
            _ => Self::Unclear,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PublishFailure::{Refused, Unavailable, Unclear};
    use super::*;

    #[test]
    fn a_frame_that_does_not_say_what_was_stored_is_unclear() {
        for (text, failure) in [
            ("E_MPUB_FAILED MPUB failed exiting", Unavailable),
            ("E_PUB_FAILED PUB failed No space left on device; nothing was stored", Unavailable),
            ("E_PUB_FAILED PUB failed channel draining is full", Refused),
            ("E_BAD_MESSAGE PUB message too big 9 > 8", Refused),
            ("E_PUB_FAILED PUB failed Input/output error (os error 5)", Unclear),
            ("E_MPUB_FAILED MPUB failed write t.dat: no space left on device", Unclear),
            ("E_PUB_FAILED PUB failed not enough replicas", Unclear),
            ("E_PUB_FAILED", Unclear),
        ] {
            assert_eq!(PublishFailure::of_frame(&ClientError::parse(text).unwrap()), failure);
        }
    }

    #[test]
    fn over_http_a_full_queue_is_the_answer_and_a_full_disk_is_not() {
        assert_eq!(PublishFailure::of_http(503, "QUEUE_FULL", false), Refused);
        assert_eq!(PublishFailure::of_http(503, "QUEUE_FULL", true), Unavailable);
        assert_eq!(PublishFailure::of_http(503, "starting", true), Unavailable);
        assert_eq!(PublishFailure::of_http(503, "MAY_BE_STORED", false), Unclear);
        assert_eq!(PublishFailure::of_http(504, "HTTP status 504", true), Unclear);
    }
}
