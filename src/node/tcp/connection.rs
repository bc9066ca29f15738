//! The task of one client: reads commands, stores messages, delivers messages, writes the output.

mod closing;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_protocol::{Moment, frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Sleep;
use tracing::debug;

use super::heartbeats::{HeartbeatTask, Heartbeats};
use super::session::{Progress, Session};
use super::transport::Transport;
use super::upgrade;
use crate::stalls;

/// Minimum size of a read, for quiet connections.
const READ_BYTES_MIN: usize = 2 * 1024;

/// Maximum size of a read. The size doubles each time a read fills the buffer.
const READ_BYTES_MAX: usize = 128 * 1024;

/// Maximum size of a read while publishes are forwarded: about what one request to a home holds.
const FORWARDED_READ_BYTES_MAX: usize = 768 * 1024;

/// A connection whose oldest publish has waited for this long reads no further commands.
const OVERLAP_MAX: Duration = Duration::from_secs(1);

/// A client's connection after its magic.
pub(crate) struct Connection {
    transport: Transport,
    session: Session,
    input: BytesMut,
    read_bytes: usize,
    /// When the server began to wait for the next command.
    waiting_since: Moment,
    heartbeat_at: Option<Moment>,
    /// Has the transport while the session may wait for a slow disk.
    heartbeat_task: Option<Box<HeartbeatTask>>,
    /// The buffer may hold a complete command.
    has_input: bool,
}

impl Connection {
    pub(crate) fn new(transport: Transport, session: Session) -> Self {
        let now = session.clock().moment();
        Self {
            transport,
            session,
            input: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            waiting_since: now,
            heartbeat_at: None,
            heartbeat_task: None,
            has_input: false,
        }
    }

    /// Serves the client until the connection ends or the node stops.
    pub(crate) async fn run(mut self) {
        let sleep = tokio::time::sleep(Duration::from_secs(3_600));
        tokio::pin!(sleep);
        if let Err(error) = self.serve(sleep).await {
            let remote = &self.session.client().remote_address;
            debug!(client = %remote, %error, "client connection lost");
        }
        self.close().await;
    }

    async fn serve(&mut self, mut sleep: Pin<&mut Sleep>) -> io::Result<()> {
        let clock = self.session.clock();
        let mut armed: Option<Moment> = None;
        // Ends the connection after the earlier commands are answered. A TLS client that only
        // closes its half of the socket causes such an error, and still reads.
        let mut failed_read: Option<io::Error> = None;
        self.heartbeat_at = self.session.heartbeat_after(clock.moment());
        loop {
            let is_over = self.turn().await?;
            if is_over || self.session.client().wake.is_closed() {
                return Box::pin(self.send_last_answers()).await;
            }
            if self.session.awaits_home() {
                if failed_read.is_none() {
                    failed_read = self.read_ahead().await.err();
                }
                self.has_input = true;
                if self.timers(clock.moment()).await? {
                    return Box::pin(self.send_last_answers()).await;
                }
                continue;
            }
            if let Some(error) = failed_read.take_if(|_| !self.has_input) {
                return Err(error);
            }
            if self.session.has_more() || self.has_input {
                // A full pipe ends the turn of a gateway's leg. A yield would also wake another
                // thread, which then takes the leg away from the cache of its client's task.
                if !matches!(self.transport, Transport::Pipe(_)) {
                    tokio::task::yield_now().await;
                }
                if !self.has_input {
                    self.read_what_is_there().await?;
                }
                if self.timers(clock.moment()).await? {
                    return Ok(());
                }
                continue;
            }
            self.wait_for_topic().await;
            let is_parked = self.session.park();
            if self.heartbeat_task.is_some() {
                self.take_transport_back().await?;
            }
            if !is_parked {
                continue;
            }
            let due = self.next_due();
            if let Some(due) = due
                && armed.is_none_or(|armed| due < armed)
            {
                sleep.as_mut().reset(clock.instant(due));
                armed = Some(due);
            }
            self.wait(sleep.as_mut(), &mut armed).await?;
            if self.timers(clock.moment()).await? {
                return Ok(());
            }
        }
    }

