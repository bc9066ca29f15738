//! The CA, the client certificate and the secret with which a command connects to nodes.

use std::sync::Arc;
use std::time::Duration;

use grapevine_admin::health::Denial;
use grapevine_client::Options;
use grapevine_config::{SecretFlag, flag_or_variable};
use grapevine_net::Credentials;
use grapevine_net::tls::{self, CaCertificates, Identity, PemFile, Trusted, Versions};
use grapevine_remote::servers::Servers;
use rustls::ClientConfig;

/// The flags of every command that connects to nodes. They have the names that nsqd gives them.
#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct ClientFlags {
    /// PEM file with the CAs that are trusted for nodes; without it, the environment variable
    /// GRAPEVINE_TLS_ROOT_CA_FILE names the file, or else the system's CAs are trusted
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    tls_root_ca_file: String,
    /// PEM file with the client certificate for nodes that require one; without it, the environment
    /// variable GRAPEVINE_TLS_CERT names the file
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    tls_cert: String,
    /// PEM file with the private key of the client certificate; without it, the environment
    /// variable GRAPEVINE_TLS_KEY names the file
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    tls_key: String,
    #[command(flatten)]
    secret: SecretFlag,
    #[arg(skip)]
    authorities: Option<CaCertificates>,
    #[arg(skip)]
    identity: Option<Identity>,
    /// Made of those two; `None` if there is neither.
    #[arg(skip)]
    tls: Option<Arc<ClientConfig>>,
}

impl ClientFlags {
    /// Reads the files. Call this before the other methods.
    ///
    /// # Errors
    ///
    /// One line that names a flag or a variable, and what is wrong with its file.
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.secret.check()?;
        let ca = &self.tls_root_ca_file;
        let ca = flag_or_variable("--tls-root-ca-file", ca, "GRAPEVINE_TLS_ROOT_CA_FILE")?;
        let certificate = flag_or_variable("--tls-cert", &self.tls_cert, "GRAPEVINE_TLS_CERT")?;
        let key = flag_or_variable("--tls-key", &self.tls_key, "GRAPEVINE_TLS_KEY")?;
        self.authorities = ca.as_ref().map(pem_file).map(CaCertificates::read).transpose()?;
        self.identity = match (&certificate, &key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => {
                Some(Identity::read(pem_file(certificate), pem_file(key))?)
            }
            (Some((source, _)), None) => return Err(format!("{source} needs --tls-key")),
            (None, Some((source, _))) => return Err(format!("{source} needs --tls-cert")),
        };
        // Reading the system's CAs takes longer than most answers, so that waits for a need.
        if self.authorities.is_some() || self.identity.is_some() {
            self.tls = Some(self.tls_config()?);
        }
        Ok(())
    }

    /// The settings for a connection with TLS.
    pub(super) fn tls_config(&self) -> Result<Arc<ClientConfig>, String> {
        if let Some(tls) = &self.tls {
            return Ok(Arc::clone(tls));
        }
        let trusted = self.authorities.clone().map_or(Trusted::BySystem, Trusted::By);
        tls::client(trusted, self.identity.clone(), Versions::Both)
    }

    /// Whether TLS is used wherever a server offers it.
    pub(super) fn prefers_tls(&self) -> bool {
        self.tls.is_some() || self.secret().is_some()
    }

    pub(super) fn secret(&self) -> Option<&str> {
        self.secret.secret()
    }

    /// A client for requests over HTTP. With a CA or a certificate, it sends no secret and no
    /// message without TLS.
    pub(super) fn servers(&self, connect_timeout: Duration, request_timeout: Duration) -> Servers {
        let mut servers = Servers::new(connect_timeout, request_timeout);
        if let Some(tls) = &self.tls {
            servers = servers.with_tls(Arc::clone(tls)).requiring_tls(true);
        } else if self.secret().is_some() {
            servers = servers.preferring_tls_for_secrets();
        }
        match self.secret() {
            Some(secret) => servers.with_credentials(Credentials::new(secret.as_bytes())),
            None => servers,
        }
    }

    /// The options for connections over TCP, which need TLS if there is a CA.
    /// `texts` are the values of `flag`, such as `-consumer-opt`, and take precedence.
    ///
    /// # Errors
    ///
    /// The values do not fit together, such as a certificate and another one's key.
    pub(super) fn options(&self, flag: &str, texts: &[String]) -> Result<Options, String> {
        let mut options = Options {
            tls_v1: self.tls.is_some(),
            auth_secret: self.secret().unwrap_or_default().to_owned(),
            ..Options::default()
        };
        options.tls.authorities.clone_from(&self.authorities);
        options.tls.identity.clone_from(&self.identity);
        for text in texts {
            options.set(text).map_err(|error| format!("--{flag}={text}: {error}"))?;
        }
        Ok(options)
    }
}

