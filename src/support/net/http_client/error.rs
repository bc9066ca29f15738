//! The ways in which a request fails.

use std::io;
use std::time::Duration;

use crate::sockets;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL cannot be used.
    #[error("{0:?} is not an http:// or https:// URL")]
    Url(String),
    /// The server does not take the connection in time.
    #[error("no connection to {address} within {timeout:?}")]
    ConnectTimeout {
        /// `host:port`
        address: String,
        /// The limit that has passed.
        timeout: Duration,
    },
    /// The server refuses the connection, or ends it before the request is sent.
    #[error("no connection to {address}: {}", sockets::reason(source))]
    Connect {
        /// `host:port`
        address: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The handshake has failed: a certificate is not trusted, or the server has sent an alert.
    #[error("no connection to {address}: TLS: {source}")]
    Tls {
        /// `host:port`
        address: String,
        /// An alert is [`rustls::Error::AlertReceived`].
        source: rustls::Error,
    },
    /// The client requires TLS, so a request with a secret or a body was not sent.
    #[error("the server offers no TLS, which -tls-required needs for secrets and messages")]
    Unencrypted,
    /// The server has not carried the request out, because it did not get the secret.
    #[error("the server asks for a secret, but only members of the cluster get one")]
    SecretWithheld,
    /// An `https://` URL for a client without TLS.
    #[error("https:// is not possible here: there are no certificates to trust")]
    NoTls,
    /// Connected, but not answered in time.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The other side does not use HTTP, or ended the connection.
    #[error("invalid or incomplete HTTP response: {0}")]
    Broken(#[from] hyper::Error),
    /// The answer is too long, or was cut off.
    #[error("the answer: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
}

impl HttpError {
    /// Whether the server has certainly not carried the request out, so that another one may.
    pub const fn is_unsent(&self) -> bool {
        self.is_about_tls()
            || matches!(
                self,
                Self::Connect { .. } | Self::ConnectTimeout { .. } | Self::SecretWithheld
            )
    }

    /// Whether the server is there, but its TLS settings do not fit those of the client.
    pub const fn is_about_tls(&self) -> bool {
        matches!(self, Self::Tls { .. } | Self::Unencrypted | Self::NoTls)
    }

    /// The cause, without the server's address.
    pub fn cause(&self) -> String {
        match self {
            Self::Connect { source, .. } => {
                source.to_string().split(" (os error").next().unwrap_or_default().to_owned()
            }
            Self::Tls { source, .. } => format!("TLS: {source}"),
            _ => self.to_string(),
        }
    }
}
