//! Nodes and gateways with every guard on, and the files that let a client in.

use std::path::PathBuf;
use std::process::Command;

use grapevine_client::Options;
use rustls::version::TLS13;

use crate::support::{
    Certificates, Nsqd, Port, Response, Running, command_of, connect, eventually, eventually_ok,
    request_over, run_to_exit,
};

/// The beginning of every secret. The name of its client follows.
pub(super) const SECRET_PREFIX: &str = "very-secret-word-of-";

/// The clients of the auth file, each with its roles and whether it has a permit for all topics.
/// Nothing is open to everyone.
const CLIENTS: [(&str, &str, bool); 4] =
    [("operator", ADMIN, true), ("ann", ADMIN, false), ("service", "", true), ("guest", "", false)];

const ADMIN: &str = "http = ['admin']\n";

const PERMIT: &str =
    "[[client.permit]]\ntopic = '.*'\nchannels = ['.*']\npermissions = ['subscribe', 'publish']\n";

/// Certificates, the auth file, and a file with the secret of each client under its name.
pub(super) struct Files(Certificates);

impl Files {
    pub(super) fn new() -> Self {
        let files = Self(Certificates::new());
        let mut auth = String::new();
        for (name, roles, has_permit) in CLIENTS {
            let secret = format!("{SECRET_PREFIX}{name}");
            files.write(name, &secret);
            auth += &format!("[[client]]\nsecret = '{secret}'\nidentity = '{name}'\n");
            auth += roles;
            auth += if has_permit { PERMIT } else { "" };
        }
        files.write("auth.toml", &auth);
        files
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }

    /// Replaces a file at once, so that no node reads half of it.
    pub(super) fn write(&self, name: &str, text: &str) {
        let new = self.path("new");
        std::fs::write(&new, text).expect("a file");
        std::fs::rename(new, self.path(name)).expect("a file");
    }

    pub(super) fn flag(&self, flag: &str, name: &str) -> String {
        self.0.flag(flag, name)
    }

    /// The flags that turn TLS, AUTH and roles on in a node or a gateway.
    pub(super) fn server_flags(&self) -> Vec<String> {
        vec![
            self.flag("tls-root-ca-file", "ca.pem"),
            self.flag("tls-cert", "server.pem"),
            self.flag("tls-key", "server.key"),
            self.flag("auth-file", "auth.toml"),
            "-tls-required=true".to_owned(),
            "-tls-client-auth-policy=require-verify".to_owned(),
            "-http-auth".to_owned(),
        ]
    }

    /// The flags of a command: the CA, the certificate, its key, and the secret of `client`.
    pub(super) fn client_flags(&self, client: &str) -> [String; 4] {
        [
            self.flag("tls-root-ca-file", "ca.pem"),
            self.flag("tls-cert", "client.pem"),
            self.flag("tls-key", "client.key"),
            self.flag("secret-file", client),
        ]
    }

    /// The options of a program that uses the client library.
    pub(super) fn options(&self) -> Options {
        let auth_secret = format!("{SECRET_PREFIX}service");
        let mut options = Options { tls_v1: true, auth_secret, ..Options::default() };
        let files =
            [("tls_root_ca_file", "ca.pem"), ("tls_cert", "client.pem"), ("tls_key", "client.key")];
        for (option, name) in files {
            options.set(&format!("{option},{}", self.path(name).display())).expect("an option");
        }
        options
    }

    /// Sends a request over TLS, with the secret of `client`. Each status but 200 is an error.
    pub(super) fn https(
        &self,
        client: &str,
        address: &str,
        request: &str,
        body: &str,
    ) -> Result<Response, String> {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let header = format!("Authorization: Bearer {SECRET_PREFIX}{client}");
        let answer = connect(address).and_then(|wire| {
            let stream = self.0.client(wire, &TLS13, true);
            request_over(stream, address, method, path, &[&header], body.as_bytes())
        });
        match answer {
            Ok(answer) if answer.status == 200 => Ok(answer),
            Ok(answer) => Err(format!("{request} at {address}: {}", answer.text())),
            Err(error) => Err(format!("{request} at {address}: {error}")),
        }
    }
}

/// `grapevine` with the words of `line`, and without the variables of whoever runs the tests.
pub(super) fn grapevine(line: &str) -> Command {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(line.split_whitespace());
    for name in ["TLS_ROOT_CA_FILE", "TLS_CERT", "TLS_KEY", "SECRET_FILE", "SECRET"] {
        command.env_remove(format!("GRAPEVINE_{name}"));
    }
    command
}

