//! Reads the parts of an X.509 certificate that a node needs.
//!
//! rustls reads version 3 only. But `openssl x509 -req` wrote version 1 until OpenSSL 3.2, and many
//! clients have such a certificate. Source: RFC 5280, section 4.1.
//!
//! # Why no crate does this
//!
//! `x509-parser` 0.18 was tried in place of this reader. Both gave the same results for 146 real
//! certificates. But with single bytes of two certificates changed, it accepted 35 variants that
//! are refused here, because it ignores the class of many tags and some wrong lengths. These bytes
//! come from clients that are not authenticated yet, and no other parser checks a certificate of
//! version 1. It would also add more than a dozen crates to the program, and save only the reading
//! of DER, which is less than a third of this module.
//!
//! `x509-cert` 0.3 refuses dates before 1970, and does not keep the bytes that a signature covers.

use std::cmp::Ordering;

use jiff::Timestamp;
use jiff::civil::DateTime;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};

const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const BMP_STRING: u8 = 0x1e;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// 2.5.4.3, the attribute of a name.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// 2.5.29.15
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
/// 2.5.29.19
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
/// 2.5.29.30
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
/// 2.5.29.37
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];

/// The bit `keyCertSign` of the first byte of a key usage.
const SIGNS_CERTIFICATES: u8 = 0x04;

/// 1.3.6.1.5.5.7.3.1, an extended key usage.
pub(super) const FOR_SERVERS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
/// 1.3.6.1.5.5.7.3.2
pub(super) const FOR_CLIENTS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
/// 2.5.29.37.0
pub(super) const FOR_EVERYTHING: &[u8] = &[0x55, 0x1d, 37, 0];

/// A certificate. Its parts exclude their tag and length, unless they say otherwise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Certificate<'a> {
    /// The signed part, with tag and length.
    signed: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
    is_version_3: bool,
    pub(super) issuer: &'a [u8],
    validity: &'a [u8],
    pub(super) subject: &'a [u8],
    key: Value<'a>,
    extensions: &'a [u8],
}

/// The common name of a certificate's subject; empty without one.
pub fn common_name(der: &[u8]) -> String {
    Certificate::read(der).map(|certificate| certificate.common_name()).unwrap_or_default()
}

/// A value of DER.
#[derive(Clone, Copy, Debug)]
struct Value<'a> {
    tag: u8,
    content: &'a [u8],
    /// With tag and length.
    whole: &'a [u8],
}

/// Consecutive values.
#[derive(Clone, Copy)]
struct Values<'a>(&'a [u8]);

impl<'a> Iterator for Values<'a> {
    type Item = Value<'a>;

    /// Also `None` if the rest is no value.
    fn next(&mut self) -> Option<Value<'a>> {
        let Self(rest) = *self;
        let (&[tag, short], behind) = rest.split_first_chunk::<2>()?;
        let (head, len) = match short {
            0..=0x7f => (2, usize::from(short)),
            // Four bytes of length are enough for any file.
            0x81..=0x84 => {
                let count = usize::from(short & 0x7f);
                let bytes = behind.get(..count)?;
                (2 + count, bytes.iter().fold(0, |len, &byte| (len << 8) | usize::from(byte)))
            }
            _ => return None,
        };
        let (whole, rest) = rest.split_at_checked(head.saturating_add(len))?;
        *self = Self(rest);
        Some(Value { tag, content: &whole[head..], whole })
    }
}

impl<'a> Values<'a> {
    /// The next value if it has this tag.
    fn next_of(&mut self, tag: u8) -> Option<Value<'a>> {
        let mut behind = *self;
        let value = behind.next().filter(|value| value.tag == tag)?;
        *self = behind;
        Some(value)
    }
}

impl<'a> Certificate<'a> {
    /// Reads a certificate. `None` if `der` is none.
    pub(super) fn read(der: &'a [u8]) -> Option<Self> {
        let mut outer = Values(der);
        let mut parts = Values(outer.next_of(SEQUENCE)?.content);
        let signed = parts.next_of(SEQUENCE)?;
        let signature_algorithm = parts.next_of(SEQUENCE)?.content;
        let signature = bits(parts.next_of(BIT_STRING)?.content)?;
        let mut body = Values(signed.content);
        let version = body.next_of(VERSION).map(|version| version.content);
        body.next_of(INTEGER)?;
        let is_one_algorithm = body.next_of(SEQUENCE)?.content == signature_algorithm;
        let issuer = body.next_of(SEQUENCE)?.content;
        let validity = body.next_of(SEQUENCE)?.content;
        let subject = body.next_of(SEQUENCE)?.content;
        let key = body.next_of(SEQUENCE)?;
        let extensions = body.find(|value| value.tag == EXTENSIONS);
        let extensions = extensions.and_then(|value| Values(value.content).next_of(SEQUENCE));
        let is_whole = [outer, parts, body].iter().all(|Values(rest)| rest.is_empty());
        (is_whole && is_one_algorithm).then_some(Self {
            signed: signed.whole,
            signature_algorithm,
            signature,
            is_version_3: version == Some(&[INTEGER, 1, 2]),
            issuer,
            validity,
            subject,
            key,
            extensions: extensions.map_or(&[], |value| value.content),
        })
    }

