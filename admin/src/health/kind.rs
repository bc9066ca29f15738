//! The kinds of trouble.

use serde::{Deserialize, Serialize};

/// How bad a trouble is. The worst comes first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Clients are refused, or cannot reach messages.
    Error,
    /// Messages are late or at risk.
    Warning,
    /// Intended, or not urgent. The cluster is well.
    Notice,
}

/// Declares each kind with its name in JSON and metrics, its level, and its tag in tables.
macro_rules! kinds {
    ($($(#[$more:meta])* $kind:ident $name:literal $level:ident $tag:literal;)*) => {
        /// What is wrong. Within a level, causes come before their effects.
        #[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
        pub enum Kind {
            $(#[doc = $tag] #[serde(rename = $name)] $(#[$more])* $kind,)*
        }

        impl Kind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name in JSON and in metrics.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// How bad it is.
            pub const fn level(self) -> Level {
                match self { $(Self::$kind => Level::$level,)* }
            }

            /// A few words for a table.
            pub const fn tag(self) -> &'static str {
                match self { $(Self::$kind => $tag,)* }
            }
        }
    };
}

kinds! {
    Split "split" Error "partitioned";
    Down "down" Error "down";
    NoAnswer "no_answer" Error "no answer";
    Stopped "stopped" Error "stopped with messages";
    CertificateInvalid "certificate_invalid" Error "invalid certificate";
    Seeds "seeds" Error "seed failure";
    OtherCluster "other_cluster" Error "another cluster";
    Storage "storage" Error "storage failure";
    DiskBound "disk_bound" Error "at -max-disk-bytes";
    TooFewNodes "too_few_nodes" Error "too few nodes";
    AllDraining "all_draining" Error "all nodes are draining";
    HomeWaits "home_waits" Error "home unavailable";
    Full "full" Error "full";
    LookupFull "lookup_full" Error "too many registrations";
    Missing "missing" Warning "stopped";
    WrongKey "wrong_key" Warning "wrong gossip key";
    GaveUp "gave_up" Warning "duplicate node id";
    Certificate "certificate" Warning "certificate needs renewal";
    Network "network" Warning "network problem";
    Link "link" Warning "link problem";
    Crashes "crashes" Warning "keeps crashing";
    Clock "clock" Warning "clock skew";
    Damaged "damaged" Warning "damaged data";
    Replicas "copies" Warning "under-replicated";
    ReplicasDiffer "replicas_differ" Warning "replicas differ";
    SafetyDiffers "safety_differs" Warning "safety differs";
    HeldBack "held_back" Warning "undelivered replicas";
    Alone "alone" Warning "alone";
    HomeIncomplete "home_incomplete" Warning "a node is missing";
    OlderBuild "older_build" Warning "older build";
    Overflow "overflow" Warning "dropping messages";
    Expiring "expiring" Warning "messages are expiring";
    AttemptsFail "attempts_fail" Warning "attempts fail";
    AllFailing "all_failing" Warning "all messages fail";
    Blocked "blocked" Warning "blocked key";
    Failing "failing" Warning "failing message";
    NoConsumer "no_consumer" Warning "no consumer";
    NoChannel "no_channel" Warning "no channel";
    NotAsking "not_asking" Warning "consumers not ready";
    Isolating "isolating" Warning "isolating messages";
    Stuck "stuck" Warning "stuck";
    BusyKey "busy_key" Warning "busy key";
    LimitTooLow "limit_too_low" Warning "throttled and growing";
    Slow "slow" Warning "falling behind";
    DeadLetters "dead_letters" Warning "dead letters";
    TwoNodes "two_nodes" Notice "only two nodes";
    MetNobody "met_nobody" Notice "no other node";
    DiskSlow "disk_slow" Notice "slow disk";
    DiskLow "disk_low" Notice "low disk space";
    Starting "starting" Notice "starting";
    Restart "restart" Notice "restarting";
    Draining "draining" Notice "draining";
    UnevenHomes "uneven_homes" Notice "uneven homes";
    AwaitsPoll "awaits_poll" Notice "waiting for a poll";
    Paused "paused" Notice "paused";
    Throttled "throttled" Notice "throttled";
    ShortTtl "short_ttl" Notice "message_ttl ends retries";
    Rejections "rejections" Notice "rejected jobs";
    OldDeadLetters "old_dead_letters" Notice "old dead letters";
    // What a later build reports.
    #[serde(other)] Other "other" Warning "unhealthy";
}
