//! `grapevine check FILE`: recognises one of a node's files, and checks it as the node would.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;
use std::process::ExitCode;

use grapevine_config::parse_keys;
use grapevine_node::preflight;
use grapevine_process::terminal;
use grapevine_protocol::text_of_file;
use grapevine_tools::backup::archive;
use grapevine_tools::command_line;

use crate::cli::server;

/// So much of a file decides its kind. The code that reads that kind applies its own limit.
const RECOGNISED_BYTES_MAX: u64 = 16 << 20;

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
        let has_table = |name: &str| text.lines().any(|line| first_key(line) == Some(name));
        if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
            Self::Empty
        } else if has_table("policy") {
            Self::Policies
        } else if has_table("client") || has_table("everyone") {
            Self::Auth
        } else if has("-----BEGIN CERTIFICATE-") {
            Self::Certificates
        } else if has("-----BEGIN ") {
            Self::PrivateKey
        } else if path.extension() == Some("key".as_ref())
            || has_table("key")
            || parse_keys(text).is_ok()
        {
            Self::GossipKeys
        } else {
            Self::Config
        }
    }
}

/// The first name in a line of TOML. A parser would not do, because invalid files need a kind too.
fn first_key(line: &str) -> Option<&str> {
    let (key, _) = line.split_once([']', '.', '='])?;
    Some(key.trim_matches(['[', ' ', '\t', '"', '\'']))
}

/// Checks one file. Exit code 1 if it is not valid.
pub(super) fn check(path: &str) -> ExitCode {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|it| it.take(RECOGNISED_BYTES_MAX).read_to_end(&mut bytes));
    if path.ends_with(".tar") || archive::may_begin_with(&bytes) {
        let verified = File::open(path).and_then(|file| archive::verify(BufReader::new(file)));
        let said = verified.map(|()| terminal::out(&format!("{path} is an intact archive.\n")));
        return command_line::ended("check", said.map_err(|error| format!("{path}: {error}")));
    }
    let text = read.map(|_| {
        text_of_file(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned())
    });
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
            ("a.toml", "[[ 'policy' ]]\n", Kind::Policies),
            ("a.toml", "client = [{ secret = 's' }]\n", Kind::Auth),
            ("a.toml", "client_timeout = '1s'\n", Kind::Config),
            ("gossip.key", "too short\n", Kind::GossipKeys),
            ("keys.toml", "[[key]]\nid = 1\n", Kind::GossipKeys),
            ("node.key", "-----BEGIN PRIVATE KEY-----\n", Kind::PrivateKey),
        ] {
            assert_eq!(Kind::of(Path::new(name), text), kind, "{text}");
        }
    }
}
