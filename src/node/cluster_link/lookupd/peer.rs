//! Keeps this node registered with one nsqlookupd, over one connection at a time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use grapevine_net::sockets;
use grapevine_protocol::frame::FrameError;
use grapevine_protocol::{
    LookupIdentity, MAGIC_V1, PeerInfo, decode_lookup_response, go_json, read_go_json,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::Lookupds;
use super::states::LookupdState;

/// Timeout of a connection, of each write, and of each read of an answer.
///
/// Source: `lookupPeer`, nsqd/lookup_peer.go (nsq 3103474b): one second for each.
const IO_TIMEOUT: Duration = Duration::from_secs(1);

/// Time between two PINGs.
///
/// Source: `lookupLoop`, nsqd/lookup.go (nsq 3103474b).
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// Pause before the first retry. The pause doubles with each retry.
const RETRY_MIN: Duration = Duration::from_millis(250);

/// Maximum pause between retries. nsqd retries with its next command or PING, after up to 15 s.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Maximum pause while new topics may wait for an nsqlookupd that is starting too.
const STARTING_RETRY_MAX: Duration = Duration::from_secs(1);

/// Maximum number of commands sent before their answers are read: some 35 KiB at most. So neither
/// side's buffers fill up while the other waits.
const COMMANDS_MAX: usize = 256;

/// Maximum number of bytes of an unexpected answer in the log.
const SHOWN_BYTES_MAX: usize = 100;

/// Why a connection ended or could not be opened.
#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error("no {0} within {IO_TIMEOUT:?}")]
    Timeout(&'static str),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it closed the connection")]
    Closed,
    #[error("not a response from nsqlookupd: {0}; want its TCP port, usually 4160")]
    Answer(#[from] FrameError),
    #[error("it answered IDENTIFY with \"{0}\"")]
    Identify(String),
    #[error("it answered {command:?} with \"{answer}\"")]
    Refused { command: String, answer: String },
    #[error("it sent an unexpected response")]
    Unasked,
    #[error("too many changes at once; registering everything again")]
    Behind,
}

/// The nsqlookupd at one address.
pub(super) struct Peer {
    /// `host:port` as configured, resolved for each attempt.
    pub(super) address: String,
    /// The data that this node sends with IDENTIFY.
    pub(super) me: Arc<PeerInfo>,
    /// Maximum size of an answer: `-max-body-size`, as in nsqd.
    pub(super) answer_bytes_max: usize,
    /// Has the registrations, and gets the state of this nsqlookupd.
    pub(super) lookupds: Arc<Lookupds>,
}

impl Peer {
    /// Registers this node, sends every change, and reconnects after each failure. Never returns;
    /// dropping the future closes the connection.
    pub(super) async fn run(self) {
        let mut pause = RETRY_MIN;
        let mut logged = String::new();
        loop {
            let begun = Instant::now();
            let Err(error) = self.run_connection().await;
            if begun.elapsed() > PING_INTERVAL {
                // The connection worked for a while: log this failure, and retry soon.
                pause = RETRY_MIN;
                logged = String::new();
            }
            let reason = error.to_string();
            let address = &self.address;
            if reason == logged {
                debug!(address, reason, "nsqlookupd is still unreachable");
            } else {
                warn!(address, reason, "not registered with nsqlookupd; retrying");
                logged = reason;
            }
            tokio::time::sleep(pause).await;
            let is_starting = self.lookupds.states.are_starting();
            pause = (pause * 2).min(if is_starting { STARTING_RETRY_MAX } else { RETRY_MAX });
        }
    }

    async fn run_connection(&self) -> Result<std::convert::Infallible, PeerError> {
        // Subscribed before the list is read, so that no later change is missed.
        let mut changed = self.lookupds.changed.subscribe();
        let registered = self.register().await;
        if let Err(PeerError::Answer(_) | PeerError::Identify(_)) = &registered {
            self.lookupds.states.set(&self.address, LookupdState::Other);
        } else if registered.is_err() {
            // Also ends requests for channels, which would delay every new topic.
            self.lookupds.states.set(&self.address, LookupdState::Lost);
        }
        let (mut connection, position) = registered?;
        self.follow(&mut connection, position, &mut changed).await
    }

    /// Connects, sends IDENTIFY, and registers all topics and channels.
    async fn register(&self) -> Result<(Connection, u64), PeerError> {
        let mut connection = Connection::open(&self.address, self.answer_bytes_max).await?;
        let identity = connection.identify(&self.me).await?;
        self.lookupds.found(&self.address, &identity);
        let (list, position) = self.lookupds.registrations.lock().all();
        for part in list.chunks(COMMANDS_MAX) {
            connection.command_all(part).await?;
        }
        let address = &self.address;
        let version = &identity.version;
        info!(address, version, registrations = list.len(), "registered with nsqlookupd");
        Ok((connection, position))
    }

    async fn follow(
        &self,
        connection: &mut Connection,
        mut position: u64,
        changed: &mut watch::Receiver<()>,
    ) -> Result<std::convert::Infallible, PeerError> {
        let mut ping = tokio::time::interval(PING_INTERVAL);
        ping.reset();
        loop {
            let changes = self.lookupds.registrations.lock().since(position, COMMANDS_MAX);
            let changes = changes.ok_or(PeerError::Behind)?;
            if !changes.is_empty() {
                connection.command_all(&changes).await?;
                position += changes.len() as u64;
                continue;
            }
            tokio::select! {
                // An error would mean that the node has ended, and this task with it.
                _ = changed.changed() => {}
                _ = ping.tick() => connection.command_all(&["PING"]).await?,
                error = connection.idle() => return Err(error),
            }
        }
    }
}

/// A connection to nsqlookupd. Each command gets one answer, in order.
struct Connection {
    stream: TcpStream,
    input: BytesMut,
    answer_bytes_max: usize,
}

impl Connection {
    async fn open(address: &str, answer_bytes_max: usize) -> Result<Self, PeerError> {
        let connected = sockets::connect(address, IO_TIMEOUT).await;
        let stream = connected.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => PeerError::Timeout("connection"),
            _ => error.into(),
        })?;
        Ok(Self { stream, input: BytesMut::new(), answer_bytes_max })
    }

    async fn identify(&mut self, me: &PeerInfo) -> Result<LookupIdentity, PeerError> {
        let body = go_json(me);
        let size = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
        self.write(&[&MAGIC_V1[..], b"IDENTIFY\n", &size, &body].concat()).await?;
        let answer = self.answer().await?;
        read_go_json(&answer).map_err(|_| PeerError::Identify(shown(&answer)))
    }

    /// Sends at most [`COMMANDS_MAX`] lines and waits until each is answered with `OK`.
    async fn command_all<T: ToString>(&mut self, commands: &[T]) -> Result<(), PeerError> {
        debug_assert!(commands.len() <= COMMANDS_MAX, "both buffers have room");
        let lines: String = commands.iter().map(|command| command.to_string() + "\n").collect();
        self.write(lines.as_bytes()).await?;
        for command in commands {
            let answer = self.answer().await?;
            if answer[..] != *b"OK" {
                let command = command.to_string();
                let answer = shown(&answer);
                return Err(PeerError::Refused { command, answer });
            }
        }
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), PeerError> {
        let written = timeout(IO_TIMEOUT, self.stream.write_all(bytes)).await;
        Ok(written.map_err(|_| PeerError::Timeout("progress in writing"))??)
    }

    async fn answer(&mut self) -> Result<Bytes, PeerError> {
        loop {
            if let Some(answer) = decode_lookup_response(&mut self.input, self.answer_bytes_max)? {
                return Ok(answer);
            }
            let read = timeout(IO_TIMEOUT, self.stream.read_buf(&mut self.input)).await;
            if read.map_err(|_| PeerError::Timeout("answer"))?? == 0 {
                return Err(PeerError::Closed);
            }
        }
    }

    /// Waits for the end of the connection. Bytes that arrive now are an error.
    async fn idle(&mut self) -> PeerError {
        if !self.input.is_empty() {
            return PeerError::Unasked;
        }
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => PeerError::Closed,
            Ok(_) => PeerError::Unasked,
            Err(error) => error.into(),
        }
    }
}

/// The start of an answer, escaped for the log.
fn shown(answer: &[u8]) -> String {
    answer[..answer.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string()
}
