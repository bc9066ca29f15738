//! Keeps files of a replica for a while, although their records are finished.
//!
//! The small last file of a quiet replica stays, or a topic with a message a minute would make and
//! remove a file for each. All files stay during a hold, because a replica cannot get them back.

use std::time::Duration;

use grapevine_broker::SMALL_SEGMENT_TIME;
use grapevine_protocol::Moment;
use grapevine_replication::{Chapter, Output};
use grapevine_storage::Reader;

use crate::places::Place;
use crate::{Executor, Host};

/// Time between two looks at a replica whose files a late channel may need.
const HELD_REVIEW_PERIOD: Duration = Duration::from_secs(1);

/// An [`Output::Free`] that waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PostponedFree {
    until: Moment,
    below: u64,
    is_final: bool,
}

impl<H: Host> Executor<'_, H> {
    /// Whether a replica keeps its records `below` for now, because a late channel may need them.
    pub(crate) fn holds_replica(self, chapter: &Chapter, below: u64, is_final: bool) -> bool {
        let host = self.host();
        let replicator = host.replicator();
        let Some((state, _)) = replicator.state(chapter) else { return false };
        // The replicator frees from where it has stopped, and so overlooks a replay before that.
        let is_replayed = state.first_unfinished(0, below) < below;
        // No message may outlast its retention.
        let may_hold = !state.channels.contains_key(&Reader::Retention) && !host.is_disk_full();
        drop(replicator);
        let is_held = is_replayed || may_hold && host.is_holding(&chapter.topic);
        if is_held {
            let until = host.now().mono + HELD_REVIEW_PERIOD;
            let free = PostponedFree { until, below, is_final };
            self.state().postponed_frees().lock().insert(chapter.clone(), free);
        }
        is_held
    }

    /// Whether a replica whose records are all finished `below` may keep such a file for now.
    pub(crate) fn may_keep_small_segment(self, chapter: &Chapter, below: u64) -> bool {
        let host = self.host();
        // No message may outlast its retention.
        let is_retained = (host.replicator().finished(chapter))
            .is_some_and(|readers| readers.contains_key(&Reader::Retention));
        let now = host.now().mono;
        let mut kept = self.state().postponed_frees().lock();
        let until = kept.get(chapter).filter(|it| it.below == below).map(|it| it.until);
        let until = until.unwrap_or(now + SMALL_SEGMENT_TIME);
        let may_keep = now < until && !is_retained && !host.is_disk_full();
        if may_keep {
            kept.insert(chapter.clone(), PostponedFree { until, below, is_final: true });
        } else {
            kept.remove(chapter);
        }
        may_keep
    }

    /// Has those files removed whose time is over, or all of them if the disk is full.
    pub fn free_postponed(self) {
        let (now, is_disk_full) = (self.host().now().mono, self.host().is_disk_full());
        let kept = self.state().postponed_frees().lock().clone();
        for (chapter, PostponedFree { until, below, is_final }) in kept {
            let is_replica = matches!(self.places().get(&chapter), Some(Place::Replica(_)));
            let is_due = now >= until || is_disk_full;
            // A final one ends when the small file goes.
            if !is_replica || is_due && !is_final {
                self.state().postponed_frees().lock().remove(&chapter);
            }
            if is_replica && is_due {
                self.queue_bookkeeping(Output::Free { chapter, below, is_final });
            }
        }
    }
}
