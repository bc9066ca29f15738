//! Ends a connection so that its client can read the last frame.

use std::time::Duration;

use tokio::io::AsyncWriteExt as _;

use super::Connection;

/// Maximum time for closing a stream with TLS or compression.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a client may go on sending a refused body, or the commands after a refused one.
const REFUSED_INPUT_TIME_MAX: Duration = Duration::from_secs(5);

impl Connection {
    pub(super) async fn close(&mut self) {
        if let Some(topic) = self.session.subscribed_topic() {
            topic.unlocked().await;
        }
        self.session.close();
        // TLS and compression write closing bytes. A peer that does not read must not block them.
        let _ = tokio::time::timeout(SHUTDOWN_TIME_MAX, self.transport.shutdown()).await;
        if self.session.has_refused_input() {
            // Unread bytes would reset the connection before the client gets to read its error.
            let mut sink = tokio::io::sink();
            let rest = tokio::io::copy(&mut self.transport, &mut sink);
            let _ = Box::pin(tokio::time::timeout(REFUSED_INPUT_TIME_MAX, rest)).await;
        }
    }
}
