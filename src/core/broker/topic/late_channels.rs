//! Gives a channel that comes late to this node the messages since its creation.
//!
//! It gets what the files still have, and the [hold](crate::Hold) keeps those. A channel that is
//! new here begins at an earlier position. One that a subscription has created here meanwhile gets
//! the messages of the gap as pending ones, so that its cursor does not move back.

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use grapevine_protocol::ChannelName;
use grapevine_storage::{ChapterName, Disk, LogId, Position, Ranges, ReplayMark};
use tracing::warn;

use super::cutoff::end_of_older;
use super::look_ahead::look_ahead_in;
use super::replays::Purpose;
use crate::chapter::Role;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::topic::{Topic, Wakes};
use crate::topic_log::{DeferredPublish, TopicLog};

/// A late channel gets no older message. That limits what a wrong clock adds to it.
pub const CATCH_UP_MAX: Duration = Duration::from_secs(3600);

/// A channel that comes within this time is not late, and begins as any other. It is promised no
/// message of its first second, and the clocks of two nodes may differ by the rest of that.
const PROMPT_NS: i64 = 200_000_000;

/// Most messages of a gap that a channel gets. Each takes memory until it is finished.
const GAP_MESSAGES_MAX: usize = 1 << 20;

/// Most chapters of a topic that the hold keeps. Small ones would never reach its limit of bytes.
const HELD_CHAPTERS_MAX: usize = 32;

/// A durable channel that another node has created earlier.
#[derive(Clone, Debug)]
pub struct LateChannel {
    name: ChannelName,
    since: i64,
    lacks_before: Option<i64>,
}

impl LateChannel {
    /// A channel that must get the messages from the wall time `since` on.
    pub const fn new(name: ChannelName, since: i64) -> Self {
        Self { name, since, lacks_before: None }
    }

    /// The same with the stored result of [`Topic::lacks_before`]. It says where the gap ends in
    /// chapters.
    #[must_use]
    pub fn lacking_before(self, lacks_before: Option<i64>) -> Self {
        Self { lacks_before, ..self }
    }
}

/// The wall times between which a channel lacks the messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    since: i64,
    /// `None`: the channel is new here.
    until: Option<i64>,
}

impl Gap {
    pub(crate) fn joined(self, other: Self) -> Self {
        let until = self.until.zip(other.until).map(|(one, other)| one.max(other));
        Self { since: self.since.min(other.since), until }
    }
}

impl<D: Disk> Topic<D> {
    /// Creates the missing ones of these channels together, and gives each its earlier messages.
    /// Returns the new channels. Save the topic afterwards.
    pub fn add_late_channels(
        &mut self,
        channels: &[LateChannel],
        now: Now,
        wakes: &mut Wakes,
    ) -> Vec<ChannelName> {
        let mut created = Vec::new();
        if self.is_exiting {
            return created;
        }
        for channel in channels {
            let is_new = !self.has_channel(&channel.name);
            if is_new {
                self.insert_channel(&channel.name, now);
                created.push(channel.name.clone());
            }
            if let Err(error) = self.catch_up(channel, is_new, now, wakes) {
                self.warn_of_unread(&channel.name, &error);
            }
        }
        // Only now, so that each of them gets the backlog.
        if !created.is_empty() {
            self.release_all(now, wakes);
        }
        created
    }

    /// The wall time before which a channel that has just been created lacks the messages. `None`:
    /// it has them all.
    ///
    /// `now` must be from after the creation. The time of the creation itself is taken before the
    /// lock, so a message that the channel lacks may have a later one.
    pub fn lacks_before(&self, channel: &str, now: Now) -> Option<i64> {
        Some(self.channels.get(channel)?.lacks_before()?.min(now.wall + 1))
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.settings.hold.keeps(&self.name)
    }

    /// The logs whose finished records stay because of the hold.
    pub(super) fn held_logs(&self) -> Vec<LogId> {
        // A log that keeps messages in memory would have to write them.
        let can_hold = !self.is_disk_full && self.logs.own.records.writes_through();
        if !can_hold || !self.is_holding() {
            return Vec::new();
        }
        // A retention decides by itself how long chapters stay.
        let is_held = |id: LogId, log: &TopicLog<D>| {
            !self.retains_in_chapters()
                && !id.is_compacted()
                && !log.records.segments().is_empty()
                && log.role().is_some_and(|role| role != Role::Demoted)
        };
        let chapters = self.logs.oldest_first(is_held).into_iter().rev().take(HELD_CHAPTERS_MAX);
        chapters.chain([LogId::OWN]).collect()
    }

