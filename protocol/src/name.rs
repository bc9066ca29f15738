//! Topic and channel names, with types that only valid names can have.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// Longest topic or channel name in bytes, the `#ephemeral` suffix included.
pub const NAME_BYTES_MAX: usize = 64;

/// The suffix of a topic or channel that is in memory only and ends with its last user.
const EPHEMERAL: &str = "#ephemeral";

/// Whether NSQ accepts `name` for a topic or a channel.
///
/// 1 to 64 bytes in total, `^[.a-zA-Z0-9_-]+(#ephemeral)?$`.
pub fn is_valid_name(name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
    let name = name.as_ref();
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return false;
    }
    let base = name.strip_suffix(EPHEMERAL.as_bytes()).unwrap_or(name);
    // Without a branch for each byte: nearly all names are valid.
    base.iter().fold(!base.is_empty(), |is_valid, &byte| is_valid & IN_NAMES[usize::from(byte)])
}

/// The suffix of dead-letter topics. Their own channels produce no dead letters.
pub const DEAD_SUFFIX: &str = ".dead";

/// Whether a topic or channel of this name is in memory only and ends with its last user.
pub fn is_ephemeral(name: &str) -> bool {
    name.ends_with(EPHEMERAL)
}

/// FNV-1a with 64 bits: a short hash that is the same on all machines and in all versions.
pub const fn stable_hash(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut at = 0;
    while at < bytes.len() {
        hash = (hash ^ bytes[at] as u64).wrapping_mul(0x100_0000_01b3);
        at += 1;
    }
    hash
}

/// The bytes that names may contain. A table is fast, and every publish checks its topic.
const IN_NAMES: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte < 128 {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        byte += 1;
    }
    table
};

/// A name that NSQ does not accept: not 1 to 64 bytes of `[.a-zA-Z0-9_-]` with an optional
/// `#ephemeral`.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("name is not 1 to 64 bytes of [.a-zA-Z0-9_-] with an optional #ephemeral at the end")]
pub struct InvalidName;

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Checks `name` by NSQ's rule.
            ///
            /// # Errors
            ///
            /// [`InvalidName`] if it is not 1 to 64 bytes of `[.a-zA-Z0-9_-]` with an optional
            /// `#ephemeral`.
            pub fn new(name: impl AsRef<[u8]>) -> Result<Self, InvalidName> {
                let name = name.as_ref();
                match std::str::from_utf8(name) {
                    Ok(text) if is_valid_name(name) => Ok(Self(Arc::from(text))),
                    Ok(_) | Err(_) => Err(InvalidName),
                }
            }

            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Whether it ends in `#ephemeral`: in memory only, gone with its last user.
            pub fn is_ephemeral(&self) -> bool {
                is_ephemeral(&self.0)
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

name! {
    /// A topic name NSQ accepts. Cheap to clone.
    TopicName
}
name! {
    /// A channel name NSQ accepts. Cheap to clone.
    ChannelName
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_nsqs_rule() {
        for good in ["a", ".", "A-z_0.9", "x#ephemeral", &"n".repeat(64)] {
            assert!(is_valid_name(good.as_bytes()), "{good}");
        }
        let too_long = format!("{}#ephemeral", "n".repeat(55));
        for bad in
            ["", "#ephemeral", "x#Ephemeral", "a b", "a#", "ä", "a\n", &too_long, &"n".repeat(65)]
        {
            assert!(!is_valid_name(bad.as_bytes()), "{bad}");
        }
    }

    #[test]
    fn only_the_exact_suffix_is_ephemeral() {
        assert!(TopicName::new("t#ephemeral").is_ok_and(|name| name.is_ephemeral()));
        assert!(TopicName::new("t-ephemeral").is_ok_and(|name| !name.is_ephemeral()));
    }
}
