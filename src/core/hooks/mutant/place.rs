//! Where the simulator finds each planted bug soonest. `simulate mutants` looks there, unless it is
//! given a scenario.

use super::{Mutant, Set};

/// A scenario, and the keys that are overridden in it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Place {
    scenario: &'static str,
    overrides: &'static [&'static str],
}

impl Place {
    /// The name of a built-in scenario, or of a file in `simulations/scenarios`.
    pub const fn scenario(self) -> &'static str {
        self.scenario
    }

    /// Each as `KEY=VALUE`.
    pub const fn overrides(self) -> &'static [&'static str] {
        self.overrides
    }
}

const fn at(scenario: &'static str, overrides: &'static [&'static str]) -> Option<Place> {
    Some(Place { scenario, overrides })
}

const MANY_OPERATIONS: &str = "broker.operations=2.0";

const BUSY_IN_A_LONG_PARTITION: &[&str] = &[
    "fault.0.for=25s",
    "broker.publish=60",
    "broker.durability=os",
    "broker.consumer_poll=2s",
    "broker.consumer_max_in_flight=50",
];

impl Mutant {
    /// Where to look for this bug. `None`: the simulator meets it too seldom, so a test finds it.
    pub const fn place(self) -> Option<Place> {
        match self.set() {
            Set::First | Set::Second | Set::Rules | Set::Canary => at("swarm", &[]),
            Set::Network => at("bad-network", &[]),
            Set::Brokers => at("broker", &[]),
            Set::Policies => at("policies", &[]),
            Set::Order => at("order", &[]),
            Set::Procedures => at("procedures", &[]),
            Set::Disks => at("ordinary-day", &[]),
            Set::SharedLog => self.place_among_syncs(),
            Set::Gateways => at("gateways", &[]),
            Set::Growth => at("growth", &[]),
            Set::Jobs => at("jobs", &[]),
            Set::Year => at("year", &[]),
            Set::Replays => at("replays", &[]),
            Set::Copies => self.place_among_replicas(),
            Set::Damage | Set::Handovers => self.place_among_moves(),
            Set::Settings | Set::Homes | Set::Sick => self.place_among_homes(),
            Set::Everything => self.place_in_everything(),
            Set::Fleet => self.place_in_fleet(),
            Set::Names | Set::Parts => None,
        }
    }

    const fn place_among_syncs(self) -> Option<Place> {
        match self {
            Self::DeletesWithoutSync => {
                at("bad-disks", &["broker.durability=fsync", MANY_OPERATIONS])
            }
            Self::SkipsSyncAfterCrash => at("broker", &["broker.durability=os"]),
            _ => at("broker", &["broker.durability=fsync"]),
        }
    }

    const fn place_among_replicas(self) -> Option<Place> {
        match self {
            Self::CountsSentAsStored
            | Self::ReplacesFinishesOnNewTerm
            | Self::ReplicaOmitsChannel => at("copies", &[]),
            // A failover that is too early shows in the order of a key.
            Self::FailsOverWithoutAnswers => at("handovers", &[]),
            // Two primaries show only while their chapter is unfinished.
            Self::IgnoresGreaterTerm => at("copies", &["broker.consumers=0"]),
            _ => None,
        }
    }

    const fn place_among_moves(self) -> Option<Place> {
        match self {
            Self::SkipsScrub => at("42-scrub-without-consumers.toml", &[]),
            Self::GivesUpWhileReplicaAway
            | Self::SkipsChapterStateSync
            | Self::TruncatesAtHole
            | Self::FinishesSkippedDamage => at("43-damage-while-a-replica-is-away.toml", &[]),
            Self::HandsOverBeforeExportEnds => at("44-drain-without-replicas.toml", &[]),
            Self::DrainScattersOrderedChapters => {
                at("44-drain-without-replicas.toml", &["broker.timeout=0.1", MANY_OPERATIONS])
            }
            Self::FailoverIgnoresChapterOrder => at("48-many-chapters-handed-over.toml", &[]),
            Self::KeepsInterruptedExport => at("50-killed-during-a-drain.toml", &[]),
            Self::StoppingNodeTakesOver
            | Self::TakesNewDrainingNodeForGone
            | Self::DrainOverlooksMixedChapters
            | Self::ExportPassesInFlight => None,
            _ if matches!(self.set(), Set::Damage) => at("bad-disks", &[]),
            _ => at("handovers", &[]),
        }
    }

    const fn place_among_homes(self) -> Option<Place> {
        match self {
            Self::IgnoresHangingDisk | Self::ChoosesAnyHome => at("sick", &[]),
            // A stream stops only when its window is full, which takes many publishes.
            Self::StreamWaitsForBlockedTopic => {
                at("49-one-topic-hangs.toml", &["broker.publish=60"])
            }
            Self::AnswersWithInFlight | Self::CountsOldAnswer | Self::AwaitsOnlyOwnMembers => None,
            _ if matches!(self.set(), Set::Settings) => at("settings", &[]),
            _ => at("homes", &[]),
        }
    }

    const fn place_in_everything(self) -> Option<Place> {
        let overrides: &[&str] = match self {
            // The attempts come with the first records too, so a node seldom lacks them.
            Self::FailoverGetsNoAttemptsFromReplicas => return None,
            Self::CancelledBytesCount
            | Self::ReplaysCompactedCopies
            | Self::LeaseMatchesAnyTimestamp => &[MANY_OPERATIONS],
            // Only a worker at the node's own port asks it for a job at once.
            Self::DeliversBeforeAsking => &[
                MANY_OPERATIONS,
                "run.variant=freezes",
                "broker.gateway=false",
                "broker.deferred=0.3",
                "fault.4.for=16s",
            ],
            Self::ReplacedHomeConfirms => &[MANY_OPERATIONS, "run.variant=freezes"],
            _ => &[],
        };
        at("everything", overrides)
    }

    const fn place_in_fleet(self) -> Option<Place> {
        let overrides: &[&str] = match self {
            Self::AcknowledgesAloneAfterForgetting => {
                &["run.variant=long isolation", "broker.replicas=2", "broker.safety=true"]
            }
            // These two need a node that returns late, and is not replaced meanwhile.
            Self::DeliversOldReplicas => &[
                "run.variant=late return",
                "fault.0.at=50s",
                "fault.1.at=50s",
                "broker.replicas=2",
                "broker.cluster_requests=0",
            ],
            Self::ForgetsDeletionsWithNodes => &[
                "run.variant=late return",
                "fault.0.at=54s",
                "fault.1.at=54s",
                "fault.5.kill.restart=45s",
                "broker.cluster_requests=1.0",
            ],
            // Consumers must finish whole files during a partition.
            Self::HoldsNothing => return at("broker", BUSY_IN_A_LONG_PARTITION),
            // Topics must come late, and a power failure would end the promise of the lookup.
            Self::NamesNoNodeForUnknownTopic => {
                return at("broker", &["broker.publish=2", "fault.3.kill.disk=keep"]);
            }
            // In a fleet, some machine is nearly always silent.
            Self::HoldsForEver => return at("broker", &[]),
            // Legs are judged between the faults, and those to a late node last for 150 s.
            Self::WantsNoLateNode | Self::IgnoresSingleReady => {
                return at("broker", &["run.heal=90s"]);
            }
            // A consumer must hold a message at the moment when it gets legs.
            Self::LegsTakeWholeReady => return at("broker", &["broker.timeout=0.5"]),
            Self::KeepsLateNodes => return at("broker", &["run.heal=220s", "broker.publish=3"]),
            Self::KeepsSeedNamesToItself => &["run.variant=stale DNS", "knobs.id_draw_after=3s"],
            Self::MergesWithAnyName => &["run.variant=second cluster", "knobs.id_draw_after=3s"],
            Self::NamesNodeForDeletedTopic => {
                &["broker.consumer_poll=10s", "broker.cluster_requests=1.0"]
            }
            _ => &[],
        };
        at("fleet", overrides)
    }
}
