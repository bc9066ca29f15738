//! Handles the frames that arrive from other nodes. Each is checked first, and an invalid one ends
//! its stream.
//!
//! Parts of a state come first and wait for the frame that they belong to. Records may come in
//! several pieces, and are written once all have arrived.

use grapevine_gossip::NodeId;
use grapevine_hooks::{decision, mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::{Fingerprint, Position, RECORD_HEADER_BYTES, Span};

use super::Replicator;
use super::home::{DedupIds, decode_retries};
use super::replica::{Admission, FinishedMark, Replica, Role};
use super::replicate::SPAN_BYTES_MAX;
use super::stream::{Run, Stream};
use crate::chapter::{Chapter, ChapterState};
use crate::cluster_settings::{Entry, node_request_of};
use crate::events::Output;
use crate::frame::{
    Frame, FrameError, Notice, Payload, REVISION_MIN, StatePart, StatusKind, Updates, span,
};
use crate::held_topics::HeldTopics;

/// Most bytes of a record: its header, and the greatest length that fits into it. `-max-msg-size`
/// is no limit here, because it may be higher at the writer, or have been higher when the record
/// was stored.
const RECORD_BYTES_MAX: u64 = RECORD_HEADER_BYTES as u64 + u32::MAX as u64;

/// No file system has a longer file.
const OFFSET_MAX: u64 = i64::MAX as u64 / 2;

/// The sender of a frame, and how far the sender has read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameSender {
    pub(crate) from: NodeId,
    /// Number of this node's frames that the sender had processed.
    pub(crate) seen: u64,
}

/// The content of a [`Payload::Status`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Status {
    pub(crate) kind: StatusKind,
    pub(crate) end: Position,
    pub(crate) finished: FinishedMark,
}

/// A frame has 1 + the end of the finished records, or 0 if it does not report that.
const fn decode_finished_mark(mark: u64) -> FinishedMark {
    match mark {
        0 => FinishedMark::NotReported,
        _ => FinishedMark::Below(mark - 1),
    }
}

/// Adds a part of a state to the parts that have come before it.
fn joined(earlier: Option<Updates>, part: StatePart) -> Result<Updates, FrameError> {
    let mut updates = earlier.unwrap_or_default();
    part.join_to(&mut updates)?;
    Ok(updates)
}

impl Replicator {
    /// Handles a frame. An invalid frame ends the stream.
    pub(super) fn receive(&mut self, now: Moment, from: NodeId, bytes: &[u8]) {
        let Some(stream) = self.streams.get_mut(&from) else { return };
        stream.received_at = now;
        stream.is_silent = false;
        let was_probed = std::mem::take(&mut stream.is_probed);
        if let Err(error) = self.handle_frames(now, from, bytes) {
            self.stream_lost(now, from);
            self.outputs.push_back(Output::Close { node: from, reason: error.to_string() });
        } else if was_probed {
            self.choose_spares(now);
        }
    }

    /// The stream on which the frame that is being handled has arrived.
    pub(super) fn stream_of_frame(&mut self, from: NodeId) -> &mut Stream {
        self.streams.get_mut(&from).expect("a stream ends only between two frames")
    }

    /// Handles a frame, or each frame of a bundle.
    fn handle_frames(&mut self, now: Moment, from: NodeId, bytes: &[u8]) -> Result<(), FrameError> {
        let frames = match Frame::decode(bytes)? {
            Frame { payload: Payload::Bundle(frames), .. } => frames,
            frame => return self.handle_frame(now, from, frame),
        };
        for frame in frames {
            if !self.streams.contains_key(&from) {
                break;
            }
            self.handle_frame(now, from, Frame::decode(frame)?)?;
            if self.homes.has_marked() {
                self.review_homes(now);
            }
        }
        Ok(())
    }

