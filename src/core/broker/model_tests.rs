//! The broker against a naive model: no message lost, none in two places, for random commands,
//! restarts, crashes, power failures and full disks. Channel 2 is ephemeral.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    Batch, CacheBudget, Journal, LockGuard, LogId, LogOptions, MemoryDisk, Mode, SavedChannel,
    TopicFiles,
};
use proptest::prelude::*;

use crate::edge_tests::settings;
use crate::edge_tests::{Owner, Woken, plain};
use crate::{
    ConsumerId, ConsumerSettings, FileOptions, IdSource, Now, PullLimits, StoredTopic, Topic, Wakes,
};

#[derive(Clone, Debug)]
enum Step {
    Publish { count: u8, delay_ms: u16 },
    CreateChannel(u8),
    Pull { channel: u8, consumer: u8, rdy: u8 },
    Finish { channel: u8, pick: u8 },
    Requeue { channel: u8, pick: u8, delay_ms: u16 },
    Touch { channel: u8, pick: u8 },
    Leave { channel: u8, consumer: u8 },
    Pass { ms: u16 },
    Pause(bool),
    EmptyTopic,
    EmptyChannel(u8),
    DeleteChannel(u8),
    Checkpoint,
    Compact { is_thorough: bool },
    Restart { is_clean: bool },
    Sync,
    PowerFailure { keep: u8 },
    Disk { is_failing: bool },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let delay = prop_oneof![3 => Just(0_u16), 1 => 1..2_000_u16];
    let step = prop_oneof![
        6 => (1..20_u8, delay.clone())
            .prop_map(|(count, delay_ms)| Step::Publish { count, delay_ms }),
        1 => (0..3_u8).prop_map(Step::CreateChannel),
        8 => (0..3_u8, 0..2_u8, 1..15_u8)
            .prop_map(|(channel, consumer, rdy)| Step::Pull { channel, consumer, rdy }),
        8 => (0..3_u8, any::<u8>()).prop_map(|(channel, pick)| Step::Finish { channel, pick }),
        3 => (0..3_u8, any::<u8>(), delay)
            .prop_map(|(channel, pick, delay_ms)| Step::Requeue { channel, pick, delay_ms }),
        1 => (0..3_u8, any::<u8>()).prop_map(|(channel, pick)| Step::Touch { channel, pick }),
        1 => (0..3_u8, 0..2_u8).prop_map(|(channel, consumer)| Step::Leave { channel, consumer }),
        3 => (1..3_000_u16).prop_map(|ms| Step::Pass { ms }),
        1 => any::<bool>().prop_map(Step::Pause),
        1 => Just(Step::EmptyTopic),
        1 => (0..3_u8).prop_map(Step::EmptyChannel),
        1 => (0..3_u8).prop_map(Step::DeleteChannel),
        2 => Just(Step::Checkpoint),
        2 => any::<bool>().prop_map(|is_thorough| Step::Compact { is_thorough }),
        1 => any::<bool>().prop_map(|is_clean| Step::Restart { is_clean }),
        2 => Just(Step::Sync),
        1 => any::<u8>().prop_map(|keep| Step::PowerFailure { keep }),
        1 => any::<bool>().prop_map(|is_failing| Step::Disk { is_failing }),
    ];
    proptest::collection::vec(step, 1..120)
}

/// Steps for two channels with some hundred messages. Few of these change between checkpoints.
fn small_steps() -> impl Strategy<Value = Vec<Step>> {
    let delay = || prop_oneof![2 => Just(0_u16), 1 => 1..2_000_u16];
    let step = prop_oneof![
        1 => (1..5_u8, delay()).prop_map(|(count, delay_ms)| Step::Publish { count, delay_ms }),
        2 => (0..2_u8, 0..2_u8, 1..9_u8)
            .prop_map(|(channel, consumer, rdy)| Step::Pull { channel, consumer, rdy }),
        3 => (0..2_u8, any::<u8>()).prop_map(|(channel, pick)| Step::Finish { channel, pick }),
        2 => (0..2_u8, any::<u8>(), delay())
            .prop_map(|(channel, pick, delay_ms)| Step::Requeue { channel, pick, delay_ms }),
        1 => (1..700_u16).prop_map(|ms| Step::Pass { ms }),
        6 => Just(Step::Checkpoint),
        1 => any::<bool>().prop_map(|is_thorough| Step::Compact { is_thorough }),
    ];
    let rare = prop_oneof![
        Just(Step::Restart { is_clean: false }),
        any::<u8>().prop_map(|keep| Step::PowerFailure { keep }),
        any::<bool>().prop_map(|is_failing| Step::Disk { is_failing }),
        Just(Step::EmptyTopic),
        (0..2_u8, 0..2_u8).prop_map(|(channel, consumer)| Step::Leave { channel, consumer }),
    ];
    let begin = [0, 1].map(Step::CreateChannel).into_iter();
    let begin = begin.chain((1..10).map(|i| Step::Publish { count: 20, delay_ms: 500 * i }));
    let begin: Vec<_> = begin.collect();
    let steps = proptest::collection::vec(prop_oneof![60 => step, 1 => rare], 1..200);
    steps.prop_map(move |steps| [begin.clone(), steps].concat())
}

