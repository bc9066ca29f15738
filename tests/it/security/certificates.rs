//! The life of a certificate and of its CA, and what needs TLS.

use std::fs;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::version::TLS13;

use crate::support::{
    Certificates, Nsqd, command_of, connect, eventually, get, post, request_over, run_to_exit,
};

/// A lifetime in days, and how many of them have passed.
#[derive(Clone, Copy)]
struct Life {
    days: u32,
    age: u32,
}

const YOUNG: Life = Life { days: 365, age: 1 };
const OLD: Life = Life { days: 365, age: 345 };
const EXPIRED: Life = Life { days: 365, age: 366 };

fn params(name: &str, life: Life) -> CertificateParams {
    let day = Duration::from_hours(24);
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("parameters");
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - day * life.age).into();
    params.not_after = params.not_before + day * life.days;
    params
}

/// A certificate and its CA, in a CA file that has an unrelated expired CA too.
fn issue(certificate: Life, ca: Life) -> Certificates {
    let new_key = || KeyPair::generate().expect("a key");
    let [ca, unrelated] = [ca, EXPIRED].map(|life| {
        let mut params = params("ca", life);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, new_key()).expect("a CA")
    });
    let key = new_key();
    let issued = params("node", certificate).signed_by(&key, &ca).expect("a certificate");
    let files = Certificates::new();
    fs::write(files.path("ca.pem"), ca.pem() + &unrelated.pem()).expect("a file");
    fs::write(files.path("server.pem"), issued.pem()).expect("a file");
    fs::write(files.path("server.key"), key.serialize_pem()).expect("a file");
    files
}

#[track_caller]
fn assert_fails(arguments: &[&str], text: &str) {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(arguments);
    let outcome = run_to_exit(command);
    assert!(outcome.code == Some(1) && outcome.stderr.contains(text), "{}", outcome.stderr);
}

/// The usual start waits for a request that such a node refuses.
fn requiring_tls(files: &Certificates, flags: &[&str]) -> Nsqd {
    let certificate = files.flag("tls-cert", "server.pem");
    let key = files.flag("tls-key", "server.key");
    let tls = ["-tls-required=true", "-https-address=127.0.0.1:0", &certificate, &key];
    let mut node = Nsqd::prepare(&[&tls, flags].concat());
    node.launch_without_waiting();
    eventually("it is ready", || {
        get(&node.http(), "/health/ready").is_ok_and(|it| it.status == 200)
    });
    node
}

/// Whether the client of `files` can make a change at the lookup port.
fn admits(node: &Nsqd, files: &Certificates) -> bool {
    let address = node.lookup_http();
    let stream = files.client(connect(&address).expect("it listens"), &TLS13, true);
    let answer = request_over(stream, &address, "POST", "/topic/create?topic=t", &[], b"");
    answer.is_ok_and(|answer| answer.status == 200)
}

#[test]
fn the_end_of_a_certificate_or_its_ca_is_reported_in_time_and_not_before() {
    for (certificate, ca, trouble) in [
        (Life { days: 365, age: 343 }, YOUNG, None),
        (Life { days: 30, age: 23 }, YOUNG, None),
        (Life { days: 30, age: 25 }, YOUNG, Some(("certificate", "\"node\" expires on"))),
        (OLD, YOUNG, Some(("certificate", "\"node\" expires on"))),
        (YOUNG, OLD, Some(("certificate", "CA certificate \"ca\" expires on"))),
        (EXPIRED, YOUNG, Some(("certificate_invalid", "\"node\" expired on"))),
    ] {
        let files = issue(certificate, ca);
        let node = files.node(&[&files.flag("tls-root-ca-file", "ca.pem")]);
        let metrics = node.get("/metrics").text();
        assert_eq!(metrics.matches("expiry_timestamp_seconds{").count(), 2, "{metrics}");
        match trouble {
            None => assert!(!metrics.contains("kind=\"certificate"), "{metrics}"),
            Some((kind, text)) => {
                assert!(metrics.contains(&format!("kind=\"{kind}\"")), "{metrics}");
                eventually(text, || node.log().contains(text));
            }
        }
    }
}

#[test]
fn the_check_fails_on_an_expired_certificate_and_on_an_empty_file() {
    let lookup = "-lookupd-http-address=127.0.0.1:1";
    for (files, name) in [(issue(EXPIRED, YOUNG), "server.pem"), (issue(YOUNG, EXPIRED), "ca.pem")]
    {
        for (server, flags, prefix) in [
            ("nsqd", &[][..], "tls"),
            ("gateway", &[lookup, "-tls-client-auth-policy=require-verify"], "tls"),
            ("nsqadmin", &[lookup], "http-client-tls"),
        ] {
            let certificate = files.flag(&format!("{prefix}-cert"), "server.pem");
            let key = files.flag(&format!("{prefix}-key"), "server.key");
            let ca = files.flag(&format!("{prefix}-root-ca-file"), "ca.pem");
            let arguments = [server, &certificate, &key, &ca, "-check-config"];
            assert_fails(&[&arguments, flags].concat(), "expired on");
        }
        let path = files.path(name).display().to_string();
        assert_fails(&["check", &path], "expired on");
        fs::write(&path, "\n").expect("a file");
        assert_fails(&["check", &path], "is empty");
    }
}

#[test]
fn a_certificate_of_a_new_ca_waits_until_the_ca_file_has_that() {
    let [old, new] = [(); 2].map(|()| Certificates::new());
    let ca = old.flag("tls-root-ca-file", "ca.pem");
    let node = requiring_tls(&old, &[&ca, "-tls-client-auth-policy=require-verify"]);
    let renew = |name| fs::copy(new.path(name), old.path(name)).expect("a copy");
    renew("server.pem");
    renew("server.key");
    eventually("it waits", || node.log().contains("the renewed certificate is not in use"));
    assert!(admits(&node, &old));
    renew("ca.pem");
    eventually("both are reloaded", || admits(&node, &new));
    assert!(!admits(&node, &old), "its client certificate is from the removed CA");

    fs::write(old.path("ca.pem"), "").expect("a file");
    eventually("it is noticed", || node.log().contains("the changed CA file is invalid"));
    assert!(admits(&node, &new));
}

#[test]
fn the_lookup_port_answers_only_lookups_and_probes_without_tls() {
    let files = Certificates::new();
    let node = requiring_tls(&files, &[]);
    eventually("it takes a change over TLS", || admits(&node, &files));
    let address = node.lookup_http();
    for path in
        ["/topics", "/nodes", "/lookup?topic=t", "/channels?topic=t", "/ping", "/health/live"]
    {
        eventually(path, || get(&address, path).expect("an answer").status == 200);
    }
    for path in ["/metrics", "/members", "/debug"] {
        assert_eq!(get(&address, path).expect("an answer").status, 403, "{path}");
    }
    assert_eq!(post(&address, "/topic/delete?topic=t", b"").expect("an answer").status, 403);
}