    /// The common name of its subject. Of several the last, as in Go. Empty without one.
    pub(super) fn common_name(&self) -> String {
        let sets = Values(self.subject).filter(|value| value.tag == SET);
        let attributes = sets.flat_map(|set| Values(set.content));
        let names = attributes.filter_map(|attribute| {
            let mut parts = Values(attribute.content);
            parts.next_of(OBJECT_ID).filter(|id| id.content == COMMON_NAME)?;
            parts.next()
        });
        names.last().map_or_else(String::new, |name| text(&name))
    }

    pub(super) fn public_key(&self) -> SubjectPublicKeyInfoDer<'a> {
        SubjectPublicKeyInfoDer::from(self.key.whole)
    }

    /// Whether it has version 3, the only one that rustls reads.
    pub(super) const fn is_version_3(&self) -> bool {
        self.is_version_3
    }

    /// Whether it declares its owner a CA.
    pub(super) fn is_ca(&self) -> bool {
        let constraints = self.extension(BASIC_CONSTRAINTS);
        let constraints = constraints.and_then(|value| Values(value).next_of(SEQUENCE));
        let is_ca = constraints.and_then(|value| Values(value.content).next_of(BOOLEAN));
        is_ca.is_some_and(|value| value.content != [0])
    }

    /// Whether its key may sign certificates. Versions before 3 cannot forbid it.
    ///
    /// Source: `CheckSignatureFrom`, crypto/x509/x509.go, Go 1.26.
    pub(super) fn may_sign(&self) -> bool {
        let usage = self.extension(KEY_USAGE).and_then(|value| Values(value).next_of(BIT_STRING));
        let signs =
            |value: Value<'_>| value.content.get(1).is_some_and(|b| b & SIGNS_CERTIFICATES > 0);
        !self.is_version_3 || (self.is_ca() && usage.is_none_or(signs))
    }

    /// Whether it may stand above `others` and the last certificate, without limits on names.
    pub(super) fn may_stand_above(&self, others: u8) -> bool {
        let constraints = self.extension(BASIC_CONSTRAINTS);
        let constraints = constraints.and_then(|value| Values(value).next_of(SEQUENCE));
        let most =
            constraints.and_then(|value| Values(value.content).find(|one| one.tag == INTEGER));
        let is_low = most.is_none_or(|most| most.content >= &[others][..]);
        self.may_sign() && is_low && self.extension(NAME_CONSTRAINTS).is_none()
    }

    /// Whether it may be used for `usage`: it allows that, or has no restriction.
    pub(super) fn is_for(&self, usage: &[u8]) -> bool {
        let usages = self.extension(EXTENDED_KEY_USAGE);
        let usages = usages.and_then(|value| Values(value).next_of(SEQUENCE));
        let is_one = |value: Value<'_>| [usage, FOR_EVERYTHING].contains(&value.content);
        usages.is_none_or(|usages| Values(usages.content).any(is_one))
    }

    /// Compares `now` with its validity: `Equal` is within it. `None` if that cannot be read.
    pub(super) fn compare(&self, now: UnixTime) -> Option<Ordering> {
        let now = Timestamp::from_second(i64::try_from(now.as_secs()).ok()?).ok()?;
        let now = now.strftime("%Y%m%d%H%M%SZ").to_string();
        let mut times = Values(self.validity);
        let begin = digits(&times.next()?)?;
        let end = digits(&times.next()?)?;
        Some(match now {
            now if now < begin => Ordering::Less,
            now if now > end => Ordering::Greater,
            _ => Ordering::Equal,
        })
    }

    /// The first and the last second of its validity, in UTC. `None` if they cannot be read.
    pub(super) fn dates(&self) -> Option<(DateTime, DateTime)> {
        let date = |time| DateTime::strptime("%Y%m%d%H%M%SZ", digits(&time)?).ok();
        let mut times = Values(self.validity);
        Some((date(times.next()?)?, date(times.next()?)?))
    }

    pub(super) fn is_valid_at(&self, now: UnixTime) -> bool {
        self.compare(now) == Some(Ordering::Equal)
    }

    /// Whether the owner of this certificate signed `other`.
    pub(super) fn has_issued(
        &self,
        other: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        self.subject == other.issuer
            && algorithms.iter().any(|algorithm| {
                algorithm.signature_alg_id().as_ref() == other.signature_algorithm
                    && self.has_signed(other.signed, other.signature, *algorithm)
            })
    }

    /// Whether its owner signed `message`.
    pub(super) fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let mut parts = Values(self.key.content);
        let kind = parts.next_of(SEQUENCE).map(|kind| kind.content);
        let key = parts.next_of(BIT_STRING).and_then(|value| bits(value.content));
        kind == Some(algorithm.public_key_alg_id().as_ref())
            && key.is_some_and(|key| algorithm.verify_signature(key, message, signature).is_ok())
    }

    /// The value of an extension.
    fn extension(&self, id: &[u8]) -> Option<&'a [u8]> {
        Values(self.extensions).find_map(|extension| {
            let mut parts = Values(extension.content);
            parts.next_of(OBJECT_ID).filter(|value| value.content == id)?;
            parts.next_of(BOOLEAN);
            Some(parts.next_of(OCTET_STRING)?.content)
        })
    }
}