/// Unfinished messages of one channel. Each is in exactly one of these maps.
#[derive(Clone, Debug, Default)]
struct Owed {
    /// Released and not in flight: attempts so far, and earliest delivery time.
    waiting: BTreeMap<u64, (u16, i64)>,
    in_flight: BTreeMap<u64, (u8, u16)>,
}

struct World {
    files: TopicFiles<MemoryDisk>,
    topic: StoredTopic<MemoryDisk>,
    ids: IdSource,
    now: Now,
    /// Not yet released: body number, and earliest delivery time.
    unreleased: Vec<(u64, i64)>,
    channels: BTreeMap<u8, Owed>,
    /// Message ids as last seen, by body number.
    seen_ids: BTreeMap<u64, u64>,
    is_paused: bool,
    published: u64,
    /// False after a crash: a channel may then get finished messages and wrong attempts.
    is_exact: bool,
    /// False after some crashes, which change the topic's depth.
    is_depth_exact: bool,
    is_failing: bool,
    has_failed: bool,
    /// Messages from this number on have not been synced.
    unsynced_from: u64,
    /// Not synced before a restart, so that no later sync need cover them.
    never_synced: BTreeSet<u64>,
    /// Published and not synced before a power failure. They may arrive or not.
    doubtful: BTreeSet<u64>,
}

fn options() -> FileOptions {
    let log = LogOptions {
        mode: Mode::WriteThrough,
        segment_bytes_max: 1_000,
        cache: Arc::new(CacheBudget::new(1 << 20)),
    };
    FileOptions { compacted: log.clone(), log, is_fsync: false }
}

fn topic_name() -> TopicName {
    TopicName::new("t").expect("valid")
}

fn channel_name(channel: u8) -> ChannelName {
    let suffix = if channel == EPHEMERAL { "#ephemeral" } else { "" };
    ChannelName::new(format!("c{channel}{suffix}")).expect("valid")
}

/// The ephemeral channel: it drops what does not fit, and is not saved.
const EPHEMERAL: u8 = 2;

/// Small, so that the ephemeral channel drops messages.
const MEM_QUEUE_SIZE: u64 = 30;

const MSG_TIMEOUT_MS: i64 = 1_000;