/// Runs a command. Returns its standard output if it succeeds, and otherwise all that it has said.
pub(super) fn output_of(command: Command) -> Result<String, String> {
    let line = format!("{:?}", Vec::from_iter(command.get_args()));
    let outcome = run_to_exit(command);
    match outcome.code {
        Some(0) => Ok(outcome.stdout),
        code => {
            Err(format!("{}{}({line} has ended with {code:?})", outcome.stdout, outcome.stderr))
        }
    }
}

/// The two ports of a gateway.
pub(super) struct GatewayPorts {
    tcp: Port,
    https: Port,
}

impl GatewayPorts {
    pub(super) fn reserve() -> Self {
        Self { tcp: Port::reserve(), https: Port::reserve() }
    }

    pub(super) fn flags(&self) -> [String; 2] {
        [
            format!("-gateway-tcp-address={}", self.tcp()),
            format!("-gateway-http-address={}", self.https()),
        ]
    }

    pub(super) fn tcp(&self) -> String {
        self.tcp.address()
    }

    pub(super) fn https(&self) -> String {
        self.https.address()
    }
}

/// A node with its HTTPS port and a gateway.
pub(super) struct Node {
    nsqd: Nsqd,
    https: Port,
    gateway: GatewayPorts,
}

impl Node {
    /// Starts a node with TLS, AUTH, roles and these `flags`, and waits until it answers.
    pub(super) fn start(files: &Files, flags: &[String]) -> Self {
        let (https, gateway) = (Port::reserve(), GatewayPorts::reserve());
        let own = [format!("-https-address={}", https.address())];
        let flags = [&files.server_flags()[..], &own, &gateway.flags(), flags].concat();
        let mut nsqd = Nsqd::prepare(&Vec::from_iter(flags.iter().map(String::as_str)));
        nsqd.launch_without_waiting();
        eventually_ok("the node answers", || {
            files.https("operator", &https.address(), "GET /stats", "")
        });
        Self { nsqd, https, gateway }
    }

    pub(super) const fn nsqd(&self) -> &Nsqd {
        &self.nsqd
    }

    pub(super) fn https(&self) -> String {
        self.https.address()
    }

    pub(super) const fn gateway(&self) -> &GatewayPorts {
        &self.gateway
    }

    /// The flag that makes a command ask this node.
    pub(super) fn flag(&self) -> String {
        format!("-nsqd-http-address={}", self.nsqd.http())
    }
}

/// Three nodes with two replicas of each message, and a standalone gateway.
pub(super) struct Guarded {
    _standalone: Running,
    standalone_ports: GatewayPorts,
    nodes: Vec<Node>,
    files: Files,
}

impl Guarded {
    /// `keys`: the first content of the key file.
    pub(super) fn start(keys: &str) -> Self {
        let files = Files::new();
        files.write("keys.toml", keys);
        let mut nodes = Vec::<Node>::new();
        for id in 0..3 {
            let mut flags = vec![files.flag("gossip-key-file", "keys.toml")];
            flags.extend([format!("-node-id={id}"), "-replicas=2".to_owned()]);
            // A message whose answer is lost with its connection comes again after this time.
            flags.push("-msg-timeout=10s".to_owned());
            flags.extend(
                nodes.first().map(|it| format!("-gossip-seed-address={}", it.nsqd.gossip())),
            );
            nodes.push(Node::start(&files, &flags));
        }
        let standalone_ports = GatewayPorts::reserve();
        let mut gateway = grapevine("gateway -msg-timeout=10s");
        gateway.args(files.server_flags()).args(standalone_ports.flags());
        gateway.arg(files.flag("secret-file", "guest"));
        gateway.args(nodes.iter().map(|it| format!("-lookupd-http-address={}", it.nsqd.http())));
        let cluster = Self { _standalone: Running::start(gateway), standalone_ports, nodes, files };
        for node in &cluster.nodes {
            eventually("each node knows the others", || {
                cluster.try_at(node, "members").is_ok_and(|it| it.matches("alive").count() == 3)
            });
        }
        eventually_ok("the standalone gateway finds the nodes", || {
            cluster.files.https("guest", &cluster.standalone().https(), "GET /health/ready", "")
        });
        cluster
    }

    pub(super) const fn files(&self) -> &Files {
        &self.files
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(super) const fn standalone(&self) -> &GatewayPorts {
        &self.standalone_ports
    }

    /// A command with the operator's CA, certificate and secret.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = grapevine(line);
        command.args(self.files.client_flags("operator"));
        command
    }

    /// Runs such a command with the address of `node`; see [`output_of`].
    pub(super) fn try_at(&self, node: &Node, line: &str) -> Result<String, String> {
        output_of(self.command(&format!("{line} {}", node.flag())))
    }
}
