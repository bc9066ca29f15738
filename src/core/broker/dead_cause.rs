//! Why a message becomes a dead letter.

/// The maximum length of the text that a worker or an operator gives with a dead letter.
pub const DETAIL_BYTES_MAX: usize = 1_024;

/// Who or what has made a message a dead letter.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum DeadReason {
    /// It has used up its attempts.
    #[default]
    MaxAttempts,
    /// An operator has taken it out of its channel.
    GivenUp,
    /// A worker has rejected it.
    Rejected,
    /// It has outlived its `message_ttl` after a failure, or after its return.
    Expired,
}

impl DeadReason {
    /// Its name in stored dead letters, and for users.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::MaxAttempts => "max_attempts",
            Self::GivenUp => "given_up",
            Self::Rejected => "rejected",
            Self::Expired => "expired",
        }
    }
}

/// A reason, and the text that came with it.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadCause {
    reason: DeadReason,
    detail: String,
}

impl DeadCause {
    pub(crate) fn new(reason: DeadReason, detail: &str) -> Self {
        Self { reason, detail: detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned() }
    }

    pub(crate) const fn reason(&self) -> DeadReason {
        self.reason
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }
}
