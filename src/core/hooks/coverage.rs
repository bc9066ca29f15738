//! Hooks of the simulator in a core: points that a run reaches, and deviations that are always
//! allowed but rarely happen by themselves.
//!
//! - [`sometimes!`](crate::sometimes!) marks a point. Each point must be reached over many runs, or
//!   the runs miss a case.
//! - [`buggify!`](crate::buggify!) asks whether to deviate here: to be late, to send less, to
//!   answer twice. Peers must tolerate every deviation, because a busy node or a bad network causes
//!   the same. A run arms some sites, and an armed site deviates now and then (FoundationDB's
//!   BUGGIFY).
//!
//! Both act on the current thread only. Outside of [`watch`], which only a simulation calls, they
//! cost one read of a flag.

use std::cell::Cell;

/// Every point that [`sometimes!`](crate::sometimes!) marks, named after the event.
///
/// Scenario files use these names, so they do not follow the code's. In them, a `rumour` is a
/// broadcast, a `section` a node state, a `wish` a change request, and a `twin` a second process
/// with the same node id.
pub const POINTS: &[&str] = &[
    // Joining and identity.
    "join_by_seed",
    "join_by_peer",
    "join_alone",
    "join_retried",
    "seed_is_self",
    "seed_is_stranger",
    "address_changed",
    "epoch_taken_told",
    "epoch_bumped",
    "epoch_jump_refused",
    "own_id_elsewhere",
    "twin_detected",
    // Deltas, snapshots, pulls.
    "gap",
    "stale_epoch_dropped",
    "new_epoch_replaces",
    "owner_not_active_ignored",
    "snapshot_sent",
    "snapshot_applied",
    "snapshot_merged",
    "snapshot_below_floor",
    "snapshot_cut",
    "delta_cut",
    "pull_retry",
    "pull_by_stream",
    "pull_answered_by_another",
    "pull_given_up",
    // Broadcasts and digests.
    "rumour_by_head",
    "rumour_superseded",
    "budget_exhausted",
    "digest_mismatch",
    "bucket_heads_answered",
    "views_differ",
    "member_sync",
    "compared_without_udp",
    "call_outdated",
    "exchange_cut",
    "call_not_waited_for",
    // Members.
    "suspicion_refuted",
    "stale_timer_dropped",
    "death_reported",
    "answered_by_stream",
    "member_sampled",
    "self_doubted",
    "member_revived",
    "identity_renewed",
    "renewal_refused",
    "refusal_confirmed",
    "refusal_contradicted",
    "member_moved",
    "member_replaced",
    "groups_merged",
    "member_left_unheard",
    "down_not_taught",
    "reply_curbed",
    "stranger_refused",
    "reconnect",
    // Streams and packets.
    "streams_full",
    "stream_silent",
    "stream_overdue",
    "frame_refused",
    "wire_version_refused",
    "other_cluster_refused",
    "damage_refused",
    "flood_refused",
    // Node states of owners that are down, deletions, change requests.
    "detached_section_kept",
    "detached_forgotten_by_age",
    "detached_forgotten_by_cap",
    "deletions_forgotten",
    "wish_sent",
    "wish_carried_out",
    "wish_fulfilled",
    "wish_expired",
    "tombstone_ended",
    "draining",
    "name_inherited",
    "name_released",
    // This node.
    "stall_noticed",
    "slowness_raised",
    "slowness_lowered",
    "peers_remembered",
    "leave_told",
    // Replication: failovers, handovers and repairs.
    "failover_without_all_answers",
    "failover_after_crash",
    "failover_in_crash_loop",
    "primary_deposed",
    "chapter_handed_over",
    "handover_cut_short",
    "failback_for_consumers",
    "finished_handed_over",
    "replica_rebuilt",
    "replica_disk_full",
    "surplus_replica_dropped",
    "damage_repaired",
    "gap_salvaged",
    "backlog_replicated",
    "export_on_full_disk",
    "interrupted_export_discarded",
    "idle_stream_closed",
    "node_replaced",
    "forgotten_node_returns",
    // The shared log.
    "shared_log_reused",
    "shared_log_failed",
    "entries_forgotten",
    "settling_failed",
    // Homes.
    "home_moved",
    "home_failed_over",
    "home_stalled",
    "home_yields",
    "hanging_node_replaced",
    "late_repeat_finished",
    "retries_inherited",
    "home_lacks_node",
    "home_regains_node",
    // Jobs.
    "failed_job_attached",
    "compacted_chapter_attached",
    "job_attached_late",
    "messages_compacted",
    "queue_measured",
    "cancellation_overtaken",
    // Settings of the cluster.
    "channel_emptied_late",
    "deleted_queue_kept",
    // Replays and retention. The simulator marks these itself.
    "replay_creates_channel",
    "replay_while_node_is_down",
    "replay_during_failover",
    "replay_during_drain",
    "replay_during_partition",
    "replay_while_home_moves",
    "replay_after_short_disk",
    "retention_set_late",
    "retained_deleted_for_space",
    "disk_ran_full",
    // What lasts longer than `forget_after`. The simulator marks these too.
    "absence_outlasts_forget_after",
    "partition_outlasts_forget_after",
    "deletion_outlasts_forget_after",
    "return_after_forget_after",
    "old_replica_held_back",
    "alone_with_safety",
    "consumer_leaves_cut_off_gateway",
];