    fn handle_frame(
        &mut self,
        now: Moment,
        from: NodeId,
        frame: Frame<'_>,
    ) -> Result<(), FrameError> {
        let Frame { seen, chapter, payload } = frame;
        let chapter = chapter.chapter()?;
        self.active.insert(&chapter);
        self.homes.mark_if_unsettled(&chapter.topic);

        self.stream_of_frame(from).read += 1;
        self.count_as_processed(from);
        let stream = self.stream_of_frame(from);
        stream.asked_since = None;
        stream.silent_topics.remove(&chapter.topic);
        stream.peer_processed = stream.peer_processed.max(seen);

        if stream.run.is_some() && !matches!(payload, Payload::More { .. }) {
            return Err(FrameError::OutOfSequence);
        }
        let updates = match stream.updates.take() {
            Some((of, updates)) if of == chapter => Some(updates),
            Some(_) => return Err(FrameError::OutOfSequence),
            None => None,
        };

        match Notice::decode(&chapter) {
            Some(Notice::Greeting { revision }) => {
                return self.receive_greeting(now, from, revision, &payload);
            }
            Some(Notice::Hanging) => {
                self.receive_hanging_notice(now, from);
                return Ok(());
            }
            None => {}
        }

        self.note_name(&chapter);
        if updates.is_some()
            && let Some(replica) = self.replicas.get_mut(&chapter)
        {
            replica.await_comparison(now, from);
        }
        // The replica may have been removed while the frame was on its way.
        if !payload.needs_replica() || self.replicas.contains_key(&chapter) {
            self.handle_payload(now, FrameSender { from, seen }, chapter, updates, payload)?;
        }
        self.send_queued(now, from);
        Ok(())
    }

    /// Handles the first frame of a stream, and tells the node what it may have missed.
    fn receive_greeting(
        &mut self,
        now: Moment,
        from: NodeId,
        revision: u32,
        payload: &Payload<'_>,
    ) -> Result<(), FrameError> {
        if revision < REVISION_MIN {
            return Err(FrameError::OldRevision);
        }
        self.stream_of_frame(from).revision = revision;
        if self.stream_of_frame(from).was_forgotten && revision > REVISION_MIN {
            self.send_about_node(from, Payload::Forgotten);
        }
        self.review_contact(now);

        self.send_all_nodes(from);
        self.send_absences(from);
        self.send_all_leases(now, from);
        self.announce_capacity(from);
        self.node_reached(now, from, &HeldTopics::of_greeting(payload));
        Ok(())
    }

    /// Handles the content of a frame. `updates`: the state that earlier frames have brought.
    fn handle_payload(
        &mut self,
        now: Moment,
        sender: FrameSender,
        chapter: Chapter,
        updates: Option<Updates>,
        payload: Payload<'_>,
    ) -> Result<(), FrameError> {
        let from = sender.from;
        let stream = self.stream_of_frame(from);
        let is_repair = matches!(payload, Payload::Repair { .. });
        match payload {
            Payload::State(part) => stream.updates = Some((chapter, joined(updates, part)?)),
            Payload::Records { index_base, first, end, bytes }
            | Payload::Repair { index_base, first, end, bytes } => {
                let span = span(index_base, first, end);
                Self::check(&span)?;
                let run = Run { chapter, updates, span, bytes: Vec::new(), is_repair };
                self.receive_piece(now, sender, run, bytes)?;
            }
            Payload::Unreadable { index_base, first, end } => {
                let span = span(index_base, first, end);
                Self::check_unreadable(&span)?;
                let run = Run { chapter, updates, span, bytes: Vec::new(), is_repair };
                self.receive_records(now, sender, run);
            }
            Payload::More { bytes } => {
                let run = stream.run.take().filter(|run| run.chapter == chapter);
                self.receive_piece(now, sender, run.ok_or(FrameError::OutOfSequence)?, bytes)?;
            }
            Payload::Status { kind, end, finished_mark: mark } => {
                let status = Status { kind, end: end.into(), finished: decode_finished_mark(mark) };
                self.receive_status(now, sender, &chapter, updates, status);
            }
            Payload::NoReplica => self.receive_no_replica(now, sender, &chapter),
            Payload::Stored { end } => self.receive_stored(now, sender, &chapter, end.into()),
            Payload::Full { end } => self.receive_full(now, sender, &chapter, end.into()),
            Payload::Attempts { channel, prior_attempts } => {
                self.receive_attempts(&chapter, channel, prior_attempts, None)?
            }
            Payload::BareAttempts { channel, prior_attempts } => {
                let all = prior_attempts.into_iter().map(|it| (it, 0, 0)).collect();
                self.receive_attempts(&chapter, channel, all, Some(from))?
            }
            Payload::Setting { .. }
            | Payload::Home(_)
            | Payload::DedupIds { .. }
            | Payload::Retries { .. }
            | Payload::Leases { .. }
            | Payload::HasRetained(_)
            | Payload::ForgetIds => self.handle_topic_payload(now, from, chapter.topic, payload)?,
            Payload::Finished { end } => self.receive_finished(now, from, &chapter, updates, end),
            Payload::ConsumersWait => self.receive_consumers_wait(from, chapter),
            Payload::LastRecord { at, checksum } => {
                self.compare(now, from, &chapter, Fingerprint { at: at.into(), checksum });
            }
            Payload::SaveRequest(request) => self.receive_save_request(from, &chapter, request),
            Payload::SaveAnswer(answer) => self.receive_save_answer(from, &chapter, answer),
            Payload::Diverged => self.diverge(now, &chapter, None),
            Payload::Fetch { first, end } => {
                self.receive_fetch(from, chapter, first.into()..end.into())
            }
            Payload::Missing { first } => self.receive_missing(now, from, &chapter, first.into()),
            Payload::FailbackRequest => self.receive_failback_request(now, from, &chapter),
            about_nodes => self.handle_node_payload(now, from, about_nodes)?,
        }
        Ok(())
    }

