//! Opening a connection to a node: IDENTIFY, then TLS, compression and AUTH as agreed.
//!
//! Source: `Connect`, conn.go (go-nsq v1.1.0).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::{Deflate, Packed, Snappy, sockets};
use grapevine_protocol::frame::{self, MAGIC_V2};
use grapevine_protocol::request;
use grapevine_protocol::{go_json, read_go_json};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;
use tracing::{info, warn};

use crate::Terms;
use crate::wire::{Socket, Timeouts, Wire};
use crate::{ClientError, Options};

/// Limit for connecting when `dial_timeout` is zero.
const NO_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node without heartbeats may be silent: a year.
const SILENCE_MAX: Duration = Duration::from_secs(365 * 86_400);

/// RDY that every nsqd accepts. Used if a node does not give its limit.
const READY_MAX: usize = 2_500;

/// Opens connections.
#[derive(Clone, Debug)]
pub struct Dialer {
    pub(crate) options: Arc<Options>,
    /// Whether nodes are asked for TLS.
    asks_for_tls: bool,
    /// `None`: the settings are made when a node offers TLS, because the system's CAs take long to
    /// read.
    tls: Option<Arc<ClientConfig>>,
    /// Whether a node without TLS is refused.
    requires_tls: bool,
    /// Whether the node must not get the secret.
    withholds_secret: bool,
    /// Whether nodes are asked for ready notifications.
    asks_for_notifications: bool,
    on_behalf: Option<Arc<OnBehalf>>,
    gateway_process: Option<(u64, u64)>,
}

/// The client for which a gateway connects.
#[derive(Clone, Default)]
pub struct OnBehalf {
    /// Its address.
    pub origin: String,
    /// The body of its AUTH.
    pub secret: Vec<u8>,
    /// The zone that it has given.
    pub topology_zone: String,
    /// The region that it has given.
    pub topology_region: String,
    /// Whether it has asked for `precise_errors`.
    pub precise_errors: bool,
}

impl std::fmt::Debug for OnBehalf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OnBehalf").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// The body of IDENTIFY, with go-nsq's keys. Others are left out unless they are set.
#[derive(Serialize)]
struct IdentifyRequest<'a> {
    client_id: &'a str,
    deflate: bool,
    deflate_level: u8,
    feature_negotiation: bool,
    heartbeat_interval: i64,
    hostname: &'a str,
    long_id: &'a str,
    msg_timeout: i64,
    output_buffer_size: i64,
    output_buffer_timeout: i64,
    sample_rate: u8,
    short_id: &'a str,
    snappy: bool,
    tls_v1: bool,
    user_agent: &'a str,
    #[serde(rename = "rings", skip_serializing_if = "std::ops::Not::not")]
    ready_notifications: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    precise_errors: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gateway_process: Option<(u64, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topology_zone: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topology_region: Option<&'a str>,
}

/// The part of a node's answer to IDENTIFY that this client needs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct IdentifyResponse {
    max_rdy_count: usize,
    /// Milliseconds.
    msg_timeout: u64,
    /// Milliseconds.
    max_msg_timeout: u64,
    tls_v1: bool,
    deflate: bool,
    snappy: bool,
    auth_required: bool,
    unseen_requeues: bool,
    #[serde(rename = "rings")]
    ready_notifications: bool,
}

impl Dialer {
    /// Reads the certificates that `options` need.
    ///
    /// # Errors
    ///
    /// [`ClientError::Options`]
    pub(crate) fn new(options: Options) -> Result<Self, ClientError> {
        options.check()?;
        let requires_tls = options.tls.authorities.is_some();
        let tls = (options.tls_v1 || requires_tls).then(|| options.tls_config()).transpose()?;
        let asks_for_tls = tls.is_some() || !options.auth_secret.is_empty();
        Ok(Self { asks_for_tls, requires_tls, ..Self::with(options, tls) })
    }

