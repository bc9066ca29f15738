//! The state of a node that is not the home: how far it has got with its answer.

use std::time::Duration;

use grapevine_protocol::Moment;

use crate::frame::HomeStep;

/// Time between two reports to a home that waits.
pub(super) const REPORT_PERIOD: Duration = Duration::from_millis(500);

/// The state of a node that follows another's claim.
#[derive(Debug)]
pub(super) struct Follower {
    since: Moment,
    /// The home's request that this node has yet to answer.
    request: Option<u64>,
    /// Whether the home has made a request under this claim, or was asked for one.
    is_known_to_home: bool,
    reported_at: Option<Moment>,
    ids: IdsSent,
    /// Whether the home has confirmed the answer, on the present stream.
    is_confirmed: bool,
    /// Whether the caller has last reported that all messages are in chapters. It reports nothing
    /// while the home is gone.
    is_exported: bool,
    /// Since when the home seems to be gone.
    gone_since: Option<Moment>,
}

/// How far the dedup ids have got on their way to the home.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum IdsSent {
    No,
    /// The caller is reading them.
    Reading,
    Sent,
    /// The home has saved them, so a later request of the same claim needs none.
    Confirmed,
}

impl Follower {
    pub(super) const fn new(now: Moment) -> Self {
        Self {
            since: now,
            request: None,
            is_known_to_home: false,
            reported_at: None,
            ids: IdsSent::No,
            is_confirmed: false,
            is_exported: false,
            gone_since: None,
        }
    }

    pub(super) const fn begin_wait(&mut self, since: Moment) {
        self.gone_since = Some(since);
    }

    pub(super) const fn restart_wait(&mut self) {
        self.gone_since = None;
    }

    pub(super) fn lose_stream(&mut self) {
        self.request = None;
        self.is_confirmed = false;
        if self.ids != IdsSent::Confirmed {
            self.ids = IdsSent::No;
        }
    }

    pub(super) const fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether this node has nothing for the home, except perhaps in chapters.
    pub(super) fn has_only_chapters(&self) -> bool {
        self.ids == IdsSent::Confirmed && self.is_exported
    }

    /// When this node has begun to follow the claim.
    pub(super) const fn since(&self) -> Moment {
        self.since
    }

    /// Notes that the home seems to be gone. Returns for how long it has.
    pub(super) fn note_home_gone(&mut self, now: Moment) -> Duration {
        now.since(*self.gone_since.get_or_insert(now))
    }

    pub(super) const fn set_exported(&mut self, is_exported: bool) {
        self.is_exported = is_exported;
    }

    pub(super) const fn owes_answer(&self) -> bool {
        self.request.is_some()
    }

    pub(super) const fn is_known_to_home(&self) -> bool {
        self.is_known_to_home
    }

    pub(super) const fn note_question(&mut self) {
        self.is_known_to_home = true;
    }

    /// Takes the request or the confirmation of the home.
    pub(super) const fn note_step(&mut self, step: HomeStep) {
        match step {
            HomeStep::Gathers { request } => {
                self.request = Some(request);
                self.is_known_to_home = true;
                self.reported_at = None;
                self.is_confirmed = false;
            }
            HomeStep::Confirms if self.request.is_none() => {
                self.is_confirmed = true;
                self.ids = IdsSent::Confirmed;
            }
            _ => {}
        }
    }

    /// Takes the answer or the report that is due. `left`: the bytes that this node has yet to hand
    /// over, or `None` if the home has all its messages.
    pub(super) fn take_report(&mut self, now: Moment, left: Option<u64>) -> Option<HomeStep> {
        let request = self.request?;
        if left.is_none() && matches!(self.ids, IdsSent::Sent | IdsSent::Confirmed) {
            self.request = None;
            return Some(HomeStep::Answers { request });
        }

        if self.reported_at.is_some_and(|at| now.since(at) < REPORT_PERIOD) {
            return None;
        }
        self.reported_at = Some(now);
        Some(HomeStep::Works { request, left: left.unwrap_or(0) })
    }

    /// Whether the ids have yet to be read for the home.
    pub(super) fn needs_ids(&self) -> bool {
        self.ids == IdsSent::No
    }

    pub(super) fn is_reading_ids(&self) -> bool {
        self.ids == IdsSent::Reading
    }

    pub(super) const fn begin_reading_ids(&mut self) {
        self.ids = IdsSent::Reading;
    }

    /// Notes that the ids were read. Those that were not sent must be read again.
    pub(super) const fn end_reading_ids(&mut self, are_sent: bool) {
        self.ids = if are_sent { IdsSent::Sent } else { IdsSent::No };
    }
}