impl World {
    fn new() -> Self {
        let [log, compacted, journal] = [(); 3].map(|()| MemoryDisk::default());
        let files = TopicFiles { log, compacted, journal };
        let topic =
            StoredTopic::create(topic_name(), files.clone(), options(), settings(MEM_QUEUE_SIZE))
                .expect("a memory disk opens");
        topic.lock().set_whole_bytes_max(0);
        Self {
            files,
            topic,
            ids: IdSource::new(1, 0),
            now: Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 },
            unreleased: Vec::new(),
            channels: BTreeMap::new(),
            seen_ids: BTreeMap::new(),
            is_paused: false,
            published: 0,
            is_exact: true,
            is_depth_exact: true,
            is_failing: false,
            has_failed: false,
            unsynced_from: 0,
            never_synced: BTreeSet::new(),
            doubtful: BTreeSet::new(),
        }
    }

    fn topic(&self) -> LockGuard<'_, Topic<MemoryDisk>> {
        self.topic.touch();
        self.topic.lock()
    }

    /// How many more messages the ephemeral channel takes.
    fn ephemeral_capacity(&self) -> usize {
        let stats = self.topic().stats(self.now, &|name| name.is_ephemeral());
        let depth = stats.channels.first().map_or(0, |channel| channel.depth);
        MEM_QUEUE_SIZE.saturating_sub(depth) as usize
    }

    /// `ephemeral_capacity`: the value before the topic released anything.
    fn release(&mut self, mut ephemeral_capacity: usize) {
        if self.is_paused || self.channels.is_empty() {
            return;
        }
        for (i, (number, not_before)) in self.unreleased.drain(..).enumerate() {
            ephemeral_capacity += usize::from(not_before != 0 && i < ephemeral_capacity);
            for (&channel, owed) in &mut self.channels {
                if channel != EPHEMERAL || i < ephemeral_capacity {
                    owed.waiting.insert(number, (0, not_before));
                }
            }
        }
    }

    fn expire_model(&mut self, deadlines: &BTreeMap<(u8, u64), i64>) {
        for (&(channel, number), &deadline) in deadlines {
            if deadline <= self.now.wall
                && let Some(owed) = self.channels.get_mut(&channel)
                && let Some((_, attempts)) = owed.in_flight.remove(&number)
            {
                owed.waiting.insert(number, (attempts, 0));
            }
        }
    }

    /// Saves the topic. Checks the channels that this changes in the journal.
    fn save(&self) {
        let read = || Journal::open(self.files.journal.snapshot()).expect("reads").1.channels;
        let before = read();
        if !self.topic.save(self.now, &Owner) {
            return;
        }
        let plain = |mut state: SavedChannel| {
            for pending in
                state.pending.iter_mut().filter(|pending| pending.deliver_at <= self.now.wall)
            {
                pending.deliver_at = 0; // ready in both cases
            }
            state.pending.sort_by_key(|pending| pending.id);
            for cursor in state.cursors.values_mut() {
                cursor.jumps.retain(|jump| jump.at > cursor.next.seq);
            }
            state
        };
        let state_before = |name: &str| before.get(name).and_then(|it| it.state.as_ref());
        for (name, found) in read() {
            let stored = found.state.expect("we wrote it");
            if Some(&stored) != state_before(&name) {
                let state = self.topic.lock().channel_named(&name).saved(self.now);
                assert_eq!(plain(stored), plain(state), "{name}");
            }
        }
    }

    fn fail(&mut self, is_failing: bool) {
        self.is_failing = is_failing;
        self.has_failed |= is_failing;
        let failure = is_failing.then_some(std::io::ErrorKind::StorageFull);
        self.files.log.set_failure(failure);
        self.files.compacted.set_failure(failure);
        // There is disk space for the start of some changes, which a crash then leaves unfinished.
        self.files.journal.set_free_space(is_failing.then_some(100));
        self.topic.rewrite_unsynced(&Owner);
        assert!(is_failing || !self.topic.lock().needs_rewrite(), "the disk is well again");
    }

    fn restart(&mut self) {
        let files = self.files.clone();
        let options = options();
        let loaded = StoredTopic::load(
            topic_name(),
            files,
            options,
            settings(MEM_QUEUE_SIZE),
            self.now,
            &Owner,
        );
        self.topic = loaded.expect("loads").0;
        self.topic.lock().set_whole_bytes_max(0);
    }
}