    fn with(options: Options, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            options: Arc::new(options),
            asks_for_tls: tls.is_some(),
            tls,
            requires_tls: false,
            withholds_secret: false,
            asks_for_notifications: false,
            on_behalf: None,
            gateway_process: None,
        }
    }

    /// For a gateway. With `tls` it uses TLS wherever a node has it.
    pub fn on_behalf(options: Options, tls: Option<Arc<ClientConfig>>, of: OnBehalf) -> Self {
        Self { on_behalf: Some(Arc::new(of)), ..Self::with(options, tls) }
    }

    /// For a gateway inside a node: names that node and its epoch, so that the other node can end
    /// the connection when gossip finds this process to be down.
    #[must_use]
    pub fn with_gateway_process(self, node: u64, epoch: u64) -> Self {
        Self { gateway_process: Some((node, epoch)), ..self }
    }

    /// Refuses a node without TLS, which then gets nothing but IDENTIFY.
    #[must_use]
    pub fn requiring_tls(self) -> Self {
        Self { requires_tls: true, ..self }
    }

    /// For a server that is no member of the cluster. If it requires AUTH, connecting fails.
    #[must_use]
    pub fn withholding_secret(self) -> Self {
        Self { withholds_secret: true, ..self }
    }

    /// Leaves `output_buffer_timeout` to the node.
    #[must_use]
    pub fn with_default_buffering(self) -> Self {
        let output_buffer_timeout = Some(Duration::ZERO);
        let options = Options { output_buffer_timeout, ..Options::clone(&self.options) };
        Self { options: Arc::new(options), ..self }
    }

    /// Asks nodes for a ready notification when a message waits and the connection has no credit
    /// for it.
    #[must_use]
    pub fn with_ready_notifications(self) -> Self {
        Self { asks_for_notifications: true, ..self }
    }

    /// Connects to `host:port`. Also returns what the node offers.
    ///
    /// # Errors
    ///
    /// The address takes no connection, or the node refuses the client.
    pub async fn connect(&self, address: &Arc<str>) -> Result<(Wire, Terms), ClientError> {
        let limit = match self.options.dial_timeout {
            Duration::ZERO => NO_TIMEOUT,
            limit => limit,
        };
        let stream = sockets::connect_from(self.options.local_addr, address, limit).await;
        let stream = stream.map_err(|error| ClientError::io(address, error))?;
        self.connect_over(address, Box::new(stream)).await
    }

    /// The same over a stream that is open already.
    ///
    /// # Errors
    ///
    /// The node refuses the client, or does not answer.
    pub async fn connect_over(
        &self,
        address: &Arc<str>,
        socket: Box<dyn Socket>,
    ) -> Result<(Wire, Terms), ClientError> {
        let greeting = self.greet(self.wire(address, socket));
        let greeting = tokio::time::timeout(self.options.read_timeout, greeting);
        greeting.await.unwrap_or_else(|_| {
            let error = io::Error::new(io::ErrorKind::TimedOut, "no answer to IDENTIFY");
            Err(ClientError::io(address, error))
        })
    }

    fn wire(&self, address: &Arc<str>, socket: Box<dyn Socket>) -> Wire {
        let Options { read_timeout, write_timeout: write, .. } = *self.options;
        // Without heartbeats a node may rightly send nothing for ever.
        let read = self.options.heartbeat_interval.map_or(SILENCE_MAX, |_| read_timeout);
        Wire::new(Arc::clone(address), socket, Timeouts { read, write })
    }

    async fn greet(&self, mut wire: Wire) -> Result<(Wire, Terms), ClientError> {
        wire.output.extend_from_slice(MAGIC_V2);
        request::identify(&mut wire.output, &self.identify_request());
        let answer = wire.answer().await?;
        let response: IdentifyResponse = match answer.starts_with(b"{") {
            true => read_go_json(&answer)
                .map_err(|error| ClientError::unexpected(wire.address(), error.to_string()))?,
            false => IdentifyResponse::default(), // a server that does not negotiate
        };
        if response.tls_v1 {
            wire = self.secure(wire).await?;
        } else if self.requires_tls {
            let what = "the server offers no TLS, which a CA file or -tls-required needs";
            return Err(ClientError::unexpected(wire.address(), what));
        } else if self.options.tls_v1 && response.auth_required {
            let what = "the server offers no TLS, so with the option tls_v1 it gets no secret";
            return Err(ClientError::unexpected(wire.address(), what));
        } else if self.options.tls_v1 {
            warn!("({}) has no TLS, the connection is not encrypted", wire.address());
        }
        if response.deflate {
            let codec = Deflate::new(self.options.deflate_level.into());
            wire = wire.wrap(|socket, early| Box::new(Packed::new(socket, early.into(), codec)));
            expect_ok(&mut wire).await?;
        }
        if response.snappy {
            let codec = Snappy::new();
            wire = wire.wrap(|socket, early| Box::new(Packed::new(socket, early.into(), codec)));
            expect_ok(&mut wire).await?;
        }
        if response.auth_required {
            self.authorize(&mut wire).await?;
        }
        let time = |millis| (millis > 0).then(|| Duration::from_millis(millis));
        wire.msg_timeout = time(response.msg_timeout);
        wire.max_msg_timeout = time(response.max_msg_timeout);
        wire.takes_unseen_requeues = response.unseen_requeues;
        let ready_max =
            if response.max_rdy_count == 0 { READY_MAX } else { response.max_rdy_count };
        Ok((wire, Terms { ready_max, rings: response.ready_notifications }))
    }

    fn identify_request(&self) -> Vec<u8> {
        let options = &*self.options;
        let on_behalf = self.on_behalf.as_deref();
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        go_json(&IdentifyRequest {
            client_id: &options.client_id,
            deflate: options.deflate,
            deflate_level: options.deflate_level,
            feature_negotiation: true,
            heartbeat_interval: options.heartbeat_interval.map_or(-1, millis),
            hostname: &options.hostname,
            long_id: &options.hostname,
            msg_timeout: millis(options.msg_timeout),
            output_buffer_size: options.output_buffer_size,
            output_buffer_timeout: options.output_buffer_timeout.map_or(-1, millis),
            sample_rate: options.sample_rate,
            short_id: &options.client_id,
            snappy: options.snappy,
            tls_v1: self.asks_for_tls,
            user_agent: &options.user_agent,
            ready_notifications: self.asks_for_notifications,
            precise_errors: on_behalf.is_some_and(|of| of.precise_errors),
            origin: on_behalf.map(|of| &*of.origin),
            gateway_process: self.gateway_process,
            topology_zone: on_behalf.map(|of| &*of.topology_zone),
            topology_region: on_behalf.map(|of| &*of.topology_region),
        })
    }

    async fn secure(&self, wire: Wire) -> Result<Wire, ClientError> {
        let address = Arc::clone(wire.address());
        if !self.asks_for_tls {
            let what = "the server requires TLS, which is not enabled in the client";
            return Err(ClientError::unexpected(&address, what));
        }
        let config = self.tls.clone().map_or_else(|| self.options.tls_config(), Ok)?;
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host)
            .map_err(|error| ClientError::unexpected(&address, error.to_string()))?;
        let connector = TlsConnector::from(config);
        let stream = connector.connect(name, wire.into_socket()).await;
        let stream = stream.map_err(|error| ClientError::io(&address, error))?;
        let mut wire = self.wire(&address, Box::new(stream));
        expect_ok(&mut wire).await?;
        Ok(wire)
    }

    async fn authorize(&self, wire: &mut Wire) -> Result<(), ClientError> {
        let own = self.options.auth_secret.as_bytes();
        let secret = self.on_behalf.as_ref().map_or(own, |of| &of.secret);
        if secret.is_empty() {
            let what = "the server requires authentication: the option auth_secret is missing";
            return Err(ClientError::unexpected(wire.address(), what));
        }
        if self.withholds_secret {
            let what = "the server requires authentication, but only members of the cluster get a \
                        client's secret";
            return Err(ClientError::unexpected(wire.address(), what));
        }
        request::auth(&mut wire.output, secret);
        wire.answer().await?;
        if self.on_behalf.is_none() {
            info!("({}) has accepted the auth_secret", wire.address());
        }
        Ok(())
    }
}

async fn expect_ok(wire: &mut Wire) -> Result<(), ClientError> {
    match wire.answer().await? {
        data if data == frame::OK => Ok(()),
        data => Err(ClientError::unexpected(wire.address(), format!("expected OK, got {data:?}"))),
    }
}
