//! Planted bugs, to measure how many of them the simulator finds.
//!
//! A bug is one line at the head of a function: `mutant!(SkipsScrub, return)`. Without the feature
//! `mutants` that line does nothing, so released programs have no planted bug. With the feature,
//! [`plant`] switches on one bug in the current thread.
//!
//! The table below gives each bug its id, its name, its set and its meaning. [`Mutant::place`] says
//! which scenario finds it.

#[macro_use]
mod hook;
mod place;
mod planting;
mod set;

pub use self::hook::seed_of_the_process;
pub use self::place::Place;
pub use self::planting::{IS_AVAILABLE, is_planted, plant};
pub use self::set::Set;

macro_rules! mutants {
    ($($id:ident $name:ident $set:ident $meaning:literal,)*) => {
        /// A planted bug. The code knows it by its name, and users know it by its [id](Self::id).
        #[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
        pub enum Mutant {
            $(#[doc = $meaning] $name,)*
        }

        impl Mutant {
            /// All of them, in order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Its id, as on the command line and in all output: `M07`.
            pub const fn id(self) -> &'static str {
                match self { $(Self::$name => stringify!($id),)* }
            }

            /// Its set.
            pub const fn set(self) -> Set {
                match self { $(Self::$name => Set::$set,)* }
            }

            /// What the bug does.
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$name => $meaning,)* }
            }
        }
    };
}

