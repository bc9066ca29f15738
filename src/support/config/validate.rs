//! Checks of a node's options before it starts, and warnings about flags without an effect.
//!
//! Warnings at the start about flags that were given and have no effect.
//! Such flags are not errors, because a command line or file of nsqd must still start a node.

use std::time::Duration;

use super::live::NSQLOOKUPDS_MAX;
use super::options::os_hostname;
use super::{Address, Durability, LogFormat, Options, ReplicasRule, TlsRequired};

const GATEWAY_TCP_PORT: u16 = 4155;
const GATEWAY_HTTP_PORT: u16 = 4156;

/// nsqd crashes if the interval is not longer than this.
const STATSD_INTERVAL_MIN: Duration = Duration::from_secs(1);

impl Options {
    /// Checks that some topic can have as many replicas as `-min-replicas` asks for.
    fn check_min_replicas(&self) -> Result<(), String> {
        let replicas_max = u64::from(match self.policy_file.is_empty() {
            true => ReplicasRule::most_replicas(&self.replicas),
            false => grapevine_replication::REPLICAS_MAX,
        });
        if !(1..=replicas_max).contains(&self.min_replicas) {
            return Err("--min-replicas must be [1,--replicas]".to_owned());
        }
        Ok(())
    }

    /// Checks the options together and fills in those that depend on others.
    ///
    /// # Errors
    ///
    /// Why the node cannot start, in one line that names the flag. Exit code 1.
    pub(super) fn validate(&mut self) -> Result<(), String> {
        self.validate_values()?;
        self.validate_tls()?;
        self.validate_statsd()?;
        self.validate_addresses()?;
        // Perhaps from an unset variable. Clients that get no host connect to their own.
        self.has_no_broadcast_address = self.broadcast_address.trim().is_empty();
        if self.has_no_broadcast_address {
            self.broadcast_address = os_hostname();
        }
        Ok(())
    }

    /// The options of a node on another machine. The files that they name are not looked at.
    ///
    /// # Errors
    ///
    /// Why that node cannot start, in one line that names the flag.
    pub fn without_files(flags: Vec<(String, String)>) -> Result<Self, String> {
        let mut options: Self = super::go_flags::values(&flags).map_err(|it| it.to_string())?;
        for (name, value) in flags {
            options.basics.given.entry(name).or_default().push(value);
        }
        options.validate_values().map(|()| options)
    }

    /// The checks that do not depend on the machine.
    fn validate_values(&mut self) -> Result<(), String> {
        self.e2e_processing_latency_percentiles = percentiles(&self.percentile_texts)?;
        if !self.basics.given.contains_key("max-defer-timeout") {
            // In nsqd, `-max-req-timeout` limits both delays.
            self.max_defer_timeout = self.max_req_timeout;
        }
        if !(1..=9).contains(&self.max_deflate_level) {
            return Err("--max-deflate-level must be [1,9]".to_owned());
        }
        if !(0..1024).contains(&self.node_id) {
            return Err("--node-id must be [0,1024)".to_owned());
        }
        if !matches!(self.auth_http_request_method.as_str(), "get" | "post") {
            return Err("--auth-http-request-method must be post or get".to_owned());
        }
        if self.max_bytes_per_file == 0 {
            return Err("--max-bytes-per-file must be greater than 0".to_owned());
        }
        self.apply_safety()?;
        self.check_min_replicas()?;
        self.place_gateway();
        if self.repair_rate == 0 {
            return Err("--repair-rate must be greater than 0".to_owned());
        }
        validate_http_auth(&self.auth_file, self.http_auth)
    }

    /// Gives the ports of `-gateway` that have no address of their own those of the client ports.
    fn place_gateway(&mut self) {
        let is_open = |flag: &str| self.gateway && !self.basics.given.contains_key(flag);
        let tcp = is_open("gateway-tcp-address")
            .then(|| self.tcp_address.beside(&self.http_address, GATEWAY_TCP_PORT));
        let http = is_open("gateway-http-address")
            .then(|| self.http_address.beside(&self.tcp_address, GATEWAY_HTTP_PORT));
        if let Some(address) = tcp {
            self.gateway_tcp_address = address;
        }
        if let Some(address) = http {
            self.gateway_http_address = address;
        }
    }