    /// Handles a frame about its sender or other nodes, or one that means nothing here.
    fn handle_node_payload(
        &mut self,
        now: Moment,
        from: NodeId,
        payload: Payload<'_>,
    ) -> Result<(), FrameError> {
        match payload {
            Payload::Leaving(is_leaving) => self.receive_leaving(from, is_leaving),
            Payload::Nodes(entries) => self.receive_nodes(now, from, entries)?,
            Payload::Absences(absences) => self.receive_absences(absences)?,
            Payload::ForgetAfter(announced) => self.receive_forget_after(announced)?,
            Payload::Rebuilds(report) => self.receive_rebuilds(from, report)?,
            Payload::Fitness(fitness) => self.receive_fitness(from, fitness),

            Payload::Capacity(capacity) => self.receive_capacity(from, capacity),
            Payload::Forgotten => self.receive_forgotten(now, from),
            Payload::HasLeft => self.stream_of_frame(from).has_left = true,
            Payload::LeftNodes(nodes) => self.receive_left_nodes(now, &nodes)?,
            Payload::FactorSetting { .. } => {}
            Payload::Bundle(_) | Payload::Unused | Payload::Removed => {
                return Err(FrameError::OutOfSequence);
            }
            _ => unreachable!("the caller handles frames about chapters and topics"),
        }
        Ok(())
    }

    fn receive_leaving(&mut self, from: NodeId, is_leaving: bool) {
        self.stream_of_frame(from).is_leaving = is_leaving;
        self.homes.mark_unsettled();
    }

    /// Handles the frames that are about a whole topic.
    fn handle_topic_payload(
        &mut self,
        now: Moment,
        from: NodeId,
        topic: TopicName,
        payload: Payload<'_>,
    ) -> Result<(), FrameError> {
        match payload {
            Payload::Setting { at, node, subject, is_paused } => {
                let (subject, value) =
                    node_request_of(topic, subject, is_paused).ok_or(FrameError::Name)?;
                self.receive_setting(now, subject, &Entry::new(at, node, value));
            }
            Payload::Home(status) => self.receive_home_status(now, from, &topic, status)?,
            Payload::DedupIds { oldest, youngest, bytes } => {
                let ids = DedupIds::decode(oldest, youngest, bytes)?;
                self.outputs.push_back(Output::AddIds { topic, ids });
            }
            Payload::Retries { channels, records } => {
                let retries = decode_retries(&channels, &records)?;
                self.outputs.push_back(Output::AddRetries { topic, retries });
            }
            Payload::Leases { channel, leases } => {
                self.receive_leases(now, &topic, channel, leases)?
            }
            Payload::HasRetained(has_any) => self.receive_has_retained(from, topic, has_any),
            Payload::ForgetIds => self.outputs.push_back(Output::ForgetIds(topic)),
            _ => {}
        }
        Ok(())
    }