    fn catch_up(
        &mut self,
        channel: &LateChannel,
        is_new: bool,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        mutant!(LateChannelBeginsAtEnd, return Ok(()));
        if now.wall.saturating_sub(channel.since) <= PROMPT_NS {
            return Ok(());
        }
        let since = channel.since.max(now.wall.saturating_sub(CATCH_UP_MAX.as_nanos() as i64));

        // An export that is under way was planned without these messages, and would drop them.
        self.restart_export(now);
        let from = self.first_released_since(LogId::OWN, since, now)?;
        if let Some(created) = self.channels.get_mut(&channel.name).filter(|_| is_new) {
            created.set_lacks_before(created.lacks_before().and(Some(since)));
            self.begin_earlier(&channel.name, (LogId::OWN, from), now, wakes);
            return self.replay_chapters(&channel.name, Gap { since, until: None }, now, wakes);
        }

        // The messages of a gap would come after newer ones, and no limit counts pending messages.
        let rules = self.channels[&channel.name].rules();
        if rules.in_order == Some(true) || rules.drops() {
            return Ok(());
        }
        let began_at = self.channels[&channel.name].began_at();
        self.fill_gap(&channel.name, (LogId::OWN, from), began_at.seq, now, wakes)?;
        // The caller may have looked before this process added the channel, with a later time.
        let added_from = self.channels[&channel.name].lacks_before().filter(|it| *it < now.wall);
        let gap = Gap { since, until: channel.lacks_before.or(added_from) };
        if gap.until.is_some() {
            self.replay_chapters(&channel.name, gap, now, wakes)?;
        }
        Ok(())
    }

    /// The position of the first message in a log that was published at `since` or later, and that
    /// no request has dropped. It is at most the high watermark.
    fn first_released_since(&mut self, id: LogId, since: i64, now: Now) -> io::Result<Position> {
        let retains = self.retains_in_chapters();
        let Some(log) = self.logs.get_mut(id) else { return Ok(Position::default()) };
        // A retention decides by itself where its logs begin.
        if !retains {
            log.records.reopen_released();
        }
        let steps = &self.settings.clock_steps;
        let is_older = |stamp| steps.published(stamp, now) < since;
        let first = end_of_older(&mut log.records, false, is_older)?;
        // With a retention, chapters have the exported records too.
        let start = if retains { log.replay_start() } else { log.records.start() };
        Ok(first.max(start).max(log.emptied_until).min(log.high_watermark))
    }

    /// Lets a channel begin at an earlier position in a log of which it has got nothing.
    fn begin_earlier(
        &mut self,
        name: &ChannelName,
        (id, from): (LogId, Position),
        now: Now,
        wakes: &mut Wakes,
    ) {
        let log = self.logs.get_mut(id).filter(|log| from < log.high_watermark);
        let Some((log, channel)) = log.zip(self.channels.get_mut(name)) else { return };
        debug_assert_eq!(channel.unfinished_in(id), 0, "only a new cursor begins early");

        let mut cursor = ChannelCursor::new(log.age(), from);
        cursor.end = log.high_watermark;
        cursor.deferred_from = log.high_watermark;
        channel.add_released(id, cursor, wakes);
        if id == LogId::OWN {
            channel.set_began_at(from);
        }

        // Until the search has ended, a crash resets deferred messages. So the usual gap is
        // searched before its first delivery, and the rounds go on with a long one.
        look_ahead_in(channel, id, &mut log.records, now);
        self.next_due = self.next_due.min(channel.next_due());
    }

    /// Gives a channel the messages that chapters have got in a gap. That takes a replay, as long
    /// as replicas must hear of it.
    fn replay_chapters(
        &mut self,
        name: &ChannelName,
        gap: Gap,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        let lacks_channel = |_, log: &TopicLog<D>| {
            let Some(chapter) = &log.chapter else { return false };
            // A listed channel has had all of a backlog, unless it has come late itself. If it is
            // new here, it was listed and finished at another node.
            let has_backlog = chapter.began_as_backlog && chapter.received_from(name).is_none();
            let may_lack_beginning = !has_backlog && gap.until.is_some();
            !chapter.is_listed(name) || may_lack_beginning
        };
        for id in self.logs.oldest_first(lacks_channel) {
            self.replay_chapter(name, id, gap, now, wakes)?;
        }

        // After a start, the topic gets its chapters back one by one.
        for (chapter, _) in self.inactive_chapters() {
            self.chapters.await_gap(chapter, name, gap);
        }
        Ok(())
    }

