//! This node's replica of a chapter, and what it knows about the replicas on other nodes.
//!
//! A [`Replica`] decides all that depends on one chapter alone. The replicator adds what it knows
//! of members and streams, and turns the decisions into outputs. This file has the chapter's state
//! and the ends of its log. The other fields are types of their own:
//!
//! | file in `replica/` | holds |
//! |---|---|
//! | `role` | secondary, candidate and primary, each with the data of that role |
//! | `writing` | whether this node still writes the chapter, and which publishers wait |
//! | `peers` | what other nodes have reported, and what was sent to them |
//! | `ask_timer` | when to ask them again |
//! | `divergence` | what is needed to notice that two replicas have diverged |
//! | `hole` | the repair of a log that ends before a hole |
//! | `attempts`, `progress_file` | earlier deliveries of unfinished messages, and their file |
//! | `state_file`, `requested_saves` | which version of the state is saved, and who waits for it |
//!
//! A node reports a finished mark: the end up to which it needs no records. That is the end of the
//! longest log that it knows of, so it need not fetch finished records to report it.

mod ask_timer;
mod attempts;
mod divergence;
mod hole;
mod peers;
mod progress_file;
mod requested_saves;
mod role;
mod state_file;
mod writing;

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{Finished, Position, PriorAttempts, Ranges, Reader, Span};

use self::ask_timer::AskTimer;
pub(crate) use self::divergence::Comparison;
use self::divergence::DivergenceCheck;
use self::hole::Hole;
pub(crate) use self::hole::{RETRY_AFTER, SalvageKind};
pub(crate) use self::peers::FinishedMark;
use self::peers::Peer;
use self::progress_file::ProgressFile;
use self::requested_saves::RequestedSaves;
pub use self::role::Role;
use self::role::RoleState;
pub(crate) use self::state_file::SavePurpose;
use self::state_file::StateFile;
pub(crate) use self::writing::{Promise, Writing};
use super::damage::Damage;
use super::home::Target;
use crate::chapter::{ChapterState, Term};
use crate::frame::{RANGES_MAX, Updates};

/// This node's replica of a chapter.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    state: ChapterState,
    /// Grows with each change of `state`.
    version: u64,
    /// Records finished after version `recent_from`, which most other nodes know.
    recent: Finished,
    recent_from: u64,
    state_file: StateFile,
    requested_saves: RequestedSaves,
    /// When the regular round last saved the state.
    progress_saved: Moment,
    /// Channels to add once another node has sent a list. See [`Input::Assumed`](crate::Input).
    assumed: Vec<Reader>,
    /// Earlier deliveries of unfinished messages, as far as this node knows.
    prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
    progress_file: ProgressFile,

    /// The end of the log, and its end after the writes in progress.
    end: Position,
    next: Position,
    /// When records of another node were last written.
    written_at: Moment,
    /// The greatest end that another node has reported for its replica.
    remote_end: u64,
    /// The greatest end that a replica had when the stream to its node ended.
    lost_end: u64,
    /// Whether the log was there before this process knew the chapter.
    was_found_on_disk: bool,
    hole: Option<Hole>,
    damage: Damage,
    divergence: DivergenceCheck,

    role: RoleState,
    writing: Writing,
    promise: Promise,
    /// Publishers of records below this one know the number of replicas.
    acknowledged: u64,
    /// Whether the topic had a home when this node began the chapter.
    is_at_home: bool,

    /// The other nodes that should have replicas. Publishers wait for these.
    in_sync: Vec<NodeId>,
    /// The home or the next home of the topic, while it must get all records.
    target: Option<Target>,
    /// An entry lives as long as the stream to that node.
    peers: BTreeMap<NodeId, Peer>,
    ask_timer: AskTimer,
}

/// What updates have added to the state of a replica.
#[derive(Debug)]
pub(crate) struct Joined {
    /// New channels, and newly finished records.
    pub(crate) channels: Finished,
    /// Whether the change must survive a crash.
    pub(crate) must_sync: bool,
}

/// What a replica does with the records of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Admission {
    /// They are written once the log ends at `after`. `is_gap`: finished records are left out.
    Write { after: Position, is_gap: bool },
    /// They do not continue the log.
    Misplaced,
    /// The disk has refused the state, on which they rely.
    Refused,
}

