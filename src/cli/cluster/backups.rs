//! `grapevine cluster -restore`: a node for each backup, apart from the cluster that made them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use grapevine_process::terminal;

use super::folder::Folder;
use crate::cli::restore::separate_copy;

/// The backups at these paths. A folder is a backup itself, or else stands for its archives.
pub(super) fn find(paths: &[String]) -> Result<Vec<PathBuf>, String> {
    let mut backups = Vec::new();
    for path in paths {
        backups.extend(find_at(Path::new(path)).map_err(|why| format!("-restore={path}: {why}"))?);
    }
    Ok(backups)
}

fn find_at(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.metadata()?.is_dir() || path.join("backup.json").exists() {
        return Ok(vec![path.to_owned()]);
    }
    let mut archives = Vec::new();
    for entry in path.read_dir()? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "tar") {
            archives.push(file);
        }
    }
    if archives.is_empty() {
        return Err(io::Error::other("this folder has no archive that ends in .tar"));
    }
    archives.sort();
    Ok(archives)
}

/// Gives each node the data of one backup.
pub(super) fn restore(backups: &[PathBuf], folder: &Folder) -> Result<(), String> {
    let mut by_node = BTreeMap::new();
    for (node, backup) in backups.iter().enumerate() {
        let restored = separate_copy(backup, &folder.data_path(node))?;
        let backup = backup.display().to_string();
        if let Some(earlier) = by_node.insert(restored.node_id().to_vec(), backup.clone()) {
            return Err(format!(
                "{earlier} and {backup} are backups of the same node; name one archive of each \
                 node, each with its own -restore"
            ));
        }
        terminal::err(&format!("n{} has {backup}, with {}.\n", node + 1, restored.contents()));
    }
    Ok(())
}
