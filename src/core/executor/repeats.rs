//! Decides when a repeated publish under the policy `once` gets its `OK`: once its original is as
//! durable as any acknowledged message.

use std::io;

use grapevine_broker::BatchEnd;
use grapevine_replication::Chapter;
use grapevine_storage::Position;

use crate::{Executor, Host, HostedTopic, Waiters as _};

/// How safe the originals of some repeats are, as far as one log has them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Originals {
    /// They have their replicas, or are finished. Only a sync of this place may be missing.
    Durable(BatchEnd),
    /// The log is being searched for them. Ask again at once.
    Searching,
    /// Some lack replicas. Ask again later.
    AwaitingDurability,
}

impl<H: Host> Executor<'_, H> {
    /// Looks at the messages with one of `ids` in the log of `first`, which is one of
    /// [`Topic::firsts_of_repeats`](grapevine_broker::Topic::firsts_of_repeats).
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn originals(
        self,
        topic: &H::Topic,
        first: BatchEnd,
        ids: &[u128],
    ) -> io::Result<Originals> {
        let Some(name) = first.name else { return Ok(Originals::Durable(first)) };
        let chapter = Chapter::of(topic.name(), name);
        let min = usize::from(self.host().replica_target(topic.name()).min);
        let waiters = self.places().waiters(&chapter);
        let was_acknowledged =
            |end| waiters.as_ref().and_then(|it| it.acknowledged(end)).is_some_and(|it| it >= min);
        let is_durable = |seqs| self.host().replicator().is_durable(&chapter, seqs, min);
        let firsts = topic.stored().lock().firsts_of_repeats();
        // Otherwise the chapter is finished, or another node is its primary.
        let Some(now) = firsts.into_iter().find(|it| it.name == Some(name)) else {
            return Ok(Originals::Durable(BatchEnd { end: Position::default(), ..first }));
        };
        if !now.log_id.is_chapter() {
            return Ok(Originals::AwaitingDurability); // the topic still waits for the chapter
        }
        if is_durable(0..first.end.seq) {
            return Ok(Originals::Durable(now));
        }
        // Other messages of the chapter may never get their replicas.
        let Some(seqs) = topic.stored().lock().find_originals(name, now.end, ids)? else {
            return Ok(Originals::Searching);
        };
        let are_durable =
            seqs.into_iter().all(|seq| is_durable(seq..seq + 1) || was_acknowledged(seq + 1));
        Ok(if are_durable { Originals::Durable(now) } else { Originals::AwaitingDurability })
    }
}
