//! Repairs damaged records in place, with the bytes of another replica. That works because all
//! replicas have each record at the same offset.
//!
//! A node asks the replicas one after the other. It begins with itself, because each node also
//! answers from the records that it has [set aside](crate::SalvageJob). Readers wait meanwhile. If
//! no node within reach has the records, readers skip them, but they stay unfinished: an absent
//! node may have them. They are lost only when every node has answered that it lacks them, or is
//! forgotten.
//!
//! ```text
//!  a reader or the scrub meets damage
//!    Log::find_damage       notes the span; channels wait there
//!    Input::Damaged         asks one replica after the other
//!      Output::Repair       one has the records
//!      Output::Skip         none within reach has them; they stay unfinished
//!      Output::Lost         every replica lacks them, or is forgotten
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::Moment;
use grapevine_storage::{DamagedSpan, Position, Ranges, Span};

use super::Replicator;
use super::report::DamageSummary;
use super::stream::Run;
use crate::chapter::{Chapter, ChapterState};
use crate::events::Output;
use crate::frame::{Payload, StatusKind};

/// Longest wait for the answer of one node, before the next one is asked.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// Time after which all nodes are asked again. They may have repaired their own replicas by then.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// How long a scrub of a replica allows other replicas to be dropped.
const VERIFIED_FOR: Duration = Duration::from_secs(60);

/// The damage in one replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Damage {
    /// By the place where the damage begins.
    spans: BTreeMap<Position, Search>,
    /// The request that awaits its answer: the node asked, the damaged position, and when.
    question: Option<(NodeId, Position, Moment)>,
    verification: Verification,
}

/// The search for the records of one damaged span.
#[derive(Clone, Debug)]
struct Search {
    span: Span,
    waits_since: Moment,
    is_skipped: bool,
    is_reported_lost: bool,
    /// The nodes that were asked since `round_at`, and those of them that lack the records too.
    asked: BTreeSet<NodeId>,
    lacking: BTreeSet<NodeId>,
    round_at: Moment,
}

/// The scrub of a replica before other replicas are dropped.
#[derive(Clone, Copy, Debug, Default)]
enum Verification {
    #[default]
    None,
    Running,
    EndedAt(Moment),
}

impl Search {
    fn needed(&self, state: &ChapterState) -> u64 {
        state.count_needed(self.span.first.seq, self.span.end.seq)
    }
}

impl Damage {
    pub(super) fn summary(&self, state: &ChapterState) -> DamageSummary {
        let mut summary = DamageSummary::default();
        for search in self.spans.values() {
            let needed = search.needed(state);
            summary.messages += needed;
            summary.unrepairable += if search.is_skipped { needed } else { 0 };
        }
        summary
    }

    /// Whether no reader waits, and no damaged message is needed.
    pub(super) fn is_settled(&self, state: &ChapterState) -> bool {
        self.spans.values().all(|search| search.is_skipped && search.needed(state) == 0)
    }

    /// Forgets the answers of `node`, because the stream to it has ended.
    pub(super) fn hang_up(&mut self, node: NodeId) {
        self.question.take_if(|(asked, ..)| *asked == node);
        for search in self.spans.values_mut() {
            search.asked.remove(&node);
            search.lacking.remove(&node);
        }
    }

    /// Has `node` asked again for the records that it is sent. Memory may still have had good ones.
    pub(super) fn note_sent(&mut self, node: NodeId, sent: Span) {
        for search in self.spans.values_mut() {
            if search.span.first < sent.end && sent.first < search.span.end {
                search.asked.remove(&node);
                search.lacking.remove(&node);
            }
        }
    }

    pub(super) const fn note_verified(&mut self, now: Moment) {
        self.verification = Verification::EndedAt(now);
    }

    /// Takes all damage that is not repaired. Searches for the same spans go on.
    fn set_spans(&mut self, now: Moment, spans: Vec<DamagedSpan>) {
        let mut known = std::mem::take(&mut self.spans);
        for DamagedSpan { span, is_skipped } in spans {
            let same = known.remove(&span.first).filter(|search| search.span == span);
            let search = same.unwrap_or_else(|| Search {
                span,
                waits_since: now,
                is_skipped,
                is_reported_lost: false,
                asked: BTreeSet::new(),
                lacking: BTreeSet::new(),
                round_at: now,
            });
            self.spans.insert(span.first, search);
        }
    }

    fn search_mut(&mut self, first: Position) -> &mut Search {
        self.spans.get_mut(&first).expect("only an input changes the spans")
    }

    fn note_missing(&mut self, node: NodeId, first: Position) {
        self.question.take_if(|(asked, at, _)| (*asked, *at) == (node, first));
        if let Some(search) = self.spans.get_mut(&first).filter(|it| it.asked.contains(&node)) {
            search.lacking.insert(node);
        }
    }

