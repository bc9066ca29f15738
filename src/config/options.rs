//! The options of nsqd.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;

use super::values::{count, duration, integer, port};
use super::{
    Address, Basics, Durability, GossipOptions, Live, LogFormat, ReplicasRule, ServerOptions,
    TlsRequired, TlsVersion,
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
    pub(crate) basics: Basics,
    /// [deprecated] has no effect; use -node-id
    #[arg(long)]
    pub(crate) worker_id: bool,
    /// part of message ids that tells nodes apart, 0 to 1023
    #[arg(long, value_name = "int", default_value_t = hostname_hash(), value_parser = integer)]
    pub node_id: i64,
    /// host:port, or path of a unix socket, where NSQ clients connect; empty turns it off
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4150")]
    pub tcp_address: Address,
    /// host:port, or path of a unix socket, of the HTTP API and the web admin; empty turns it off
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4151")]
    pub http_address: Address,
    /// the same over TLS; only with -tls-cert and -tls-key
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4152")]
    pub https_address: Address,
    /// host name or address that clients and tools are told for this node
    #[arg(long, value_name = "string", default_value_t = os_hostname())]
    pub broadcast_address: String,
    /// TCP port told to clients; 0: the port this node listens on
    #[arg(long, value_name = "int", default_value = "0", value_parser = port)]
    pub broadcast_tcp_port: u16,
    /// HTTP port told to clients; 0: the port this node listens on
    #[arg(long, value_name = "int", default_value = "0", value_parser = port)]
    pub broadcast_http_port: u16,
    /// host:port of an nsqlookupd to register with (may be given multiple times)
    #[arg(long = "lookupd-tcp-address")]
    pub nsqlookupd_tcp_addresses: Vec<String>,
    /// how long a connection to an auth server, or to the HTTP port of an nsqlookupd, may take
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = duration)]
    pub http_client_connect_timeout: Duration,
    /// how long their answer may take
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = duration)]
    pub http_client_request_timeout: Duration,
    /// addr:port or a full url to query auth server (may be given multiple times)
    #[arg(long = "auth-http-address")]
    pub auth_http_addresses: Vec<String>,
    /// HTTP method to use for auth server requests: get or post
    #[arg(long, value_name = "string", default_value = "get")]
    pub auth_http_request_method: String,
    /// region where the node is, as clients and tools are told
    #[arg(long, value_name = "string", default_value = "")]
    pub topology_region: String,
    /// availability zone where the node is, as clients and tools are told
    #[arg(long, value_name = "string", default_value = "")]
    pub topology_zone: String,

    /// directory of the node's files; must exist; empty: the working directory
    #[arg(long, value_name = "string", default_value = "", value_parser = folder)]
    pub data_path: PathBuf,
    /// number of messages that an ephemeral topic keeps, and each topic keeps in memory with
    /// -durability=memory
    #[arg(long, value_name = "int", default_value = "10000", value_parser = count)]
    pub mem_queue_size: u64,
    /// size in bytes after which a topic's log goes on in a new file
    #[arg(long, value_name = "int", default_value = "104857600", value_parser = count)]
    pub max_bytes_per_file: u64,
    /// most bytes of messages on the disk; publishes that need more are refused; 0: as many as fit
    #[arg(long, value_name = "int", default_value = "0", value_parser = count)]
    pub max_disk_bytes: u64,
    /// number of messages after which a topic is synced to the device, in the background
    #[arg(long, value_name = "int", default_value = "2500", value_parser = count)]
    pub sync_every: u64,
    /// time after which every topic is synced to the device, in the background
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = duration)]
    pub sync_timeout: Duration,
    /// accepted for compatibility: no worker pool is needed
    #[arg(long, value_name = "int", default_value = "4", value_parser = count)]
    pub queue_scan_worker_pool_max: u64,
    /// accepted for compatibility: timeouts are not found by scanning
    #[arg(long, value_name = "int", default_value = "20", value_parser = count)]
    pub queue_scan_selection_count: u64,

    /// time a consumer has for a message before it comes again, unless the client asks for another
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub msg_timeout: Duration,
    /// longest -msg-timeout that a client may ask for, and longest time that TOUCH can keep a
    /// message
    #[arg(long, value_name = "duration", default_value = "15m0s", value_parser = duration)]
    pub max_msg_timeout: Duration,
    /// largest message, in bytes
    #[arg(long, value_name = "int", default_value = "1048576", value_parser = count)]
    pub max_msg_size: u64,
    /// longest delay of a requeued message
    #[arg(long, value_name = "duration", default_value = "1h0m0s", value_parser = duration)]
    pub max_req_timeout: Duration,
    /// longest delay of a deferred message; the same as -max-req-timeout unless it is given
    #[arg(long, value_name = "duration", default_value = "1h0m0s", value_parser = duration)]
    pub max_defer_timeout: Duration,
    /// path to a TOML file of policies for topics and channels, read again when it changes; all
    /// nodes of the cluster get them
    #[arg(long, value_name = "string", default_value = "")]
    pub policy_file: String,
    /// largest body of one command or HTTP request, in bytes
    #[arg(long, value_name = "int", default_value = "5242880", value_parser = count)]
    pub max_body_size: u64,

    /// longest time between heartbeats that a client may ask for
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub max_heartbeat_interval: Duration,
    /// maximum RDY count for a client
    #[arg(long, value_name = "int", default_value = "2500", value_parser = count)]
    pub max_rdy_count: u64,
    /// largest output buffer that a client may ask for, in bytes
    #[arg(long, value_name = "int", default_value = "65536", value_parser = count)]
    pub max_output_buffer_size: u64,
    /// longest -output-buffer-timeout that a client may ask for
    #[arg(long, value_name = "duration", default_value = "30s", value_parser = duration)]
    pub max_output_buffer_timeout: Duration,
    /// shortest -output-buffer-timeout that a client may ask for
    #[arg(long, value_name = "duration", default_value = "25ms", value_parser = duration)]
    pub min_output_buffer_timeout: Duration,
    /// how long messages that come again may wait to be sent together, unless the client asks for
    /// another time
    #[arg(long, value_name = "duration", default_value = "250ms", value_parser = duration)]
    pub output_buffer_timeout: Duration,
    /// most consumers of one channel at this node; 0: any number
    #[arg(long, value_name = "int", default_value = "0", value_parser = count)]
    pub max_channel_consumers: u64,

    /// host:port of a statsd that is sent figures over UDP
    #[arg(long, value_name = "string", default_value = "")]
    pub statsd_address: String,
    /// time between two reports to statsd, more than 1s
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub statsd_interval: Duration,
    /// report memory to statsd, too
    #[arg(long, default_value = "true")]
    pub statsd_mem_stats: bool,
    /// what names in statsd begin with; %s stands for the address and port of the node
    #[arg(long, value_name = "string", default_value = "nsq.%s")]
    pub statsd_prefix: String,
    /// largest packet to statsd, in bytes
    #[arg(long, value_name = "int", default_value = "508", value_parser = count)]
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
    /// time that these percentiles look back
    #[arg(long, value_name = "duration", default_value = "10m0s", value_parser = duration)]
    pub e2e_processing_latency_window_time: Duration,

    /// PEM file with the node's certificate, and those between it and its authority
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_cert: String,
    /// PEM file with its key
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_key: String,
    /// whether clients need a certificate: require (any), or require-verify (one that an authority
    /// of -tls-root-ca-file vouches for)
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_client_auth_policy: String,
    /// PEM file with the authorities that are believed of clients, auth servers and other nodes
    #[arg(long, value_name = "string", default_value = "")]
    pub tls_root_ca_file: String,
    /// who must speak TLS: true (everybody), tcp-https (NSQ clients; HTTP stays open), or false
    #[arg(long, value_name = "bool-like", default_value = "false")]
    pub tls_required: TlsRequired,
    /// oldest TLS version accepted: tls1.2 or tls1.3; tls1.0 and tls1.1 mean tls1.2
    #[arg(long, value_name = "string", default_value = "tls1.0")]
    pub tls_min_version: TlsVersion,
    /// let clients compress with deflate
    #[arg(long, default_value = "true")]
    pub deflate: bool,
    /// highest level of deflate that a client may ask for, 1 to 9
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
    /// path to a TOML file of clients and their permissions, read again when it changes; may be
    /// combined with auth servers, which are asked for clients it does not have
    #[arg(long, value_name = "string", default_value = "")]
    pub auth_file: String,
    /// ask for a secret over HTTP too; http = [...] in -auth-file says who may do what
    #[arg(long)]
    pub http_auth: bool,
    /// host:port of nsqlookupd's HTTP API, answered for the whole cluster; empty turns it off
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4161")]
    pub lookup_http_address: Address,
    /// host:port where stock nsqds can register, as with nsqlookupd; empty turns it off
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4160")]
    pub lookup_tcp_address: Address,
    /// host:port where NSQ clients get the messages of all nodes; empty turns it off
    #[arg(long, value_name = "string", default_value = "")]
    pub gateway_tcp_address: Address,
    /// host:port for clients outside: a /lookup that names the gateway, /pub, /mpub and /message/*;
    /// empty turns it off
    #[arg(long, value_name = "string", default_value = "")]
    pub gateway_http_address: Address,
    /// host that this /lookup names; empty: the host of the request
    #[arg(long, value_name = "string", default_value = "")]
    pub gateway_broadcast_address: String,
    /// TCP port that this /lookup names; 0: that of -gateway-tcp-address
    #[arg(long, value_name = "int", default_value = "0", value_parser = port)]
    pub gateway_broadcast_tcp_port: u16,
    /// how long a stock nsqd that registered here is listed after its last PING; it sends one each
    /// 15s
    #[arg(long, value_name = "duration", default_value = "45s", value_parser = duration)]
    pub inactive_producer_timeout: Duration,
    /// how long a tombstone hides a producer of a topic
    #[arg(long, value_name = "duration", default_value = "45s", value_parser = duration)]
    pub tombstone_lifetime: Duration,
    /// when a publish is acknowledged: os (the operating system has the message), fsync (the device
    /// has it), or memory (as nsqd)
    #[arg(long, value_name = "string", default_value = "os")]
    pub durability: Durability,
    /// number of nodes that have each message, this one included; ^orders=3 is for topics that
    /// match a pattern, and the first match counts (may be given multiple times)
    #[arg(long, value_name = "int", default_value = "1")]
    #[arg(value_parser = ReplicasRule::parse)]
    pub replicas: Vec<ReplicasRule>,
    /// fewest nodes that must have a message for its publish to be acknowledged; with 1 a node
    /// goes on alone
    #[arg(long, value_name = "int", default_value = "1", value_parser = count)]
    pub min_replicas: u64,
    /// how long a publish waits for a node that takes no copies
    #[arg(long, value_name = "duration", default_value = "1s", value_parser = duration)]
    pub replication_timeout: Duration,
    /// how long the messages of a node that is down wait for it before another one that has copies
    /// delivers them; longer than a restart takes
    #[arg(long, value_name = "duration", default_value = "10s", value_parser = duration)]
    pub takeover_after: Duration,
    /// time after which another node gets the copies of a node that is gone; longer than a rolling
    /// restart takes
    #[arg(long, value_name = "duration", default_value = "5m", value_parser = duration)]
    pub repair_after: Duration,
    /// most bytes a second that this node sends to make new copies; publishers come first
    #[arg(long, value_name = "int", default_value = "33554432", value_parser = count)]
    pub repair_rate: u64,
    /// time for which finished messages are remembered for a node that is gone; a node that returns
    /// later does not deliver its old copies by itself
    #[arg(long, value_name = "duration", default_value = "168h", value_parser = duration)]
    pub forget_after: Duration,
    /// how long a starting node holds the first message of a new topic while it cannot ask anybody
    /// which channels the topic has elsewhere
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = duration)]
    pub init_grace: Duration,
    /// how long a stop (SIGTERM, SIGINT) waits for consumers and replicas to take what the node
    /// has, while publishes are refused; a second signal stops at once
    #[arg(long, value_name = "duration", default_value = "0s", value_parser = duration)]
    pub drain_on_stop: Duration,
    /// number of topics and channels with series of their own in /metrics; further ones are only
    /// counted
    #[arg(long, value_name = "int", default_value = "2000", value_parser = count)]
    pub max_metrics_names: u64,
    /// number of ids that a topic with the policy once remembers; beyond it the oldest are
    /// forgotten early
    #[arg(long, value_name = "int", default_value = "1000000", value_parser = count)]
    pub max_once_ids: u64,
    /// how a line of the log is written: text (as nsqd), or json (one object a line)
    #[arg(long, value_name = "string", default_value = "text")]
    pub log_format: LogFormat,

    /// Whether `-broadcast-address` was empty: the hostname stands in for it.
    #[arg(skip)]
    pub(super) has_no_broadcast_address: bool,
    /// The few values that change while the node runs.
    #[arg(skip)]
    pub live: Arc<Live>,
}

impl ServerOptions for Options {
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
