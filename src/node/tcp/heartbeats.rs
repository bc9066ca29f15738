//! Sends a client's heartbeats while its connection waits for the disk or for replicas.
//!
//! A connection that still waits when a heartbeat is due lends its socket to a [`HeartbeatTask`].

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_clock::Clock;
use grapevine_net::task::Tasks;
use grapevine_protocol::{Moment, frame};
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use tokio::time::{sleep_until, timeout, timeout_at};

use super::transport::Transport;

/// The part of a connection that its heartbeats need.
pub(crate) struct Heartbeats<'a> {
    transport: &'a mut Transport,
    heartbeat_task: &'a mut Option<Box<HeartbeatTask>>,
    clock: Clock,
    /// When the next heartbeat is due.
    next: Option<Moment>,
    /// `None`: the client wants no heartbeats.
    interval: Option<Duration>,
}

impl<'a> Heartbeats<'a> {
    pub(crate) const fn new(
        transport: &'a mut Transport,
        heartbeat_task: &'a mut Option<Box<HeartbeatTask>>,
        clock: Clock,
        next: Option<Moment>,
        interval: Option<Duration>,
    ) -> Self {
        Self { transport, heartbeat_task, clock, next, interval }
    }

    /// Lends the transport to a heartbeat task, unless one has it.
    #[cold]
    pub(crate) fn start(self) {
        if self.heartbeat_task.is_none()
            && let Some(next) = self.next
            && let Some(interval) = self.interval
        {
            let heartbeat_task =
                HeartbeatTask::start(self.transport.detach(), self.clock, next, interval);
            *self.heartbeat_task = Some(Box::new(heartbeat_task));
        }
    }

    /// Awaits `work`, and starts a heartbeat task if a heartbeat is due before it ends.
    pub(crate) async fn during<F: Future>(self, mut work: Pin<&mut F>) -> F::Output {
        if let Some(next) = self.next
            && self.interval.is_some()
        {
            // Most work ends at once, so the timer is made only when it is first polled.
            let is_due = async { sleep_until(self.clock.instant(next)).await };
            tokio::select! {
                biased;
                output = work.as_mut() => return output,
                () = is_due => self.start(),
            }
        }
        work.await
    }
}

/// A task that has borrowed the transport of a connection.
pub(crate) struct HeartbeatTask {
    stop: oneshot::Sender<()>,
    task: Tasks<io::Result<(Transport, Moment)>>,
}

impl HeartbeatTask {
    /// Sends a heartbeat at `next`, and then one each `interval`.
    fn start(mut transport: Transport, clock: Clock, mut next: Moment, interval: Duration) -> Self {
        let (stop, mut stopped) = oneshot::channel();
        let mut task = Tasks::default();
        task.spawn(async move {
            while timeout_at(clock.instant(next), &mut stopped).await.is_err() {
                let mut beat = BytesMut::new();
                frame::response(&mut beat, frame::HEARTBEAT);
                timeout(interval, async {
                    transport.write_all(&beat).await?;
                    transport.flush().await
                })
                .await??;
                next = clock.moment() + interval;
            }
            Ok((transport, next))
        });
        Self { stop, task }
    }

    /// Returns the transport, and the time of the next heartbeat.
    pub(crate) async fn end(mut self) -> io::Result<(Transport, Moment)> {
        drop(self.stop);
        self.task.join_next().await.ok_or(io::ErrorKind::ConnectionAborted)??
    }
}
