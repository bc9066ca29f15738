//! IDENTIFY: a client's settings, and the server's answer.

use std::time::Duration;

use serde::Serialize;
use serde::de::MapAccess;

use crate::VERSION;
use crate::error::{ClientError, Code};
use crate::frame;
use crate::go_json::{GoStruct, from_go_json, go_json, set, skip};

/// Shortest heartbeat interval and message timeout, in milliseconds; fixed in nsqd.
const INTERVAL_MS_MIN: i64 = 1_000;

/// Smallest output buffer, in bytes; fixed in nsqd.
const OUTPUT_BUFFER_BYTES_MIN: i64 = 64;

/// Largest sample rate in percent; fixed in nsqd.
const SAMPLE_RATE_MAX: i32 = 99;

/// Deflate level of a client that requests none.
const DEFLATE_LEVEL_DEFAULT: i64 = 6;

/// The body of IDENTIFY as the client wrote it. Missing fields are empty, 0 or false.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[expect(missing_docs, reason = "the names are NSQ's, their meaning is in the specification")]
pub struct Identify {
    pub client_id: String,
    pub hostname: String,
    pub user_agent: String,
    pub feature_negotiation: bool,
    /// Milliseconds.
    pub heartbeat_interval: i64,
    /// Bytes.
    pub output_buffer_size: i64,
    /// Milliseconds.
    pub output_buffer_timeout: i64,
    /// Percent.
    pub sample_rate: i32,
    /// Milliseconds.
    pub msg_timeout: i64,
    pub tls_v1: bool,
    pub deflate: bool,
    pub deflate_level: i64,
    pub snappy: bool,
    pub topology_region: String,
    pub topology_zone: String,
    /// Asks for [`frame::READY`].
    pub rings: bool,
    /// See [`ClientSettings::precise_errors`].
    pub precise_errors: bool,
    /// From a gateway: the address of its client.
    pub origin: String,
}

impl Identify {
    /// Reads the body of an IDENTIFY by the rules of Go's encoding/json.
    ///
    /// # Errors
    ///
    /// `E_BAD_BODY` unless it is `null` or an object whose known fields have the right types.
    pub fn parse(body: &[u8]) -> Result<Self, ClientError> {
        from_go_json(body).ok_or_else(|| bad_body("failed to decode JSON body"))
    }
}

impl GoStruct for Identify {
    fn field<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<(), A::Error> {
        match key {
            "client_id" => set(&mut self.client_id, map),
            "hostname" => set(&mut self.hostname, map),
            "user_agent" => set(&mut self.user_agent, map),
            "feature_negotiation" => set(&mut self.feature_negotiation, map),
            "heartbeat_interval" => set(&mut self.heartbeat_interval, map),
            "output_buffer_size" => set(&mut self.output_buffer_size, map),
            "output_buffer_timeout" => set(&mut self.output_buffer_timeout, map),
            "sample_rate" => set(&mut self.sample_rate, map),
            "msg_timeout" => set(&mut self.msg_timeout, map),
            "tls_v1" => set(&mut self.tls_v1, map),
            "deflate" => set(&mut self.deflate, map),
            "deflate_level" => set(&mut self.deflate_level, map),
            "snappy" => set(&mut self.snappy, map),
            "topology_region" => set(&mut self.topology_region, map),
            "topology_zone" => set(&mut self.topology_zone, map),
            "rings" => set(&mut self.rings, map),
            "precise_errors" => set(&mut self.precise_errors, map),
            "origin" => set(&mut self.origin, map),
            _ => skip(map),
        }
    }
}

/// The server's features, and its limits for clients. The defaults are nsqd's flags.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ServerSettings {
    /// `--max-rdy-count`
    pub max_rdy_count: u64,
    /// `--msg-timeout`, for a client that sets none.
    pub msg_timeout: Duration,
    /// `--max-msg-timeout`
    pub max_msg_timeout: Duration,
    /// `--max-heartbeat-interval`
    pub max_heartbeat_interval: Duration,
    /// `--max-output-buffer-size`, bytes.
    pub max_output_buffer_size: u64,
    /// `--output-buffer-timeout`, for a client that sets none.
    pub output_buffer_timeout: Duration,
    /// `--min-output-buffer-timeout`
    pub min_output_buffer_timeout: Duration,
    /// `--max-output-buffer-timeout`
    pub max_output_buffer_timeout: Duration,
    /// `--max-deflate-level`
    pub max_deflate_level: i64,
    /// Whether the server has a certificate.
    pub tls_v1: bool,
    /// `--deflate`, if this build supports it.
    pub deflate: bool,
    /// `--snappy`, if this build supports it.
    pub snappy: bool,
    /// Whether clients must send `AUTH`.
    pub auth_required: bool,
    /// `--topology-region`
    pub topology_region: String,
    /// `--topology-zone`
    pub topology_zone: String,
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self {
            max_rdy_count: 2_500,
            msg_timeout: Duration::from_secs(60),
            max_msg_timeout: Duration::from_secs(900),
            max_heartbeat_interval: Duration::from_secs(60),
            max_output_buffer_size: 64 * 1024,
            output_buffer_timeout: Duration::from_millis(250),
            min_output_buffer_timeout: Duration::from_millis(25),
            max_output_buffer_timeout: Duration::from_secs(30),
            max_deflate_level: 6,
            tls_v1: false,
            deflate: false,
            snappy: false,
            auth_required: false,
            topology_region: String::new(),
            topology_zone: String::new(),
        }
    }
}

