//! The files of a node's gossip: its id, its last epoch and the members it knew.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_net::task;
use grapevine_storage::DirDisk;
use grapevine_storage::checked_files::{self, EPOCH_FILE, EPOCH_MARK};
use parking_lot::Mutex;

use super::StartError;
use crate::NodeId;
use crate::catalogue::NAMES_FILE_BYTES_MAX;
use crate::identity::{ClusterId, next_epoch};

/// Largest state file that is read. That of the names is the largest.
const FILE_BYTES_MAX: u64 = NAMES_FILE_BYTES_MAX as u64;

const NAMES_FILE: &str = "gossip.names";

const CLUSTER_FILE: &str = "cluster.id";

/// Most characters of an invalid file in a log line: twice a valid id.
const EXCERPT_CHARS_MAX: usize = 32;

/// The state directory. Without it, nothing is stored.
#[derive(Clone, Debug)]
pub(super) struct StateDir {
    dir: Option<PathBuf>,
    /// The newest content of files that are not written yet.
    unwritten: Arc<Mutex<BTreeMap<&'static str, String>>>,
    /// Held while they are written, so that no older content lands last.
    writing: Arc<Mutex<()>>,
}

impl StateDir {
    pub(super) fn new(dir: Option<PathBuf>) -> Self {
        Self { dir, unwritten: Arc::default(), writing: Arc::default() }
    }

    /// The stored id of the node. Without a valid one, `drawn` becomes the id and is stored.
    pub(super) fn node(&self, drawn: u64) -> Result<NodeId, StartError> {
        let stored = self.read("node.id").map_err(|source| self.error("node.id", source))?;
        let read = |text: &String| u64::from_str_radix(text.trim(), 16).ok();
        if let Some(node) = stored.as_ref().and_then(read).filter(|&node| node != 0) {
            return Ok(NodeId(node));
        }
        if let Some(text) = stored {
            tracing::warn!(
                file = %self.path("node.id").display(), content = excerpt(&text),
                "the node's id is not a hexadecimal number above 0; the node gets a new id and \
                 joins the cluster as a new member"
            );
        }
        let node = NodeId(drawn.max(1));
        self.write("node.id", &format!("{node}\n"))
            .map_err(|source| self.error("node.id", source))?;
        Ok(node)
    }

    /// Takes an epoch above the stored one, and stores it. The wall clock helps a node that lost
    /// its disk.
    pub(super) fn next_epoch(&self, wall_ms: u64, random: u64) -> Result<u64, StartError> {
        let name = EPOCH_FILE;
        if let Some(dir) = &self.dir {
            // Only the last epoch tells whether an older build has written the other files.
            checked_files::repair(&DirDisk::new(dir))
                .map_err(|source| StartError::State { path: dir.clone(), source })?;
        }
        let stored = self.read(name).map_err(|source| self.error(name, source))?;
        let read = |text: &String| text.trim().parse::<u64>().ok();
        let last = stored.as_ref().and_then(read);
        if let Some(text) = &stored
            && last.is_none()
        {
            tracing::warn!(
                file = %self.path(name).display(), content = excerpt(text),
                "the gossip epoch is not a number; a new one is derived from the clock, and \
                 members that know a higher one will ignore this node"
            );
        }
        let epoch = next_epoch(last, wall_ms, random);
        self.write_epoch(epoch).map_err(|source| self.error(name, source))?;
        Ok(epoch)
    }

    /// The stored id of the cluster. Without a readable one, the node takes that of its members.
    pub(super) fn cluster(&self) -> ClusterId {
        let stored = self.read_shared(CLUSTER_FILE);
        ClusterId(u64::from_str_radix(stored.trim(), 16).unwrap_or(0))
    }

    pub(super) fn store_cluster(&self, id: ClusterId) {
        self.store_later(CLUSTER_FILE, format!("{id}\n"));
    }