    fn note_repaired(&mut self, now: Moment, messages: u64) {
        self.question = None;
        // Readers wait for the other spans as long as the repair makes progress.
        if messages > 0 {
            for search in self.spans.values_mut() {
                search.waits_since = now;
            }
        }
    }
}

impl Replicator {
    pub(super) fn damaged(&mut self, now: Moment, chapter: &Chapter, spans: Vec<DamagedSpan>) {
        self.replicas[chapter].damage_mut().set_spans(now, spans);
        self.fetch_damaged(now, chapter);
    }

    /// Asks the next node for damaged records, unless a request waits for its answer. Lets readers
    /// skip those that no node within reach has.
    pub(super) fn fetch_damaged(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &mut self.replicas[chapter];
        if replica.damage().spans.is_empty() {
            return;
        }
        replica.damage_mut().question.take_if(|(.., since)| now.since(*since) >= ANSWER_WAIT);
        let others = Vec::from_iter(
            replica.state().replica_nodes.iter().copied().filter(|it| *it != self.me),
        );
        // Those that readers wait for come first.
        let mut firsts =
            Vec::from_iter(replica.damage().spans.iter().map(|(at, it)| (it.is_skipped, *at)));
        firsts.sort_unstable();
        for (_, first) in firsts {
            self.ask_for_records(now, chapter, first, &others);
            self.skip_records(now, chapter, first, &others);
        }
    }

    fn ask_for_records(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        first: Position,
        others: &[NodeId],
    ) {
        mutant!(GivesUpWithoutAsking, return);
        let mut in_reach = vec![self.me];
        in_reach.extend(others.iter().filter(|it| self.is_connected(**it)));
        let replica = &mut self.replicas[chapter];
        if replica.damage().question.is_some() {
            return;
        }
        let is_needed = replica.damage().spans[&first].needed(replica.state()) > 0;
        let search = replica.damage_mut().search_mut(first);
        let is_round_over = in_reach.iter().all(|node| search.asked.contains(node));
        if is_round_over && now.since(search.round_at) >= ASK_AGAIN_AFTER && is_needed {
            // Only a start sets records aside, so this node's own answer stays true.
            search.lacking.retain(|node| *node == self.me);
            search.asked.clone_from(&search.lacking);
            search.round_at = now;
        }
        let Some(node) = in_reach.into_iter().find(|node| search.asked.insert(*node)) else {
            return;
        };
        let end = search.span.end;
        replica.damage_mut().question = Some((node, first, now));
        if node == self.me {
            self.receive_fetch(node, chapter.clone(), first..end);
        } else {
            self.send(node, chapter, Payload::Fetch { first: first.into(), end: end.into() });
        }
    }

    /// Lets readers skip a span that is not going to be repaired soon, and finishes its messages
    /// if it never will.
    fn skip_records(&mut self, now: Moment, chapter: &Chapter, first: Position, others: &[NodeId]) {
        let timeout = self.repair_timeout();
        if !self.liveness.has_list() {
            return;
        }
        let replica = &self.replicas[chapter];
        let search = &replica.damage().spans[&first];
        let mut unknown = others.iter().filter(|node| !search.lacking.contains(node));
        let is_gone_for_long = |node: &NodeId| {
            let since = self.liveness.away_since(*node);
            !self.streams.contains_key(node) && since.is_some_and(|it| now.since(it) >= timeout)
        };
        let is_lacking_here = search.lacking.contains(&self.me);
        let is_out_of_reach = is_lacking_here && unknown.clone().all(is_gone_for_long);
        let is_lost = is_lacking_here && unknown.all(|node| self.is_forgotten(now, *node))
            || mutant!(GivesUpWhileReplicaAway) && is_out_of_reach;
        // A file without a header may have them, and only its salvage reads that.
        let is_lost = is_lost && !replica.has_hole() || mutant!(GivesUpWithoutAsking);
        let span = search.span;
        let needed = search.needed(replica.state());
        let is_overdue = now.since(search.waits_since) >= timeout;
        let must_skip =
            !search.is_skipped && (is_lost || is_out_of_reach || is_overdue || needed == 0);
        let must_finish = is_lost && needed > 0 && replica.is_primary();
        let search = self.replicas[chapter].damage_mut().search_mut(first);
        if must_skip || must_finish && !search.is_reported_lost {
            search.is_skipped = true;
            let needed = if must_finish { 0 } else { needed };
            self.outputs.push_back(Output::Skip { chapter: chapter.clone(), span, needed });
        }
        if must_finish {
            if !std::mem::replace(&mut search.is_reported_lost, true) {
                self.metrics.lost_messages += needed;
                self.outputs.push_back(Output::Lost {
                    chapter: chapter.clone(),
                    span,
                    messages: needed,
                });
            }
            self.finish_lost(now, chapter, span);
        }
    }

