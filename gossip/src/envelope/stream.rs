//! Encrypted streams.
//!
//! ```text
//! opener    header, its counter 0 | nonce of 32 bytes
//! acceptor  header, its counter 0 | nonce of 32 bytes | tag
//! both      header, its counter 1, 2, ... | encrypted frame | tag
//! ```
//! Each direction has a sub-key: HKDF(key, direction, both first frames without the tag). The tag
//! proves that the acceptor has the key, before the opener sends any state. The opener's next frame
//! proves the same to the acceptor. The counter is the nonce, and must grow by one. So repeated and
//! reordered frames are refused, and frames of other streams too.

use super::keyring::{Cipher, KEY_BYTES, Keyring};
use super::{HEADER_BYTES, OpenError, Sender, WireFormat, header_of, key_of, sender_in};
use crate::identity::ProcessId;

/// Bytes of a first frame without its tag.
const GREETING_BYTES: usize = HEADER_BYTES + KEY_BYTES;

/// Names of the two directions, padded to one length.
const BY_OPENER: &[u8] = b"by opener  ";
const BY_ACCEPTOR: &[u8] = b"by acceptor";

/// The opener's end of a stream, until the acceptor has proven that it has the key.
#[derive(Debug)]
pub struct Greeting {
    key: u8,
    bytes: [u8; GREETING_BYTES],
}

/// One end of an encrypted stream.
///
/// The first [opened](Self::open) frame proves to the acceptor that the opener has the key.
#[derive(Debug)]
pub struct EncryptedStream {
    key: u8,
    sends: Cipher,
    takes: Cipher,
    sent: u64,
    taken: u64,
}

impl Greeting {
    /// Begins a stream. `nonce` must be fresh. Returns the first frame too.
    pub fn new(
        ring: &Keyring,
        format: WireFormat,
        me: ProcessId,
        nonce: [u8; KEY_BYTES],
    ) -> (Self, Vec<u8>) {
        let key = ring.used();
        let bytes = greeting(key, format, me, nonce);
        (Self { key, bytes }, bytes.to_vec())
    }

    /// The last frame for an acceptor that has another key with the same id. It cannot open the
    /// frame, and so learns why the stream ends.
    pub fn refusal(&self, format: WireFormat, me: ProcessId) -> Vec<u8> {
        let header = header_of(self.key, Sender::new(me, 1), format);
        [&header[..], &[0; KEY_BYTES]].concat()
    }

    /// Checks the acceptor's first frame.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the acceptor does not prove that it has the key.
    pub fn finish(
        &self,
        ring: &Keyring,
        format: WireFormat,
        answer: &[u8],
    ) -> Result<EncryptedStream, OpenError> {
        let (theirs, tag) =
            answer.split_first_chunk::<GREETING_BYTES>().ok_or(OpenError::Truncated)?;
        let header = theirs.first_chunk().ok_or(OpenError::Truncated)?;
        if key_of(header, format)? != self.key {
            return Err(OpenError::Key);
        }
        let secret = ring.secret(self.key).ok_or(OpenError::Key)?;
        let [sends, takes] = ciphers(secret, &self.bytes, theirs);
        let proof = takes.open(0, theirs, tag)?;
        if !proof.is_empty() {
            return Err(OpenError::Forged);
        }
        Ok(EncryptedStream { key: self.key, sends, takes, sent: 0, taken: 0 })
    }
}

impl EncryptedStream {
    /// Answers an opener's first frame. `nonce` must be fresh. Returns the answer too.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the frame is not a greeting with an accepted key.
    pub fn answer(
        ring: &Keyring,
        format: WireFormat,
        me: ProcessId,
        nonce: [u8; KEY_BYTES],
        first: &[u8],
    ) -> Result<(Self, Vec<u8>), OpenError> {
        let header = first.first_chunk().ok_or(OpenError::Truncated)?;
        let key = key_of(header, format)?;
        let secret = ring.secret(key).ok_or(OpenError::Key)?;
        let theirs: &[u8; GREETING_BYTES] = first.try_into().map_err(|_| OpenError::Truncated)?;
        let mine = greeting(key, format, me, nonce);
        let [takes, sends] = ciphers(secret, theirs, &mine);
        let tag = sends.encrypt(0, &mine, &mut []);
        let answer = [&mine[..], &tag].concat();
        Ok((Self { key, sends, takes, sent: 0, taken: 0 }, answer))
    }

    /// Encrypts the next frame of this end.
    pub fn encrypt(&mut self, format: WireFormat, me: ProcessId, body: &[u8]) -> Vec<u8> {
        self.sent += 1;
        let header = header_of(self.key, Sender::new(me, self.sent), format);
        let mut bytes = [&header[..], body].concat();
        let tag = self.sends.encrypt(self.sent, &header, &mut bytes[HEADER_BYTES..]);
        bytes.extend_from_slice(&tag);
        bytes
    }

    /// Opens the next frame of the other end.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if `bytes` are not that frame. The stream must end then.
    pub fn open(&mut self, format: WireFormat, bytes: &[u8]) -> Result<Vec<u8>, OpenError> {
        let (header, encrypted) = bytes.split_first_chunk().ok_or(OpenError::Truncated)?;
        if key_of(header, format)? != self.key {
            return Err(OpenError::Key);
        }
        if sender_in(header).counter != self.taken + 1 {
            return Err(OpenError::Replayed);
        }
        let body = self.takes.open(self.taken + 1, header, encrypted)?;
        self.taken += 1;
        Ok(body)
    }
}

fn greeting(
    key: u8,
    format: WireFormat,
    me: ProcessId,
    nonce: [u8; KEY_BYTES],
) -> [u8; GREETING_BYTES] {
    let mut bytes = [0; GREETING_BYTES];
    let (header, rest) = bytes.split_at_mut(HEADER_BYTES);
    header.copy_from_slice(&header_of(key, Sender::new(me, 0), format));
    rest.copy_from_slice(&nonce);
    bytes
}

/// The ciphers of a stream: for the opener's frames, then for the acceptor's.
fn ciphers(
    secret: &[u8; KEY_BYTES],
    opener: &[u8; GREETING_BYTES],
    acceptor: &[u8; GREETING_BYTES],
) -> [Cipher; 2] {
    [BY_OPENER, BY_ACCEPTOR]
        .map(|way| Cipher::derive(secret, &[way, &opener[..], &acceptor[..]].concat()))
}
