//! The publishes of a session that are stored, and whose `OK` still waits for a sync or for
//! replicas.
//!
//! Their `OK`s are in the output already, which is written only up to the first of them. With
//! `fsync` all their syncs run side by side, and the session takes further publishes meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use grapevine_executor::DurabilityHost as _;
use grapevine_protocol::{ClientError, Moment, Verb};

use super::Session;
use crate::topic::{PendingAck, Topic};

/// Number of waiting batches from which a session reads no further commands.
const AWAITING_MAX: usize = 1_024;

/// The batches that wait, oldest first.
#[derive(Default)]
pub(super) struct Awaiting {
    batches: VecDeque<AwaitingBatch>,
    /// So many of the first ones have had their syncs begun.
    begun: usize,
    /// So many of the first ones are from earlier turns.
    earlier: usize,
    /// Bytes that were taken from the output since there last were no such batches.
    written: usize,
}

struct AwaitingBatch {
    topic: Arc<Topic>,
    verb: Verb,
    ack: PendingAck,
    /// Where its `OK`s begin in the output, counted with the bytes that are written.
    output_at: usize,
    /// When its turn ended, if the session has gone on since.
    since: Option<Moment>,
}

impl Awaiting {
    /// Adds a batch whose `OK`s follow `output_bytes` of other output.
    pub(super) fn push(
        &mut self,
        topic: Arc<Topic>,
        verb: Verb,
        ack: PendingAck,
        output_bytes: usize,
    ) {
        if self.batches.is_empty() {
            self.written = 0;
        }
        let output_at = self.written + output_bytes;
        self.batches.push_back(AwaitingBatch { topic, verb, ack, output_at, since: None });
    }

    /// Notes that so many `bytes` were inserted at this place of the output.
    pub(super) fn make_room(&mut self, at: usize, bytes: usize) {
        let at = self.written + at;
        for batch in self.batches.iter_mut().rev().take_while(|batch| batch.output_at >= at) {
            batch.output_at += bytes;
        }
    }

    pub(super) fn has(&self, topic: &Arc<Topic>) -> bool {
        self.batches.iter().any(|batch| Arc::ptr_eq(&batch.topic, topic))
    }

    pub(super) fn has_from_earlier_turn(&self, topic: &Arc<Topic>) -> bool {
        self.batches.iter().take(self.earlier).any(|batch| Arc::ptr_eq(&batch.topic, topic))
    }

    /// Begins the syncs of all batches.
    pub(super) fn begin_syncs(&mut self) {
        for batch in self.batches.iter_mut().skip(self.begun) {
            batch.ack.begin_sync(&batch.topic);
        }
        self.begun = self.batches.len();
    }

    /// Waits for the first batch, and takes it out. The wait may be cancelled.
    async fn take_first(&mut self) -> Result<(), ClientError> {
        // A single batch syncs in its own task, which saves a change of threads.
        if self.batches.len() > 1 {
            self.begin_syncs();
        }
        let Some(first) = self.batches.front_mut() else { return Ok(()) };
        let result = first.ack.wait(&first.topic).await;
        let result =
            result.map_err(|error| ClientError::publish_failed(first.verb, error.reason()));
        self.batches.pop_front();
        self.begun = self.begun.saturating_sub(1);
        self.earlier = self.earlier.saturating_sub(1);
        result
    }
}

impl Session {
    /// Whether acknowledgements must wait for [`durable`](Self::durable).
    pub(crate) fn awaits_durability(&self) -> bool {
        !self.awaiting.batches.is_empty()
    }

    /// Waits for what the acknowledgements promise: a sync with `--durability=fsync`, and replicas
    /// with `--replicas`.
    pub(crate) async fn durable(&mut self) -> Result<(), ClientError> {
        while self.awaits_durability() {
            self.first_durable().await?;
        }
        Ok(())
    }

    /// The same for the oldest batch only. The wait may be cancelled. After an error the output is
    /// empty, because the client must see all its unanswered publishes as failed.
    pub(crate) async fn first_durable(&mut self) -> Result<(), ClientError> {
        let result = self.awaiting.take_first().await;
        if result.is_err() {
            // A later `OK` would be taken for the answer to the publish that has failed.
            self.output.clear();
            self.awaiting = Awaiting::default();
            self.parked = Default::default();
            self.under_way = None;
        }
        result
    }

    /// Whether the session may run further commands while its acknowledgements wait. That pays only
    /// for a sync: replicas answer so soon that the commands are better taken together afterwards.
    ///
    /// Not for a consumer, whose messages would wait in the output behind them.
    pub(crate) fn overlaps_waits(&self) -> bool {
        self.awaiting.batches.front().is_some_and(|first| first.topic.is_fsync())
            && self.subscription.is_none()
            && self.legs.is_none()
    }

    /// Whether it may do so right now.
    pub(crate) fn takes_more_publishes(&self) -> bool {
        self.awaiting.batches.len() < AWAITING_MAX
            && self.awaiting.batches.front().is_none_or(|first| !first.ack.needs_steady_wait())
            && !self.is_input_ended
    }

    /// Lets the waits go on by themselves during the next turn.
    pub(crate) fn leave_waiting(&mut self) {
        let now = self.clock().moment();
        self.awaiting.begin_syncs();
        for batch in self.awaiting.batches.iter_mut().skip(self.awaiting.earlier) {
            batch.since = Some(now);
        }
        self.awaiting.earlier = self.awaiting.batches.len();
    }

    /// Since when the oldest batch has waited, if it is from an earlier turn.
    pub(crate) fn waits_since(&self) -> Option<Moment> {
        self.awaiting.batches.front()?.since
    }

    /// Takes the output before the first `OK` that must wait.
    pub(crate) fn take_durable_output(&mut self) -> BytesMut {
        let first_at = self.awaiting.batches.front().map_or(usize::MAX, |first| first.output_at);
        let bytes = (first_at - self.awaiting.written).min(self.output.len());
        self.awaiting.written += bytes;
        self.output.split_to(bytes)
    }

    /// Ends the session after an error of [`durable`](Self::durable).
    pub(crate) fn fail_publishes(&mut self, error: &ClientError) {
        self.fail(error);
        grapevine_broker::Signal::close(&*self.client.wake);
    }
}
