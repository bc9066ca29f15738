//! The sets of planted bugs.

/// Groups of planted bugs that are searched together.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Set {
    /// For every change: all found within 30 s.
    First,
    /// Searched every night.
    Second,
    /// One for each rule that no bug of the other sets breaks, so that every rule is tested.
    Rules,
    /// Bugs that show where one node is badly connected.
    Network,
    /// Bugs of brokers.
    Brokers,
    /// Bugs that lose names. They need topics that few nodes have, so a test of the simulator has
    /// a scenario for them.
    Names,
    /// Bugs of policies.
    Policies,
    /// Bugs of `in_order` and `once`.
    Order,
    /// Bugs of replication.
    Copies,
    /// Bugs that show on bad disks.
    Damage,
    /// Bugs of failovers and handovers.
    Handovers,
    /// Bugs that make the manual's procedures unsafe.
    Procedures,
    /// Bugs of requests to the whole cluster.
    Settings,
    /// Bugs of homes.
    Homes,
    /// Bugs around nodes that cannot work.
    Sick,
    /// Bugs that make publishers wait for syncs.
    Disks,
    /// Bugs of the shared log.
    SharedLog,
    /// Bugs that hurt consumers behind a gateway.
    Gateways,
    /// Bugs that show with many nodes or workers.
    Growth,
    /// Bugs of backoff, rejections, crashing jobs and rate limits.
    Jobs,
    /// Bugs of spans that outlast a process.
    Year,
    /// Bugs of replays.
    Replays,
    /// Bugs in which two features meet.
    Everything,
    /// Bugs that show where machines come and go.
    Fleet,
    /// Bugs of a topic's logs, found by the tests of `grapevine-broker`.
    Parts,
    /// Every run must find this bug, or the search itself is broken.
    Canary,
}
