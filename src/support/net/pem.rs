//! Certificates and keys from the PEM files that an operator names.

use std::path::Path;

use grapevine_protocol::text_of_file;
use rustls::pki_types::pem::{Error, PemObject as _, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tracing::warn;

use super::certificate::Certificate;
use super::file::read_bytes;

/// Largest file that is read: 16 MiB. A system's bundle has a quarter of one.
const PEM_FILE_BYTES_MAX: u64 = 16 << 20;

/// The start of a block, at the start of a line.
const BEGIN: &str = "-----BEGIN ";

/// Reads the certificates in a file. Invalid ones are skipped with a WARNING, since a system's
/// bundle may have old ones.
///
/// # Errors
///
/// One line that names flag and file: it cannot be read, or none of its certificates can.
pub(super) fn certificates(flag: &str, path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = text(path).map_err(|error| format!("{flag} {path:?}: {error}"))?;
    let mut certificates = Vec::new();
    for (index, block) in blocks(&text).enumerate() {
        let error = match CertificateDer::from_pem_slice(block.as_bytes()) {
            Ok(certificate) if Certificate::read(&certificate).is_some() => {
                certificates.push(certificate);
                continue;
            }
            // Something else, such as a key.
            Err(Error::NoItemsFound) => continue,
            Ok(_) => "not X.509".to_owned(),
            Err(error) => error.to_string(),
        };
        let block = index + 1;
        warn!(%flag, file = path, block, error, "a certificate that cannot be read is skipped");
    }
    match certificates.is_empty() {
        true => Err(format!("{flag} {path:?}: no certificate in it that can be read")),
        false => Ok(certificates),
    }
}

/// The first private key in a file, in any of the three forms.
///
/// # Errors
///
/// One line without the path.
pub(super) fn private_key(path: &str) -> Result<PrivateKeyDer<'static>, String> {
    let text = text(path)?;
    let is_key =
        |block: &&str| block.lines().next().is_some_and(|line| line.contains("PRIVATE KEY"));
    let block = blocks(&text).find(is_key).ok_or("no private key in it")?;
    if block.contains("ENCRYPTED") {
        return Err(
            "the key has a password; remove it with `openssl pkey -in FILE -out NEW`".to_owned()
        );
    }
    let (_, der) = <(SectionKind, Vec<u8>)>::from_pem_slice(block.as_bytes())
        .map_err(|error| error.to_string())?;
    PrivateKeyDer::try_from(der).map_err(str::to_owned)
}

/// Reads a file as text. Text between the blocks may be in any encoding.
pub(super) fn text(path: &str) -> Result<String, String> {
    let bytes = read_bytes(Path::new(path), PEM_FILE_BYTES_MAX)?;
    let has_block = bytes.windows(BEGIN.len()).any(|bytes| bytes == BEGIN.as_bytes());
    let text = match has_block {
        true => String::from_utf8_lossy(&bytes).into_owned(),
        false => text_of_file(&bytes).map_err(|error| error.to_string())?,
    };
    // Joined files may have byte-order marks anywhere, and may lack the newline between them.
    let text = text.replace('\u{feff}', "");
    let lines =
        text.split_inclusive(['\n', '\r']).map(|line| match line.starts_with("-----END ") {
            true => line.replace(BEGIN, &format!("\n{BEGIN}")),
            false => line.to_owned(),
        });
    Ok(lines.collect())
}

/// The blocks of a text, each with the text after it. A block without an end spoils no other.
fn blocks(text: &str) -> impl Iterator<Item = &str> {
    let begins = text.match_indices(BEGIN).map(|(begin, _)| begin);
    let begins = begins.filter(|&begin| begin == 0 || text[..begin].ends_with(['\n', '\r']));
    let mut begins = begins.peekable();
    std::iter::from_fn(move || {
        let begin = begins.next()?;
        Some(&text[begin..begins.peek().copied().unwrap_or(text.len())])
    })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use tempfile::TempDir;

    use super::*;

    /// A CA, a certificate and its key.
    const FILE: &str = include_str!("trust/version-1.pem");

    fn written(dir: &TempDir, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = dir.path().join("file.pem");
        std::fs::write(&path, bytes).unwrap();
        path
    }

    #[test]
    fn what_is_around_the_certificates_of_a_bundle_does_no_harm() {
        let dir = tempfile::tempdir().unwrap();
        let count = |bytes: &[u8]| {
            let path = written(&dir, bytes);
            certificates("--flag", path.to_str().unwrap()).map(|all| all.len())
        };
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let commented: String = FILE.lines().map(|line| format!("# {line}\n")).collect();
        for (bytes, want) in [
            (FILE.as_bytes().to_vec(), 2),
            (FILE.replace('\n', "\r\n").into_bytes(), 2),
            (format!("\u{feff}{FILE}\u{feff}{FILE}").into_bytes(), 4),
            (utf16(&format!("\u{feff}{FILE}")), 2),
            ([b"K\xf6ln\n", FILE.as_bytes()].concat(), 2),
            (FILE.replace("-----\n-----BEGIN", "----------BEGIN").into_bytes(), 2),
            ((commented + FILE).into_bytes(), 2),
            (format!("-----BEGIN CERTIFICATE-----\nMAA=\n{FILE}").into_bytes(), 2),
            (format!("{FILE}-----BEGIN CERTIFICATE-----\nMAA=").into_bytes(), 2),
            (FILE.replacen("\nM", "\n?", 1).into_bytes(), 1),
            (FILE.replacen("\nM", "\nN", 1).into_bytes(), 1),
        ] {
            assert_eq!(count(&bytes), Ok(want), "{}", String::from_utf8_lossy(&bytes));
        }
        let none = count(b"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n");
        assert!(none.unwrap_err().ends_with("no certificate in it that can be read"));
        let unmarked = count(&utf16(FILE)).unwrap_err();
        assert!(unmarked.ends_with("save it as UTF-8"), "{unmarked}");
    }

    #[test]
    fn a_key_is_read_in_each_of_its_forms_but_not_with_a_password() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| private_key(written(&dir, text).to_str().unwrap());
        let keys: Vec<&str> = include_str!("pem/keys.pem").split("\n== ").collect();
        let [_, sec1, pkcs1, locked @ ..] = &keys[..] else { panic!("{keys:?}") };
        assert!(matches!(read(sec1), Ok(PrivateKeyDer::Sec1(_))));
        assert!(matches!(read(pkcs1), Ok(PrivateKeyDer::Pkcs1(_))));
        let misnamed = pkcs1.replace("RSA PRIVATE", "PRIVATE");
        assert!(matches!(read(&misnamed), Ok(PrivateKeyDer::Pkcs1(_))));
        assert!(matches!(read(FILE), Ok(PrivateKeyDer::Pkcs8(_))), "behind certificates");
        assert_eq!(locked.len(), 2);
        for key in locked {
            assert!(read(key).unwrap_err().contains("has a password"), "{key}");
        }
        assert_eq!(read("").unwrap_err(), "no private key in it");
    }
}
