//! The replays that operators have requested, and checks of the rules R19 to R21.
//!
//! A replay *owes* its channel the messages that it surely includes. It *covers* those that it may
//! include, which are a few more: a request takes time to reach all nodes. The other rules
//! allow one more delivery of a message for each replay that covers it.

mod replay;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::replay::Replay;
use super::Subscription;
use crate::oracle::Rule;
use crate::outcome::Violation;

const REPLAYED: Rule = Rule::new("R19", "replayed");
const REPLAYED_ONCE: Rule = Rule::new("R20", "replayed-once");
const REPLAYED_IN_ORDER: Rule = Rule::new("R21", "replayed-in-order");

/// After this long without a fault, all nodes have saved a FIN or applied a replay, in ns.
const SETTLE_NS: u64 = 4_000_000_000;

/// A channel that has delivered nothing for this long is not working off a replay, in ns.
const DELIVERY_GAP_NS_MAX: u64 = 10_000_000_000;

type Result = std::result::Result<(), Violation>;

/// A message that a node has stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Published {
    pub(crate) topic: u32,
    /// In ns of the run.
    pub(crate) at: u64,
    /// By the wall clock of that node, in ns.
    pub(crate) wall: i64,
    pub(crate) is_deferred: bool,
    /// The time of the run up to which it is retained, if that node has had the retention.
    pub(crate) retained_until: Option<u64>,
}

/// How far a channel is with a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Progress {
    Delivered,
    /// A node has accepted its FIN at this time (ns of the run).
    Finished(u64),
    /// Its FIN has had time to reach all replicas and their disks.
    Settled,
}

/// The replays of a run, and the messages that they may include.
#[derive(Debug, Default)]
pub(crate) struct ReplayLedger {
    replays: Vec<Replay>,
    messages: BTreeMap<u64, Published>,
    /// By message and channel.
    progress: BTreeMap<(u64, u32), Progress>,
    /// The messages and channels with a FIN that may still settle.
    recent_finishes: Vec<(u64, u32)>,
    /// Those of them that had a lease. A primary that is down learns of such a FIN later.
    finished_leases: BTreeSet<(u64, u32)>,
    /// The messages and channels for which a replay has undone a FIN.
    reopened: BTreeSet<(u64, u32)>,
    /// The last delivery of each topic and channel, in ns of the run.
    last_deliveries: BTreeMap<(u32, u32), u64>,
    /// The finished messages that a node has deleted for lack of disk space.
    deleted_for_space: BTreeSet<u64>,
    /// The messages of which a node with a low disk may have given up its replica.
    on_low_disks: BTreeSet<u64>,
    /// The last time at which a node was seen to be away or leaving, in ns of the run.
    last_absence: u64,
}

impl ReplayLedger {
    pub(crate) const fn count(&self) -> usize {
        self.replays.len()
    }

    /// Notes a batch that a node has stored.
    pub(crate) fn stored(&mut self, numbers: &[u64], published: Published) {
        self.messages.extend(numbers.iter().map(|&number| (number, published)));
    }

    /// Notes a request that a node has accepted.
    pub(crate) fn requested(&mut self, mut replay: Replay) {
        for &(number, channel) in &self.finished_leases {
            if self.messages.get(&number).is_some_and(|it| replay.is_of(it.topic, channel)) {
                replay.note_spared(number);
            }
        }
        self.replays.push(replay);
    }

    /// Whether an operator has requested any replay of a channel.
    pub(crate) fn has_replay(&self, topic: u32, channel: u32) -> bool {
        self.replays.iter().any(|replay| replay.is_of(topic, channel))
    }

    /// Notes that node `to` has got the settings of node `from`.
    pub(crate) fn settings_sent(&mut self, from: usize, to: usize, now: u64) {
        for replay in self.replays.iter_mut().filter(|replay| replay.is_known_at(from)) {
            replay.note_known(to, now);
        }
    }

    /// Notes that a node has lost its disk, and the settings on it.
    pub(crate) fn disk_lost(&mut self, node: usize) {
        for replay in &mut self.replays {
            replay.note_forgotten(node);
        }
    }

    /// Notes finished messages that a node deletes for lack of disk space.
    pub(crate) fn deleted_for_space(&mut self, numbers: impl IntoIterator<Item = u64>) {
        self.deleted_for_space.extend(numbers);
    }