impl Replica {
    /// A secondary whose state is not saved yet.
    fn new(now: Moment, state: ChapterState, end: Position) -> Self {
        Self {
            state,
            version: 1,
            recent: BTreeMap::new(),
            recent_from: 1,
            state_file: StateFile::default(),
            requested_saves: RequestedSaves::default(),
            progress_saved: now,
            assumed: Vec::new(),
            prior_attempts: BTreeMap::new(),
            progress_file: ProgressFile::default(),
            end,
            next: end,
            written_at: now,
            remote_end: 0,
            lost_end: 0,
            was_found_on_disk: false,
            hole: None,
            damage: Damage::default(),
            divergence: DivergenceCheck::default(),
            role: RoleState::secondary(now),
            writing: Writing::Closed,
            promise: Promise::default(),
            acknowledged: end.seq,
            is_at_home: false,
            in_sync: Vec::new(),
            target: None,
            peers: BTreeMap::new(),
            ask_timer: AskTimer::due_at(now),
        }
    }

    /// An empty replica of a chapter whose state another node has sent.
    pub(crate) fn empty(now: Moment, state: ChapterState) -> Self {
        Self::new(now, state, Position::default())
    }

    /// A replica that is on the disk.
    pub(crate) fn found(now: Moment, state: ChapterState, end: Position) -> Self {
        let replica = Self::new(now, state, end);
        Self { state_file: StateFile::found(replica.version), was_found_on_disk: true, ..replica }
    }

    /// The only replica of a chapter into which this process has exported messages.
    pub(crate) fn exported(
        now: Moment,
        state: ChapterState,
        end: Position,
        prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
    ) -> Self {
        Self {
            role: RoleState::primary(now),
            divergence: DivergenceCheck::of_writer(),
            prior_attempts,
            was_found_on_disk: false,
            ..Self::found(now, state, end)
        }
    }

    pub(crate) const fn state(&self) -> &ChapterState {
        &self.state
    }

    pub(crate) const fn term(&self) -> Term {
        self.state.term
    }

    /// The end of the log, without the writes in progress.
    pub(crate) const fn end(&self) -> Position {
        self.end
    }

    pub(crate) const fn state_file(&self) -> &StateFile {
        &self.state_file
    }

    pub(crate) const fn state_file_mut(&mut self) -> &mut StateFile {
        &mut self.state_file
    }

