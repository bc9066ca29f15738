//! Finished measurements. The world takes them after each event, and adds the packet.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::table::Owner;
use crate::evidence::{Repair, WrongView};

/// The field of [`Evidence`](crate::evidence::Evidence) that a finding is for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Subject {
    Members,
    Lookups,
    Change,
    ChangeDuringFault,
    Phantom,
    FalseDown,
}

/// A measurement that has just ended.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) subject: Subject,
    /// The id of the view's peer.
    pub(crate) owner: NodeId,
    pub(crate) view: WrongView,
}

impl Finding {
    /// Says that `node` has been wrong about `owner` until `now`.
    pub(super) fn new(
        subject: Subject,
        node: usize,
        owner: &Owner,
        since: Moment,
        now: Moment,
    ) -> Self {
        let since = Duration::from_nanos(since.as_nanos());
        let until = Duration::from_nanos(now.as_nanos());
        let view = WrongView { node, peer: owner.node, topic: None, since, until, repair: None };
        Self { subject, owner: owner.id, view }
    }

    /// Names the topic that was wrong.
    pub(super) fn about(mut self, topic: Option<&str>) -> Self {
        self.view.topic = topic.map(str::to_owned);
        self
    }

    /// Says that the present event has corrected the view.
    pub(super) fn repaired(mut self) -> Self {
        self.view.repair = Some(Repair::default());
        self
    }
}

/// The findings that the world has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    all: Vec<Finding>,
    longest_phantom: Duration,
}

impl Findings {
    pub(super) fn add(&mut self, finding: Finding) {
        // A partition causes a phantom for each pair of nodes, and only the longest is reported.
        if finding.subject == Subject::Phantom {
            let lasted = finding.view.until.saturating_sub(finding.view.since);
            if lasted <= self.longest_phantom {
                return;
            }
            self.longest_phantom = lasted;
        }
        self.all.push(finding);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.all)
    }
}
