//! TLS, snappy and deflate after IDENTIFY, and HTTPS.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustls::version::{TLS12, TLS13};
use serde_json::Value;

use crate::support::{
    AuthServer, Certificates, Frame, LIMIT, Nsqd, RawClient, command, eventually, refusal,
};

/// Publishes `body` and receives it as a consumer.
#[track_caller]
fn echo(client: &mut RawClient, topic: &str, body: &[u8]) {
    client.publish(topic, body);
    client.command(&format!("SUB {topic} c"), None);
    client.expect_ok();
    client.command("RDY 1", None);
    let Frame::Message { id, body: came, .. } = client.frame() else { panic!("no message") };
    assert!(came == body, "the body comes as it went");
    client.command(&format!("FIN {id}"), None);
}

/// The JSON of the next frame, which must be a response.
#[track_caller]
fn settled(client: &mut RawClient) -> Value {
    match client.frame() {
        Frame::Response(answer) => serde_json::from_slice(&answer).expect("JSON"),
        other => panic!("wanted an answer, got {other:?}"),
    }
}

fn identify(features: &[&str]) -> Vec<u8> {
    let fields: String = features.iter().map(|feature| format!(r#","{feature}":true"#)).collect();
    let body = format!(r#"{{"feature_negotiation":true{fields}}}"#);
    command("IDENTIFY", Some(body.as_bytes()))
}

/// Connects and requests `features`. The server must grant all of them.
#[track_caller]
fn negotiate(node: &Nsqd, features: &[&str]) -> TcpStream {
    let stream = TcpStream::connect(node.tcp()).expect("the server listens");
    stream.set_read_timeout(Some(LIMIT)).expect("read timeout");
    let mut plain = RawClient::over(stream.try_clone().expect("another handle"));
    plain.send(&[b"  V2", &identify(features)[..]].concat());
    let answer = settled(&mut plain);
    for feature in features {
        assert_eq!(answer[feature], true, "{feature} in {answer}");
    }
    stream
}

/// A body longer than a snappy chunk, and than a socket accepts at once.
fn long_body() -> Vec<u8> {
    (0..150_000_u32).flat_map(|number| number.wrapping_mul(number).to_le_bytes()).collect()
}

#[test]
fn tls_carries_commands_and_shows_in_stats() {
    let certificates = Certificates::new();
    let node = certificates.node(&[]);
    for (version, name) in [(&TLS12, "TLS1.2"), (&TLS13, "TLS1.3")] {
        let stream = negotiate(&node, &["tls_v1"]);
        let mut client = RawClient::over(certificates.client(stream, version, false));
        client.expect_ok();
        echo(&mut client, name, &long_body());
        let shown = &node.channel_stats(name, "c")["clients"][0];
        assert_eq!(shown["tls"], true, "{shown}");
        assert_eq!(shown["tls_version"], name, "{shown}");
        assert!(shown["tls_cipher_suite"].as_str().unwrap().starts_with("TLS_"), "{shown}");
    }
    node.client().publish("plain", b"still spoken");
}

#[test]
fn compression_works_inside_tls_with_an_ok_for_each() {
    let certificates = Certificates::new();
    let node = certificates.node(&[]);
    for kind in ["snappy", "deflate"] {
        let stream = negotiate(&node, &["tls_v1", kind]);
        let mut tls = certificates.client(stream, &TLS13, false);
        let mut ok = [0; 10];
        tls.read_exact(&mut ok).unwrap();
        assert_eq!(&ok, b"\0\0\0\x06\0\0\0\0OK");
        let mut client = RawClient::packed(tls, kind);
        client.expect_ok();
        echo(&mut client, kind, &long_body());
    }
}

#[test]
fn what_comes_with_the_identify_is_the_front_of_the_new_layer() {
    let node = Nsqd::start(&[]);
    let mut early = snap::write::FrameEncoder::new(Vec::new());
    early.write_all(&command("PUB t", Some(b"early"))).unwrap();
    let early = early.into_inner().unwrap();
    let mut stream = TcpStream::connect(node.tcp()).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream.write_all(&[b"  V2", &identify(&["snappy"])[..], &early].concat()).unwrap();
    RawClient::over(stream.try_clone().unwrap()).frame();
    let mut client = RawClient::packed(stream, "snappy");
    client.expect_ok();
    client.expect_ok();
}

#[test]
fn a_layer_is_put_on_once_however_often_it_is_asked_for() {
    let node = Nsqd::start(&[]);
    let mut client = RawClient::packed(negotiate(&node, &["snappy"]), "snappy");
    client.expect_ok();
    for feature in ["snappy", "deflate"] {
        client.send(&identify(&[feature]));
        let answer = settled(&mut client);
        assert_eq!(answer[feature], false, "{answer}");
    }
    echo(&mut client, "t", b"one layer");
}

#[test]
fn https_answers_the_same_api() {
    let certificates = Certificates::new();
    let node = certificates.node(&[]);
    let listening = || node.log().lines().find(|line| line.contains("HTTPS: ")).map(str::to_owned);
    eventually("the log names the HTTPS port", || listening().is_some());
    let line = listening().unwrap();
    let port: u16 = line.rsplit_once(':').unwrap().1.trim().parse().unwrap();
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    let mut tls = certificates.client(stream, &TLS13, false);
    tls.write_all(b"GET /ping HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    tls.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("OK"), "{answer}");
}

#[test]
fn a_client_without_the_certificate_it_must_show_is_refused() {
    let certificates = Certificates::new();
    let authority = certificates.flag("tls-root-ca-file", "ca.pem");
    // tcp-https, because the helper requests /ping over plain HTTP.
    let policy = ["-tls-client-auth-policy=require-verify", "-tls-required=tcp-https", &authority];
    let node = certificates.node(&policy);
    let with = certificates.client(negotiate(&node, &["tls_v1"]), &TLS13, true);
    let mut client = RawClient::over(with);
    client.expect_ok();
    echo(&mut client, "t", b"known");
    let mut without = certificates.client(negotiate(&node, &["tls_v1"]), &TLS13, false);
    assert!(without.read_exact(&mut [0; 10]).is_err());
}

#[test]
fn the_common_name_of_a_client_s_certificate_reaches_the_auth_server() {
    let server = AuthServer::start(|_| (200, AuthServer::everything(3_600)));
    let certificates = Certificates::new();
    let address = format!("-auth-http-address={}", server.address());
    let node = certificates.node(&[
        "-tls-client-auth-policy=require",
        "-tls-required=tcp-https",
        &address,
    ]);
    let stream = negotiate(&node, &["tls_v1"]);
    let mut client = RawClient::over(certificates.client(stream, &TLS13, true));
    client.expect_ok();
    client.command("AUTH", Some(b"a b"));
    settled(&mut client);
    let query = "common_name=client.example&remote_ip=127.0.0.1&secret=a+b&tls=true";
    assert_eq!(server.paths(), [format!("/auth?{query}")]);
}

#[test]
fn a_handshake_that_never_comes_ends_after_five_seconds() {
    let certificates = Certificates::new();
    let node = certificates.node(&[]);
    let begun = Instant::now();
    let stream = negotiate(&node, &["tls_v1"]);
    let Frame::Error(text) = RawClient::over(stream).frame() else { panic!("no error") };
    assert!(text.starts_with("E_IDENTIFY_FAILED IDENTIFY failed "), "{text}");
    assert!(text.ends_with("i/o timeout"), "{text}");
    assert!(begun.elapsed() > Duration::from_secs(4), "{:?}", begun.elapsed());
}

#[test]
fn tls_1_2_is_the_oldest_version_whatever_the_flag_allows() {
    let certificates = Certificates::new();
    let log = certificates.node(&["-tls-min-version=tls1.0"]).log();
    assert_eq!(log.matches("1.2 is the oldest supported version").count(), 1, "{log}");
    let log = certificates.node(&["-tls-min-version=tls1.3"]).log();
    assert!(!log.contains("oldest supported version"), "{log}");
}

#[test]
fn a_certificate_that_cannot_be_used_is_one_line_that_names_the_flag() {
    let certificates = Certificates::new();
    let file = |flag, name| certificates.flag(flag, name);
    let cert = file("tls-cert", "server.pem");
    let cases = [
        (file("tls-cert", "server.key"), file("tls-key", "server.key"), "--tls-cert"),
        (cert.clone(), file("tls-key", "server.pem"), "--tls-key"),
        (cert.clone(), file("tls-key", "client.key"), "--tls-key"),
        (cert, "-tls-key=".to_owned(), "--tls-key"),
    ];
    for (cert, key, flag) in cases {
        let line = refusal(&[&cert, &key]);
        assert!(line.contains("failed to build TLS config") && line.contains(flag), "{line}");
    }
}

/// nsqd accepts these keys. `rsa-1024.pem` has a certificate that no client trusts, and its key.
#[test]
fn a_key_that_cannot_be_used_is_refused_with_those_that_can() {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/support/keys");
    for name in ["rsa-1024.pem", "p-521.pem"] {
        let cert = format!("-tls-cert={keys}/rsa-1024.pem");
        let line = refusal(&[&cert, &format!("-tls-key={keys}/{name}")]);
        assert!(line.contains("--tls-key") && line.contains(name), "{line}");
        assert!(line.contains("RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384"), "{line}");
    }
}

#[test]
fn a_policy_without_its_authority_is_refused() {
    let certificates = Certificates::new();
    let cert = certificates.flag("tls-cert", "server.pem");
    let key = certificates.flag("tls-key", "server.key");
    let line = refusal(&[&cert, &key, "-tls-client-auth-policy=require-verify"]);
    assert!(line.contains("--tls-root-ca-file"), "{line}");
}
