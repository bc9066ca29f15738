//! Where a data path has been a member, and whether it may be a copy of another one.

use std::fmt;
use std::net::SocketAddr;

/// The content of the file `gossip.address`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Origin {
    /// `copied_in` is the epoch of its last start after a restore or a move, or else 0.
    /// Of two processes with one id, the one with the lower number is the original.
    Member { address: SocketAddr, copied_in: u64 },
    /// It has met its original. A damaged file counts as this too.
    GaveUp,
}

impl Origin {
    /// `None` for a data path that has no such file.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return None;
        }
        let (address, epoch) = text.trim().split_once(' ').unwrap_or_default();
        Some(match (address.parse(), epoch.parse()) {
            (Ok(address), Ok(copied_in)) => Self::Member { address, copied_in },
            _ => Self::GaveUp,
        })
    }

    pub(super) const fn address(self) -> Option<SocketAddr> {
        match self {
            Self::Member { address, .. } => Some(address),
            Self::GaveUp => None,
        }
    }

    /// The `copied_in` of a process that starts in `epoch` at the address `now_at`.
    pub(super) fn copied_in(self, now_at: SocketAddr, epoch: u64) -> u64 {
        match self {
            Self::Member { address, copied_in } if address == now_at => copied_in,
            // A move looks just like a clone of the disk.
            Self::Member { .. } | Self::GaveUp => epoch,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member { address, copied_in } => writeln!(f, "{address} {copied_in}"),
            Self::GaveUp => writeln!(f, "gave up"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_at_its_old_address_keeps_its_rank() {
        let [here, there] = ["10.0.0.1:4162", "[::1]:4162"].map(|it| it.parse().unwrap());
        let member = Origin::Member { address: here, copied_in: 5 };
        for (origin, now_at, want) in
            [(member, here, 5), (member, there, 9), (Origin::GaveUp, here, 9)]
        {
            assert_eq!(Origin::parse(&origin.to_string()).unwrap().copied_in(now_at, 9), want);
        }
    }
}