    /// Refuses damage whose numbers contradict each other. It takes no memory, so it may be long.
    const fn check_unreadable(span: &Span) -> Result<(), FrameError> {
        let Span { index_base, first, end } = *span;
        if index_base > first.seq || first.seq >= end.seq || first.offset >= end.offset {
            return Err(FrameError::OutOfSequence);
        }
        if end.offset > OFFSET_MAX { Err(FrameError::TooLong) } else { Ok(()) }
    }

    /// Refuses records that are too long, or whose numbers contradict each other.
    fn check(span: &Span) -> Result<(), FrameError> {
        let Span { index_base, first, end } = *span;
        let count = end.seq.checked_sub(first.seq).filter(|&count| count > 0);
        let bytes = end.offset.checked_sub(first.offset);
        let (Some(count), Some(bytes)) = (count, bytes) else {
            return Err(FrameError::OutOfSequence);
        };
        let longest = if count == 1 { RECORD_BYTES_MAX } else { SPAN_BYTES_MAX as u64 };
        if bytes > longest || bytes / (RECORD_HEADER_BYTES as u64) < count {
            return Err(FrameError::TooLong);
        }
        if index_base > first.seq { Err(FrameError::OutOfSequence) } else { Ok(()) }
    }

    /// Adds bytes to a run of records. Handles the run once it is complete.
    fn receive_piece(
        &mut self,
        now: Moment,
        sender: FrameSender,
        mut run: Run,
        bytes: &[u8],
    ) -> Result<(), FrameError> {
        let whole = (run.span.end.offset - run.span.first.offset) as usize;
        if bytes.len() > whole - run.bytes.len() {
            return Err(FrameError::TooLong);
        }
        run.bytes.extend_from_slice(bytes);
        if run.bytes.len() == whole && run.is_repair {
            self.receive_repair(sender.from, run);
        } else if run.bytes.len() == whole {
            self.receive_records(now, sender, run);
        } else {
            self.stream_of_frame(sender.from).run = Some(run);
        }
        Ok(())
    }

    fn receive_records(&mut self, now: Moment, sender: FrameSender, run: Run) {
        let Run { chapter, updates, span, bytes, .. } = run;
        if self.has_diverged(now, sender.from, &chapter, span.end) {
            return self.send(
                sender.from,
                &chapter,
                Payload::Full { end: Position::default().into() },
            );
        }
        if let Some(replica) = self.replicas.get(&chapter) {
            // Most records come without updates, from a node that is known.
            let is_known =
                [sender.from, self.me].iter().all(|it| replica.state().replica_nodes.contains(it));
            if updates.is_some() || !is_known || replica.is_stale() {
                self.join(now, sender.from, &chapter, updates.map(|updates| updates.state));
            }
        } else {
            let whole = updates.filter(|updates| updates.is_whole);
            let Some(Updates { mut state, .. }) = whole else {
                return self.send(sender.from, &chapter, Payload::NoReplica);
            };
            state.replica_nodes.extend([sender.from, self.me]);
            mutant!(ReplicaOmitsChannel, state.channels.pop_first());
            let mut replica = Replica::empty(now, state);
            replica.skip_comparison(sender.from);
            if replica.state().factor == 1 {
                // Its records are checked as they arrive, and a full disk may wait to drop its own.
                replica.damage_mut().note_verified(now);
            }
            self.replicas.insert(chapter.clone(), replica);
            self.save_first(&chapter);
        }
        let has_home = self.homes.has_home(&chapter.topic);
        let from = sender.from;
        // A new term may have led to its removal.
        let Some(replica) = self.replicas.get_mut(&chapter) else { return };
        let end = replica.end().into();
        let (after, is_gap) = match replica.admit_records(from, sender.seen, span, &bytes, has_home)
        {
            Admission::Write { after, is_gap } => (after, is_gap),
            Admission::Refused => return self.send(from, &chapter, Payload::Full { end }),
            Admission::Misplaced => {
                self.send_last_record(from, &chapter);
                return self.send(from, &chapter, Payload::Stored { end });
            }
        };
        if !self.homes.is_empty() {
            let needed = replica.state().count_needed(span.first.seq, span.end.seq);
            self.metrics.late_messages += self.homes.count_late(&chapter.topic, from, needed);
        }
        if is_gap && !mutant!(SkipsRecordsBeforeCheckpoint) {
            // After a crash the state file must show the skipped records as finished.
            self.save(&chapter, true);
        }
        // The frame with these records counts as processed only after the write.
        let stream = self.stream_of_frame(from);
        stream.processed = stream.processed.min(stream.read - 1);
        self.unwritten.begin(from, &chapter.topic, bytes.len());
        if self.is_blocked(&chapter.topic) {
            self.confirm_arrival(from);
        }
        self.outputs.push_back(Output::Write { chapter, from, after, span, bytes });
    }

