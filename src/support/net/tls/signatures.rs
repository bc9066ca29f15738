//! Names the algorithms of signatures that the TLS library cannot verify.

use rustls::{CertificateError, Error};

/// The algorithms that CAs use in spite of that, each with its encoded object identifier (RFC 3279,
/// 4055 and 5758).
const KNOWN: [(&[u8], &str); 4] = [
    (&[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4], "ECDSA and SHA-512"),
    (&[6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1], "ECDSA and SHA-1"),
    (&[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5], "RSA and SHA-1"),
    (
        &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10],
        "RSA-PSS and a salt of another length than its digest",
    ),
];

/// What has signed a certificate, if that is why it was refused with `error`.
pub(super) fn unsupported(error: &Error) -> Option<&'static str> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    match other.0.downcast_ref::<webpki::Error>()? {
        webpki::Error::UnsupportedSignatureAlgorithmContext(context) => {
            let known = KNOWN.iter().find(|(id, _)| context.signature_algorithm_id.starts_with(id));
            Some(known.map_or("an unusual algorithm", |(_, name)| name))
        }
        webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            Some("an unusual kind of key, such as P-521")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::OtherError;

    use super::*;

    #[test]
    fn only_an_error_about_an_algorithm_names_one() {
        let name = |error: webpki::Error| {
            unsupported(&CertificateError::Other(OtherError(Arc::new(error))).into())
        };
        let context = webpki::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x04".to_vec(),
            supported_algorithms: Vec::new(),
        };
        let of_sha_512 = webpki::Error::UnsupportedSignatureAlgorithmContext(context);
        assert_eq!(name(of_sha_512), Some("ECDSA and SHA-512"));
        assert_eq!(name(webpki::Error::BadDer), None);
    }
}
