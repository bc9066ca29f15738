//! The secret that a tool has for servers that ask for one.

use std::path::Path;

use grapevine_auth::Secret;
use grapevine_client::Options;
use grapevine_config::read_text;
use grapevine_net::{Credentials, authorization};

use super::servers::Servers;

/// Environment variable with the secret, unless a file is named.
const VARIABLE: &str = "GRAPEVINE_SECRET";

/// Maximum size of the file. A longer secret does not fit into a request.
const BYTES_MAX: u64 = 4 << 10;

/// Where a tool finds its secret: never on the command line, which every user of a machine can see.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct SecretFlag {
    /// file with the secret for servers that ask for one; empty: the environment variable
    /// GRAPEVINE_SECRET has it
    #[arg(long, value_name = "string", default_value = "")]
    pub(crate) secret_file: String,
    #[arg(skip)]
    secret: Option<Secret>,
}

impl SecretFlag {
    /// Reads the secret, if there is one. Call this before the other methods.
    ///
    /// # Errors
    ///
    /// The secret cannot be read. One line names its place and the reason.
    pub fn check(&mut self) -> Result<(), String> {
        let variable = std::env::var_os(VARIABLE).filter(|secret| !secret.is_empty());
        self.secret = match (&*self.secret_file, variable) {
            ("", None) => None,
            ("", Some(secret)) => {
                let secret =
                    secret.into_string().map_err(|_| format!("{VARIABLE} is not UTF-8"))?;
                Some(Secret::new(secret.as_bytes()))
            }
            (path, _) => Some(
                read(Path::new(path)).map_err(|why| format!("--secret-file {path:?}: {why}"))?,
            ),
        };
        Ok(())
    }

    /// Adds the secret to requests over HTTP.
    pub fn given_to(&self, servers: Servers) -> Servers {
        match &self.secret {
            Some(secret) => servers.with_credentials(Credentials::new(secret.as_bytes())),
            None => servers,
        }
    }

    /// The value of the header `Authorization`, for a server that has asked for the secret.
    pub fn authorization(&self) -> Option<String> {
        self.secret.as_ref().map(|secret| authorization(secret.as_bytes()))
    }

    /// Sets `auth_secret` of `options`, unless it is set already.
    pub fn give_to(&self, options: &mut Options) {
        if let Some(secret) = self.secret.as_ref().filter(|_| options.auth_secret.is_empty()) {
            options.auth_secret = String::from_utf8_lossy(secret.as_bytes()).into_owned();
        }
    }
}

/// Reads the secret from a file, which must have one line only.
fn read(path: &Path) -> Result<Secret, String> {
    let text = read_text(path, BYTES_MAX)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("there is no secret in it".to_owned()),
        secret if secret.contains('\n') => Err("a secret is one line, and it has more".to_owned()),
        secret => Ok(Secret::new(secret.as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_file(text: &str) -> Result<Options, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        std::fs::write(&path, text).unwrap();
        let secret_file = path.to_str().unwrap().to_owned();
        let mut flag = SecretFlag { secret_file, secret: None };
        flag.check()?;
        let mut options = Options::default();
        flag.give_to(&mut options);
        Ok(options)
    }

    #[test]
    fn a_file_has_the_secret_with_or_without_an_end_of_line() {
        for text in ["two words ", "two words \n", "two words \r\n"] {
            assert_eq!(read_file(text).unwrap().auth_secret, "two words ", "{text:?}");
        }
        for (text, why) in [("\n", "there is no secret in it"), ("a\nb\n", "a secret is one line")]
        {
            let error = read_file(text).unwrap_err();
            assert!(error.starts_with("--secret-file \"/") && error.contains(why), "{error}");
        }
    }

    #[test]
    fn an_option_goes_before_the_secret() {
        let flag = SecretFlag { secret: Some(Secret::new(b"one")), ..SecretFlag::default() };
        let mut options = Options { auth_secret: "other".to_owned(), ..Options::default() };
        flag.give_to(&mut options);
        assert_eq!(options.auth_secret, "other");
    }
}
