//! What a refused request is told besides the code: the limit, its setting, and what is accepted.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use grapevine_config::Options;
use grapevine_gossip::agent::WATCHES_MAX;
use grapevine_http::Reasons;
use grapevine_protocol::go_duration;
use grapevine_replication::{REPLICAS_MAX, SETTINGS_MAX};

use super::gateway::stats::REQUESTS_MAX;
use super::{dead_letters, jobs, message, peek};
use crate::gateway::http_consumer::WAITING_MAX;
use crate::gateway::{Gateway, WAIT_MAX};

/// How the paths begin whose errors have the reason in the body too.
const WITH_REASON_IN_BODY: [&str; 4] = ["/message/", "/dead", "/topic/peek", "/channel/peek"];

/// The reasons of one HTTP port.
pub(super) struct PortReasons {
    /// It has the options. `None` at a lookup port, whose limits are fixed.
    gateway: Option<Arc<Gateway>>,
}

impl PortReasons {
    pub(super) fn new(gateway: Option<Arc<Gateway>>) -> Arc<Self> {
        Arc::new(Self { gateway })
    }
}

impl fmt::Debug for PortReasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortReasons").finish_non_exhaustive()
    }
}

impl Reasons for PortReasons {
    fn reason(&self, path: &str, code: &str) -> Option<String> {
        let of_route = match self.gateway.as_deref().map(Gateway::options) {
            Some(options) if path.starts_with("/message/") => of_consumer(options, code),
            Some(options) if matches!(path, "/pub" | "/mpub") => of_publisher(options, code),
            Some(options) if path.starts_with("/config/") => of_config(options, code),
            _ if path.ends_with("/peek") => peek::reason(path, code),
            _ if jobs::PATHS.contains(&path) => jobs::reason(path, code),
            _ if path == "/topic/home" => super::homes::reason(code),
            _ if path.starts_with("/dead") => dead_letters::reason(code),
            _ => of_fixed_limit(code),
        };
        of_route.or_else(|| of_value(code).map(str::to_owned))
    }

    fn is_in_body(&self, path: &str) -> bool {
        WITH_REASON_IN_BODY.iter().chain(&jobs::PATHS).any(|start| path.starts_with(start))
    }
}

fn shown(time: Duration) -> String {
    go_duration(time.as_nanos().try_into().unwrap_or(i64::MAX))
}

fn of_publisher(options: &Options, code: &str) -> Option<String> {
    let message = format!("a message may have 1 to {} bytes (-max-msg-size)", options.max_msg_size);
    let body = format!("a batch may have {} bytes (-max-body-size)", options.max_body_size);
    Some(match code {
        "INVALID_DEFER" => format!(
            "defer or delay takes a time with a unit, such as 30s, from 0 to {} \
             (-max-defer-timeout); defer also takes plain milliseconds",
            shown(options.max_defer_timeout)
        ),
        "REPEATED_ARG_DEFER" => "defer and delay are one parameter, which takes one value".into(),
        "MSG_TOO_BIG" | "MSG_EMPTY" => message,
        "BODY_TOO_BIG" => format!("{body}, and {message}"),
        "BAD_BODY" | "BAD_MESSAGE" => format!(
            "a binary batch has a 4-byte count above 0, and a 4-byte length before each message; \
             {body}, and {message}"
        ),
        "QUEUE_FULL" => "max_messages or max_bytes of a policy, or -max-disk-bytes, is reached; \
                         `grapevine status` says which"
            .into(),
        "NOT_ENOUGH_REPLICAS" => {
            "fewer nodes have stored the message than -min-replicas or -safety requires".into()
        }
        "ONE_ID_FOR_SEVERAL_MESSAGES" => "id names one message, so use it with /pub".into(),
        "NEEDS_GRAPEVINE" => "a stock nsqd would ignore the delay of /mpub, so use /pub".into(),
        _ => return None,
    })
}

