//! The file of `-gossip-key-file`: the cluster's keys, in TOML.

use data_encoding::HEXLOWER_PERMISSIVE;
use grapevine_gossip::envelope::{KEY_BYTES, Key, Keyring};
use serde::de::{Deserialize, Deserializer, Error as _};

use super::toml_error;

/// Maximum size of the file. The maximum number of keys takes 1 KiB.
pub const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    /// Whether to accept unencrypted gossip too, while a running cluster gets its first key.
    #[serde(default)]
    unsealed: bool,
    #[serde(default)]
    key: Vec<Entry>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    id: u8,
    key: Secret,
    #[serde(default, rename = "use")]
    is_used: bool,
    accept: Option<bool>,
}

struct Secret([u8; KEY_BYTES]);

/// Custom code, because the error of a derived implementation would quote the key.
impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let toml::Value::String(text) = toml::Value::deserialize(deserializer)? else {
            return Err(D::Error::custom("key is not a text"));
        };
        let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).unwrap_or_default();
        let secret: Result<[u8; KEY_BYTES], _> = bytes.try_into();
        secret.map(Self).map_err(|_| {
            D::Error::custom("key is not 64 hexadecimal digits; `grapevine key new` makes one")
        })
    }
}

/// Reads the file's text.
///
/// # Errors
///
/// One line with the reason. It does not contain a key.
pub fn parse_keys(text: &str) -> Result<Keyring, String> {
    let document: Document = toml::from_str(text).map_err(|error| toml_error(text, &error))?;
    if document.key.is_empty() {
        // The file is also empty for a moment while it is being written.
        return Err("no [[key]] in it".to_owned());
    }
    if let Some(entry) = document.key.iter().find(|it| it.accept == Some(false)) {
        return Err(format!("key {} has accept = false; take it out instead", entry.id));
    }
    let used: Vec<u8> = document.key.iter().filter(|it| it.is_used).map(|it| it.id).collect();
    let used = match used[..] {
        [used] => used,
        [] if document.unsealed => 0,
        [] => return Err("no key has use = true".to_owned()),
        _ => return Err(format!("{} keys have use = true, and one is allowed", used.len())),
    };
    let keys = document.key.into_iter().map(|it| Key { id: it.id, secret: it.key.0 }).collect();
    let ring = match document.unsealed {
        true => Keyring::with_unencrypted(keys, used),
        false => Keyring::new(keys, used),
    };
    ring.map_err(|error| error.to_string())
}

/// Returns the entry of a key in the file.
pub fn key_entry(id: u8, secret: &[u8; KEY_BYTES], is_used: bool) -> String {
    let role = if is_used { "use" } else { "accept" };
    format!("[[key]]\nid = {id}\nkey = \"{}\"\n{role} = true\n", HEXLOWER_PERMISSIVE.encode(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let text = key_entry(1, &[1; KEY_BYTES], true) + &key_entry(2, &[2; KEY_BYTES], false);
        let ring = parse_keys(&text).unwrap();
        assert_eq!((ring.used(), ring.accepted().collect()), (1, vec![1, 2]));
        let first = format!("unsealed = true\n{}", key_entry(1, &[1; KEY_BYTES], false));
        let ring = parse_keys(&first).unwrap();
        assert_eq!((ring.used(), ring.accepted().collect()), (0, vec![0, 1]));
    }

    #[test]
    fn a_bad_file_gets_a_reason_without_its_keys() {
        let digits = "ab".repeat(KEY_BYTES);
        let one = format!("[[key]]\nid = 1\nkey = \"{digits}\"\n");
        for (text, reason) in [
            (String::new(), "no [[key]] in it"),
            (one.clone(), "no key has use = true"),
            (format!("{one}accept = false\n"), "key 1 has accept = false; take it out instead"),
            (format!("{one}use = true\n{one}use = true\n"), "2 keys have use = true"),
            (format!("{one}use = true\n{one}"), "two keys have id 1"),
            (format!("{one}used = true\n"), "unknown key used"),
            (format!("[[key]]\nid = 1\nkey = \"{digits}ab\"\nuse = true\n"), "64 hexadecimal"),
            (format!("[[key]]\nid = 300\nkey = \"{digits}\"\nuse = true\n"), "300"),
            ("[[key]]\nid = 1\nkey = 123456\nuse = true\n".to_owned(), "key is not a text"),
        ] {
            let error = parse_keys(&text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
            assert!(!error.contains("abab") && !error.contains("123456"), "{error}");
        }
    }
}