    fn validate_tls(&mut self) -> Result<(), String> {
        if !self.tls_client_auth_policy.is_empty() && self.tls_required == TlsRequired::No {
            self.tls_required = TlsRequired::Yes;
        }
        if self.tls_cert.is_empty() && self.tls_key.is_empty() {
            if self.tls_required != TlsRequired::No {
                let what = "cannot require TLS client connections without TLS key and cert";
                return Err(what.to_owned());
            }
            return Ok(());
        }
        let files = [("cert", &self.tls_cert), ("key", &self.tls_key)];
        let root_ca = Some(("root-ca-file", &self.tls_root_ca_file));
        for (flag, path) in files.into_iter().chain(root_ca.filter(|(_, path)| !path.is_empty())) {
            std::fs::File::open(path).map_err(|error| {
                format!("failed to build TLS config - --tls-{flag} {path:?}: {error}")
            })?;
        }
        Ok(())
    }

    fn validate_statsd(&self) -> Result<(), String> {
        if !self.statsd_address.is_empty() && self.statsd_interval <= STATSD_INTERVAL_MIN {
            return Err("--statsd-interval must be longer than 1s".to_owned());
        }
        Ok(())
    }

    fn validate_addresses(&mut self) -> Result<(), String> {
        let nsqd = [
            ("tcp-address", &self.tcp_address),
            ("http-address", &self.http_address),
            ("https-address", &self.https_address),
        ];
        for (flag, address) in nsqd {
            let Address::Unix(path) = address else { continue };
            let text = path.to_string_lossy();
            let is_url = text.contains("://");
            if is_url || text.contains(':') && !text.contains('/') {
                return Err(malformed(flag, &text));
            }
        }
        validate_network_only(&[
            ("lookup-http-address", &self.lookup_http_address),
            ("lookup-tcp-address", &self.lookup_tcp_address),
            ("gateway-tcp-address", &self.gateway_tcp_address),
            ("gateway-http-address", &self.gateway_http_address),
        ])?;
        if self.nsqlookupd_tcp_addresses.len() > NSQLOOKUPDS_MAX {
            return Err(format!(
                "--lookupd-tcp-address is given more than {NSQLOOKUPDS_MAX} times"
            ));
        }
        self.gossip.validate()
    }
}

/// Checks that none of these listeners is a unix socket.
pub(super) fn validate_network_only(listeners: &[(&str, &Address)]) -> Result<(), String> {
    for (flag, address) in listeners {
        if let Address::Unix(path) = address {
            return Err(malformed(flag, &path.to_string_lossy()));
        }
    }
    Ok(())
}

/// Checks that `-http-auth` comes with an `-auth-file`.
pub fn validate_http_auth(auth_file: &str, is_asked: bool) -> Result<(), String> {
    match is_asked && auth_file.is_empty() {
        true => Err("--http-auth needs --auth-file, which says who may do what".to_owned()),
        false => Ok(()),
    }
}

/// The warning about `-auth-file` without `-http-auth`, for servers without AUTH over TCP.
pub fn auth_file_without_effect(auth_file: &str, is_asked: bool) -> Option<&'static str> {
    let is_idle = !auth_file.is_empty() && !is_asked;
    is_idle.then_some("-auth-file has no effect without -http-auth")
}

pub(super) fn malformed(flag: &str, text: &str) -> String {
    format!("--{flag} {text:?} is not host:port")
}

/// Quantiles in (0, 1], descending, from texts with commas.
///
/// Source: `E2eProcessingLatencyPercentiles`, internal/quantile/aggregate.go and nsqd/nsqd.go.
fn percentiles(texts: &[String]) -> Result<Vec<f64>, String> {
    let mut percentiles = Vec::new();
    for text in texts.iter().flat_map(|text| text.split(',')) {
        let percentile = text.trim().parse::<f64>().ok();
        let percentile = percentile.filter(|value| *value > 0.0 && *value <= 1.0);
        percentiles.push(
            percentile
                .ok_or_else(|| format!("invalid E2E processing latency percentile: {text}"))?,
        );
    }
    percentiles.sort_by(|a, b| b.total_cmp(a));
    Ok(percentiles)
}

/// The one experiment that nsqd knows.
const EXPERIMENT: &str = "topology-aware-consumption";

/// Flags that need `-statsd-address`.
const STATSD: [&str; 5] = [
    "statsd-interval",
    "statsd-prefix",
    "statsd-mem-stats",
    "statsd-udp-packet-size",
    "statsd-exclude-ephemeral",
];

