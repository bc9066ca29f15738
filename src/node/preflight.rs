//! `-check-config`: reads the files that a server reads when it starts. Nothing is locked, bound or
//! written, so the check can run beside the server.
//!
//! Each function fails with one line that names the flag, the file and what is wrong.

use grapevine_auth::AuthFile;
use grapevine_config::{GatewayOptions, LookupdOptions, Options};

use super::lookup::gossip::check_key_file;
use super::tcp::auth::Authenticator;
use super::tcp::upgrade::Tls;
use super::upkeep::policies::check_file;

/// Checks the files of a node.
pub(crate) fn node(options: &Options) -> Result<(), String> {
    if !options.data_path.is_dir() {
        return Err(format!("--data-path {:?} is not a directory", options.data_path));
    }
    client_port(options)?;
    check_key_file(&options.gossip)?;
    check_file(&options.policy_file)
}

/// Checks the files of an nsqlookupd.
pub(crate) fn lookupd(options: &LookupdOptions) -> Result<(), String> {
    if options.http_auth {
        AuthFile::open(&options.auth_file)?;
    }
    check_key_file(&options.gossip)
}

/// Checks the files of a gateway.
pub(crate) fn gateway(options: &GatewayOptions) -> Result<(), String> {
    client_port(&options.of_port()?)
}

fn client_port(options: &Options) -> Result<(), String> {
    let tls = Tls::open(options)?;
    Authenticator::open(options, &tls).map(drop)
}
