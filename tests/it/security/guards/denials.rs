//! How commands get their CA, certificate and secret, and what they say if one is missing or wrong.

use super::cluster::{Files, GatewayPorts, Node, SECRET_PREFIX, grapevine, output_of};
use crate::support::{Frame, Nsqd, RawClient, Running, eventually, eventually_ok};

/// Command lines that need more than a secret without roles and permits.
const LINES: [&str; 20] = [
    "status",
    "status -wait",
    "topics",
    "members",
    "key status",
    "pub t body",
    "sub t/c",
    "create t/d",
    "peek t/c",
    "seek t/c oldest",
    "pause t/c",
    "resume t/c",
    "empty -yes t/c",
    "delete -yes t/c",
    "dead make -id=0123456789abcdef t/c",
    "policy get",
    "drain 127.0.0.1",
    "backup",
    "bench",
    "simulate what-if",
];

/// A node with the channel `t/c`.
struct Bench {
    node: Node,
    files: Files,
}

impl Bench {
    fn start(flags: &[String]) -> Self {
        let files = Files::new();
        let bench = Self { node: Node::start(&files, flags), files };
        bench.run("create t/c", &bench.files.client_flags("operator")).expect("a channel");
        bench
    }

    fn run(&self, line: &str, flags: &[String]) -> Result<String, String> {
        let mut command = grapevine(line);
        command.arg(self.node.flag()).args(flags);
        output_of(command)
    }
}

/// Checks that a command has failed with `advice`, and has blamed neither the port nor the node.
#[track_caller]
fn assert_advises(result: Result<String, String>, advice: &str) {
    let said = result.expect_err(advice);
    let is_misleading = ["usually 4151", "unhealthy", "Check the process", "--config"];
    let is_misleading = is_misleading.iter().any(|words| said.contains(words));
    assert!(said.contains(advice) && !is_misleading, "{advice:?} is wanted: {said}");
}

#[test]
fn each_command_names_the_flag_that_is_missing_or_wrong() {
    let bench = Bench::start(&[]);
    let [ca, certificate, key, secret] = bench.files.client_flags("operator");
    let strangers = Files::new();
    strangers.write("wrong", "a wrong secret");
    let [other_ca, other_certificate, other_key, wrong] = strangers.client_flags("wrong");
    let guest = bench.files.flag("secret-file", "guest");
    for line in LINES {
        let lacks =
            if line.starts_with("sub") { "needs a [[client.permit]]" } else { "add the role" };
        for (flags, advice) in [
            (vec![&other_ca, &certificate, &key, &secret], "name its CA with -tls-root-ca-file"),
            (vec![&ca, &secret], "name one with -tls-cert and -tls-key"),
            (vec![&ca, &other_certificate, &other_key, &secret], "rejects the certificate"),
            (vec![&ca, &certificate, &key], "name a file with your secret with -secret-file"),
            (vec![&ca, &certificate, &key, &wrong], "does not accept the secret"),
            (vec![&ca, &certificate, &key, &guest], lacks),
        ] {
            assert_advises(bench.run(line, &Vec::from_iter(flags.into_iter().cloned())), advice);
        }
    }
    let mut by_name =
        grapevine(&format!("status {}", bench.node.flag().replace("127.0.0.1", "localhost")));
    by_name.args([ca, certificate, key, secret]);
    assert_advises(output_of(by_name), "certificate is for other names");
}

#[test]
fn status_does_not_blame_nodes_that_only_a_lookup_has_named_to_it() {
    let bench = Bench::start(&[]);
    let lookup = bench.node.nsqd().lookup_http();
    let [ca, _, _, secret] = bench.files.client_flags("operator");
    for line in ["status", "status -wait"] {
        let mut status = grapevine(&format!("{line} -nsqd-http-address={lookup}"));
        status.args([&ca, &secret]);
        assert_advises(output_of(status), "name one with -tls-cert and -tls-key");
    }
}

#[test]
fn sub_tells_an_admin_that_it_needs_a_permit() {
    let bench = Bench::start(&[]);
    for line in ["sub t/c", "sub t", "sub new/c"] {
        assert_advises(bench.run(line, &bench.files.client_flags("ann")), "[[client.permit]]");
    }
}

#[test]
fn variables_stand_in_for_the_flags_and_flags_win() {
    let bench = Bench::start(&[]);
    let with_variables = |line: &str, secret: &str| {
        let mut command = grapevine(&format!("{line} {}", bench.node.flag()));
        command.env("GRAPEVINE_TLS_ROOT_CA_FILE", bench.files.path("ca.pem"));
        command.env("GRAPEVINE_TLS_CERT", bench.files.path("client.pem"));
        command.env("GRAPEVINE_TLS_KEY", bench.files.path("client.key"));
        command.env("GRAPEVINE_SECRET_FILE", bench.files.path(secret));
        command.env("GRAPEVINE_SECRET", "the file goes first");
        command
    };
    output_of(with_variables("pub t hello", "service")).expect("a publish");
    assert_eq!(output_of(with_variables("sub -n=1 t/c", "service")).as_deref(), Ok("hello\n"));
    let error = output_of(with_variables("topics", "nobody")).expect_err("there is no such file");
    assert!(error.starts_with("GRAPEVINE_SECRET_FILE \""), "{error}");
    let mut topics = with_variables("topics", "nobody");
    topics.arg(bench.files.flag("secret-file", "operator"));
    output_of(topics).expect("the flag wins");
}