    /// Runs commands, deliveries and output. Returns `true` when the connection is over.
    async fn turn(&mut self) -> io::Result<bool> {
        let mut is_over = false;
        if self.has_input {
            self.wait_for_topic().await;
            let heartbeat = self.session.heartbeat_interval();
            let (heartbeats, session, input) = self.split();
            let done = heartbeats.during(pin!(session.commands(input))).await;
            self.has_input = done.progress == Progress::MayContinue;
            is_over = done.progress == Progress::Over;
            if done.progress == Progress::MustUpgrade {
                // Boxed: upgrades are rare, and large next to the rest of the task.
                is_over = Box::pin(self.upgrade()).await?;
            }
            if done.commands > 0 {
                self.waiting_since = self.session.clock().moment();
            }
            if self.session.heartbeat_interval() != heartbeat {
                self.take_transport_back().await?;
                self.heartbeat_at = self.session.heartbeat_after(self.waiting_since);
            }
        }
        if !is_over {
            if self.session.wants_block() {
                Box::pin(self.read_block()).await;
            }
            self.wait_for_topic().await;
            self.session.deliver()?;
        }
        if !is_over && self.session.overlaps_waits() {
            Box::pin(self.flush_while_reading()).await?;
        } else if is_over || self.session.must_flush() {
            self.flush().await?;
        }
        if self.heartbeat_task.is_some() {
            self.take_transport_back().await?;
        }
        Ok(is_over)
    }

    /// Lets the request to the home leave, then reads the publishes for the next one.
    async fn read_ahead(&mut self) -> io::Result<()> {
        tokio::task::yield_now().await;
        // What a full request has left in the input may be too little for the next one.
        if !self.has_input || self.input.len() < self.read_bytes {
            self.read_what_is_there().await?;
        }
        Ok(())
    }

    /// Answers the publishes that their home is storing or that await a sync, so that the client of
    /// a stopping node does not send them again. A client that has lost its access is told why.
    async fn send_last_answers(&mut self) -> io::Result<()> {
        if self.session.awaits_home() || self.session.awaits_durability() {
            let (heartbeats, session, _) = self.split();
            heartbeats.during(pin!(session.answer_earlier())).await;
            self.flush().await?;
        }
        let has_error = self.session.tell_lost_access();
        if has_error { self.flush().await } else { Ok(()) }
    }

    /// Separates what sends heartbeats from the rest, so that they can go on while the session
    /// waits.
    fn split(&mut self) -> (Heartbeats<'_>, &mut Session, &mut BytesMut) {
        let clock = self.session.clock();
        let next = self.heartbeat_at;
        let interval = self.session.heartbeat_interval();
        let heartbeats =
            Heartbeats::new(&mut self.transport, &mut self.heartbeat_task, clock, next, interval);
        (heartbeats, &mut self.session, &mut self.input)
    }

    /// Prepares a consumer for taking its topic's lock: waits as a task while another has it.
    async fn wait_for_topic(&mut self) {
        let Some(topic) = self.session.subscribed_topic() else { return };
        if !topic.is_unlocked() {
            let topic = Arc::clone(topic);
            self.split().0.during(pin!(topic.unlocked())).await;
        }
        if stalls::is_slow() {
            // This task may have to read from the disk itself.
            self.split().0.start();
        }
    }

    /// Reads the next messages of a consumer from the disk.
    async fn read_block(&mut self) {
        self.wait_for_topic().await;
        let (heartbeats, session, _) = self.split();
        heartbeats.during(pin!(session.read_block())).await;
    }

    async fn take_transport_back(&mut self) -> io::Result<()> {
        let Some(heartbeat_task) = self.heartbeat_task.take() else { return Ok(()) };
        let (transport, next) = heartbeat_task.end().await?;
        self.transport = transport;
        if self.heartbeat_at.replace(next) != Some(next) {
            // The answers to those heartbeats could not be read yet.
            self.waiting_since = self.session.clock().moment();
        }
        Ok(())
    }

    /// Waits for all that the acknowledgements in the output promise. Heartbeats go on.
    async fn await_durability(&mut self) {
        let (heartbeats, session, _) = self.split();
        let durable = heartbeats.during(pin!(session.durable())).await;
        if let Err(error) = durable {
            self.session.fail_publishes(&error);
        }
    }

