//! This node's copy of a chapter, and what is known about the copies on other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::{NodeId, mutant};
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{Cursor, Ranges, Tries};

use crate::chapter::{Claim, State};
use crate::frame::News;

/// What a node does with its copy.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Role {
    /// The node only stores the copy.
    #[default]
    Holder,
    /// The node has claimed the chapter, and asks other nodes about it before serving.
    Asking,
    /// The node delivers the messages to consumers.
    Serving,
}

/// This node's copy of a chapter. An entry of `peers` lives as long as the stream to that node.
#[derive(Clone, Debug)]
pub(crate) struct Copy {
    pub(crate) state: State,
    /// Grows with each change of `state`.
    pub(crate) version: u64,
    /// Records finished after version `recent_from`, which most other nodes know.
    recent: BTreeMap<ChannelName, Ranges>,
    recent_from: u64,
    /// The version in the state's file, or on its way there. 0: the disk has refused it.
    pub(crate) saved: u64,
    /// The first record that a copy must have, as that version says.
    pub(crate) saved_kept: u64,
    /// Whether the state has a file, with all channels that this node has listed. Without a file
    /// the next start removes the copy.
    pub(crate) is_on_disk: bool,
    /// The version and the end for which a durable save was asked, with all records finished.
    clearing: Option<(u64, u64)>,
    /// 1 + the chapter's end, if the synced state file shows all records as finished. Else 0.
    cleared: u64,
    /// The end of the log, and its end after the writes in progress.
    pub(crate) end: Cursor,
    pub(crate) next: Cursor,
    /// The greatest end that another node has reported for its copy.
    pub(crate) heard_end: u64,
    /// The caller was told to free records below this one.
    pub(crate) freed: u64,
    pub(crate) role: Role,
    /// Whether this node still writes new messages to the chapter.
    pub(crate) is_written: bool,
    /// Whether consumers get it, and the earliest time for giving it to them.
    pub(crate) is_given: bool,
    pub(crate) give_at: Moment,
    /// Whether other nodes may have finished and forgotten the chapter. This node does not claim
    /// such a copy.
    pub(crate) is_old: bool,
    /// Whether the caller was asked to write no more.
    pub(crate) is_ending: bool,
    /// `-min-replicas`: with fewer copies a publish fails.
    pub(crate) min: u8,
    /// When this copy began, or was found on the disk.
    pub(crate) began: Moment,
    /// The other nodes that should have copies. Publishers wait for these.
    pub(crate) keepers: Vec<NodeId>,
    /// Publishers of records below this one know the number of copies.
    pub(crate) settled: u64,
    /// When this node last took a role because of a claim.
    pub(crate) claimed: Moment,
    pub(crate) answered: BTreeSet<NodeId>,
    /// The claim of a server that reported that it has no copy.
    pub(crate) void: Option<Claim>,
    /// Since when the chapter seems to have no server.
    pub(crate) gone_since: Option<Moment>,
    /// When to ask other nodes again, and the pause before that.
    pub(crate) ask_at: Moment,
    pub(crate) ask_every: Duration,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    /// Whether the holders were asked again, after all of them had reported that they need nothing.
    pub(crate) is_asked_again: bool,
    /// Earlier deliveries of unfinished messages, as far as this node knows.
    pub(crate) tries: BTreeMap<ChannelName, Tries>,
}

/// What another node has reported about its copy, and what was sent to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// The end of the node's copy; `None` until the node reports it.
    pub(crate) has: Option<Cursor>,
    /// Records below this position were sent.
    pub(crate) sent: Cursor,
    /// 1 + the end up to which the node needs no records, even after a crash. 0: not reported.
    pub(crate) clear: u64,
    /// Number of the last frame that may have changed what the node needs: records, or a question.
    /// 0 once the node has processed it.
    pub(crate) given: u64,
    /// Whether the node was told to drop its copy. Until it answers, the copy does not count.
    pub(crate) is_leaving: bool,
    /// The last version of the state that was sent to the node.
    told: u64,
    /// Whether records for the node are being read.
    pub(crate) is_reading: bool,
    /// Since when the node has lacked records without storing any.
    pub(crate) late_since: Option<Moment>,
    /// Whether it did not take the last records. The next round sends them again.
    pub(crate) has_refused: bool,
    /// Whether the node knows earlier deliveries. Then it gets only new ones.
    pub(crate) knows_tries: bool,
}

