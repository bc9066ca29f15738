//! The options of nsqd.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Command, CommandFactory as _, Parser};

use super::flag_groups;
use super::values::{count, duration, integer, port, size};
use super::{
    Address, Basics, Durability, GossipOptions, Live, LogFormat, ReplicasRule, Safety,
    ServerOptions, TlsRequired, TlsVersion,
};

/// Options of a node: nsqd's flags, then ours.
///
/// A doc comment is the flag's line in the usage text; `value_name` is the type shown there. The
/// names in a config file and in `GET /config/<option>` are the flags' names with underscores,
/// except for a few in `file.rs`. Order follows apps/nsqd/options.go.
#[derive(Clone, Debug, Parser)]
#[command(name = "nsqd", mut_arg("log_prefix", |arg| arg.default_value("[nsqd] ")))]
pub struct Options {
    /// The flags that all servers have.
    #[command(flatten)]
    pub basics: Basics,
    #[allow(rustdoc::broken_intra_doc_links, reason = "the comment is the help text")]
    /// [deprecated] has no effect; use -node-id
    #[arg(long)]
    pub(crate) worker_id: bool,
    /// number from 0 to 1023 that is a part of this node's message ids
    #[arg(long, value_name = "int", default_value_t = hostname_hash(), value_parser = integer)]
    pub node_id: i64,
    /// host:port or unix socket path for NSQ clients; empty disables it
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4150")]
    pub tcp_address: Address,
    /// host:port or unix socket path of the HTTP API and the web admin; empty disables it
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4151")]
    pub http_address: Address,
    /// host:port of the HTTP API over TLS; needs -tls-cert and -tls-key
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4152")]
    pub https_address: Address,
    /// host name or IP address that this node advertises to clients
    #[arg(long, value_name = "string", default_value_t = os_hostname())]
    pub broadcast_address: String,
    /// TCP port advertised to clients; 0: the port this node listens on
    #[arg(long, value_name = "int", default_value = "0", value_parser = port)]
    pub broadcast_tcp_port: u16,
    /// HTTP port advertised to clients; 0: the port this node listens on
    #[arg(long, value_name = "int", default_value = "0", value_parser = port)]
    pub broadcast_http_port: u16,
    /// host:port of an nsqlookupd to register with (may be given multiple times)
    #[arg(long = "lookupd-tcp-address")]
    pub nsqlookupd_tcp_addresses: Vec<String>,
    /// timeout for connecting to an auth server or an nsqlookupd over HTTP
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = duration)]
    pub http_client_connect_timeout: Duration,
    /// timeout for a request to an auth server or an nsqlookupd
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = duration)]
    pub http_client_request_timeout: Duration,
    /// addr:port or a full url to query auth server (may be given multiple times)
    #[arg(long = "auth-http-address")]
    pub auth_http_addresses: Vec<String>,
    /// HTTP method to use for auth server requests: get or post
    #[arg(long, value_name = "string", default_value = "get")]
    pub auth_http_request_method: String,
    /// region of this node, advertised to clients
    #[arg(long, value_name = "string", default_value = "")]
    pub topology_region: String,
    /// availability zone of this node; replicas go to another zone if possible
    #[arg(long, value_name = "string", default_value = "")]
    pub topology_zone: String,

    /// existing directory for the node's data; empty: the working directory
    #[arg(long, value_name = "string", default_value = "", value_parser = folder)]
    pub data_path: PathBuf,
    /// maximum messages of an ephemeral topic, and in memory per topic with -durability=memory
    #[arg(long, value_name = "int", default_value = "10000", value_parser = count)]
    pub mem_queue_size: u64,
    /// size of a segment file of a topic's log, such as 100MiB
    #[arg(long, value_name = "int", default_value = "104857600", value_parser = size)]
    pub max_bytes_per_file: u64,
    /// limit on disk space for messages, such as 50GB, above which publishes are refused; 0: no
    /// limit
    #[arg(long, value_name = "int", default_value = "0", value_parser = size)]
    pub max_disk_bytes: u64,
    /// number of messages between background fsyncs of a topic
    #[arg(long, value_name = "int", default_value = "2500", value_parser = count)]
    pub sync_every: u64,
    /// longest time between background fsyncs of a topic
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = duration)]
    pub sync_timeout: Duration,
    /// no effect; accepted for compatibility with nsqd
    #[arg(long, value_name = "int", default_value = "4", value_parser = count)]
    pub queue_scan_worker_pool_max: u64,
    /// no effect; accepted for compatibility with nsqd
    #[arg(long, value_name = "int", default_value = "20", value_parser = count)]
    pub queue_scan_selection_count: u64,

    /// time a consumer has to finish a message before it is redelivered; clients may override it
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub msg_timeout: Duration,
    /// maximum -msg-timeout that a client may request, also by extending it with TOUCH
    #[arg(long, value_name = "duration", default_value = "15m0s", value_parser = duration)]
    pub max_msg_timeout: Duration,
    /// maximum size of a message, such as 1MiB
    #[arg(long, value_name = "int", default_value = "1048576", value_parser = size)]
    pub max_msg_size: u64,
    /// maximum delay of a requeued message
    #[arg(long, value_name = "duration", default_value = "1h0m0s", value_parser = duration)]
    pub max_req_timeout: Duration,
    /// maximum delay of a deferred message; follows -max-req-timeout unless it is set
    #[arg(long, value_name = "duration", default_value = "1h0m0s", value_parser = duration)]
    pub max_defer_timeout: Duration,
    /// path to a TOML file of policies for the whole cluster, reloaded when it changes
    #[arg(long, value_name = "string", default_value = "")]
    pub policy_file: String,
    /// maximum size of the body of a command or HTTP request, such as 5MiB
    #[arg(long, value_name = "int", default_value = "5242880", value_parser = size)]
    pub max_body_size: u64,

    /// maximum heartbeat interval that a client may request
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub max_heartbeat_interval: Duration,
    /// maximum RDY count for a client
    #[arg(long, value_name = "int", default_value = "2500", value_parser = count)]
    pub max_rdy_count: u64,
    /// maximum output buffer size that a client may request
    #[arg(long, value_name = "int", default_value = "65536", value_parser = size)]
    pub max_output_buffer_size: u64,
    /// maximum -output-buffer-timeout that a client may request
    #[arg(long, value_name = "duration", default_value = "30s", value_parser = duration)]
    pub max_output_buffer_timeout: Duration,
    /// minimum -output-buffer-timeout that a client may request
    #[arg(long, value_name = "duration", default_value = "25ms", value_parser = duration)]
    pub min_output_buffer_timeout: Duration,
    /// how long redelivered messages may be buffered before they are sent; clients may override it
    #[arg(long, value_name = "duration", default_value = "250ms", value_parser = duration)]
    pub output_buffer_timeout: Duration,
    /// maximum consumers of one channel on this node; 0: no limit
    #[arg(long, value_name = "int", default_value = "0", value_parser = count)]
    pub max_channel_consumers: u64,

    /// host:port of a statsd server to send metrics to over UDP
    #[arg(long, value_name = "string", default_value = "")]
    pub statsd_address: String,
    /// interval between reports to statsd, more than 1s
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub statsd_interval: Duration,
    /// also send memory statistics to statsd
    #[arg(long, default_value = "true")]
    pub statsd_mem_stats: bool,
    /// prefix of statsd metrics; %s stands for the node's address and port
    #[arg(long, value_name = "string", default_value = "nsq.%s")]
    pub statsd_prefix: String,
    /// maximum size of a packet to statsd
    #[arg(long, value_name = "int", default_value = "508", value_parser = size)]
    pub statsd_udp_packet_size: u64,
    /// leave ephemeral topics and channels out of reports to statsd
    #[arg(long)]
    pub statsd_exclude_ephemeral: bool,

    /// percentile, in (0,1], of the time from publish to FIN that /stats and statsd show; commas
    /// separate several (may be given multiple times)
    #[arg(long = "e2e-processing-latency-percentile")]
    pub(crate) percentile_texts: Vec<String>,
    /// `-e2e-processing-latency-percentile` as numbers in (0, 1], descending.
    #[arg(skip)]
    pub e2e_processing_latency_percentiles: Vec<f64>,
    /// time window of the latency percentiles
    #[arg(long, value_name = "duration", default_value = "10m0s", value_parser = duration)]
    pub e2e_processing_latency_window_time: Duration,

    /// PEM file with the node's certificate and its intermediate certificates
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_cert: String,
    /// PEM file with the private key of -tls-cert
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_key: String,
    /// whether clients need a certificate: require (any), or require-verify (signed by a CA in
    /// -tls-root-ca-file)
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_client_auth_policy: String,
    /// PEM file with the CAs that are trusted for clients, auth servers and other nodes
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_root_ca_file: String,
    /// which clients must use TLS: true (all), tcp-https (NSQ clients; plain HTTP stays open), or
    /// false
    #[arg(long, value_name = "bool-like", default_value = "false")]
    pub tls_required: TlsRequired,
    /// minimum TLS version: tls1.2 or tls1.3; tls1.0 and tls1.1 mean tls1.2
    #[arg(long, value_name = "string", default_value = "tls1.0")]
    pub tls_min_version: TlsVersion,
    /// let clients compress with deflate
    #[arg(long, default_value = "true")]
    pub deflate: bool,
    /// maximum deflate level that a client may request, 1 to 9
    #[arg(long, value_name = "int", default_value = "6", value_parser = integer)]
    pub max_deflate_level: i64,
    /// let clients compress with snappy
    #[arg(long, default_value = "true")]
    pub snappy: bool,
    /// topology-aware-consumption: consumers in the node's zone get messages first, then those in
    /// its region (may be given multiple times)
    #[arg(long = "enable-experiment")]
    pub enable_experiment: Vec<String>,

    /// How this node joins the others.
    #[command(flatten)]
    pub gossip: GossipOptions,
    /// path to a TOML file of clients and their permissions, reloaded when it changes; auth servers
    /// are asked about other clients
    #[arg(long, value_name = "string", default_value = "")]
    pub auth_file: String,
    /// require a secret for HTTP requests too; http = [...] in -auth-file grants the roles
    #[arg(long)]
    pub http_auth: bool,
    /// host:port of the nsqlookupd HTTP API, which answers for the whole cluster; empty disables it
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4161")]
    pub lookup_http_address: Address,
    /// host:port where stock nsqds can register, as with nsqlookupd; empty disables it
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4160")]
    pub lookup_tcp_address: Address,
    /// open the gateway, where clients get the messages of all nodes: port 4155 for NSQ clients
    /// and 4156 for their lookups, on the interfaces of -tcp-address and -http-address
    #[arg(long)]
    pub gateway: bool,
    /// host:port where NSQ clients get the messages of all nodes; overrides -gateway
    #[arg(long, value_name = "string", default_value = "")]
    pub gateway_tcp_address: Address,
    /// host:port of the gateway's /lookup, /pub, /mpub and /message/*; overrides -gateway
    #[arg(long, value_name = "string", default_value = "")]
    pub gateway_http_address: Address,
    /// host that the gateway's /lookup advertises; empty: the host of the request
    #[arg(long, value_name = "string", default_value = "")]
    pub gateway_broadcast_address: String,
    /// TCP port that the gateway's /lookup advertises; 0: that of -gateway-tcp-address
    #[arg(long, value_name = "int", default_value = "0", value_parser = port)]
    pub gateway_broadcast_tcp_port: u16,
    /// how long a registered stock nsqd stays listed after its last PING (sent every 15s)
    #[arg(long, value_name = "duration", default_value = "45s", value_parser = duration)]
    pub inactive_producer_timeout: Duration,
    /// how long a tombstone hides a producer of a topic
    #[arg(long, value_name = "duration", default_value = "45s", value_parser = duration)]
    pub tombstone_lifetime: Duration,
    /// what an acknowledged message survives: process (a crash), machine (the loss of one; two
    /// replicas if the cluster has two nodes), or power (also a power failure of all; fsync)
    #[arg(long, value_name = "string", default_value = "process")]
    pub safety: Safety,
    /// when a publish is acknowledged: os (written to the operating system), fsync (synced to
    /// disk), or memory (as nsqd)
    #[arg(long, value_name = "string", default_value = "os")]
    pub durability: Durability,
    /// replication factor: number of nodes that store each message; ^orders=3 applies to topics
    /// that match the regular expression, and the first match wins (may be given multiple times)
    #[arg(long, value_name = "int", default_value = "1")]
    #[arg(value_parser = ReplicasRule::parse)]
    pub replicas: Vec<ReplicasRule>,
    /// minimum number of nodes that must store a message before it is acknowledged; with 1, a node
    /// continues alone
    #[arg(long, value_name = "int", default_value = "1", value_parser = count)]
    pub min_replicas: u64,
    /// how long a publish waits for a replica to acknowledge
    #[arg(long, value_name = "duration", default_value = "1s", value_parser = duration)]
    pub replication_timeout: Duration,
    /// failover delay: how long a node may be silent before a replica delivers its messages; a
    /// crashed process is not waited for
    #[arg(long, value_name = "duration", default_value = "10s", value_parser = duration)]
    pub takeover_after: Duration,
    /// how long a node may be down before its replicas are rebuilt on other nodes; set it longer
    /// than a rolling restart takes
    #[arg(long, value_name = "duration", default_value = "5m", value_parser = duration)]
    pub repair_after: Duration,
    /// maximum bytes per second that this node sends to rebuild replicas, such as 32MiB
    #[arg(long, value_name = "int", default_value = "33554432", value_parser = size)]
    pub repair_rate: u64,
    /// maximum bytes per second that this node reads in the background to find damage in its
    /// replicas; 0 turns this scrub off
    #[arg(long, value_name = "int", default_value = "4194304", value_parser = size)]
    pub scrub_rate: u64,
    /// shortest time between the starts of two scrubs of all replicas
    #[arg(long, value_name = "duration", default_value = "10s", value_parser = duration)]
    pub scrub_interval: Duration,
    /// how long the other nodes wait for this one when it is down or stopped; if it returns later,
    /// it does not deliver its old replicas by itself
    #[arg(long, value_name = "duration", default_value = "168h", value_parser = duration)]
    pub forget_after: Duration,
    /// how long a starting node delays the first message of a new topic while it cannot ask the
    /// cluster for the topic's channels
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = duration)]
    pub init_grace: Duration,
    /// how long a shutdown (SIGTERM, SIGINT) refuses publishes and waits for consumers and
    /// replicas; a second signal stops at once
    #[arg(long, value_name = "duration", default_value = "0s", value_parser = duration)]
    pub drain_on_stop: Duration,
    /// how long a shutdown lets the connected workers finish their running jobs; the gateway waits
    /// 2s at least, and a second signal stops at once
    #[arg(long, value_name = "duration", default_value = "0s", value_parser = duration)]
    pub stop_wait: Duration,
    /// maximum topics and channels with their own series in /metrics; further ones are only counted
    #[arg(long, value_name = "int", default_value = "2000", value_parser = count)]
    pub max_metrics_names: u64,
    /// maximum deduplication ids per topic (policy setting once); beyond it the oldest are
    /// forgotten early
    #[arg(long, value_name = "int", default_value = "1000000", value_parser = count)]
    pub max_once_ids: u64,
    /// log format: text (as nsqd) or json (one object per line)
    #[arg(long, value_name = "string", default_value = "text")]
    pub log_format: LogFormat,

    /// Whether `-broadcast-address` was empty: the hostname stands in for it.
    #[arg(skip)]
    pub(super) has_no_broadcast_address: bool,
    /// The few values that change while the node runs.
    #[arg(skip)]
    pub live: Arc<Live>,
}

