//! Sends a client's heartbeats while its connection waits for the disk or for copies.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_net::task::Tasks;
use grapevine_protocol::{Moment, frame};
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use super::transport::Transport;
use crate::node::clock::Clock;

/// Call this before a command makes files. A connection starts its pacemaker when a command yields.
pub(crate) async fn before_waiting() {
    tokio::task::yield_now().await;
}

/// A task that has borrowed the transport of a connection.
pub(crate) struct Pacemaker {
    stop: oneshot::Sender<()>,
    task: Tasks<io::Result<(Transport, Moment)>>,
}

impl Pacemaker {
    /// Sends a heartbeat at `next`, and then one each `interval`.
    pub(crate) fn start(
        mut transport: Transport,
        clock: Clock,
        mut next: Moment,
        interval: Duration,
    ) -> Self {
        let ((stop, mut stopped), mut task) = (oneshot::channel(), Tasks::default());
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
