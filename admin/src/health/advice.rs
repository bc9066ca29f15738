//! What helps against each kind of trouble. `docs/troubleshooting.md` lists the kinds.

use super::{Kind, NodeHealth, NodeState, Trouble};

const IN_PARTITION: &str = "Repair the network first, because the partition may be the cause.";

const MAY_BE_PARTITION: &str =
    "If the missing nodes are still running, repair the network and do nothing else. Otherwise:";

/// Changes the advice that would be wrong in a network partition. Whoever replaces, forgets or
/// deletes something then may lose what the other side has.
pub(super) fn put_network_first(troubles: &mut [Trouble], nodes: &[NodeHealth]) {
    let is_partitioned = troubles.iter().any(|it| it.kind == Kind::Split);
    // From one side, a single node that is cut off looks like one that has failed.
    let may_be_partitioned = nodes.iter().any(|node| node.state == NodeState::Down);
    for trouble in troubles {
        if is_partitioned && trouble.kind.may_follow_from_partition() {
            IN_PARTITION.clone_into(&mut trouble.advice);
        } else if may_be_partitioned && trouble.is_risky_in_partition() {
            trouble.advice = format!("{MAY_BE_PARTITION} {}", trouble.advice);
        }
    }
}

impl Trouble {
    /// Whether its advice may do harm if the nodes that are down are only cut off.
    const fn is_risky_in_partition(&self) -> bool {
        match self.kind {
            Kind::TooFewNodes | Kind::Alone => true,
            Kind::NoConsumer | Kind::NoChannel => self.caused_by.is_some(),
            _ => false,
        }
    }
}

impl Kind {
    /// Whether a network partition alone can cause it.
    pub(crate) const fn may_follow_from_partition(self) -> bool {
        matches!(
            self,
            Self::Down
                | Self::Stopped
                | Self::Missing
                | Self::Seeds
                | Self::TooFewNodes
                | Self::AllDraining
                | Self::Alone
                | Self::Replicas
                | Self::HomeWaits
                | Self::HomeIncomplete
                | Self::NoConsumer
                | Self::NoChannel
        )
    }

