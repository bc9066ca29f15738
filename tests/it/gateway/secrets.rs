//! Who sees a client's secret and messages when a node or a gateway passes its request on.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::sync::{Arc, Mutex};

use super::*;
use crate::support::{Response, Running, Stock, get};

const SECRET: &str = "correct-horse";
const BODY: &str = "a private message";
const TAKE: &str = "/message/take?topic=t&channel=c";

/// A port that records what its clients send.
struct Recorder {
    port: u16,
    seen: Arc<Mutex<Vec<u8>>>,
}

impl Recorder {
    /// `open` gets each new connection, and returns where its bytes go.
    fn start(open: impl Fn(TcpStream) -> Option<TcpStream> + Send + 'static) -> Self {
        let (listener, port) = silent_port();
        let seen = Arc::<Mutex<Vec<u8>>>::default();
        let all = Arc::clone(&seen);
        std::thread::spawn(move || {
            for mut from in listener.incoming().flatten() {
                let mut to = open(from.try_clone().expect("a handle"));
                let all = Arc::clone(&all);
                std::thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    while let Ok(length @ 1..) = from.read(&mut buffer) {
                        all.lock().expect("no panic").extend(&buffer[..length]);
                        let _ = to.as_mut().map(|to| to.write_all(&buffer[..length]));
                    }
                    let _ = to.map(|to| to.shutdown(Shutdown::Write));
                });
            }
        });
        Self { port, seen }
    }

    /// A proxy in front of `address`.
    fn before(address: String) -> Self {
        Self::start(move |mut client| {
            let server = TcpStream::connect(&address).ok()?;
            let mut answers = server.try_clone().ok()?;
            std::thread::spawn(move || {
                let _ = (std::io::copy(&mut answers, &mut client), client.shutdown(Shutdown::Both));
            });
            Some(server)
        })
    }

    /// A server that gives each client the same answer, once that has begun to send.
    fn answering(answer: Vec<u8>) -> Self {
        Self::start(move |mut client| {
            let _ = (client.peek(&mut [0]), client.write_all(&answer));
            None
        })
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.seen.lock().expect("no panic")).into_owned()
    }

    #[track_caller]
    fn assert_saw_no(&self, private: &[&str]) {
        let text = self.text();
        assert!(!text.is_empty() && !private.iter().any(|it| text.contains(it)), "{text}");
    }
}

/// Certificates and an auth file.
fn files() -> Certificates {
    let files = Certificates::new();
    let permit = "topic = \".*\"\nchannels = [\".*\"]\npermissions = [\"subscribe\", \"publish\"]";
    let client = format!("secret = \"{SECRET}\"\nhttp = [\"admin\"]\n[[client.permit]]\n{permit}");
    let text = format!("[everyone]\nhttp = [\"lookup\"]\n[[client]]\n{client}\n");
    std::fs::write(files.path("auth"), text).expect("a file");
    files
}

fn tls_flags(files: &Certificates) -> Vec<String> {
    let named = [("tls-cert", "server.pem"), ("tls-key", "server.key")];
    let mut flags = Vec::from_iter(named.map(|(flag, name)| files.flag(flag, name)));
    flags.extend([files.flag("tls-root-ca-file", "ca.pem"), "-https-address=127.0.0.1:0".into()]);
    flags
}

fn auth_flags(files: &Certificates) -> Vec<String> {
    vec![files.flag("auth-file", "auth"), "-http-auth".into()]
}

/// A node whose plain HTTP port is announced through a recorder.
fn recorded_node(flags: &[&[String]], more: &[&str], seed: Option<&Nsqd>) -> (Nsqd, Recorder) {
    let target = Port::reserve();
    let recorder = Recorder::before(target.address());
    let mut flags = flags.concat();
    flags.push(format!("-http-address={}", target.address()));
    flags.push(format!("-broadcast-http-port={}", recorder.port));
    let flags = Vec::from_iter(flags.iter().map(String::as_str).chain(more.iter().copied()));
    let mut node = Nsqd::prepare(&[&flags, &PORTS[..]].concat());
    node.set_seeds(Vec::from_iter(seed.map(Nsqd::gossip)));
    node.launch_without_waiting();
    let is_ready = || get(&target.address(), "/health/ready").is_ok_and(|it| it.status == 200);
    eventually("the node has started", is_ready);
    (node, recorder)
}

#[track_caller]
fn ask(address: &str, method: &str, path: &str, body: &str) -> Response {
    let secret = format!("Authorization: Bearer {SECRET}");
    request(address, method, path, &[&secret], body.as_bytes()).expect("an answer")
}

