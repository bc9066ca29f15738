//! Verifies certificates of clients, and of servers that this node connects to.
//!
//! webpki finds the path to a CA. But it refuses certificates that are their own CA,
//! that declare themselves one, or that are older than version 3. Go, and so nsqd, accepts these.

use std::cmp::Ordering;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext, anchor_from_trusted_cert,
};

use super::certificate::{Certificate, FOR_CLIENTS, FOR_EVERYTHING, FOR_SERVERS};

/// The methods that the verifiers of servers and of clients share.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_old_signature(&self.algorithms, message, cert, dss)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_new_signature(&self.algorithms, message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// The most certificates between the one shown and its CA.
pub(super) const INTERMEDIATES_MAX: u8 = 6;

/// Certificates that are trusted, together with those that they signed.
#[derive(Clone, Debug)]
pub(super) struct Trust {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Verifies that `shown` is trusted.
    ///
    /// Source: `Verify`, crypto/x509/verify.go, Go 1.26.
    pub(super) fn verify(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: &'static [u8],
    ) -> Result<(), Error> {
        let certificate = Certificate::read(shown).ok_or(CertificateError::BadEncoding)?;
        let is_named = self.certificates.contains(shown);
        if certificate.is_version_3() {
            // Refuses unknown extensions that are marked as critical.
            let parsed = EndEntityCert::try_from(shown).map_err(refused)?;
            if !is_named && !certificate.is_ca() {
                let anchors = self.valid_cas(now, usage);
                let anchors = anchors.filter_map(|(der, _)| anchor_from_trusted_cert(der).ok());
                let anchors: Vec<_> = anchors.collect();
                let algorithms = self.algorithms.all;
                let usage = Usage(usage);
                return parsed
                    .verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None)
                    .map_or_else(|error| Err(refused(error)), |_| Ok(()));
            }
        }
        let error = match certificate.compare(now) {
            Some(Ordering::Less) => CertificateError::NotValidYet,
            Some(Ordering::Greater) => CertificateError::Expired,
            None => CertificateError::BadEncoding,
            Some(Ordering::Equal) if !certificate.is_for(usage) => CertificateError::InvalidPurpose,
            Some(Ordering::Equal) => {
                return match is_named || self.has_path(certificate, intermediates, now, usage) {
                    true => Ok(()),
                    false => Err(CertificateError::UnknownIssuer.into()),
                };
            }
        };
        Err(error.into())
    }

    /// The certificates that may sign others for this usage, at this time.
    fn valid_cas(
        &self,
        now: UnixTime,
        usage: &[u8],
    ) -> impl Iterator<Item = (&CertificateDer<'static>, Certificate<'_>)> {
        let read = self.certificates.iter().filter_map(|der| Some((der, Certificate::read(der)?)));
        read.filter(move |(_, certificate)| {
            certificate.may_sign() && certificate.is_for(usage) && certificate.is_valid_at(now)
        })
    }

    /// Whether a CA issued `shown`, directly or through intermediates.
    ///
    /// This is only for certificates that webpki always refuses. It is stricter than webpki: no
    /// issuer may constrain names, and only the first issuer that fits is followed at each step.
    fn has_path(
        &self,
        shown: Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: &[u8],
    ) -> bool {
        let known = intermediates.iter().filter(|der| EndEntityCert::try_from(*der).is_ok());
        let known = known.filter_map(|der| Certificate::read(der));
        let usable = known.filter(|issuer| issuer.is_valid_at(now) && issuer.is_for(usage));
        let intermediates: Vec<_> = usable.take(usize::from(INTERMEDIATES_MAX)).collect();
        let mut certificate = shown;
        for below in 0..=INTERMEDIATES_MAX {
            let issued = |issuer: &Certificate<'_>| {
                issuer.may_stand_above(below)
                    && issuer.has_issued(&certificate, self.algorithms.all)
            };
            if self.valid_cas(now, usage).any(|(_, issuer)| issued(&issuer)) {
                return true;
            }
            let Some(issuer) = intermediates.iter().copied().find(issued) else { return false };
            certificate = issuer;
        }
        false
    }
}

/// The required usage. Certificates without a usage, or for every usage, are accepted too.
struct Usage(&'static [u8]);

impl ExtendedKeyUsageValidator for Usage {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let Self(wanted) = *self;
        let fitting = [wanted, FOR_EVERYTHING].map(KeyPurposeId::new);
        let mut present = Vec::new();
        for usage in usages {
            let usage = usage?;
            if fitting.contains(&usage) {
                return Ok(());
            }
            present.push(usage.to_decoded_oid());
        }
        if present.is_empty() {
            return Ok(());
        }
        let required = KeyUsage::required_if_present(wanted);
        let context = RequiredEkuNotFoundContext { required, present };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
}

/// Converts an error to the one from which rustls chooses its alert.
fn refused(error: webpki::Error) -> Error {
    let error = match error {
        webpki::Error::CertExpired { .. } => CertificateError::Expired,
        webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    };
    Error::InvalidCertificate(error)
}

/// Verifies the certificates of servers, and that they have the key.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// `None`: every certificate is trusted.
    trust: Option<Arc<RwLock<Trust>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Accepts every certificate.
    pub(super) const fn any(algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self { trust: None, algorithms }
    }

    /// Accepts certificates that `trust` verifies and that have the right name.
    pub(super) fn trusting(trust: Arc<RwLock<Trust>>) -> Self {
        let algorithms = trust.read().algorithms;
        Self { algorithms, trust: Some(trust) }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            trust.read().verify(end_entity, intermediates, now, FOR_SERVERS)?;
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// Verifies a TLS 1.2 signature by the key of a certificate of any version.
fn verify_old_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::read(cert).ok_or(CertificateError::BadEncoding)?;
    let fitting = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == dss.scheme);
    let mut fitting = fitting.flat_map(|(_, all)| *all).copied();
    match fitting.any(|one| certificate.has_signed(message, dss.signature(), one)) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// The same for TLS 1.3.
fn verify_new_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::read(cert).ok_or(CertificateError::BadEncoding)?;
    verify_tls13_signature_with_raw_key(message, &certificate.public_key(), dss, algorithms)
}

/// Asks clients for a certificate, and verifies that they have its key.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// `None`: every certificate is trusted.
    trust: Option<Trust>,
    /// Names by which a client chooses among its certificates.
    issuers: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    /// Accepts every certificate.
    pub(super) const fn any(algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self { trust: None, issuers: Vec::new(), algorithms }
    }

    /// Accepts certificates that `trust` verifies.
    pub(super) fn trusting(trust: Trust) -> Self {
        let certificates = trust.certificates.iter().filter_map(|der| Certificate::read(der));
        let issuers = certificates.map(|one| DistinguishedName::in_sequence(one.subject)).collect();
        Self { issuers, algorithms: trust.algorithms, trust: Some(trust) }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Some(trust) = &self.trust {
            trust.verify(end_entity, intermediates, now, FOR_CLIENTS)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

#[cfg(test)]
mod tests;
