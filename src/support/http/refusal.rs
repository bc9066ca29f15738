//! Answers to invalid requests, in the words of Go's `net/http`.
//!
//! hyper would send an empty 400. NSQ's servers send a text, for go-nsq and for operators who mix
//! up ports. Source: `conn.serve`, net/http/server.go.

use crate::framing::{
    GUARDED_HEADER_BYTES_MAX, HEADER_BYTES_MAX, HEADER_LINES_MAX, TARGET_BYTES_MAX,
};

/// Why the server ends a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum Refusal {
    /// Not a request of HTTP/1; a V2 client recognises the leading `HTTP` of the answer.
    #[error("400 Bad Request")]
    NotHttp,
    /// The headers do not say clearly where the body ends.
    #[error("400 Bad Request: {0}")]
    Ambiguous(&'static str),
    /// Path and query are too long.
    #[error("414 URI Too Long")]
    TargetTooLong,
    /// More header lines or bytes than allowed.
    #[error("431 Request Header Fields Too Large")]
    HeadTooLong,
    /// More header bytes than a port that requires TLS or a secret allows.
    #[error("431 Request Header Fields Too Large")]
    GuardedHeadTooLong,
    /// The body has a transfer coding other than chunked, such as gzip.
    #[error("Unsupported transfer encoding: only chunked is accepted")]
    UnknownCoding,
    /// A chunked body is malformed; the handler that reads it answers.
    #[error("broken chunk")]
    BrokenBody,
}

impl Refusal {
    /// The text for the client before the connection closes.
    pub(crate) fn answer(self) -> String {
        let status = match self {
            Self::NotHttp | Self::Ambiguous(_) => "400 Bad Request",
            Self::TargetTooLong => "414 URI Too Long",
            Self::HeadTooLong | Self::GuardedHeadTooLong => "431 Request Header Fields Too Large",
            Self::UnknownCoding => "501 Not Implemented",
            Self::BrokenBody => return String::new(),
        };
        let reason = match self {
            Self::TargetTooLong => format!(
                "X-Nsq-Reason: the path and the query may have {TARGET_BYTES_MAX} bytes\r\n"
            ),
            Self::HeadTooLong => format!(
                "X-Nsq-Reason: the headers may have {HEADER_LINES_MAX} lines and \
                 {HEADER_BYTES_MAX} bytes\r\n"
            ),
            Self::GuardedHeadTooLong => {
                format!("X-Nsq-Reason: the headers may have {GUARDED_HEADER_BYTES_MAX} bytes\r\n")
            }
            _ => String::new(),
        };
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\
             {reason}Connection: close\r\n\r\n{self}"
        )
    }
}
