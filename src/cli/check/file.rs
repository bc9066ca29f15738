//! `grapevine check FILE`: recognises one of a node's files, and checks it as the node would.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::process::ExitCode;

use grapevine_config::file::CONFIG_FILE_BYTES_MAX;
use grapevine_config::{parse_keys, read_text};
use grapevine_node::preflight;
use grapevine_process::terminal;
use grapevine_tools::backup::archive;
use grapevine_tools::command_line;

use crate::cli::server;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Kind {
    Config,
    Policies,
    Auth,
    GossipKeys,
    Certificates,
    PrivateKey,
    /// Only blank lines and comments.
    Empty,
}

impl Kind {
    fn of(path: &Path, text: &str) -> Self {
        let has = |start: &str| text.lines().any(|line| line.trim().starts_with(start));
        if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
            Self::Empty
        } else if has("[[policy]]") {
            Self::Policies
        } else if has("[[client") || has("[everyone]") {
            Self::Auth
        } else if has("-----BEGIN CERTIFICATE-") {
            Self::Certificates
        } else if has("-----BEGIN ") {
            Self::PrivateKey
        } else if path.extension() == Some("key".as_ref())
            || has("[[key]]")
            || parse_keys(text).is_ok()
        {
            Self::GossipKeys
        } else {
            Self::Config
        }
    }
}

/// Checks one file. Exit code 1 if it is not valid.
pub(super) fn check(path: &str) -> ExitCode {
    if path.ends_with(".tar") {
        let verified = File::open(path).and_then(|file| archive::verify(BufReader::new(file)));
        let said = verified.map(|()| terminal::out(&format!("{path} is an intact archive.\n")));
        return command_line::ended("check", said.map_err(|error| format!("{path}: {error}")));
    }
    let text = read_text(Path::new(path), CONFIG_FILE_BYTES_MAX);
    let as_node = |flag| server::nsqd(vec![format!("-{flag}={path}"), "-check-config".to_owned()]);
    // The check of a config file says why a file cannot be read.
    let checked = match text.map_or(Kind::Config, |text| Kind::of(Path::new(path), &text)) {
        Kind::Config => return as_node("config"),
        Kind::Policies => return as_node("policy-file"),
        Kind::Auth => preflight::auth_file(path).map(|()| "auth file"),
        Kind::GossipKeys => preflight::key_file(path).map(|()| "gossip key file"),
        Kind::Certificates => preflight::certificate_file(path).map(|()| "certificate file"),
        Kind::Empty => Err(format!(
            "{path} is empty; a gossip key file needs a [[key]], and an auth file a [[client]]. \
             Check an empty config or policy file with `grapevine nsqd -check-config`"
        )),
        Kind::PrivateKey => {
            Err(format!("{path} is a private key; check the config file that names it"))
        }
    };
    let said = checked.map(|kind| terminal::out(&format!("{path} is a valid {kind}.\n")));
    command_line::ended("check", said)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_recognised_by_its_content_and_a_damaged_key_by_its_name() {
        for (name, text, kind) in [
            ("a.toml", "replicas = 2\n", Kind::Config),
            ("a.toml", "# to do\n", Kind::Empty),
            ("a.toml", "# queues\n[[policy]]\n", Kind::Policies),
            ("a.toml", "[[client]]\nsecret = 's'\n", Kind::Auth),
            ("a.toml", "[everyone]\nhttp = []\n", Kind::Auth),
            ("gossip.key", "too short\n", Kind::GossipKeys),
            ("keys.toml", "[[key]]\nid = 1\n", Kind::GossipKeys),
            ("node.key", "-----BEGIN PRIVATE KEY-----\n", Kind::PrivateKey),
        ] {
            assert_eq!(Kind::of(Path::new(name), text), kind, "{text}");
        }
    }
}
