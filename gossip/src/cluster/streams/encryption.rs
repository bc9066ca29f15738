//! Encrypted streams. An end sends its state only after the other end has proven that it has the
//! key.

use std::borrow::Cow;

use crate::cluster::{Cluster, ConnId, Output};
use crate::envelope::stream::{EncryptedStream, Greeting};
use crate::envelope::{JOIN_VERSION, OpenError, is_encrypted};

/// How the frames of a stream are encrypted.
#[derive(Debug)]
pub(super) enum StreamEncryption {
    /// No frame was sent or received yet.
    Undecided,
    /// Frames are not encrypted.
    Plain,
    /// This node opened the stream, and the other end has not proven the key yet.
    Greeted(Greeting),
    /// Frames are encrypted with sub-keys of this stream.
    Encrypted(EncryptedStream),
}

impl Cluster {
    /// Sends the greeting of an encrypted stream, which the other end must answer with a proof of
    /// the key. Returns false if this node does not encrypt.
    pub(super) fn greet(&mut self, id: ConnId) -> bool {
        let encrypts = self.envelopes.encrypts();
        let format = self.envelopes.codec().format();
        let me = self.membership.me();
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        let format = if conn.is_join() { format.in_version(JOIN_VERSION) } else { format };
        conn.version = Some(format.version);
        let Some(cipher) = self.envelopes.cipher_mut().filter(|_| encrypts) else {
            conn.encryption = StreamEncryption::Plain;
            return false;
        };
        let nonce = cipher.nonce();
        let (greeting, bytes) = Greeting::new(cipher.ring(), format, me.process(), nonce);
        conn.encryption = StreamEncryption::Greeted(greeting);
        self.outputs.push_back(Output::Write(id, bytes));
        true
    }

    /// Opens a frame. `None`: the frame was a greeting, and is already handled.
    pub(super) fn open_frame<'a>(
        &mut self,
        id: ConnId,
        bytes: &'a [u8],
    ) -> Result<Option<Cow<'a, [u8]>>, OpenError> {
        let is_open = self.is_open() && !is_encrypted(bytes);
        let Some(conn) = self.streams.conns.get_mut(&id) else { return Ok(None) };
        let format = self.envelopes.codec().format();
        let is_acceptor = conn.is_acceptor();
        let version = bytes.first().copied().filter(|&version| format.speaks(version));
        let format =
            format.in_version(*conn.version.get_or_insert(version.unwrap_or(format.version)));
        if is_open && is_acceptor && matches!(conn.encryption, StreamEncryption::Undecided) {
            conn.encryption = StreamEncryption::Plain;
        }
        let is_open = is_open && matches!(conn.encryption, StreamEncryption::Plain);
        let Some(cipher) = self.envelopes.cipher_mut().filter(|_| !is_open) else {
            return self.envelopes.codec().open(bytes).map(|(_, body)| Some(Cow::Borrowed(body)));
        };
        match &mut conn.encryption {
            StreamEncryption::Encrypted(stream) => {
                return stream.open(format, bytes).map(|body| Some(Cow::Owned(body)));
            }
            StreamEncryption::Greeted(greeting) => {
                let stream = greeting.finish(cipher.ring(), format, bytes);
                if matches!(stream, Err(OpenError::Forged)) {
                    let me = self.membership.me();
                    let refusal = greeting.refusal(format, me.process());
                    self.outputs.push_back(Output::Write(id, refusal));
                }
                conn.encryption = StreamEncryption::Encrypted(stream?);
                self.begin(id);
            }
            StreamEncryption::Undecided if is_acceptor => {
                let me = self.membership.me();
                let nonce = cipher.nonce();
                let me = me.process();
                let (stream, answer) =
                    EncryptedStream::answer(cipher.ring(), format, me, nonce, bytes)?;
                conn.encryption = StreamEncryption::Encrypted(stream);
                self.outputs.push_back(Output::Write(id, answer));
            }
            // This stream is not encrypted, but must be. Or the other end sent a frame too early.
            StreamEncryption::Plain | StreamEncryption::Undecided => {
                return Err(OpenError::Unencrypted);
            }
        }
        Ok(None)
    }

    /// Puts a frame into the stream's next envelope. `None`: the key is not proven yet.
    pub(super) fn wrap_frame(&mut self, id: ConnId, body: &[u8]) -> Option<Vec<u8>> {
        let me = self.membership.me();
        let format = self.envelopes.codec().format();
        let conn = self.streams.conn(id)?;
        let version = conn.version.unwrap_or(format.version);
        match &mut conn.encryption {
            StreamEncryption::Encrypted(stream) => {
                Some(stream.encrypt(format.in_version(version), me.process(), body))
            }
            StreamEncryption::Plain => {
                Some(self.envelopes.wrap_plain_frame(me.process(), version, body))
            }
            StreamEncryption::Undecided | StreamEncryption::Greeted(_) => None,
        }
    }
}
