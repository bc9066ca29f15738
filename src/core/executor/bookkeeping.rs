//! The work on the files of chapters that no message waits for: saves of progress, and the removal
//! of files. The driver only queues it, and the host has it done in the background.
//!
//! The work of one chapter keeps its order. An output that must follow it first does what is left,
//! or waits for the thread that is at it. So bookkeeping may be late, but is never out of order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use grapevine_replication::{Chapter, Output};
use grapevine_storage::Lock;
use parking_lot::Mutex;

use crate::{Executor, Host};

/// The bookkeeping that is not done yet. The replicator has at most one save of progress under way
/// for each chapter, so a chapter's queue stays short.
#[derive(Default)]
pub(crate) struct Bookkeeping(Mutex<Queues>);

#[derive(Default)]
struct Queues {
    /// An entry lasts until the last of its work has ended.
    by_chapter: BTreeMap<Chapter, Queue>,
    /// The chapters that no background thread has taken yet, oldest first.
    waiting: VecDeque<Chapter>,
}

#[derive(Default)]
struct Queue {
    work: VecDeque<Output>,
    /// Held by the thread that does this work.
    turn: Arc<Lock<()>>,
}

impl Bookkeeping {
    fn push(&self, chapter: Chapter, work: Output) {
        let mut queues = self.0.lock();
        if !queues.by_chapter.contains_key(&chapter) {
            queues.waiting.push_back(chapter.clone());
        }
        queues.by_chapter.entry(chapter).or_default().work.push_back(work);
    }

    fn turn_of(&self, chapter: &Chapter) -> Option<Arc<Lock<()>>> {
        self.0.lock().by_chapter.get(chapter).map(|queue| Arc::clone(&queue.turn))
    }

    /// Takes the next work of a chapter, for the holder of `turn`. The queue ends if there is none.
    fn pop(&self, chapter: &Chapter, turn: &Arc<Lock<()>>) -> Option<Output> {
        let mut queues = self.0.lock();
        // The queue that this thread has waited for may have ended, and a later one begun.
        let queue = queues.by_chapter.get_mut(chapter).filter(|it| Arc::ptr_eq(&it.turn, turn))?;
        let work = queue.work.pop_front();
        if work.is_none() {
            queues.by_chapter.remove(chapter);
        }
        work
    }
}

impl<H: Host> Executor<'_, H> {
    pub(crate) fn queue_bookkeeping(self, work: Output) {
        let chapter = work.chapter().expect("bookkeeping is about a chapter").clone();
        self.state().bookkeeping().push(chapter, work);
        self.host().bookkeeping_wanted();
    }

    /// Number of chapters whose bookkeeping no background thread has taken yet.
    pub fn waiting_bookkeeping(self) -> usize {
        self.state().bookkeeping().0.lock().waiting.len()
    }

    /// Takes the chapter whose bookkeeping has waited longest, for
    /// [`finish_bookkeeping`](Self::finish_bookkeeping).
    pub fn take_bookkeeping(self) -> Option<Chapter> {
        self.state().bookkeeping().0.lock().waiting.pop_front()
    }

    /// The chapters whose bookkeeping waits or is under way.
    pub fn chapters_with_bookkeeping(self) -> Vec<Chapter> {
        self.state().bookkeeping().0.lock().by_chapter.keys().cloned().collect()
    }

    /// Returns once all bookkeeping of a chapter that was queued so far is done.
    pub fn finish_bookkeeping(self, chapter: &Chapter) {
        let bookkeeping = self.state().bookkeeping();
        let Some(turn) = bookkeeping.turn_of(chapter) else { return };
        let _my_turn = turn.lock();
        while let Some(work) = bookkeeping.pop(chapter, &turn) {
            self.dispatch(work);
            self.host().wake_driver();
        }
    }
}
