//! A search through all messages of a channel or a topic, in short steps.
//!
//! Consumers go on between the steps, and a message that changes its state could slip past a
//! search of one state after the other. So the first steps for a channel note, without I/O, where
//! its messages are. The other steps read those records, and show the state of that moment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Disk, LogId, Position, Record};

use super::matches::{Match, Matches, Place, SearchFilter};
use super::span::{STEP_BYTES_MAX, Span};
use super::{JobFilter, MessageState, PeekLimits, Seen, ShownId, due_and_consumer, state_of};
use crate::ConsumerId;
use crate::clock::Now;
use crate::id_index::WantedId;
use crate::in_flight::PendingMessage;
use crate::pending_messages::{PendingMessages, Slot};
use crate::topic::Topic;
use crate::topic_log::Age;

/// The extra bytes that a pending message is charged, because each needs its own read.
const PENDING_READ_BYTES: usize = 1 << 10;

/// Most deferred messages that one step notes.
const NOTED_MAX: usize = 4_096;

/// Where a search looks.
#[derive(Debug)]
enum Source {
    Channel(ChannelName),
    /// The pending messages of a channel whose records were gone. Compaction may have moved them.
    Moved(ChannelName),
    /// The messages that the topic holds back, because it is paused or has no channel.
    Backlog(ShownId),
}

/// A pending message whose body is not read yet.
#[derive(Debug)]
struct Candidate {
    pending: PendingMessage,
    slot: Slot,
    due: i64,
    consumer: Option<ConsumerId>,
}

/// How far the pending messages of a channel are noted.
#[derive(Debug)]
struct Noting {
    channel: ChannelName,
    /// The ids to note. Empty: any.
    only: BTreeSet<u64>,
    /// The candidates in each state.
    counts: [usize; 3],
    /// The last deferred message.
    last: Option<Slot>,
    /// Whether the delay of a message may have ended before it was noted.
    was_overtaken: bool,
}

/// A search that is under way.
#[derive(Debug)]
pub struct Search {
    matches: Matches,
    sources: VecDeque<Source>,
    /// What is left of the current source.
    noting: Option<Noting>,
    candidates: VecDeque<Candidate>,
    spans: VecDeque<Span>,
    /// The ids of the candidates whose records were gone.
    missed: BTreeSet<u64>,
    /// The logs as they were when their positions were noted. An id may pass to another log.
    logs: BTreeMap<LogId, Age>,
    /// The place of the last match that its channel had not read.
    unread: Option<(LogId, Position)>,
    total: u64,
    is_in_backlog: bool,
}

impl Search {
    /// A search in these channels, one after the other.
    pub fn new(channels: Vec<ChannelName>, filter: SearchFilter) -> Self {
        let sources = |name: ChannelName| [Source::Channel(name.clone()), Source::Moved(name)];
        Self {
            matches: Matches::new(filter),
            sources: channels.into_iter().flat_map(sources).collect(),
            noting: None,
            candidates: VecDeque::new(),
            spans: VecDeque::new(),
            missed: BTreeSet::new(),
            logs: BTreeMap::new(),
            unread: None,
            total: 0,
            is_in_backlog: false,
        }
    }

    /// A search for the [place](Self::unread_place) of one message.
    pub fn for_id(channel: ChannelName, id: u64) -> Self {
        let limits = PeekLimits { messages_max: 1, body_bytes_max: 0 };
        Self::new(vec![channel], SearchFilter { state: None, id: Some(id), body: None, limits })
    }

    /// A search without a limit. Call [`take_matches`](Self::take_matches) after each step.
    pub(super) fn for_jobs(channel: ChannelName, filter: JobFilter) -> Self {
        let limits = PeekLimits { messages_max: usize::MAX, body_bytes_max: 0 };
        let any = SearchFilter { state: None, id: None, body: None, limits };
        let mut search = Self::new(vec![channel], any);
        search.matches.select_jobs(filter);
        search
    }

    pub(super) fn take_matches(&mut self) -> Vec<Match> {
        self.matches.take_jobs()
    }

    /// Whether it has got to the messages that the topic holds back.
    pub(super) const fn is_in_backlog(&self) -> bool {
        self.is_in_backlog
    }

