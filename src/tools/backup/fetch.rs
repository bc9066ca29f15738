//! Fetches the backup of a node, piece by piece, into an archive on this machine.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use grapevine_admin::words::plain;
use grapevine_format::size;
use grapevine_net::task;
use grapevine_process::terminal;
use grapevine_remote::servers::{Servers, escaped};
use grapevine_storage::sync_dir;
use http::Method;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::archive::Writer;

/// Longest time for one piece of a few megabytes.
pub(super) const PIECE_TIME_MAX: Duration = Duration::from_secs(120);

/// How long a piece is asked for again, so that a download survives the restart of its node.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// Where archives go.
#[derive(Clone, Debug)]
pub(super) enum Output {
    Folder(PathBuf),
    Stdout,
}

/// An archive that is complete.
#[derive(Debug, Serialize)]
pub(super) struct Fetched {
    archive: String,
    sha256: String,
}

impl Fetched {
    pub(super) fn path(&self) -> &str {
        &self.archive
    }

    /// A line as `sha256sum` prints it.
    pub(super) fn checksum_line(&self) -> String {
        format!("{}  {}\n", self.sha256, self.archive)
    }
}

/// The answer to `/backup/files`.
#[derive(Deserialize)]
struct Listing {
    id: String,
    folders: Vec<String>,
    /// Each with its size.
    files: Vec<(String, u64)>,
}

/// Fetches the backup that `node` has made at `time`, in Unix seconds.
pub(super) async fn fetch(
    servers: &Servers,
    node: &str,
    time: u64,
    output: Output,
) -> Result<Fetched, String> {
    let listing: Listing = match servers.get(node, "/backup/files").await {
        Ok(listing) => listing,
        Err(error) if error.reason == "NOT_FOUND" => {
            return Err("its build cannot send backups; upgrade it".to_owned());
        }
        Err(error) => return Err(error.reason),
    };
    let download = Download {
        runtime: Handle::current(),
        servers: servers.clone().keeping(1),
        node: node.to_owned(),
        id: listing.id.clone(),
        total_bytes: listing.files.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add),
        offset: 0,
        piece: Bytes::new(),
        progress_at: Instant::now() + PROGRESS_INTERVAL,
    };
    let name = file_name(node, time);
    let written = task::blocking(move || {
        let write = |output: &mut dyn Write| write(&listing, time, download, output);
        match output {
            Output::Stdout => {
                Ok(Fetched { archive: "-".to_owned(), sha256: write(&mut io::stdout().lock())? })
            }
            Output::Folder(folder) => write_file(&folder, &name, write),
        }
    });
    written.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// `n1_4151-20270101T083000Z.tar`
fn file_name(node: &str, time: u64) -> String {
    let node = node.replace(|it: char| !it.is_ascii_alphanumeric() && !".-".contains(it), "_");
    let time = jiff::Timestamp::from_second(time.cast_signed()).unwrap_or_default();
    format!("{node}-{}.tar", time.strftime("%Y%m%dT%H%M%SZ"))
}

/// The file gets its name only when it is complete and durable.
fn write_file(
    folder: &Path,
    name: &str,
    write: impl FnOnce(&mut dyn Write) -> io::Result<String>,
) -> io::Result<Fetched> {
    let mut file = tempfile::Builder::new().prefix(name).suffix(".part").tempfile_in(folder)?;
    let sha256 = write(&mut file)?;
    file.as_file().sync_all()?;
    let path = folder.join(name);
    file.persist(&path)?;
    sync_dir(folder)?;
    Ok(Fetched { archive: path.display().to_string(), sha256 })
}

fn write(
    listing: &Listing,
    time: u64,
    mut download: Download,
    output: &mut dyn Write,
) -> io::Result<String> {
    let mut archive = Writer::new(BufWriter::with_capacity(WRITE_BUFFER_BYTES, output), time);
    for folder in &listing.folders {
        archive.add_folder(folder)?;
    }
    for (path, bytes) in &listing.files {
        archive.add_file(path, *bytes, &mut download)?;
    }
    archive.finish()
}

/// The bytes of all files of a backup. Reading waits for the node.
struct Download {
    runtime: Handle,
    servers: Servers,
    node: String,
    id: String,
    total_bytes: u64,
    /// Where the next piece begins.
    offset: u64,
    /// What is left of the last piece.
    piece: Bytes,
    progress_at: Instant,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() {
            self.piece = self.runtime.block_on(self.next_piece()).map_err(io::Error::other)?;
            self.offset += self.piece.len() as u64;
            self.show_progress();
        }
        (&mut self.piece).reader().read(buffer)
    }
}

impl Download {
    async fn next_piece(&self) -> Result<Bytes, String> {
        let path = format!("/backup/data?id={}&offset={}", escaped(&self.id), self.offset);
        let deadline = Instant::now() + RETRY_TIME_MAX;
        loop {
            let cause = match self.servers.send(Method::GET, &self.node, &path, Bytes::new()).await
            {
                Ok(answer) => {
                    let checksum = crc32c::crc32c(&answer.body).to_string();
                    if answer.headers.get("x-nsq-crc32c").is_some_and(|it| *it == checksum) {
                        return Ok(answer.body);
                    }
                    "the backup is damaged on its way here".to_owned()
                }
                Err(error) if error.reason == "BACKUP_CHANGED" => {
                    return Err("its backup was replaced or removed meanwhile".to_owned());
                }
                // A node answers 503 while it starts.
                Err(error) if matches!(error.status, None | Some(503)) => error.reason,
                Err(error) => return Err(error.reason),
            };
            if Instant::now() > deadline {
                return Err(cause);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn show_progress(&mut self) {
        if self.offset < self.total_bytes && Instant::now() < self.progress_at {
            return;
        }
        self.progress_at = Instant::now() + PROGRESS_INTERVAL;
        let node = plain(&self.node);
        let total = size(self.total_bytes);
        terminal::err(&format!("{node}: fetched {} of {total}\n", size(self.offset)));
    }
}