/// The bytes of a bit string without a partial byte.
fn bits(content: &[u8]) -> Option<&[u8]> {
    content.strip_prefix(&[0])
}

/// The text of a name's attribute. Old string types may be Latin-1, which is not valid UTF-8.
fn text(value: &Value<'_>) -> String {
    if value.tag == BMP_STRING {
        let (units, _) = value.content.as_chunks::<2>();
        return char::decode_utf16(units.iter().map(|&unit| u16::from_be_bytes(unit)))
            .map(|character| character.unwrap_or(char::REPLACEMENT_CHARACTER))
            .collect();
    }
    let latin = || value.content.iter().copied().map(char::from).collect();
    std::str::from_utf8(value.content).map_or_else(|_| latin(), str::to_owned)
}

/// A time as `YYYYMMDDhhmmssZ`, which sorts by time.
fn digits(time: &Value<'_>) -> Option<String> {
    let text = std::str::from_utf8(time.content).ok()?;
    let text = match time.tag {
        UTC_TIME if text < "50" => format!("20{text}"),
        UTC_TIME => format!("19{text}"),
        GENERALIZED_TIME => text.to_owned(),
        _ => return None,
    };
    let is_time = text.len() == 15
        && text.strip_suffix('Z').is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_digit()));
    is_time.then_some(text)
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyPair,
        SerialNumber, date_time_ymd,
    };

    use super::*;

    fn named(names: Vec<DnValue>) -> Vec<u8> {
        let mut params = CertificateParams::new(["node.example".to_owned()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "not this one");
        for name in names {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn a_common_name_is_read_in_every_alphabet() {
        for (name, want) in [
            (Some(DnValue::Utf8String("köln 😀".to_owned())), "köln 😀"),
            (
                Some(DnValue::PrintableString("client.example".try_into().unwrap())),
                "client.example",
            ),
            (Some(DnValue::BmpString("köln".try_into().unwrap())), "köln"),
            (None, ""),
        ] {
            let der = named(name.into_iter().collect());
            assert_eq!(Certificate::read(&der).unwrap().common_name(), want);
        }
    }

    /// Replaces the first `old` in `der` by `new`, which is as long.
    fn patch(der: &mut [u8], old: &[u8], new: &[u8]) {
        let at = der.windows(old.len()).position(|bytes| bytes == old).unwrap();
        der[at..at + new.len()].copy_from_slice(new);
    }

    #[test]
    fn the_oddities_of_old_certificates_are_read() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "koln");
        params.serial_number = Some(SerialNumber::from_slice(&[0x11; 40]));
        params.not_before = date_time_ymd(1950, 1, 1);
        params.not_after = date_time_ymd(9999, 12, 31);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        let mut der = params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec();
        // A long serial number that is negative.
        patch(&mut der, &[0x02, 40, 0x11], &[0x02, 40, 0x91]);
        // Issuer and subject are in Latin-1, as a TeletexString and as a PrintableString.
        patch(&mut der, b"\x0c\x04koln", b"\x14\x04k\xf6ln");
        patch(&mut der, b"\x0c\x04koln", b"\x13\x04k\xf6ln");
        // The CA flag is 1 instead of 0xff.
        patch(&mut der, &[0x01, 1, 0xff, 0x02, 1, 1], &[0x01, 1, 0x01, 0x02, 1, 1]);
        let read = Certificate::read(&der).unwrap();
        assert_eq!(read.common_name(), "köln");
        assert!(read.is_valid_at(UnixTime::now()));
        assert!(read.may_stand_above(1) && !read.may_stand_above(2));
    }

    #[test]
    fn a_damaged_certificate_is_refused_or_read_and_ends_nothing() {
        let der = named(vec![DnValue::Utf8String("a".to_owned())]);
        for len in 0..der.len() {
            assert!(Certificate::read(&der[..len]).is_none(), "cut off at {len}");
        }
        for place in 0..der.len() {
            for change in [0x01, 0x80, 0xff] {
                let mut der = der.clone();
                der[place] ^= change;
                if let Some(read) = Certificate::read(&der) {
                    let _ = (read.common_name(), read.may_sign(), read.may_stand_above(1));
                    let _ = (read.is_for(FOR_CLIENTS), read.compare(UnixTime::now()));
                }
            }
        }
    }
}