    /// Handles the end of a write of another node's records.
    pub(super) fn written(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        from: NodeId,
        end: Position,
        is_written: bool,
    ) {
        self.unwritten.end(from, &chapter.topic);
        self.count_as_processed(from);
        // The replica may have been removed during the write.
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        replica.note_written(now, end, is_written);
        let end = replica.end().into();
        let payload = if is_written { Payload::Stored { end } } else { Payload::Full { end } };
        let waiting = replica.take_peers_awaiting_end();
        self.send(from, chapter, payload);
        for node in waiting.into_iter().filter(|node| *node != from) {
            self.send(node, chapter, Payload::Stored { end });
        }
        self.replicate_to_all(now, chapter);
        self.sync_if_finished(now, chapter);
    }

    pub(super) fn receive_status(
        &mut self,
        now: Moment,
        sender: FrameSender,
        chapter: &Chapter,
        updates: Option<Updates>,
        status: Status,
    ) {
        let Status { kind, end, .. } = status;
        let from = sender.from;
        if let Some(Updates { state, .. }) = &updates
            && let Some(replica) = self.replicas.get(chapter)
            && replica.has_forgotten_records(from, state, end)
        {
            self.diverge(now, chapter, Some(from));
        }
        if self.has_diverged(now, from, chapter, end) || !self.replicas.contains_key(chapter) {
            if kind != StatusKind::Drop {
                self.send(from, chapter, Payload::NoReplica);
            }
            return;
        }
        let updates = updates.map(|updates| updates.state);
        if kind == StatusKind::Drop {
            let updates = updates.unwrap_or_default();
            if self.may_drop(chapter, &updates, end) {
                sometimes!("surplus_replica_dropped");
                self.remove(chapter);
                return self.send(from, chapter, Payload::NoReplica);
            }
            self.join(now, from, chapter, Some(updates));
            return self.send_status(now, from, chapter, StatusKind::Keep);
        }
        self.join(now, from, chapter, updates);
        // A new term may have led to its removal.
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        replica.note_status(now, sender, status);
        self.expire_freed_records(now, chapter, from, status);
        self.sync_if_finished(now, chapter);
        match kind {
            StatusKind::Ask => {
                self.offer_attempts(from, chapter);
                self.send_status(now, from, chapter, StatusKind::Answer)
            }
            StatusKind::Update | StatusKind::Answer | StatusKind::Drop | StatusKind::Keep => {
                self.replicate(now, chapter, from)
            }
        }
        self.act_on_answers(now, chapter);
    }

