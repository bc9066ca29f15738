//! Reads the file of `-gossip-key-file`, and reads it again after each change.

use std::path::{Path, PathBuf};

use grapevine_config::{FileStamp, KEY_FILE_BYTES_MAX, parse_keys, read_text};
use grapevine_gossip::Handle;
use grapevine_gossip::envelope::Keyring;
use tracing::{error, info};

use crate::background::each_second;

/// The file, and its stamp at the last check.
#[derive(Debug)]
pub(super) struct KeyFile {
    path: PathBuf,
    seen: Option<FileStamp>,
}

impl KeyFile {
    /// Reads the file for the first time.
    ///
    /// # Errors
    ///
    /// One line with the flag, the file and the reason.
    pub(super) fn open(path: &str) -> Result<(Self, Keyring), String> {
        let path = PathBuf::from(path);
        // Take the stamp first, so that the next check finds a change during the read.
        let seen = FileStamp::of(&path).ok();
        let keys = read(&path).map_err(|error| format!("--gossip-key-file {path:?}: {error}"))?;
        Ok((Self { path, seen }, keys))
    }

    /// Checks the file each second, and gives changed keys to `gossip`.
    pub(super) async fn watch(mut self, gossip: Handle) {
        each_second(move || {
            if let Some(keys) = self.check() {
                gossip.set_keys(keys);
            }
        })
        .await;
    }

    /// Returns the keys if the file has changed. Logs an error if the file is not valid.
    fn check(&mut self) -> Option<Keyring> {
        let stamp = FileStamp::of(&self.path);
        let now = stamp.as_ref().ok().copied();
        if std::mem::replace(&mut self.seen, now) == now {
            return None;
        }
        let path = self.path.display();
        match stamp.map_err(|error| error.to_string()).and_then(|_| read(&self.path)) {
            Ok(keys) => {
                let accepted: Vec<u8> = keys.accepted().collect();
                info!(%path, used = keys.used(), ?accepted, "gossip keys reloaded");
                Some(keys)
            }
            Err(error) => {
                error!(
                    %path,
                    %error,
                    "the changed key file is invalid; the previous keys stay in use"
                );
                None
            }
        }
    }
}

fn read(path: &Path) -> Result<Keyring, String> {
    parse_keys(&read_text(path, KEY_FILE_BYTES_MAX)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use grapevine_config::key_entry;

    #[test]
    fn a_change_is_taken_over_and_a_bad_file_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys.toml");
        let write = |text: &str| {
            std::fs::write(dir.path().join("new"), text).unwrap();
            std::fs::rename(dir.path().join("new"), &path).unwrap();
        };
        let first = key_entry(1, &[1; 32], true);
        let second = key_entry(2, &[2; 32], false);
        write(&first);
        let (mut file, keys) = KeyFile::open(path.to_str().unwrap()).unwrap();
        assert_eq!((keys.used(), file.check()), (1, None));
        write(&(first + &second));
        assert_eq!(file.check().unwrap().accepted().collect::<Vec<_>>(), [1, 2]);
        for bad in ["", "no TOML", &second] {
            write(bad);
            assert_eq!(file.check(), None, "{bad:?}");
        }
        std::fs::remove_file(&path).unwrap();
        assert_eq!(file.check(), None);
        let refused = KeyFile::open(path.to_str().unwrap()).unwrap_err();
        assert!(refused.starts_with("--gossip-key-file") && refused.contains("keys.toml"));
    }
}