/// Every site that [`buggify!`](crate::buggify!) asks about, named after the deviation. A name
/// seeds the site's random choices, so renaming it changes runs.
pub const SITES: &[&str] = &[
    "flush_late",
    "small_deltas",
    "snapshot_instead_of_delta",
    "pull_answered_twice",
    "pull_not_sent",
    "digest_left_out",
    "digest_twice",
    "heads_not_answered",
    "rumour_not_told",
    "views_compared_early",
    "exchange_ends_early",
    "wish_late",
    "deletions_forgotten_early",
    "detached_forgotten_early",
    "topic_busy",
];

/// One bit for each point.
type Flags = [u64; POINTS.len().div_ceil(64)];

const NO_FLAGS: Flags = [0; _];

thread_local! {
    static WATCH: Watch = const {
        Watch {
            is_on: Cell::new(false),
            reached: Cell::new(NO_FLAGS),
            seed: Cell::new(0),
            threshold: Cell::new(0),
        }
    };
}

/// The state of the hooks in this thread.
#[derive(Clone)]
struct Watch {
    is_on: Cell<bool>,
    reached: Cell<Flags>,
    /// Seed of the deviations; differs between runs.
    seed: Cell<u64>,
    /// A site deviates if a 32-bit draw is below this; 0: never.
    threshold: Cell<u64>,
}

/// Points that were reached.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Reached(Flags);

impl Reached {
    /// Their names, in the order of [`POINTS`].
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        POINTS
            .iter()
            .enumerate()
            .filter(move |(at, _)| self.0[at / 64] >> (at % 64) & 1 == 1)
            .map(|(_, name)| *name)
    }
}

/// Runs `what` and notes in this thread which points it reaches.
///
/// `deviation` is the probability that a site is armed in this run, and that an armed site
/// deviates. Equal `seed` gives equal deviations. They last until [`disarm`].
pub fn watch<T>(deviation: f64, seed: u64, what: impl FnOnce() -> T) -> (T, Reached) {
    /// Restores the hooks of a run around this one, if any, even after a panic.
    struct Outer(Watch);
    impl Drop for Outer {
        fn drop(&mut self) {
            WATCH.with(|watch| {
                watch.is_on.swap(&self.0.is_on);
                watch.reached.swap(&self.0.reached);
                watch.seed.swap(&self.0.seed);
                watch.threshold.swap(&self.0.threshold);
            });
        }
    }
    let _outer = Outer(WATCH.with(Watch::clone));
    WATCH.with(|watch| {
        watch.is_on.set(true);
        watch.reached.set(NO_FLAGS);
        watch.seed.set(seed);
        watch.threshold.set((deviation.clamp(0.0, 1.0) * (1_u64 << 32) as f64) as u64);
    });
    let result = what();
    (result, Reached(WATCH.with(|watch| watch.reached.get())))
}

/// Ends the deviations of this run.
pub fn disarm() {
    WATCH.with(|watch| watch.threshold.set(0));
}

/// Number of a point, for [`sometimes!`](crate::sometimes!).
pub const fn point(name: &str) -> usize {
    place(POINTS, name)
}

/// Number of a site, for [`buggify!`](crate::buggify!). It is a hash of the name, so that a new
/// site does not change the deviations of others.
pub const fn site(name: &str) -> u64 {
    place(SITES, name);
    grapevine_protocol::stable_hash(name.as_bytes())
}

/// The index of `name` in `list`. An unknown name does not compile.
const fn place(list: &[&str], name: &str) -> usize {
    let mut at = 0;
    while at < list.len() {
        if is_equal(list[at], name) {
            return at;
        }
        at += 1;
    }
    panic!("not in the list of coverage.rs")
}

const fn is_equal(a: &str, b: &str) -> bool {
    let a = a.as_bytes();
    let b = b.as_bytes();
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}

/// Records that a point was reached. Use [`sometimes!`](crate::sometimes!) instead. Not inlined,
/// because most points are in code that rarely runs.
#[cold]
#[inline(never)]
pub fn reach(point: usize) {
    WATCH.with(|watch| {
        if watch.is_on.get() {
            let mut reached = watch.reached.get();
            reached[point / 64] |= 1 << (point % 64);
            watch.reached.set(reached);
        }
    });
}

