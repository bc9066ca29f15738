//! This node's replica of a chapter, and what it knows about the replicas on other nodes.
//!
//! A node reports a finished mark: the end up to which it needs no records. That is the end of the
//! longest log that it knows of, so it need not fetch finished records to report it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{Fingerprint, Position, PriorAttempts, Ranges};

use super::damage::Damage;
use super::handover::Handover;
use super::home::Target;
use super::repair::{Repair, Stalled};
use super::state_file::StateFile;
use crate::chapter::{ChapterState, Term};
use crate::frame::{RANGES_MAX, Updates};

/// What a node does with its replica.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Role {
    /// The node only stores the replica.
    #[default]
    Secondary,
    /// The node has begun a term, and asks other nodes what is finished before it delivers.
    Candidate,
    /// The node delivers the messages to consumers.
    Primary,
}

/// This node's replica of a chapter. An entry of `peers` lives as long as the stream to that node.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) state: ChapterState,
    /// Grows with each change of `state`.
    pub(super) version: u64,
    /// Records finished after version `recent_from`, which most other nodes know.
    recent: BTreeMap<ChannelName, Ranges>,
    recent_from: u64,
    pub(super) state_file: StateFile,
    /// When the regular round last saved the state.
    pub(super) progress_saved: Moment,
    /// Channels to add once another node has sent a list. See [`Input::Assumed`](crate::Input).
    pub(super) assumed: Vec<ChannelName>,
    /// Set while records wait behind a hole in the log.
    pub(super) repair: Option<Repair>,
    /// Set while an ordered topic waits for more of the log.
    pub(super) catching_up: Option<Stalled>,
    pub(super) damage: Damage,
    /// The last record that this node has received or sent.
    pub(super) last_record: Option<Fingerprint>,
    /// Until this time another node may report that it has another history.
    pub(super) retain_files_until: Option<Moment>,
    /// If this process has written the chapter: the end of all records that it has sent.
    pub(super) sent_end: Option<u64>,
    /// For each in-sync replica that was lost: the first record that it was sent, and has not
    /// acknowledged. The files stay from there on, so that the two logs can be compared.
    pub(super) unconfirmed: BTreeMap<NodeId, u64>,
    pub(super) handover: Handover,
    /// The end of the log, and its end after the writes in progress.
    pub(super) end: Position,
    pub(super) next: Position,
    /// The greatest end that another node has reported for its replica.
    pub(super) remote_end: u64,
    pub(super) role: Role,
    /// Whether this node still writes new messages to the chapter.
    pub(super) is_open: bool,
    /// Whether consumers get the chapter, and the earliest time to start that after a failure.
    pub(super) is_delivering: bool,
    pub(super) retry_delivery_at: Moment,
    /// Whether other nodes may have finished and forgotten the chapter. This node begins no term
    /// for such a replica.
    pub(super) is_stale: bool,
    /// Since when this node, the writer, wants to be the primary again.
    pub(super) failback_since: Option<Moment>,
    /// Whether the caller was asked to write no more.
    pub(super) is_ending: bool,
    /// `-min-replicas`: with fewer replicas a publish fails.
    pub(super) min: u8,
    /// When this replica began, or was found on the disk.
    pub(super) began: Moment,
    /// The other nodes that should have replicas. Publishers wait for these.
    pub(super) in_sync: Vec<NodeId>,
    /// While this node leaves and no replica is complete: the one exempt from `-repair-rate`.
    pub(super) successor: Option<NodeId>,
    /// The home or the next home of the topic, while it must get all records.
    pub(super) target: Option<Target>,
    /// Whether a running primary has handed the chapter over to this process.
    pub(super) was_handed_over: bool,
    /// Whether the topic had a home when this node began the chapter.
    pub(super) is_at_home: bool,
    /// Publishers of records below this one know the number of replicas.
    pub(super) acknowledged: u64,
    /// When this node last changed its role because of a new term.
    pub(super) role_since: Moment,
    pub(super) answered: BTreeSet<NodeId>,
    /// A term whose primary has reported that it has no replica.
    pub(super) vacant_term: Option<Term>,
    /// Since when the chapter seems to have no primary.
    pub(super) gone_since: Option<Moment>,
    /// When to ask other nodes again, and the pause before that.
    pub(super) ask_at: Moment,
    pub(super) ask_every: Duration,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// Whether the replicas were asked again, after all of them had reported that they need
    /// nothing.
    pub(super) is_asked_again: bool,
    /// Earlier deliveries of unfinished messages, as far as this node knows.
    pub(super) prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
}

