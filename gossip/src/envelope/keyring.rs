//! The cluster's keys: one to encrypt with, and all that are accepted.

use std::fmt;

use grapevine_cipher::Aead;
use hkdf::Hkdf;
use sha2::Sha256;

use super::OpenError;

/// Bytes of a key.
pub const KEY_BYTES: usize = 32;

/// Maximum number of keys of a node. A rotation needs two.
pub const KEYS_MAX: usize = 8;

/// A key of the cluster. Every node that has it can become a member.
#[derive(Clone, Eq, PartialEq)]
pub struct Key {
    /// Number of the key in envelopes and in the log. 0 is not allowed: it means "not encrypted".
    pub id: u8,
    /// The key itself. It is never logged or sent.
    pub secret: [u8; KEY_BYTES],
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

/// Reason why a keyring is not valid.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum KeyringError {
    /// More than [`KEYS_MAX`] keys.
    #[error("there are {0} keys, and at most {KEYS_MAX} are allowed")]
    TooMany(usize),
    /// A key with id 0.
    #[error("a key has id 0; ids are 1 to 255")]
    Zero,
    /// Two keys with one id.
    #[error("two keys have id {0}")]
    SameId(u8),
    /// One key with two ids.
    #[error("keys {0} and {1} are the same")]
    SameKey(u8, u8),
    /// No key has the id of the key to use.
    #[error("there is no key {0} to use")]
    Missing(u8),
}

/// All keys that a node accepts, and the id of the key that it encrypts with.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Keyring {
    keys: Vec<Key>,
    /// 0: this node sends unencrypted gossip.
    used: u8,
    accepts_unencrypted: bool,
}

impl Keyring {
    /// Accepts all of `keys`, and encrypts with the one whose id is `used`.
    ///
    /// # Errors
    ///
    /// [`KeyringError`] if there are too many keys, two are alike or `used` is missing.
    pub fn new(keys: Vec<Key>, used: u8) -> Result<Self, KeyringError> {
        Self::checked(keys, used, false)
    }

    /// Also accepts unencrypted gossip, and sends it if `used` is 0. A running cluster needs this
    /// while it gets its first key.
    ///
    /// # Errors
    ///
    /// As [`new`](Self::new).
    pub fn with_unencrypted(keys: Vec<Key>, used: u8) -> Result<Self, KeyringError> {
        Self::checked(keys, used, true)
    }

    fn checked(
        mut keys: Vec<Key>,
        used: u8,
        accepts_unencrypted: bool,
    ) -> Result<Self, KeyringError> {
        if keys.len() > KEYS_MAX {
            return Err(KeyringError::TooMany(keys.len()));
        }
        keys.sort_by_key(|key| key.id);
        for (at, key) in keys.iter().enumerate() {
            if key.id == 0 {
                return Err(KeyringError::Zero);
            }
            for other in &keys[at + 1..] {
                if other.id == key.id {
                    return Err(KeyringError::SameId(key.id));
                }
                if other.secret == key.secret {
                    return Err(KeyringError::SameKey(key.id, other.id));
                }
            }
        }
        let is_there = keys.iter().any(|key| key.id == used) || used == 0 && accepts_unencrypted;
        if !is_there {
            return Err(KeyringError::Missing(used));
        }
        Ok(Self { keys, used, accepts_unencrypted })
    }

    /// Id of the key that this node encrypts with; 0: it does not encrypt.
    pub fn used(&self) -> u8 {
        self.used
    }

    /// Ids of all keys that this node accepts, sorted. 0 stands for unencrypted gossip.
    pub fn accepted(&self) -> impl Iterator<Item = u8> {
        self.accepts_unencrypted.then_some(0).into_iter().chain(self.keys.iter().map(|key| key.id))
    }

    /// Whether this node also accepts unencrypted gossip.
    pub fn accepts_unencrypted(&self) -> bool {
        self.accepts_unencrypted
    }

    /// Whether this node accepts `key`, or with `None` the lack of one.
    pub fn accepts(&self, key: Option<&Key>) -> bool {
        key.map_or(self.accepts_unencrypted, |key| self.keys.contains(key))
    }

