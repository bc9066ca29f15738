use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, NameConstraints, date_time_ymd,
};
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::*;
use crate::tls::provider;

type Issuer = CertifiedIssuer<'static, KeyPair>;

/// A certificate with its intermediates, and its key.
type Shown = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn params(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut params = CertificateParams::new(["node.example".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    params
}

fn as_ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn old(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2020, 1, 1);
}

fn as_old_ca(params: &mut CertificateParams) {
    as_ca(params);
    old(params);
}

/// A self-signed certificate, which can sign others even if it is no CA.
fn own(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Issuer {
    CertifiedIssuer::self_signed(params(name, change), KeyPair::generate().unwrap()).unwrap()
}

fn below(issuer: &Issuer, change: impl FnOnce(&mut CertificateParams)) -> Issuer {
    let key = KeyPair::generate().unwrap();
    CertifiedIssuer::signed_by(params("below", change), key, issuer).unwrap()
}

fn shown(chain: &[&Issuer]) -> Shown {
    let ders = chain.iter().map(|one| one.der().clone()).collect();
    (ders, PrivateKeyDer::try_from(chain[0].key().serialize_der()).unwrap())
}

fn certified((chain, key): &Shown) -> Arc<SingleCertAndKey> {
    let key = ring::sign::any_supported_type(key).unwrap();
    Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain.clone(), key)))
}

fn trust(certificates: &[CertificateDer<'static>]) -> Trust {
    let algorithms = provider().signature_verification_algorithms;
    Trust { certificates: certificates.to_vec(), algorithms }
}

/// Runs a whole handshake without a socket. The error says why one side refuses the other.
fn handshake(
    client_trusts: &Trust,
    client: &Shown,
    client_verifier: ClientVerifier,
    server: &Shown,
    version: &'static rustls::SupportedProtocolVersion,
) -> Result<(), Error> {
    let server_verifier = ServerVerifier::trusting(Arc::new(RwLock::new(client_trusts.clone())));
    handshake_of(server_verifier, client, client_verifier, server, version)
}

fn handshake_of(
    server_verifier: ServerVerifier,
    client: &Shown,
    client_verifier: ClientVerifier,
    server: &Shown,
    version: &'static rustls::SupportedProtocolVersion,
) -> Result<(), Error> {
    let provider = Arc::new(provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[version])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(server_verifier))
        .with_client_cert_resolver(certified(client));
    let name = ServerName::try_from("node.example").unwrap();
    let mut client = ClientConnection::new(Arc::new(config), name)?;
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])?
        .with_client_cert_verifier(Arc::new(client_verifier))
        .with_cert_resolver(certified(server));
    let mut server = ServerConnection::new(Arc::new(config))?;
    while client.is_handshaking() || server.is_handshaking() {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        server.read_tls(&mut &wire[..]).unwrap();
        server.process_new_packets()?;
        wire.clear();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        client.read_tls(&mut &wire[..]).unwrap();
        client.process_new_packets()?;
    }
    Ok(())
}

