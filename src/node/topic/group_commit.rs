//! Group commit: publishers that find a topic busy queue their batches, and one task stores them.
//!
//! ```text
//! topic is free    the publisher's own task appends, and nothing is queued
//! topic is busy    queue the batch --> committer: one lock, one write --> each gets its result
//! many are ready   the same, and the committer first lets the other ready tasks queue theirs
//! ```
//! So publishers wait as tasks, and only the one in the system call has a thread. The committer
//! ends when the queue is empty: an idle topic has no task.
//!
//! Batches are merged only if each gets the same answer: not for a topic with limits or `once`, and
//! not after an error.

use std::sync::Arc;
use std::task::Poll;

use grapevine_broker::PublishError;
use grapevine_executor::{DurabilityHost as _, Replicated};
use grapevine_net::task;
use grapevine_replication::NODES_CHECK_PERIOD;
use grapevine_storage::Batch;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::publisher::{Publisher, Source};
use super::{PendingAck, StoreError, Topic};
use crate::stalls;

/// Most bytes of batches that are merged. Beyond that, copying costs more than another write.
const MERGED_BYTES_MAX: usize = 64 * 1024;

/// Largest batch that waits for the batches of other ready publishers. For a larger one, its share
/// of a write saves less than the copy costs.
const GATHERED_BYTES_MAX: usize = 4 * 1024;

/// The batches that wait for a topic: one of each connection, and those of HTTP publishers that
/// have hung up meanwhile.
#[derive(Default)]
pub(super) struct PublishQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether a publisher or the committer is storing. It checks `waiting` when it is done.
    has_writer: bool,
    waiting: Vec<Queued>,
    /// The last publisher that has found the topic free.
    last: Option<Turn>,
}

/// One turn of a publisher's task.
#[derive(Clone, Copy)]
struct Turn {
    task: Option<tokio::task::Id>,
    /// The [sleeps](stalls::sleeps) of its worker.
    sleeps: u64,
}

impl Turn {
    fn current() -> Self {
        Self { task: tokio::task::try_id(), sleeps: stalls::sleeps() }
    }

    /// Whether both publishers were ready at once. One worker then runs them one after the other,
    /// so neither finds the topic busy.
    fn was_ready_with(self, earlier: Self) -> bool {
        self.sleeps == earlier.sleeps && self.task != earlier.task
    }
}

struct Queued {
    source: Source,
    batch: Batch,
    reply: oneshot::Sender<Reply>,
}

/// The batch goes back, since it tells what was cut or repeated, and its buffer is used again.
struct Reply {
    batch: Batch,
    result: Result<PendingAck, StoreError>,
}

impl Queued {
    fn answer(self, result: Result<PendingAck, StoreError>) {
        // The publisher may be gone.
        let _ = self.reply.send(Reply { batch: self.batch, result });
    }
}

impl Topic {
    /// As [`commit`](Self::commit), for a batch from any `source`.
    pub(crate) async fn commit_from(
        self: &Arc<Self>,
        source: Source,
        batch: &mut Batch,
    ) -> Result<PendingAck, StoreError> {
        loop {
            let result = self.publishes.commit(self, source, batch).await;
            let lacks_nodes = matches!(result, Err(StoreError::Publish(PublishError::TooFew)));
            if !lacks_nodes {
                return result;
            }
            if !self.registry.replication().may_wait_for_nodes(self.registry.clock().moment()) {
                self.count_publish(Replicated::of(0, self.replica_target()));
                return result;
            }
            // Boxed: this is rare, and would be part of each connection's task.
            Box::pin(tokio::time::sleep(NODES_CHECK_PERIOD)).await;
        }
    }
}

impl PublishQueue {
    /// Stores a batch in `topic`, whose queue this is, and waits for that as a task.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; nothing was stored.
    async fn commit(
        &self,
        topic: &Arc<Topic>,
        source: Source,
        batch: &mut Batch,
    ) -> Result<PendingAck, StoreError> {
        let _waiting = stalls::DiskWait::begin();
        // On a slow disk the publisher's task must stay free to send heartbeats.
        let is_writer = !stalls::is_slow() && self.begin_writing();
        let is_free = is_writer && may_write_now(topic);
        let gathers = is_free && self.gains_by_waiting(topic, batch);
        if is_free && !gathers {
            let _guard = PanicGuard(self);
            let result = Publisher::new(topic).publish(source, batch, topic.now());
            if !self.end_writing() {
                task::spawn(run_committer(Arc::clone(topic)));
            }
            return result;
        }
        let (reply, replied) = oneshot::channel();
        if self.push(Queued { source, batch: std::mem::take(batch), reply }) || is_writer {
            let topic = Arc::clone(topic);
            task::spawn(async move {
                if gathers {
                    let_ready_tasks_run().await;
                }
                run_committer(topic).await;
            });
        }
        let reply = replied.await.map_err(|_| PublishError::Exiting)?;
        *batch = reply.batch;
        reply.result
    }