const EXAMPLES: &str = "\
grapevine nsqd -safety=machine -gateway -data-path=/var/lib/grapevine
grapevine nsqd -safety=machine -gateway -data-path=/var/lib/grapevine -gossip-seed-address=n1:4162
grapevine nsqd -config=/etc/grapevine/grapevine.toml";

impl ServerOptions for Options {
    fn described() -> Command {
        flag_groups::grouped(Self::command(), flag_groups::OF_NODE).before_help(EXAMPLES)
    }

    fn log_format(&self) -> LogFormat {
        self.log_format
    }

    fn basics(&mut self) -> &mut Basics {
        &mut self.basics
    }

    fn live(&self) -> &Arc<Live> {
        &self.live
    }

    fn warnings(&self) -> Vec<&'static str> {
        let mut warnings = self.without_effect();
        warnings.extend(self.basics.warning().into_iter().chain(self.open_gateway()));
        if self.has_no_broadcast_address {
            warnings.push("-broadcast-address is empty; clients are told this machine's hostname");
        }
        warnings
    }

    fn check(&mut self) -> Result<(), String> {
        self.validate()?;
        self.live.set_nsqlookupd_tcp_addresses(self.nsqlookupd_tcp_addresses.clone());
        Ok(())
    }
}

/// Reads a folder. An empty path, which clap's own parser refuses, is the working directory.
fn folder(text: &str) -> Result<PathBuf, Infallible> {
    Ok(PathBuf::from(if text.is_empty() { "." } else { text }))
}

/// The OS hostname, or `localhost` when it is not text.
pub(super) fn os_hostname() -> String {
    gethostname::gethostname().into_string().unwrap_or_else(|_| "localhost".to_owned())
}

/// A number in 0..1024 that stays the same as long as the hostname does.
fn hostname_hash() -> i64 {
    let hash = grapevine_protocol::stable_hash(os_hostname().as_bytes());
    i64::try_from(hash % 1024).expect("less than 1024")
}