/// The last column is the result of Go 1.26's `crypto/tls`, with one exception.
#[test]
fn clients_are_let_in_whom_go_lets_in() {
    let ca = own("ca", as_ca);
    let leaf = own("leaf", |_| {});
    let expired = own("expired", old);
    let old_ca = own("old", as_old_ca);
    let between = below(&ca, as_ca);
    let last = below(&ca, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    });
    let too_low = below(&last, as_ca);
    let strict = below(&ca, |params| {
        as_ca(params);
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example".to_owned())];
        params.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let for_use = |usage| below(&ca, |params| params.extended_key_usages = vec![usage]);
    let named = [&ca, &leaf, &expired, &old_ca].map(|one| one.der().clone());
    for (what, chain, is_in) in [
        ("named, a CA", vec![&ca], true),
        ("named, no CA", vec![&leaf], true),
        ("named, expired", vec![&expired], false),
        ("signed by a named one", vec![&below(&ca, |_| {})], true),
        ("signed by one that is no CA", vec![&below(&leaf, |_| {})], false),
        ("signed by an expired CA", vec![&below(&old_ca, |_| {})], false),
        ("signed, a CA", vec![&below(&ca, as_ca)], true),
        ("signed, a CA, expired", vec![&below(&ca, as_old_ca)], false),
        ("for servers", vec![&for_use(ExtendedKeyUsagePurpose::ServerAuth)], false),
        ("for everything", vec![&for_use(ExtendedKeyUsagePurpose::Any)], true),
        ("through others, out of order", vec![&below(&between, |_| {}), &leaf, &between], true),
        ("a CA through another", vec![&below(&between, as_ca), &leaf, &between], true),
        ("a CA through no CA", vec![&below(&leaf, as_ca), &leaf], false),
        ("a CA through the last one", vec![&below(&last, as_ca), &last], true),
        ("a CA through one more", vec![&below(&too_low, as_ca), &too_low, &last], false),
        ("through one that constrains names", vec![&below(&strict, |_| {}), &strict], true),
        // Go accepts it.
        ("a CA through that one", vec![&below(&strict, as_ca), &strict], false),
        ("of another with the same name", vec![&below(&own("ca", as_ca), |_| {})], false),
        ("a CA of another", vec![&below(&own("ca", as_ca), as_ca)], false),
        ("a stranger", vec![&own("stranger", as_ca)], false),
    ] {
        for version in [&TLS12, &TLS13] {
            let client = shown(&chain);
            let server = shown(&[&ca]);
            let verifier = ClientVerifier::trusting(trust(&named));
            let result = handshake(&trust(&named), &client, verifier, &server, version);
            assert_eq!(result.is_ok(), is_in, "{what}: {result:?}");
            let any = ClientVerifier::any(trust(&[]).algorithms);
            assert_eq!(handshake(&trust(&named), &client, any, &server, version), Ok(()));
        }
    }
}

#[test]
fn a_client_with_a_certificate_of_version_1_is_let_in() {
    let files = include_bytes!("version-1.pem");
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(files).collect();
    let all = all.unwrap();
    let client = (vec![all[1].clone()], PrivateKeyDer::from_pem_slice(files).unwrap());
    let server = shown(&[&own("server", as_ca)]);
    let stranger = (client.0.clone(), shown(&[&own("stranger", as_ca)]).1);
    for version in [&TLS12, &TLS13] {
        for (named, is_in) in [(&all[..1], true), (&all[1..], true), (&server.0[..], false)] {
            let verifier = ClientVerifier::trusting(trust(named));
            let result = handshake(&trust(&server.0), &client, verifier, &server, version);
            assert_eq!(result.is_ok(), is_in, "{result:?}");
        }
        // The certificate is public; only its owner has the key.
        let verifier = ClientVerifier::trusting(trust(&all));
        assert!(handshake(&trust(&server.0), &stranger, verifier, &server, version).is_err());
    }
}

#[test]
fn a_server_is_trusted_that_is_named_and_has_the_right_name() {
    let client = shown(&[&own("client", |_| {})]);
    let elsewhere = own("server", |params| {
        as_ca(params);
        params.subject_alt_names =
            vec!["other.example".try_into().map(rcgen::SanType::DnsName).unwrap()];
    });
    let good = own("server", as_ca);
    let stranger = own("server", as_ca);
    let named = trust(&[good.der().clone(), elsewhere.der().clone()]);
    for (server, is_trusted) in [(&good, true), (&elsewhere, false), (&stranger, false)] {
        let verifier = ClientVerifier::any(named.algorithms);
        let result = handshake(&named, &client, verifier, &shown(&[server]), &TLS13);
        assert_eq!(result.is_ok(), is_trusted, "{result:?}");
    }
}

#[test]
fn a_client_that_trusts_everybody_still_wants_the_key() {
    let client = shown(&[&own("client", |_| {})]);
    let server = shown(&[&own("server", old)]);
    let impostor = (server.0.clone(), shown(&[&own("impostor", |_| {})]).1);
    for version in [&TLS12, &TLS13] {
        for (server, is_trusted) in [(&server, true), (&impostor, false)] {
            let algorithms = trust(&[]).algorithms;
            let server_verifier = ServerVerifier::any(algorithms);
            let client_verifier = ClientVerifier::any(algorithms);
            let result = handshake_of(server_verifier, &client, client_verifier, server, version);
            assert_eq!(result.is_ok(), is_trusted, "{result:?}");
        }
    }
}
