//! Keeps the small last file of a quiet replica for a while, although its records are finished.
//!
//! Otherwise a topic with a message a minute would make and remove a file for each.

use grapevine_broker::SMALL_SEGMENT_TIME;
use grapevine_replication::{Chapter, Output};
use grapevine_storage::Reader;

use crate::places::Place;
use crate::{Executor, Host};

impl<H: Host> Executor<'_, H> {
    /// Whether a replica whose records are all finished `below` may keep such a file for now.
    pub(crate) fn may_keep_small_segment(self, chapter: &Chapter, below: u64) -> bool {
        let host = self.host();
        // No message may outlast its retention.
        let is_retained = (host.replicator().finished(chapter))
            .is_some_and(|readers| readers.contains_key(&Reader::Retention));
        let now = host.now().mono;
        let mut kept = self.state().small_segments().lock();
        let until = kept.get(chapter).filter(|(_, end)| *end == below).map(|(until, _)| *until);
        let until = until.unwrap_or(now + SMALL_SEGMENT_TIME);
        let may_keep = now < until && !is_retained && !host.is_disk_full();
        if may_keep {
            kept.insert(chapter.clone(), (until, below));
        } else {
            kept.remove(chapter);
        }
        may_keep
    }

    /// Has those files removed whose time is over, or all of them if the disk is full.
    pub fn free_small_segments(self) {
        let (now, is_disk_full) = (self.host().now().mono, self.host().is_disk_full());
        let kept = self.state().small_segments().lock().clone();
        for (chapter, (until, below)) in kept {
            if !matches!(self.places().get(&chapter), Some(Place::Replica(_))) {
                self.state().small_segments().lock().remove(&chapter);
            } else if now >= until || is_disk_full {
                self.queue_bookkeeping(Output::Free { chapter, below, is_final: true });
            }
        }
    }
}
