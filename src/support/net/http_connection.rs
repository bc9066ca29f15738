//! A connection to the HTTP server of a URL.

use std::error::Error;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::uri::{Scheme, Uri};
use http_body_util::Full;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::address_hints::{AddressHints, connect_with_hints};
use crate::http_client::{HttpError, Limits};
use crate::task::Tasks;

/// Most header lines of an answer.
const HEADERS_MAX: usize = 2_000;

/// How long the task of a connection that has failed may take to tell why.
const DRIVER_END_MAX: Duration = Duration::from_millis(100);

type MakeTls = Box<dyn FnOnce() -> Option<Arc<ClientConfig>> + Send>;

/// TLS settings that are made at their first use. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct LazyTls(Arc<LazyLock<Option<Arc<ClientConfig>>, MakeTls>>);

impl LazyTls {
    pub(super) fn new(make: impl FnOnce() -> Option<Arc<ClientConfig>> + Send + 'static) -> Self {
        Self(Arc::new(LazyLock::new(Box::new(make))))
    }

    fn get(&self) -> Option<Arc<ClientConfig>> {
        LazyLock::force(&self.0).clone()
    }
}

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
    driver: Tasks<Result<(), hyper::Error>>,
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
        tls: &LazyTls,
        hints: Option<&dyn AddressHints>,
    ) -> Result<HttpConnection, HttpError> {
        let address = self.address();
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
        let tls = tls.get().ok_or(HttpError::NoTls)?;
        let name = ServerName::try_from(self.host.clone());
        let name = name.map_err(|_| HttpError::Url(format!("https://{address}")))?;
        match TlsConnector::from(tls).connect(name, stream).await {
            Ok(stream) => HttpConnection::over(stream).await,
            Err(source) => Err(match tls_error_in(&source) {
                Some(source) => HttpError::Tls { address, source },
                None => HttpError::Connect { address, source },
            }),
        }
    }

    /// Why the first request of a connection has failed. In TLS 1.3, a client learns only then that
    /// the server has refused its certificate.
    pub(super) async fn failure_of(
        &self,
        mut connection: HttpConnection,
        error: hyper::Error,
    ) -> HttpError {
        let mut cause = tls_error_in(&error);
        // An alert that comes before the request is written reaches the connection's task alone.
        if cause.is_none() && self.is_tls {
            let ended = tokio::time::timeout(DRIVER_END_MAX, connection.driver.join_next()).await;
            if let Ok(Some(Ok(Err(error)))) = ended {
                cause = tls_error_in(&error);
            }
        }
        match cause.filter(refuses_certificate) {
            Some(source) => HttpError::Tls { address: self.address(), source },
            None => HttpError::Broken(error),
        }
    }

    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// The error of TLS among the causes of `error`.
fn tls_error_in(error: &(dyn Error + 'static)) -> Option<rustls::Error> {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref().cloned())
}

/// Whether the server has ended the handshake because of the client's certificate, or the lack of
/// one.
const fn refuses_certificate(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::AlertReceived(
            AlertDescription::AccessDenied
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
        )
    )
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
        Ok(Self { requests, driver })
    }
}