mutants! {
    M01 NeverRetriesDeadMembers First
        "members that are down are never called again",
    M02 StopsProbingAfterRenewal First
        "after renewing its identity a node waits for a packet before it probes again",
    M03 IgnoresRefutation First
        "a member is declared dead although it refuted the suspicion in time",
    M04 NeverRenewsIdentity First
        "a node that was declared down does not renew its identity and stays out",
    M05 PrefersOlderIdentity First
        "of two identities at one address the older one wins",
    M06 ReusesEpoch First
        "an epoch is used again after a restart",
    M07 TakesEpochFromClock First
        "the epoch comes from the wall clock alone, so it is too old after the clock was set back",
    M08 KeepsStateOfOldEpoch First
        "a newer epoch does not replace the remote state",
    M10 AppliesDeltaOverGap First
        "a delta is applied although others before it are missing",
    M13 ForgetsTombstonesSilently First
        "deletions are forgotten without raising the floor",
    M15 ReplacesStateBySnapshot First
        "a snapshot replaces the remote state instead of being merged into it",
    M17 ListsProducersOfNonMembers First
        "a producer is listed whether or not its node is a member",
    M18 ForgetsLeave First
        "a node does not remember that a member has left",

    N02 HidesReturningMember Second
        "a member that comes back stays hidden",
    N03 StopsComparingDigests Second
        "once in sync, a node no longer compares digests",
    N04 KeepsDeadOwnersForEver Second
        "the states of owners that are down are never removed",
    N05 AcceptsStateOfNonMembers Second
        "the state of a node that is not a member is accepted, and never removed",
    N06 SkipsEpochSync Second
        "the epoch is not synced to the disk, and used again after lost power",
    N07 LeavesWithoutMessage Second
        "a node leaves without announcing it",
    N10 BroadcastsOnlyOnce Second
        "each broadcast is sent only once",
    N13 DigestIgnoresVersion Second
        "the digest does not change with later versions",
    N20 MeasuresSilenceByWallClock Second
        "silence is measured by the wall clock",

    X01 BumpsVersionOnForget Rules
        "a node that forgets another raises the version of its own state",
    X02 OverfillsDatagrams Rules
        "datagrams are filled to twice their size",
    X03 SeedsRngPerProcess Rules
        "random numbers differ from process to process",
    X04 RewindsRemoteVersion Rules
        "a remote state goes back to an earlier version when its owner comes back",
    X05 OvercountsRemoteVersion Rules
        "a remote state counts one version more than it has applied",
    X06 NeverDeclaresDead Rules
        "a suspected member is never declared dead",
    X08 RefiresTimerAtOnce Rules
        "a timer that has fired is due again at once",
    X09 BroadcastsTooWidely Rules
        "a broadcast is sent to 64 members",
    X11 ComparesHalfAsOften Rules
        "digests are compared half as often",
    X12 ReadsPastDatagramEnd Rules
        "a byte of a datagram is read before its length is checked",
    X13 AnswersJunk Rules
        "junk is answered with a thousand bytes",
    X15 BroadcastsForEver Rules
        "a broadcast never ends",

    G01 TrustsDeathReport Network
        "a report of a member's death is trusted without a check",
    G02 SkipsStreamProbe Network
        "a member that takes a connection is not asked whether it is alive",
    G03 NeverRedialsOwnAddress Network
        "an address that has once led to the node itself is never called again",
    G04 AdvertisesLostAddress Network
        "a node whose address has gone goes on advertising it",

    Y01 AcksBeforeWrite Brokers
        "a message is acknowledged before it is written to the operating system",
    Y02 CheckpointOmitsPending Brokers
        "a checkpoint leaves out messages that are in flight or requeued",
    Y03 StoresTwice Brokers
        "a published message is stored twice",
    Y04 ForgetsAttemptsOnStop Brokers
        "attempts are forgotten by a clean stop",
    Y05 IgnoresClusterChannels Brokers
        "a new topic begins without the channels that the cluster knows",
    Y06 IgnoresChannelsOfDeadNodes Brokers
        "a new topic begins without the channels of nodes that are down",
    Y07 IgnoresDeferral Brokers
        "a deferred message is published without its delay",
    Y08 SkipsWakeOnPublish Brokers
        "a waiting consumer is not woken by new messages",
    Y09 IgnoresFailedCheckpoint Brokers
        "a checkpoint that was not written counts as written",
    Y10 AcksBeforeSync Brokers
        "with fsync, a message is acknowledged before it is synced",
    Y11 RetriesFailedSync Brokers
        "an fsync that failed is tried again, and counts if it succeeds then",

    Y12 DropsNamesWithNode Names
        "the names of topics and channels leave with their node",

    P01 DropsAllWhenFull Policies
        "a full queue drops everything that waits",
    P02 AcceptsWhenFull Policies
        "a full queue still accepts messages",
    P03 DeliversExpired Policies
        "an expired message is still delivered",
    P04 IgnoresRetention Policies
        "finished messages are removed at once, whatever their retention",
    P05 ExceedsMaxAttempts Policies
        "a message that failed too often is delivered once more",

    P06 FreesKeyOnDelayedRequeue Order
        "a requeue with a delay frees the key",
    P07 ForgetsBusyKeysOnRestart Order
        "a restart forgets busy keys",
    P08 FreesKeyBeforeDeadLetter Order
        "a dead letter frees its key before it is stored",
    P09 DeferredIgnoresKey Order
        "a deferred publish ignores its key",
    P10 SkipsWakeOnFreeKey Order
        "no consumer is woken when a key is free",
    P11 DropsOnKeyQueueOverflow Order
        "a message is lost when too many wait behind busy keys",
    P12 NotesIdBeforeStore Order
        "an id is noted before its message is stored",
    P13 AcksDuplicateEarly Order
        "a duplicate gets OK before the original is durable",

    C01 CountsSentAsStored Copies
        "records that were sent to a replica count as stored there",
    C02 FailsOverWithoutAnswers Copies
        "a new primary delivers a chapter before the other nodes have answered",
    C03 ReopensChapterOnRestart Copies
        "after a restart a node goes on writing its old chapter",
    C04 IgnoresOldPrimaryFinishes Copies
        "what was finished at an old primary is ignored",
    C05 ReplacesFinishesOnNewTerm Copies
        "the finished records of a newer term replace those known here",
    C06 ReleasesBeforeCheckpoint Copies
        "a node releases a chapter before its checkpoint has it as finished",
    C07 DropsReplicaPrimaryLacks Copies
        "an unfinished replica is dropped when the primary has none",
    C08 ObeysAnyDropRequest Copies
        "a request to drop a replica is obeyed whoever sends it",
    C09 DropsReplicaAheadOfPrimary Copies
        "a replica is dropped although the primary lacks some of its records",
    C10 ForgetsChapterTooEarly Copies
        "a finished chapter is forgotten without waiting for nodes that are down",
    C11 SkipsRecordsBeforeCheckpoint Copies
        "records are left out before the checkpoint says that they are finished",
    C12 IgnoresGreaterTerm Copies
        "a primary goes on delivering when it hears of a greater term",
    C13 AsksOnlyKnownReplicas Copies
        "a new primary asks only the replicas that it knows of",
    C14 CountsIncompleteReplicas Copies
        "incomplete replicas count as replicas",
    C15 ReordersFrames Copies
        "frames overtake each other, as on two streams",
    C16 AcceptsStaleAnswer Copies
        "an answer counts although records were sent after the question",
    C17 SavesNewReplicaLate Copies
        "a new replica is saved only after it got its first records",
    C18 FinishesAllWithoutChannel Copies
        "without a channel, all records count as finished",
    C19 ReplicaOmitsChannel Copies
        "a replica leaves out one of the writer's channels",
    C20 ReleasesWhileShipping Copies
        "a node releases a chapter while it is still sending its records",
    C21 GivesUpWithoutAsking Damage
        "a damaged message is given up without asking other replicas",
    C22 GivesUpWhileReplicaAway Damage
        "a damaged message is given up while a node with a replica is away",
    C23 ComparesOnlyLengths Damage
        "replicas are compared by their lengths alone",
    C24 SkipsHoleCheckOnStart Damage
        "a start does not look for holes in a replica",
    C25 HandsOverWithInFlight Handovers
        "a handover does not wait for the messages that consumers hold",
    C26 ForgetsOldChaptersOnStart Damage
        "right after a start, the ids and the order of old chapters are forgotten",
    C27 SkipsScrub Damage
        "no scrub looks for damage",
    C28 SkipsChapterStateSync Damage
        "the state of a chapter is replaced by a file that is not synced",
    C29 TruncatesAtHole Damage
        "a start cuts off the good records behind a hole",
    C31 HandsOverBeforeExportEnds Handovers
        "the chapters of an ordered topic are handed over before the rest is exported",
    C32 ExpectsRemovedNode Procedures
        "a node that was drained or replaced is awaited like one that restarts",
    C33 DrainIgnoresReplicas Procedures
        "a drain does not wait for the replicas that the node holds for others",
    C34 BacklogCountsAsReplicated Procedures
        "messages from before the replication factor was raised do not count as missing replicas",
    C35 IgnoresMissedDrops Settings
        "a node that was away does not empty or delete its queues",
    C36 LateNodeDropsEverything Settings
        "a node that was away also drops the messages that were published after the request",
    C37 DropsSpareReplicas Settings
        "emptying and deleting leave the messages in replicas whose primary is away",
    C38 NewQueueIgnoresPause Settings
        "a queue that a node gets during a pause of the cluster begins unpaused",
    C39 StoppingNodeTakesOver Handovers
        "a node that stops takes a chapter from a primary that is well",
    C40 TakesNewDrainingNodeForGone Handovers
        "a node that drains right after its start is taken for gone",
    C41 DrainScattersOrderedChapters Handovers
        "a drain gives the chapters of an ordered topic without replicas to different nodes",
    C42 DrainOverlooksMixedChapters Handovers
        "a drain does not wait for the retained messages of a chapter that has unfinished ones",
    C44 GatewayKeepsChannelsLocal Settings
        "a subscription at a gateway makes its channel only at the nodes that it reaches",

    K01 PauseKeepsLogOpen Parts
        "a pause does not end the open chapter",
    K02 PausedChannelSkipsLog Parts
        "a channel that is created during a pause begins with the next log",
    K03 FailoverOmitsChannels Parts
        "after a failover, a chapter goes only to channels that its new primary has",
    K04 DeletionCoversLaterRecords Parts
        "the deletion of a channel covers all records of a chapter, also later ones",
    K05 FinishesCompactedEarly Parts
        "a compacted message is finished in its old place before the new one has replicas",
    K06 ReplacesInFlightId Parts
        "a second message with an id in flight replaces the first",
    K07 DropsLogOfEphemeralReader Parts
        "a log is removed although an ephemeral channel reads it",
    K08 LostStateHasNoChannels Parts
        "a chapter whose state is lost goes to no channel",
    K09 FinishesSkippedDamage Damage
        "a damaged message that a channel has skipped counts as finished",
    K10 FailoverForgetsAttempts Handovers
        "after a failover, messages that were attempted count as unread",
    K11 FailoverIgnoresChapterOrder Handovers
        "after a failover, a newer chapter does not wait for older ones",
    K12 ReclaimsOnlyOnStart Handovers
        "a writer takes its ordered chapters back only at a start",
    K13 ExportPassesInFlight Handovers
        "an export of an ordered topic does not wait for the messages that consumers hold",
    K14 KeepsInterruptedExport Handovers
        "after a crash during an export, both the copies and the originals are delivered",

    H01 HomeWorksWithoutAnswers Homes
        "a new home works before the other nodes have answered",
    H02 HomeKeepsOwnMessageIds Homes
        "a new home does not raise its message ids",
    H03 AnswersWithInFlight Homes
        "a node hands over to the home while its consumers hold messages",
    H04 KeepsDedupIds Homes
        "the dedup ids of finished messages are not handed over to the home",
    H05 ReplicaIgnoresDedupIds Homes
        "a replica does not note the dedup ids of its records",
    H06 SendsDedupIdsFirst Homes
        "dedup ids are handed over before their messages",
    H07 ForwardsSeveralBatches Homes
        "a connection has several batches under way to the home",
    H08 SendsUnclearBatchAgain Homes
        "a batch whose answer was lost is sent again",
    H09 CountsOldAnswer Homes
        "an answer to an earlier claim counts",
    H10 AcksWithoutNewHome Homes
        "an earlier home acknowledges messages that the new home lacks",
    H11 AwaitsOnlyOwnMembers Homes
        "a home waits only for the members that it knows itself",
    H12 SplitsBatch Homes
        "the messages of one batch go to different chapters",
    H13 IgnoresReturningNode Homes
        "a home does not wait for a node that comes back",
    H14 ServesOnAfterStall Homes
        "a home that has stood still relies on the answers from before",

    S01 IgnoresHangingDisk Sick
        "nobody takes over from a node whose disk hangs",
    S02 ChoosesAnyHome Sick
        "a node that is full or takes no connections becomes a home, and stays it",
    S03 DeliversLateRepeats Sick
        "a late message is delivered, although its home has stored the retry",
    S05 StreamWaitsForBlockedTopic Sick
        "a write that hangs at a replica stops the records of all topics",

    D01 KeepsBooksInLine Disks
        "records and acknowledgements wait behind the saves of progress",
    D02 TakesCaughtUpForEnded Disks
        "a replica syncs its final state whenever its consumers have caught up",
    D03 BeginsChapterWithSyncs Disks
        "the first publish of a chapter waits for the syncs of its state",

    L01 ReusesSharedLogEarly SharedLog
        "a file of the shared log is reused before the files with entries in it are synced",
    L02 KeepsEntriesOfChangedFile SharedLog
        "the shared log keeps the entries of a file that is cut, or replaced by a new one",
    L03 TrustsFileAfterFailedSettling SharedLog
        "after a failed sync of a file, a second sync frees its entries in the shared log",
    L04 OverlooksMissingSharedLog SharedLog
        "a start does not notice that a file of the shared log is missing or shortened",
    L05 TrustsDroppedPages SharedLog
        "a reader skips records as damaged that the shared log still has",
    L06 DeletesWithoutSync SharedLog
        "the removal of a deleted topic is not synced",
    L07 SkipsSyncAfterCrash SharedLog
        "a start takes what a killed process has written for synced",

    G01 HoldsNoHangingConsumer Gateways
        "a message that has timed out goes back to its hanging consumer, while another is idle",
    G02 CountsUnseenAttempt Gateways
        "a message that a gateway gives back has used an attempt",

    G03 NotifiesAllListeners Growth "each job calls the credits of all idle workers",
    G04 AwaitsBusyListener Growth "a job waits for the one worker that has heard of it",
    G05 EmptyNodesKeepCredits Growth "each empty node keeps a credit, while another has a backlog",

    J01 BackoffOnlyAfterRequeue Jobs
        "a message comes again at once after a timeout or a lost connection, despite its backoff",
    J02 RejectedStaysInFlight Jobs
        "a rejection is accepted, but its message does not become a dead letter",
    J03 CrashEndsAllJobs Jobs
        "a lost connection ends the last attempt of all its messages",
    J04 GatewayIsolatesNothing Jobs
        "a gateway gives a worker other messages beside one that may crash it",
    J05 RedeliveryIgnoresRate Jobs
        "a redelivery does not count towards max_rate",
    J06 SkipsWakeOnFreePlace Jobs
        "no consumer is woken when a FIN frees a place of max_in_flight",

    Y01 CountsRetentionFromStart Year
        "the retention of a log's last file begins anew with each process",
    Y02 EndsFilesOnlyBySize Year
        "a slow topic writes to one file, however old its first message is",
    Y03 ExpiresFileWithOldestMessage Year
        "a file is removed as soon as the retention of its oldest message is over",
    Y04 CountsAbsenceFromStart Year
        "the absence of a node begins anew with each process of the others",
    Y05 RetainsForRemovedNode Year
        "a writer keeps expired messages to compare them with a node that was removed",

    R01 AppliesReplayOnlyAtRequest Replays
        "a replay misses the chapters that a node begins to deliver after the request",

    W01 NewReplicaLacksAttempts Everything
        "a node that gets a replica for the second time gets none of its earlier attempts",
    W03 SeekCostsAttempt Everything
        "a seek counts an attempt for the running jobs that it takes back",
    W04 NextNodeIgnoresLeases Everything
        "the next node of a running job hears neither its touches nor its answer",
    W05 MovesWaitForJobs Everything
        "a planned move waits for running jobs, and takes them away in the end",
    W06 StartForgetsReplicatedAttempts Everything
        "a replica that restarts forgets the attempts and delays of failed jobs",
    W07 FailoverGetsNoAttemptsFromReplicas Everything
        "a node that takes a chapter over does not get the attempts that it has missed",
    W08 CancelledBytesCount Everything
        "cancelled and deferred jobs count towards max_bytes, so that good jobs are dropped",
    W09 ReplaysCompactedCopies Everything
        "a replay delivers the copies in a compacted chapter, once that has moved to another node",
    W11 LeaseMatchesAnyTimestamp Everything
        "the answer to a lease finishes another node's job with the same id",
    W12 ReplacedHomeConfirms Everything
        "a home that has stood still confirms the cancellation of a job that its successor has run",
    W14 DropsExpiredFailedJob Everything
        "a job that has failed, or a returned letter, expires without becoming a dead letter",
    W15 LongerDelayWins Everything
        "attempts have no version, so a replica keeps the longer delay after a retry",
    W16 DeliversBeforeAsking Everything
        "a node that has stood still runs the jobs that were cancelled meanwhile",
    W17 TtlSparesDelayedJobs Everything
        "a delayed job or a returned letter is delivered after its message_ttl",
    W18 TtlSparesFailedJobs Everything
        "a job that has failed is delivered after its message_ttl",

    F01 ViewDropsSharedChannel Fleet
        "a channel leaves /lookup when one of its nodes deletes it, although others have it",
    F02 AcknowledgesAloneAfterForgetting Fleet
        "a node with safety acknowledges alone once it has stopped waiting for the others",
    F03 NeverForgetsDeadMembers Fleet
        "a dead member counts as unreachable beyond its forget_after",
    F04 IgnoresAnnouncedForgetAfter Fleet
        "a node waits for the others as long as its own forget_after says",
    F05 DeliversOldReplicas Fleet
        "a node that returns after its forget_after does not hold its replicas back",
    F06 ForgetsDeletionsWithNodes Fleet
        "deletions are remembered only for forget_after",
    F07 ReturnsLostMessagesAtOnce Fleet
        "the messages of a consumer that crashes again and again come back at once each time",
    F08 TailConsumesBacklog Fleet
        "the channel of nsq_tail takes the backlog of a topic that has no other channel",
    F09 IgnoresMissedChannels Fleet
        "a node that was away does not create the channels that were made meanwhile",
    F10 LateChannelBeginsAtEnd Fleet
        "a channel that comes late to a node gets only the messages from then on",
    F11 HoldsNothing Fleet
        "finished messages are removed while a member is silent",
    F12 HoldsForEver Fleet
        "finished messages are still held after all members answer again",
    F13 NamesNoNodeForUnknownTopic Fleet
        "a library that asks for a topic before its first message gets no node",
    F14 NamesNodeForDeletedTopic Fleet
        "a library that asks for a deleted topic gets a node, and creates the topic again",
    F15 WantsNoLateNode Fleet
        "a lookup consumer gets no leg to a node that is new or has restarted",
    F16 IgnoresSingleReady Fleet
        "a lookup consumer with a RDY of 1 gets no legs to the nodes that it has found",
    F17 MatchesEachConsumer Fleet
        "a consumer that dials fixed addresses gets legs too",
    F18 KeepsLateNodes Fleet
        "the legs to a new node stay after the library has found it",
    F19 LegsTakeWholeReady Fleet
        "the legs of a lookup consumer get the credits that its own subscription still uses",
    F20 LegCreatesChannel Fleet
        "the leg of a lookup consumer creates a channel, and so undoes its deletion",
    F21 KeepsSeedNamesToItself Fleet
        "a node that is refused for its cluster id does not name its seeds",
    F22 MergesWithAnyName Fleet
        "two clusters merge if a seed of one is any DNS name",

    Canary Canary Canary
        "a write of this node's own is lost at once",
}

