//! Reloads the certificate and the CA file of a running program, and reports their troubles.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use rustls::client::verify_server_name;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use tracing::{error, info, warn};

use super::{CaCertificates, CertificateTrouble, Expiry, Identity, PemFile, expiry, signatures};
use crate::certificate::{Certificate, FOR_CLIENTS, FOR_SERVERS};
use crate::{pem, task};

/// Time between two polls of the files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which the log repeats a trouble.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The TLS files of a program. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    identity: Option<Identity>,
    cas: Option<CaCertificates>,
    /// Why a renewed certificate is not in use yet.
    postponed: Arc<Mutex<Option<String>>>,
    /// The name that clients and other nodes dial.
    own_name: Option<ServerName<'static>>,
    /// Whether other programs verify the certificate when this one is their client.
    is_for_clients: bool,
    /// Whether this program is sure to be such a client.
    has_gateway: bool,
    /// Whether the CA file has ever accepted the certificate. Otherwise it has another purpose.
    was_accepted: Arc<AtomicBool>,
}

impl TlsFiles {
    /// Takes the files that the program has read.
    pub fn new(identity: Option<Identity>, cas: Option<CaCertificates>) -> Self {
        Self { identity, cas, ..Self::default() }
    }

    /// A renewed certificate that has lost this name is not taken into use.
    #[must_use]
    pub fn with_own_name(self, host: &str) -> Self {
        Self { own_name: ServerName::try_from(host.to_owned()).ok(), ..self }
    }

    /// With mutual TLS, a renewed certificate must stay valid for clients too.
    #[must_use]
    pub fn with_mutual_tls(self, is_for_clients: bool) -> Self {
        Self { is_for_clients, ..self }
    }

    /// With mutual TLS, a gateway cannot reach other nodes without the usage `clientAuth`.
    #[must_use]
    pub fn with_gateway(self, has_gateway: bool) -> Self {
        Self { has_gateway, ..self }
    }

    /// A start has no earlier certificate that it could keep.
    fn missing_client_usage(&self) -> Option<String> {
        let identity =
            self.identity.as_ref().filter(|_| self.is_for_clients && self.has_gateway)?;
        let text = "the certificate lacks the extended key usage clientAuth, so other nodes refuse \
                    this gateway";
        (!has_usage(&identity.current.read(), FOR_CLIENTS)).then(|| text.to_owned())
    }

    /// OpenSSL and Go verify more kinds of signatures than this program does.
    fn unsupported_signature(&self) -> Option<String> {
        let own = Arc::clone(&self.identity.as_ref()?.current.read());
        let error = verify(self.cas.as_ref()?, &own, FOR_SERVERS).err()?;
        Some(format!(
            "the certificate is signed with {}, which nodes and commands cannot verify; sign it \
             with SHA-256 or SHA-384, by a key of RSA, P-256 or P-384",
            signatures::unsupported(&error)?
        ))
    }

    /// The dates of the certificate in use, and of its issuers.
    pub fn expiries(&self) -> Vec<Expiry> {
        let own = self.identity.as_ref().map(|identity| Arc::clone(&identity.current.read()));
        let trust = self.cas.as_ref().map(|cas| cas.current.read());
        expiry::of_path(
            own.as_ref().map_or(&[][..], |own| &own.cert),
            trust.as_ref().map_or(&[][..], |trust| &trust.certificates),
        )
    }

    /// What an operator should know now.
    pub fn troubles(&self) -> Vec<CertificateTrouble> {
        let now = Timestamp::now();
        let mut troubles = Vec::from_iter(self.expiries().iter().filter_map(|it| it.trouble(now)));
        if let Some(reason) = &*self.postponed.lock() {
            let text = format!("the renewed certificate is not in use, because {reason}");
            troubles.push(CertificateTrouble { is_invalid: false, text });
        }
        for text in self.missing_client_usage().into_iter().chain(self.unsupported_signature()) {
            troubles.push(CertificateTrouble { is_invalid: false, text });
        }
        // An expired certificate is refused too, but has its own sentence.
        if !troubles.iter().any(|it| it.is_invalid) {
            troubles.extend(self.lost_issuer());
        }
        troubles
    }