/// Runs `steps` on the broker and the model. Compares every pull.
fn run(steps: Vec<Step>) {
    let mut world = World::new();
    let mut deadlines: BTreeMap<(u8, u64), i64> = BTreeMap::new();
    let mut joined: BTreeSet<(u8, u8)> = BTreeSet::new();
    let mut wakes = Wakes::default();
    for step in steps {
        step_once(&mut world, &mut deadlines, &mut joined, &mut wakes, step);
    }
    // In the end everything owed arrives.
    world.fail(false);
    world.is_paused = false;
    let capacity = world.ephemeral_capacity();
    world.topic().set_paused(false, world.now, &mut wakes);
    world.release(capacity);
    world.now.mono = world.now.mono + Duration::from_secs(3_600);
    world.now.wall += 3_600_000_000_000;
    world.topic().expire(world.now, &mut wakes);
    world.expire_model(&deadlines);
    deadlines.clear();
    for channel in world.channels.keys().copied().collect::<Vec<_>>() {
        // Both pull, because a message waits for the consumer that was woken for it.
        for consumer in [0, 1].repeat(20) {
            let pull = Step::Pull { channel, consumer, rdy: 200 };
            step_once(&mut world, &mut deadlines, &mut joined, &mut wakes, pull);
            for (number, _) in world.channels[&channel].in_flight.clone() {
                let id = world.seen_ids[&number];
                let (consumer, _) = world.channels[&channel].in_flight[&number];
                let by = ConsumerId(u64::from(consumer));
                world
                    .topic()
                    .finish(&channel_name(channel), by, id, world.now)
                    .expect("in flight for the model means in flight");
                world.channels.get_mut(&channel).expect("there").in_flight.remove(&number);
            }
        }
        let lost = world.channels[&channel].waiting.keys();
        let lost: Vec<_> = lost.filter(|number| !world.doubtful.contains(number)).collect();
        if channel == EPHEMERAL && !world.is_depth_exact {
            continue; // the model does not know how much capacity it had
        }
        assert!(lost.is_empty(), "lost in channel {channel}: {lost:?}");
    }
}

fn step_once(
    world: &mut World,
    deadlines: &mut BTreeMap<(u8, u64), i64>,
    joined: &mut BTreeSet<(u8, u8)>,
    wakes: &mut Wakes,
    step: Step,
) {
    let now = world.now;
    match step {
        Step::Publish { count, delay_ms } => {
            let mut batch = Batch::new();
            let due = match delay_ms {
                0 => 0,
                ms => now.wall + i64::from(ms) * 1_000_000,
            };
            let numbers = world.published..world.published + u64::from(count);
            for number in numbers.clone() {
                batch.push(&number.to_be_bytes(), due);
            }
            let capacity = world.ephemeral_capacity();
            let stored = world.topic().publish(&mut batch, &world.ids, now, wakes);
            assert_eq!(stored.is_err(), world.is_failing, "{stored:?}");
            world.published = numbers.end;
            if stored.is_ok() {
                world.unreleased.extend(numbers.map(|number| (number, due)));
                world.release(capacity);
            } else {
                // They may appear after a crash, if the disk could not cut them off.
                world.never_synced.extend(numbers);
            }
        }
        Step::CreateChannel(channel) => {
            let capacity = if world.channels.contains_key(&channel) {
                world.ephemeral_capacity()
            } else {
                MEM_QUEUE_SIZE as usize
            };
            let name = channel_name(channel);
            if world.topic().create_channel(&name, now, wakes) {
                world.topic.save_channel(&name, now, &Owner);
            }
            world.channels.entry(channel).or_default();
            world.release(capacity);
        }
        Step::Pull { channel, consumer, rdy } => {
            pull(world, deadlines, joined, wakes, channel, consumer, rdy)
        }
        Step::Finish { channel, pick } => answer(world, channel, pick, |world, by, id, number| {
            world.topic().finish(&channel_name(channel), by, id, now).expect("in flight");
            world.channels.get_mut(&channel).expect("there").in_flight.remove(&number);
        }),
        Step::Requeue { channel, pick, delay_ms } => {
            answer(world, channel, pick, |world, by, id, number| {
                let delay = Duration::from_millis(delay_ms.into());
                let mut wakes = Wakes::default();
                world
                    .topic()
                    .requeue(&channel_name(channel), by, id, delay, now, &mut wakes)
                    .expect("in flight");
                let owed = world.channels.get_mut(&channel).expect("there");
                let (_, attempts) = owed.in_flight.remove(&number).expect("in flight");
                let due = now.wall + i64::from(delay_ms) * 1_000_000;
                owed.waiting.insert(number, (attempts, if delay_ms == 0 { 0 } else { due }));
            });
        }
        Step::Touch { channel, pick } => {
            let mut touched = None;
            answer(world, channel, pick, |world, by, id, number| {
                world.topic().touch(&channel_name(channel), by, id, None, now).expect("in flight");
                touched = Some(number);
            });
            if let Some(number) = touched {
                deadlines.insert((channel, number), now.wall + MSG_TIMEOUT_MS * 1_000_000);
            }
        }
        Step::Leave { channel, consumer } => {
            let was_joined = joined.remove(&(channel, consumer));
            let by = ConsumerId(u64::from(consumer));
            world.topic().unsubscribe(&channel_name(channel), by, now, wakes);
            let is_empty = !joined.iter().any(|joined| joined.0 == channel);
            if channel == EPHEMERAL && was_joined && is_empty {
                world.channels.remove(&channel);
                world.topic.save_channel(&channel_name(channel), now, &Owner);
            }
            if let Some(owed) = world.channels.get_mut(&channel) {
                let pending: Vec<_> = owed
                    .in_flight
                    .iter()
                    .filter(|(_, pending)| pending.0 == consumer)
                    .map(|(n, h)| (*n, h.1))
                    .collect();
                for (number, attempts) in pending {
                    owed.in_flight.remove(&number);
                    owed.waiting.insert(number, (attempts, 0));
                }
            }
        }
        Step::Pass { ms } => {
            world.now.mono = now.mono + Duration::from_millis(ms.into());
            world.now.wall += i64::from(ms) * 1_000_000;
            world.topic().expire(world.now, wakes);
            world.expire_model(deadlines);
        }
        Step::Pause(is_paused) => {
            let capacity = world.ephemeral_capacity();
            world.topic().set_paused(is_paused, now, wakes);
            world.is_paused = is_paused;
            world.release(capacity);
            world.save();
        }
        Step::EmptyTopic => {
            world.topic().empty();
            world.unreleased.clear();
            world.save();
        }
        Step::EmptyChannel(channel) => {
            world.topic().empty_channel(&channel_name(channel), wakes);
            if let Some(owed) = world.channels.get_mut(&channel) {
                *owed = Owed::default();
            }
            world.save();
        }
        Step::DeleteChannel(channel) => {
            let name = channel_name(channel);
            if world.topic().delete_channel(&name).is_some() {
                world.topic.save_channel(&name, now, &Owner);
            }
            world.channels.remove(&channel);
            joined.retain(|joined| joined.0 != channel);
        }
        Step::Checkpoint => world.save(),
        Step::Compact { is_thorough } => {
            world.topic.round(is_thorough, now, &Owner);
        }
        Step::Restart { is_clean } => restart(world, joined, is_clean),
        Step::Sync => {
            if world.topic.sync(LogId::OWN, &Owner).is_ok() {
                world.unsynced_from = world.published;
            }
        }
        Step::PowerFailure { keep } => {
            world.doubtful.extend(world.unsynced_from..world.published);
            world.doubtful.append(&mut world.never_synced);
            world.is_depth_exact = false;
            let mut kept = |unsynced: u64| unsynced * u64::from(keep) / 255;
            world.files.log.crash(&mut kept);
            world.files.compacted.crash(&mut kept);
            world.files.journal.crash(&mut kept);
            restart(world, joined, false);
        }
        Step::Disk { is_failing } => world.fail(is_failing),
    }
    compare_depths(world);
}

