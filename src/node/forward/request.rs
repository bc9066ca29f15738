//! The parts of requests and replies that a node needs to pass them on.
//!
//! ```text
//! request   home u64 | kind u8 | length u8 | topic | body
//! reply     status u8 | body
//! ```

use bytes::{Buf as _, BufMut as _, Bytes};
use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

/// Most bytes of a request before its body.
pub(super) const HEAD_BYTES_MAX: usize = 10 + u8::MAX as usize;

const PUBLISH: u8 = 1;
const CREATE_CHANNEL: u8 = 2;

const NOT_HOME: u8 = 0;
const LOST: u8 = 1;
const DONE: u8 = 2;

/// What a request asks of the home.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    Publish,
    CreateChannel,
}

/// A request that has arrived.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) home: NodeId,
    pub(super) kind: Kind,
    pub(super) topic: TopicName,
    pub(super) body: Bytes,
}

impl Request {
    /// Begins a request. The caller appends the body.
    pub(super) fn head(home: NodeId, kind: Kind, topic: &TopicName) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u64(home.0);
        bytes.put_u8(match kind {
            Kind::Publish => PUBLISH,
            Kind::CreateChannel => CREATE_CHANNEL,
        });
        put_name(&mut bytes, topic);
        bytes
    }

    /// `None`: the bytes are no request that this build knows.
    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let home = NodeId(bytes.try_get_u64().ok()?);
        let kind = match bytes.try_get_u8().ok()? {
            PUBLISH => Kind::Publish,
            CREATE_CHANNEL => Kind::CreateChannel,
            _ => return None,
        };
        let topic = TopicName::new(take_name(&mut bytes)?).ok()?;
        Some(Self { home, kind, topic, body: bytes })
    }
}

/// How a request has ended.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Reply {
    /// Nothing was done, and the request may be sent again.
    NotHome,
    /// A stream has ended after the request was sent.
    Lost,
    /// The home's answer, in the form of the request's kind.
    Done(Bytes),
}

impl Reply {
    pub(super) fn encode(&self) -> Bytes {
        match self {
            Self::NotHome => Bytes::from_static(&[NOT_HOME]),
            Self::Lost => Bytes::from_static(&[LOST]),
            Self::Done(body) => [&[DONE][..], body].concat().into(),
        }
    }

    /// A reply that cannot be read says nothing about what was done.
    pub(super) fn decode(mut bytes: Bytes) -> Self {
        match bytes.try_get_u8() {
            Ok(NOT_HOME) => Self::NotHome,
            Ok(DONE) => Self::Done(bytes),
            Ok(_) | Err(_) => Self::Lost,
        }
    }
}

/// Appends the name of a topic or a channel. Valid names are shorter than 256 bytes.
pub(super) fn put_name(bytes: &mut Vec<u8>, name: &str) {
    bytes.put_u8(name.len() as u8);
    bytes.put_slice(name.as_bytes());
}

/// Reads what [`put_name`] has written.
pub(super) fn take_name(bytes: &mut Bytes) -> Option<String> {
    let length = usize::from(bytes.try_get_u8().ok()?);
    let name = String::from_utf8(bytes.get(..length)?.to_vec()).ok()?;
    bytes.advance(length);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_cut_short_is_refused() {
        let topic = TopicName::new("orders").unwrap();
        let head = Bytes::from(Request::head(NodeId(7), Kind::CreateChannel, &topic));
        let request = Request::decode(head.clone()).unwrap();
        assert_eq!((request.home, request.kind), (NodeId(7), Kind::CreateChannel));
        assert!((0..head.len()).all(|end| Request::decode(head.slice(..end)).is_none()));
    }

    #[test]
    fn a_reply_that_cannot_be_read_counts_as_lost() {
        for reply in [Reply::NotHome, Reply::Lost, Reply::Done("x".into())] {
            assert_eq!(Reply::decode(reply.encode()), reply);
        }
        assert_eq!(Reply::decode(Bytes::new()), Reply::Lost);
        assert_eq!(Reply::decode("\x09".into()), Reply::Lost);
    }
}
