//! Repairs torn files of killed runs, and moves their files out of the work folder.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::archive::FileFlags;
use super::folders::{self, At as _, FileError};
use super::marked::{MarkedFile, has_mark};
use super::names::{DatedName, FileNames, Finder, REVISION_MAX};

/// Repairs the ends of files that killed runs have left in the output folder. Other files, and
/// those that a run writes to, are not touched.
pub(super) fn repair_leftovers(flags: &FileFlags) {
    let Ok(names) = FileNames::of_all_topics(&flags.names) else { return };
    for path in find(&flags.output, &names.finder()) {
        let path = flags.output.join(path);
        if has_mark(&path)
            && let Some(file) = adopt(&path, flags.gzip.is_some())
        {
            file.end();
            tracing::info!(path = %path.display(), "a run that was killed has left this file");
        }
    }
}

/// Moves files that killed runs have left in the work folder to the output folder. Empty ones are
/// deleted with `-skip-empty-files`.
pub(super) fn hand_over_all(
    work: &Path,
    flags: &FileFlags,
    finder: &Finder,
) -> Result<(), FileError> {
    for path in find(work, finder) {
        let Some((name, revision)) = finder.read(&path) else { continue };
        let path = work.join(path);
        let is_empty = fs::metadata(&path).is_ok_and(|file| file.len() == 0);
        let Some(file) = adopt(&path, flags.gzip.is_some()) else { continue };
        if is_empty && flags.skip_empty {
            fs::remove_file(&path).at("delete", &path)?;
            continue;
        }
        file.end();
        // The file is still locked, so a run that starts at the same time leaves it alone.
        hand_over(&path, &flags.output, &name, revision)?;
    }
    Ok(())
}

/// Moves a finished file to the output folder. The file gets the first free revision from
/// `revision` on, so that no file is overwritten.
pub(super) fn hand_over(
    path: &Path,
    output: &Path,
    name: &DatedName,
    revision: u32,
) -> Result<(), FileError> {
    for revision in revision..=REVISION_MAX {
        let target = output.join(name.revision(revision));
        let changed = folders::create_parents(&target)?;
        match fs::hard_link(path, &target) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                match names_of_one_file(path, &target) {
                    // Another file has the name.
                    0 => continue,
                    // Both paths lead to the same name.
                    1 => return Ok(()),
                    // A run was killed while it moved this file.
                    _ => {}
                }
            }
            // Another program has moved the file, which is already synced.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), "a finished file is no longer there");
                return Ok(());
            }
            linked => linked.at("move to the output directory", path)?,
        }
        for folder in &changed {
            folders::sync(folder)?;
        }
        tracing::info!(path = %target.display(), "moved a finished file");
        return fs::remove_file(path).at("delete", path);
    }
    let full = io::Error::other(format!("all revisions up to {REVISION_MAX} exist"));
    Err(full).at("move to the output directory", path)
}

/// Number of names of the file if both paths lead to it, otherwise 0.
fn names_of_one_file(one: &Path, other: &Path) -> u64 {
    match (fs::symlink_metadata(one), fs::symlink_metadata(other)) {
        (Ok(one), Ok(other)) if (one.dev(), one.ino()) == (other.dev(), other.ino()) => one.nlink(),
        _ => 0,
    }
}

/// Takes over a file and repairs its end, unless a run writes to it.
fn adopt(path: &Path, is_gzip: bool) -> Option<MarkedFile> {
    let file = OpenOptions::new().read(true).append(true).open(path);
    let adopted = file.and_then(|file| {
        let mut file = MarkedFile::adopt(file, !is_gzip)?;
        if let Some(file) = &mut file
            && is_gzip
            && file.len()? == 0
        {
            // An empty file is not a gzip file.
            file.append(&GzEncoder::new(Vec::new(), Compression::default()).finish()?)?;
            file.sync()?;
        }
        Ok(file)
    });
    adopted.unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "cannot repair a file after a crash");
        None
    })
}

/// Files below `folder` that `finder` recognises, as relative paths. Folders that cannot be read
/// are skipped.
fn find(folder: &Path, finder: &Finder) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for level in 0..finder.depth() {
        let mut entries = Vec::new();
        for path in &found {
            for entry in fs::read_dir(folder.join(path)).into_iter().flatten().flatten() {
                let name = entry.file_name();
                if name.to_str().is_some_and(|name| finder.matches(level, name)) {
                    entries.push(path.join(name));
                }
            }
        }
        found = entries;
    }
    found.retain(|path| folder.join(path).is_file());
    found.sort();
    found
}
