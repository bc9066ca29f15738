//! The known damage in a log that has replicas.

use std::collections::BTreeMap;

use crate::record::Position;
use crate::run::Span;

/// The maximum number of spans that are told apart. Beyond that, all damage in a segment counts as
/// one span.
pub(crate) const DAMAGED_SPANS_MAX: usize = 10_000;

/// Records that this node cannot read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct DamagedSpan {
    /// Where they are in the log. At the end of a segment, its last seqs may belong to no record.
    pub span: Span,
    /// Whether readers skip them, because no reachable node can repair them.
    pub is_skipped: bool,
}

/// Spans that do not overlap, by their offsets.
#[derive(Debug, Default)]
pub(crate) struct DamagedSpans {
    spans: BTreeMap<u64, DamagedSpan>,
    has_changed: bool,
}

impl DamagedSpans {
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &DamagedSpan> {
        self.spans.values()
    }

    /// The span that has `offset`.
    pub(crate) fn at(&self, offset: u64) -> Option<DamagedSpan> {
        let (_, before) = self.spans.range(..=offset).next_back()?;
        (offset < before.span.end.offset).then_some(*before)
    }

    /// Returns `true` once after each change.
    pub(crate) const fn takes_change(&mut self) -> bool {
        std::mem::replace(&mut self.has_changed, false)
    }

    /// Adds the parts of `span` that are not known yet. The others keep their state: a reader may
    /// have skipped them, and only a repair may end that.
    pub(crate) fn insert(&mut self, span: Span) {
        let mut first = span.first;
        for known in self.overlapping(span) {
            self.insert_new(Span { first, end: known.span.first, ..span }, false);
            first = known.span.end;
        }
        self.insert_new(Span { first, ..span }, false);
    }

    fn insert_new(&mut self, span: Span, is_skipped: bool) {
        if span.first.offset < span.end.offset {
            self.spans.insert(span.first.offset, DamagedSpan { span, is_skipped });
            self.has_changed = true;
        }
    }

    /// The known spans that share bytes with `span`, in order.
    pub(crate) fn overlapping(&self, span: Span) -> Vec<DamagedSpan> {
        let from = self.at(span.first.offset).map_or(span.first, |known| known.span.first).offset;
        self.spans.range(from..span.end.offset.max(from)).map(|(_, known)| *known).collect()
    }

    /// Notes that the records from `first` up to `end`, which lie in one span, are repaired.
    pub(crate) fn remove(&mut self, first: Position, end: Position) {
        let Some(DamagedSpan { span, is_skipped }) = self.at(first.offset) else { return };
        self.spans.remove(&span.first.offset);
        self.has_changed = true;
        self.insert_new(Span { end: first, ..span }, is_skipped);
        self.insert_new(Span { first: end, ..span }, is_skipped);
    }

    /// Lets readers skip the span that has `offset`.
    pub(crate) fn skip(&mut self, offset: u64) {
        if let Some(known) = self.at(offset) {
            self.insert_new(known.span, true);
        }
    }

    /// Forgets the spans before `offset`, whose files are removed.
    pub(crate) fn forget_before(&mut self, offset: u64) {
        while let Some(first) = self.spans.first_entry()
            && first.get().span.end.offset <= offset
        {
            first.remove();
            self.has_changed = true;
        }
    }
}
