//! The options of `grapevine gateway`.

use std::net::Ipv4Addr;
use std::sync::Arc;

use clap::{Arg, CommandFactory as _, Parser};

use super::secret_flag::{TLS_VARIABLES, variable};
use super::{
    Address, Basics, Live, LogFormat, Options, SecretFlag, ServerOptions, go_flags, is_host_port,
};

/// Beginnings of the names of the flags that a gateway has in common with a node.
const SHARED: [&str; 22] = [
    "gateway-",
    "tls-",
    "auth-",
    "http-auth",
    "http-client-",
    "msg-timeout",
    "max-msg-",
    "max-req-timeout",
    "max-defer-timeout",
    "max-body-size",
    "max-heartbeat-interval",
    "max-rdy-count",
    "max-output-buffer-",
    "min-output-buffer-timeout",
    "output-buffer-timeout",
    "deflate",
    "max-deflate-level",
    "snappy",
    "topology-",
    "drain-on-stop",
    "stop-wait",
    "log-format",
];

/// Here the ports are on by default.
const PORTS: [(&str, &str); 2] =
    [("gateway-tcp-address", "0.0.0.0:4155"), ("gateway-http-address", "0.0.0.0:4156")];

fn is_shared(flag: &str) -> bool {
    SHARED.iter().any(|start| flag.starts_with(start))
}

fn shared_flags() -> Vec<Arg> {
    let node = Options::command();
    let shared = node.get_arguments().filter(|arg| arg.get_long().is_some_and(is_shared));
    let here = |arg: Arg| match PORTS.iter().find(|(flag, _)| arg.get_long() == Some(flag)) {
        Some((_, address)) => arg.default_value(address),
        None if arg.get_long() == Some("drain-on-stop") => {
            arg.help("how long a stop waits for the answers of consumers; 2s at least")
        }
        None => arg,
    };
    shared.cloned().map(here).collect()
}

/// Options of a gateway without a node: where the nodes are, and the flags of a node's client port.
#[derive(Clone, Debug, Parser)]
#[command(name = "gateway", args = shared_flags())]
#[command(before_help = "grapevine gateway -lookupd-http-address=n1:4161")]
#[command(mut_arg("log_prefix", |arg| arg.default_value("[gateway] ")))]
pub struct GatewayOptions {
    /// The flags that all servers have.
    #[command(flatten)]
    pub basics: Basics,
    /// host:port of the HTTP port of any node, or of an nsqlookupd (may be given multiple times)
    #[arg(long = "lookupd-http-address")]
    pub lookups: Vec<String>,
    /// host:port of a node that is used without a lookup (may be given multiple times)
    #[arg(long = "nsqd-tcp-address")]
    pub nodes: Vec<String>,
    /// The gateway's own secret, for its lookups.
    #[command(flatten)]
    pub secret: SecretFlag,
    /// The level of the log.
    #[arg(skip)]
    pub live: Arc<Live>,
}

impl GatewayOptions {
    /// The shared flags, as the options of a node.
    ///
    /// # Errors
    ///
    /// They do not fit each other.
    pub fn of_port(&self) -> Result<Options, String> {
        let mut given = self.basics.given.clone();
        given.retain(|flag, _| is_shared(flag));
        for (flag, name) in TLS_VARIABLES {
            if let Some(path) = variable(name)? {
                given.entry(flag.to_owned()).or_insert_with(|| vec![path]);
            }
        }
        // If one port is kept from the network, the other one is too unless it is named.
        let mut named = PORTS.iter().filter_map(|(flag, _)| given.get(*flag)?.last());
        let local = named.find_map(|address| match Address::from(address.as_str()) {
            Address::Unix(_) => Some(Ipv4Addr::LOCALHOST.into()),
            address => address.loopback(),
        });
        for (flag, default) in PORTS {
            let default = Address::from(default);
            let address = local.map_or_else(|| default.clone(), |ip| default.at(ip));
            given.entry(flag.to_owned()).or_insert_with(|| vec![address.to_string()]);
        }
        let flags = given.iter().flat_map(|(flag, all)| all.iter().map(move |one| (flag, one)));
        let flags = Vec::from_iter(flags.map(|(flag, value)| (flag.clone(), value.clone())));
        let mut options: Options = go_flags::values(&flags).map_err(|error| error.to_string())?;
        options.basics.given = given;
        options.validate().map(|()| options)
    }
}

