//! The secret that a command has for servers that ask for one.

use std::fmt;
use std::path::Path;

use super::read_text;

/// Environment variable with the secret, unless a file is named.
const VARIABLE: &str = "GRAPEVINE_SECRET";

/// The flags for TLS, and the environment variables that stand in for them.
pub(super) const TLS_VARIABLES: [(&str, &str); 3] = [
    ("tls-root-ca-file", "GRAPEVINE_TLS_ROOT_CA_FILE"),
    ("tls-cert", "GRAPEVINE_TLS_CERT"),
    ("tls-key", "GRAPEVINE_TLS_KEY"),
];

/// Maximum size of the file. A longer secret does not fit into a request.
const BYTES_MAX: u64 = 4 << 10;

/// Where a command finds its secret: never on the command line, which every user of a machine can
/// see.
#[derive(clap::Args, Clone, Default)]
pub struct SecretFlag {
    /// file with the secret for servers that ask for one; without it, the environment variable
    /// GRAPEVINE_SECRET_FILE names the file, or GRAPEVINE_SECRET has the secret
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    secret_file: String,
    #[arg(skip)]
    secret: Option<String>,
}

impl fmt::Debug for SecretFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretFlag").field("secret_file", &self.secret_file).finish_non_exhaustive()
    }
}

impl SecretFlag {
    /// Reads the secret, if there is one. Call this before [`secret`](Self::secret).
    ///
    /// # Errors
    ///
    /// The secret cannot be read. One line names its place and the reason.
    pub fn check(&mut self) -> Result<(), String> {
        let file = flag_or_variable("--secret-file", &self.secret_file, "GRAPEVINE_SECRET_FILE")?;
        self.secret = match file {
            Some((source, path)) => {
                Some(read(Path::new(&path)).map_err(|why| format!("{source} {path:?}: {why}"))?)
            }
            None => variable(VARIABLE)?,
        };
        Ok(())
    }

    /// The secret, if there is one.
    pub fn secret(&self) -> Option<&str> {
        self.secret.as_deref()
    }
}

/// The `value` of a flag, or if that is empty, the value of the environment variable `name`. Before
/// it comes the name of its source, for errors.
///
/// # Errors
///
/// The variable is not UTF-8.
pub fn flag_or_variable(
    flag: &'static str,
    value: &str,
    name: &'static str,
) -> Result<Option<(&'static str, String)>, String> {
    match value {
        "" => Ok(variable(name)?.map(|value| (name, value))),
        value => Ok(Some((flag, value.to_owned()))),
    }
}

/// The value of an environment variable. An empty one counts as not set.
///
/// # Errors
///
/// The value is not UTF-8.
pub fn variable(name: &str) -> Result<Option<String>, String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(|value| value.into_string().map_err(|_| format!("{name} is not UTF-8"))).transpose()
}

/// Reads the secret from a file, which must have one line only.
fn read(path: &Path) -> Result<String, String> {
    let text = read_text(path, BYTES_MAX)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("there is no secret in it".to_owned()),
        secret if secret.contains('\n') => Err("a secret is one line, and it has more".to_owned()),
        secret => Ok(secret.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_file(text: &str) -> Result<SecretFlag, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        std::fs::write(&path, text).unwrap();
        let secret_file = path.to_str().unwrap().to_owned();
        let mut flag = SecretFlag { secret_file, secret: None };
        flag.check().map(|()| flag)
    }

    #[test]
    fn a_file_has_the_secret_with_or_without_an_end_of_line() {
        for text in ["two words ", "two words \n", "two words \r\n"] {
            let flag = read_file(text).unwrap();
            assert_eq!(flag.secret(), Some("two words "), "{text:?}");
            assert!(!format!("{flag:?}").contains("two words"));
        }
        for (text, why) in [("\n", "there is no secret in it"), ("a\nb\n", "a secret is one line")]
        {
            let error = read_file(text).unwrap_err();
            assert!(error.starts_with("--secret-file \"/") && error.contains(why), "{error}");
        }
    }
}