/// The settings of one connection: the defaults, changed by every IDENTIFY.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClientSettings {
    /// The name that the client gives itself.
    pub client_id: String,
    /// The host name that the client gives.
    pub hostname: String,
    /// Its client library.
    pub user_agent: String,
    /// Time between heartbeats; `None`: no heartbeats and no deadlines.
    pub heartbeat_interval: Option<Duration>,
    /// Bytes that are collected before a write; 1: every frame is written at once.
    pub output_buffer_size: usize,
    /// Longest time that messages wait in the buffer; zero: no timer.
    pub output_buffer_timeout: Duration,
    /// How long the client may hold a message without an answer.
    pub msg_timeout: Duration,
    /// Percent of the messages that the client gets; 0: all.
    pub sample_rate: i32,
    /// The region that the client gives.
    pub topology_region: String,
    /// The zone that the client gives.
    pub topology_zone: String,
    /// Whether the client wants [`frame::READY`].
    pub rings: bool,
    /// Whether a full queue fails only its own publishes and leaves the connection open, and
    /// whether a failing auth server has an error of its own. nsqd does neither.
    pub precise_errors: bool,
    /// The address of the client behind a gateway, as the gateway gives it. It decides nothing.
    pub origin: String,
}

impl ClientSettings {
    /// The settings of a connection from `remote_ip` before IDENTIFY.
    pub fn new(remote_ip: &str, server: &ServerSettings) -> Self {
        Self {
            client_id: remote_ip.to_owned(),
            hostname: remote_ip.to_owned(),
            user_agent: String::new(),
            // Half of the 60 s after which nsqd gives up on a client.
            heartbeat_interval: Some(Duration::from_secs(30)),
            output_buffer_size: 16 * 1024,
            output_buffer_timeout: server.output_buffer_timeout,
            msg_timeout: server.msg_timeout,
            sample_rate: 0,
            rings: false,
            precise_errors: false,
            origin: String::new(),
            topology_region: String::new(),
            topology_zone: String::new(),
        }
    }

    fn set_heartbeat_interval(&mut self, ms: i64, max: Duration) -> Result<(), ClientError> {
        match ms {
            -1 => self.heartbeat_interval = None,
            0 => {}
            _ if (INTERVAL_MS_MIN..=millis(max)).contains(&ms) => {
                self.heartbeat_interval = Some(duration(ms));
            }
            _ => return Err(bad_field("heartbeat interval", ms)),
        }
        Ok(())
    }

    fn set_output_buffer(
        &mut self,
        bytes: i64,
        timeout_ms: i64,
        server: &ServerSettings,
    ) -> Result<(), ClientError> {
        let timeouts =
            millis(server.min_output_buffer_timeout)..=millis(server.max_output_buffer_timeout);
        match timeout_ms {
            -1 => self.output_buffer_timeout = Duration::ZERO,
            0 => {}
            _ if timeouts.contains(&timeout_ms) => {
                self.output_buffer_timeout = duration(timeout_ms);
            }
            _ => return Err(bad_field("output buffer timeout", timeout_ms)),
        }
        let bytes_max = i64::try_from(server.max_output_buffer_size).unwrap_or(i64::MAX);
        match (bytes, usize::try_from(bytes)) {
            (-1, _) => {
                self.output_buffer_size = 1;
                self.output_buffer_timeout = Duration::ZERO;
            }
            (0, _) => {}
            (_, Ok(size)) if (OUTPUT_BUFFER_BYTES_MIN..=bytes_max).contains(&bytes) => {
                self.output_buffer_size = size;
            }
            (_, Ok(_) | Err(_)) => return Err(bad_field("output buffer size", bytes)),
        }
        Ok(())
    }

    fn set_sample_rate(&mut self, percent: i32) -> Result<(), ClientError> {
        if !(0..=SAMPLE_RATE_MAX).contains(&percent) {
            return Err(bad_field("sample rate", percent.into()));
        }
        self.sample_rate = percent;
        Ok(())
    }

    fn set_msg_timeout(&mut self, ms: i64, max: Duration) -> Result<(), ClientError> {
        match ms {
            0 => {}
            _ if (INTERVAL_MS_MIN..=millis(max)).contains(&ms) => self.msg_timeout = duration(ms),
            _ => return Err(bad_field("msg timeout", ms)),
        }
        Ok(())
    }
}

