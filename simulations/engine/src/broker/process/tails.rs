//! What a process does for `nsq_tail`.

use std::io;

use grapevine_broker::{ConsumerId, DiskReads, Now, Pull};
use grapevine_protocol::ChannelName;

use super::consumers::PULL;
use super::{Nearness, Process};

/// The `-n` of the tool.
const MESSAGES_WANTED: u64 = 5;

/// The channel of the tool with this connection.
fn channel_of(conn: u64) -> ChannelName {
    ChannelName::new(format!("tail{:06}#ephemeral", conn % 1_000_000)).expect("that is a name")
}

impl Process {
    /// Subscribes with a new ephemeral channel. Returns the number of the connection.
    pub(crate) fn begin_tail(&mut self, topic: u32, now: Now) -> Option<u64> {
        self.conns += 1;
        let conn = self.conns;
        let name = channel_of(conn);
        let settings = self.consumer(conn, Nearness::default());
        self.with(topic, |core, wakes| {
            core.create_channel(&name, now, wakes);
            core.subscribe(&name, settings).ok()?;
            core.set_ready(&name, ConsumerId(conn), MESSAGES_WANTED);
            Some(conn)
        })?
    }

    /// Takes and finishes a few messages, if there are any.
    pub(crate) fn read_tail(&mut self, topic: u32, conn: u64, now: Now) -> io::Result<()> {
        let Some(stored) = self.topic(topic) else { return Ok(()) };
        let name = channel_of(conn);
        let consumer = ConsumerId(conn);
        let mut ids = Vec::new();
        let mut reads = DiskReads::default();
        loop {
            let pull = Pull { channel: &name, consumer, limits: PULL, reads: &mut reads };
            stored
                .with(|core, wakes| core.pull_with(pull, now, wakes, &mut |it| ids.push(it.id)))?;
            if !ids.is_empty() || !reads.wants_block() {
                break;
            }
            stored.read_block(&mut reads);
        }
        for id in ids {
            let finished = stored.with(|core, _| core.finish(&name, consumer, id, now));
            assert!(finished.is_ok(), "the connection has just got the message");
        }
        Ok(())
    }

    /// Ends the subscription, and with it the channel.
    pub(crate) fn end_tail(&mut self, topic: u32, conn: u64, now: Now) {
        let name = channel_of(conn);
        self.with(topic, |core, wakes| core.unsubscribe(&name, ConsumerId(conn), now, wakes));
    }
}
