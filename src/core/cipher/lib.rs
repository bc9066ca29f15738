//! ChaCha20-Poly1305, for gossip and for the streams between nodes.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! The library's code is generic, so it is compiled with the settings of the package that calls it.
//! Every replicated byte passes it. This small package can be optimised for speed in every profile,
//! which would take too long for all of gossip.

use chacha20poly1305::ChaCha20Poly1305;
use chacha20poly1305::aead::inout::InOutBuf;
use chacha20poly1305::aead::{AeadInOut, KeyInit};

/// Encrypts and authenticates with one key.
#[derive(Clone)]
pub struct Aead(ChaCha20Poly1305);

impl Aead {
    /// The cipher with this key.
    #[inline(never)]
    pub fn new(key: [u8; 32]) -> Self {
        Self(ChaCha20Poly1305::new(&key.into()))
    }

    /// Encrypts `body` in place. Returns the tag, which also authenticates `open`.
    #[inline(never)]
    pub fn encrypt(&self, nonce: [u8; 12], open: &[u8], body: &mut [u8]) -> [u8; 16] {
        let tag = self.0.encrypt_inout_detached(&nonce.into(), open, InOutBuf::from(body));
        tag.expect("a body has less than the cipher's maximum of 256 GiB").into()
    }

    /// Decrypts `body` in place. Returns whether the tag is right.
    #[inline(never)]
    #[must_use]
    pub fn decrypt(&self, nonce: [u8; 12], open: &[u8], body: &mut [u8], tag: [u8; 16]) -> bool {
        let body = InOutBuf::from(body);
        self.0.decrypt_inout_detached(&nonce.into(), open, body, &tag.into()).is_ok()
    }
}

impl std::fmt::Debug for Aead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Aead")
    }
}
