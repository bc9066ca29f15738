//! Notices when a client goes away while it waits for an answer.
//!
//! hyper does not read during an answer: as in Go, a client that closes its side still gets it. So
//! this module polls the stream too, but only while a handler waits for the client to go. All other
//! answers come soon.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::FromRequestParts;
use http::request::Parts;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::requests::Requests;

/// Whether the client of a request is still there. [`serve_connection`](crate::serve_connection)
/// adds it to each request. In other requests, the client never goes.
#[derive(Clone, Debug, Default)]
pub struct Presence(Arc<watch::Sender<bool>>);

impl Presence {
    /// Resolves when the client has closed its side of the connection or all of it, or the server
    /// stops.
    pub async fn gone(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|is_gone| *is_gone).await;
    }

    /// Whether a handler waits for [`gone`](Self::gone).
    pub(crate) fn is_asked_for(&self) -> bool {
        self.0.receiver_count() > 0
    }

    /// Ends the wait of [`gone`](Self::gone).
    pub(crate) fn end(&self) {
        self.0.send_replace(true);
    }
}

impl<S: Sync> FromRequestParts<S> for Presence {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get().cloned().unwrap_or_default())
    }
}

/// A stream that hyper reads and writes, and that can be polled for its end meanwhile. One task
/// does both, so the lock is always free.
#[derive(Debug)]
pub(crate) struct Watched<IO>(Arc<Mutex<Requests<IO>>>);

impl<IO> Clone for Watched<IO> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<IO: AsyncRead + Unpin> Watched<IO> {
    pub(crate) fn new(requests: Requests<IO>) -> Self {
        Self(Arc::new(Mutex::new(requests)))
    }

    pub(crate) fn requests(&self) -> MutexGuard<'_, Requests<IO>> {
        self.0.lock()
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Watched<IO> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Watched<IO> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.lock().io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.lock().io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_shutdown(context)
    }
}
