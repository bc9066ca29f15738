//! The folder of a temporary cluster, which goes away even if the cluster is killed.
//!
//! A small process of its own creates the folder, and removes it when its standard input ends. The
//! cluster and all nodes hold the other end of that pipe, so this happens after the last of them.

use std::io::{self, BufRead as _, BufReader, PipeWriter};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use grapevine_process::terminal;

/// Environment variable that makes a process the owner of a folder.
const OWNER_VARIABLE: &str = "GRAPEVINE_OWNS_CLUSTER_FOLDER";

#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    in_use: PipeWriter,
    owner: Child,
}

impl Folder {
    pub(super) fn create() -> io::Result<Self> {
        let (reader, in_use) = io::pipe()?;
        let mut owner = Command::new(std::env::current_exe()?)
            .env(OWNER_VARIABLE, "1")
            .stdin(reader)
            .stdout(Stdio::piped())
            // A signal to the whole job must not end it.
            .process_group(0)
            .spawn()?;

        let output = BufReader::new(owner.stdout.take().expect("it is piped"));
        let Some(path) = output.lines().next() else {
            return Err(io::Error::other("cannot create a temporary folder; check TMPDIR"));
        };
        Ok(Self { path: path?.into(), in_use, owner })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn data_path(&self, node: usize) -> PathBuf {
        self.path.join(format!("node{}", node + 1))
    }

    /// The folder stays as long as some process has this open.
    pub(super) fn handle(&self) -> io::Result<PipeWriter> {
        self.in_use.try_clone()
    }

    /// Waits until all handles are closed and the folder is gone.
    pub(super) fn remove(mut self) -> io::Result<()> {
        drop(self.in_use);
        self.owner.wait().map(drop)
    }
}

/// Whether [`Folder::create`] has started this process.
pub(super) fn is_owner() -> bool {
    std::env::var_os(OWNER_VARIABLE).is_some()
}

/// All that this process then does.
pub(super) fn own() -> io::Result<()> {
    let folder = tempfile::Builder::new().prefix("grapevine-cluster-").tempdir()?;
    terminal::out(&format!("{}\n", folder.path().display()));
    io::copy(&mut io::stdin(), &mut io::sink())?;
    folder.close()
}
