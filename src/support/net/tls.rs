//! Settings of TLS for clients and servers: certificates to trust, and to show.
//!
//! TLS 1.2 and 1.3 are supported. Older versions are broken, and rustls does not have them.

mod expiry;
mod files;
mod sessions;
mod signatures;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::RwLock;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SignatureScheme, SupportedProtocolVersion};

pub use self::expiry::{CertificateFile, CertificateTrouble, Expiry};
pub use self::files::{TlsFiles, check_pem_file};
use self::sessions::Sessions;
use super::certificate::Certificate;
use super::pem;
use super::trust::{ClientVerifier, ServerVerifier, Trust};

/// Keys that `ring` signs with.
const USABLE_KEYS: &str = "RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, Ed25519";

/// The cryptography provider. rustls deprecates `ring` from 0.23.48 on, because it has no
/// post-quantum keys. The root's Cargo.toml says why it is used all the same.
#[allow(deprecated)]
pub(crate) fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// A PEM file, and the flag that names it, for errors.
#[derive(Clone, Copy, Debug)]
pub struct PemFile<'a> {
    /// Such as `--tls-cert`.
    pub flag: &'a str,
    /// The path as the operator wrote it.
    pub path: &'a str,
}

/// Trusted certificates, which may sign others. Clones share a reload.
#[derive(Clone, Debug)]
pub struct CaCertificates {
    current: Arc<RwLock<Trust>>,
    /// How often `current` has changed.
    reloads: Arc<AtomicU64>,
    flag: String,
    path: String,
}

impl CaCertificates {
    /// Reads a file of certificates.
    ///
    /// # Errors
    ///
    /// One line that names flag and file: it cannot be read, or none of its certificates can.
    pub fn read(file: PemFile<'_>) -> Result<Self, String> {
        let certificates = pem::certificates(file.flag, file.path)?;
        let algorithms = provider().signature_verification_algorithms;
        let current = Arc::new(RwLock::new(Trust { certificates, algorithms }));
        Ok(Self {
            current,
            reloads: Arc::default(),
            flag: file.flag.to_owned(),
            path: file.path.to_owned(),
        })
    }
}

/// A certificate and its key, which identify a program to others. Clones share a renewal.
#[derive(Clone, Debug)]
pub struct Identity {
    current: Arc<RwLock<Arc<CertifiedKey>>>,
    /// The flag and the path of the certificate, and of the key.
    files: Arc<[(String, String); 2]>,
}

impl Identity {
    /// Reads a certificate, its intermediates and its key.
    ///
    /// # Errors
    ///
    /// One line that names the flag and what is wrong with its file.
    pub fn read(certificate: PemFile<'_>, key: PemFile<'_>) -> Result<Self, String> {
        let current = Arc::new(RwLock::new(Arc::new(Self::parse(certificate, key)?)));
        let files = [certificate, key].map(|file| (file.flag.to_owned(), file.path.to_owned()));
        Ok(Self { current, files: Arc::new(files) })
    }

    /// Reads the files again whenever they change, for ever. Open connections are not affected.
    pub async fn watch(self) {
        TlsFiles::new(Some(self), None).watch(|| ()).await;
    }

    fn parse(certificate: PemFile<'_>, key: PemFile<'_>) -> Result<CertifiedKey, String> {
        let chain = pem::certificates(certificate.flag, certificate.path)?;
        let bad_key = |error: String| format!("{} {:?}: {error}", key.flag, key.path);
        let read = pem::private_key(key.path).map_err(bad_key)?;
        let read = provider().key_provider.load_private_key(read);
        let read = read.map_err(|_| {
            bad_key(format!("unsupported type of key; supported are {USABLE_KEYS}"))
        })?;
        // The other side decides whether a certificate is good. Only a wrong key is an error here.
        let first = chain.first().and_then(|first| Certificate::read(first));
        match (read.public_key(), first) {
            (Some(public), Some(first)) if public != first.public_key() => {
                let flag = certificate.flag;
                Err(bad_key(format!("it is not the key of the first certificate in {flag}")))
            }
            _ => Ok(CertifiedKey::new(chain, read)),
        }
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Accepted versions of TLS.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Versions {
    /// 1.2 and 1.3.
    #[default]
    Both,
    /// 1.3 alone.
    Newest,
}

impl Versions {
    const fn list(self) -> &'static [&'static SupportedProtocolVersion] {
        static NEWEST: [&SupportedProtocolVersion; 1] = [&TLS13];
        static BOTH: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
        match self {
            Self::Newest => &NEWEST,
            Self::Both => &BOTH,
        }
    }
}

/// Which servers a client trusts.
#[derive(Clone, Debug, Default)]
pub enum Trusted {
    /// Those with a certificate that the system trusts.
    #[default]
    BySystem,
    /// Those with a certificate that is among these, or signed by one of them.
    By(CaCertificates),
    /// Every server, with any certificate: `tls_insecure_skip_verify`.
    All,
}

/// Which clients a server accepts.
#[derive(Clone, Debug)]
pub enum Admitted {
    /// All clients. They are not asked for a certificate.
    All,
    /// Those with any certificate.
    WithCertificate,
    /// Those with a certificate that is among these, or signed by one of them.
    By(CaCertificates),
}

/// Creates the settings of a TLS client. `identity` is for servers that ask for a certificate.
///
/// # Errors
///
/// One line. The settings that are possible here cause none.
pub fn client(
    trusted: Trusted,
    identity: Option<Identity>,
    versions: Versions,
) -> Result<Arc<ClientConfig>, String> {
    let provider = Arc::new(provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions.list())
        .map_err(|error| error.to_string())?
        .dangerous();
    // The system's certificates may be invalid or missing. Then connecting fails, not this call.
    let verifier = match &trusted {
        Trusted::BySystem => {
            let certificates = rustls_native_certs::load_native_certs().certs;
            ServerVerifier::trusting(Arc::new(RwLock::new(Trust { certificates, algorithms })))
        }
        Trusted::By(cas) => ServerVerifier::trusting(Arc::clone(&cas.current)),
        Trusted::All => ServerVerifier::any(algorithms),
    };
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
        None => builder.with_no_client_auth(),
    };
    if let Trusted::By(cas) = trusted {
        config.resumption = Resumption::store(Arc::new(Sessions::new(cas.reloads)));
    }
    Ok(Arc::new(config))
}

/// Creates the settings of a TLS server. They keep the CAs that `admitted` has now.
///
/// # Errors
///
/// One line. The settings that are possible here cause none.
pub fn server(
    identity: Identity,
    admitted: Admitted,
    versions: Versions,
) -> Result<Arc<ServerConfig>, String> {
    let provider: Arc<CryptoProvider> = Arc::new(provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(versions.list())
        .map_err(|error| error.to_string())?;
    let verifier = match admitted {
        Admitted::All => None,
        Admitted::WithCertificate => Some(ClientVerifier::any(algorithms)),
        Admitted::By(cas) => Some(ClientVerifier::trusting(cas.current.read().clone())),
    };
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(builder.with_cert_resolver(Arc::new(identity))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_1_2_is_spoken_with_gcm_and_chacha_only() {
        let suites = provider().cipher_suites;
        let old = suites.iter().filter(|suite| suite.version().version == TLS12.version);
        let names: Vec<_> = old.filter_map(|suite| suite.suite().as_str()).collect();
        assert_eq!(names.len(), 6, "{names:?}");
        let is_aead = |name: &&str| name.contains("_GCM_") || name.contains("_CHACHA20_");
        assert!(names.iter().all(is_aead), "{names:?}");
    }
}
