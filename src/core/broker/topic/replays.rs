//! Replays, which give a channel the retained messages of chapters again.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{ChapterName, Disk, Finished, LogId, Position, Ranges, ReplayMark};

use crate::Channel;
use crate::Replayed;
use crate::chapter::{ChapterInfo, Role};
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::replay_marks::finished_replays;
use crate::topic::failover::find_record;
use crate::topic::{Topic, Wakes};
use crate::topic_log::TopicLog;

/// Longest time that a channel with `in_order` waits for the next chapter of its replay. That may
/// be stuck at a node without disk space, and new messages must not wait for ever.
const ARRIVAL_WAIT_MAX: Duration = Duration::from_secs(300);

/// The replays of a topic that outlast their seeks.
#[derive(Debug, Default)]
pub(crate) struct TopicReplays {
    /// The replays that are older than any chapter which this node begins from now on.
    earlier: Vec<ReplayMark>,
    /// Those of them that retained messages of the own log get after their export.
    owed_to_own_log: Vec<ReplayMark>,
    /// The channels whose replay waits for retained messages, each with the end of that wait.
    waiting: BTreeMap<ChannelName, Moment>,
}

impl TopicReplays {
    /// Gives a new chapter the marks of the replays that are older.
    pub(crate) fn mark_new(&self, chapter: &mut ChapterInfo) {
        for mark in &self.earlier {
            chapter.replays.skip(*mark);
        }
    }

    /// The entries with those marks, for a chapter that an export writes. If it `has_finished`
    /// messages, it must still get the replays that these have missed in the own log.
    pub(crate) fn earlier(&self, has_finished: bool) -> Finished {
        let is_owed = |mark: &ReplayMark| has_finished && self.owed_to_own_log.contains(mark);
        finished_replays(self.earlier.iter().copied().filter(|mark| !is_owed(mark)))
    }

    /// Notes a replay that has passed the own log over.
    pub(super) fn owe_to_own_log(&mut self, mark: ReplayMark) {
        self.owed_to_own_log.retain(|it| self.earlier.contains(it));
        self.owed_to_own_log.push(mark);
    }

    /// Whether a channel must deliver nothing for now, if it has `in_order`.
    pub(crate) fn is_waiting(&self, channel: &str) -> bool {
        self.waiting.contains_key(channel)
    }
}