    /// The text with the stored names. Without a readable one, other nodes must have the names.
    pub(super) fn names(&self) -> String {
        self.read_shared(NAMES_FILE)
    }

    /// The text of a file whose content other nodes have too. It is empty if it cannot be read.
    fn read_shared(&self, name: &'static str) -> String {
        let text = self.read(name).inspect_err(|error| {
            if checked_files::is_lost(error) {
                checked_files::warn_of_loss(name);
                self.store_later(name, String::new());
            } else {
                let file = self.path(name);
                tracing::warn!(file = %file.display(), %error, "cannot read gossip state");
            }
        });
        text.ok().flatten().unwrap_or_default()
    }

    pub(super) fn store_names(&self, text: String) {
        self.store_later(NAMES_FILE, text);
    }

    /// Writes a file in the background.
    fn store_later(&self, name: &'static str, content: String) {
        if self.unwritten.lock().insert(name, content).is_none() {
            self.write_later();
        }
    }

    /// Tries the files again that could not be written.
    pub(super) fn write_later(&self) {
        if self.unwritten.lock().is_empty() {
            return;
        }
        let state = self.clone();
        drop(task::blocking(move || state.write_unwritten()));
    }

    /// Waits until all files are written, or have failed.
    pub(super) async fn flush(&self) {
        let state = self.clone();
        let _ = task::blocking(move || state.write_unwritten()).await;
    }

    fn write_unwritten(&self) {
        let _writing = self.writing.lock();
        let all = std::mem::take(&mut *self.unwritten.lock());
        for (file, content) in all {
            if let Err(error) = self.write(file, &content) {
                tracing::warn!(file, %error, "cannot store gossip state");
                self.unwritten.lock().entry(file).or_insert(content);
            }
        }
    }

    pub(super) fn write_epoch(&self, epoch: u64) -> io::Result<()> {
        self.write(EPOCH_FILE, &format!("{EPOCH_MARK}{epoch}\n"))
    }

    /// Members known before the last restart. An unreadable list counts as empty.
    pub(super) fn peers(&self) -> Vec<SocketAddr> {
        let text = self.read("gossip.peers").ok().flatten().unwrap_or_default();
        text.lines().filter_map(|line| line.trim().parse().ok()).collect()
    }

    pub(super) fn store_peers(&self, peers: &[SocketAddr]) {
        let lines: String = peers.iter().map(|peer| format!("{peer}\n")).collect();
        self.store_later("gossip.peers", lines);
    }

    fn error(&self, name: &str, source: io::Error) -> StartError {
        StartError::State { path: self.path(name), source }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.clone().unwrap_or_default().join(name)
    }

    fn read(&self, name: &str) -> io::Result<Option<String>> {
        let Some(dir) = &self.dir else { return Ok(None) };
        let path = dir.join(name);
        match fs::metadata(&path) {
            Ok(meta) if meta.len() > FILE_BYTES_MAX => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "file is too large"))
            }
            Ok(_) => {
                let bytes = checked_files::read(&DirDisk::new(dir), name)?;
                Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn write(&self, name: &str, content: &str) -> io::Result<()> {
        let Some(dir) = &self.dir else { return Ok(()) };
        checked_files::replace_with(name, content.as_bytes(), |file, bytes| write(dir, file, bytes))
    }
}

/// Replaces a file atomically, except on a full disk.
fn write(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    match grapevine_storage::replace_file(dir, name, bytes, true) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            // Overwriting in place needs no space. A node must start on a full disk, so that
            // consumers can take its messages.
            let mut file = File::options().write(true).open(dir.join(name)).map_err(|_| error)?;
            file.write_all(bytes)?;
            file.set_len(bytes.len() as u64)?;
            grapevine_storage::sync_all(&file)
        }
        other => other,
    }
}

/// The beginning of a file's content, for the log.
fn excerpt(text: &str) -> String {
    text.trim().chars().take(EXCERPT_CHARS_MAX).collect()
}
