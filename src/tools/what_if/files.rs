//! Describes a cluster from the config files of its nodes.

use std::collections::BTreeMap;
use std::path::Path;

use clap::CommandFactory as _;
use grapevine_config::file::{self, CONFIG_FILE_BYTES_MAX};
use grapevine_config::{Options, go_flags, read_text};
use grapevine_process::terminal;
use grapevine_simulations::cli::ClusterArgs;

use super::{Found, FoundNode, host_names, if_distinct, read_policies};

/// Number of nodes if one file is for all, and no flag says how many they are.
const USUAL_NODES: usize = 3;

pub(super) fn read(args: &ClusterArgs) -> Result<Found, String> {
    let mut files =
        args.config.iter().map(|path| options_of(path)).collect::<Result<Vec<_>, _>>()?;
    let mut notes = Vec::new();
    let count = match args.nodes.map(usize::from) {
        Some(count) if count < files.len() => {
            return Err(format!("--nodes {count}: there are {} config files", files.len()));
        }
        Some(count) => count,
        None if files.len() > 1 => files.len(),
        None => {
            let count = USUAL_NODES.max(args.zones.len());
            notes.push(format!("{count} nodes are assumed; --nodes says how many there are."));
            count
        }
    };
    if args.zones.len() > count || args.zones.iter().any(String::is_empty) {
        return Err(format!("--zones: write up to {count} names, one for each node at most: a,b"));
    }
    if files.is_empty() {
        files.push(go_flags::values(&[]).map_err(|error| error.to_string())?);
    }
    let names = names(&args.config, &files).filter(|names| names.len() == count);
    let nodes = (0..count).map(|index| {
        let mut options = files[index % files.len()].clone();
        if !args.zones.is_empty() {
            options.topology_zone.clone_from(&args.zones[index % args.zones.len()]);
        }
        let name = names.as_ref().map_or_else(|| format!("n{}", index + 1), |it| it[index].clone());
        FoundNode { name, options }
    });
    let policy_file = files.iter().map(|it| &it.policy_file).find(|path| !path.is_empty());
    let policies = policy_file.filter(|_| args.policy_file.is_none()).map(|path| {
        read_policies(Path::new(path))
            .map_err(|why| format!("policy_file: {why}; --policy-file names another file"))
    });
    Ok(Found {
        left_out: None,
        nodes: nodes.collect(),
        topics: BTreeMap::new(),
        policies: policies.transpose()?.unwrap_or_default(),
        notes,
    })
}

/// Reads a file without the keys and certificates that it names. A CI job has none of them.
fn options_of(path: &str) -> Result<Options, String> {
    let read = || {
        let text = read_text(Path::new(path), CONFIG_FILE_BYTES_MAX)?;
        // A misspelt key has no effect on a node either, which may be what loses messages.
        for warning in grapevine_config::lints_of_file(&Options::command(), &text) {
            terminal::err(&format!("simulate: warning: {path}: {warning}\n"));
        }
        let flags = file::flags(&Options::command(), &text)?;
        if flags.iter().any(|(name, value)| name == "gossip-address" && value.is_empty()) {
            return Err("gossip_address is empty, so this node is in no cluster".to_owned());
        }
        let mut options = Options::without_files(flags)?;
        if !options.basics.given.contains_key("broadcast-address") {
            options.broadcast_address.clear();
        }
        Ok(options)
    };
    read().map_err(|why: String| format!("{path}: {why}"))
}

/// The names of the nodes: their broadcast addresses, or else those of their files.
fn names(paths: &[String], files: &[Options]) -> Option<Vec<String>> {
    let stem =
        |path: &String| Path::new(path).file_stem().unwrap_or_default().display().to_string();
    let addresses = files.iter().take(paths.len()).map(|it| it.broadcast_address.clone());
    host_names(addresses.collect()).or_else(|| if_distinct(paths.iter().map(stem).collect()))
}
