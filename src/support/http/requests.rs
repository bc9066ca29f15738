//! The stream from which hyper reads requests. Each whole head is checked first.
//!
//! Bodies pass through unchanged. hyper gets at most one request at a time. So a refusal is only
//! found when all earlier requests are answered.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{Sleep, sleep, timeout};

use crate::access::AUTH_TIME_MAX;
use crate::framing::{Framing, Front, GUARDED_HEADER_BYTES_MAX};
use crate::refusal::Refusal;

/// Bytes per read: enough for the head of a request, and often for all of it.
const READ_BYTES: usize = 8 << 10;

/// Most bytes that are read ahead of hyper while a client waits for an answer. They hold further
/// requests, which clients seldom send before the answer.
const AHEAD_BYTES_MAX: usize = 16 << 10;

/// A connection whose requests are written as hyper and NSQ's routes need them.
#[derive(Debug)]
pub(crate) struct Requests<IO> {
    /// Answers are written straight to it.
    pub(crate) io: IO,
    /// Bytes that were read but not passed on. Freed between requests: connections live long.
    held: BytesMut,
    /// The rewritten head of a request. It is passed on first.
    head: Bytes,
    /// This many of the next bytes, held or still to come, are passed on unchanged.
    settled: u64,
    framing: Framing,
    refusal: Option<Refusal>,
    /// Whether the port requires TLS or a secret.
    is_guarded: bool,
    /// When an unfinished head must be complete, at a guarded port.
    head_deadline: Option<Pin<Box<Sleep>>>,
}

impl<IO: AsyncRead + Unpin> Requests<IO> {
    pub(crate) fn new(io: IO) -> Self {
        let held = BytesMut::new();
        let head = Bytes::new();
        Self {
            io,
            held,
            head,
            settled: 0,
            framing: Framing::default(),
            refusal: None,
            is_guarded: false,
            head_deadline: None,
        }
    }

    /// Limits the size and the time of each head, because its sender is not known before its end.
    pub(crate) fn guarded(io: IO) -> Self {
        Self { is_guarded: true, ..Self::new(io) }
    }

    /// Waits for the first request, invalid bytes or the end.
    pub(crate) async fn begun(&mut self) -> io::Result<()> {
        let is_guarded = self.is_guarded;
        let begun = poll_fn(|context| self.poll_settled(context));
        if is_guarded { timeout(AUTH_TIME_MAX, begun).await? } else { begun.await }
    }

    /// The refusal that ended reading, if there was one.
    pub(crate) const fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// Whether the other side has closed or reset; if not, the task is woken when it does.
    ///
    /// Bytes that come meanwhile are held. Beyond `AHEAD_BYTES_MAX`, a close goes unnoticed.
    pub(crate) fn poll_closed(&mut self, context: &mut Context<'_>) -> bool {
        while self.held.len() < AHEAD_BYTES_MAX {
            match self.poll_fill(context) {
                Poll::Pending => return false,
                Poll::Ready(Ok(count)) if count > 0 => {}
                Poll::Ready(Ok(_) | Err(_)) => return true,
            }
        }
        false
    }

    /// Reads and drops everything until the other side has closed.
    pub(crate) fn poll_drained(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            self.held.clear();
            if !matches!(ready!(self.poll_fill(context)), Ok(count) if count > 0) {
                return Poll::Ready(());
            }
        }
    }

    /// Whether the next bytes still have to be classified.
    const fn is_between(&self) -> bool {
        self.head.is_empty() && self.settled == 0 && self.refusal.is_none()
    }

    /// Classifies the next bytes, unless the stream has ended.
    fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_between() {
            let found = self.framing.next(&self.held);
            let is_unclear = found == Ok(Front::Unclear);
            self.apply_framing(found);
            if !is_unclear {
                self.head_deadline = None;
            } else if self.is_guarded && self.framing.is_in_head(&self.held) {
                if self.held.len() > GUARDED_HEADER_BYTES_MAX {
                    self.refusal = Some(Refusal::GuardedHeadTooLong);
                    break;
                }
                let deadline =
                    self.head_deadline.get_or_insert_with(|| Box::pin(sleep(AUTH_TIME_MAX)));
                if deadline.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
            }
            if is_unclear && ready!(self.poll_fill(context))? == 0 {
                self.refusal = self.framing.end(&self.held);
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads a request straight into `buffer`. Most requests come whole and one at a time.
    ///
    /// Returns false if the bytes are held instead.
    fn poll_whole(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
        let new = &buffer.filled()[before..];
        match self.framing.next(new) {
            Ok(Front::Settled(settled)) => {
                let count = usize::try_from(settled).unwrap_or(usize::MAX).min(new.len());
                self.held.extend_from_slice(&new[count..]);
                self.settled = settled - count as u64;
                buffer.set_filled(before + count);
                Poll::Ready(Ok(true))
            }
            found => {
                self.held.extend_from_slice(new);
                buffer.set_filled(before);
                self.apply_framing(found);
                Poll::Ready(Ok(false))
            }
        }
    }

    /// Applies the result of `framing` to the held bytes.
    fn apply_framing(&mut self, found: Result<Front, Refusal>) {
        match found {
            Ok(Front::Unclear) => {}
            Ok(Front::Settled(settled)) => self.settled = settled,
            Ok(Front::Head { head_bytes, text, body_bytes }) => {
                self.held.advance(head_bytes);
                self.head = text.into();
                self.settled = body_bytes;
            }
            Ok(Front::Empty(count)) => self.held.advance(count),
            Err(refusal) => self.refusal = Some(refusal),
        }
    }

    /// Reads once and holds the bytes. Returns 0 at the end.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut bytes = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut bytes);
        ready!(Pin::new(&mut self.io).poll_read(context, &mut buffer))?;
        self.held.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Requests<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_between() && self.held.is_empty() && ready!(self.poll_whole(context, buffer))? {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_settled(context))?;
        if !self.head.is_empty() {
            let count = self.head.len().min(buffer.remaining());
            buffer.put_slice(&self.head.split_to(count));
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        if self.settled > 0 && self.held.is_empty() {
            let settled = self.settled;
            ready!(Pin::new(&mut (&mut self.io).take(settled)).poll_read(context, buffer))?;
        } else {
            let settled = usize::try_from(self.settled).unwrap_or(usize::MAX);
            let count = settled.min(self.held.len()).min(buffer.remaining());
            buffer.put_slice(&self.held[..count]);
            self.held.advance(count);
            if self.held.is_empty() {
                self.held = BytesMut::new();
            }
        }
        self.settled -= (buffer.filled().len() - before) as u64;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