impl Copy {
    pub(crate) fn new(state: State, end: Cursor, now: Moment) -> Self {
        Self {
            state,
            version: 1,
            recent: BTreeMap::new(),
            recent_from: 1,
            saved: 0,
            saved_kept: 0,
            is_on_disk: false,
            clearing: None,
            cleared: 0,
            end,
            next: end,
            heard_end: 0,
            freed: 0,
            role: Role::Holder,
            is_written: false,
            is_given: false,
            give_at: now,
            is_old: false,
            is_ending: false,
            min: 1,
            began: now,
            keepers: Vec::new(),
            settled: end.seq,
            claimed: now,
            answered: BTreeSet::new(),
            void: None,
            gone_since: None,
            ask_at: now,
            ask_every: Duration::ZERO,
            peers: BTreeMap::new(),
            is_asked_again: false,
            tries: BTreeMap::new(),
        }
    }

    pub(crate) fn peer(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_default()
    }

    /// Joins `news`, sent by `from`. Returns new channels and newly finished records, or `None` if
    /// nothing has changed.
    pub(crate) fn learn(
        &mut self,
        news: &State,
        from: Option<NodeId>,
    ) -> Option<BTreeMap<ChannelName, Ranges>> {
        let mut fresh = BTreeMap::new();
        for (channel, done) in &news.channels {
            match self.state.channels.get(channel) {
                Some(known) => {
                    let more = done.without(known);
                    if !more.is_empty() {
                        fresh.insert(channel.clone(), more);
                    }
                }
                None => {
                    // The state file does not have this channel yet.
                    (self.cleared, self.clearing) = (0, None);
                    fresh.insert(channel.clone(), done.clone());
                }
            }
        }
        mutant!(C04 && from.is_some() && news.claim < self.state.claim, fresh.clear());
        mutant!(C05 && from.is_some() && news.claim >= self.state.claim, return self.replace(news));
        let is_known = fresh.is_empty()
            && news.holders.is_subset(&self.state.holders)
            && news.claim <= self.state.claim
            && news.is_early <= self.state.is_early
            && news.replicas <= self.state.replicas
            && news.is_deleted <= self.state.is_deleted;
        if is_known {
            return None;
        }
        self.state.join(&State { channels: fresh.clone(), ..news.without_channels() });
        for (channel, done) in &fresh {
            self.recent.entry(channel.clone()).or_default().union(done);
        }
        self.version += 1;
        self.is_asked_again = false;
        let before = self.version - 1;
        if let Some(peer) = from.and_then(|from| self.peers.get_mut(&from))
            && peer.told == before
        {
            peer.told = self.version; // `from` knows its own news
        }
        Some(fresh)
    }

    /// For the planted bug C05: replaces the state with `news`.
    fn replace(&mut self, news: &State) -> Option<BTreeMap<ChannelName, Ranges>> {
        let holders = self.state.holders.union(&news.holders).copied().collect();
        self.state = State { holders, ..news.clone() };
        self.version += 1;
        Some(news.channels.clone())
    }

    /// Returns what `to` lacks of the state, or all of it with `is_whole`. Marks it as sent.
    pub(crate) fn news_for(&mut self, to: NodeId, is_whole: bool) -> Option<News> {
        let (version, recent_from) = (self.version, self.recent_from);
        let told = std::mem::replace(&mut self.peer(to).told, version);
        if is_whole || told < recent_from {
            return Some(News { state: self.state.clone(), is_whole: true });
        }
        let recent = || State { channels: self.recent.clone(), ..self.state.without_channels() };
        (told < version).then(|| News { state: recent(), is_whole: false })
    }

    /// Clears the recent changes, after all connected nodes were sent them.
    pub(crate) fn all_told(&mut self) {
        self.recent.clear();
        self.recent_from = self.version;
    }

    /// The end of the chapter. Finished records past this copy's end count too: they need no copy.
    pub(crate) fn last(&self) -> u64 {
        let (end, heard) = (self.end.seq, self.end.seq.max(self.heard_end));
        if self.state.first_needed(end, heard) == heard { heard } else { end }
    }

