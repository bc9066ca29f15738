//! The byte stream below a client's connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use grapevine_net::{Deflate, Packed, Snappy, sockets};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use super::upgrade::TlsSocket;

/// A connected socket of either kind, or one of the layers on top of it.
///
/// Plain sockets are stored directly, so only upgraded connections need an allocation.
#[derive(Debug)]
pub(crate) enum Transport {
    /// TCP, as [`sockets::ready`] leaves it.
    Tcp(TcpStream),
    /// A unix stream socket.
    Unix(UnixStream),
    /// The leg of the node's own gateway.
    Pipe(DuplexStream),
    /// TLS on a socket.
    Tls(Box<TlsStream<TlsSocket>>),
    /// Snappy on a socket or on TLS.
    Snappy(Box<Packed<Self, Snappy>>),
    /// Deflate on a socket or on TLS.
    Deflate(Box<Packed<Self, Deflate>>),
    /// No stream, during an upgrade.
    Gone,
}

impl Transport {
    /// Whether written data may wait in a buffer until a flush.
    pub(crate) const fn must_flush(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::Snappy(_) | Self::Deflate(_))
    }

    /// Ends the connection if the other side does not read, or has vanished.
    pub(crate) fn limit_unread(&self) {
        if let Self::Tcp(stream) = self {
            sockets::limit_unread(stream);
        }
    }

    /// The address that the other side has reached.
    pub(crate) fn reached(&self) -> Option<std::net::IpAddr> {
        let Self::Tcp(stream) = self else { return None };
        stream.local_addr().ok().map(|address| address.ip())
    }

    /// Takes the stream for an upgrade. Every use of the transport left behind fails.
    pub(crate) const fn detach(&mut self) -> Self {
        std::mem::replace(self, Self::Gone)
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Pipe(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_read(cx, buf),
            Self::Snappy(stream) => Pin::new(stream.as_mut()).poll_read(cx, buf),
            Self::Deflate(stream) => Pin::new(stream.as_mut()).poll_read(cx, buf),
            Self::Gone => Poll::Ready(Err(gone())),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Pipe(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write(cx, buf),
            Self::Snappy(stream) => Pin::new(stream.as_mut()).poll_write(cx, buf),
            Self::Deflate(stream) => Pin::new(stream.as_mut()).poll_write(cx, buf),
            Self::Gone => Poll::Ready(Err(gone())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Self::Pipe(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Snappy(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Deflate(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Gone => Poll::Ready(Err(gone())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Pipe(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Snappy(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Deflate(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Gone => Poll::Ready(Err(gone())),
        }
    }
}

fn gone() -> io::Error {
    io::ErrorKind::NotConnected.into()
}
