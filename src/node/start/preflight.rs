//! `-check-config`: reads the files that a server reads when it starts. Nothing is locked, bound or
//! written, so the check can run beside the server.
//!
//! Each function fails with one line that names the flag, the file and what is wrong.

use grapevine_auth::AuthFile;
use grapevine_config::{Address, GatewayOptions, LookupdOptions, Options};

use crate::cluster_settings::policy_file::check_file;
pub use crate::cluster_settings::policy_file::policy_warning;
use crate::start::gossip::check_key_file;
use crate::tcp::auth::Authenticator;
use crate::tcp::upgrade::Tls;

/// Checks the files of a node.
pub fn node(options: &Options) -> Result<(), String> {
    if !options.data_path.is_dir() {
        return Err(format!("--data-path {:?} is not a directory", options.data_path));
    }
    client_port(options)?;
    check_key_file(&options.gossip.key_file)?;
    check_file(&options.policy_file, options.safety)
}

/// Checks the files of an nsqlookupd.
pub fn lookupd(options: &LookupdOptions) -> Result<(), String> {
    if options.http_auth {
        AuthFile::open(&options.auth_file)?;
    }
    check_key_file(&options.gossip.key_file)
}

/// Checks the files of a gateway.
pub fn gateway(options: &GatewayOptions) -> Result<(), String> {
    client_port(&options.of_port()?)
}

/// Checks the file of `-auth-file`.
pub fn auth_file(path: &str) -> Result<(), String> {
    AuthFile::open(path).map(drop)
}

/// Checks the file of `-gossip-key-file`.
pub fn key_file(path: &str) -> Result<(), String> {
    check_key_file(path)
}

/// Checks the file of `-tls-cert` or of `-tls-root-ca-file`.
pub fn certificate_file(path: &str) -> Result<(), String> {
    grapevine_net::tls::check_pem_file(path)
}

/// Checks that a unix socket has a directory in which it can be created.
fn socket_directory(flag: &str, address: &Address) -> Result<(), String> {
    let Address::Unix(path) = address else { return Ok(()) };
    match path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        Some(parent) if !parent.is_dir() => {
            Err(format!("--{flag} {path:?} is a unix socket, and {parent:?} is not a directory"))
        }
        _ => Ok(()),
    }
}

fn client_port(options: &Options) -> Result<(), String> {
    socket_directory("tcp-address", &options.tcp_address)?;
    socket_directory("http-address", &options.http_address)?;
    let tls = Tls::open(options)?;
    tls.files().check()?;
    Authenticator::open(options, &tls).map(drop)
}
