//! Passes the commit that the program is built from to cases and failure reports.
//!
//! `GRAPEVINE_COMMIT` has seven digits of the commit. A `+` follows if a file of [`SOURCES`] was
//! changed. Without git the value is `unknown`; the build never fails.

use std::path::Path;
use std::process::Command;

/// Files that can change a run, relative to the root of the repository.
const SOURCES: [&str; 13] = [
    "src/core/executor",
    "src/core/gateway",
    "src/core/leases",
    "src/core/hooks",
    "src/support/syntax",
    "simulations/src",
    "simulations/engine/src",
    "src/core/replication",
    "gossip/src",
    "protocol/src",
    "src/core/broker",
    "src/core/storage",
    "Cargo.lock",
];

fn main() {
    let commit = git(&["rev-parse", "--short=7", "HEAD"]);
    let mut status = vec!["status", "--porcelain", "--"];
    status.extend(SOURCES);
    let changed = git(&status).is_some_and(|changes| !changes.is_empty());
    let mark = if changed { "+" } else { "" };
    let commit = commit.map_or_else(|| "unknown".to_owned(), |commit| format!("{commit}{mark}"));
    println!("cargo::rustc-env=GRAPEVINE_COMMIT={commit}");

    println!("cargo::rerun-if-changed=build.rs");
    for source in SOURCES {
        println!("cargo::rerun-if-changed=../{source}");
    }
    let branch = git(&["symbolic-ref", "-q", "HEAD"]).unwrap_or_default();
    for name in ["HEAD", branch.as_str()] {
        let Some(path) = git(&["rev-parse", "--git-path", name]) else { continue };
        let path = Path::new("..").join(path);
        // Cargo runs this script in every build if a named file is missing.
        if !name.is_empty() && path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
}

/// Output of a git command in the root of the repository; `None` if the command fails.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(args)
        .current_dir("..")
        // Otherwise `git status` writes to the index, which triggers a rebuild.
        .env("GIT_OPTIONAL_LOCKS", "0")
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
