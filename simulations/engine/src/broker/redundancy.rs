//! Watches from outside how many running nodes have a chapter, and which node delivers it.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_replication::{Chapter, Report};

use crate::results::Takeover;

/// Most takeovers that a run reports.
const TAKEOVERS_MAX: usize = 1_000;

/// Takeovers between the same nodes within so many seconds count as one.
const TOGETHER_S: f64 = 1.0;

/// The replicas of all chapters over time.
#[derive(Debug, Default)]
pub(crate) struct Redundancy {
    /// The number of records of each chapter at the last sample.
    lengths: BTreeMap<Chapter, u64>,
    single_replica: Duration,
    /// The node that has last begun to deliver each chapter.
    primaries: BTreeMap<Chapter, usize>,
    takeovers: Vec<Takeover>,
}

impl Redundancy {
    /// Takes a sample that stands for `period`. `reports`: those of all running nodes.
    pub(crate) fn sample(&mut self, reports: &[Report], period: Duration) {
        let mut chapters: BTreeMap<&Chapter, Vec<&Report>> = BTreeMap::new();
        for report in reports.iter().filter(|report| report.factor > 1) {
            chapters.entry(&report.chapter).or_default().push(report);
        }
        let before = std::mem::take(&mut self.lengths);
        let mut has_single = false;
        for (chapter, mut replicas) in chapters {
            replicas.sort_by_key(|it| std::cmp::Reverse(it.records));
            let longest = replicas[0].records;
            let second = replicas.get(1).map_or(0, |it| it.records);
            let finished = replicas.iter().map(|it| it.finished).max().unwrap_or(0);
            // Records that are new since the last sample may be on their way, without an `OK`.
            let earlier = before.get(chapter).copied().unwrap_or(0);
            has_single |= earlier.min(longest) > second.max(finished);
            self.lengths.insert(chapter.clone(), longest);
        }
        if has_single {
            self.single_replica += period;
        }
    }

    /// How long only one running node has had some unfinished message.
    pub(crate) const fn single_replica(&self) -> Duration {
        self.single_replica
    }

    /// Notes that a node begins to deliver a chapter. Returns the node that did so before, unless
    /// that was still its writer.
    pub(crate) fn replace_primary(&mut self, chapter: &Chapter, node: usize) -> Option<usize> {
        self.primaries.insert(chapter.clone(), node)
    }

    /// Whether this node is the last one that has begun to deliver a chapter.
    pub(crate) fn is_primary(&self, chapter: &Chapter, node: usize) -> bool {
        self.primaries.get(chapter) == Some(&node)
    }

    pub(crate) fn add_takeover(&mut self, takeover: Takeover) {
        let mut recent =
            self.takeovers.iter().rev().take_while(|it| takeover.at_s - it.at_s < TOGETHER_S);
        let is_known = recent.any(|it| (it.node, it.from) == (takeover.node, takeover.from));
        if !is_known && self.takeovers.len() < TAKEOVERS_MAX {
            self.takeovers.push(takeover);
        }
    }

    pub(crate) fn takeovers(&self) -> &[Takeover] {
        &self.takeovers
    }
}
