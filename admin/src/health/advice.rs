//! What helps against each kind of trouble. `docs/troubleshooting.md` says it at more length.

use super::Kind;

impl Kind {
    /// What an operator can do, in a sentence or two. [`Trouble`](super::Trouble) fills in `NODE`,
    /// `QUEUE` and `ID`.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Split => "Repair the network between the groups. They join again by themselves.",
            Self::Down => {
                "Start the node. If it is gone for good, run `grapevine members forget NODE`."
            }
            Self::NoAnswer => "Check the process of the node, and the way to its HTTP port.",
            Self::Stopped => {
                "Start the node with its data. To give its messages up, run `grapevine \
                 members forget NODE`."
            }
            Self::Seeds => "Correct the seed, start it, or remove it from the list.",
            Self::Storage => {
                "If the disk is full, consume messages to free space. Otherwise repair it."
            }
            Self::DiskBound | Self::DiskLow => {
                "Consume messages, or give the node more disk space."
            }
            Self::TooFewNodes => {
                "Start the nodes that `grapevine status -wait` names, add nodes, or ask for fewer \
                 replicas."
            }
            Self::Alone => "Start more nodes, or ask for fewer replicas.",
            Self::AllDraining => "Add a node, or end a drain with `grapevine drain -undo NODE`.",
            Self::HomeWaits | Self::HomeIncomplete => {
                "Start the named node, or check its disk and network."
            }
            Self::GaveUp => "To get its messages, remove its node.id and gossip.*, and start it.",
            Self::Certificate | Self::CertificateInvalid => {
                "Renew the certificate, or replace the CA. Nodes reload both without a restart."
            }
            Self::WrongKey => "Give that node the key file of this cluster.",
            Self::Network | Self::Link => {
                "Open the ports between all nodes, and check their addresses."
            }
            Self::Crashes => {
                "Read the end of its log before each start, and check its memory limit."
            }
            Self::Clock => "Run a time service on every node.",
            Self::Damaged => "Start the nodes with the other replicas, and check the disk.",
            Self::Replicas => "Start the absent nodes, or free disk space on the others.",
            Self::ReplicasDiffer => {
                "Give all nodes the same -replicas, or set the number in a policy."
            }
            Self::SafetyDiffers => {
                "Give all nodes the same -safety, and restart them one at a time."
            }
            Self::TwoNodes => "Add a third node.",
            Self::HeldBack => {
                "Have them delivered. If nobody needs them, delete their topic afterwards."
            }
            Self::OlderBuild => "Upgrade the named nodes to 0.3.0.",
            Self::OlderPolicies => "Upgrade the named nodes, or remove the new settings.",
            Self::DiskSlow => "Check what else uses the disk.",
            Self::Starting | Self::Restart => "Wait. This ends by itself.",
            Self::Draining => {
                "Stop the node when `grapevine drain -wait NODE` returns, or end the drain with \
                 `-undo`."
            }
            Self::Paused => "Run `grapevine resume QUEUE` when consumers may go on.",
            _ => self.advice_on_queue(),
        }
    }

    const fn advice_on_queue(self) -> &'static str {
        match self {
            Self::Full | Self::Overflow => {
                "Add consumers, or raise the limit with `grapevine policy`."
            }
            Self::Expiring => "Add consumers, or raise message_ttl with `grapevine policy`.",
            Self::Blocked => {
                "Let a consumer finish the message, or run `grapevine dead make -id ID QUEUE`."
            }
            Self::AllFailing => {
                "Read the logs of the consumers. Once they work, run `grapevine dead return QUEUE`."
            }
            Self::Failing => {
                "Look at it with `grapevine peek -id ID QUEUE`, and set max_attempts in a policy."
            }
            Self::NoConsumer | Self::NoChannel => {
                "Start a consumer that uses a lookup or a gateway, or delete the queue."
            }
            Self::NotAsking => {
                "Check whether consumers back off, or have a max_in_flight below the number \
                 of nodes."
            }
            Self::Stuck => "Read the logs of the consumers. Long jobs need a longer msg_timeout.",
            Self::Isolating => {
                "Check why workers have crashed. This ends when those jobs are done."
            }
            Self::Throttled => "Wait, or raise the limit with `grapevine policy edit`.",
            Self::Slow => "Add consumers, or raise their max_in_flight.",
            Self::DeadLetters => {
                "See `grapevine dead list QUEUE`, then `dead return` or `dead drop`."
            }
            _ => "Ask with the tools of the newest build in the cluster.",
        }
    }
}
