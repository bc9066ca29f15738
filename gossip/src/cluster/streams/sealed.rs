//! Sealed streams. An end sends its state only after the other end has proven that it has the key.

use std::borrow::Cow;

use crate::cluster::{Cluster, ConnId, Output};
use crate::envelope::stream::{Greeting, SealedStream};
use crate::envelope::{OpenError, is_sealed};

/// How the frames of a stream are sealed.
#[derive(Debug)]
pub(super) enum StreamSeal {
    /// No frame was sent or received yet.
    None,
    /// Frames are not sealed.
    Open,
    /// This node opened the stream, and the other end has not proven the key yet.
    Greeted(Greeting),
    /// Frames are sealed with sub-keys of this stream.
    Sealed(SealedStream),
}

impl Cluster {
    /// Sends the greeting of a sealed stream, which the other end must answer with a proof of the
    /// key. Returns false if this node does not seal.
    pub(super) fn greet(&mut self, id: ConnId) -> bool {
        let seals = self.seals();
        let mark = self.seal.mark();
        let me = self.membership.me();
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        conn.version = Some(mark.version);
        let Some(sealer) = self.sealer.as_mut().filter(|_| seals) else {
            conn.seal = StreamSeal::Open;
            return false;
        };
        let nonce = sealer.nonce();
        let (greeting, bytes) = Greeting::new(sealer.ring(), mark, (me.node, me.epoch), nonce);
        conn.seal = StreamSeal::Greeted(greeting);
        self.outputs.push_back(Output::Write(id, bytes));
        true
    }

    /// Opens a frame. `None`: the frame was a greeting, and is already handled.
    pub(super) fn open_frame<'a>(
        &mut self,
        id: ConnId,
        bytes: &'a [u8],
    ) -> Result<Option<Cow<'a, [u8]>>, OpenError> {
        let is_open = self.is_open() && !is_sealed(bytes);
        let Some(conn) = self.streams.conns.get_mut(&id) else { return Ok(None) };
        let mark = self.seal.mark();
        let is_acceptor = conn.is_acceptor();
        let version = bytes.first().copied().filter(|&version| mark.speaks(version));
        let mark = mark.in_version(*conn.version.get_or_insert(version.unwrap_or(mark.version)));
        if is_open && is_acceptor && matches!(conn.seal, StreamSeal::None) {
            conn.seal = StreamSeal::Open;
        }
        let is_open = is_open && matches!(conn.seal, StreamSeal::Open);
        let Some(sealer) = self.sealer.as_mut().filter(|_| !is_open) else {
            return self.seal.open(bytes).map(|(_, body)| Some(Cow::Borrowed(body)));
        };
        match &mut conn.seal {
            StreamSeal::Sealed(stream) => {
                return stream.open(mark, bytes).map(|body| Some(Cow::Owned(body)));
            }
            StreamSeal::Greeted(greeting) => {
                let stream = greeting.finish(sealer.ring(), mark, bytes);
                if matches!(stream, Err(OpenError::Forged)) {
                    let me = self.membership.me();
                    let refusal = greeting.refusal(mark, (me.node, me.epoch));
                    self.outputs.push_back(Output::Write(id, refusal));
                }
                conn.seal = StreamSeal::Sealed(stream?);
                self.begin(id);
            }
            StreamSeal::None if is_acceptor => {
                let me = self.membership.me();
                let nonce = sealer.nonce();
                let me = (me.node, me.epoch);
                let (stream, answer) = SealedStream::answer(sealer.ring(), mark, me, nonce, bytes)?;
                conn.seal = StreamSeal::Sealed(stream);
                self.outputs.push_back(Output::Write(id, answer));
            }
            // This stream is not sealed, but must be. Or the other end sent a frame too early.
            StreamSeal::Open | StreamSeal::None => return Err(OpenError::Unsealed),
        }
        Ok(None)
    }

    /// Puts a frame into the stream's next envelope. `None`: the key is not proven yet.
    pub(super) fn sealed_frame(&mut self, id: ConnId, body: &[u8]) -> Option<Vec<u8>> {
        let me = self.membership.me();
        let mark = self.seal.mark();
        let conn = self.streams.conn(id)?;
        let version = conn.version.unwrap_or(mark.version);
        match &mut conn.seal {
            StreamSeal::Sealed(stream) => {
                Some(stream.seal(mark.in_version(version), (me.node, me.epoch), body))
            }
            StreamSeal::Open => {
                let sender = self.next_sender();
                Some(self.seal.seal_in(version, sender, body))
            }
            StreamSeal::None | StreamSeal::Greeted(_) => None,
        }
    }
}