fn pem_file<'a>((flag, path): &'a (&'static str, String)) -> PemFile<'a> {
    PemFile { flag, path }
}

/// The text of an error. If TLS or authentication is its cause, it also says which flag helps.
pub(super) fn with_advice(error: &str) -> String {
    let Some(denial) = Denial::of(error) else { return error.to_owned() };
    let advice = match denial {
        Denial::TlsRequired => "the node requires TLS; name its CA with -tls-root-ca-file",
        Denial::NoTls => {
            "with -tls-root-ca-file or -tls-cert, secrets and messages go only to nodes with TLS"
        }
        Denial::WrongName => {
            "the node's TLS certificate is for other names; address the node by one of them, or \
             add this one to the certificate"
        }
        Denial::ServerExpired => {
            "the node's TLS certificate is not valid at this time; renew it, or set the clock"
        }
        Denial::UntrustedServer => {
            "the node's TLS certificate is not trusted; name its CA with -tls-root-ca-file"
        }
        Denial::NoCertificate => {
            "the node requires a TLS client certificate; name one with -tls-cert and -tls-key"
        }
        Denial::RejectedCertificate => {
            "the node rejects the certificate of -tls-cert, which must come from the node's CA, be \
             valid at this time, and allow the usage clientAuth"
        }
        Denial::NoSecret => "name a file with your secret with -secret-file",
        Denial::UnknownSecret => "the node does not accept the secret; check -secret-file",
        Denial::MissingRole => {
            "name another secret with -secret-file, or add the role to `http` in the auth file"
        }
        Denial::MissingPermit => {
            "roles count only over HTTP, so the secret of -secret-file needs a [[client.permit]] \
             in the auth file, for this topic and channel and with the permission subscribe or \
             publish"
        }
        Denial::NoMember => "name the server itself if you trust it",
    };
    format!("{error}; {advice}")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        client: ClientFlags,
    }

    fn checked(flag: &str) -> Result<ClientFlags, String> {
        let mut client = Flags::parse_from(["tool", flag]).client;
        client.check().map(|()| client)
    }

    #[test]
    fn an_option_goes_before_the_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "one").unwrap();
        let client = checked(&format!("--secret-file={}", file.path().display())).unwrap();
        assert_eq!(client.options("opt", &[]).unwrap().auth_secret, "one");
        let options = client.options("opt", &["auth_secret,other".to_owned()]);
        assert_eq!(options.unwrap().auth_secret, "other");
    }

    #[test]
    fn half_a_certificate_or_a_missing_file_is_named() {
        for (flag, why) in [
            ("--tls-cert=a", "--tls-cert needs --tls-key"),
            ("--tls-key=a", "--tls-key needs --tls-cert"),
            ("--tls-root-ca-file=/no/such", "--tls-root-ca-file \"/no/such\": No such file"),
        ] {
            let error = checked(flag).unwrap_err();
            assert!(error.starts_with(why), "{error}");
        }
    }
}
