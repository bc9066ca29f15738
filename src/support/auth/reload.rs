//! Reloads the file of `-auth-file` after each change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use grapevine_config::{FileStamp, read_text};
use grapevine_net::task;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tracing::{error, info};

use crate::Roles;
use crate::file::{AUTH_FILE_BYTES_MAX, AuthClients, Client, Digest};

/// Time between two checks of the file. A change takes effect within about a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The clients of the last valid version of a file.
#[derive(Debug)]
pub struct AuthFile {
    path: PathBuf,
    clients: ArcSwap<AuthClients>,
    /// Increases after every change of `clients`.
    generation: AtomicU64,
    reloaded: Notify,
    /// Metadata at the last check; `None` if there was no readable file.
    seen: Mutex<Option<FileStamp>>,
}

impl AuthFile {
    /// Reads the file for the first time.
    ///
    /// # Errors
    ///
    /// One line that names the flag, the file and what is wrong.
    pub fn open(path: &str) -> Result<Self, String> {
        let path = PathBuf::from(path);
        // The stamp comes first, so that the next check finds a change made during the read.
        let seen = FileStamp::of(&path).ok();
        let clients = read(&path).map_err(|error| format!("--auth-file {path:?}: {error}"))?;
        Ok(Self {
            path,
            clients: ArcSwap::from_pointee(clients),
            generation: AtomicU64::new(0),
            reloaded: Notify::new(),
            seen: Mutex::new(seen),
        })
    }

    /// The client with this secret.
    pub fn find(&self, secret: &[u8]) -> Option<Client> {
        self.clients.load().find(secret).cloned()
    }

    /// See [`AuthClients::digests`].
    pub(crate) fn digests(&self, first: u8) -> Vec<Digest> {
        self.clients.load().digests(first)
    }

    /// Roles of a request without a secret.
    pub fn everyone(&self) -> Roles {
        self.clients.load().everyone()
    }

    /// Changes whenever the clients change.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns once the file has another generation than `seen`.
    pub async fn changed(&self, seen: u64) {
        // This comes before the comparison, so that a reload between the two is not missed.
        let reloaded = self.reloaded.notified();
        if self.generation() == seen {
            reloaded.await;
        }
    }

    /// Number of clients.
    pub fn client_count(&self) -> usize {
        self.clients.load().len()
    }

    /// Checks the file each second, for ever.
    pub async fn watch(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let file = Arc::clone(&self);
            let checked = task::blocking(move || file.look()).await;
            if let Err(error) = checked {
                error!(
                    path = %self.path.display(),
                    %error,
                    "cannot check the auth file for changes"
                );
            }
        }
    }

    /// Reloads the file if it has changed. A bad file changes nothing.
    fn look(&self) {
        let stamp = FileStamp::of(&self.path);
        let now = stamp.as_ref().ok().copied();
        if std::mem::replace(&mut *self.seen.lock(), now) == now {
            return;
        }
        let path = self.path.display();
        let read = match stamp {
            Ok(_) => read(&self.path),
            Err(error) => Err(error.to_string()),
        };
        match read {
            Ok(clients) => {
                info!(%path, clients = clients.len(), "auth file reloaded");
                self.clients.store(Arc::new(clients));
                self.generation.fetch_add(1, Ordering::Release);
                self.reloaded.notify_waiters();
            }
            Err(error) => {
                error!(
                    %path,
                    %error,
                    "the changed auth file is invalid; the previous one stays in use"
                );
            }
        }
    }
}

fn read(path: &Path) -> Result<AuthClients, String> {
    AuthClients::parse(&read_text(path, AUTH_FILE_BYTES_MAX)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(secret: &str) -> String {
        format!("[[client]]\nsecret = \"{secret}\"\n")
    }

    #[test]
    fn a_change_takes_effect_and_a_bad_file_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("auth.toml");
        std::fs::write(&path, client("one")).unwrap();
        let file = AuthFile::open(path.to_str().unwrap()).unwrap();
        file.look();
        assert_eq!(file.generation(), 0, "nothing has changed");

        // Like an editor: a new file replaces the old one.
        std::fs::write(dir.path().join("new"), client("two")).unwrap();
        std::fs::rename(dir.path().join("new"), &path).unwrap();
        file.look();
        assert_eq!(file.generation(), 1);
        assert!(file.find(b"one").is_none() && file.find(b"two").is_some());

        for bad in ["", "no TOML", "[[client]]\n", "\u{0}"] {
            std::fs::write(&path, bad).unwrap();
            file.look();
            assert_eq!((file.generation(), file.client_count()), (1, 1), "{bad:?}");
        }
        std::fs::remove_file(&path).unwrap();
        file.look();
        assert!(file.find(b"two").is_some());

        let utf16 = format!("\u{feff}{}", client("three"));
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, utf16).unwrap();
        file.look();
        assert_eq!(file.generation(), 2);
        assert!(file.find(b"three").is_some());
    }

    #[test]
    fn a_file_that_cannot_be_used_at_the_start_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let refused = |path: &Path| AuthFile::open(path.to_str().unwrap()).unwrap_err();
        let missing = dir.path().join("missing.toml");
        let reason = refused(&missing);
        assert!(reason.contains("--auth-file") && reason.contains("missing.toml"), "{reason}");
        let path = dir.path().join("large.toml");
        let large = "#".repeat(usize::try_from(AUTH_FILE_BYTES_MAX).unwrap() + 1);
        std::fs::write(&path, large).unwrap();
        assert!(refused(&path).ends_with("larger than 16777216 bytes"), "{}", refused(&path));
        std::fs::write(&path, [0xe4]).unwrap();
        assert!(refused(&path).ends_with("line 1 is not UTF-8: save it as UTF-8"));
    }
}
