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
//!
//! A [`Direction`] may change to another key. Its sub-key is derived in the same way, and the
//! counter goes on.

use super::keyring::{Cipher, KEY_BYTES, Key, Keyring, TAG_BYTES};
use super::{HEADER_BYTES, KEY_NONE, OpenError, Sender, WireFormat};
use super::{header_of, key_of, open_unencrypted, sender_in, set_check};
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
    sends: Direction,
    takes: Direction,
}

/// The frames that one end of a stream sends, with a key or without.
#[derive(Debug)]
pub struct Direction {
    /// The name of the direction and both greetings, from which its sub-keys are derived.
    context: Vec<u8>,
    /// The id of the key, and the sub-key.
    cipher: Option<(u8, Cipher)>,
    frames: u64,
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
        let key = ring.key(self.key).ok_or(OpenError::Key)?;
        let [sends, takes] = Direction::both(&self.bytes, theirs, Some(key));
        let (_, cipher) = takes.cipher.as_ref().ok_or(OpenError::Key)?;
        if !cipher.open(0, theirs, tag)?.is_empty() {
            return Err(OpenError::Forged);
        }
        Ok(EncryptedStream { sends, takes })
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
        let key = ring.key(key_of(header, format)?).ok_or(OpenError::Key)?;
        let theirs: &[u8; GREETING_BYTES] = first.try_into().map_err(|_| OpenError::Truncated)?;
        let mine = greeting(key.id, format, me, nonce);
        let [takes, sends] = Direction::both(theirs, &mine, Some(key));
        let (_, cipher) = sends.cipher.as_ref().ok_or(OpenError::Key)?;
        let answer = [&mine[..], &cipher.encrypt(0, &mine, &mut [])].concat();
        Ok((Self { sends, takes }, answer))
    }

    /// Encrypts the next frame of this end.
    pub fn encrypt(&mut self, format: WireFormat, me: ProcessId, body: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.sends.wrap(format, me, body, &mut bytes);
        bytes
    }

    /// Opens the next frame of the other end.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if `bytes` are not that frame. The stream must end then.
    pub fn open(&mut self, format: WireFormat, bytes: &[u8]) -> Result<Vec<u8>, OpenError> {
        self.takes.open(format, &mut bytes.to_vec()).map(<[u8]>::to_vec)
    }

    /// The direction in which this end sends, and the one in which it takes.
    pub fn into_directions(self) -> [Direction; 2] {
        [self.sends, self.takes]
    }
}

impl Direction {
    /// The opener's direction and the acceptor's, after these greetings. An end that ever has a key
    /// must have put a fresh nonce into its own.
    pub fn both(opener: &[u8], acceptor: &[u8], key: Option<&Key>) -> [Self; 2] {
        [BY_OPENER, BY_ACCEPTOR].map(|name| {
            let context = [name, opener, acceptor].concat();
            let mut direction = Self { context, cipher: None, frames: 0 };
            direction.set_key(key);
            direction
        })
    }

    /// The id of the key; 0 if frames are not encrypted.
    pub fn key_id(&self) -> u8 {
        self.cipher.as_ref().map_or(KEY_NONE, |(id, _)| *id)
    }

    /// Uses `key` from the next frame on.
    pub fn set_key(&mut self, key: Option<&Key>) {
        self.cipher = key.map(|key| (key.id, Cipher::derive(&key.secret, &self.context)));
    }

    /// Appends the envelope of the next frame to `bytes`.
    pub fn wrap(&mut self, format: WireFormat, me: ProcessId, body: &[u8], bytes: &mut Vec<u8>) {
        self.frames += 1;
        let header = header_of(self.key_id(), Sender::new(me, self.frames), format);
        let at = bytes.len();
        bytes.reserve(HEADER_BYTES + body.len() + TAG_BYTES);
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(body);
        let Some((_, cipher)) = &self.cipher else { return set_check(&mut bytes[at..]) };
        let tag = cipher.encrypt(self.frames, &header, &mut bytes[at + HEADER_BYTES..]);
        bytes.extend_from_slice(&tag);
    }

    /// Opens the envelope of the next frame in place.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if `bytes` are not that frame. The stream must end then.
    pub fn open<'a>(
        &mut self,
        format: WireFormat,
        bytes: &'a mut [u8],
    ) -> Result<&'a [u8], OpenError> {
        let next = self.frames + 1;
        let check =
            |sender: Sender| (sender.counter == next).then_some(()).ok_or(OpenError::Replayed);
        let body = if let Some((id, cipher)) = &self.cipher {
            let (header, encrypted) = bytes.split_first_chunk_mut().ok_or(OpenError::Truncated)?;
            if key_of(header, format)? != *id {
                return Err(OpenError::Key);
            }
            check(sender_in(header))?;
            cipher.open_in_place(next, header, encrypted)?
        } else {
            let (sender, body) = open_unencrypted(format, bytes)?;
            check(sender)?;
            body
        };
        self.frames = next;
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
