//! `grapevine restore` makes a backup the data path of a stopped node.

mod verify;

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use clap::Parser;
use grapevine_config::values::local_path;
use grapevine_node::Contents;
use grapevine_process::terminal;
use grapevine_storage::{BackupFiles, DataPath, DataPathError, Restore, SmallFile, create_dir};
use grapevine_tools::backup::archive;
use grapevine_tools::command_line::{Started, ended};

#[derive(Clone, Debug, Parser)]
pub(super) struct RestoreFlags {
    /// restore although the data path is not empty; the node's files move to before-restore.N in it
    #[arg(long)]
    replace: bool,
    /// with -replace: delete those files instead, once the backup has proved intact
    #[arg(long)]
    discard: bool,
    /// put the node into a separate cluster that cannot join the original one, as for staging
    #[arg(long)]
    separate: bool,
}

/// What a restore has done.
pub(super) struct Restored {
    node_id: Vec<u8>,
    contents: Contents,
    is_damaged: bool,
    name_prefix: Option<String>,
    former_files: Option<PathBuf>,
}

impl Restored {
    /// The content of the file `node.id`.
    pub(super) fn node_id(&self) -> &[u8] {
        &self.node_id
    }

    pub(super) const fn contents(&self) -> Contents {
        self.contents
    }
}

pub(super) fn main(flags: RestoreFlags, words: &[String]) -> Started {
    let [source, data_path] = words else {
        return Err("name an archive, the folder of a backup or -, and then a data path".to_owned());
    };
    local_path(source)?;
    local_path(data_path)?;
    let restored = restore(&flags, Path::new(source), Path::new(data_path)).map(|restored| {
        let at_most = if restored.is_damaged { "at most " } else { "" };
        terminal::out(&format!("{data_path} is restored, with {at_most}{}.\n", restored.contents));
        if let Some(folder) = restored.former_files {
            terminal::out(&format!("Its former files are in {}.\n", folder.display()));
        }
        if let Some(prefix) = restored.name_prefix {
            terminal::out(&format!("Its node puts {prefix:?} in front of its cluster name.\n"));
        }
    });
    Ok(ended("restore", restored))
}

/// Restores into a new data path, for a cluster that stays apart from the original one.
pub(super) fn separate_copy(source: &Path, dir: &Path) -> Result<Restored, String> {
    restore(&RestoreFlags { replace: false, discard: false, separate: true }, source, dir)
}

fn restore(flags: &RestoreFlags, source: &Path, dir: &Path) -> Result<Restored, String> {
    let of_dir = |error: io::Error| format!("{}: {error}", dir.display());
    let of_source = |error: io::Error| format!("cannot restore {}: {error}", source.display());
    if dir.is_file() {
        return Err(format!("{} is a file; name the archive first", dir.display()));
    }
    create_dir(dir).map_err(of_dir)?;
    let data_path = DataPath::open(dir).map_err(|error| match error {
        DataPathError::Locked { .. } => format!("{} is in use; stop its node first", dir.display()),
        error => error.to_string(),
    })?;
    if data_path.is_backup() && source.canonicalize().ok() == dir.canonicalize().ok() {
        return Err("a backup cannot be restored into itself; name another data path".to_owned());
    }
    let restore = Restore::begin(data_path).map_err(of_dir)?;
    let replaced = restore.replaced().map_err(of_dir)?;
    if flags.discard && !replaced.is_empty() {
        check_discard(source, dir)?;
    }
    if !flags.replace && !replaced.is_empty() {
        return Err(format!(
            "{} is not empty; with -replace, its files move to a folder in it",
            dir.display()
        ));
    }

    add_files(source, &restore).map_err(of_source)?;
    let backup = DataPath::open(restore.unpacked().map_err(of_source)?);
    let backup = backup.map_err(|error| error.to_string())?;
    let (contents, damage) = verify::verify(&backup).map_err(of_source)?;
    if let Some(damage) = &damage {
        check_damage(damage, flags, source).map_err(of_source)?;
    }
    let node_id =
        backup.small_files().read(SmallFile::NodeId).map_err(of_source)?.unwrap_or_default();
    drop(backup);

    let name_prefix =
        flags.separate.then(|| restore.make_separate()).transpose().map_err(of_source)?;
    let mut former_files = restore.finish().map_err(of_dir)?;
    if flags.discard {
        former_files.take().map_or(Ok(()), std::fs::remove_dir_all).map_err(of_dir)?;
    }
    Ok(Restored { node_id, contents, is_damaged: damage.is_some(), name_prefix, former_files })
}

/// Refuses a damaged backup, unless the checksum of its archive shows that no better copy exists.
fn check_damage(damage: &str, flags: &RestoreFlags, source: &Path) -> io::Result<()> {
    let advice = if source.is_dir() {
        "Copy it again. If there is no better copy, start a node with this folder as its data path"
    } else if flags.discard {
        "To restore what is left, leave out -discard"
    } else {
        terminal::err(&format!("warning: the node had damage when it was backed up: {damage}\n"));
        return Ok(());
    };
    Err(io::Error::other(format!("it is incomplete or damaged: {damage}. {advice}")))
}

/// A mistyped command must not delete other files than those of a node.
fn check_discard(source: &Path, dir: &Path) -> Result<(), String> {
    let name = dir.display();
    if !dir.join(SmallFile::NodeId.name()).exists() {
        return Err(format!("{name} is not the data path of a node, so leave out -discard"));
    }
    if let (Ok(source), Ok(dir)) = (source.canonicalize(), dir.canonicalize())
        && source.starts_with(dir)
    {
        return Err(format!("-discard would delete the backup, because that is in {name}"));
    }
    Ok(())
}

fn add_files(source: &Path, restore: &Restore) -> io::Result<()> {
    if source == Path::new("-") {
        archive::unpack(io::stdin().lock(), restore)?;
        // The program that writes to the pipe would fail if the padding stayed unread.
        return io::copy(&mut io::stdin(), &mut io::sink()).map(drop);
    }
    if !source.is_dir() {
        return archive::unpack(BufReader::new(File::open(source)?), restore);
    }

    let Some(list) = BackupFiles::list(source)? else {
        return Err(io::Error::other("this folder is not a backup; name one archive"));
    };
    for folder in list.folders() {
        restore.add_folder(Path::new(folder))?;
    }
    for (path, _) in list.files() {
        restore.add_file(Path::new(path), &mut File::open(source.join(path))?)?;
    }
    if !list.is_current()? {
        return Err(io::Error::other("the backup was replaced or removed meanwhile"));
    }
    Ok(())
}