/// A standalone gateway without TLS for its own clients. Its lookup is `lookup`.
fn gateway_before(files: &Certificates, lookup: &str) -> (Program, [String; 2]) {
    let lookup = format!("-lookupd-http-address={lookup}");
    let ca = files.flag("tls-root-ca-file", "ca.pem");
    program_with(&[&lookup, &ca, &files.flag("auth-file", "auth")])
}

fn authenticated(address: &str) -> RawClient {
    let mut client = RawClient::v2(address);
    client.command("AUTH", Some(SECRET.as_bytes()));
    assert!(matches!(client.frame(), Frame::Response(_)));
    client
}

/// The address of a node's port, as gossip announces it.
fn address_of(recorder: &Recorder) -> String {
    format!("127.0.0.1:{}", recorder.port)
}

#[test]
fn the_plain_ports_of_a_node_that_requires_tls_see_no_secret_and_no_message() {
    let files = files();
    let flags = [&tls_flags(&files)[..], &auth_flags(&files)];
    let (node, plain) = recorded_node(&flags, &["-tls-required=true"], None);
    let lookup = Recorder::before(node.lookup_http());
    let (_program, [_, http]) = gateway_before(&files, &address_of(&lookup));
    assert_eq!(ask(&http, "POST", "/pub?topic=t", BODY).text(), "OK");
    assert_eq!(ask(&http, "GET", "/stats?format=json", "").json()["topics"][0]["depth"], 1);
    assert_eq!(ask(&http, "POST", &format!("{TAKE}&format=raw&wait=1m"), "").text(), BODY);
    plain.assert_saw_no(&[SECRET, BODY]);
    lookup.assert_saw_no(&[SECRET]);
}

/// Takes and finishes a message of `far` through a node that requires TLS.
fn take_through_strict_node(files: &Certificates, flags: &[&[String]], far: &Nsqd, at: &Recorder) {
    let (near, _) = recorded_node(flags, &["-tls-required=true"], Some(far));
    let outside = gateway(&near, "HTTP");
    let post = |path: &str| {
        let wire = TcpStream::connect(&outside).expect("a connection");
        let mut stream = files.client(wire, &rustls::version::TLS13, false);
        let head = format!("Host: h\r\nConnection: close\r\nAuthorization: Bearer {SECRET}");
        write!(stream, "POST {path} HTTP/1.1\r\n{head}\r\n\r\n").expect("a request");
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        let body = answer.split_once("\r\n\r\n").expect("an answer").1;
        serde_json::from_str::<Value>(body).expect("JSON")
    };
    let taken = post(&format!("{TAKE}&wait=1m"));
    assert_eq!(taken["messages"][0]["body"], BODY, "{taken}");
    let receipt = taken["messages"][0]["receipt"].as_str().expect("a receipt");
    assert_eq!(post(&format!("/message/finish?receipt={receipt}"))["done"], 1);
    at.assert_saw_no(&[SECRET]);
}

#[test]
fn a_node_that_requires_tls_uses_it_with_one_that_only_offers_it() {
    let files = files();
    let flags = [&tls_flags(&files)[..], &auth_flags(&files)];
    let (far, plain) = recorded_node(&flags, &[], None);
    assert_eq!(ask(&gateway(&far, "HTTP"), "POST", "/pub?topic=t", BODY).text(), "OK");
    take_through_strict_node(&files, &flags, &far, &plain);
    plain.assert_saw_no(&["/message/"]);
}

#[test]
fn without_secrets_a_node_that_requires_tls_takes_from_one_that_has_none_yet() {
    let files = files();
    let (far, plain) = recorded_node(&[], &[], None);
    assert_eq!(ask(&gateway(&far, "HTTP"), "POST", "/pub?topic=t", BODY).text(), "OK");
    take_through_strict_node(&files, &[&tls_flags(&files)], &far, &plain);
}

#[test]
fn a_take_names_the_alert_of_a_node_that_needs_a_client_certificate() {
    let files = files();
    let policy = ["-tls-client-auth-policy=require-verify"];
    let (far, _plain) = recorded_node(&[&tls_flags(&files)], &policy, None);
    let seed = format!("-gossip-seed-address={}", far.gossip());
    let near = Nsqd::start(&[&seed, &files.flag("tls-root-ca-file", "ca.pem")]);
    let wire = TcpStream::connect(gateway(&far, "HTTP")).expect("a connection");
    let mut stream = files.client(wire, &rustls::version::TLS13, true);
    let publish = "POST /pub?topic=t HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nx";
    stream.write_all(publish.as_bytes()).expect("a request");
    eventually("the take tells why it has no message", || {
        let answer = near.post(TAKE, b"");
        answer.status == 503 && answer.text().contains("alert: CertificateRequired")
    });
}

