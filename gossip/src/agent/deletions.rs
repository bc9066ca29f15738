//! Channel deletions that this node answered recently.
//!
//! A tool deletes a channel at each lookup address in turn, and gossip may reach a node before the
//! tool. That node still answers that it deleted the channel, as each nsqlookupd does, but only
//! once.

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::node_state::Name;

/// How long a repeated deletion is answered with "not there". Clients repeat one at once.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// Most deletions remembered. With more in ten seconds, a repeat of the oldest may count as the
/// first.
const DELETIONS_MAX: usize = 256;

/// Deletions at this node, oldest first.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    answered: VecDeque<(Moment, Name, Name)>,
}

impl Deletions {
    /// Notes that the channel was deleted here.
    pub(super) fn note(&mut self, topic: &str, channel: &str, now: Moment) {
        if self.answered.len() == DELETIONS_MAX {
            self.answered.pop_front();
        }
        self.answered.push_back((now, topic.into(), channel.into()));
    }

    /// Whether the channel was deleted here within [`REMEMBERED_FOR`].
    pub(super) fn has(&mut self, topic: &str, channel: &str, now: Moment) -> bool {
        while self.answered.front().is_some_and(|(at, ..)| now.since(*at) > REMEMBERED_FOR) {
            self.answered.pop_front();
        }
        self.answered.iter().any(|(_, t, c)| (&**t, &**c) == (topic, channel))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_is_remembered_for_ten_seconds_and_no_more_than_so_many() {
        let at = |seconds: u64| Moment(seconds * 1_000_000_000);
        let mut deletions = Deletions::default();
        deletions.note("t", "c", at(1));
        assert!(deletions.has("t", "c", at(11)));
        assert!(!deletions.has("t", "other", at(11)));
        assert!(!deletions.has("t", "c", at(12)));
        for number in 0..=DELETIONS_MAX {
            deletions.note("t", &number.to_string(), at(20));
        }
        assert!(!deletions.has("t", "0", at(20)), "the oldest made room");
        assert!(deletions.has("t", "1", at(20)));
    }
}
