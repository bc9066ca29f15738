//! The times at which samples are taken.

use grapevine_admin::history::Span;

/// A sample's time, counted in steps of [`Span::Hour`] since 1970. So all nodes take their samples
/// at the same times, and these can be summed.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Tick(i64);

impl Tick {
    /// The last tick at or before a time in Unix seconds.
    pub(super) const fn at(seconds: i64) -> Self {
        Self(seconds.div_euclid(Span::Hour.step()))
    }

    /// Its time in Unix seconds.
    pub(super) const fn seconds(self) -> i64 {
        self.0 * Span::Hour.step()
    }

    /// The end of the last whole step of `span`, in Unix seconds.
    pub(super) const fn end(self, span: Span) -> i64 {
        self.seconds() - self.seconds().rem_euclid(span.step())
    }

    /// How many steps of `span` have ended after `earlier`.
    pub(super) fn steps_since(self, earlier: Self, span: Span) -> usize {
        usize::try_from((self.end(span) - earlier.end(span)) / span.step()).unwrap_or(0)
    }

    /// Whether no span reaches back to `earlier` any more.
    pub(super) fn has_forgotten(self, earlier: Self) -> bool {
        self.steps_since(earlier, Span::Day) > Span::Day.samples_max()
    }

    /// The tick before this one.
    pub(super) const fn previous(self) -> Self {
        Self(self.0 - 1)
    }
}