    /// A changed CA file applies at once, because it may revoke a CA. That may have been too early.
    fn lost_issuer(&self) -> Option<CertificateTrouble> {
        let cas = self.cas.as_ref()?;
        let own = Arc::clone(&self.identity.as_ref()?.current.read());
        if verify(cas, &own, FOR_SERVERS).is_ok() {
            self.was_accepted.store(true, Ordering::Relaxed);
            return None;
        }
        self.was_accepted.load(Ordering::Relaxed).then(|| CertificateTrouble {
            is_invalid: true,
            text: format!("{} no longer has the CA of the certificate in use", cas.flag),
        })
    }

    /// Checks the dates of the certificate and of its issuers.
    ///
    /// # Errors
    ///
    /// One line about a certificate that has expired, is not valid yet, lacks a usage, or has a
    /// signature that this program cannot verify.
    pub fn check(&self) -> Result<(), String> {
        check_dates(&self.expiries())?;
        self.missing_client_usage().or_else(|| self.unsupported_signature()).map_or(Ok(()), Err)
    }

    /// Reads the files again whenever they change, and then calls `on_reload`. Logs the troubles.
    /// Open connections are not affected.
    pub async fn watch(self, on_reload: impl Fn()) {
        if self.identity.is_none() && self.cas.is_none() {
            return;
        }
        let mut watcher = Watcher { files: self, ..Watcher::default() };
        loop {
            let polled = task::blocking(move || (watcher.poll(), watcher));
            let Ok((has_reloaded, returned)) = polled.await else { return };
            watcher = returned;
            if has_reloaded {
                on_reload();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Why `new` would be refused where `current` is accepted.
    fn why_worse(&self, new: &CertifiedKey, current: &CertifiedKey) -> Option<String> {
        let dates = |key: &CertifiedKey| check_dates(&expiry::of_path(&key.cert[..1], &[]));
        if let (Err(reason), Ok(())) = (dates(new), dates(current)) {
            return Some(reason);
        }
        if let Some(name) = &self.own_name
            && has_name(current, name)
            && !has_name(new, name)
        {
            return Some(format!("it is not valid for {}", name.to_str()));
        }
        let as_client = || self.lost_usage(new, current, FOR_CLIENTS, "clientAuth");
        self.lost_usage(new, current, FOR_SERVERS, "serverAuth")
            .or_else(|| as_client().filter(|_| self.is_for_clients))
    }

    fn lost_usage(
        &self,
        new: &CertifiedKey,
        current: &CertifiedKey,
        usage: &'static [u8],
        name: &str,
    ) -> Option<String> {
        if has_usage(current, usage) && !has_usage(new, usage) {
            return Some(format!("it lacks the extended key usage {name}"));
        }
        let cas = self.cas.as_ref()?;
        // If the CA file does not cover the current certificate either, it has another purpose.
        let (Err(error), Ok(())) = (verify(cas, new, usage), verify(cas, current, usage)) else {
            return None;
        };
        Some(format!("{} does not accept it ({error})", cas.flag))
    }
}

fn verify(
    cas: &CaCertificates,
    key: &CertifiedKey,
    usage: &'static [u8],
) -> Result<(), rustls::Error> {
    cas.current.read().verify(&key.cert[0], &key.cert[1..], UnixTime::now(), usage)
}

fn has_usage(key: &CertifiedKey, usage: &[u8]) -> bool {
    Certificate::read(&key.cert[0]).is_some_and(|it| it.is_for(usage))
}

fn has_name(key: &CertifiedKey, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(&key.cert[0]).is_ok_and(|it| verify_server_name(&it, name).is_ok())
}

/// Checks the dates in a file that has a certificate with its intermediates, or CAs.
///
/// # Errors
///
/// One line: the file cannot be read, or a certificate has expired or is not valid yet.
pub fn check_pem_file(path: &str) -> Result<(), String> {
    let all = pem::certificates("the file", path)?;
    let has_only_cas = all.iter().filter_map(|der| Certificate::read(der)).all(|it| it.is_ca());
    let dates = if has_only_cas { expiry::of_path(&[], &all) } else { expiry::of_path(&all, &[]) };
    check_dates(&dates)
}

fn check_dates(expiries: &[Expiry]) -> Result<(), String> {
    let now = Timestamp::now();
    match expiries.iter().filter_map(|it| it.trouble(now)).find(|it| it.is_invalid) {
        Some(trouble) => Err(trouble.text),
        None => Ok(()),
    }
}

/// The content of a file, or why it cannot be read.
type Text = Result<String, String>;

/// What one poll leaves for the next.
#[derive(Default)]
struct Watcher {
    files: TlsFiles,
    seen_cas: Option<Text>,
    seen_identity: Option<[Text; 2]>,
    /// A certificate that was read, and is not in use yet.
    renewed: Option<Arc<CertifiedKey>>,
    logged: Vec<CertificateTrouble>,
    logged_at: Option<Instant>,
}

impl Watcher {
    /// Returns whether anything was reloaded.
    fn poll(&mut self) -> bool {
        // The CAs come first, because a renewed certificate may need a new one.
        let has_new_cas = self.reload_cas();
        self.read_identity();
        let has_new_identity = self.use_renewed();
        self.log_troubles();
        has_new_cas || has_new_identity
    }

    fn reload_cas(&mut self) -> bool {
        let Some(cas) = &self.files.cas else { return false };
        let text = Some(pem::text(&cas.path));
        if text == self.seen_cas {
            return false;
        }
        self.seen_cas = text;
        match pem::certificates(&cas.flag, &cas.path) {
            Ok(new) if new == cas.current.read().certificates => false,
            Ok(new) => {
                let cas_in_file = new.len();
                cas.current.write().certificates = new;
                cas.reloads.fetch_add(1, Ordering::Release);
                info!(path = cas.path, cas = cas_in_file, "CA file reloaded");
                true
            }
            Err(error) => {
                warn!(%error, "the changed CA file is invalid; the previous one stays in use");
                false
            }
        }
    }

    /// Reads a renewed pair. A bad one changes nothing: the second file may be about to follow.
    fn read_identity(&mut self) {
        let Some(identity) = &self.files.identity else { return };
        let texts = Some(identity.files.each_ref().map(|(_, path)| pem::text(path)));
        if texts == self.seen_identity {
            return;
        }
        self.seen_identity = texts;
        let [certificate, key] =
            identity.files.each_ref().map(|(flag, path)| PemFile { flag, path });
        self.renewed = match Identity::parse(certificate, key) {
            Ok(new) if new.cert == identity.current.read().cert => None,
            Ok(new) => Some(Arc::new(new)),
            Err(error) => {
                warn!(%error, "the changed certificate is invalid; the previous one stays in use");
                None
            }
        };
    }

    /// Takes a renewed certificate into use, unless that would cause an outage. Each poll asks
    /// again, because the CA file or the time may change the answer.
    fn use_renewed(&mut self) -> bool {
        let Some(identity) = &self.files.identity else { return false };
        let current = Arc::clone(&identity.current.read());
        let reason = self.renewed.as_ref().and_then(|new| self.files.why_worse(new, &current));
        self.files.postponed.lock().clone_from(&reason);
        if reason.is_some() {
            return false;
        }
        let Some(new) = self.renewed.take() else { return false };
        *identity.current.write() = new;
        let [(_, path), _] = &*identity.files;
        info!(path, "certificate reloaded");
        true
    }

    fn log_troubles(&mut self) {
        let troubles = self.files.troubles();
        if troubles == self.logged && self.logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        for CertificateTrouble { is_invalid, text } in &troubles {
            if *is_invalid {
                error!("{text}; connections that verify it fail");
            } else {
                warn!("{text}");
            }
        }
        self.logged = troubles;
        self.logged_at = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_needs_the_usages_that_are_in_use() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

        let issue = |usages| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let key = rcgen::KeyPair::generate().unwrap();
            let mut wanted = rcgen::CertificateParams::default();
            wanted.extended_key_usages = usages;
            std::fs::write(&file, wanted.self_signed(&key).unwrap().pem() + &key.serialize_pem())
                .unwrap();
            let pem = || PemFile { flag: "-flag", path: file.path().to_str().unwrap() };
            Identity::parse(pem(), pem()).unwrap()
        };
        let why = |is_mutual, usage| {
            let files = TlsFiles::default().with_mutual_tls(is_mutual);
            files.why_worse(&issue(vec![usage]), &issue(vec![ServerAuth, ClientAuth]))
        };
        assert!(why(true, ServerAuth).unwrap().contains("clientAuth"));
        assert!(why(false, ClientAuth).unwrap().contains("serverAuth"));
        assert_eq!(why(false, ServerAuth), None);
    }

    #[test]
    fn an_issuer_that_is_not_valid_does_not_count_beside_its_valid_twin() {
        let key = rcgen::KeyPair::generate().unwrap();
        let ca = |from, until| {
            let mut ca = rcgen::CertificateParams::default();
            ca.distinguished_name.push(rcgen::DnType::CommonName, "ca");
            ca.not_before = rcgen::date_time_ymd(from, 1, 1);
            ca.not_after = rcgen::date_time_ymd(until, 1, 1);
            ca
        };
        let issuer = rcgen::Issuer::new(ca(2000, 2900), &key);
        let own = rcgen::CertificateParams::default().signed_by(&key, &issuer).unwrap();
        let [expired, valid, future] = [ca(2000, 2001), ca(2000, 2900), ca(2800, 3000)]
            .map(|it| it.self_signed(&key).unwrap());
        let is_fine = |chain: &[&rcgen::Certificate], cas: &[&rcgen::Certificate]| {
            let [chain, cas] =
                [chain, cas].map(|all| Vec::from_iter(all.iter().map(|it| it.der().clone())));
            check_dates(&expiry::of_path(&chain, &cas)).is_ok()
        };
        assert!(is_fine(&[&own], &[&valid, &future]) && is_fine(&[&own, &expired, &valid], &[]));
        assert!(!is_fine(&[&own], &[&future]) && !is_fine(&[&own, &expired], &[]));
    }

    #[test]
    fn a_renewal_without_the_own_name_waits_and_a_removed_issuer_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let [certificate, key, ca] =
            ["pem", "key", "ca"].map(|name| dir.path().join(name).display().to_string());
        let issue = |name: &str| {
            let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
            std::fs::write(&certificate, made.cert.pem()).unwrap();
            std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
            std::fs::write(&ca, made.cert.pem()).unwrap();
        };
        issue("n1");
        let file = |path| PemFile { flag: "-flag", path };
        let identity = Identity::read(file(&certificate), file(&key)).unwrap();
        let cas = CaCertificates::read(file(&ca)).unwrap();
        let files = TlsFiles::new(Some(identity), Some(cas)).with_own_name("n1");
        let mut watcher = Watcher { files, ..Watcher::default() };
        let mut troubles = || {
            watcher.poll();
            String::from_iter(watcher.files.troubles().into_iter().map(|it| it.text))
        };
        assert_eq!(troubles(), "");

        issue("n4");
        let said = troubles();
        assert!(
            said.contains("not valid for n1") && said.contains("no longer has the CA"),
            "{said}"
        );
        issue("n1");
        assert_eq!(troubles(), "");
    }
}
