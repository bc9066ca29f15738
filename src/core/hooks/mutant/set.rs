//! The sets of planted bugs, and what finds each.

/// Groups of planted bugs that are searched together.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Set {
    /// For every change: all found within 30 s.
    First,
    /// Searched every night.
    Second,
    /// One for each rule that no bug of the other sets breaks, so that every rule is tested.
    Rules,
    /// Bugs that show where one node is badly connected, found by the scenario `bad-network`.
    Network,
    /// Bugs of brokers, found by scenarios with brokers.
    Brokers,
    /// Bugs that lose names. They need topics that few nodes have, so a test of the simulator has
    /// a scenario for them.
    Names,
    /// Bugs of policies, found by scenarios with a `policy`.
    Policies,
    /// Bugs of `in_order` and `once`, found by the scenario `order`.
    Order,
    /// Bugs of replication, found by scenarios with `replicas` and by the tests of
    /// `grapevine-replication`.
    Copies,
    /// Bugs that show on bad disks, found by the scenario `bad-disks`.
    Damage,
    /// Bugs of failovers and handovers, found by the scenario `handovers`.
    Handovers,
    /// Bugs that make the manual's procedures unsafe, found by the scenario `procedures`.
    Procedures,
    /// Bugs of requests to the whole cluster, found by the scenario `settings`.
    Settings,
    /// Bugs of homes, found by the scenario `homes`. H09 and H11 are too rare there, and are found
    /// by the tests of `grapevine-replication`.
    Homes,
    /// Bugs around nodes that cannot work, found by the scenario `sick`.
    Sick,
    /// Bugs that make publishers wait for syncs, found by the scenario `ordinary-day`.
    Disks,
    /// Bugs of the shared log, found by the scenario `broker` with `durability = "fsync"`.
    SharedLog,
    /// Bugs that hurt consumers behind a gateway, found by the scenario `gateways`.
    Gateways,
    /// Bugs that show with many nodes or workers, found by the scenario `growth`.
    Growth,
    /// Bugs of backoff, rejections, crashing jobs and rate limits, found by the scenario `jobs`.
    Jobs,
    /// Bugs of spans that outlast a process, found by the scenario `year`.
    Year,
    /// Bugs of replays, found by the scenario `replays`.
    Replays,
    /// Bugs in which two features meet, found by the scenario `everything`.
    Everything,
    /// Bugs that show where machines come and go, found by the scenario `fleet`.
    Fleet,
    /// Bugs of a topic's logs, found by the tests of `grapevine-broker`.
    Parts,
    /// Every run must find this bug, or the search itself is broken.
    Canary,
}
