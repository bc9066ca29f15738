//! What the publisher and the worker need to reach the cluster.

use std::error::Error;
use std::{env, fs};

use grapevine_client::{CaCertificates, InvalidName, Options, PemFile, TopicName};

fn required(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

pub(crate) fn topic() -> Result<TopicName, InvalidName> {
    TopicName::new(env::var("TOPIC").as_deref().unwrap_or("emails"))
}

/// The address of this port at each gateway.
pub(crate) fn gateways(port: u16) -> Result<Vec<String>, String> {
    Ok(required("GATEWAYS")?.split(',').map(|host| format!("{host}:{port}")).collect())
}

pub(crate) fn options() -> Result<Options, Box<dyn Error>> {
    let ca = CaCertificates::read(PemFile { flag: "CA_FILE", path: &required("CA_FILE")? })?;
    // The file may end in a newline, which is not a part of the secret.
    let auth_secret = fs::read_to_string(required("SECRET_FILE")?)?.trim().to_owned();
    let mut options = Options { auth_secret, ..Options::default() };
    options.tls.authorities = Some(ca);
    Ok(options)
}