/// What another node has reported about its replica, and what was sent to it.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// The end of the node's replica; `None` until the node reports it.
    pub(super) has: Option<Position>,
    /// Records below this position were sent.
    pub(super) sent: Position,
    /// 1 + the end up to which the node needs no records, even after a crash. 0: not reported.
    pub(super) finished_mark: u64,
    /// Number of the last frame that may have changed what the node needs: records, or a request. 0
    /// once the node has processed it.
    pub(super) pending_frame: u64,
    /// Whether the node was told to drop its replica. Until it answers, the replica does not count.
    pub(super) is_leaving: bool,
    /// The last version of the state that was sent to the node.
    sent_version: u64,
    /// Whether records for the node are being read.
    pub(super) is_reading: bool,
    /// Since when the node has lacked records without storing any.
    pub(super) late_since: Option<Moment>,
    /// Whether it did not take the last records. The next round sends them again.
    pub(super) has_refused: bool,
    /// Whether the node knows earlier deliveries. Then it gets only new ones.
    pub(super) knows_attempts: bool,
    /// Whether the node was sent this replica's last record, or need not get it.
    pub(super) is_compared: bool,
    /// Whether the node has got the records on this stream as this process wrote them.
    pub(super) is_from_start: bool,
    /// Whether the node has sent records while those of another were being written, and must learn
    /// where the log ends afterwards.
    pub(super) awaits_end: bool,
    /// Whether the node was asked for its end since it became the target.
    pub(super) is_asked_as_target: bool,
}

impl Replica {
    pub(super) fn new(state: ChapterState, end: Position, now: Moment) -> Self {
        Self {
            state,
            version: 1,
            recent: BTreeMap::new(),
            recent_from: 1,
            state_file: StateFile::default(),
            progress_saved: now,
            assumed: Vec::new(),
            repair: None,
            catching_up: None,
            damage: Damage::default(),
            last_record: None,
            retain_files_until: None,
            sent_end: None,
            unconfirmed: BTreeMap::new(),
            handover: Handover::default(),
            end,
            next: end,
            remote_end: 0,
            role: Role::Secondary,
            is_open: false,
            is_delivering: false,
            retry_delivery_at: now,
            is_stale: false,
            failback_since: None,
            is_ending: false,
            min: 1,
            began: now,
            in_sync: Vec::new(),
            successor: None,
            was_handed_over: false,
            target: None,
            is_at_home: false,
            acknowledged: end.seq,
            role_since: now,
            answered: BTreeSet::new(),
            vacant_term: None,
            gone_since: None,
            ask_at: now,
            ask_every: Duration::ZERO,
            peers: BTreeMap::new(),
            is_asked_again: false,
            prior_attempts: BTreeMap::new(),
        }
    }

    pub(super) fn peer(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_default()
    }

    /// The nodes that must learn where the log ends, once no write is in progress.
    pub(super) fn take_peers_awaiting_end(&mut self) -> Vec<NodeId> {
        let is_at_rest = self.next == self.end;
        let peers = self.peers.iter_mut().filter(|_| is_at_rest);
        peers.filter_map(|(node, it)| std::mem::take(&mut it.awaits_end).then_some(*node)).collect()
    }

    /// Joins `updates`, sent by `from`. Returns new channels and newly finished records, or `None`
    /// if nothing has changed.
    pub(super) fn apply_updates(
        &mut self,
        updates: &ChapterState,
        from: Option<NodeId>,
    ) -> Option<BTreeMap<ChannelName, Ranges>> {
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
        self.is_asked_again = false;
        let before = self.version - 1;
        if let Some(peer) = from.and_then(|from| self.peers.get_mut(&from))
            && peer.sent_version == before
        {
            peer.sent_version = self.version; // `from` knows its own updates
        }
        Some(fresh)
    }

    /// For the planted bug `ReplacesFinishesOnNewTerm`: replaces the state with `updates`.
    fn replace(&mut self, updates: &ChapterState) -> Option<BTreeMap<ChannelName, Ranges>> {
        let replica_nodes =
            self.state.replica_nodes.union(&updates.replica_nodes).copied().collect();
        self.state = ChapterState { replica_nodes, ..updates.clone() };
        self.version += 1;
        Some(updates.channels.clone())
    }

    /// Returns what `to` lacks of the state, or all of it with `is_whole`. Marks it as sent.
    pub(super) fn updates_for(&mut self, to: NodeId, is_whole: bool) -> Option<Updates> {
        let version = self.version;
        let recent_from = self.recent_from;
        let sent_version = std::mem::replace(&mut self.peer(to).sent_version, version);
        if is_whole || sent_version < recent_from {
            if self.state.range_count() > RANGES_MAX {
                self.peer(to).sent_version = 0; // it gets only a part of them
            }
            return Some(Updates { state: self.state.clone(), is_whole: true });
        }
        let recent =
            || ChapterState { channels: self.recent.clone(), ..self.state.without_channels() };
        (sent_version < version).then(|| Updates { state: recent(), is_whole: false })
    }

    /// Clears the recent changes, after all connected nodes were sent them.
    pub(super) fn clear_recent(&mut self) {
        self.recent.clear();
        self.recent_from = self.version;
    }

