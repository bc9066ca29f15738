//! Limits the number of wrong secrets.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use http::HeaderMap;

/// Number of wrong secrets that a visitor may send without waiting.
const ATTEMPTS_MAX: u32 = 10;

/// The same for all visitors behind one address. Any sender can claim to be a proxy.
const ATTEMPTS_OF_PROXY_MAX: u32 = 100;

/// Time in which that many wrong secrets are forgotten.
const PERIOD: Duration = Duration::from_secs(60);

/// Maximum number of addresses kept. Above it, the address that would expire first is removed.
const ADDRESSES_MAX: usize = 10_000;

/// Where a request comes from.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Source {
    peer: IpAddr,
    /// The last address in `X-Forwarded-For`, or else `peer`. `None`: all visitors of `peer`.
    visitor: Option<IpAddr>,
}

impl Source {
    /// The source of a request from the socket `remote`. All unix sockets share one address.
    pub(super) fn of(remote: &str, headers: &HeaderMap) -> Self {
        let peer = network(remote).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let line = headers.get_all("x-forwarded-for").iter().next_back();
        let visitor = line.and_then(|line| network(line.to_str().ok()?.rsplit(',').next()?.trim()));
        Self { peer, visitor: visitor.or(Some(peer)) }
    }

    /// The counters of this source, each with the time for which one wrong secret counts.
    fn counters(self) -> [(Self, Duration); 2] {
        [
            (self, PERIOD / ATTEMPTS_MAX),
            (Self { visitor: None, ..self }, PERIOD / ATTEMPTS_OF_PROXY_MAX),
        ]
    }
}

/// The time at which each source's wrong secrets are forgotten. Each wrong secret delays it.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    forgotten_at: HashMap<Source, Instant>,
}

impl Attempts {
    /// Time that `from` must wait before the next attempt; zero if it need not wait.
    pub(super) fn wait(&self, from: Source, now: Instant) -> Duration {
        let waits = from.counters().into_iter().filter_map(|(from, cost)| {
            Some(self.forgotten_at.get(&from)?.saturating_duration_since(now + PERIOD - cost))
        });
        waits.max().unwrap_or_default()
    }

    /// Records a wrong secret from `from`.
    pub(super) fn failed(&mut self, from: Source, now: Instant) {
        for (from, cost) in from.counters() {
            if !self.forgotten_at.contains_key(&from) && self.forgotten_at.len() >= ADDRESSES_MAX {
                self.forgotten_at.retain(|_, at| *at > now);
                let first =
                    self.forgotten_at.iter().min_by_key(|(_, at)| **at).map(|(from, _)| *from);
                if let Some(first) = first.filter(|_| self.forgotten_at.len() >= ADDRESSES_MAX) {
                    self.forgotten_at.remove(&first);
                }
            }
            let forgotten_at = self.forgotten_at.entry(from).or_insert(now);
            *forgotten_at = (*forgotten_at).max(now) + cost;
        }
    }
}

/// Reads an address, with or without a port. An IPv6 client has 2^64 addresses, so its /64 network
/// counts as one.
fn network(text: &str) -> Option<IpAddr> {
    let address = text.parse().map(|it: SocketAddr| it.ip()).or_else(|_| text.parse()).ok()?;
    Some(match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(remote: &str, forwarded: &str) -> Source {
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-for", forwarded.parse().unwrap());
        Source::of(remote, &headers)
    }

    #[test]
    fn who_guesses_has_to_wait_and_others_do_not() {
        for (guesses, same, other) in [
            (
                from("[2001:db8::1]:1", ""),
                from("[2001:db8::2]:2", ""),
                from("[2001:db8:1::1]:1", ""),
            ),
            (
                from("10.0.0.1:1", "10.1.0.1"),
                from("10.0.0.1:2", "10.1.0.2, 10.1.0.1"),
                from("10.0.0.1:1", "10.1.0.2"),
            ),
        ] {
            let mut attempts = Attempts::default();
            let now = Instant::now();
            for _ in 0..ATTEMPTS_MAX {
                assert!(attempts.wait(guesses, now).is_zero());
                attempts.failed(guesses, now);
            }
            assert_eq!(attempts.wait(same, now), PERIOD / ATTEMPTS_MAX);
            assert!(attempts.wait(same, now + PERIOD / ATTEMPTS_MAX).is_zero());
            assert!(attempts.wait(other, now).is_zero());
        }
    }

    #[test]
    fn invented_visitors_have_to_wait_together() {
        let mut attempts = Attempts::default();
        let now = Instant::now();
        let visitor = |number| from("10.0.0.1:1", &format!("10.1.0.{number}"));
        for number in 0..ATTEMPTS_OF_PROXY_MAX {
            attempts.failed(visitor(number), now);
        }
        assert!(!attempts.wait(visitor(200), now).is_zero());
    }

    #[test]
    fn only_so_many_addresses_are_remembered() {
        let mut attempts = Attempts::default();
        let now = Instant::now();
        for number in 0..ADDRESSES_MAX as u32 / 2 + 10 {
            attempts.failed(from(&Ipv4Addr::from_bits(number).to_string(), ""), now);
        }
        assert_eq!(attempts.forgotten_at.len(), ADDRESSES_MAX);
    }
}
