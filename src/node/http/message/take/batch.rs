//! The messages of one take, and the space that is left for more.

use std::io;
use std::time::Duration;

use grapevine_protocol::go_json;
use tokio::time::Instant;

use super::document::{Taken, TakenMessage, bytes_in_base64, bytes_of};
use crate::gateway::http_consumer::HttpConsumer;

/// How long the first message waits for others, unless half of its timeout is shorter.
const FILL_TIME_MAX: Duration = Duration::from_secs(1);

/// Bytes of an answer beside its messages.
const ENVELOPE_BYTES: u64 = r#"{"messages":[]}"#.len() as u64;

/// The number of messages whose sizes are read first. Each further peek reads this many times more,
/// so that large messages are not read in vain, and small ones need few peeks.
const PEEK_STEP: usize = 4;

/// What a take asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) count: usize,
    pub(super) timeout: Duration,
    /// Whether the caller has named the timeout. If not, each node uses its own default.
    pub(super) is_timeout_named: bool,
    pub(super) is_base64: bool,
    /// Most bytes of the answer.
    pub(super) bytes_max: u64,
    /// Whether the answer continues a batch of another node, so that even its first message must
    /// fit.
    pub(super) continues: bool,
}

/// A waiting message, and the bytes that it would add to the answer.
struct Upcoming {
    id: u64,
    bytes: u64,
}

pub(super) struct Batch {
    wanted: Wanted,
    bytes_left: u64,
    /// Whether a message was left waiting because of its size.
    is_full: bool,
    first_taken_at: Option<Instant>,
    taken: Taken,
}

impl Batch {
    pub(super) fn new(wanted: Wanted) -> Self {
        let bytes_left = wanted.bytes_max.saturating_sub(ENVELOPE_BYTES);
        Self { wanted, bytes_left, is_full: false, first_taken_at: None, taken: Taken::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.taken.messages.is_empty()
    }

    pub(super) fn wants_more(&self) -> bool {
        let has_space = !self.is_full && self.fits(bytes_in_base64(1));
        self.taken.messages.len() < self.wanted.count && has_space
    }

    /// What another node may add.
    pub(super) fn rest(&self) -> Wanted {
        Wanted {
            count: self.wanted.count - self.taken.messages.len(),
            bytes_max: self.bytes_left + ENVELOPE_BYTES,
            continues: !self.is_empty(),
            ..self.wanted
        }
    }

    /// When the answer must leave, because the timeouts of its messages are running.
    pub(super) fn due(&self) -> Option<Instant> {
        Some(self.first_taken_at? + FILL_TIME_MAX.min(self.wanted.timeout / 2))
    }

    pub(super) fn add(&mut self, message: TakenMessage) {
        self.bytes_left = self.bytes_left.saturating_sub(go_json(&message).len() as u64 + 1);
        self.first_taken_at.get_or_insert_with(Instant::now);
        self.taken.messages.push(message);
    }

    /// Takes messages of this node while they fit. A message cannot be put back without counting an
    /// attempt, so its size is read first, unless even `body_bytes_max` would fit.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub(super) fn fill(&mut self, consumer: &HttpConsumer, body_bytes_max: u64) -> io::Result<()> {
        let Wanted { timeout, is_base64, .. } = self.wanted;
        let mut upcoming = Vec::new();
        let mut peek_count = 1;
        let mut has_more = true;
        while has_more && self.wants_more() {
            if upcoming.is_empty() && !self.fits(bytes_in_base64(body_bytes_max)) {
                peek_count = self.rest().count.min(peek_count * PEEK_STEP);
                for seen in consumer.peek(peek_count)? {
                    upcoming.push(Upcoming { id: seen.id, bytes: bytes_of(&seen.body, is_base64) });
                }
            }
            if upcoming.first().is_some_and(|next| !self.fits(next.bytes)) {
                self.is_full = true;
                break;
            }
            has_more = consumer.take_one(timeout, |receipt, message| {
                upcoming.retain(|next| next.id != message.id);
                self.add(TakenMessage::new(&receipt, message, is_base64));
            })?;
        }
        Ok(())
    }

    pub(super) fn into_taken(self) -> Taken {
        self.taken
    }

    /// The first message always fits, or it could never be taken.
    fn fits(&self, bytes: u64) -> bool {
        self.is_empty() && !self.wanted.continues || bytes <= self.bytes_left
    }
}