impl Options {
    /// Whether NSQ clients need a secret.
    pub(super) fn has_auth(&self) -> bool {
        !self.auth_file.is_empty() || !self.auth_http_addresses.is_empty()
    }

    /// The warning about a port for clients outside that asks for no secret, while others do.
    pub(super) fn open_gateway(&self) -> Option<&'static str> {
        let is_open = self.has_auth() && !self.http_auth && !self.gateway_http_address.is_off();
        is_open.then_some("without -http-auth, -gateway-http-address asks for no secret")
    }

    /// Warnings for the log about flags that were given and have no effect.
    pub(super) fn without_effect(&self) -> Vec<&'static str> {
        let has_tls = !self.tls_cert.is_empty();
        let is_replicated = ReplicasRule::most_replicas(&self.replicas) > 1;
        let given = |flags: &[&str]| flags.iter().any(|it| self.basics.given.contains_key(*it));
        let phrases = [
            (self.worker_id, "-worker-id has no effect; use -node-id"),
            (
                given(&["log-prefix"]) && self.log_format == LogFormat::Json,
                "-log-prefix has no effect with -log-format=json",
            ),
            (
                given(&["queue-scan-selection-count", "queue-scan-worker-pool-max"]),
                "-queue-scan-... have no effect: due messages are not found by scanning",
            ),
            (
                given(&["https-address"]) && !self.https_address.is_off() && !has_tls,
                "-https-address has no effect without -tls-cert and -tls-key",
            ),
            (
                given(&["max-deflate-level"]) && !self.deflate,
                "-max-deflate-level has no effect with -deflate=false",
            ),
            (
                given(&["sync-every", "sync-timeout"]) && self.durability == Durability::Fsync,
                "-sync-every and -sync-timeout have no effect with -durability=fsync",
            ),
            (
                is_replicated && self.gossip.address.is_off(),
                "-replicas has no effect: gossip is off, so there are no other nodes",
            ),
            (
                given(&["auth-http-request-method"]) && self.auth_http_addresses.is_empty(),
                "-auth-http-request-method has no effect without -auth-http-address",
            ),
            (
                given(&["gateway-broadcast-address", "gateway-broadcast-tcp-port"])
                    && self.gateway_http_address.is_off(),
                "-gateway-broadcast-... have no effect without -gateway-http-address",
            ),
            (
                given(&STATSD) && self.statsd_address.is_empty(),
                "-statsd-... have no effect without -statsd-address",
            ),
            (
                given(&["e2e-processing-latency-window-time"])
                    && self.e2e_processing_latency_percentiles.is_empty(),
                "-e2e-processing-latency-window-time has no effect without \
                 -e2e-processing-latency-percentile",
            ),
        ];
        let phrases = phrases.into_iter().chain(self.topology_without_effect(is_replicated));
        let held = phrases.filter(|(holds, _)| *holds).map(|(_, phrase)| phrase);
        held.chain(self.gossip.without_effect(&self.basics.given)).collect()
    }

    /// The warnings about zones and regions, each with whether it applies.
    fn topology_without_effect(&self, is_replicated: bool) -> [(bool, &'static str); 3] {
        let is_aware = self.enable_experiment.iter().any(|name| name == EXPERIMENT);
        let is_nowhere = self.topology_zone.is_empty() && self.topology_region.is_empty();
        let is_given = |flag: &str| self.basics.given.contains_key(flag);
        [
            (
                (is_given("topology-region") || is_given("topology-zone"))
                    && !is_nowhere
                    && !is_aware
                    && !is_replicated,
                "-topology-region and -topology-zone are only reported without \
                 -enable-experiment=topology-aware-consumption",
            ),
            (
                is_aware && is_nowhere,
                "-enable-experiment=topology-aware-consumption has no effect without \
                 -topology-region or -topology-zone",
            ),
            (
                self.enable_experiment.iter().any(|name| name != EXPERIMENT),
                "only -enable-experiment=topology-aware-consumption has an effect",
            ),
        ]
    }
}

/// Checks that there are `nodes`, given by `flag`, or `lookups`, but not both.
pub fn one_kind(flag: &str, nodes: &[String], lookups: &[String]) -> Result<(), String> {
    match (nodes.is_empty(), lookups.is_empty()) {
        (true, true) => Err(format!("--{flag} or --lookupd-http-address required")),
        (false, false) => Err(format!("use --{flag} or --lookupd-http-address not both")),
        _ => Ok(()),
    }
}