fn restart(world: &mut World, joined: &mut BTreeSet<(u8, u8)>, is_clean: bool) {
    world.never_synced.extend(world.unsynced_from..world.published);
    world.unsynced_from = world.published;
    let had_ephemeral = world.channels.remove(&EPHEMERAL).is_some();
    if is_clean {
        world.topic.save_last(world.now, &Owner);
    }
    if !is_clean || world.has_failed {
        world.is_exact = false;
        // Messages sent to it, or emptied while nothing could be written, may be in the topic.
        world.is_depth_exact &= !had_ephemeral && !world.has_failed;
    }
    joined.clear();
    world.restart();
    // Changes made while nothing could be written may be lost.
    let before = world.channels.len();
    let topic = world.topic.lock();
    world.channels.retain(|&channel, _| topic.has_channel(&channel_name(channel)));
    let is_paused = topic.is_paused();
    drop(topic);
    if world.channels.len() < before || is_paused != world.is_paused {
        world.is_paused = is_paused;
        world.is_depth_exact = false;
        world.doubtful.extend(0..world.published);
        world.release(MEM_QUEUE_SIZE as usize);
    }
    for owed in world.channels.values_mut() {
        for (number, (_, attempts)) in std::mem::take(&mut owed.in_flight) {
            owed.waiting.insert(number, (attempts, 0));
        }
    }
}