/// Whether to deviate. Use [`buggify!`](crate::buggify!) instead.
#[inline]
pub fn deviates(site: u64, about: &[u64]) -> bool {
    WATCH.with(|watch| watch.threshold.get()) != 0 && draws_deviation(site, about)
}

#[cold]
#[inline(never)]
fn draws_deviation(site: u64, about: &[u64]) -> bool {
    WATCH.with(|watch| {
        let threshold = watch.threshold.get();
        is_armed(site) && draw(watch.seed.get(), site, about) < threshold
    })
}

/// Whether a site may deviate in this run. Use [`is_armed!`](crate::is_armed!) instead.
#[inline]
pub fn is_armed(site: u64) -> bool {
    WATCH.with(|watch| {
        let threshold = watch.threshold.get();
        threshold != 0 && draw(watch.seed.get(), site, &[]) < threshold
    })
}

/// A 32-bit hash of all arguments.
fn draw(seed: u64, site: u64, about: &[u64]) -> u64 {
    let mixed = about.iter().fold(mix(seed ^ mix(site)), |hash, word| mix(hash ^ word));
    mix(mixed ^ about.len() as u64) >> 32
}

/// SplitMix64's step.
fn mix(word: u64) -> u64 {
    let mut z = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// `sometimes!("gap")` records that this point was reached. Outside of a simulation it costs one
/// read of a flag.
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {{
        const POINT: usize = $crate::coverage::point($name);
        $crate::coverage::reach(POINT);
    }};
}

/// `buggify!("flush_late", seed, now)`: whether to deviate at this site. The other arguments name
/// the choice, so that a new choice changes no other.
#[macro_export]
macro_rules! buggify {
    ($name:literal, $($about:expr),+ $(,)?) => {{
        const SITE: u64 = $crate::coverage::site($name);
        $crate::coverage::deviates(SITE, &[$($about),+])
    }};
}

/// `is_armed!("flush_late")`: whether this site may deviate in this run. If not, a core need not
/// ask for each item.
#[macro_export]
macro_rules! is_armed {
    ($name:literal) => {{
        const SITE: u64 = $crate::coverage::site($name);
        $crate::coverage::is_armed(SITE)
    }};
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_name_is_there_once() {
        for list in [POINTS, SITES] {
            assert_eq!(list.iter().collect::<BTreeSet<_>>().len(), list.len());
        }
    }

    #[test]
    fn a_point_counts_while_somebody_watches_and_in_that_run_only() {
        sometimes!("gap");
        let ((), first) = watch(0.0, 0, || sometimes!("pull_retry"));
        sometimes!("draining");
        let ((), second) = watch(0.0, 0, || ());
        assert_eq!(first.names().collect::<Vec<_>>(), ["pull_retry"]);
        assert_eq!(second, Reached::default());
    }

    /// How often two of the sites deviate in a run.
    fn deviations(share: f64, seed: u64) -> [Vec<u64>; 2] {
        let about = |site: fn(u64) -> bool| (0..1_000).filter(|&n| site(n)).collect();
        let both = || [about(|n| buggify!("flush_late", n)), about(|n| buggify!("wish_late", n))];
        watch(share, seed, both).0
    }

    #[test]
    fn nothing_deviates_unless_it_is_armed() {
        assert!(!buggify!("flush_late", 1));
        assert!(deviations(0.0, 1).iter().all(Vec::is_empty));
        assert_eq!(deviations(1.0, 1)[0].len(), 1_000);
        watch(1.0, 1, || {
            assert!(buggify!("flush_late", 1));
            disarm();
            assert!(!buggify!("flush_late", 1));
        });
        let panicked =
            std::panic::catch_unwind(|| watch(1.0, 1, || std::panic::resume_unwind(Box::new(()))));
        assert!(panicked.is_err() && !buggify!("flush_late", 1));
    }

    #[test]
    fn a_quarter_of_the_sites_is_armed_and_deviates_a_quarter_of_the_time() {
        let mut armed = 0;
        let mut both = 0;
        for seed in 0..1_000 {
            let runs = deviations(0.25, seed);
            for deviations in &runs {
                let count = deviations.len();
                assert!(count == 0 || (180..320).contains(&count), "{count}");
                armed += usize::from(count > 0);
            }
            both += usize::from(runs.iter().all(|deviations| !deviations.is_empty()));
        }
        assert!((430..570).contains(&armed), "{armed}");
        assert!((30..100).contains(&both), "independent of each other: {both}");
        assert_eq!(deviations(0.25, 7), deviations(0.25, 7));
    }
}
