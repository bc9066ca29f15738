//! Errors of nodes and lookups.

use std::io;
use std::sync::Arc;

use grapevine_net::HttpError;
use grapevine_net::sockets::reason;

/// Every error names the address and the cause: `127.0.0.1:4150: connection refused`.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection failed or ended. A publish that was under way may have arrived or not.
    #[error("{address}: {}", reason(source))]
    Io {
        /// `host:port`
        address: Arc<str>,
        /// The error of the system or of TLS.
        source: Arc<io::Error>,
    },
    /// The node refuses, and gives a reason.
    #[error("{address}: {text}")]
    Refused {
        /// `host:port`
        address: Arc<str>,
        /// Code, space, explanation.
        text: String,
    },
    /// The other side is no NSQ server, or a broken one.
    #[error("{address}: {what}")]
    Unexpected {
        /// `host:port`
        address: Arc<str>,
        /// What was unexpected.
        what: String,
    },
    /// A lookup did not answer.
    #[error("{url}: {source}")]
    Lookup {
        /// The URL that was asked.
        url: String,
        /// Why there is no answer.
        source: Arc<HttpError>,
    },
    /// Options that are invalid, or do not fit each other.
    #[error("{0}")]
    Options(String),
    /// A message without a byte, which no node takes.
    #[error("a message must have at least one byte")]
    EmptyMessage,
}

impl ClientError {
    /// The code of a refusal: `E_BAD_MESSAGE`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { text, .. } => text.split(' ').next(),
            _ => None,
        }
    }

    /// The cause, without the address.
    pub fn cause(&self) -> String {
        match self {
            Self::Io { source, .. } => reason(source),
            Self::Refused { text, .. } => text.clone(),
            Self::Unexpected { what, .. } => what.clone(),
            Self::Lookup { source, .. } => source.to_string(),
            Self::Options(_) | Self::EmptyMessage => self.to_string(),
        }
    }

    pub(crate) fn io(address: &Arc<str>, source: io::Error) -> Self {
        Self::Io { address: Arc::clone(address), source: Arc::new(source) }
    }

    pub(crate) fn refused(address: &Arc<str>, data: &[u8]) -> Self {
        let text = String::from_utf8_lossy(data).into_owned();
        Self::Refused { address: Arc::clone(address), text }
    }

    pub(crate) fn unexpected(address: &Arc<str>, what: impl Into<String>) -> Self {
        Self::Unexpected { address: Arc::clone(address), what: what.into() }
    }
}
