//! One connection of a client to a node.

use grapevine_broker::WorkerState;
use grapevine_client::Wire;
use grapevine_gateway::UNLISTED_IDLE_MAX;
use grapevine_protocol::frame::{self, Frame};
use grapevine_protocol::{Moment, request};
use tokio::time::timeout;

use super::LEG_TIMEOUT;
use crate::gateway::Connected;
use crate::gateway::words::{COUNTED, NOT_COUNTED, UNSEEN, of_taken_lease, of_worker};
use crate::tcp::session::Answer;

/// A subscribed connection.
pub(super) struct Leg {
    to: Connected,
    /// Whether the directory names its node.
    is_listed: bool,
    /// Whether the client counts at its node, in `/stats` and the metrics.
    is_counted: bool,
    /// What the node was last told about the client.
    worker_state: Option<WorkerState>,
    /// Whether the node has confirmed CLS.
    is_closed: bool,
    /// The time of its last message, lease or answer. A leg must not end before it has sent that.
    active_at: Moment,
    /// The timestamp of the message whose lease comes next.
    lease_timestamp: Option<i64>,
}

impl Leg {
    pub(super) const fn new(to: Connected, is_listed: bool, now: Moment) -> Self {
        Self {
            to,
            is_listed,
            is_counted: true,
            worker_state: None,
            is_closed: false,
            active_at: now,
            lease_timestamp: None,
        }
    }

    /// What its node is listed as.
    pub(super) fn node(&self) -> &str {
        &self.to.node
    }

    pub(super) const fn wire(&mut self) -> &mut Wire {
        &mut self.to.wire
    }

    /// Only Grapevine's nodes send ready notifications.
    pub(super) const fn is_to_grapevine(&self) -> bool {
        self.to.terms.rings
    }

    pub(super) const fn is_listed(&self) -> bool {
        self.is_listed
    }

    pub(super) const fn set_listed(&mut self, is_listed: bool) {
        self.is_listed = is_listed;
    }

    pub(super) const fn note_message(&mut self, now: Moment) {
        self.active_at = now;
    }

    /// Whether its node is not listed, and has sent nothing for a while.
    pub(super) fn is_needless(&self, now: Moment) -> bool {
        !self.is_listed && now.since(self.active_at) >= UNLISTED_IDLE_MAX
    }

    /// Tells the node whether the client counts there, if that has changed.
    pub(super) fn set_counted(&mut self, is_counted: bool) {
        if std::mem::replace(&mut self.is_counted, is_counted) != is_counted {
            self.send_words(if is_counted { COUNTED } else { NOT_COUNTED });
        }
    }

    /// Tells the node the state of the client, if that has changed.
    pub(super) fn set_worker_state(&mut self, state: WorkerState) {
        let before = self.worker_state.replace(state);
        if before != Some(state) && self.is_to_grapevine() {
            self.send(Answer::Worker(state));
        }
    }

    pub(super) fn send_words(&mut self, words: &[u8]) {
        let commands = self.to.wire.commands();
        let at = commands.len();
        request::nop(commands);
        request::add_words(commands, at, words);
    }

    #[inline] // for each FIN
    pub(super) fn send(&mut self, answer: Answer) {
        let commands = self.to.wire.commands();
        match answer {
            Answer::Finish(id) => request::fin(commands, id),
            Answer::Requeue(id, delay) => request::req(commands, id, delay.as_millis()),
            Answer::Unseen(id) => {
                let at = commands.len();
                request::req(commands, id, 0);
                request::add_words(commands, at, UNSEEN);
            }
            Answer::Worker(state) => self.send_words(of_worker(state).as_bytes()),
            Answer::LeaseTaken(id) => self.send_words(of_taken_lease(id).as_bytes()),
            Answer::Touch(id) => request::touch(commands, id),
            Answer::Ready(count) => {
                request::rdy(commands, usize::try_from(count).unwrap_or(usize::MAX));
            }
        }
    }

    /// Asks the node for no more messages.
    pub(super) fn close(&mut self) {
        request::cls(self.to.wire.commands());
    }

    pub(super) const fn note_lease_timestamp(&mut self, timestamp: i64) {
        self.lease_timestamp = Some(timestamp);
    }

    pub(super) const fn take_lease_timestamp(&mut self) -> Option<i64> {
        self.lease_timestamp.take()
    }

    pub(super) const fn note_closed(&mut self) {
        self.is_closed = true;
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Ends the connection after [`close`](Self::close).
    pub(super) async fn end(mut self) {
        // The node counts an attempt for each message that is in flight when the connection ends.
        if self.to.wire.takes_unseen_requeues() {
            let _ = timeout(LEG_TIMEOUT, self.return_unread()).await;
        }
        self.to.wire.farewell().await;
    }

    /// Gives back the messages that were under way.
    async fn return_unread(&mut self) {
        while !self.is_closed {
            match self.to.wire.next_frame().await {
                Ok(Frame::Message(message)) => self.send(Answer::Unseen(message.id)),
                Ok(Frame::Response(data)) => self.is_closed = data == frame::CLOSE_WAIT,
                Ok(Frame::Error(_)) => {}
                Err(_) => return,
            }
        }
    }
}
