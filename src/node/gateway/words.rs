//! The words that a leg adds to its commands. Stock nsqds and older releases ignore them.

use grapevine_broker::WorkerState;
use grapevine_leases::JobLease;
use grapevine_protocol::{MessageId, Moment};

use crate::client::Protection;

/// After `SUB topic channel`: the leg asks the node for its own messages alone.
pub(crate) const NODE_SCOPE: &[u8] = b"scope=node";

/// After `SUB topic channel`: the leg is that of a lookup consumer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LookupLeg {
    /// That of the consumer's own connection.
    pub(crate) protection: Protection,
    /// Whether the consumer has had no leg to this node since it was listed.
    pub(crate) is_first: bool,
}

impl LookupLeg {
    pub(crate) fn word(self) -> String {
        let Protection { has_tls, has_secret } = self.protection;
        let flags = [(has_tls, "tls"), (has_secret, "secret"), (self.is_first, "first")];
        let names = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name);
        format!("lookup={}", Vec::from_iter(names).join(","))
    }

    /// Reads the [`word`](Self::word).
    pub(crate) fn read(words: &[u8]) -> Option<Self> {
        let flags = str::from_utf8(words).ok()?.strip_prefix("lookup=")?;
        let has = |name| flags.split(',').any(|flag| flag == name);
        let protection = Protection { has_tls: has("tls"), has_secret: has("secret") };
        Some(Self { protection, is_first: has("first") })
    }
}

/// After `REQ id 0`: no client has seen the message, so its delivery was no attempt.
pub(crate) const UNSEEN: &[u8] = b"unseen";

/// After `NOP`: the client counts at another node, in `/stats` and the metrics.
pub(crate) const NOT_COUNTED: &[u8] = b"counted=false";

/// After `NOP`: the client counts at this node again.
pub(crate) const COUNTED: &[u8] = b"counted=true";

/// A response to a leg that reports its worker: that must have one message at a time, from all
/// nodes together.
pub(crate) const ISOLATE: &[u8] = b"_isolate_";

/// The response that ends [`ISOLATE`].
pub(crate) const END_ISOLATION: &[u8] = b"_end_isolation_";

/// After `NOP`: the state of the worker behind the leg.
pub(crate) fn of_worker(state: WorkerState) -> String {
    match state {
        WorkerState::Ready { seniority } => format!("worker=ready:{seniority}"),
        WorkerState::NotReady => "worker=not_ready".to_owned(),
        WorkerState::LostWithOne => "worker=lost_with_one".to_owned(),
        WorkerState::Lost => "worker=lost".to_owned(),
        WorkerState::Dismissed => "worker=dismissed".to_owned(),
    }
}

/// Reads the word of [`of_worker`].
pub(crate) fn worker_in(words: &[u8]) -> Option<WorkerState> {
    Some(match str::from_utf8(words).ok()?.strip_prefix("worker=")? {
        "not_ready" => WorkerState::NotReady,
        "lost_with_one" => WorkerState::LostWithOne,
        "lost" => WorkerState::Lost,
        "dismissed" => WorkerState::Dismissed,
        other => WorkerState::Ready { seniority: other.strip_prefix("ready:")?.parse().ok()? },
    })
}

/// The state of a lease. As a response, it offers the lease to a leg that reports its worker. After
/// `NOP`, a standalone gateway passes its worker's answer on with it.
pub(crate) fn of_lease(lease: &JobLease, now: Moment) -> String {
    format!("lease={}", lease.encode(now).map(|number| number.to_string()).join(","))
}

/// Reads the word of [`of_lease`].
pub(crate) fn lease_in(words: &[u8], now: Moment) -> Option<JobLease> {
    let numbers = str::from_utf8(words).ok()?.strip_prefix("lease=")?.split(',');
    let numbers: Vec<u64> = numbers.map(|it| it.parse().ok()).collect::<Option<_>>()?;
    JobLease::decode(numbers.try_into().ok()?, now)
}

/// The response before a lease: the timestamp of its message.
pub(crate) fn of_timestamp(timestamp: i64) -> String {
    format!("timestamp={timestamp}")
}

/// Reads the word of [`of_timestamp`].
pub(crate) fn timestamp_in(words: &[u8]) -> Option<i64> {
    str::from_utf8(words).ok()?.strip_prefix("timestamp=")?.parse().ok()
}

/// After `NOP`: the gateway has taken the lease of this message over.
pub(crate) fn of_taken_lease(id: MessageId) -> String {
    format!("leased={id}")
}

/// Reads the word of [`of_taken_lease`].
pub(crate) fn taken_lease_in(words: &[u8]) -> Option<MessageId> {
    let id = str::from_utf8(words).ok()?.strip_prefix("leased=")?;
    u64::from_str_radix(id, 16).ok().map(MessageId::from_u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_about_leases_are_read_as_they_were_written_and_no_others_are() {
        let word = "lease=1,2,3,4,5,6,2,8,0,0,0";
        assert_eq!(of_lease(&lease_in(word.as_bytes(), Moment(7)).unwrap(), Moment(7)), word);
        for word in
            ["lease=", "lease=1,2", "lease=1,2,3,4,5,6,2,8,0,0,0,0", "lease=-1,2,3,4,5,6,2,8,0,0,0"]
        {
            assert_eq!(lease_in(word.as_bytes(), Moment(7)), None, "{word}");
        }
        assert_eq!(timestamp_in(of_timestamp(i64::MIN).as_bytes()), Some(i64::MIN));
        let id = MessageId::from_u64(0xabc);
        assert_eq!(taken_lease_in(of_taken_lease(id).as_bytes()), Some(id));
    }

    #[test]
    fn the_word_of_a_lookup_leg_is_read_as_it_was_written() {
        for bits in 0..8 {
            let protection = Protection { has_tls: bits & 1 > 0, has_secret: bits & 2 > 0 };
            let leg = LookupLeg { protection, is_first: bits & 4 > 0 };
            assert_eq!(LookupLeg::read(leg.word().as_bytes()), Some(leg));
        }
        assert_eq!(LookupLeg::read(NODE_SCOPE), None);
    }

    #[test]
    fn the_state_of_a_worker_is_read_as_it_was_written() {
        use WorkerState::{Dismissed, Lost, LostWithOne, NotReady, Ready};
        for state in [Ready { seniority: u64::MAX }, NotReady, LostWithOne, Lost, Dismissed] {
            assert_eq!(worker_in(of_worker(state).as_bytes()), Some(state));
        }
        assert_eq!(worker_in(b"worker=of_a_later_release"), None);
    }
}
