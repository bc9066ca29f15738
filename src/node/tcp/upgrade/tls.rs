//! Builds a node's TLS configuration from its flags.

use std::sync::Arc;

use grapevine_client::TlsOptions;
use grapevine_config::{Options, TlsVersion};
use grapevine_net::tls::{
    self, Admitted, CaCertificates, Identity, PemFile, TlsFiles, Trusted, Versions,
};
use parking_lot::RwLock;
use rustls::{ClientConfig, ServerConfig};
use tracing::{error, info};

/// The TLS settings of a node's ports.
#[derive(Debug)]
pub(crate) struct ServerTls {
    identity: Identity,
    admitted: Admitted,
    versions: Versions,
    current: RwLock<Arc<ServerConfig>>,
}

impl ServerTls {
    fn new(identity: Identity, admitted: Admitted, versions: Versions) -> Result<Self, String> {
        let current = RwLock::new(tls::server(identity.clone(), admitted.clone(), versions)?);
        Ok(Self { identity, admitted, versions, current })
    }

    /// The settings for a new connection.
    pub(super) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.read())
    }

    /// Applies reloaded files. This also forgets the TLS sessions, so that a client of a removed CA
    /// cannot resume one.
    fn rebuild(&self) {
        match tls::server(self.identity.clone(), self.admitted.clone(), self.versions) {
            Ok(config) => *self.current.write() = config,
            Err(error) => error!(%error, "cannot apply the reloaded TLS files"),
        }
    }
}

/// A node's TLS configuration.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    /// For clients and for HTTPS; `None` without a certificate.
    pub(crate) server: Option<Arc<ServerTls>>,
    /// For requests to other servers. Trusts `-tls-root-ca-file`, or the system's CAs without that
    /// flag.
    pub(crate) client: Arc<ClientConfig>,
    /// The same for other nodes. With `-tls-root-ca-file`, they are shown the certificate.
    pub(crate) peer: Arc<ClientConfig>,
    authorities: Option<CaCertificates>,
    identity: Option<Identity>,
    files: TlsFiles,
}

impl Tls {
    /// Reads the files that `options` name.
    ///
    /// A `-tls-min-version` below 1.2 (nsqd's default is 1.0) means 1.2.
    ///
    /// # Errors
    ///
    /// One line that names the flag and what is wrong with its file.
    pub(crate) fn open(options: &Options) -> Result<Self, String> {
        let tls = Self::build(options)
            .map_err(|error| format!("failed to build TLS config - {error}"))?;
        if tls.server.is_some() && options.tls_min_version < TlsVersion::Tls12 {
            info!(
                "TLS: 1.2 is the oldest supported version, although -tls-min-version would allow \
                 older ones"
            );
        }
        Ok(tls)
    }

    /// Takes a renewed certificate and a changed CA file from now on.
    pub(crate) fn watch(&self) {
        let server = self.server.clone();
        grapevine_net::task::spawn(self.files.clone().watch(move || {
            if let Some(server) = &server {
                server.rebuild();
            }
        }));
    }

    pub(crate) const fn files(&self) -> &TlsFiles {
        &self.files
    }

    /// The settings of [`peer`](Self::peer), for the client library.
    pub(crate) fn peer_options(&self) -> TlsOptions {
        let mut options = TlsOptions::default();
        options.authorities.clone_from(&self.authorities);
        options.identity = self.identity.clone().filter(|_| self.authorities.is_some());
        options
    }

    fn build(options: &Options) -> Result<Self, String> {
        let versions = match options.tls_min_version {
            TlsVersion::Tls13 => Versions::Newest,
            TlsVersion::Tls10 | TlsVersion::Tls11 | TlsVersion::Tls12 => Versions::Both,
        };
        let authorities = match options.tls_root_ca_file.as_str() {
            "" => None,
            path => Some(CaCertificates::read(PemFile { flag: "--tls-root-ca-file", path })?),
        };
        let has_server = !options.tls_cert.is_empty() || !options.tls_key.is_empty();
        let certificate = PemFile { flag: "--tls-cert", path: &options.tls_cert };
        let key = PemFile { flag: "--tls-key", path: &options.tls_key };
        let identity = has_server.then(|| Identity::read(certificate, key)).transpose()?;
        let server = identity
            .clone()
            .map(|it| ServerTls::new(it, admitted(options, authorities.clone())?, versions));
        let trusted = authorities.clone().map_or(Trusted::BySystem, Trusted::By);
        let server = server.transpose()?.map(Arc::new);
        let client = tls::client(trusted, None, versions)?;
        let peer =
            authorities.clone().map(|it| tls::client(Trusted::By(it), identity.clone(), versions));
        let peer = peer.transpose()?.unwrap_or_else(|| Arc::clone(&client));
        let files = TlsFiles::new(identity.clone(), authorities.clone())
            .with_mutual_tls(options.tls_client_auth_policy == "require-verify")
            .with_gateway(options.gateway_tcp_address.port().is_some())
            .with_own_name(&options.broadcast_address);
        Ok(Self { server, client, peer, authorities, identity, files })
    }
}

/// Which clients must show a certificate. As in nsqd, an unknown policy requires none.
///
/// Source: `buildTLSConfig`, nsqd/nsqd.go (nsq 3103474b).
fn admitted(options: &Options, authorities: Option<CaCertificates>) -> Result<Admitted, String> {
    match (options.tls_client_auth_policy.as_str(), authorities) {
        ("require", _) => Ok(Admitted::WithCertificate),
        ("require-verify", None) => {
            Err("--tls-client-auth-policy=require-verify needs --tls-root-ca-file".to_owned())
        }
        ("require-verify", Some(authorities)) => Ok(Admitted::By(authorities)),
        _ => Ok(Admitted::All),
    }
}