    /// Notes the messages on a disk that is too low to keep replicas of retained ones.
    pub(crate) fn on_low_disk(&mut self, numbers: impl IntoIterator<Item = u64>) {
        self.on_low_disks.extend(numbers);
    }

    /// Whether a message may have had fewer replicas than it was promised, for lack of disk space.
    pub(crate) fn was_on_low_disk(&self, number: u64) -> bool {
        self.on_low_disks.contains(&number)
    }

    /// Notes that a node is away or leaving.
    pub(crate) const fn note_absence(&mut self, now: u64) {
        self.last_absence = now;
    }

    /// Settles the replays and the FINs for which the cluster has had time. All nodes run, and no
    /// fault has been active since `quiet_since`.
    pub(crate) fn settle(&mut self, quiet_since: u64, now: u64) {
        let whole_since = quiet_since.max(self.last_absence);
        let Some(until) = now.checked_sub(SETTLE_NS).filter(|until| whole_since <= *until) else {
            return;
        };
        for replay in &mut self.replays {
            replay.settle_if_before(until, now);
        }
        for key in std::mem::take(&mut self.recent_finishes) {
            match self.progress[&key] {
                Progress::Finished(at) if at > until => self.recent_finishes.push(key),
                Progress::Finished(at) if at >= whole_since => {
                    self.progress.insert(key, Progress::Settled);
                }
                // A fault may have taken an earlier FIN before any other node had it.
                Progress::Finished(_) | Progress::Delivered | Progress::Settled => {}
            }
        }
        self.finished_leases.retain(|key| self.recent_finishes.contains(key));
    }

    fn covering(&self, number: u64, channel: u32) -> impl Iterator<Item = &Replay> {
        let message = self.messages.get(&number);
        self.replays.iter().filter(move |it| message.is_some_and(|of| it.covers(of, channel)))
    }

    fn covering_mut(&mut self, number: u64, channel: u32) -> impl Iterator<Item = &mut Replay> {
        let message = self.messages.get(&number);
        self.replays.iter_mut().filter(move |it| message.is_some_and(|of| it.covers(of, channel)))
    }

    /// Whether any replay may bring a message to a channel.
    pub(crate) fn covers(&self, number: u64, channel: u32) -> bool {
        self.covering(number, channel).next().is_some()
    }

    fn interrupting(&self, number: u64, channel: u32) -> impl Iterator<Item = &Replay> {
        let message = self.messages.get(&number);
        self.replays.iter().filter(move |it| message.is_some_and(|of| it.interrupts(of, channel)))
    }

    /// Whether any replay may take a message from the consumers of a channel.
    pub(crate) fn interrupts(&self, number: u64, channel: u32) -> bool {
        self.interrupting(number, channel).next().is_some()
    }

    /// Whether a replay may have taken a message from a consumer that got it at `since`.
    pub(crate) fn may_have_taken_back(&self, from: Subscription, number: u64, since: u64) -> bool {
        self.interrupting(number, from.channel).any(|it| it.may_apply_after(from.node, since))
    }

    /// Whether a node may still begin a message anew, because of a replay.
    pub(crate) fn may_restart(&self, at: Subscription, number: u64) -> bool {
        self.interrupting(number, at.channel).any(|it| it.may_restart(at.node, number))
    }

    /// Notes that a node begins a message anew. Each replay allows that once.
    pub(crate) fn restarted(&mut self, at: Subscription, number: u64) {
        let Some(message) = self.messages.get(&number) else { return };
        let mut replays = self.replays.iter_mut().filter(|it| it.interrupts(message, at.channel));
        if let Some(replay) = replays.find(|it| it.may_restart(at.node, number)) {
            replay.note_restarted(at.node, number);
        }
    }

    /// Whether a replay may still undo the FIN of a message.
    pub(crate) fn may_reopen(&self, number: u64, channel: u32) -> bool {
        self.covering(number, channel).any(|it| it.may_reopen(number))
    }

    /// Notes that a node delivers a finished message because of a replay, which allows that once.
    pub(crate) fn reopened(&mut self, to: Subscription, number: u64) {
        self.reopened.insert((number, to.channel));
        self.progress.remove(&(number, to.channel));
        // A node that has not heard of the request may deliver the message for another reason.
        let mut replays = self.covering_mut(number, to.channel);
        if let Some(replay) = replays.find(|it| it.may_reopen(number) && it.is_known_at(to.node)) {
            replay.note_reopened(number);
        }
    }

