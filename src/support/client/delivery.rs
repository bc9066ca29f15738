//! A message, and the way for its answer back to the node.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use grapevine_protocol::frame::Message;
use grapevine_protocol::request;
use grapevine_protocol::{MessageId, TopicName};
use parking_lot::Mutex;

use crate::core::backoff::Outcome;
use crate::options::Options;

/// A message, to be answered with [`finish`](Self::finish) or [`requeue`](Self::requeue).
///
/// Answers need not be awaited: they are sent together. A delivery that is dropped without an
/// answer stays in flight until the node's timeout. Then it is delivered again.
pub struct Delivery {
    message: Message,
    outbox: Arc<Outbox>,
    is_answered: bool,
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Delivery");
        shown.field("message", &self.message).field("node", &self.node()).finish()
    }
}

impl Delivery {
    pub(crate) fn new(message: Message, outbox: &Arc<Outbox>) -> Self {
        Self { message, outbox: Arc::clone(outbox), is_answered: false }
    }

    /// The published bytes.
    pub const fn body(&self) -> &Bytes {
        &self.message.body
    }

    /// Unique within the topic of one node.
    pub const fn id(&self) -> MessageId {
        self.message.id
    }

    /// Number of deliveries, this one included.
    pub const fn attempts(&self) -> u16 {
        self.message.attempts
    }

    /// When it was published, in nanoseconds since 1970.
    pub const fn timestamp(&self) -> i64 {
        self.message.timestamp
    }

    /// The topic it was published to.
    pub fn topic(&self) -> &TopicName {
        &self.outbox.topic
    }

    /// `host:port` of the node it came from.
    pub fn node(&self) -> &str {
        &self.outbox.node
    }

    /// Finishes the message (FIN). It is not delivered again.
    pub fn finish(mut self) {
        self.answer(Outcome::Handled, request::fin);
    }

    /// Asks for more time (TOUCH): the node's timeout starts again.
    pub fn touch(&self) {
        self.outbox.note(|answers| request::touch(&mut answers.commands, self.message.id));
    }

    /// Requeues the message after a failure (REQ). The delay is `default_requeue_delay` times the
    /// number of attempts, at most `max_requeue_delay`. The consumer backs off: no node sends it
    /// anything for a while, then one node sends one message.
    pub fn requeue(mut self) {
        let delay = self.outbox.default_requeue_delay.saturating_mul(self.attempts().into());
        let delay = delay.min(self.outbox.max_requeue_delay);
        self.answer(Outcome::Failed, |out, id| request::req(out, id, delay.as_millis()));
    }

    /// Requeues the message after `delay`. The consumer does not back off.
    pub fn requeue_after(mut self, delay: Duration) {
        self.answer(Outcome::Postponed, |out, id| request::req(out, id, delay.as_millis()));
    }

    fn answer(&mut self, outcome: Outcome, write: impl FnOnce(&mut BytesMut, MessageId)) {
        self.is_answered = true;
        self.outbox.note(|answers| {
            write(&mut answers.commands, self.message.id);
            answers.count += 1;
            answers.outcomes.note(outcome);
        });
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.is_answered {
            self.outbox.note(|answers| answers.count += 1);
        }
    }
}

/// Passes answers from deliveries to their connection.
#[derive(Debug)]
pub(crate) struct Outbox {
    pub(crate) node: Arc<str>,
    topic: TopicName,
    /// The delay of a requeue after the first attempt.
    default_requeue_delay: Duration,
    max_requeue_delay: Duration,
    mailbox: Mutex<Mailbox>,
}

#[derive(Debug, Default)]
struct Mailbox {
    answers: Answers,
    /// The connection's task, while it waits.
    waker: Option<Waker>,
    /// Whether the connection is gone. Answers are then dropped.
    is_closed: bool,
}

/// Commands for a node, and what they mean for the consumer.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// A new RDY, which is written first.
    pub(crate) ready: Option<usize>,
    pub(crate) commands: BytesMut,
    /// Whether to end without the node's confirmation that it sends no more.
    pub(crate) is_final: bool,
    /// Number of deliveries answered or dropped.
    pub(crate) count: usize,
    pub(crate) outcomes: Outcomes,
}

/// The first outcome, and a later failure. Others cannot change the backoff.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcomes {
    first: Option<Outcome>,
    /// Whether a later outcome was a failure.
    has_failed: bool,
}

impl Outcomes {
    fn note(&mut self, outcome: Outcome) {
        match self.first {
            None => self.first = Some(outcome),
            Some(_) => self.has_failed |= outcome == Outcome::Failed,
        }
    }
}

impl IntoIterator for Outcomes {
    type Item = Outcome;
    type IntoIter =
        std::iter::Chain<std::option::IntoIter<Outcome>, std::option::IntoIter<Outcome>>;

    fn into_iter(self) -> Self::IntoIter {
        self.first.into_iter().chain(self.has_failed.then_some(Outcome::Failed))
    }
}

impl Answers {
    fn is_empty(&self) -> bool {
        self.ready.is_none() && self.commands.is_empty() && self.count == 0 && !self.is_final
    }
}

impl Outbox {
    pub(crate) fn new(node: Arc<str>, topic: TopicName, options: &Options) -> Arc<Self> {
        Arc::new(Self {
            node,
            topic,
            default_requeue_delay: options.default_requeue_delay,
            max_requeue_delay: options.max_requeue_delay,
            mailbox: Mutex::default(),
        })
    }

    /// Adds to the next answers, and wakes the connection.
    pub(crate) fn note(&self, add: impl FnOnce(&mut Answers)) {
        let mut mailbox = self.mailbox.lock();
        if mailbox.is_closed {
            return;
        }
        add(&mut mailbox.answers);
        let waker = mailbox.waker.take();
        drop(mailbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns the answers once there are some. `spare_buffer`: an empty buffer for the next ones.
    pub(crate) fn poll_answers(
        &self,
        cx: &mut Context<'_>,
        spare_buffer: &mut BytesMut,
    ) -> Poll<Answers> {
        let mut mailbox = self.mailbox.lock();
        if mailbox.answers.is_empty() {
            mailbox.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let answers = std::mem::take(&mut mailbox.answers);
        mailbox.answers.commands = std::mem::take(spare_buffer);
        Poll::Ready(answers)
    }

    /// Takes the newest RDY, if it has not been sent.
    pub(crate) fn take_ready(&self) -> Option<usize> {
        self.mailbox.lock().answers.ready.take()
    }

    /// Drops all answers from now on, because the connection is gone.
    pub(crate) fn close(&self) {
        let mut mailbox = self.mailbox.lock();
        mailbox.is_closed = true;
        mailbox.answers = Answers::default();
    }
}
