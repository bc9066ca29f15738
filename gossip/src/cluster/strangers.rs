//! The rate limit for datagrams from nodes that are not members.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

/// Datagrams accepted from one address in each [`PERIOD`] while its sender is not a member. A
/// joining node sends two or three in a second.
const DATAGRAMS_MAX: u32 = 20;

/// Addresses accepted in each [`PERIOD`].
const SOURCES_MAX: usize = 4096;

const PERIOD: Duration = Duration::from_secs(1);

/// Datagrams from non-members in the current period.
#[derive(Debug, Default)]
pub(super) struct Strangers {
    since: Moment,
    admitted: BTreeMap<SocketAddr, u32>,
}

impl Strangers {
    /// Whether to accept one more datagram from `from`.
    pub(super) fn admits(&mut self, from: SocketAddr, now: Moment) -> bool {
        if now.since(self.since) >= PERIOD {
            self.since = now;
            self.admitted.clear();
        }
        if self.admitted.len() >= SOURCES_MAX && !self.admitted.contains_key(&from) {
            return false;
        }
        let admitted = self.admitted.entry(from).or_default();
        *admitted += 1;
        *admitted <= DATAGRAMS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(number: usize) -> SocketAddr {
        let [.., high, low] = number.to_be_bytes();
        SocketAddr::from(([10, 0, high, low], 4162))
    }

    #[test]
    fn one_source_is_heard_twenty_times_a_second_and_others_all_the_same() {
        let mut strangers = Strangers::default();
        let admits = |strangers: &mut Strangers, from, ms: u64| {
            (0..50).filter(|_| strangers.admits(source(from), Moment(ms * 1_000_000))).count()
        };
        assert_eq!(admits(&mut strangers, 1, 0), 20);
        assert_eq!(admits(&mut strangers, 2, 500), 20);
        assert_eq!(admits(&mut strangers, 1, 999), 0);
        assert_eq!(admits(&mut strangers, 1, 1_000), 20);
    }

    #[test]
    fn sources_beyond_the_maximum_are_not_heard_until_the_second_is_over() {
        let mut strangers = Strangers::default();
        let admitted = (0..5_000).filter(|&n| strangers.admits(source(n), Moment(1))).count();
        assert_eq!((admitted, strangers.admitted.len()), (SOURCES_MAX, SOURCES_MAX));
        assert!(strangers.admits(source(0), Moment(2)), "one that was heard before");
        assert!(strangers.admits(source(4_999), Moment(1_000_000_001)));
    }
}