    /// Gives a chapter that was inactive to the channels that have come late meanwhile.
    pub(super) fn fill_awaited_gaps(
        &mut self,
        chapter: ChapterName,
        id: LogId,
        now: Now,
        wakes: &mut Wakes,
    ) {
        for (name, gap) in self.chapters.take_gaps(chapter) {
            if let Err(error) = self.replay_chapter(&name, id, gap, now, wakes) {
                self.warn_of_unread(&name, &error);
            }
        }
    }

    /// Gives a channel the messages that one chapter has got in a gap.
    fn replay_chapter(
        &mut self,
        name: &ChannelName,
        id: LogId,
        gap: Gap,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        let from = self.first_released_since(id, gap.since, now)?;
        let end = gap.until.map(|time| self.first_released_since(id, time, now)).transpose()?;
        let Some(log) = self.logs.get(id).filter(|_| !id.is_compacted()) else { return Ok(()) };
        let Some(chapter) = &log.chapter else { return Ok(()) };
        let received_from = chapter.received_from(name);
        let has_all = from >= end.unwrap_or(log.high_watermark)
            || received_from.is_some_and(|seq| seq <= from.seq);
        if has_all || chapter.role == Role::Demoted {
            return Ok(());
        }

        let (start, high_watermark) = (log.records.start(), log.high_watermark);
        if chapter.role == Role::Primary {
            // A chapter takes each mark once, and a coarse clock gives two gaps the same time.
            let mut marks = (now.wall..).map(|at| ReplayMark::new(name, at));
            let mark =
                marks.find(|it| !chapter.replays.contains(*it)).expect("a chapter has few marks");
            // Without a policy, this retention ends with the replay. It cannot be extended, and the
            // channel may turn out to be older.
            let chapter = self.logs.get_mut(id).and_then(|log| log.chapter.as_mut());
            if let Some(chapter) = chapter.filter(|it| !it.is_retained()) {
                chapter.retain_from(start.seq, high_watermark.seq);
            }
            let received = &Ranges::from_iter(received_from.map(|seq| (seq, u64::MAX)));
            self.replay(name, (id, from), mark, Purpose::CatchUp { received }, now, wakes);
        } else if self.channels.get(name).is_some_and(|it| it.cursors().get(id).is_some()) {
            let until = received_from.unwrap_or(end.unwrap_or(high_watermark).seq);
            self.fill_gap(name, (id, from), until, now, wakes)?;
        } else {
            self.begin_earlier(name, (id, from), now, wakes);
        }
        if let Some(chapter) = self.logs.get_mut(id).and_then(|log| log.chapter.as_mut()) {
            chapter.set_received_from(name, from.seq);
        }
        Ok(())
    }

    fn warn_of_unread(&self, channel: &ChannelName, error: &io::Error) {
        warn!(
            topic = %self.name, %channel, %error,
            "cannot read the messages that a new channel has missed"
        );
    }

    /// Makes the messages of a log pending in a channel that has not had them, from a position up
    /// to the seq `until`.
    fn fill_gap(
        &mut self,
        name: &ChannelName,
        (id, from): (LogId, Position),
        until: u64,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        let Some((log, channel)) = self.logs.get_mut(id).zip(self.channels.get_mut(name)) else {
            return Ok(());
        };
        let next = channel.cursors().get(id).map(|cursor| cursor.next).unwrap_or_default();
        let until = until.min(channel.floor(id, next).seq);
        if from.seq >= until {
            return Ok(());
        }
        let mut ready = Vec::new();
        let mut deferred = Vec::new();
        log.records.read(from, until, &mut |record| {
            match DeferredPublish::of(id, &record, now) {
                Some(publish) => deferred.push(publish),
                None => ready.push(PendingMessage::new(id, &record)),
            }
            if ready.len() + deferred.len() < GAP_MESSAGES_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        let left_out = (until - from.seq).saturating_sub(GAP_MESSAGES_MAX as u64);
        if left_out > 0 {
            warn!(
                topic = %self.name, channel = %name, messages = left_out,
                "a channel has missed too many messages to get them all"
            );
        }

        channel.receive_missed(ready, deferred, wakes);
        if id == LogId::OWN {
            channel.set_began_at(from);
        }
        self.next_due = self.next_due.min(channel.next_due());
        Ok(())
    }
}

#[cfg(test)]
mod tests;