/// A server that has registered with the topic under the host name of the members. It has no TLS,
/// and asks for a secret on both ports.
struct Registered {
    tcp: Recorder,
    http: Recorder,
    _registration: TcpStream,
}

impl Registered {
    fn at(node: &Nsqd) -> Self {
        let terms = br#"{"tls_v1":false,"auth_required":true}"#;
        let length = u32::try_from(terms.len() + 4).expect("a short frame");
        let tcp = Recorder::answering([&length.to_be_bytes()[..], &[0; 4], terms].concat());
        let challenge = "HTTP/1.1 401 X\r\nConnection: close\r\nContent-Length: 15\r\n\r\n";
        let http = Recorder::answering(format!(r#"{challenge}{{"message":"X"}}"#).into());
        let identity = json!({
            "broadcast_address": "127.0.0.1", "hostname": "stock", "version": "1.3.0+grapevine",
            "tcp_port": tcp.port, "http_port": http.port,
        });
        let identify = command("IDENTIFY", Some(identity.to_string().as_bytes()));
        let mut registration = TcpStream::connect(node.lookup_tcp()).expect("a connection");
        let commands = [&b"  V1"[..], &identify, b"REGISTER t c\n"].concat();
        registration.write_all(&commands).expect("a registration");
        let listed = || get(&node.lookup_http(), "/lookup?topic=t").expect("an answer").text();
        eventually("the server is listed", || listed().contains(r#""stock""#));
        Self { tcp, http, _registration: registration }
    }
}

#[test]
fn a_server_that_has_merely_registered_gets_no_secret_on_any_path() {
    let files = files();
    let auth = auth_flags(&files);
    let node = Nsqd::start(&[&auth[0], &auth[1], PORTS[0], PORTS[1]]);
    assert_eq!(ask(&node.http(), "POST", "/pub?topic=t", "x").text(), "OK");
    let stranger = Registered::at(&node);
    let (_program, standalone) = gateway_before(&files, &node.lookup_http());
    let folder = tempfile::tempdir().expect("temporary folder");
    let program = folder.path().join("nsqadmin");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
    let admin = Stock::nsqadmin_with(&program, &[node.lookup_http()], &[&auth[0], &auth[1]]);
    for (address, path) in [(admin.http(), "/api/topics/t"), (&node.http(), "/admin/api/topics/t")]
    {
        assert_eq!(ask(address, "GET", path, "").json()["depth"], 1, "the member is asked");
    }
    let mut topics = command_of(env!("CARGO_BIN_EXE_grapevine"));
    topics.args(["topics", &format!("-nsqd-http-address={}", node.lookup_http())]);
    topics.env("GRAPEVINE_SECRET", SECRET);
    crate::support::run_to_exit(topics);
    assert_eq!(ask(&node.http(), "POST", &format!("{TAKE}&count=2"), "").status, 200);

    let gateways = [[gateway(&node, "TCP"), gateway(&node, "HTTP")], standalone];
    for [tcp, _] in &gateways {
        let mut client = subscribed(authenticated(tcp), 9);
        eventually("the member's messages arrive", || {
            ask(&node.http(), "POST", "/pub?topic=t", "x");
            matches!(client.frame_or_silence(Duration::from_millis(200)), Frame::Message { .. })
        });
    }
    ask(&node.http(), "POST", "/drain", "");
    for [tcp, http] in &gateways {
        ask(http, "GET", "/stats", "");
        let publishes = || stranger.http.text().matches("POST /pub").count();
        let before = publishes();
        eventually("the publish goes there", || {
            let status = ask(http, "POST", "/pub?topic=t", "x").status;
            assert_ne!(status, 401, "the client's secret is valid");
            publishes() > before
        });
        let mut client = authenticated(tcp);
        client.command("PUB t", Some(b"x"));
        let is_told = |text: &str| text.contains("only members of the cluster");
        assert!(matches!(client.frame(), Frame::Error(text) if is_told(&text)));
    }
    stranger.tcp.assert_saw_no(&[SECRET]);
    stranger.http.assert_saw_no(&[SECRET]);
}

#[test]
fn sub_gives_no_secret_to_a_server_that_has_merely_registered_and_goes_on_without_it() {
    let files = files();
    let auth = auth_flags(&files);
    let node = Nsqd::start(&[&auth[0], &auth[1], "-max-heartbeat-interval=10s"]);
    let stranger = Registered::at(&node);
    let mut sub = command_of(env!("CARGO_BIN_EXE_grapevine"));
    sub.args(["sub", "-n=1", "t/c", &format!("-nsqd-http-address={}", node.http())]);
    sub.env("GRAPEVINE_SECRET", SECRET);
    let sub = std::thread::spawn(|| crate::support::run_to_exit(sub));
    eventually("it is dialled", || stranger.tcp.text().contains("grapevine-sub"));
    ask(&node.http(), "POST", "/pub?topic=t", "x");
    assert_eq!(sub.join().expect("no panic").stdout, "x\n");
    stranger.tcp.assert_saw_no(&[SECRET]);
    assert!(!stranger.http.text().contains(SECRET));
}

#[test]
fn with_a_ca_no_secret_goes_to_a_lookup_without_tls() {
    let files = files();
    let lookup = Recorder::answering(
        b"HTTP/1.1 401 X\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".into(),
    );
    let ports = [Port::reserve(), Port::reserve()];
    let mut gateway = vec!["gateway".to_owned(), "-tls-required=true".to_owned()];
    gateway.push(files.flag("auth-file", "auth"));
    gateway.push(format!("-gateway-tcp-address={}", ports[0].address()));
    gateway.push(format!("-gateway-http-address={}", ports[1].address()));
    for words in [gateway, vec!["nsq_tail".to_owned(), "-topic=t".to_owned()]] {
        let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
        command.args(words).arg(format!("-lookupd-http-address={}", address_of(&lookup)));
        command.env("GRAPEVINE_SECRET", SECRET);
        command.env("GRAPEVINE_TLS_ROOT_CA_FILE", files.path("ca.pem"));
        command.env("GRAPEVINE_TLS_CERT", files.path("server.pem"));
        command.env("GRAPEVINE_TLS_KEY", files.path("server.key"));
        let running = Running::start(command);
        eventually("the cause is logged", || running.log().contains("offers no TLS"));
        lookup.assert_saw_no(&[SECRET]);
    }
}

#[test]
fn a_gateway_that_requires_tls_refuses_a_node_without_it() {
    let files = files();
    let node = Nsqd::start(&[&files.flag("auth-file", "auth")]);
    let plain = Recorder::before(node.tcp());
    let flags = [
        format!("-nsqd-tcp-address={}", address_of(&plain)),
        files.flag("tls-cert", "server.pem"),
        files.flag("tls-key", "server.key"),
        files.flag("auth-file", "auth"),
        "-tls-required=tcp-https".into(),
    ];
    let (_program, [tcp, _]) = program_with(&flags.each_ref().map(String::as_str));
    let stream = TcpStream::connect(tcp).expect("a connection");
    let mut first = RawClient::over(stream.try_clone().expect("a handle"));
    first.send(b"  V2");
    first.command("IDENTIFY", Some(br#"{"feature_negotiation":true,"tls_v1":true}"#));
    first.frame();
    let mut client = RawClient::over(files.client(stream, &rustls::version::TLS13, false));
    client.expect_ok();
    client.command("AUTH", Some(SECRET.as_bytes()));
    client.frame();
    client.command("PUB t", Some(BODY.as_bytes()));
    assert!(matches!(client.frame(), Frame::Error(text) if text.contains("offers no TLS")));
    plain.assert_saw_no(&[SECRET, BODY]);
}

#[test]
fn a_node_without_roles_passes_the_secret_of_a_take_on_or_reports_the_refusal() {
    let files = files();
    let auth = auth_flags(&files);
    let far = Nsqd::start(&[&auth[0], &auth[1]]);
    assert_eq!(ask(&far.http(), "POST", "/pub?topic=t", BODY).text(), "OK");
    let near = Nsqd::start(&[&format!("-gossip-seed-address={}", far.gossip())]);
    eventually("a take without a secret is refused", || near.post(TAKE, b"").status == 403);
    assert_eq!(ask(&near.http(), "POST", &format!("{TAKE}&format=raw&wait=1m"), "").text(), BODY);
}

#[test]
fn a_gateway_that_requires_tls_answers_only_lookups_and_probes_without_it() {
    let files = files();
    let flags = [&tls_flags(&files)[..], &auth_flags(&files)];
    let (node, _) = recorded_node(&flags, &["-tls-required=true"], None);
    let address = gateway(&node, "HTTP");
    let status = |method, path, headers| {
        request(&address, method, path, headers, b"x").expect("an answer").status
    };
    assert_eq!(status("GET", "/lookup?topic=t", &[]), 200);
    assert_eq!(status("GET", "/health/ready", &[]), 200);
    assert_eq!(status("GET", "/stats", &[]), 403);
    assert_eq!(status("POST", "/pub?topic=t", &[]), 403);
    // Commands ask in this way before they send a secret.
    assert_eq!(status("GET", "/ping", &["X-NSQ-TLS: 1"]), 403);
}