impl ServerOptions for GatewayOptions {
    fn log_format(&self) -> LogFormat {
        self.of_port().map_or(LogFormat::Text, |options| options.log_format)
    }

    fn basics(&mut self) -> &mut Basics {
        &mut self.basics
    }

    fn live(&self) -> &Arc<Live> {
        &self.live
    }

    fn warnings(&self) -> Vec<&'static str> {
        let open = self.of_port().ok().and_then(|options| options.open_gateway());
        self.basics.warning().into_iter().chain(open).collect()
    }

    fn check(&mut self) -> Result<(), String> {
        if self.lookups.is_empty() && self.nodes.is_empty() {
            return Err("--lookupd-http-address or --nsqd-tcp-address is required".to_owned());
        }
        if let Some(node) = self.nodes.iter().find(|node| !is_host_port(node)) {
            return Err(super::validate::malformed("nsqd-tcp-address", node));
        }
        self.secret.check()?;
        let port = self.of_port()?;
        let checks_clients = port.has_auth() || port.tls_client_auth_policy == "require-verify";
        if !port.tls_cert.is_empty() && !port.tls_root_ca_file.is_empty() && !checks_clients {
            return Err(
                "with --tls-root-ca-file the nodes are shown --tls-cert, and every client \
                        would have its rights; add --tls-client-auth-policy=require-verify, \
                        --auth-file or --auth-http-address"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Invocation, OptionsError};

    fn parse(line: &str) -> Result<Invocation<GatewayOptions>, OptionsError> {
        GatewayOptions::parse_like_go(line.split_whitespace().map(ToOwned::to_owned))
    }

    #[test]
    fn the_flags_of_a_client_port_are_those_of_a_node() {
        let line = "-nsqd-tcp-address=a:1 -max-rdy-count=7 -snappy=false -gateway-http-address=";
        let Ok(Invocation::Run(options, _)) = parse(line) else { panic!("{line}") };
        let port = options.of_port().unwrap();
        assert_eq!((port.max_rdy_count, port.snappy), (7, false));
        assert_eq!(port.gateway_tcp_address.port(), Some(4155));
        assert!(port.gateway_http_address.is_off());
        assert!(matches!(parse("-data-path=x"), Err(OptionsError::Usage(_))));
    }

    #[test]
    fn a_port_that_is_not_named_follows_the_other_one_to_loopback() {
        for (tcp, http) in [("127.0.0.2:1", "127.0.0.2:4156"), ("192.0.2.1:1", "0.0.0.0:4156")] {
            let line = format!("-nsqd-tcp-address=a:1 -gateway-tcp-address={tcp}");
            let Ok(Invocation::Run(options, _)) = parse(&line) else { panic!("{line}") };
            assert_eq!(options.of_port().unwrap().gateway_http_address.to_string(), http);
        }
    }

    #[test]
    fn a_gateway_needs_nodes_and_lends_no_certificate() {
        let files = "-tls-cert=Cargo.toml -tls-key=Cargo.toml -tls-root-ca-file=Cargo.toml";
        for (line, flag) in [
            (String::new(), "--lookupd-http-address"),
            ("-nsqd-tcp-address=a".to_owned(), "--nsqd-tcp-address"),
            (format!("-nsqd-tcp-address=a:1 {files}"), "--tls-client-auth-policy"),
        ] {
            let Err(OptionsError::Fatal { reason, .. }) = parse(&line) else { panic!("{line}") };
            assert!(reason.contains(flag), "{reason}");
        }
    }
}
