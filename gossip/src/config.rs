//! Periods and timeouts of the core.

use std::time::Duration;

/// Periods and timeouts of gossip. The defaults suit a LAN of up to some thousand nodes.
#[derive(Clone, Debug)]
pub struct Timings {
    /// Time between two probes, each of one member; less than half of foca's LAN value. Among ten
    /// nodes, a killed one is probed within 4 periods in 99 of 100 cases.
    pub probe_period: Duration,
    /// Time to answer a probe, before other nodes are asked to probe the member.
    pub probe_rtt: Duration,
    /// Time for a suspected member to refute the suspicion. The wait for a first probe (2 s in 99
    /// of 100 cases), the probe itself and the broadcast come on top. A death is known after 6.5 s,
    /// in large clusters after 7 s.
    pub suspicion: Duration,
    /// Time between two rounds that send broadcasts and changes of members to a few members.
    pub broadcast_period: Duration,
    /// A local change waits this long, so that further changes are sent with it.
    pub broadcast_delay: Duration,
    /// Time between two comparisons of digests in a small cluster. Digests grow with the cluster,
    /// so the time does too: it is twice as long among a thousand nodes. A probe takes the digest
    /// along if it is due within half a period.
    pub digest_period: Duration,
    /// Time between two attempts to reach a member that is down, and between comparisons of views.
    pub reconnect_period: Duration,
    /// Time between two attempts to reach a seed that is not a member.
    pub seed_period: Duration,
    /// First pause between attempts to join. Each further one is twice as long.
    pub join_pause_min: Duration,
    /// Longest pause between attempts to join.
    pub join_pause_max: Duration,
    /// An unanswered pull is sent to another member after this time.
    pub pull_retry: Duration,
    /// Pause between the three rounds in which a node announces that it leaves.
    pub leave_round: Duration,
    /// Longest life of a stream.
    pub stream_deadline: Duration,
    /// How long an owner remembers its deletions. A node that was away for longer gets a snapshot,
    /// so correctness does not depend on it.
    pub deletion_retention: Duration,
    /// How long the node state of an owner that is down is kept. A short absence costs only a
    /// delta.
    pub detached_retention: Duration,
    /// Least time from a node's start until it draws an id for its cluster. A first node that lost
    /// its disk must not start a second cluster. The others call it once in each `seed_period`.
    pub id_draw_after: Duration,
}

/// The default of `-forget-after`.
pub const FORGET_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// How often a node checks whether its machine still has the address that it advertises.
pub const ADDRESS_CHECK_PERIOD: Duration = Duration::from_secs(2);

/// A set of timings for a kind of network: `-gossip-profile`. It changes only how a node judges
/// others and how often it sends, so nodes with different profiles work together.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Profile {
    /// One site, or several with round trips of up to 200 ms.
    #[default]
    Lan,
    /// Sites with round trips of up to 700 ms, and lines that fail for some seconds.
    Wan,
}

impl Profile {
    /// The timings of this profile.
    pub fn timings(self) -> Timings {
        match self {
            Self::Lan => Timings::default(),
            Self::Wan => Timings {
                probe_period: Duration::from_millis(1500),
                probe_rtt: Duration::from_millis(700),
                suspicion: Duration::from_secs(12),
                broadcast_period: Duration::from_millis(200),
                digest_period: Duration::from_millis(1500),
                pull_retry: Duration::from_millis(700),
                leave_round: Duration::from_millis(200),
                ..Timings::default()
            },
        }
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            probe_period: Duration::from_millis(420),
            probe_rtt: Duration::from_millis(200),
            suspicion: Duration::from_millis(3500),
            broadcast_period: Duration::from_millis(100),
            broadcast_delay: Duration::from_millis(10),
            digest_period: Duration::from_millis(500),
            reconnect_period: Duration::from_secs(2),
            seed_period: Duration::from_secs(15),
            join_pause_min: Duration::from_millis(100),
            join_pause_max: Duration::from_secs(15),
            pull_retry: Duration::from_millis(200),
            leave_round: Duration::from_millis(100),
            stream_deadline: Duration::from_secs(10),
            deletion_retention: Duration::from_secs(600),
            detached_retention: Duration::from_secs(600),
            id_draw_after: Duration::from_secs(60),
        }
    }
}