/// The reason of an error of `/message/*`.
pub(super) fn of_consumer(options: &Options, code: &str) -> Option<String> {
    let count_max = message::COUNT_MAX;
    let timeout_max = || format!("{} (-max-msg-timeout)", shown(options.max_msg_timeout));
    Some(match code {
        "INVALID_ARG_DELAY" => format!(
            "only a requeue takes delay or defer: one time with a unit, such as 30s, from 0 to {} \
             (-max-req-timeout); defer also takes plain milliseconds",
            shown(options.max_req_timeout)
        ),
        "INVALID_ARG_TIMEOUT" => format!(
            "only a take or a touch takes timeout: a time with a unit, such as 30s, from 1ms to {}",
            timeout_max()
        ),
        "AMBIGUOUS_ID" => "two running messages have this id; add the timestamp of yours".into(),
        "INVALID_ARG_TIMESTAMP" => {
            "timestamp takes that of the message, in Unix nanoseconds".into()
        }
        "TIMEOUT_TOO_LONG" => format!("a timeout must end within {} of the take", timeout_max()),
        "INVALID_ARG_WAIT" => {
            format!("wait takes a time with a unit, from 0 to {}s", WAIT_MAX.as_secs())
        }
        "INVALID_ARG_COUNT" => format!("count takes 1 to {count_max}, and only 1 with format=raw"),
        "TOO_MANY_RECEIPTS" | "BODY_TOO_BIG" => format!(
            "a request may have {count_max} receipts, and a body of {} bytes",
            message::BODY_BYTES_MAX
        ),
        "TOO_MANY_WAITING" => format!("at most {WAITING_MAX} takes may wait at one node"),
        "TOO_MANY_CONSUMERS" => format!(
            "the limit for the consumers of a channel is {} (-max-channel-consumers)",
            options.max_channel_consumers
        ),
        "INVALID_ARG_FORMAT" => "format takes json or raw".into(),
        "INVALID_ARG_ENCODING" => "encoding takes utf-8 or base64".into(),
        "INVALID_ARG_SCOPE" => "scope is for requests between nodes, so leave it out".into(),
        "RECEIPT_AND_ID" => "send either receipts, or topic, channel and id without a body".into(),
        _ => return dead_letters::reason(code),
    })
}

fn of_config(options: &Options, code: &str) -> Option<String> {
    match code {
        "INVALID_VALUE" => Some(format!(
            "log_level takes debug, info, warn, error or fatal, and nsqlookupd_tcp_addresses a \
             JSON list, in 1 to {} bytes (-max-msg-size)",
            options.max_msg_size
        )),
        "INVALID_OPTION" => Some(
            "settings have names such as max_msg_size; only log_level and \
             nsqlookupd_tcp_addresses can be changed"
                .into(),
        ),
        _ => of_fixed_limit(code),
    }
}

fn of_fixed_limit(code: &str) -> Option<String> {
    match code {
        "INVALID_ARG_N" => Some(format!("n takes 1 to {REPLICAS_MAX}, or 0 for the default")),
        "TOO_MANY_WATCHES" => Some(format!("at most {WATCHES_MAX} lookups may wait at one node")),
        "TOO_MANY_WAITING" => Some(format!("a gateway works on {REQUESTS_MAX} of these at a time")),
        "TOO_MANY_PAUSES" | "TOO_MANY_SETTINGS" | "TOO_MANY_TOPICS" => {
            Some(format!("a table of the cluster's settings may have {SETTINGS_MAX} entries"))
        }
        _ => None,
    }
}

/// What a parameter accepts, on any route and with any settings.
fn of_value(code: &str) -> Option<&'static str> {
    Some(match code {
        "INVALID_REQUEST" => "in a query, write % as %25 and ; as %3B",
        "INVALID_TOPIC" | "INVALID_CHANNEL" | "INVALID_ARG_TOPIC" | "INVALID_ARG_CHANNEL" => {
            "a name has 1 to 64 characters from a-z A-Z 0-9 . _ -, and may end in #ephemeral"
        }
        "INVALID_ARG_ID" => "the id of a message has 16 hexadecimal digits",
        "INVALID_ARG_NODE" => "node takes the hexadecimal id that /members shows",
        "INVALID_ARG_TO" | "INVALID_ARG_FROM" => {
            "a position is oldest, newest, the id of a message, an age such as 90m, or a time \
             such as 2026-05-01T12:00:00Z"
        }
        "INVALID_ARG_DROP" => "drop takes true or false",
        "INVALID_ARG_NAME" => "name takes true or false",
        "INVALID_EXIT_WHEN_EMPTY" => "exit_when_empty takes true or false",
        "INVALID_WAIT" => "wait takes a time with a unit, such as 30s",
        "TOO_MANY_NAMES" => {
            "the node has reached its limit of names; delete some that are not needed"
        }
        "INVALID_INDEX" => "index takes 0, or the last X-NSQ-Gossip-Index",
        _ => return None,
    })
}
