//! One connection to one node, for single commands.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use grapevine_protocol::frame::{Frame, Message};
use grapevine_protocol::request;
use grapevine_protocol::{ChannelName, MessageId, TopicName};

use crate::connect::Dialer;
use crate::wire::Wire;
use crate::{ClientError, Options};

/// A connection that is ready for commands: IDENTIFY, TLS, compression and AUTH are done.
/// Heartbeats are answered while a method waits.
///
/// Methods that return a future wait for the node's answer. The others only buffer a command.
/// Buffered commands are written together, by [`flush`](Self::flush) or before the next wait.
#[derive(Debug)]
pub struct Connection {
    wire: Wire,
}

impl Connection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    ///
    /// The address takes no connection, or the node refuses the client.
    pub async fn open(address: &str, options: &Options) -> Result<Self, ClientError> {
        let (wire, _) = Dialer::new(options.clone())?.connect(&Arc::from(address)).await?;
        Ok(Self { wire })
    }

    /// Becomes a consumer of `channel`.
    ///
    /// # Errors
    ///
    /// The node refuses, or is gone.
    pub async fn subscribe(
        &mut self,
        topic: &TopicName,
        channel: &ChannelName,
    ) -> Result<(), ClientError> {
        request::sub(&mut self.wire.output, topic, channel);
        self.wire.answer().await.map(drop)
    }

    /// Publishes a message.
    ///
    /// # Errors
    ///
    /// The message is not acknowledged. Unless the node refused it, it may be published.
    pub async fn publish(&mut self, topic: &TopicName, body: &[u8]) -> Result<(), ClientError> {
        self.note_publish(topic, body);
        self.acknowledged().await
    }

    /// Publishes messages together, all or none.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish).
    pub async fn publish_all(
        &mut self,
        topic: &TopicName,
        bodies: &[Bytes],
    ) -> Result<(), ClientError> {
        self.note_publish_all(topic, bodies);
        self.acknowledged().await
    }

    /// Buffers a publish. Call [`acknowledged`](Self::acknowledged) once for each.
    pub fn note_publish(&mut self, topic: &TopicName, body: &[u8]) {
        request::publish(&mut self.wire.output, topic, body);
    }

    /// Buffers messages to publish together. There is one answer for all.
    pub fn note_publish_all(&mut self, topic: &TopicName, bodies: &[Bytes]) {
        request::publish_many(&mut self.wire.output, topic, bodies);
    }

    /// Waits for the answer to the oldest unanswered publish. The future may be dropped.
    ///
    /// # Errors
    ///
    /// The node refuses the messages and closes the connection, or it is gone.
    pub async fn acknowledged(&mut self) -> Result<(), ClientError> {
        self.wire.answer().await.map(drop)
    }

    /// Buffers RDY: how many messages may be unanswered.
    pub fn note_ready(&mut self, count: usize) {
        request::rdy(&mut self.wire.output, count);
    }

    /// Buffers FIN: the message is done.
    pub fn note_finish(&mut self, id: &MessageId) {
        request::fin(&mut self.wire.output, *id);
    }

    /// Writes the buffered commands.
    ///
    /// # Errors
    ///
    /// The node is gone, or takes nothing for `write_timeout`.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        poll_fn(|cx| {
            while self.wire.poll_write(cx).is_pending() {
                // Frames read meanwhile are kept. The node may not read before it can write.
                ready!(self.wire.poll_read_in_time(cx))?;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Returns the next message. If the future is dropped, no message is lost.
    ///
    /// # Errors
    ///
    /// The node is gone, or reports an error.
    pub async fn message(&mut self) -> Result<Message, ClientError> {
        loop {
            match self.wire.next_frame().await? {
                Frame::Message(message) => return Ok(message),
                Frame::Response(_) => {}
                Frame::Error(data) => return Err(ClientError::refused(self.wire.address(), &data)),
            }
        }
    }

    /// Returns the next message that has been read already, if there is one.
    ///
    /// # Errors
    ///
    /// As [`message`](Self::message).
    pub fn message_at_hand(&mut self) -> Result<Option<Message>, ClientError> {
        loop {
            match self.wire.frame()? {
                Some(Frame::Message(message)) => return Ok(Some(message)),
                Some(Frame::Response(_)) => {}
                Some(Frame::Error(data)) => {
                    return Err(ClientError::refused(self.wire.address(), &data));
                }
                None => return Ok(None),
            }
        }
    }
}
