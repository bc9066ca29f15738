//! Puts a backup into a data path.
//!
//! ```text
//! <data>/restore.tmp/        the backup while it is unpacked; the data path is still as it was
//! <data>/restore.moving/     empty; marks that the files move, so that no node starts meanwhile
//! <data>/before-restore.1/   the node's files from before
//! ```
//! Nothing leaves the data path, because that is often a mount point.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use crate::backup::{LEVELS_MAX, MANIFEST_FILE, sync_backup};
use crate::data_path::{DataPath, of_path, remove_dir};
use crate::files::{
    DirDisk, FILE_MODE, create_dir, inherit_owner, names_in, remove_file, sync_dir,
};
use crate::own_files::{is_of_nsqd, is_own};
use crate::small_files::{SmallFile, SmallFiles};

const UNPACKING_DIR: &str = "restore.tmp";
const MOVING_DIR: &str = "restore.moving";
const BEFORE_PREFIX: &str = "before-restore.";

/// Stands in front of the cluster name of a separate copy.
const COPY_PREFIX: &str = "copy-of-";

/// The files that tie a node to the other machines of its cluster.
const TIES: [SmallFile; 6] = [
    SmallFile::ClusterId,
    SmallFile::Drain,
    SmallFile::ExpectedNodes,
    SmallFile::GossipAddress,
    SmallFile::GossipPeers,
    SmallFile::StoppedNodes,
];

impl DataPath {
    /// Fails if a restore has ended in the middle, so that files of two times are mixed here.
    pub fn check_restore_is_complete(&self) -> io::Result<()> {
        if self.dir().join(MOVING_DIR).exists() {
            return Err(io::Error::other("a restore was interrupted; repeat it with -replace"));
        }
        Ok(())
    }

    /// What [`Restore::make_separate`] has put in front of this node's cluster name.
    pub fn cluster_name_prefix(&self) -> io::Result<Option<String>> {
        prefix_in(self.small_files())
    }
}

/// The file's length gives the number of prefixes, so that no damage can make it mean none.
fn prefix_in<D: crate::Disk>(files: &SmallFiles<D>) -> io::Result<Option<String>> {
    let file = files.read(SmallFile::SeparateCluster)?;
    Ok(file.map(|file| COPY_PREFIX.repeat((file.len() / COPY_PREFIX.len()).max(1))))
}

/// A restore that is under way. If it is dropped before it is finished, its files are removed.
#[derive(Debug)]
pub struct Restore {
    /// Its lock keeps a node from starting.
    data_path: DataPath,
    dir: PathBuf,
}

impl Restore {
    /// Prepares an empty folder for the backup's files.
    pub fn begin(data_path: DataPath) -> io::Result<Self> {
        let dir = data_path.dir().join(UNPACKING_DIR);
        remove_dir(&dir)?;
        create_dir(&dir)?;
        Ok(Self { data_path, dir })
    }

    /// The names in the data path that may have to make way for the backup.
    pub fn replaced(&self) -> io::Result<Vec<String>> {
        let mut names = names_in(self.data_path.dir())?;
        names.retain(|it| it != UNPACKING_DIR && it != "lost+found");
        names.retain(|it| !it.starts_with(BEFORE_PREFIX));
        Ok(names)
    }

    /// Adds a folder of the backup.
    pub fn add_folder(&self, path: &Path) -> io::Result<()> {
        create_dir(&self.place_of(path)?)
    }