    /// Also searches the messages that the topic holds back.
    #[must_use]
    pub fn with_backlog(mut self, shown_id: ShownId) -> Self {
        self.sources.push_back(Source::Backlog(shown_id));
        self
    }

    /// Whether no step is left.
    pub fn is_over(&self) -> bool {
        self.sources.is_empty()
            && self.noting.is_none()
            && self.candidates.is_empty()
            && self.spans.is_empty()
    }

    /// The messages in this state that are found so far.
    pub fn found(&self, state: MessageState) -> &[Seen] {
        self.matches.in_state(state)
    }

    /// The number of messages to look at, in the channels that the search has reached.
    pub const fn total(&self) -> u64 {
        self.total
    }

    /// How many of those it has looked at.
    pub fn searched(&self) -> u64 {
        self.matches.offered().min(self.total)
    }

    /// The record of the last match that its channel had not read.
    pub fn unread_place<D: Disk>(&self, topic: &Topic<D>) -> Option<(LogId, Position)> {
        self.unread.filter(|(log_id, _)| self.is_same_log(topic, *log_id))
    }

    /// Takes the next step. The topic may change between two steps.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn step<D: Disk>(&mut self, topic: &mut Topic<D>, now: Now) -> io::Result<()> {
        if topic.is_exiting {
            return Err(io::Error::other("the topic was closed during a search"));
        }
        if let Some(noting) = self.noting.take() {
            if let Some(channel) = topic.channels.get(&*noting.channel) {
                self.note_deferred(channel.pending(), noting, now);
            }
            return Ok(());
        }
        if !self.candidates.is_empty() {
            return self.read_candidates(topic);
        }
        if let Some(span) = self.spans.pop_front() {
            return self.read_span(topic, span, now);
        }
        if let Some((Source::Channel(name), wanted)) =
            self.sources.front().zip(self.matches.wanted_id())
            && topic.has_index_for(name, &wanted)
        {
            return self.look_up(topic, &name.clone(), &wanted, now);
        }
        if let Some(source) = self.sources.pop_front() {
            self.begin(topic, source, now);
        }
        Ok(())
    }

    /// Takes a step in a channel whose messages an index finds.
    fn look_up<D: Disk>(
        &mut self,
        topic: &mut Topic<D>,
        channel: &ChannelName,
        wanted: &WantedId,
        now: Now,
    ) -> io::Result<()> {
        if !topic.complete_indexes()? {
            return Ok(());
        }
        self.sources.pop_front();
        self.logs = topic.logs.iter().map(|(log_id, log)| (log_id, log.age())).collect();
        let offered = self.matches.offered();
        self.unread = topic.offer_by_id(channel, wanted, &mut self.matches, now)?.or(self.unread);
        self.total += self.matches.offered() - offered;
        Ok(())
    }

    fn is_same_log<D: Disk>(&self, topic: &Topic<D>, log_id: LogId) -> bool {
        topic.logs.get(log_id).is_some_and(|log| self.logs.get(&log_id) == Some(&log.age()))
    }

    /// Notes where the messages of a source are.
    fn begin<D: Disk>(&mut self, topic: &Topic<D>, source: Source, now: Now) {
        let missed = std::mem::take(&mut self.missed);
        match source {
            Source::Channel(name) => {
                let Some(channel) = topic.channels.get(&*name) else { return };
                self.begin_noting(channel.pending(), name, BTreeSet::new(), now);
                for log_id in channel.cursors().with_unread() {
                    if let Some(cursor) = channel.cursors().get(log_id) {
                        self.spans.extend(Span::of_cursor(log_id, cursor));
                        self.total += cursor.depth();
                    }
                }
            }
            Source::Moved(_) if missed.is_empty() => return,
            Source::Moved(name) => {
                let Some(channel) = topic.channels.get(&*name) else { return };
                self.begin_noting(channel.pending(), name, missed, now);
            }
            Source::Backlog(shown_id) => {
                self.is_in_backlog = true;
                for log_id in topic.logs.with_backlog() {
                    if let Some(log) = topic.logs.get(log_id) {
                        self.spans.push_back(Span::of_backlog(log_id, log, shown_id));
                        self.total += log.backlog();
                    }
                }
            }
        }
        self.logs = topic.logs.iter().map(|(log_id, log)| (log_id, log.age())).collect();
    }

    /// Notes the pending messages that are not deferred. Consumers and the window of `in_order`
    /// keep them few, as a rule.
    fn note_undeferred(&mut self, all: &PendingMessages, noting: &mut Noting, now: Now) {
        let is_undeferred = |(slot, _): &(Slot, _)| !matches!(slot, Slot::Deferred(..));
        for (slot, pending) in all.iter().take_while(is_undeferred).chain(all.iter_held()) {
            self.note(all, slot, pending, noting, now);
        }
    }

    /// Notes the next deferred messages, of which there may be millions.
    fn note_deferred(&mut self, all: &PendingMessages, mut noting: Noting, now: Now) {
        if matches!(noting.last, Some(Slot::Deferred(due, ..)) if due <= now.mono) {
            noting.was_overtaken = true;
        }
        let mut count = 0;
        for (slot, pending) in all.deferred_after(noting.last).take(NOTED_MAX) {
            if self.has_enough(&noting, MessageState::Deferred) {
                break;
            }
            if !pending.is_held {
                self.note(all, slot, pending, &mut noting, now);
            }
            noting.last = Some(slot);
            count += 1;
        }
        if count == NOTED_MAX {
            self.noting = Some(noting);
        } else if noting.was_overtaken {
            self.note_undeferred(all, &mut noting, now);
        }
    }

    fn has_enough(&self, noting: &Noting, state: MessageState) -> bool {
        let missing = self.matches.missing(state);
        missing == 0 || !self.matches.may_need_all() && noting.counts[state as usize] >= missing
    }

    fn note(
        &mut self,
        all: &PendingMessages,
        slot: Slot,
        pending: &PendingMessage,
        noting: &mut Noting,
        now: Now,
    ) {
        let state = state_of(slot, pending);
        let is_meant = noting.only.is_empty() || noting.only.contains(&pending.id);
        if is_meant && self.matches.may_want(state, pending.id) && !self.has_enough(noting, state) {
            noting.counts[state as usize] += 1;
            self.total += 1;
            let (due, consumer) = due_and_consumer(all, slot, now);
            self.candidates.push_back(Candidate { pending: pending.clone(), slot, due, consumer });
        }
    }

    fn begin_noting(
        &mut self,
        all: &PendingMessages,
        channel: ChannelName,
        only: BTreeSet<u64>,
        now: Now,
    ) {
        if self.matches.may_need_all() && only.is_empty() {
            // Growing would copy the list under the topic's lock.
            self.candidates.reserve(all.len());
        }
        let mut noting = Noting { channel, only, counts: [0; 3], last: None, was_overtaken: false };
        self.note_undeferred(all, &mut noting, now);
        self.note_deferred(all, noting, now);
    }

    fn read_candidates<D: Disk>(&mut self, topic: &mut Topic<D>) -> io::Result<()> {
        let mut bytes = 0;
        while bytes < STEP_BYTES_MAX {
            let Some(candidate) = self.candidates.pop_front() else { break };
            let Candidate { pending, slot, due, consumer } = candidate;
            let state = state_of(slot, &pending);
            bytes += size_of::<Candidate>();
            if !self.matches.may_want(state, pending.id) {
                continue;
            }
            bytes += PENDING_READ_BYTES;
            let is_there = pending.body.is_some() || self.is_same_log(topic, pending.log_id);
            let needs_record = self.matches.need_records();
            let mut offer = |body: &[u8], record: Option<&Record<'_>>| {
                bytes += body.len();
                let seen = Seen::of(pending.id, pending.timestamp);
                let seen = Seen { attempts: pending.attempts(), due, consumer, ..seen };
                let place = Place::Pending(slot);
                let found = Match { state, seen, location: pending.location(), place };
                self.matches.offer(found, body, record.and_then(|it| it.keys().id));
            };
            if is_there && !needs_record {
                offer(&[], None);
                continue;
            }
            let is_read = is_there && topic.logs.record_of(&pending, &mut offer)?;
            if !is_read {
                self.missed.insert(pending.id);
            }
        }
        Ok(())
    }

    fn read_span<D: Disk>(
        &mut self,
        topic: &mut Topic<D>,
        mut span: Span,
        now: Now,
    ) -> io::Result<()> {
        let log_id = span.log_id();
        let is_same = self.is_same_log(topic, log_id);
        let Some(log) = topic.logs.get_mut(log_id).filter(|_| is_same) else { return Ok(()) };
        if let Some(position) = span.read(&mut log.records, &mut self.matches, now)? {
            self.unread = Some((log_id, position));
        }
        if span.left() > 0 {
            self.spans.push_front(span);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::MemoryDisk;

    use super::MessageState::{Deferred, InFlight, Waiting};
    use super::*;
    use crate::IdSource;
    use crate::edge_tests::{MINUTE, NOW, channel, later, publish, topic_named};

    fn search_for(start: &'static str) -> Search {
        let limits = PeekLimits { messages_max: 10, body_bytes_max: 4 };
        let body = Box::new(move |body: &[u8]| body.starts_with(start.as_bytes()));
        let filter = SearchFilter { state: None, id: None, body: Some(body), limits };
        Search::new(vec![ChannelName::new("c").unwrap()], filter).with_backlog(|id, _| id)
    }

    fn bodies(search: &Search, state: MessageState) -> Vec<&str> {
        search.found(state).iter().map(|seen| str::from_utf8(&seen.body).unwrap()).collect()
    }

    #[test]
    fn a_topic_without_a_channel_shows_its_backlog_and_keeps_it() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        let ids = IdSource::new(1, 0);
        publish(&mut topic, &ids, &["one"], 0);
        publish(&mut topic, &ids, &["late"], later(NOW, MINUTE).wall);
        publish(&mut topic, &ids, &["second"], 0);
        for has_channel in [false, true] {
            if has_channel {
                channel(&mut topic, "c");
            }
            let mut search = search_for("");
            while !search.is_over() {
                search.step(&mut topic, NOW).unwrap();
            }
            assert_eq!(bodies(&search, Waiting), ["one", "seco"]);
            assert_eq!(bodies(&search, Deferred), ["late"]);
            assert_eq!(bodies(&search, InFlight), [""; 0]);
        }
    }

    #[test]
    fn deferred_messages_are_noted_in_steps_and_found_if_their_delay_ends_meanwhile() {
        for now in [NOW, later(NOW, 2 * MINUTE)] {
            let mut topic = topic_named("t", &MemoryDisk::default(), 100);
            channel(&mut topic, "c");
            let all = [vec!["hay"; NOTED_MAX], vec!["pin"]].concat();
            publish(&mut topic, &IdSource::new(1, 0), &all, later(NOW, MINUTE).wall);
            let mut search = search_for("pin");
            search.step(&mut topic, NOW).unwrap();
            assert_eq!(search.total(), NOTED_MAX as u64);
            topic.expire(now, &mut crate::Wakes::default());
            while !search.is_over() {
                search.step(&mut topic, now).unwrap();
            }
            assert_eq!([bodies(&search, Waiting), bodies(&search, Deferred)].concat(), ["pin"]);
        }
    }

    #[test]
    fn a_search_takes_short_steps_and_ends_although_the_channel_grows() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        let ids = IdSource::new(1, 0);
        channel(&mut topic, "c");
        let hay = "x".repeat(1_000);
        for deliver_at in [0, later(NOW, MINUTE).wall] {
            publish(&mut topic, &ids, &[hay.as_str(); 600], deliver_at);
            publish(&mut topic, &ids, &["pin"], deliver_at);
        }
        let mut search = search_for("pin");
        while !search.is_over() {
            let before = search.searched();
            search.step(&mut topic, NOW).unwrap();
            assert!(search.searched() - before < 300);
            publish(&mut topic, &ids, &[hay.as_str(); 300], 0);
        }
        assert_eq!([bodies(&search, Waiting), bodies(&search, Deferred)], [["pin"]; 2]);
        assert_eq!([search.searched(), search.total()], [1_202; 2]);
    }
}