    /// Whether a batch is likely to share its write, if the other ready tasks run first.
    fn gains_by_waiting(&self, topic: &Topic, batch: &Batch) -> bool {
        let turn = Turn::current();
        let last = self.0.lock().last.replace(turn);
        last.is_some_and(|last| turn.was_ready_with(last))
            && batch.bytes() <= GATHERED_BYTES_MAX
            && topic.core.lock().may_merge_batches()
    }

    /// Makes the caller the writer, unless there is one.
    fn begin_writing(&self) -> bool {
        !std::mem::replace(&mut self.0.lock().has_writer, true)
    }

    /// Ends the caller's time as the writer, unless batches wait.
    fn end_writing(&self) -> bool {
        let mut state = self.0.lock();
        state.has_writer = !state.waiting.is_empty();
        !state.has_writer
    }

    /// Queues a batch. Returns whether that has made the caller the writer.
    fn push(&self, queued: Queued) -> bool {
        let mut state = self.0.lock();
        state.waiting.push(queued);
        !std::mem::replace(&mut state.has_writer, true)
    }

    /// Exchanges the waiting batches for `group`, which is empty.
    fn take(&self, group: &mut Vec<Queued>) {
        std::mem::swap(&mut self.0.lock().waiting, group);
    }
}

/// Fails the waiting publishers if the writer panics. They would wait for ever otherwise.
struct PanicGuard<'a>(&'a PublishQueue);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            *self.0.0.lock() = State::default();
        }
    }
}

/// Writers never pass tasks that wait for the lock. A write may take long, and consumers would
/// get only one turn between two of them.
fn may_write_now(topic: &Topic) -> bool {
    topic.lock_queue.is_empty() && topic.core.shared().is_free_soon()
}

/// Stores the queued batches of a topic until none is left.
async fn run_committer(topic: Arc<Topic>) {
    let _guard = PanicGuard(&topic.publishes);
    let mut group = Group::default();
    loop {
        if !may_write_now(&topic) {
            topic.lock_queue.wait(topic.core.shared()).await;
        }
        topic.publishes.take(&mut group.queued);
        let is_shared = group.queued.len() > 1;
        if stalls::is_slow() {
            // In place, each write would hand this worker to yet another thread.
            let topic = Arc::clone(&topic);
            let stored = task::blocking(move || {
                group.store(&topic);
                group
            });
            group = stored.await.unwrap_or_default();
        } else {
            group.store(&topic);
        }
        // With many publishers the committer stays, so that the next ones share a write too.
        if !is_shared && topic.publishes.end_writing() {
            return;
        }
        let_ready_tasks_run().await;
        if topic.publishes.end_writing() {
            return;
        }
    }
}

/// The batches that the committer has taken.
#[derive(Default)]
struct Group {
    queued: Vec<Queued>,
    /// The buffer in which they are merged.
    merged: Batch,
}

impl Group {
    /// Stores and answers all batches, in order.
    fn store(&mut self, topic: &Arc<Topic>) {
        let mut rest = self.queued.drain(..);
        while !rest.as_slice().is_empty() {
            let count = mergeable(rest.as_slice());
            let mut stored = None;
            if count > 1 {
                for queued in &rest.as_slice()[..count] {
                    self.merged.extend(&queued.batch);
                }
                stored = Publisher::new(topic).publish_merged(&mut self.merged);
                self.merged.clear();
            }
            for mut queued in rest.by_ref().take(count) {
                let result = match &stored {
                    Some(stored) => Ok(stored.clone()),
                    None => {
                        Publisher::new(topic).publish(queued.source, &mut queued.batch, topic.now())
                    }
                };
                queued.answer(result);
            }
        }
    }
}

/// Goes to the end of the worker's queue. tokio's `yield_now` keeps a task where no other worker
/// can steal it, so one write of another topic that hangs would stop all publishers of this one.
async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Number of the first batches that fit into one write; at least one.
fn mergeable(group: &[Queued]) -> usize {
    let mut bytes = 0;
    let fitting = group.iter().take_while(|queued| {
        bytes += queued.batch.bytes();
        bytes <= MERGED_BYTES_MAX
    });
    fitting.count().max(1)
}
