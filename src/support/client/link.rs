//! A consumer's connection to one node, from SUB to its end.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use grapevine_protocol::frame::{self, Frame, Notification};
use grapevine_protocol::request;
use tracing::{info, warn};

use crate::delivery::{Delivery, Outbox};
use crate::flow::Flow;
use crate::inbox::Inbox;
use crate::wire::Wire;
use crate::{ClientError, Subscription};
use crate::{NodeId, Terms};

/// Errors that concern one message. The connection stays open.
const ABOUT_MESSAGES: [&[u8]; 3] = [b"E_FIN_FAILED", b"E_REQ_FAILED", b"E_TOUCH_FAILED"];

/// A subscribed connection.
#[derive(Debug)]
pub(crate) struct Link {
    id: NodeId,
    wire: Wire,
    outbox: Arc<Outbox>,
    flow: Arc<Flow>,
    inbox: Arc<Inbox>,
    max_attempts: u16,
    /// Messages without an answer.
    in_flight: usize,
    /// Whether the link ends once all messages are answered.
    is_closing: bool,
    /// Messages of one read. Empty between reads.
    batch: Vec<Delivery>,
    /// An empty buffer for answers.
    spare_buffer: BytesMut,
}

impl Link {
    /// Subscribes, and asks for messages.
    ///
    /// # Errors
    ///
    /// The node refuses, or is gone.
    pub(crate) async fn open(
        mut wire: Wire,
        terms: Terms,
        subscription: &Subscription,
        flow: &Arc<Flow>,
        inbox: &Arc<Inbox>,
    ) -> Result<Self, ClientError> {
        request::sub(&mut wire.output, &subscription.topic, &subscription.channel);
        wire.answer().await?;
        let options = &subscription.options;

        let topic = subscription.topic.clone();
        let outbox = Outbox::new(Arc::clone(wire.address()), topic, options);
        Ok(Self {
            id: flow.opened(&outbox, terms),
            wire,
            outbox,
            flow: Arc::clone(flow),
            inbox: Arc::clone(inbox),
            max_attempts: options.max_attempts,
            in_flight: 0,
            is_closing: false,
            batch: Vec::new(),
            spare_buffer: BytesMut::new(),
        })
    }

    /// Passes on messages and answers. Ends when the node is gone, or when the consumer has stopped
    /// and every message is answered.
    ///
    /// # Errors
    ///
    /// Why the node is gone.
    pub(crate) async fn run(mut self) -> Result<(), ClientError> {
        // A ready notification may have come with the answer to SUB.
        self.hand_out()?;
        poll_fn(|cx| self.poll(cx)).await?;
        self.wire.farewell().await;
        Ok(())
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        loop {
            let is_written = self.wire.poll_write(cx).is_ready();
            if is_written && self.poll_answers(cx).is_ready() {
                continue;
            }
            if is_written && self.is_closing && self.in_flight == 0 {
                return Poll::Ready(Ok(()));
            }
            ready!(self.wire.poll_read_in_time(cx))?;
            self.hand_out()?;
        }
    }

    /// Moves waiting answers to the output.
    fn poll_answers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let answers = ready!(self.outbox.poll_answers(cx, &mut self.spare_buffer));
        self.in_flight -= answers.count;
        self.is_closing |= answers.is_final;
        self.flow.answered(self.id, &answers);
        // The RDY that follows from the answers goes before them.
        let ready = self.outbox.take_ready().or(answers.ready);
        if let Some(ready) = ready.filter(|_| !self.is_closing) {
            request::rdy(&mut self.wire.output, ready);
        }
        if self.wire.output.is_empty() {
            self.spare_buffer = std::mem::replace(&mut self.wire.output, answers.commands);
        } else {
            self.wire.output.extend_from_slice(&answers.commands);
            self.spare_buffer = answers.commands;
            self.spare_buffer.clear();
        }
        Poll::Ready(())
    }

    /// Passes on all messages that have been read.
    fn hand_out(&mut self) -> Result<(), ClientError> {
        let before = self.in_flight;
        let mut notification = None;
        while let Some(frame) = self.wire.frame()? {
            match frame {
                Frame::Message(message) => {
                    self.in_flight += 1;
                    notification = None;
                    let delivery = Delivery::new(message, &self.outbox);
                    if self.max_attempts > 0 && delivery.attempts() > self.max_attempts {
                        let id = delivery.id();
                        let attempts = delivery.attempts();
                        warn!("msg {id} attempted {attempts} times, giving up");
                        delivery.finish();
                    } else {
                        self.batch.push(delivery);
                    }
                }
                Frame::Response(data) if data == frame::READY => {
                    notification = Some(Notification::Ready);
                }
                Frame::Response(data) if data == frame::IDLE => {
                    notification = Some(Notification::Idle);
                }
                Frame::Response(data) => self.is_closing |= data == frame::CLOSE_WAIT,
                Frame::Error(data) if ABOUT_MESSAGES.iter().any(|code| data.starts_with(code)) => {
                    info!("({}) {}", self.outbox.node, String::from_utf8_lossy(&data));
                }
                Frame::Error(data) => {
                    return Err(ClientError::refused(self.wire.address(), &data));
                }
            }
        }
        if self.in_flight > before || notification.is_some() {
            self.flow.received(self.id, self.in_flight - before, notification);
        }
        if self.in_flight > before {
            self.inbox.add(&mut self.batch, self.flow.waiting_max());
        }
        Ok(())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.outbox.close();
        self.flow.closed(self.id);
    }
}
