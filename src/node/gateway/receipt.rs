//! Names one delivery of a message over HTTP. Any node passes a receipt on to the one that made it.
//!
//! A receipt is no secret: permissions count. Nodes of the previous release pass receipts on too,
//! so the number of fields and their sizes cannot change.

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, TopicName};

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Receipt {
    pub(crate) node: NodeId,
    pub(crate) topic: TopicName,
    pub(crate) channel: ChannelName,
    pub(crate) id: u64,
    pub(crate) attempts: u16,
    /// Tells the deliveries of a message apart, so an old receipt cannot answer a later one.
    pub(crate) serial: u32,
}

impl Receipt {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let words = Vec::from_iter(str::from_utf8(&bytes).ok()?.split(' '));
        let [node, id, attempts, serial, topic, channel] = words[..] else { return None };
        let number = |word| u64::from_str_radix(word, 16).ok();
        Some(Self {
            node: NodeId(number(node)?),
            topic: TopicName::new(topic).ok()?,
            channel: ChannelName::new(channel).ok()?,
            id: number(id)?,
            attempts: number(attempts)?.try_into().ok()?,
            serial: number(serial)?.try_into().ok()?,
        })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node: NodeId(node), topic, channel, id, attempts, serial } = self;
        let text = format!("{node:x} {id:x} {attempts:x} {serial:x} {topic} {channel}");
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
            serial: u32::MAX,
        };
        assert_eq!(Receipt::parse(&receipt.to_string()), Some(receipt));
        for text in ["", "1 1 1 1 t", "1 1 10000 1 t c", "1 1 1 100000000 t c", "1 1 1 1 t/ c"] {
            assert_eq!(Receipt::parse(&BASE64URL_NOPAD.encode(text.as_bytes())), None, "{text}");
        }
    }
}
