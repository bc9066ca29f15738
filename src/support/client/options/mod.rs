//! The options of go-nsq 1.1.0. NSQ's tools take them as `-consumer-opt` and `-producer-opt`.

mod set;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::tls::{self, CaCertificates, Identity, Trusted, Versions};
use grapevine_protocol::VERSION;
use rustls::ClientConfig;

use crate::ClientError;
pub use set::OptionError;

/// How a pause after failures grows.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum BackoffStrategy {
    /// `exponential`: each pause is twice as long as the last.
    #[default]
    Exponential,
    /// `full_jitter`: a random part of that.
    FullJitter,
}

/// How a client behaves. The fields have go-nsq's names and, with one exception, its defaults.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limit for connecting to a node. Zero: one minute.
    pub dial_timeout: Duration,
    /// A node that sends nothing for this long counts as gone. Heartbeats count as data.
    pub read_timeout: Duration,
    /// A node that takes no data for this long counts as gone.
    pub write_timeout: Duration,
    /// Local address of connections.
    pub local_addr: Option<SocketAddr>,
    /// Time between two polls of a lookup that does not report changes. Also the longest pause
    /// before a retry of a node or lookup, which is at most ten seconds.
    pub lookupd_poll_interval: Duration,
    /// The longest extra delay of the second poll, as a part of the interval.
    pub lookupd_poll_jitter: f64,
    /// Limit for an answer of a lookup.
    pub lookupd_poll_timeout: Duration,
    /// The longest delay of [`Delivery::requeue`](crate::Delivery::requeue).
    pub max_requeue_delay: Duration,
    /// The delay after the first attempt. Later ones are this, times the number of attempts.
    pub default_requeue_delay: Duration,
    /// How pauses after failures grow.
    pub backoff_strategy: BackoffStrategy,
    /// The longest pause after failures. Zero: no pauses.
    pub max_backoff_duration: Duration,
    /// Half of the first pause after a failure.
    pub backoff_multiplier: Duration,
    /// A message with more attempts is finished unseen. 0: no limit. go-nsq's default is 5, which
    /// loses messages.
    pub max_attempts: u16,
    /// Ignored: nodes that share few messages take turns of a tenth of a second.
    pub low_rdy_idle_timeout: Duration,
    /// Ignored.
    pub low_rdy_timeout: Duration,
    /// Shortens those turns, if it is shorter.
    pub rdy_redistribute_interval: Duration,
    /// The name of this client in `/stats`. Default: the host's short name.
    pub client_id: String,
    /// The host's name.
    pub hostname: String,
    /// Program and version.
    pub user_agent: String,
    /// Interval of a node's heartbeats. `None`: no heartbeats, and nodes refuse consumers.
    pub heartbeat_interval: Option<Duration>,
    /// Percentage of the messages that are wanted. The others are lost. 0: all.
    pub sample_rate: u8,
    /// Whether to ask for TLS, as a client with a secret or with CAs always does.
    pub tls_v1: bool,
    /// Settings for TLS.
    pub tls: TlsOptions,
    /// Whether to ask for deflate.
    pub deflate: bool,
    /// Level of deflate, 1 to 9.
    pub deflate_level: u8,
    /// Whether to ask for snappy.
    pub snappy: bool,
    /// Bytes that a node buffers before it writes. -1: no buffering.
    pub output_buffer_size: i64,
    /// How long a node buffers. `None`: until the buffer is full.
    pub output_buffer_timeout: Option<Duration>,
    /// The most unanswered messages, of all nodes together.
    pub max_in_flight: usize,
    /// Time until a node delivers an unanswered message again. Zero: the node's default.
    pub msg_timeout: Duration,
    /// Secret for nodes that require AUTH.
    pub auth_secret: String,
    /// Whether lookups that ask for the secret get it. The name says the opposite, as in go-nsq.
    pub skip_lookupd_authorization: bool,
}

/// `tls_root_ca_file`, `tls_cert`, `tls_key`, `tls_insecure_skip_verify`, `tls_min_version`.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    /// The CAs of the nodes' certificates. With them, a node without TLS is refused. Default: the
    /// system's.
    pub authorities: Option<CaCertificates>,
    /// The certificate for nodes that ask for one.
    pub identity: Option<Identity>,
    /// Whether to accept every certificate.
    pub insecure_skip_verify: bool,
    /// Accepted versions of TLS.
    pub versions: Versions,
    /// With CAs or `tls_v1`, whether lookups too get `auth_secret` only over TLS. Default: `true`.
    pub is_required_for_lookups: bool,
    /// Files named so far. They are read when both are known.
    cert: String,
    key: String,
}

impl Default for TlsOptions {
    fn default() -> Self {
        Self {
            authorities: None,
            identity: None,
            insecure_skip_verify: false,
            versions: Versions::default(),
            is_required_for_lookups: true,
            cert: String::new(),
            key: String::new(),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        let hostname = gethostname::gethostname().to_string_lossy().into_owned();
        Self {
            dial_timeout: Duration::from_secs(1),
            read_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(1),
            local_addr: None,
            lookupd_poll_interval: Duration::from_secs(60),
            lookupd_poll_jitter: 0.3,
            lookupd_poll_timeout: Duration::from_secs(60),
            max_requeue_delay: Duration::from_secs(15 * 60),
            default_requeue_delay: Duration::from_secs(90),
            backoff_strategy: BackoffStrategy::Exponential,
            max_backoff_duration: Duration::from_secs(120),
            backoff_multiplier: Duration::from_secs(1),
            max_attempts: 0,
            low_rdy_idle_timeout: Duration::from_secs(10),
            low_rdy_timeout: Duration::from_secs(30),
            rdy_redistribute_interval: Duration::from_secs(5),
            client_id: hostname.split('.').next().unwrap_or_default().to_owned(),
            hostname,
            user_agent: format!("grapevine-client/{VERSION}"),
            heartbeat_interval: Some(Duration::from_secs(30)),
            sample_rate: 0,
            tls_v1: false,
            tls: TlsOptions::default(),
            deflate: false,
            deflate_level: 6,
            snappy: false,
            output_buffer_size: 16 * 1024,
            output_buffer_timeout: Some(Duration::from_millis(250)),
            max_in_flight: 1,
            msg_timeout: Duration::ZERO,
            auth_secret: String::new(),
            skip_lookupd_authorization: true,
        }
    }
}

impl Options {
    /// Whether the options fit each other.
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        let wrong = |text: &str| Err(ClientError::Options(text.to_owned()));
        if self.heartbeat_interval.is_some_and(|interval| interval > self.read_timeout) {
            return wrong("heartbeat_interval must not be longer than read_timeout");
        }
        if self.deflate && self.snappy {
            return wrong("deflate and snappy cannot both be set");
        }
        if self.tls.cert.is_empty() != self.tls.key.is_empty() {
            return wrong("tls_cert and tls_key must be set together");
        }
        Ok(())
    }

    /// Settings for TLS connections. Reads the system's certificates.
    pub(crate) fn tls_config(&self) -> Result<Arc<ClientConfig>, ClientError> {
        let trusted = match &self.tls.authorities {
            _ if self.tls.insecure_skip_verify => Trusted::All,
            Some(authorities) => Trusted::By(authorities.clone()),
            None => Trusted::BySystem,
        };
        tls::client(trusted, self.tls.identity.clone(), self.tls.versions)
            .map_err(ClientError::Options)
    }
}
