//! A connection to the HTTP server of a URL.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::uri::{Scheme, Uri};
use http_body_util::Full;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::address_hints::{AddressHints, connect_with_hints};
use crate::http_client::{HttpError, Limits};
use crate::task::Tasks;

/// Most header lines of an answer.
const HEADERS_MAX: usize = 2_000;

/// The server of a connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Server {
    is_tls: bool,
    /// Without the brackets of an IPv6 address.
    host: String,
    port: u16,
}

/// An open connection for consecutive requests.
#[derive(Debug)]
pub(super) struct HttpConnection {
    pub(super) requests: SendRequest<Full<Bytes>>,
    /// The task that reads and writes. It ends with this value, since a dropped set aborts its
    /// tasks.
    _driver: Tasks<Result<(), hyper::Error>>,
}

impl Server {
    /// The server of a URL.
    pub(super) fn of(uri: &Uri) -> Result<Self, HttpError> {
        let (host, is_tls) = match (uri.host(), uri.scheme()) {
            (Some(host), Some(scheme)) if *scheme == Scheme::HTTP => (host, false),
            (Some(host), Some(scheme)) if *scheme == Scheme::HTTPS => (host, true),
            _ => return Err(HttpError::Url(uri.to_string())),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        Ok(Self { is_tls, host, port })
    }

    /// Connects. `tls`: required for `https://`.
    pub(super) async fn connect(
        &self,
        limits: &Limits,
        tls: Option<&Arc<ClientConfig>>,
        hints: Option<&dyn AddressHints>,
    ) -> Result<HttpConnection, HttpError> {
        let address = format!("{}:{}", self.host, self.port);
        let timeout = limits.connect_timeout;
        let stream = match connect_with_hints(&address, timeout, hints).await {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                return Err(HttpError::ConnectTimeout { address, timeout });
            }
            Err(source) => return Err(HttpError::Connect { address, source }),
        };
        if !self.is_tls {
            return HttpConnection::over(stream).await;
        }
        let tls = tls.ok_or(HttpError::NoTls)?;
        let name = ServerName::try_from(self.host.clone());
        let name = name.map_err(|_| HttpError::Url(format!("https://{address}")))?;
        match TlsConnector::from(Arc::clone(tls)).connect(name, stream).await {
            Ok(stream) => HttpConnection::over(stream).await,
            Err(source) => Err(HttpError::Connect { address, source }),
        }
    }
}

impl HttpConnection {
    async fn over<S>(stream: S) -> Result<Self, HttpError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let mut builder = Builder::new();
        // Writes `Content-Type` as Go does. Some servers accept no other form.
        builder.title_case_headers(true);
        // Go's client takes such answers, so servers in the field send them.
        builder
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .max_headers(HEADERS_MAX);
        let (requests, connection) = builder.handshake(TokioIo::new(stream)).await?;
        let mut driver = Tasks::default();
        driver.spawn(connection);
        Ok(Self { requests, _driver: driver })
    }
}