    /// Answers IDENTIFY, then starts TLS and compression. Returns `true` if that failed.
    async fn upgrade(&mut self) -> io::Result<bool> {
        self.flush().await?;
        let Some(upgrades) = self.session.take_upgrades() else {
            return Ok(false);
        };
        if let Some(config) = upgrades.tls {
            let early = self.input.split().freeze();
            let client = Arc::clone(self.session.client());
            let accepted = tokio::select! {
                biased;
                accepted = upgrade::accept(self.transport.detach(), early, config) => accepted,
                () = closed(&client) => return Err(io::ErrorKind::ConnectionAborted.into()),
            };
            match accepted {
                Ok((transport, facts)) => {
                    self.transport = transport;
                    self.session.upgraded(|layers| layers.tls = Some(facts));
                    self.flush().await?;
                }
                Err(refused) => {
                    self.transport = refused.transport;
                    self.session.upgrade_failed(&refused.reason);
                    return Ok(true);
                }
            }
        }
        if let Some(compression) = upgrades.compression {
            let early = self.input.split().freeze();
            self.transport = compression.wrap(self.transport.detach(), early);
            self.session.upgraded(|layers| upgrade::add(layers, compression));
            self.flush().await?;
        }
        Ok(false)
    }

    /// Waits for bytes, a wake-up or a deadline.
    async fn wait(&mut self, sleep: Pin<&mut Sleep>, armed: &mut Option<Moment>) -> io::Result<()> {
        let wake = Arc::clone(&self.session.client().wake);
        self.reserve_input();
        tokio::select! {
            biased;
            read = self.transport.read_buf(&mut self.input) => self.has_read(read?),
            () = wake.wait() => {}
            () = sleep, if armed.is_some() => *armed = None,
        }
        Ok(())
    }

    /// Reads without waiting, so that the client's commands are seen during constant deliveries.
    async fn read_what_is_there(&mut self) -> io::Result<()> {
        self.reserve_input();
        tokio::select! {
            biased;
            read = self.transport.read_buf(&mut self.input) => self.has_read(read?),
            () = std::future::ready(()) => {}
        }
        Ok(())
    }

    fn reserve_input(&mut self) {
        if self.input.is_empty() && self.input.capacity() > READ_BYTES_MAX.max(self.read_bytes) {
            self.input = BytesMut::new();
        }
        let wanted = self.session.bytes_wanted().saturating_sub(self.input.len());
        // More space would mean moving the part of a long command that has arrived.
        let is_long = self.session.bytes_wanted() >= READ_BYTES_MAX / 4;
        if is_long && (1..=self.input.capacity() - self.input.len()).contains(&wanted) {
            return;
        }
        let bytes = self.read_bytes.max(wanted.min(READ_BYTES_MAX));
        self.input.reserve(bytes);
    }

    fn has_read(&mut self, count: usize) {
        if count == 0 {
            self.session.end_of_input();
        }
        self.has_input = true;
        if self.input.len() == self.input.capacity() {
            let is_forwarding = self.session.is_forwarding();
            let max = if is_forwarding { FORWARDED_READ_BYTES_MAX } else { READ_BYTES_MAX };
            self.read_bytes = (self.read_bytes * 2).min(max);
        } else if count < READ_BYTES_MIN / 2 && self.read_bytes > READ_BYTES_MIN {
            self.read_bytes /= 2;
        }
    }

    fn read_deadline(&self) -> Option<Moment> {
        let interval = self.session.heartbeat_interval()?;
        Some(self.waiting_since + 2 * interval)
    }

    fn next_due(&self) -> Option<Moment> {
        let deadlines = [self.heartbeat_at, self.read_deadline(), self.session.flush_at()];
        deadlines.into_iter().flatten().min()
    }

    /// Whether a heartbeat is long overdue. The client had nothing to answer then, so its time
    /// begins anew.
    fn has_stood_still(&mut self, now: Moment) -> bool {
        let beat = self.heartbeat_at.zip(self.session.heartbeat_interval());
        let is_overdue = beat.is_some_and(|(at, interval)| now.since(at) >= interval);
        if is_overdue {
            self.waiting_since = now;
        }
        is_overdue
    }