fn pull(
    world: &mut World,
    deadlines: &mut BTreeMap<(u8, u64), i64>,
    joined: &mut BTreeSet<(u8, u8)>,
    wakes: &mut Wakes,
    channel: u8,
    consumer: u8,
    rdy: u8,
) {
    if !world.channels.contains_key(&channel) {
        return;
    }
    let name = channel_name(channel);
    let by = ConsumerId(u64::from(consumer));
    let now = world.now;
    if joined.insert((channel, consumer)) {
        let timeout = Duration::from_millis(MSG_TIMEOUT_MS.unsigned_abs());
        let usual = plain(by, Arc::new(Woken::default()), timeout);
        let settings = ConsumerSettings { is_topology_aware: true, ..usual };
        world.topic().subscribe(&name, settings).expect("subscribes");
    }
    world.topic().set_ready(&name, by, rdy.into());
    let limits = PullLimits { messages_max: 100, bytes_max: 1 << 20 };
    let mut got = Vec::new();
    world
        .topic()
        .pull(&name, by, limits, now, wakes, &mut |message| {
            let number = u64::from_be_bytes(message.body.try_into().expect("eight bytes"));
            got.push((number, message.id, message.attempts));
        })
        .expect("the disk is fine");
    let owed = world.channels.get_mut(&channel).expect("there");
    for (number, id, attempts) in got {
        world.seen_ids.insert(number, id);
        assert!(!owed.in_flight.contains_key(&number), "{number} was in flight already");
        let waiting = owed.waiting.remove(&number);
        if world.is_exact {
            let (before, not_before) = waiting.expect("delivered what is not owed");
            assert_eq!(attempts, before + 1, "attempts of {number}");
            assert!(not_before <= now.wall, "{number} came before its time");
        }
        owed.in_flight.insert(number, (consumer, attempts));
        deadlines.insert((channel, number), now.wall + MSG_TIMEOUT_MS * 1_000_000);
    }
}

fn answer(
    world: &mut World,
    channel: u8,
    pick: u8,
    act: impl FnOnce(&mut World, ConsumerId, u64, u64),
) {
    let Some(owed) = world.channels.get(&channel) else { return };
    if owed.in_flight.is_empty() {
        return;
    }
    let index = usize::from(pick) % owed.in_flight.len();
    let (&number, &(consumer, _)) = owed.in_flight.iter().nth(index).expect("within");
    let id = world.seen_ids[&number];
    act(world, ConsumerId(consumer.into()), id, number);
}

/// Compares depths, in-flight and deferred counts with the model, unless a crash blurred them.
fn compare_depths(world: &mut World) {
    let stats = world.topic().stats(world.now, &|_| true);
    if world.is_depth_exact {
        assert_eq!(stats.depth, world.unreleased.len() as u64, "topic depth");
    }
    if !world.is_exact {
        return;
    }
    for channel in stats.channels {
        let number: u8 = channel.name[1..2].parse().expect("our names");
        let owed = &world.channels[&number];
        assert_eq!(channel.in_flight_count, owed.in_flight.len() as u64, "in flight");
        let total = channel.depth + channel.deferred_count;
        assert_eq!(total, owed.waiting.len() as u64, "depth and deferred of {}", channel.name);
    }
}

#[test]
fn a_refused_message_that_a_crash_brings_back_may_be_lost_in_a_power_failure() {
    run(vec![
        Step::Publish { count: 1, delay_ms: 0 },
        Step::Sync,
        Step::Disk { is_failing: true },
        Step::Publish { count: 2, delay_ms: 0 },
        Step::Sync,
        Step::Restart { is_clean: false },
        Step::CreateChannel(1),
        Step::Pull { channel: 1, consumer: 0, rdy: 2 },
        Step::CreateChannel(1),
        Step::PowerFailure { keep: 4 },
    ]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn no_message_is_lost_or_in_two_places_whatever_happens(steps in steps()) {
        run(steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10))]

    #[test]
    fn changes_on_the_disk_add_up_to_what_a_channel_holds(steps in small_steps()) {
        run(steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    #[ignore = "a long run; .ci/run runs it"]
    fn long_run_of_any_steps(steps in steps()) {
        run(steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    #[ignore = "a long run; .ci/run runs it"]
    fn long_run_of_small_steps(steps in small_steps()) {
        run(steps);
    }
}