    /// Grows with each change of the state.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub(crate) const fn requested_saves(&self) -> &RequestedSaves {
        &self.requested_saves
    }

    pub(crate) const fn requested_saves_mut(&mut self) -> &mut RequestedSaves {
        &mut self.requested_saves
    }

    pub(crate) const fn damage(&self) -> &Damage {
        &self.damage
    }

    pub(crate) const fn damage_mut(&mut self) -> &mut Damage {
        &mut self.damage
    }

    /// Joins `updates`, sent by `from`. Returns `None` if nothing has changed.
    pub(crate) fn apply_updates(
        &mut self,
        now: Moment,
        updates: &ChapterState,
        from: Option<NodeId>,
    ) -> Option<Joined> {
        let before = (self.state.replica_nodes.len(), self.state.channels.len());
        let channels = self.join(updates, from)?;
        self.ask_soon(now);
        self.forget_attempts(&channels);
        // A replica that is not in the file would bring the chapter back, and a lost deletion the
        // channel's messages. A lost channel would lose its messages.
        let all = Ranges::all();
        let is_deleted = channels.keys().any(|name| self.state.channels.get(name) == Some(&all));
        let has_grown = (self.state.replica_nodes.len(), self.state.channels.len()) != before;
        Some(Joined { channels, must_sync: is_deleted || has_grown })
    }

    fn join(&mut self, updates: &ChapterState, from: Option<NodeId>) -> Option<Finished> {
        let mut fresh = BTreeMap::new();
        for (channel, done) in &updates.channels {
            match self.state.channels.get(channel) {
                Some(known) => {
                    let more = done.without(known);
                    if !more.is_empty() {
                        fresh.insert(channel.clone(), more);
                    }
                }
                None => {
                    self.state_file.lacks_a_channel();
                    fresh.insert(channel.clone(), done.clone());
                }
            }
        }
        mutant!(
            IgnoresOldPrimaryFinishes && from.is_some() && updates.term < self.state.term,
            fresh.clear()
        );
        mutant!(
            ReplacesFinishesOnNewTerm && from.is_some() && updates.term >= self.state.term,
            return self.replace(updates)
        );
        let is_known = fresh.is_empty()
            && updates.replica_nodes.is_subset(&self.state.replica_nodes)
            && updates.term <= self.state.term
            && updates.began_as_backlog <= self.state.began_as_backlog
            && updates.factor <= self.state.factor
            && updates.is_deleted <= self.state.is_deleted;
        if is_known {
            return None;
        }
        self.state.join(&ChapterState { channels: fresh.clone(), ..updates.without_channels() });
        for (channel, done) in &fresh {
            self.recent.entry(channel.clone()).or_default().union(done);
        }
        self.version += 1;
        self.forget_second_question();
        if let Some(peer) = from.and_then(|from| self.peers.get_mut(&from)) {
            peer.note_own_update(self.version);
        }
        Some(fresh)
    }

    /// For the planted bug `ReplacesFinishesOnNewTerm`: replaces the state with `updates`.
    fn replace(&mut self, updates: &ChapterState) -> Option<Finished> {
        let replica_nodes =
            self.state.replica_nodes.union(&updates.replica_nodes).copied().collect();
        self.state = ChapterState { replica_nodes, ..updates.clone() };
        self.version += 1;
        Some(updates.channels.clone())
    }

    /// Returns what `to` lacks of the state, or all of it with `is_whole`. Marks it as sent.
    pub(crate) fn updates_for(&mut self, to: NodeId, is_whole: bool) -> Option<Updates> {
        let version = self.version;
        let sent_version = self.peer(to).replace_sent_version(version);
        if is_whole || sent_version < self.recent_from {
            if self.state.range_count() > RANGES_MAX {
                self.peer(to).replace_sent_version(0); // it gets only a part of them
            }
            return Some(Updates { state: self.state.clone(), is_whole: true });
        }
        if sent_version >= version {
            return None;
        }
        let state = ChapterState { channels: self.recent.clone(), ..self.state.without_channels() };
        Some(Updates { state, is_whole: false })
    }

    /// Clears the recent changes, after all connected nodes were sent them.
    pub(crate) fn clear_recent(&mut self) {
        self.recent.clear();
        self.recent_from = self.version;
    }

    /// Remembers the channels that the topic has now, because the chapter has lost its list.
    pub(crate) fn assume_channels(&mut self, channels: Vec<ChannelName>) {
        self.assumed = channels.iter().map(Reader::of).collect();
    }

    /// Returns the assumed channels that must be listed before `updates` bring a list.
    pub(crate) fn take_assumed(&mut self, updates: &ChapterState) -> Option<ChapterState> {
        if updates.lacks_channels() {
            return None;
        }
        let assumed = std::mem::take(&mut self.assumed);
        // An assumed state never begins as backlog. Real backlog goes to the channels of its
        // primary.
        if !self.state.lacks_channels() || updates.began_as_backlog {
            return None;
        }
        let unlisted = assumed.into_iter().filter(|reader| !updates.channels.contains_key(reader));
        let channels = unlisted.map(|reader| (reader, Ranges::new())).collect();
        Some(ChapterState { channels, ..ChapterState::default() })
    }

    /// Notes that the state is on its way to the file, in the save with this version.
    pub(crate) fn begin_save(&mut self, save: u64, purpose: SavePurpose) {
        let first_kept = self.first_kept(self.state_file.freed());
        self.state_file.begin(save, self.version, first_kept);
        if purpose == SavePurpose::Final {
            self.state_file.note_final_save(save, self.last());
        }
    }

    /// The first record from `freed` on whose file must stay.
    fn first_kept(&self, freed: u64) -> u64 {
        if self.state.may_lack_channels() || self.divergence.is_being_compared() {
            return freed;
        }
        let free_max = self.divergence.first_unconfirmed(self.end.seq);
        self.state.first_retained(freed, free_max.max(freed))
    }

    /// Whether the saved state calls records expired that no save has freed. They may have been
    /// copied here after that save, or an earlier process has made it.
    pub(crate) fn has_expired_records(&self) -> bool {
        let is_saved = self.state_file.has(self.version) && !self.state_file.is_being_saved();
        let freed = self.state_file.freed();
        is_saved && self.state.is_retained() && !self.is_stale() && self.first_kept(freed) > freed
    }

    /// When a round last saved the state, if a round must save it again.
    pub(crate) fn unsaved_since(&self) -> Option<Moment> {
        // A slow disk gets fewer saves, and not a queue of them.
        let is_due = self.has_unsaved_state() && !self.state_file.is_being_saved();
        is_due.then_some(self.progress_saved)
    }

    /// Whether the state has changed since its last save began, and can be saved.
    pub(crate) fn has_unsaved_state(&self) -> bool {
        mutant!(SkipsRecordsBeforeCheckpoint && self.role() == Role::Secondary, return false);
        !self.state_file.has(self.version) && !self.state_file.is_refused() && !self.is_stale()
    }

    /// Notes that a round saves the state, so that other replicas come first in the next one.
    pub(crate) const fn note_saved_by_round(&mut self, now: Moment) {
        self.progress_saved = now;
    }

    /// Whether only a sync of the state is missing before this replica can be forgotten.
    pub(crate) fn needs_final_save(&self) -> bool {
        mutant!(ReleasesBeforeCheckpoint, return false);
        self.is_finished() && self.state_file.needs_final_save(self.last())
    }

    /// Decides on the records that `from` has sent after it had processed `seen` frames.
    /// `has_home`: the topic has a home, to which all replicas may send at once.
    pub(crate) fn admit_records(
        &mut self,
        from: NodeId,
        seen: u64,
        span: Span,
        bytes: &[u8],
        has_home: bool,
    ) -> Admission {
        self.peer(from).note_records(seen, span.end);
        if self.state_file.is_refused() {
            return Admission::Refused;
        }
        let after = self.next;
        let is_gap = span.first.seq > after.seq && span.first.offset >= after.offset;
        if span.first != after && (!is_gap || self.state.needs_any(after.seq, span.first.seq)) {
            // The answers of a new home must not wait for a round.
            let awaits_end = self.has_pending_writes() && has_home;
            self.peer(from).set_awaits_end(awaits_end);
            return Admission::Misplaced;
        }
        self.divergence.note_received(span, bytes);
        self.next = span.end;
        Admission::Write { after, is_gap }
    }

    /// Notes the end of a write. After a failure, the later writes in progress fail too.
    pub(crate) fn note_written(&mut self, now: Moment, end: Position, is_written: bool) {
        self.written_at = now;
        self.end = self.end.max(end);
        self.next = if is_written { self.next.max(self.end) } else { self.end };
    }

    /// For how long no other node has sent records.
    pub(crate) fn time_without_records(&self, now: Moment) -> Duration {
        now.since(self.written_at)
    }

    /// Whether records of other nodes are being written.
    pub(crate) fn has_pending_writes(&self) -> bool {
        self.next != self.end
    }

    /// Whether neither publishers nor other nodes are adding records.
    pub(crate) fn is_at_rest(&self) -> bool {
        !self.is_open() && !self.has_pending_writes()
    }

    /// Notes that the chapter has at least `end` records, according to another node.
    pub(crate) fn note_remote_end(&mut self, end: u64) {
        self.remote_end = self.remote_end.max(end);
    }

    pub(crate) const fn was_found_on_disk(&self) -> bool {
        self.was_found_on_disk
    }

    /// Whether any other node has reported records of the chapter to this process.
    pub(crate) const fn has_heard_of_records(&self) -> bool {
        self.remote_end > 0
    }

    /// The end of the chapter. Finished records past this replica's end count too: they need no
    /// replica.
    pub(crate) fn last(&self) -> u64 {
        let end = self.end.seq;
        let highest = self.end.seq.max(self.remote_end);
        if self.state.first_needed(end, highest) == highest { highest } else { end }
    }

    /// Whether all records are finished, and no more are being written here.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_at_rest() && !self.has_hole() && self.state.is_finished(self.last())
    }

    /// Whether some node must still deliver records of this replica, as far as this one knows.
    pub(crate) fn is_needed(&self) -> bool {
        !self.is_stale() && !self.is_finished()
    }

    /// Whether the replica is needed only because its topic retains finished messages.
    pub(crate) fn is_only_retained(&self) -> bool {
        let last = self.last();
        self.is_needed() && !self.has_hole() && self.state.first_unfinished(0, last) == last
    }

    /// Number of records from `from` up to `end` that are not finished.
    pub(crate) fn count_unfinished(&self, from: u64, end: u64) -> u64 {
        let first = self.state.first_needed(from.min(end), end);
        if first == end { 0 } else { self.state.count_needed(first, end) }
    }

    /// The `finished_mark` of a status: 1 + the end up to which this node needs nothing, even after
    /// a crash, or else 0. With `is_all_confirmed` no records are on their way to other nodes.
    pub(crate) fn finished_mark(&self, is_all_confirmed: bool) -> u64 {
        mutant!(
            ReleasesBeforeCheckpoint && is_all_confirmed && self.is_finished(),
            return self.last() + 1
        );
        if is_all_confirmed && self.is_removable() { self.last() + 1 } else { 0 }
    }

    /// Whether this replica can be removed, according to its state file.
    pub(crate) fn is_removable(&self) -> bool {
        self.is_finished() && self.state_file.is_durably_finished(self.last())
    }

    /// Whether a primary with this state, and a log that ends at `end`, may have this replica
    /// dropped. The primary must lack nothing that is here.
    pub(crate) fn is_replaced_by(&self, primary: &ChapterState, end: Position) -> bool {
        let is_current_term = primary.term >= self.state.term || mutant!(ObeysAnyDropRequest);
        let has_more = self.state.needs_any(end.seq, self.end_with_salvage());
        let is_listed = self.assumed.iter().all(|name| primary.channels.contains_key(name));
        let is_known = primary.covers(&self.state) && is_listed && !has_more;
        is_current_term
            && self.role() == Role::Secondary
            && self.is_at_rest()
            && (is_known || mutant!(DropsReplicaAheadOfPrimary))
    }

    /// Whether all is saved, sent and repaired, and nothing is due by time.
    pub(crate) fn is_settled(&self, now: Moment) -> bool {
        let is_stored = self.state_file.has(self.version)
            && self.state_file.is_on_disk()
            && !self.progress_file.has_changes()
            && !self.has_pending_writes()
            && !self.has_hole()
            && self.damage.is_settled(&self.state);
        is_stored
            && self.handover().is_idle()
            && !self.wants_failback()
            && !self.ask_timer.is_due(now)
            // A finished secondary only waits for more records, or for its primary to forget it.
            && (self.is_needed() || self.role() == Role::Secondary && self.is_removable())
            && self.peers.values().all(Peer::is_in_step)
    }

    /// Checks what holds for a replica between two inputs. `is_mine`: this node began it.
    pub(crate) fn assert_invariants(&self, is_mine: bool) {
        debug_assert!(self.end <= self.next, "writes only add records");
        debug_assert!(self.acknowledged <= self.end.seq, "no publisher hears of records to come");
        debug_assert!(is_mine || !self.is_open(), "a chapter has one writer");
        debug_assert!(is_mine || !self.is_original(), "only the writer has the original");
        debug_assert!(!self.is_primary() || !self.wants_failback(), "a primary has its chapter");
        debug_assert!(self.is_primary() || !matches!(self.writing, Writing::Open { .. }));
        debug_assert!(self.in_sync.iter().all(|node| self.state.replica_nodes.contains(node)));
    }
}

impl ChapterState {
    /// This state without its channels.
    fn without_channels(&self) -> Self {
        Self {
            channels: BTreeMap::new(),
            began_as_backlog: self.began_as_backlog,
            replica_nodes: self.replica_nodes.clone(),
            term: self.term,
            factor: self.factor,
            is_deleted: self.is_deleted,
        }
    }
}