    /// Adds a file of the backup, in a folder that was added before.
    pub fn add_file(&self, path: &Path, content: &mut dyn Read) -> io::Result<()> {
        let place = self.place_of(path)?;
        let opened = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&place);
        let mut file = opened.map_err(|error| of_path(&place, error))?;
        inherit_owner(&place);
        io::copy(content, &mut file).map(drop)
    }

    /// Refuses a path that could lead out of the data path.
    fn place_of(&self, path: &Path) -> io::Result<PathBuf> {
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || !(1..=LEVELS_MAX).contains(&path.components().count()) {
            return Err(io::Error::other(format!("no backup has the path {path:?}")));
        }
        Ok(self.dir.join(path))
    }

    /// The folder with the files that were added. Fails if they are not a backup.
    pub fn unpacked(&self) -> io::Result<&Path> {
        if !self.dir.join(MANIFEST_FILE).exists() {
            return Err(io::Error::other(format!("it has no {MANIFEST_FILE}, so it is no backup")));
        }
        Ok(&self.dir)
    }

    /// Moves the node to a cluster of another name, with which its original cannot gossip. Returns
    /// what now stands in front of the configured name.
    pub fn make_separate(&self) -> io::Result<String> {
        let files = SmallFiles::new(DirDisk::new(&self.dir), &self.dir);
        // A copy of a copy must stay apart from that one too.
        let prefix = format!("{COPY_PREFIX}{}", prefix_in(&files)?.unwrap_or_default());
        files.stage(SmallFile::SeparateCluster, format!("{prefix}\n"), false);
        files.try_flush(SmallFile::SeparateCluster)?;
        for file in TIES {
            files.remove(file);
            files.try_flush(file)?;
        }
        Ok(prefix)
    }

    /// Makes the backup the content of the data path. Returns where the former content is now.
    pub fn finish(self) -> io::Result<Option<PathBuf>> {
        let top = self.data_path.dir();
        sync_backup(&self.dir)?;
        let mut replaced = self.replaced()?;
        // Other files stay, such as keys. A backup of release 0.4.0 may have outdated ones.
        for name in replaced.extract_if(.., |it| !is_own(it) && !is_of_nsqd(it)) {
            let outdated = self.dir.join(name);
            if outdated.is_dir() { remove_dir(&outdated)? } else { remove_file(&outdated)? }
        }
        let moving = top.join(MOVING_DIR);
        create_dir(&moving)?;
        sync_dir(top)?;

        let mut kept_in = None;
        if !replaced.is_empty() {
            let mut places = (1_u64..).map(|number| top.join(format!("{BEFORE_PREFIX}{number}")));
            let before = places.find(|place| !place.exists()).expect("numbers do not run out");
            create_dir(&before)?;
            move_all(&replaced, top, &before)?;
            kept_in = Some(before);
        }
        move_all(&names_in(&self.dir)?, &self.dir, top)?;

        remove_dir(&moving)?;
        sync_dir(top)?;
        Ok(kept_in)
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        // What stays costs only space, and the next restore removes it.
        let _ = remove_dir(&self.dir);
    }
}

fn move_all(names: &[String], from: &Path, to: &Path) -> io::Result<()> {
    for name in names {
        let path = from.join(name);
        fs::rename(&path, to.join(name)).map_err(|error| of_path(&path, error))?;
    }
    sync_dir(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leads_out_of_the_data_path() {
        let dir = tempfile::tempdir().unwrap();
        let restore = Restore::begin(DataPath::open(dir.path()).unwrap()).unwrap();
        let absolute = dir.path().join("x");
        for path in ["../x", "topics/../../x", "", absolute.to_str().unwrap()] {
            assert!(restore.add_file(Path::new(path), &mut io::empty()).is_err(), "{path}");
        }
        drop(restore);
        assert_eq!(names_in(dir.path()).unwrap(), [""; 0]);
    }

    #[test]
    fn the_key_in_an_old_backup_does_not_replace_the_present_one() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node.key"), "new").unwrap();
        let restore = Restore::begin(DataPath::open(dir.path()).unwrap()).unwrap();
        restore.add_file(Path::new("node.key"), &mut &b"old"[..]).unwrap();
        restore.finish().unwrap();
        assert_eq!(fs::read(dir.path().join("node.key")).unwrap(), b"new");
    }

    #[test]
    fn no_node_starts_after_an_interrupted_restore_until_it_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(MOVING_DIR)).unwrap();
        fs::write(dir.path().join("node.id"), "old").unwrap();
        let data_path = DataPath::open(dir.path()).unwrap();
        assert!(data_path.check_restore_is_complete().is_err());

        let restore = Restore::begin(data_path.clone()).unwrap();
        restore.add_file(Path::new("node.id"), &mut &b"new"[..]).unwrap();
        let before = restore.finish().unwrap().unwrap();
        data_path.check_restore_is_complete().unwrap();
        assert_eq!(fs::read(dir.path().join("node.id")).unwrap(), b"new");
        assert_eq!(fs::read(before.join("node.id")).unwrap(), b"old");
    }
}