    /// Whether a replay has ever undone a FIN of a message.
    fn was_reopened(&self, number: u64, channel: u32) -> bool {
        self.reopened.contains(&(number, channel))
    }

    /// R21: checks that a message which only a replay can bring does not pass the one `before` it.
    pub(crate) fn passes_none(&self, to: Subscription, number: u64, before: u64) -> Result {
        let replay = self.covering(number, to.channel).find(|it| it.may_reopen(number));
        let is_awaited = replay.is_some_and(|it| self.still_owes(it, before, u64::MAX));
        if is_awaited {
            let what = format!("channel=c{} message={number} passes={before}", to.channel);
            return Err(REPLAYED_IN_ORDER.broken(to.node, what));
        }
        Ok(())
    }

    /// R20: checks that a message whose replay is finished does not come again.
    pub(crate) fn is_not_finished(&self, to: Subscription, number: u64) -> Result {
        let is_settled = self.progress.get(&(number, to.channel)) == Some(&Progress::Settled);
        if is_settled && self.was_reopened(number, to.channel) {
            let what = format!("topic=m{:03} channel=c{} message={number}", to.topic, to.channel);
            return Err(REPLAYED_ONCE.broken(to.node, what));
        }
        Ok(())
    }

    /// Notes a delivery.
    pub(crate) fn delivered(&mut self, to: Subscription, number: u64, now: u64) {
        self.progress.insert((number, to.channel), Progress::Delivered);
        self.last_deliveries.insert((to.topic, to.channel), now);
        for replay in self.replays.iter_mut().filter(|it| it.is_of(to.topic, to.channel)) {
            replay.note_delivered(number);
        }
    }

    /// Notes a FIN that a node has accepted.
    pub(crate) fn finished(&mut self, number: u64, channel: u32, now: u64) {
        if let Some(progress) = self.progress.get_mut(&(number, channel)) {
            *progress = Progress::Finished(now);
            self.recent_finishes.push((number, channel));
        }
    }

    /// Notes the end of a job with a lease.
    pub(crate) fn finished_lease(&mut self, number: u64, topic: u32, channel: u32) {
        self.finished_leases.insert((number, channel));
        self.spare(number, topic, channel);
    }

    /// Notes the end of a job that the replays so far have left with its worker.
    pub(crate) fn spare(&mut self, number: u64, topic: u32, channel: u32) {
        for replay in self.replays.iter_mut().filter(|replay| replay.is_of(topic, channel)) {
            replay.note_spared(number);
        }
    }

    /// Whether a replay has brought a message to a channel, which has not finished it since.
    pub(crate) fn is_unfinished(&self, number: u64, channel: u32) -> bool {
        self.progress.get(&(number, channel)) == Some(&Progress::Delivered)
            && self.covers(number, channel)
    }

    /// Whether a replay owes a message that it has not delivered. `now` is in ns of the run.
    fn still_owes(&self, replay: &Replay, number: u64, now: u64) -> bool {
        self.messages.get(&number).is_some_and(|message| replay.owes(message, now))
            && !replay.has_delivered(number)
            && !replay.has_spared(number)
            && !self.deleted_for_space.contains(&number)
    }

    /// R19: each replay has delivered what it owes. `must_exist`: whether a message was
    /// acknowledged, and no fault was allowed to destroy it. `records_of`: the records with the
    /// same dedup id as one, of which a home delivers any.
    pub(crate) fn all_delivered(
        &self,
        now: u64,
        must_exist: impl Fn(u64) -> bool,
        records_of: impl Fn(u64) -> Vec<u64>,
    ) -> Result {
        for replay in &self.replays {
            let last = self.last_deliveries.get(&replay.queue());
            if last.is_some_and(|last| now - last < DELIVERY_GAP_NS_MAX) {
                continue;
            }

            let is_missing = |number: &u64| {
                must_exist(*number)
                    && records_of(*number).iter().all(|it| self.still_owes(replay, *it, now))
            };
            let missing = Vec::from_iter(self.messages.keys().copied().filter(is_missing));
            if let Some(first) = missing.first() {
                let what = format!("{replay} message={first} never-came missing={}", missing.len());
                return Err(REPLAYED.broken(replay.requested_at_node(), what));
            }
        }
        Ok(())
    }
}
