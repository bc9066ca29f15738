//! The reasons for which a server does not start.

use std::fs::File;
use std::path::Path;

use grapevine_storage::DataPathError;

use crate::import::ImportError;

/// Why a node cannot start, or ends with a failure; `Display` is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data path is missing, not writable or used by another node.
    #[error("{}{}", .0, hint_about(.0))]
    DataPath(#[from] DataPathError),
    /// A file of the data path cannot be read or written.
    #[error("failed to load data-path: {0}")]
    Load(#[source] std::io::Error),
    /// The files that an nsqd left in the data path cannot be imported.
    #[error("failed to import the data path of nsqd: {0}")]
    Import(#[from] ImportError),
    /// A listener cannot be opened; the error names the address.
    #[error("{flag}: {error}")]
    Listen {
        /// The flag that names the address.
        flag: &'static str,
        /// Why the listener cannot be opened.
        error: std::io::Error,
    },
    /// The node has stopped in order, but `-drain-on-stop` could not move all of its messages.
    #[error("{0} messages stay on this disk")]
    MessagesLeft(u64),
    /// TLS cannot be offered as configured; the text names the flag.
    #[error("{0}")]
    Tls(String),
    /// Clients cannot be authenticated as configured; the text names the flag.
    #[error("{0}")]
    Auth(String),
    /// The policies cannot be read; the text names the flag or the file.
    #[error("{0}")]
    Policies(String),
    /// The flags of a gateway do not fit; the text names them.
    #[error("{0}")]
    Gateway(String),
    /// Gossip cannot start.
    #[error("gossip-address: {0}")]
    Gossip(String),
    /// The data path is a copy that must not run like this; the text says what to do.
    #[error("{0}")]
    Copy(String),
    /// An auth, key or policy file has a mistake; the text names the flag and the file.
    #[error("{0}")]
    InvalidFile(String),
}

impl StartError {
    /// This error of the file at `path`, as [`Self::InvalidFile`] if the file is there. One that is
    /// missing or has another owner may still be on its way, so a restart can help.
    pub(crate) fn of_file(self, path: &str) -> Self {
        match Path::new(path).is_file() && File::open(path).is_ok() {
            true => Self::InvalidFile(self.to_string()),
            false => self,
        }
    }
}

/// The shipped unit makes all but `/var/lib/grapevine` read-only, which no `mount` shows.
fn hint_about(error: &DataPathError) -> &'static str {
    match error {
        DataPathError::NotWritable { error, .. }
            if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem =>
        {
            "; under systemd, add it to the unit's ReadWritePaths="
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_a_read_only_data_path_names_the_setting_of_systemd() {
        let text = |errno: Errno| {
            let error = DataPathError::NotWritable { dir: "/mnt/q".into(), error: errno.into() };
            StartError::from(error).to_string()
        };
        assert!(text(Errno::ROFS).starts_with("data-path /mnt/q is not writable: "));
        assert!(text(Errno::ROFS).ends_with("ReadWritePaths="));
        assert!(!text(Errno::ACCESS).contains("systemd"));
    }
}