    /// What an operator can do, in a sentence or two. [`Trouble`] fills in `NODE`,
    /// `QUEUE` and `ID`.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Split => {
                "Repair the network between the groups. The nodes then reconnect by themselves. \
                 Until then, a message that two groups have is counted twice."
            }
            Self::Down | Self::HomeIncomplete => {
                "If the node is still running, repair the network. Otherwise start it, or a new \
                 one at the same address. If nothing will take its place, run \
                 `grapevine members forget NODE`."
            }
            Self::Missing => {
                "Start the node, or a new one at the same address. If nothing will take its place, \
                 run `grapevine members forget NODE`."
            }
            Self::NoAnswer => "Check that the node runs, and that its HTTP port can be reached.",
            Self::Stopped => {
                "Start the node with its data. If you accept the loss of these messages, run \
                 `grapevine members forget NODE`."
            }
            Self::Seeds => {
                "Correct the seed's address, start the seed, or remove it from the list."
            }
            Self::OtherCluster => {
                "If they should be one cluster, give a node of one a seed that is the host name of \
                 a node of the other, and restart it. Otherwise correct the seed, and give each \
                 cluster its own cluster_name."
            }
            Self::MetNobody => {
                "If the cluster has other nodes, check that the seeds lead to one of them."
            }
            Self::Storage => {
                "If the disk is full, consume messages to free space. Otherwise repair the disk."
            }
            Self::DiskBound | Self::DiskLow => {
                "Consume messages, or give the node more disk space."
            }
            Self::TooFewNodes => {
                "Start the nodes that are down or stopped, or add a node. If the others are gone \
                 for good, run `grapevine members forget -down`."
            }
            Self::Alone => "Start more nodes, or lower the replication factor.",
            Self::AllDraining => "Add a node, or end a drain with `grapevine drain -undo NODE`.",
            Self::HomeWaits => {
                "If a node is down, start it. Otherwise check the disks and the network."
            }
            Self::GaveUp => {
                "To recover its messages, remove node.id and gossip.* from its data path, and \
                 start it."
            }
            Self::Certificate | Self::CertificateInvalid => {
                "Renew the certificate, or replace the CA. Nodes reload both without a restart."
            }
            Self::WrongKey => "Give that node the gossip key file of this cluster.",
            Self::Network | Self::Link => {
                "Open the ports between all nodes, and check the addresses that they advertise."
            }
            Self::Crashes => {
                "Read the last lines that the node logged before each crash, and check its memory \
                 limit."
            }
            Self::Clock => "Synchronise the clocks of all nodes, for example with NTP.",
            Self::DiskSlow => "Check which other programs use the disk.",
            Self::Starting | Self::Restart => "No action is needed.",
            _ => self.advice_on_replicas(),
        }
    }

    const fn advice_on_replicas(self) -> &'static str {
        match self {
            Self::Damaged => "Check the disk, and start any nodes that have other replicas.",
            Self::Replicas => "If a node is down, start it. If a disk is full, free space on it.",
            Self::ReplicasDiffer => {
                "Give all nodes the same -replicas, or set the replication factor in a policy."
            }
            Self::SafetyDiffers => {
                "Give all nodes the same -safety, and restart them one at a time."
            }
            Self::LookupFull => {
                "Register some nsqds elsewhere, or delete unused topics and channels."
            }
            Self::TwoNodes => "Add a third node.",
            Self::UnevenHomes => "Run `grapevine rebalance`.",
            Self::HeldBack => {
                "Send that request to the node. If nobody needs the messages, delete their topic \
                 afterwards."
            }
            Self::OlderBuild => {
                "Bring all nodes to 0.6.0 first, one release at a time, or stop all nodes before \
                 you upgrade them."
            }
            Self::Draining => {
                "Stop the node when `grapevine drain -wait NODE` returns. To keep the node, run \
                 `grapevine drain -undo NODE`."
            }
            Self::Paused => "To start the delivery, run `grapevine resume QUEUE`.",
            _ => self.advice_on_queue(),
        }
    }

    const fn advice_on_queue(self) -> &'static str {
        match self {
            Self::Full | Self::Overflow => {
                "Add consumers, or raise the limit with `grapevine policy edit`."
            }
            Self::ShortTtl => "Raise message_ttl or shorten backoff with `grapevine policy edit`.",
            Self::Expiring => "Add consumers, or raise message_ttl with `grapevine policy edit`.",
            Self::Blocked => {
                "Let a consumer finish the message, or make it a dead letter with \
                 `grapevine dead make -id ID QUEUE`."
            }
            Self::AllFailing => {
                "Find the cause in the consumers' logs. Once it is fixed, run \
                 `grapevine dead return QUEUE`."
            }
            Self::Failing => {
                "Inspect the message with `grapevine peek -id ID QUEUE`. To limit retries, set \
                 max_attempts in a policy."
            }
            Self::NoConsumer => {
                "Start a consumer. If nobody needs the messages, run `grapevine delete QUEUE`."
            }
            // A deletion would also drop the channels that the topic has at other nodes.
            Self::NoChannel => {
                "Start a consumer. If nobody needs the messages, run `grapevine empty QUEUE`."
            }
            Self::NotAsking => {
                "Check whether the consumers are backing off after failures. Otherwise raise their \
                 max_in_flight to the number of nodes."
            }
            Self::AwaitsPoll => {
                "Consumers with a lookup address find it at their next poll. To shorten such \
                 waits, lower their lookupd_poll_interval."
            }
            Self::Stuck => {
                "Find the cause in the consumers' logs. Long jobs need a longer msg_timeout."
            }
            Self::Isolating => {
                "Find out why the workers crashed. Normal delivery resumes when these messages \
                 are finished."
            }
            Self::Throttled => "To speed it up, raise the limit with `grapevine policy edit`.",
            Self::Slow => "Add consumers, or raise their max_in_flight.",
            Self::AttemptsFail => {
                "Find the cause in the consumers' logs. Once it is fixed, `grapevine retry QUEUE` \
                 ends the backoff."
            }
            Self::BusyKey => {
                "More consumers do not help. Choose a finer key, or give that key its own topic."
            }
            Self::LimitTooLow => "Publish less, or raise the limit with `grapevine policy edit`.",
            Self::DeadLetters | Self::Rejections | Self::OldDeadLetters => {
                "`grapevine dead list QUEUE` shows the reasons. Then use `dead return` to retry, \
                 or `dead drop` to delete."
            }
            _ => "A newer node reports this problem. For advice, use the newest build's commands.",
        }
    }
}