    fn finish_lost(&mut self, now: Moment, chapter: &Chapter, span: Span) {
        let replica = &self.replicas[chapter];
        if replica.state().channels.is_empty() {
            return;
        }
        let lost = Ranges::from_iter([(span.first.seq, span.end.seq)]);
        let names = replica.state().channels.keys();
        let channels = BTreeMap::from_iter(names.map(|name| (name.clone(), lost.clone())));
        let updates = ChapterState { channels: channels.clone(), ..ChapterState::default() };
        self.apply_updates(now, chapter, &updates, None);
        self.outputs.push_back(Output::Updated { chapter: chapter.clone(), channels });
    }

    /// Handles the request of another node for records that are damaged there.
    pub(super) fn receive_fetch(&mut self, to: NodeId, chapter: Chapter, range: Range<Position>) {
        match self.replicas.get(&chapter) {
            None if self.diverged.contains_key(&chapter) => {}
            None => self.send(to, &chapter, Payload::Missing { first: range.start.into() }),
            Some(_) => self.outputs.push_back(Output::Fetch { chapter, to, range }),
        }
    }

    pub(super) fn fetched(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        to: NodeId,
        from: Position,
        records: Option<(Span, &[u8])>,
    ) {
        if to == self.me {
            match records {
                Some((span, bytes)) => {
                    let chapter = chapter.clone();
                    self.outputs.push_back(Output::Repair { chapter, span, bytes: bytes.to_vec() });
                }
                None if self.replicas.contains_key(chapter) => {
                    self.receive_missing(now, to, chapter, from);
                }
                None => {} // the replica was removed meanwhile
            }
            return;
        }
        // The stream may be another one by now.
        if !self.is_connected(to) {
            return;
        }
        if let Some((Span { index_base, first, end }, bytes)) = records {
            let first = first.into();
            let end = end.into();
            self.send_in_pieces(to, chapter, bytes, |bytes| Payload::Repair {
                index_base,
                first,
                end,
                bytes,
            });
            return;
        }
        // Otherwise they may be in a file without a header, which is about to be salvaged.
        if self.replicas.get(chapter).is_none_or(|replica| !replica.has_hole()) {
            // The asking node must know all replicas before it calls the records lost.
            self.send_status(now, to, chapter, StatusKind::Update);
            self.send(to, chapter, Payload::Missing { first: from.into() });
        }
    }

    pub(super) fn receive_missing(
        &mut self,
        now: Moment,
        node: NodeId,
        chapter: &Chapter,
        first: Position,
    ) {
        self.replicas[chapter].damage_mut().note_missing(node, first);
        self.fetch_damaged(now, chapter);
    }

    pub(super) fn receive_repair(&mut self, from: NodeId, run: Run) {
        let Run { chapter, span, bytes, .. } = run;
        // The replica may have been removed since it asked.
        let Some(replica) = self.replicas.get(&chapter) else { return };
        if replica.damage().spans.values().any(|search| search.asked.contains(&from)) {
            sometimes!("damage_repaired");
            self.outputs.push_back(Output::Repair { chapter, span, bytes });
        }
    }

    pub(super) fn repaired(&mut self, now: Moment, chapter: &Chapter, messages: u64) {
        self.metrics.repaired_messages += messages;
        // The replica may have been removed during the repair.
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        replica.damage_mut().note_repaired(now, messages);
        self.fetch_damaged(now, chapter);
        self.replicate_to_all(now, chapter);
    }

    /// Whether a scrub has just found all needed records of a replica whole. If not, asks for one.
    pub(super) fn is_verified(&mut self, now: Moment, chapter: &Chapter) -> bool {
        let replica = &mut self.replicas[chapter];
        if replica.damage().summary(replica.state()).messages > 0 {
            return false;
        }
        match replica.damage().verification {
            Verification::EndedAt(then) if now.since(then) < VERIFIED_FOR => return true,
            Verification::Running => {}
            Verification::None | Verification::EndedAt(_) => {
                replica.damage_mut().verification = Verification::Running;
                self.outputs.push_back(Output::Verify(chapter.clone()));
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_sent_the_records_after_its_question_does_not_count_as_lacking_them() {
        let at = |seq| Position { seq, offset: seq * 40 };
        let span = |first, end| Span { index_base: 0, first: at(first), end: at(end) };
        for (sent, is_lacking) in [(span(0, 3), true), (span(4, 9), false), (span(5, 9), true)] {
            let mut damage = Damage::default();
            damage.set_spans(Moment(0), vec![DamagedSpan { span: span(3, 5), is_skipped: false }]);
            damage.search_mut(at(3)).asked.insert(NodeId(2));
            damage.note_sent(NodeId(2), sent);
            damage.note_missing(NodeId(2), at(3));
            assert_eq!(damage.search_mut(at(3)).lacking.contains(&NodeId(2)), is_lacking);
        }
    }
}