/// The result of an IDENTIFY.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Negotiated {
    /// Data of the response frame: `OK`, or JSON for a client that negotiates features.
    pub response: Vec<u8>,
    /// Whether TLS begins, before any compression.
    pub tls_v1: bool,
    /// Whether snappy begins.
    pub snappy: bool,
    /// Whether deflate begins, at [`deflate_level`](Self::deflate_level).
    pub deflate: bool,
    /// 1 to `--max-deflate-level`.
    pub deflate_level: i64,
}

/// Applies `identify` to `client`. Returns the response and the upgrades that follow.
///
/// An empty or missing name keeps the old value, at first the remote address. nsqd shows a blank
/// there, but operators need an address in `/stats`.
///
/// # Errors
///
/// The first setting out of range, in nsqd's order, or both compressions at once. All errors are
/// fatal and leave `client` unchanged.
pub fn negotiate(
    identify: &Identify,
    server: &ServerSettings,
    client: &mut ClientSettings,
) -> Result<Negotiated, ClientError> {
    let mut next = client.clone();
    next.set_heartbeat_interval(identify.heartbeat_interval, server.max_heartbeat_interval)?;
    next.set_output_buffer(identify.output_buffer_size, identify.output_buffer_timeout, server)?;
    next.set_sample_rate(identify.sample_rate)?;
    next.set_msg_timeout(identify.msg_timeout, server.max_msg_timeout)?;
    keep_or_set(&mut next.client_id, &identify.client_id);
    keep_or_set(&mut next.hostname, &identify.hostname);
    next.user_agent.clone_from(&identify.user_agent);
    next.topology_region.clone_from(&identify.topology_region);
    next.topology_zone.clone_from(&identify.topology_zone);
    next.origin.clone_from(&identify.origin);
    next.precise_errors = identify.precise_errors;
    next.rings = identify.rings && identify.feature_negotiation;

    let negotiated = if identify.feature_negotiation {
        features(identify, server, &next)?
    } else {
        Negotiated {
            response: frame::OK.to_vec(),
            tls_v1: false,
            snappy: false,
            deflate: false,
            deflate_level: DEFLATE_LEVEL_DEFAULT.min(server.max_deflate_level),
        }
    };
    *client = next;
    Ok(negotiated)
}

fn features(
    identify: &Identify,
    server: &ServerSettings,
    client: &ClientSettings,
) -> Result<Negotiated, ClientError> {
    let tls_v1 = server.tls_v1 && identify.tls_v1;
    let deflate = server.deflate && identify.deflate;
    let snappy = server.snappy && identify.snappy;
    if deflate && snappy {
        let text = "cannot enable both deflate and snappy compression";
        return Err(ClientError::new(Code::IdentifyFailed, text));
    }
    let deflate_level = match identify.deflate_level {
        level if deflate && level > 0 => level,
        _ => DEFLATE_LEVEL_DEFAULT,
    }
    .min(server.max_deflate_level);
    let response = go_json(&IdentifyResponse {
        max_rdy_count: server.max_rdy_count,
        version: VERSION,
        max_msg_timeout: millis(server.max_msg_timeout),
        msg_timeout: millis(client.msg_timeout),
        tls_v1,
        deflate,
        deflate_level,
        max_deflate_level: server.max_deflate_level,
        snappy,
        sample_rate: client.sample_rate,
        auth_required: server.auth_required,
        output_buffer_size: client.output_buffer_size,
        output_buffer_timeout: millis(client.output_buffer_timeout),
        topology_region: &server.topology_region,
        topology_zone: &server.topology_zone,
        unseen_requeues: client.rings,
        rings: client.rings,
    });
    Ok(Negotiated { response, tls_v1, snappy, deflate, deflate_level })
}

/// The answer to a client that negotiates features, in nsqd's order; times in milliseconds.
#[derive(Serialize)]
struct IdentifyResponse<'a> {
    max_rdy_count: u64,
    version: &'a str,
    max_msg_timeout: i64,
    msg_timeout: i64,
    tls_v1: bool,
    deflate: bool,
    deflate_level: i64,
    max_deflate_level: i64,
    snappy: bool,
    sample_rate: i32,
    auth_required: bool,
    output_buffer_size: usize,
    output_buffer_timeout: i64,
    topology_region: &'a str,
    topology_zone: &'a str,
    /// Whether `REQ id 0 unseen` costs no attempt. Only a client with `rings` may send that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unseen_requeues: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    rings: bool,
}

fn keep_or_set(name: &mut String, given: &str) {
    if !given.is_empty() {
        given.clone_into(name);
    }
}

fn duration(ms: i64) -> Duration {
    Duration::from_millis(ms.unsigned_abs())
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

fn bad_body(what: &str) -> ClientError {
    ClientError::new(Code::BadBody, format!("IDENTIFY {what}"))
}

fn bad_field(field: &str, value: i64) -> ClientError {
    bad_body(&format!("{field} ({value}) is invalid"))
}

#[cfg(test)]
mod tests;
