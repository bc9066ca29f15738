//! The list of a node's small files.

/// A file that describes the node or its cluster, and that is always written whole.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum SmallFile {
    /// For how long other nodes have been away.
    Absences,
    /// The last steps of the wall clock.
    ClockSteps,
    /// The queues that were created, emptied or deleted in the whole cluster.
    ClusterChanges,
    /// The id of the cluster.
    ClusterId,
    /// The pauses of the whole cluster.
    ClusterPauses,
    /// Written and removed again, to see whether the disk answers.
    DiskCheck,
    /// Whether the node drains.
    Drain,
    /// The records of replicas that were emptied or deleted, and are not finished yet.
    DroppedRecords,
    /// The nodes that have joined, and whether each is still expected.
    ExpectedNodes,
    /// The address at which the node was last a member.
    GossipAddress,
    /// Gossip's epoch, which grows with each start.
    GossipEpoch,
    /// The names of topics and channels that gossip keeps.
    GossipNames,
    /// The addresses of members.
    GossipPeers,
    /// The homes of topics.
    Homes,
    /// The pointers `id` that the policies have had.
    IdPointers,
    /// When the node last ran.
    LastAlive,
    /// Since when the node follows the requests to the cluster.
    MemberSince,
    /// The id of the node.
    NodeId,
    /// The pauses and deletions that failovers follow.
    PausesAndDeletions,
    /// The newest known policies.
    Policies,
    /// The last text of `-policy-file`.
    PolicyFileText,
    /// The cluster's settings that have changed since their own files were written.
    RecentSettings,
    /// Only release 0.6.0 writes this, and a start removes it.
    RemainingNodes,
    /// The replication factors that operators have set.
    ReplicationFactors,
    /// The chapter at which a long pass of the scrub goes on.
    ScrubPosition,
    /// The prefix for the cluster name of a copy that must stay apart from its original.
    SeparateCluster,
    /// The time before which the cluster has dropped the settings that end something.
    SettingsHorizon,
    /// The starts since the last clean stop.
    Starts,
    /// The last clean stops of other nodes.
    StoppedNodes,
}

impl SmallFile {
    /// All of them, in the order above.
    pub const ALL: [Self; 29] = [
        Self::Absences,
        Self::ClockSteps,
        Self::ClusterChanges,
        Self::ClusterId,
        Self::ClusterPauses,
        Self::DiskCheck,
        Self::Drain,
        Self::DroppedRecords,
        Self::ExpectedNodes,
        Self::GossipAddress,
        Self::GossipEpoch,
        Self::GossipNames,
        Self::GossipPeers,
        Self::Homes,
        Self::IdPointers,
        Self::LastAlive,
        Self::MemberSince,
        Self::NodeId,
        Self::PausesAndDeletions,
        Self::Policies,
        Self::PolicyFileText,
        Self::RecentSettings,
        Self::RemainingNodes,
        Self::ReplicationFactors,
        Self::ScrubPosition,
        Self::SeparateCluster,
        Self::SettingsHorizon,
        Self::Starts,
        Self::StoppedNodes,
    ];

    /// Its name in the data path.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Absences => "absences",
            Self::ClockSteps => "clock-steps",
            Self::ClusterChanges => "cluster-changes",
            Self::ClusterId => "cluster.id",
            Self::ClusterPauses => "cluster-pauses",
            Self::DiskCheck => "disk-check",
            Self::Drain => "drain",
            Self::DroppedRecords => "dropped-records",
            Self::ExpectedNodes => "expected-nodes",
            Self::GossipAddress => "gossip.address",
            Self::GossipEpoch => "gossip.epoch",
            Self::GossipNames => "gossip.names",
            Self::GossipPeers => "gossip.peers",
            Self::Homes => "homes",
            Self::IdPointers => "id-pointers",
            Self::LastAlive => "last-alive",
            Self::MemberSince => "member-since",
            Self::NodeId => "node.id",
            Self::PausesAndDeletions => "pauses-and-deletions",
            Self::Policies => "policies",
            Self::PolicyFileText => "policies.file",
            Self::RecentSettings => "recent-settings",
            Self::RemainingNodes => "remaining-nodes",
            Self::ReplicationFactors => "replicas-of-topics",
            Self::ScrubPosition => "scrub-position",
            Self::SeparateCluster => "separate-cluster",
            Self::SettingsHorizon => "settings-horizon",
            Self::Starts => "starts",
            Self::StoppedNodes => "stopped-nodes",
        }
    }

    /// Whether it has a copy with a checksum, because damage to it could reach other nodes.
    ///
    /// A file that dd3dc62 knows cannot simply get one. That build would change the file without
    /// its copy, and the outdated copy would count after the next upgrade.
    pub const fn has_checksum(self) -> bool {
        match self {
            Self::Absences
            | Self::ClusterChanges
            | Self::ClusterId
            | Self::ClusterPauses
            | Self::DroppedRecords
            | Self::ExpectedNodes
            | Self::GossipNames
            | Self::Homes
            | Self::PausesAndDeletions
            | Self::Policies
            | Self::PolicyFileText
            | Self::RecentSettings
            | Self::ReplicationFactors
            | Self::SettingsHorizon
            | Self::StoppedNodes => true,
            Self::ClockSteps
            | Self::DiskCheck
            | Self::Drain
            | Self::GossipAddress
            | Self::GossipEpoch
            | Self::GossipPeers
            | Self::IdPointers
            | Self::LastAlive
            | Self::MemberSince
            | Self::NodeId
            | Self::RemainingNodes
            | Self::ScrubPosition
            | Self::SeparateCluster
            | Self::Starts => false,
        }
    }

    /// Whether a node cannot start unless it can write this file.
    pub(super) const fn is_needed_to_start(self) -> bool {
        matches!(self, Self::GossipEpoch | Self::NodeId)
    }
}
