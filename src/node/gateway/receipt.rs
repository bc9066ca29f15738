//! Names one delivery of a message over HTTP. Any node passes a receipt on, and none stores it.
//!
//! A receipt is no secret: permissions count.

use std::fmt;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, TopicName};

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Receipt {
    pub(crate) node: NodeId,
    pub(crate) topic: TopicName,
    pub(crate) channel: ChannelName,
    pub(crate) id: u64,
    /// So an old receipt cannot answer a later delivery.
    pub(crate) attempts: u16,
    /// The time that a touch gives.
    pub(crate) timeout: Duration,
}

impl Receipt {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let words = Vec::from_iter(str::from_utf8(&bytes).ok()?.split(' '));
        let [node, id, attempts, timeout, topic, channel] = words[..] else { return None };
        let number = |word| u64::from_str_radix(word, 16).ok();
        Some(Self {
            node: NodeId(number(node)?),
            topic: TopicName::new(topic).ok()?,
            channel: ChannelName::new(channel).ok()?,
            id: number(id)?,
            attempts: number(attempts)?.try_into().ok()?,
            timeout: Duration::from_millis(u32::try_from(number(timeout)?).ok()?.into()),
        })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node: NodeId(node), topic, channel, id, attempts, timeout } = self;
        let timeout = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let text = format!("{node:x} {id:x} {attempts:x} {timeout:x} {topic} {channel}");
        f.write_str(&BASE64URL_NOPAD.encode(text.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_read_as_it_was_written_and_nothing_else_is() {
        let receipt = Receipt {
            node: NodeId(u64::MAX),
            topic: TopicName::new("a.b#ephemeral").unwrap(),
            channel: ChannelName::new("c").unwrap(),
            id: 7,
            attempts: 65_535,
            timeout: Duration::from_millis(1_500),
        };
        assert_eq!(Receipt::parse(&receipt.to_string()), Some(receipt));
        for text in ["", "1 1 1 1 t", "1 1 10000 1 t c", "1 1 1 100000000 t c", "1 1 1 1 t/ c"] {
            assert_eq!(Receipt::parse(&BASE64URL_NOPAD.encode(text.as_bytes())), None, "{text}");
        }
    }
}
