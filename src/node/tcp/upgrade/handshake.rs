//! The TLS handshake of a connection that began without TLS.

use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use grapevine_net::common_name;
use rustls::ProtocolVersion;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::ServerTls;
use crate::client::TlsFacts;
use crate::tcp::transport::Transport;

/// Maximum time for a handshake. Source: nsqd/client_v2.go `UpgradeTLS`.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

/// The socket below TLS.
#[derive(Debug)]
pub(crate) struct TlsSocket {
    transport: Transport,
    /// The start of the handshake, if it was read together with the IDENTIFY.
    early: Bytes,
    /// Ends a handshake that takes too long; `None` after the handshake.
    deadline: Option<Pin<Box<Sleep>>>,
}

/// A failed handshake.
pub(crate) struct Refused {
    /// The connection without TLS, for the error message.
    pub(crate) transport: Transport,
    /// The reason, as sent after `IDENTIFY failed`.
    pub(crate) reason: String,
}

/// Waits for the client's handshake. `early`: the part that is already read.
///
/// # Errors
///
/// [`Refused`] if the handshake fails or takes longer than five seconds.
pub(crate) async fn accept(
    transport: Transport,
    early: Bytes,
    tls: Arc<ServerTls>,
) -> Result<(Transport, TlsFacts), Refused> {
    let deadline = Some(Box::pin(tokio::time::sleep(HANDSHAKE_TIME_MAX)));
    let socket = TlsSocket { transport, early, deadline };
    match TlsAcceptor::from(tls.config()).accept(socket).into_fallible().await {
        Ok(mut stream) => {
            stream.get_mut().0.deadline = None;
            let facts = facts(&stream);
            Ok((Transport::Tls(Box::new(stream)), facts))
        }
        Err((error, socket)) => {
            let reason = match error.kind() {
                io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
                _ => format!("tls: {error}"),
            };
            Err(Refused { transport: socket.transport, reason })
        }
    }
}

fn facts(stream: &TlsStream<TlsSocket>) -> TlsFacts {
    let (_, session) = stream.get_ref();
    let version = match session.protocol_version() {
        Some(ProtocolVersion::TLSv1_2) => "TLS1.2",
        Some(_) | None => "TLS1.3",
    };
    let name = session.negotiated_cipher_suite().and_then(|suite| suite.suite().as_str());
    // rustls writes `TLS13_` where the IANA name has `TLS_`.
    let cipher_suite = name.unwrap_or_default().replacen("TLS13_", "TLS_", 1);
    let certificate = session.peer_certificates().and_then(|chain| chain.first());
    let common_name = certificate.map(|shown| common_name(shown)).unwrap_or_default();
    TlsFacts { version, cipher_suite, common_name }
}

impl TlsSocket {
    /// Returns `progress`, or an error if the handshake takes too long.
    fn in_time<T>(
        &mut self,
        cx: &mut Context<'_>,
        progress: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut self.deadline {
            Some(deadline) if progress.is_pending() => {
                deadline.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
            }
            Some(_) | None => progress,
        }
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.early.is_empty() {
            let count = this.early.len().min(buf.remaining());
            buf.put_slice(&this.early[..count]);
            this.early.advance(count);
            return Poll::Ready(Ok(()));
        }
        let progress = Pin::new(&mut this.transport).poll_read(cx, buf);
        this.in_time(cx, progress)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let progress = Pin::new(&mut this.transport).poll_write(cx, buf);
        this.in_time(cx, progress)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().transport).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().transport).poll_shutdown(cx)
    }
}
