//! A message to publish, with its ordering key, id and delay.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use grapevine_protocol::{TopicName, request};

use crate::ClientError;

/// The longest key or id. The line of a command with both is far below the limit of any node.
const VALUE_BYTES_MAX: usize = 1_024;

/// A message to publish. Cheap to clone.
///
/// A key or an id has 1 to 1,024 bytes, and no space or line break. Otherwise the publish fails. A
/// stock nsqd ignores both.
#[derive(Clone, Debug)]
pub struct Message {
    body: Bytes,
    key: Option<Bytes>,
    id: Option<Bytes>,
    delay: Option<Duration>,
}

impl Message {
    /// A message with this body, which must not be empty.
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), key: None, id: None, delay: None }
    }

    /// Sets the ordering key. A channel with the policy `in_order` delivers the messages of one key
    /// one at a time, in the order of their publishing.
    #[must_use]
    pub fn with_key(self, key: impl AsRef<[u8]>) -> Self {
        Self { key: Some(Bytes::copy_from_slice(key.as_ref())), ..self }
    }

    /// Sets the id for deduplication. A topic with the policy `once` stores one message for each
    /// id. Consumers do not see this id.
    #[must_use]
    pub fn with_id(self, id: impl AsRef<[u8]>) -> Self {
        Self { id: Some(Bytes::copy_from_slice(id.as_ref())), ..self }
    }

    /// Defers the delivery, by whole milliseconds. By default nodes refuse more than an hour.
    #[must_use]
    pub fn with_delay(self, delay: Duration) -> Self {
        Self { delay: Some(delay), ..self }
    }

    /// Checks that a command can carry the message.
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        if self.body.is_empty() {
            return Err(ClientError::EmptyMessage);
        }
        if let Some(key) = &self.key {
            check_value("a key", key)?;
        }
        if let Some(id) = &self.id {
            check_value("an id", id)?;
        }
        Ok(())
    }

    /// Appends the command that publishes it.
    pub(crate) fn write(&self, topic: &TopicName, out: &mut BytesMut) {
        let at = out.len();
        match self.delay {
            Some(delay) => request::publish_deferred(out, topic, delay.as_millis(), &self.body),
            None => request::publish(out, topic, &self.body),
        }
        for (prefix, value) in [("key=", &self.key), ("id=", &self.id)] {
            if let Some(value) = value {
                request::add_words(out, at, &[prefix.as_bytes(), value].concat());
            }
        }
    }
}

/// Checks that `value` is one word of a command. `name` begins the error's text.
pub(crate) fn check_value(name: &str, value: &[u8]) -> Result<(), ClientError> {
    let has_separator = value.iter().any(|byte| b" \r\n".contains(byte));
    if value.is_empty() || value.len() > VALUE_BYTES_MAX || has_separator {
        return Err(ClientError::Options(format!(
            "{name} must have 1 to {VALUE_BYTES_MAX} bytes, and no space or line break"
        )));
    }
    Ok(())
}