    /// The end of the chapter. Finished records past this replica's end count too: they need no
    /// replica.
    pub(super) fn last(&self) -> u64 {
        let end = self.end.seq;
        let highest = self.end.seq.max(self.remote_end);
        if self.state.first_needed(end, highest) == highest { highest } else { end }
    }

    /// Whether all records are finished, and no more are being written here.
    pub(super) fn is_finished(&self) -> bool {
        let is_at_rest = !self.is_open && self.next == self.end && self.repair.is_none();
        is_at_rest && self.state.is_finished(self.last())
    }

    /// The `finished_mark` of a status: 1 + the end up to which this node needs nothing, even after
    /// a crash, or else 0. With `is_all_confirmed` no records are on their way to other nodes.
    pub(super) fn finished_mark(&self, is_all_confirmed: bool) -> u64 {
        let is_done = self.is_finished() && is_all_confirmed;
        mutant!(ReleasesBeforeCheckpoint && is_done, return self.last() + 1);
        if is_done && self.state_file.is_durably_finished(self.last()) {
            self.last() + 1
        } else {
            0
        }
    }

    /// Returns whether the caller must sync the state now, so that this replica can be forgotten.
    pub(super) fn begins_final_save(&mut self) -> bool {
        mutant!(ReleasesBeforeCheckpoint, return false);
        self.is_finished() && self.state_file.begin_final_save(self.version, self.last())
    }

    /// Checks what holds for a replica between two inputs. `is_mine`: this node began it.
    pub(super) fn assert_invariants(&self, is_mine: bool) {
        debug_assert!(self.end <= self.next, "writes only add records");
        debug_assert!(self.acknowledged <= self.end.seq, "no publisher hears of records to come");
        debug_assert!(is_mine || !self.is_open, "a chapter has one writer");
        debug_assert!(is_mine || self.sent_end.is_none(), "only the writer has the original");
        debug_assert!(self.role == Role::Primary || self.handover == Handover::default());
        debug_assert!(self.in_sync.iter().all(|node| self.state.replica_nodes.contains(node)));
    }

    /// Whether this replica can be removed, according to its state file.
    pub(super) fn is_removable(&self) -> bool {
        self.is_finished() && self.state_file.is_durably_finished(self.last())
    }

    /// Sets the role that follows from a new term, and forgets earlier answers.
    pub(super) fn set_role(&mut self, role: Role, now: Moment) {
        self.role = role;
        self.role_since = now;
        self.answered.clear();
        self.handover = Handover::default();
        self.gone_since = None;
        self.catching_up = None;
        self.ask_soon(now);
    }

    /// Lets this node ask others at once, because something has changed.
    pub(super) const fn ask_soon(&mut self, now: Moment) {
        self.ask_at = now;
        self.ask_every = Duration::ZERO;
    }

    /// Forgets what `node` has reported, because the stream to it has ended.
    pub(super) fn hang_up(&mut self, node: NodeId, now: Moment) {
        self.damage.hang_up(node);
        let Some(peer) = self.peers.remove(&node) else { return };
        self.ask_soon(now);
        if let Some(has) = peer.has.filter(|has| peer.is_from_start && has.seq < peer.sent.seq) {
            self.unconfirmed.insert(node, has.seq);
        }
    }
}

impl Peer {
    /// Whether the node has a replica, whose file shows all records below `end` as finished.
    pub(super) fn has_saved_as_finished(&self, end: u64) -> bool {
        self.finished_mark > end && self.finished_mark != u64::MAX
    }

    /// Notes that the node has no replica, so that the next frame for it has the whole state.
    pub(super) fn note_no_replica(&mut self, seen: u64, now: Moment) {
        self.note_finished_mark(seen, u64::MAX);
        self.ends_at(Position::default(), now);
        self.is_leaving = false;
        self.is_compared = false;
        self.sent_version = 0;
    }

    /// Notes the end of the node's replica. Records that were sent but not stored are sent again.
    pub(super) fn ends_at(&mut self, end: Position, now: Moment) {
        let has_grown = self.has.is_none_or(|before| before.seq < end.seq);
        self.has = Some(end);
        if self.pending_frame == 0 || self.sent.seq < end.seq {
            self.sent = end;
        }
        if has_grown && self.late_since.is_some() {
            self.late_since = Some(now);
        }
    }

    /// Notes that the node has sent records up to `end`. It must not get them back.
    pub(super) fn has_sent(&mut self, end: Position) {
        if let Some(has) = &mut self.has {
            *has = end.max(*has);
            self.sent = self.sent.max(end);
        }
    }

    /// Notes up to where the node needs nothing. This counts only if the node has processed all
    /// records that were sent to it.
    pub(super) fn note_finished_mark(&mut self, seen: u64, finished_mark: u64) {
        let is_after = seen >= self.pending_frame || mutant!(AcceptsStaleAnswer);
        if is_after {
            self.finished_mark = finished_mark;
            self.pending_frame = 0;
        } else {
            self.finished_mark = 0;
        }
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