    /// Handles due timers. Returns `true` if the client was silent for too long.
    async fn timers(&mut self, now: Moment) -> io::Result<bool> {
        if self.read_deadline().is_some_and(|deadline| deadline <= now)
            && !self.has_stood_still(now)
        {
            let remote = &self.session.client().remote_address;
            debug!(client = %remote, "client missed two heartbeats");
            return Ok(true);
        }
        // A heartbeat in the output would wait behind the acknowledgements.
        let is_held_up =
            self.session.awaits_durability() && self.heartbeat_at.is_some_and(|at| at <= now);
        if is_held_up || self.session.flush_at().is_some_and(|at| at <= now) {
            self.flush().await?;
        }
        if self.heartbeat_at.is_some_and(|at| at <= now) {
            frame::response(self.session.output(), frame::HEARTBEAT);
            self.heartbeat_at = self.session.heartbeat_after(now);
            self.flush().await?;
        }
        Ok(false)
    }

    /// Writes each acknowledgement once it is durable. Returns early when further commands have
    /// arrived, so that their syncs need not wait for these.
    async fn flush_while_reading(&mut self) -> io::Result<()> {
        self.take_transport_back().await?;
        let clock = self.session.clock();
        let end = self.session.waits_since().unwrap_or_else(|| clock.moment()) + OVERLAP_MAX;
        let end = clock.instant(self.heartbeat_at.map_or(end, |at| at.min(end)));
        let mut is_late = pin!(tokio::time::sleep_until(end));
        let mut has_durable = false;
        while self.session.awaits_durability() {
            let takes_more = self.session.takes_more_publishes();
            if !self.has_input {
                self.reserve_input();
            }
            tokio::select! {
                biased;
                durable = self.session.first_durable() => {
                    has_durable = true;
                    if let Err(error) = durable {
                        self.session.fail_publishes(&error);
                    }
                }
                () = std::future::ready(()), if has_durable => {
                    has_durable = false;
                    let mut output = self.session.take_durable_output();
                    self.write(&mut output).await?;
                }
                () = &mut is_late => break,
                () = std::future::ready(()), if takes_more && self.has_input => {
                    self.session.leave_waiting();
                    return Ok(());
                }
                read = self.transport.read_buf(&mut self.input), if takes_more => match read {
                    Ok(count) => self.has_read(count),
                    // A TLS client that has only closed its half of the socket still reads.
                    Err(error) => return self.flush().await.and(Err(error)),
                },
            }
        }
        self.flush().await
    }

    /// Writes the whole output buffer, once all its acknowledgements are durable.
    async fn flush(&mut self) -> io::Result<()> {
        if self.session.awaits_durability() {
            Box::pin(self.await_durability()).await;
        }
        if self.heartbeat_task.is_some() {
            self.take_transport_back().await?;
        }
        let mut output = self.session.take_output();
        self.write(&mut output).await?;
        self.session.give_back_output(output);
        Ok(())
    }

    /// Each write must succeed within a heartbeat interval. Closing the connection ends the wait
    /// for a peer that does not read.
    async fn write(&mut self, output: &mut BytesMut) -> io::Result<()> {
        let interval = self.session.heartbeat_interval();
        let client = Arc::clone(self.session.client());
        let mut is_stuck = false;
        while !output.is_empty() {
            let written = tokio::select! {
                biased;
                written = self.transport.write_buf(output) => written?,
                () = std::future::ready(()), if !is_stuck => {
                    is_stuck = true;
                    if let Some(topic) = self.session.subscribed_topic() {
                        topic.unlocked().await;
                    }
                    self.session.unpark();
                    continue;
                }
                () = closed(&client) => return Err(io::ErrorKind::ConnectionAborted.into()),
                () = write_timeout(interval) => return Err(io::ErrorKind::TimedOut.into()),
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        if self.transport.must_flush() {
            tokio::select! {
                biased;
                flushed = self.transport.flush() => flushed?,
                () = closed(&client) => return Err(io::ErrorKind::ConnectionAborted.into()),
                () = write_timeout(interval) => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
        Ok(())
    }
}

/// Returns when the connection must end.
pub(crate) async fn closed(client: &crate::client::Client) {
    while !client.wake.is_closed() {
        client.wake.wait().await;
    }
}

async fn write_timeout(interval: Option<Duration>) {
    match interval {
        Some(interval) => tokio::time::sleep(interval).await,
        None => std::future::pending().await,
    }
}