    /// The key with this id.
    pub fn key(&self, id: u8) -> Option<&Key> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// The secret of the key with this id.
    pub(super) fn secret(&self, id: u8) -> Option<&[u8; KEY_BYTES]> {
        self.key(id).map(|key| &key.secret)
    }
}

/// Bytes of the tag at the end of an encrypted body.
pub const TAG_BYTES: usize = 16;

/// HKDF's salt. It separates gossip's keys from those of other programs with the same secret.
const SALT: &[u8] = b"grapevine gossip 2";

/// Encrypts and authenticates for one purpose. `number` is the nonce: encrypt only once with each.
#[derive(Clone)]
pub(super) struct Cipher(Aead);

impl Cipher {
    /// The cipher for the purpose that `context` describes.
    pub(super) fn derive(secret: &[u8; KEY_BYTES], context: &[u8]) -> Self {
        Self(Aead::new(derive(secret, context)))
    }

    /// Encrypts `body` in place. Returns the tag, which also authenticates `open`.
    pub(super) fn encrypt(&self, number: u64, open: &[u8], body: &mut [u8]) -> [u8; TAG_BYTES] {
        self.0.encrypt(nonce(number), open, body)
    }

    /// Decrypts `encrypted`, which ends with its tag.
    pub(super) fn open(
        &self,
        number: u64,
        open: &[u8],
        encrypted: &[u8],
    ) -> Result<Vec<u8>, OpenError> {
        let mut body = encrypted.to_vec();
        let length = self.open_in_place(number, open, &mut body)?.len();
        body.truncate(length);
        Ok(body)
    }

    /// The same in place.
    pub(super) fn open_in_place<'a>(
        &self,
        number: u64,
        open: &[u8],
        encrypted: &'a mut [u8],
    ) -> Result<&'a [u8], OpenError> {
        let (body, &mut tag) =
            encrypted.split_last_chunk_mut::<TAG_BYTES>().ok_or(OpenError::Truncated)?;
        if self.0.decrypt(nonce(number), open, body, tag) {
            Ok(body)
        } else {
            Err(OpenError::Forged)
        }
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher")
    }
}

/// Derives a key from `secret` for `context`. The key does not reveal `secret`.
pub(super) fn derive(secret: &[u8; KEY_BYTES], context: &[u8]) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    let expanded = Hkdf::<Sha256>::new(Some(SALT), secret).expand(context, &mut key);
    expanded.expect("32 bytes are less than HKDF's maximum of 8160");
    key
}

fn nonce(number: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    nonce
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: u8, byte: u8) -> Key {
        Key { id, secret: [byte; KEY_BYTES] }
    }

    #[test]
    fn keys_that_are_alike_or_missing_are_refused() {
        let refused = |keys, used| Keyring::new(keys, used).unwrap_err();
        assert_eq!(refused(vec![], 1), KeyringError::Missing(1));
        assert_eq!(refused(vec![key(1, 1)], 2), KeyringError::Missing(2));
        assert_eq!(refused(vec![key(0, 1)], 0), KeyringError::Zero);
        assert_eq!(refused(vec![key(1, 1), key(1, 2)], 1), KeyringError::SameId(1));
        assert_eq!(refused(vec![key(2, 1), key(1, 1)], 1), KeyringError::SameKey(1, 2));
        assert_eq!(refused((1..=9).map(|id| key(id, id)).collect(), 1), KeyringError::TooMany(9));
        let ring = Keyring::new(vec![key(2, 2), key(1, 1)], 2).unwrap();
        assert_eq!((ring.used(), ring.accepted().collect()), (2, vec![1, 2]));
        let ring = Keyring::with_unencrypted(vec![key(1, 1)], 0).unwrap();
        assert_eq!((ring.used(), ring.accepted().collect()), (0, vec![0, 1]));
    }

    #[test]
    fn a_key_is_not_in_its_debug_text() {
        let ring = Keyring::new(vec![key(1, 0xab)], 1).unwrap();
        assert_eq!(
            format!("{ring:?}"),
            "Keyring { keys: [Key(1)], used: 1, accepts_unencrypted: false }"
        );
    }
}
