//! nsqlookupd's TCP protocol, so that stock nsqds can register with this node.
//!
//! The node that a producer is connected to owns its registrations and passes them on by gossip.
//! The registrations end with the connection. If a member of this cluster registers here, its
//! commands are answered and ignored, because gossip has its topics. Otherwise the member would be
//! listed twice: here without its drain, and for minutes after its host has died.
//!
//! A registration over the limit gets an error, and the connection stays with the earlier ones.
//! A stock nsqd never repeats a `REGISTER`, except on a new connection. So its connection is closed
//! when there is capacity again.
//!
//! Source: nsqlookupd/lookup_protocol_v1.go (nsq 3103474b).

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use grapevine_gossip::node_state::REGISTRATIONS_MAX;
use grapevine_gossip::{Handle, Producer, ProducerId};
use grapevine_protocol::{
    ClientError, Code, LOOKUP_BODY_BYTES_MAX, LOOKUP_LINE_BYTES_MAX, LookupCommand, LookupDecoded,
    LookupIdentity, MAGIC_V1, PeerInfo, VERSION, decode_lookup, go_json, is_grapevine_version,
    lookup_response,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tracing::{debug, info};

use super::LookupServer;
use crate::handles::Caller;
use crate::listener::{Listener, stopped};
use crate::tcp::transport::Transport;

/// Maximum number of connected producers; further ones wait to be accepted. A cluster of stock
/// nsqds has some hundreds of nodes, each with one connection.
const CONNECTIONS_MAX: usize = 4_096;

/// Maximum number of bytes read and not decoded: the largest command, and one more read.
const INPUT_BYTES_MAX: usize = LOOKUP_LINE_BYTES_MAX + LOOKUP_BODY_BYTES_MAX + READ_BYTES;

/// Size of a read in bytes: enough for a burst of registrations.
const READ_BYTES: usize = 4 << 10;

/// Answers are sent when they have this many bytes, even if more commands have arrived.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// Serves producers until `stop`.
pub(crate) async fn serve(listener: Listener, server: LookupServer, stop: watch::Receiver<bool>) {
    let identity: Arc<[u8]> = identity(&server, &listener).into();
    let handle = server.cluster.handle();
    let serve = |transport: Transport, remote| {
        transport.limit_unread();
        let peer = Peer { handle: handle.clone(), remote, kind: PeerKind::Unknown };
        peer.serve(transport, Arc::clone(&identity))
    };
    let quota = server.handles.quota(Caller::Client, CONNECTIONS_MAX);
    let mut connections = listener.accept_until(quota, stopped(stop), serve).await;
    connections.shutdown().await; // unsent answers do not matter
}

/// The answer to IDENTIFY: the address of the lookup API.
fn identity(server: &LookupServer, listener: &Listener) -> Vec<u8> {
    go_json(&LookupIdentity {
        broadcast_address: server.broadcast_address.clone(),
        hostname: server.hostname.clone(),
        http_port: i32::from(server.http_port),
        tcp_port: i32::from(listener.port().unwrap_or(0)),
        version: VERSION.to_owned(),
    })
}

/// One connection of a producer. Its registrations end when it is dropped.
struct Peer {
    handle: Handle,
    remote: String,
    kind: PeerKind,
}

/// What a connection's client is.
enum PeerKind {
    /// The client has not sent IDENTIFY.
    Unknown,
    /// A producer; with its IDENTIFY data if it may become a member of this cluster.
    Producer(ProducerId, Option<Box<Producer>>),
    /// A member of this cluster.
    Member(Box<Producer>),
}

impl Drop for Peer {
    fn drop(&mut self) {
        if let PeerKind::Producer(producer, _) = self.kind {
            // The log may be slow, and lookups must not list the producer meanwhile.
            self.handle.write(|own| own.producer_gone(producer));
            info!(producer = %self.remote, "producer disconnected");
        }
    }
}

/// Why a connection ends.
enum End {
    /// The client closed the connection, or the connection broke.
    Closed,
    /// The client broke a rule and gets this error.
    Refused(ClientError),
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> Self {
        Self::Closed // the producer reconnects after any error
    }
}

impl Peer {
    async fn serve(mut self, mut transport: Transport, identity: Arc<[u8]>) {
        let Err(end) = self.converse(&mut transport, &identity).await;
        if let End::Refused(error) = end {
            debug!(producer = %self.remote, %error, "producer refused");
            let mut output = BytesMut::new();
            lookup_response(&mut output, &error.payload());
            let _ = transport.write_all(&output).await; // the connection closes either way
            let _ = transport.shutdown().await;
        }
    }

    async fn converse(
        &mut self,
        transport: &mut Transport,
        identity: &[u8],
    ) -> Result<std::convert::Infallible, End> {
        let mut magic = [0; MAGIC_V1.len()];
        transport.read_exact(&mut magic).await?;
        if magic != *MAGIC_V1 {
            return Err(End::Refused(ClientError::bad_protocol()));
        }
        let mut input = BytesMut::new();
        let mut output = BytesMut::new();
        loop {
            let result = self.commands(&mut input, &mut output, identity);
            if !output.is_empty() {
                transport.write_all(&output).await?;
                output.clear();
            }
            let at_end = match result? {
                Pause::Full => continue,
                Pause::NeedsInput(at_end) => at_end,
            };
            debug_assert!(input.len() <= INPUT_BYTES_MAX, "the decoder bounds what is incomplete");
            input.reserve(READ_BYTES);
            if transport.read_buf(&mut input).await? == 0 {
                return Err(at_end.map_or(End::Closed, End::Refused));
            }
        }
    }

    /// Runs the complete commands of `input`. Commands before an error are answered too.
    fn commands(
        &mut self,
        input: &mut BytesMut,
        output: &mut BytesMut,
        identity: &[u8],
    ) -> Result<Pause, End> {
        while output.len() < OUTPUT_BYTES_MAX {
            let is_identified = !matches!(self.kind, PeerKind::Unknown);
            match decode_lookup(input, is_identified).map_err(End::Refused)? {
                LookupDecoded::Command { command, consumed } => {
                    input.advance(consumed);
                    let answer = self.act(command, identity)?;
                    lookup_response(output, &answer);
                }
                LookupDecoded::Incomplete { at_end } => return Ok(Pause::NeedsInput(at_end)),
                LookupDecoded::LineTooLong => return Err(End::Closed),
            }
        }
        Ok(Pause::Full)
    }

    fn act<'a>(
        &mut self,
        command: LookupCommand,
        identity: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, End> {
        match (command, &self.kind) {
            (LookupCommand::Identify(info), _) => {
                self.identified(self.producer(info).map_err(End::Refused)?)?;
                return Ok(Cow::Borrowed(identity));
            }
            (LookupCommand::Ping, _) => self.seen()?,
            (LookupCommand::Register(topic, channel), PeerKind::Producer(producer, _)) => {
                let channel = channel.as_deref();
                if !self.handle.write(|own| own.try_register(*producer, &topic, channel)) {
                    return Ok(Cow::Owned(over_limit("REGISTER").payload()));
                }
            }
            (LookupCommand::Unregister(topic, channel), PeerKind::Producer(producer, _)) => {
                self.handle.write(|own| own.unregister(*producer, &topic, channel.as_deref()));
            }
            // Gossip has a member's topics. Before IDENTIFY, the decoder refuses both commands.
            (
                LookupCommand::Register(..) | LookupCommand::Unregister(..),
                PeerKind::Member(_) | PeerKind::Unknown,
            ) => {}
        }
        Ok(Cow::Borrowed(b"OK"))
    }

    fn identified(&mut self, producer: Producer) -> Result<(), End> {
        let remote = &self.remote;
        let address = &producer.broadcast_address;
        let maybe_member = is_grapevine_version(&producer.version);
        if maybe_member && self.handle.is_member(&producer) {
            info!(
                producer = %remote,
                address,
                "producer is a cluster member; its topics are known through gossip"
            );
            self.kind = PeerKind::Member(Box::new(producer));
            return Ok(());
        }
        info!(producer = %remote, address, "producer connected");
        let said = maybe_member.then(|| Box::new(producer.clone()));
        let id = self.handle.write(|own| own.try_connect(producer));
        let id = id.ok_or_else(|| End::Refused(over_limit("IDENTIFY")))?;
        self.kind = PeerKind::Producer(id, said);
        Ok(())
    }

    /// Handles a PING, and checks whether the producer is a member of this cluster now.
    fn seen(&mut self) -> Result<(), End> {
        match &mut self.kind {
            PeerKind::Unknown => {}
            PeerKind::Producer(id, said) => {
                let Some(producer) = said.take_if(|producer| self.handle.is_member(producer))
                else {
                    self.handle.write(|own| own.producer_seen(*id));
                    if self.handle.write(|own| own.should_register_again(*id)) {
                        info!(producer = %self.remote, "below the limit; producer must reconnect");
                        return Err(End::Closed);
                    }
                    return Ok(());
                };
                info!(
                    producer = %self.remote,
                    "producer is a cluster member; its topics are known through gossip"
                );
                self.handle.write(|own| own.producer_gone(*id));
                self.kind = PeerKind::Member(producer);
            }
            PeerKind::Member(producer) if self.handle.is_member(producer) => {}
            PeerKind::Member(_) => {
                // The producer reconnects at once and registers everything that was ignored.
                info!(producer = %self.remote, "producer left the cluster; it must register again");
                return Err(End::Closed);
            }
        }
        Ok(())
    }

    fn producer(&self, info: PeerInfo) -> Result<Producer, ClientError> {
        // nsqlookupd accepts any number, but an invalid port would only mislead clients.
        let port = |port: i32| {
            u16::try_from(port)
                .map_err(|_| ClientError::new(Code::BadBody, "IDENTIFY missing fields"))
        };
        Ok(Producer {
            remote_address: self.remote.clone(),
            hostname: info.hostname,
            broadcast_address: info.broadcast_address,
            tcp_port: port(info.tcp_port)?,
            http_port: port(info.http_port)?,
            version: info.version,
            topology_zone: info.topology_zone,
            topology_region: info.topology_region,
        })
    }
}

/// The error for a command that would exceed the limit of registrations.
fn over_limit(command: &str) -> ClientError {
    let detail = format!(
        "{command} failed: too many registrations; a node takes at most {REGISTRATIONS_MAX} topics \
         and channels, so register at another one"
    );
    ClientError::new(Code::Invalid, detail)
}

/// Why running commands has paused.
enum Pause {
    /// The answers must be sent first.
    Full,
    /// More input is needed. If the input has ended, the client gets this error.
    NeedsInput(Option<ClientError>),
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTIFY: &[u8] =
        br#"{"broadcast_address":"b","tcp_port":4150,"http_port":4151,"version":"1.3.0"}"#;

    async fn peer() -> Peer {
        let config = grapevine_gossip::agent::Config {
            bind: ([127, 0, 0, 1], 0).into(),
            ..grapevine_gossip::agent::Config::default()
        };
        let handle = grapevine_gossip::agent::start(config).await.unwrap();
        Peer { handle, remote: "10.0.0.1:5".into(), kind: PeerKind::Unknown }
    }

    fn own(version: &str) -> Producer {
        Producer {
            broadcast_address: "b".to_owned(),
            tcp_port: 4150,
            http_port: 4151,
            version: version.to_owned(),
            ..Producer::default()
        }
    }

    fn identify(body: &[u8]) -> Vec<u8> {
        let size = u32::try_from(body.len()).unwrap().to_be_bytes();
        [b"IDENTIFY\n", &size[..], body].concat()
    }

    /// The answers to `bytes`, and the error that ends the connection, if one does.
    fn answers(peer: &mut Peer, bytes: &[u8]) -> (Vec<String>, Option<String>) {
        let mut input = BytesMut::from(bytes);
        let mut output = BytesMut::new();
        let end = match peer.commands(&mut input, &mut output, b"us") {
            Ok(_) => None,
            Err(End::Closed) => Some("closed".to_owned()),
            Err(End::Refused(error)) => Some(error.to_string()),
        };
        let mut answers = Vec::new();
        while !output.is_empty() {
            let size = output.get_u32() as usize;
            answers.push(String::from_utf8(output.split_to(size).to_vec()).unwrap());
        }
        (answers, end)
    }

    #[tokio::test]
    #[ignore = "takes many seconds"]
    async fn long_run_a_registration_over_the_limit_gets_an_error_until_there_is_capacity() {
        let mut peer = peer().await;
        answers(&mut peer, &identify(IDENTIFY));
        let other = peer.handle.write(|registrar| {
            let other = registrar.producer_connected(own("1.2.1"));
            (0..).find(|it| {
                !registrar.try_register(other, "t", Some(&format!("{it:054}#ephemeral")))
            });
            other
        });
        let longest = format!("REGISTER {0} {0}\nPING\n", "x".repeat(64));
        let (said, end) = answers(&mut peer, longest.as_bytes());
        assert!(said[0].starts_with("E_INVALID REGISTER failed: too many"), "{said:?}");
        assert_eq!((said[1].as_str(), end), ("OK", None));
        assert!(peer.handle.limit_troubles()[0].contains("refuses registrations"));

        peer.handle.write(|registrar| registrar.producer_gone(other));
        assert_eq!(answers(&mut peer, b"PING\n").1.as_deref(), Some("closed"));
        let handle = peer.handle.clone();
        drop(peer);
        assert_eq!(handle.limit_troubles(), [""; 0]);
    }

    #[tokio::test]
    async fn a_producer_is_in_the_view_from_register_until_its_connection_ends() {
        let mut peer = peer().await;
        let view = peer.handle.view();
        let burst = [b"PING\n", &identify(IDENTIFY)[..], b"REGISTER t c\r\nREGISTER u\n"].concat();
        assert_eq!(answers(&mut peer, &burst).0, ["OK", "us", "OK", "OK"]);
        let found = view.lookup("t").unwrap();
        assert_eq!(found.channels, ["c"]);
        assert_eq!(found.producers[0].remote_address, "10.0.0.1:5");

        assert_eq!(answers(&mut peer, b"UNREGISTER u\nPING\n").0, ["OK", "OK"]);
        assert!(view.lookup("u").unwrap().producers.is_empty());
        drop(peer);
        assert!(view.lookup("t").unwrap().producers.is_empty(), "the name stays, it does not");
        assert!(view.nodes().iter().all(|node| node.producer.broadcast_address != "b"));
    }

    #[tokio::test]
    async fn what_a_member_registers_is_left_to_gossip() {
        let mut peer = peer().await;
        let view = peer.handle.view();
        let body = String::from_utf8_lossy(IDENTIFY).replace("1.3.0", VERSION);
        let hello = [&identify(body.as_bytes())[..], b"REGISTER t c\n"].concat();
        answers(&mut peer, &hello);
        assert_eq!(view.lookup("t").unwrap().producers.len(), 1, "it is not known as a member yet");

        peer.handle.set_producer_info(own(VERSION));
        answers(&mut peer, b"PING\n");
        assert!(view.lookup("t").unwrap().producers.is_empty(), "gossip has not said so");
        assert_eq!(answers(&mut peer, b"REGISTER t c\nUNREGISTER t\n").0, ["OK", "OK"]);
        assert_eq!(answers(&mut peer, b"PING\n"), (vec!["OK".to_owned()], None));
        assert!(view.lookup("t").unwrap().producers.is_empty());

        // The member moves to another port, so the producer at the old one is no member.
        let elsewhere = Producer { tcp_port: 1, ..own(VERSION) };
        peer.handle.set_producer_info(elsewhere);
        assert_eq!(answers(&mut peer, b"PING\n").1.as_deref(), Some("closed"));
        peer.kind = PeerKind::Unknown;
        answers(&mut peer, &hello);
        assert_eq!(view.lookup("t").unwrap().producers.len(), 1, "it has returned");
    }

    #[tokio::test]
    async fn a_stock_nsqd_at_the_address_of_a_member_is_a_producer_all_the_same() {
        let mut peer = peer().await;
        peer.handle.set_producer_info(own(VERSION));
        let hello = [&identify(IDENTIFY)[..], b"REGISTER t c\nPING\n"].concat();
        answers(&mut peer, &hello);
        assert_eq!(peer.handle.view().lookup("t").unwrap().producers.len(), 1);
    }

    #[tokio::test]
    async fn commands_before_an_error_are_answered() {
        let mut peer = peer().await;
        let (said, end) = answers(&mut peer, b"PING\nREGISTER t\nPING\n");
        assert_eq!(said, ["OK"]);
        assert_eq!(end.as_deref(), Some("E_INVALID client must IDENTIFY"));
    }

    #[tokio::test]
    async fn a_producer_without_real_ports_is_refused() {
        let mut peer = peer().await;
        let body = String::from_utf8_lossy(IDENTIFY).replace("4150", "70000");
        let (_, end) = answers(&mut peer, &identify(body.as_bytes()));
        assert_eq!(end.as_deref(), Some("E_BAD_BODY IDENTIFY missing fields"));
    }

    #[tokio::test]
    async fn lines_and_bodies_beyond_the_limits_end_the_connection() {
        let mut peer = peer().await;
        let (_, end) = answers(&mut peer, &vec![b'x'; LOOKUP_LINE_BYTES_MAX]);
        assert_eq!(end.as_deref(), Some("closed"));
        for size in [-1, i32::MIN, i32::MAX] {
            let bytes = [b"IDENTIFY\n", &size.to_be_bytes()[..]].concat();
            let (_, end) = answers(&mut peer, &bytes);
            assert_eq!(end.as_deref(), Some("E_BAD_BODY IDENTIFY failed to read body"), "{size}");
        }
    }

    #[tokio::test]
    async fn a_long_burst_is_answered_in_portions() {
        let mut peer = peer().await;
        let count = OUTPUT_BYTES_MAX / 2;
        let (said, end) = answers(&mut peer, &b"PING\n".repeat(count));
        assert_eq!(end, None);
        assert!(said.len() < count, "{} answers in one write", said.len());
    }
}