/// Why a channel gets the finished records of a chapter.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose<'a> {
    /// An operator has asked for them.
    Request,
    /// Another primary has begun to replay them, and is `done` with some.
    Adoption { done: &'a Ranges },
    /// It has come late, and has missed all but the `received` ones.
    CatchUp { received: &'a Ranges },
}

impl<D: Disk> Topic<D> {
    /// Sets the replays that have been requested so far. Chapters that begin from now on are marked
    /// as having had them, so that no later primary applies them.
    pub fn set_earlier_replays(&mut self, marks: Vec<ReplayMark>) {
        self.replays.earlier = marks;
    }

    /// Whether an attached chapter must still get a replay. Without a retention it never does.
    pub fn awaits_replay(&mut self, name: ChapterName, mark: ReplayMark) -> bool {
        let retains = self.retains_in_chapters();
        let Some(log) = self.logs.id_of(name).and_then(|id| self.logs.get_mut(id)) else {
            return false;
        };
        let Some(chapter) = log.chapter.as_mut() else { return false };
        // No channel has had any of it, so there is nothing to repeat. Its state cannot keep marks.
        let is_backlog = chapter.began_as_backlog && log.high_watermark.seq == 0;
        if is_backlog || !retains && !chapter.is_retained() {
            chapter.replays.skip(mark);
        }
        !chapter.replays.contains(mark)
    }

    /// Marks an attached chapter, so that it gets a replay from no node.
    pub fn skip_replay(&mut self, name: ChapterName, mark: ReplayMark) {
        let log = self.logs.id_of(name).and_then(|id| self.logs.get_mut(id));
        if let Some(chapter) = log.and_then(|log| log.chapter.as_mut()) {
            chapter.replays.skip(mark);
        }
    }

    /// Blocks a channel with `in_order` until [`end_replay_waits`](Self::end_replay_waits). Its
    /// replay would otherwise deliver newer chapters before those that are still to arrive.
    pub fn begin_replay_wait(&mut self, channel: &ChannelName, now: Now) {
        self.replays.waiting.insert(channel.clone(), now.mono + ARRIVAL_WAIT_MAX);
        self.apply_policies();
    }

    /// Whether any channel is blocked in that way.
    pub fn has_replay_waits(&self) -> bool {
        !self.replays.waiting.is_empty()
    }

    /// Ends those waits. While more chapters are expected, it ends only the ones that are overdue.
    pub fn end_replay_waits(&mut self, expects_more: bool, now: Now) {
        let before = self.replays.waiting.len();
        self.replays.waiting.retain(|_, until| expects_more && now.mono < *until);
        if self.replays.waiting.len() < before {
            self.apply_policies();
        }
    }

    /// The records of a log that a replay `from` a position gives to a channel.
    pub(super) fn replayable(&self, channel: &Channel, id: LogId, from: Position) -> Ranges {
        let Some(TopicLog { records, high_watermark, chapter: Some(chapter), .. }) =
            self.logs.get(id)
        else {
            return Ranges::new();
        };
        if !chapter.is_retained() && !self.retains_in_chapters() {
            return Ranges::new();
        }
        let finished = channel.finished_in(id, high_watermark.seq);
        finished.without(&chapter.left_out_of_replay(from.seq)).without(&records.skipped())
    }

    /// Gives a channel the retained records of a chapter again, from a position on. Its replicas
    /// hear of that with the next updates.
    pub(super) fn replay(
        &mut self,
        name: &ChannelName,
        (id, from): (LogId, Position),
        mark: ReplayMark,
        purpose: Purpose<'_>,
        now: Now,
        wakes: &mut Wakes,
    ) {
        // What the channel has finished so far must not count for the replay.
        self.collect_updates();
        let Some(channel) = self.channels.get(name).filter(|_| !name.is_ephemeral()) else {
            return;
        };
        let spared = match purpose {
            Purpose::Request => &Ranges::new(),
            Purpose::Adoption { done: spared } | Purpose::CatchUp { received: spared } => spared,
        };
        let records = self.replayable(channel, id, from).without(spared);
        let retains = self.retains_in_chapters();
        let Some(log) = self.logs.get_mut(id) else { return };
        let (age, end) = (log.age(), log.high_watermark);
        let Some(chapter) = &mut log.chapter else { return };
        if retains && chapter.role == Role::LocalOnly {
            let chapter = chapter.name;
            topic_decision!(self.name, "replays chapter {chapter} once it has a state again");
            return;
        }
        if retains {
            // The retention may be newer than the chapter's last updates.
            chapter.retain_from(log.records.start().seq, end.seq);
        }
        // Without a retention, a chapter keeps finished messages only for a late channel.
        let is_refused = !retains && matches!(purpose, Purpose::Request);
        if chapter.role != Role::Primary || !chapter.is_retained() || is_refused {
            return chapter.replays.skip(mark);
        }

        let mut left_out = chapter.left_out_of_replay(from.seq);
        left_out.union(spared);
        chapter.begin_replay(name, left_out, end.seq, mark);
        let requested = match purpose {
            Purpose::Request | Purpose::Adoption { .. } => records.clone(),
            Purpose::CatchUp { .. } => {
                chapter.mark_catch_up(mark);
                Ranges::new()
            }
        };
        let channel = self.channels.get_mut(name).expect("the channel was just found");
        if channel.cursors().get(id).is_none() {
            let mut cursor = ChannelCursor::new(age, end);
            cursor.is_handed_over = chapter.is_suspended;
            channel.set_cursor(id, cursor);
        }
        channel.replay(id, &Replayed { records, requested }, from, now, wakes);
    }

    /// Goes on with a replay of a chapter that another primary has begun, and of which this node
    /// hears only now. `done` has the records that it has finished.
    pub(crate) fn adopt_replay(
        &mut self,
        id: LogId,
        mark: ReplayMark,
        done: &Ranges,
        now: Now,
        wakes: &mut Wakes,
    ) {
        let Some(log) = self.logs.get_mut(id) else { return };
        let Some(chapter) = log.chapter.as_mut().filter(|it| !it.replays.contains(mark)) else {
            return;
        };
        if *done == Ranges::all() {
            return chapter.replays.skip(mark);
        }
        // Without the channel, the replay waits for its request. That creates the channel.
        let Some(channel) = self.channels.keys().find(|name| mark.is_of(name)).cloned() else {
            return;
        };

        // If the log cannot be read, it is better to begin too early.
        let first = find_record(&mut log.records, done.first_missing(0)).unwrap_or_default();
        let from = first.max(log.records.start()).min(log.high_watermark);
        self.replay(&channel, (id, from), mark, Purpose::Adoption { done }, now, wakes);
    }
}