    /// Joins the state of another node. A greater term in it changes this node's role.
    pub(super) fn join(
        &mut self,
        now: Moment,
        from: NodeId,
        chapter: &Chapter,
        updates: Option<ChapterState>,
    ) {
        let replica = &mut self.replicas[chapter];
        let before = replica.term();
        replica.set_stale(false); // another node knows the chapter
        let mut updates = updates.unwrap_or_default();
        replica.note_readers(&updates);
        updates.replica_nodes.extend([from, self.me]);
        mutant!(ReplicaOmitsChannel, updates.channels.pop_first());
        self.limit_assumed(now, chapter, &updates);
        if let Some(assumed) = self.replicas[chapter].take_assumed(&updates) {
            self.apply_updates(now, chapter, &assumed, None);
        }
        self.apply_updates(now, chapter, &updates, Some(from));
        let replica = &self.replicas[chapter];
        let term = replica.term();
        // A node that has stood still may hand a chapter to the very node that has taken it over.
        let is_same_process = (term.primary, term.epoch) == (before.primary, before.epoch);
        self.depositions += u64::from(term > before && (replica.is_primary() || is_same_process));
        if term > before && replica.is_primary() && self.homes.is_home(&chapter.topic) {
            // All chapters belong to the home. A pause in their delivery would break the order.
            return self.renew_term(now, chapter);
        }
        if term > before && !(mutant!(IgnoresGreaterTerm) && replica.role() != Role::Secondary) {
            if replica.is_primary() {
                sometimes!("primary_deposed");
            }
            let was_secondary = replica.role() == Role::Secondary;
            let is_mine = (term.primary, term.epoch) == (self.me, self.epoch);
            decision!(
                self.me,
                "chapter {chapter}: has learned of term {}, whose primary is {}",
                term.number,
                term.primary
            );
            self.metrics.handovers += u64::from(is_mine);
            if is_mine {
                self.replicas[chapter].note_handed_over(before.primary);
                self.save(chapter, false); // see `hand_over_to`
                self.become_candidate(now, chapter);
            } else {
                // After a crash, the next process would take itself for the last primary.
                if !was_secondary {
                    self.save(chapter, false);
                }
                self.become_secondary(now, chapter);
            }
            self.homes.mark(&chapter.topic);
        }
    }

    /// Whether to drop this replica, as its primary asks.
    fn may_drop(&self, chapter: &Chapter, updates: &ChapterState, end: Position) -> bool {
        let replica = &self.replicas[chapter];
        replica.is_replaced_by(updates, end)
            && (!replica.wants_failback() || self.homes.has_home(&chapter.topic))
            && self.is_all_confirmed(replica)
    }

    fn receive_no_replica(&mut self, now: Moment, sender: FrameSender, chapter: &Chapter) {
        let is_forgotten = self.replicas[chapter].note_no_replica(now, sender);
        if is_forgotten {
            return self.remove(chapter);
        }
        self.replicate(now, chapter, sender.from);
        self.act_on_answers(now, chapter);
    }

    /// Notes that the sender's disk refuses records, so that it gets no new replicas for a while.
    fn receive_full(&mut self, now: Moment, sender: FrameSender, chapter: &Chapter, end: Position) {
        let stream = self.stream_of_frame(sender.from);
        let was_full = stream.is_full(now);
        stream.full_at = Some(now);
        if !was_full {
            sometimes!("replica_disk_full");
            self.active.insert_all();
        }
        if self.replicas.contains_key(chapter) {
            self.receive_stored(now, sender, chapter, end);
        }
    }

    /// Notes how far the sender has written the records, and acknowledges publishes accordingly.
    fn receive_stored(
        &mut self,
        now: Moment,
        sender: FrameSender,
        chapter: &Chapter,
        end: Position,
    ) {
        if self.has_diverged(now, sender.from, chapter, end) {
            return;
        }
        self.replicas[chapter].note_stored(now, sender, end);
        self.acknowledge(now, chapter);
        self.replicate(now, chapter, sender.from);
        // The replica may have got its records from another node, and so have no attempts yet.
        if self.replicas.get(chapter).is_some_and(|it| it.is_primary()) {
            self.send_all_attempts(chapter);
        }
        self.act_on_answers(now, chapter);
    }
}
