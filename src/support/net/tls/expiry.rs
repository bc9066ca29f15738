//! When the certificates that a program depends on expire, and when to warn of that.

use jiff::civil::{DateTime, date};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use rustls::pki_types::CertificateDer;

use super::provider;
use crate::certificate::Certificate;
use crate::trust::INTERMEDIATES_MAX;

/// The longest time before its end in which a certificate is reported.
const WARNING_TIME_MAX: SignedDuration = SignedDuration::from_hours(21 * 24);

/// A short-lived certificate is reported only in the last fifth of its lifetime. Automatic
/// renewals usually come when a third is left, and so cause no warning.
const WARNING_DIVISOR: i32 = 5;

const UNIX_EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// The file that a certificate is from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CertificateFile {
    /// The program's own certificate and its intermediates.
    Own,
    /// The trusted CAs.
    Ca,
}

/// Something that an operator should know about a certificate.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CertificateTrouble {
    /// Whether the certificate is refused already, because of its dates.
    pub is_invalid: bool,
    /// One sentence. It stays the same while time passes.
    pub text: String,
}

/// The dates of one certificate, in UTC.
#[derive(Clone, Debug)]
pub struct Expiry {
    file: CertificateFile,
    name: String,
    begin: DateTime,
    end: DateTime,
}

impl Expiry {
    fn of(certificate: &Certificate<'_>, file: CertificateFile) -> Option<Self> {
        let (begin, end) = certificate.dates()?;
        Some(Self { file, name: certificate.common_name(), begin, end })
    }

    /// The file that has the certificate.
    pub const fn file(&self) -> CertificateFile {
        self.file
    }

    /// The last valid second, as Unix time.
    pub fn unix_seconds(&self) -> i64 {
        self.end.duration_since(UNIX_EPOCH).as_secs()
    }

    /// Reports a certificate that is not valid at `now`, or that ends soon.
    pub(super) fn trouble(&self, now: Timestamp) -> Option<CertificateTrouble> {
        let now = Offset::UTC.to_datetime(now);
        let lifetime = self.end.duration_since(self.begin);
        let warning_time = WARNING_TIME_MAX.min(lifetime / WARNING_DIVISOR);
        let (state, time) = if now > self.end {
            ("expired on", self.end)
        } else if now < self.begin {
            ("is not valid before", self.begin)
        } else if self.end.duration_since(now) <= warning_time {
            ("expires on", self.end)
        } else {
            return None;
        };
        let subject = match self.file {
            CertificateFile::Own => "the certificate",
            CertificateFile::Ca => "the CA certificate",
        };
        let time = time.strftime("%Y-%m-%d %H:%M:%S UTC");
        Some(CertificateTrouble {
            is_invalid: !(self.begin..=self.end).contains(&now),
            text: format!("{subject} {:?} {state} {time}", self.name),
        })
    }
}

/// The dates of a certificate and of its issuers, up to the root among `cas`.
///
/// Other CAs do not count, because a bundle may keep old ones for ever. If none has issued the
/// chain, the file is for other programs' certificates, and is good until its last CA ends.
pub(super) fn of_path(chain: &[CertificateDer<'_>], cas: &[CertificateDer<'_>]) -> Vec<Expiry> {
    let algorithms = provider().signature_verification_algorithms.all;
    let cas = Vec::from_iter(cas.iter().filter_map(|der| Certificate::read(der)));
    let chain = Vec::from_iter(chain.iter().filter_map(|der| Certificate::read(der)));
    // Of several certificates of one issuer, a connection uses one that is valid now.
    let now = Offset::UTC.to_datetime(Timestamp::now());
    let rank =
        |ca: &&Certificate<'_>| ca.dates().map(|(begin, end)| ((begin..=end).contains(&now), end));
    let issuer_of = |issued: &Certificate<'_>| {
        cas.iter().filter(|ca| ca.has_issued(issued, algorithms)).max_by_key(rank)
    };

    let mut path = Vec::new();
    let mut issuer = None;
    let mut own = chain.first();
    for _ in 0..chain.len() {
        let Some(certificate) = own else { break };
        path.extend(Expiry::of(certificate, CertificateFile::Own));
        issuer = issuer_of(certificate);
        let intermediates = chain[1..].iter().filter(|it| it.subject == certificate.issuer);
        own = intermediates.max_by_key(rank).filter(|_| certificate.issuer != certificate.subject);
        let is_valid = |it: &Certificate<'_>| matches!(rank(&it), Some((true, _)));
        if issuer.is_some_and(|ca| is_valid(ca) || !own.is_some_and(is_valid)) {
            break;
        }
    }
    let mut next = issuer.or_else(|| cas.iter().max_by_key(rank));
    for _ in 0..=INTERMEDIATES_MAX {
        let Some(ca) = next else { break };
        path.extend(Expiry::of(ca, CertificateFile::Ca));
        next = if ca.issuer == ca.subject { None } else { issuer_of(ca) };
    }
    path
}