impl Mutant {
    /// The bug with this id, in upper or lower case.
    pub fn by_id(id: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.id().eq_ignore_ascii_case(id))
    }

    /// The bugs of one set, in order.
    pub fn on(set: Set) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |mutant| mutant.set() == set)
    }
}

impl std::fmt::Display for Mutant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.id())
    }
}

impl std::fmt::Debug for Mutant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_has_its_bugs() {
        let first = [Set::First, Set::Second, Set::Rules];
        for set in first.into_iter().chain([Set::Brokers, Set::Policies, Set::Copies]) {
            assert!(Mutant::on(set).count() >= 5, "{set:?}");
        }
        assert_eq!(Mutant::by_id("m07"), Some(Mutant::TakesEpochFromClock));
        assert_eq!(Mutant::by_id("M21"), None);
    }

    #[test]
    fn a_bug_is_there_only_while_it_is_planted_and_only_with_the_feature() {
        assert!(!mutant!(NeverRetriesDeadMembers));
        plant(Some(Mutant::NeverRetriesDeadMembers), || {
            assert_eq!(mutant!(NeverRetriesDeadMembers), IS_AVAILABLE);
            assert!(!mutant!(StopsProbingAfterRenewal));
            plant(None, || assert!(!mutant!(NeverRetriesDeadMembers)));
            assert_eq!(mutant!(NeverRetriesDeadMembers), IS_AVAILABLE);
        });
        assert!(!mutant!(NeverRetriesDeadMembers));
    }
}