    /// Whether all records are finished, and no more are being written here.
    pub(crate) fn is_over(&self) -> bool {
        !self.is_written && self.next == self.end && self.state.is_finished(self.last())
    }

    /// The `clear` of a note: 1 + the end up to which this node needs nothing, even after a crash.
    /// `is_quiet`: no records are on their way to other nodes.
    pub(crate) fn clear(&self, is_quiet: bool) -> u64 {
        let is_clear = self.is_over() && is_quiet;
        mutant!(C06 && is_clear, return self.last() + 1);
        if is_clear && self.cleared == self.last() + 1 { self.cleared } else { 0 }
    }

    /// Returns whether the caller must sync the state now, so that this copy can be forgotten.
    pub(crate) fn begins_clearing(&mut self) -> bool {
        mutant!(C06, return false);
        let wanted = Some((self.version, self.last()));
        // The next round saves a state again that the disk has refused.
        let can_save = self.saved > 0 && self.clearing.is_none();
        let is_due = can_save && self.cleared != self.last() + 1 && self.is_over();
        if is_due {
            self.clearing = wanted;
        }
        is_due
    }

    /// Notes that `version` is saved. Returns whether the file now shows all records as finished.
    pub(crate) fn was_saved(&mut self, version: u64) -> bool {
        let Some((wanted, end)) = self.clearing.filter(|(wanted, _)| *wanted <= version) else {
            return false;
        };
        debug_assert!(wanted <= version);
        (self.clearing, self.cleared) = (None, end + 1);
        true
    }

    /// The disk has refused the state. The next round saves it again.
    pub(crate) const fn was_refused(&mut self) {
        (self.saved, self.clearing) = (0, None);
    }

    /// Whether this copy can go, as its state's file says.
    pub(crate) fn is_needless(&self) -> bool {
        self.is_over() && self.cleared == self.last() + 1
    }

    /// Sets the role that follows from a new claim, and forgets earlier answers.
    pub(crate) fn claimed(&mut self, role: Role, now: Moment) {
        (self.role, self.claimed) = (role, now);
        self.answered.clear();
        self.gone_since = None;
        self.hurry(now);
    }

    /// Lets this node ask others at once, because something has changed.
    pub(crate) const fn hurry(&mut self, now: Moment) {
        (self.ask_at, self.ask_every) = (now, Duration::ZERO);
    }

    /// Forgets what `node` has reported, because the stream to it has ended.
    pub(crate) fn hang_up(&mut self, node: NodeId, now: Moment) {
        if self.peers.remove(&node).is_some() {
            self.hurry(now);
        }
    }
}

impl Peer {
    /// Notes that the node has no copy, so that the next frame for it has the whole state.
    pub(crate) fn has_nothing(&mut self, seen: u64, now: Moment) {
        self.heard(seen, u64::MAX);
        self.ends_at(Cursor::default(), now);
        (self.is_leaving, self.told) = (false, 0);
    }

    /// Notes the end of the node's copy. Records that were sent but not stored are sent again.
    pub(crate) fn ends_at(&mut self, end: Cursor, now: Moment) {
        let has_grown = self.has.is_none_or(|before| before.seq < end.seq);
        self.has = Some(end);
        if self.given == 0 || self.sent.seq < end.seq {
            self.sent = end;
        }
        if has_grown && self.late_since.is_some() {
            self.late_since = Some(now);
        }
    }

    /// Notes up to where the node needs nothing. This counts only if the node has processed all
    /// records that were sent to it.
    pub(crate) fn heard(&mut self, seen: u64, clear: u64) {
        let is_after = seen >= self.given || mutant!(C16);
        if is_after {
            (self.clear, self.given) = (clear, 0);
        } else {
            self.clear = 0;
        }
    }
}

impl State {
    /// This state without its channels.
    fn without_channels(&self) -> Self {
        Self {
            channels: BTreeMap::new(),
            is_early: self.is_early,
            holders: self.holders.clone(),
            claim: self.claim,
            replicas: self.replicas,
            is_deleted: self.is_deleted,
        }
    }
}