#[test]
fn sub_uses_tls_by_itself_where_a_node_requires_it() {
    for required in ["true", "tcp-https"] {
        let flags = [format!("-tls-required={required}"), "-tls-client-auth-policy=".to_owned()];
        let bench = Bench::start(&flags);
        bench.run("pub t hello", &bench.files.client_flags("operator")).expect("a publish");
        let sub = |ca: &str| {
            let mut sub = grapevine(&format!("sub -n=1 t/c {}", bench.node.flag()));
            sub.env("GRAPEVINE_SECRET", format!("{SECRET_PREFIX}service"));
            sub.env("SSL_CERT_FILE", bench.files.path(ca));
            output_of(sub)
        };
        assert_advises(sub("client.pem"), "name its CA with -tls-root-ca-file");
        assert_eq!(sub("ca.pem").as_deref(), Ok("hello\n"), "{required}");
    }
}

#[test]
fn sub_needs_no_ca_where_tls_is_optional() {
    let files = Files::new();
    let [certificate, key] = [("tls-cert", "server.pem"), ("tls-key", "server.key")]
        .map(|(flag, name)| files.flag(flag, name));
    let node = Nsqd::start(&[&certificate, &key, "-https-address=127.0.0.1:0"]);
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"hello");
    let sub = grapevine(&format!("sub -n=1 t/c -nsqd-http-address={}", node.http()));
    assert_eq!(output_of(sub).as_deref(), Ok("hello\n"));
}

#[test]
fn a_secret_travels_with_tls_also_where_that_is_optional() {
    let flags = ["-tls-required=false".to_owned(), "-tls-client-auth-policy=".to_owned()];
    let bench = Bench::start(&flags);
    for line in ["pub t hello", "sub -n=1 t/c"] {
        let run = |ca: &str| {
            let mut command = grapevine(&format!("{line} {}", bench.node.flag()));
            command.env("GRAPEVINE_SECRET", format!("{SECRET_PREFIX}service"));
            command.env("SSL_CERT_FILE", bench.files.path(ca));
            output_of(command)
        };
        assert_advises(run("client.pem"), "name its CA with -tls-root-ca-file");
        run("ca.pem").expect(line);
    }
}

#[test]
fn with_a_ca_file_a_tool_refuses_a_node_without_tls_unless_it_is_told_otherwise() {
    let files = Files::new();
    let node = Nsqd::start(&[]);
    node.post_ok("/pub?topic=t", b"hello");
    let tail = |flags: &[&str]| {
        let mut tail =
            grapevine(&format!("nsq_tail -n=1 -topic=t -nsqd-tcp-address={}", node.tcp()));
        tail.arg(files.flag("tls-root-ca-file", "ca.pem")).args(flags);
        output_of(tail)
    };
    assert_advises(tail(&[]), "go only to nodes with TLS");
    assert_eq!(tail(&["-consumer-opt=tls_v1,false"]).as_deref(), Ok("hello\n"));
}

#[test]
fn a_node_that_requires_tls_invites_no_secret_without_it() {
    let bench = Bench::start(&[]);
    for asks_for_tls in [false, true] {
        let mut client = RawClient::v2(&bench.node.nsqd().tcp());
        let identify = format!(r#"{{"feature_negotiation":true,"tls_v1":{asks_for_tls}}}"#);
        client.command("IDENTIFY", Some(identify.as_bytes()));
        let Frame::Response(answer) = client.frame() else { panic!("no answer to IDENTIFY") };
        let answer: serde_json::Value = serde_json::from_slice(&answer).expect("JSON");
        assert_eq!(answer["auth_required"], asks_for_tls);
    }
}

#[test]
fn pub_and_sub_work_through_a_gateway() {
    let bench = Bench::start(&[]);
    let run = |line: &str| {
        let address = bench.node.gateway().https();
        let mut command = grapevine(&format!("{line} -nsqd-http-address={address}"));
        command.args(bench.files.client_flags("service"));
        output_of(command)
    };
    run("pub t hello").expect("a publish");
    assert_eq!(run("sub -n=1 t/c").as_deref(), Ok("hello\n"));
}

#[test]
fn a_standalone_gateway_uses_its_secret_for_lookups_and_says_if_it_lacks_one() {
    let bench = Bench::start(&[]);
    let start = |ports: &GatewayPorts, secret: &str| {
        let lookup = bench.node.nsqd().http();
        let mut gateway = grapevine(&format!("gateway -lookupd-http-address={lookup}"));
        gateway.args(bench.files.server_flags()).args(ports.flags());
        gateway.env("GRAPEVINE_SECRET", secret);
        Running::start(gateway)
    };
    let ports = [GatewayPorts::reserve(), GatewayPorts::reserve()];
    let without = start(&ports[0], "");
    eventually("the log names the flag", || without.log().contains("-secret-file"));
    let _with = start(&ports[1], &format!("{SECRET_PREFIX}guest"));
    eventually_ok("the gateway finds the node", || {
        bench.files.https("service", &ports[1].https(), "POST /pub?topic=t", "hello")
    });
}
