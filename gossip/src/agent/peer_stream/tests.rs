//! Streams between real agents, and with an end that writes its envelopes by hand.

use std::future::pending;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::greeting::CHANGES_KEYS;
use super::*;
use crate::Producer;
use crate::agent::{Config, start};
use crate::envelope::stream::{EncryptedStream, Greeting};
use crate::envelope::{EnvelopeCodec, KEY_BYTES, Key, Keyring, Sender};

/// The limit for all that must happen. A run that passes never reaches it.
const LIMIT: Duration = Duration::from_secs(120);

/// Uses the first of `ids`, and accepts all. 0 stands for no encryption.
fn ring(ids: &[u8]) -> Keyring {
    let keys = ids.iter().filter(|&&id| id != 0).map(|&id| Key { id, secret: [id; KEY_BYTES] });
    let make = if ids.contains(&0) { Keyring::with_unencrypted } else { Keyring::new };
    make(keys.collect(), ids[0]).unwrap()
}

async fn node(ids: &[u8], seed: Option<&Handle>) -> Handle {
    let config = Config {
        bind: ([127, 0, 0, 1], 0).into(),
        keys: Some(ring(ids)),
        seeds: Vec::from_iter(seed.map(|seed| seed.local_address().to_string())),
        producer: Producer { tcp_port: 1, http_port: 2, ..Producer::default() },
        ..Config::default()
    };
    start(config).await.unwrap()
}

/// The key that `at` shows for `node`.
fn shown_key(at: &Handle, node: &Handle) -> Option<u8> {
    let member = at.members().into_iter().find(|it| it.node == node.identity().0)?;
    Some(member.record?.keys.used())
}

async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LIMIT, waiting).await.expect(what);
}

async fn connect(opener: &Handle, acceptor: &Handle) -> (Stream, Stream) {
    let mut sockets = acceptor.take_streams(LEG);
    let accepted = async { Stream::accept(acceptor, LEG, sockets.recv().await.unwrap()).await };
    tokio::try_join!(Stream::open(opener, LEG, acceptor.local_address()), accepted).unwrap()
}

async fn send(stream: &mut Stream, frame: &[u8]) -> io::Result<()> {
    let sent = stream.run(|_, writer| async {
        writer.wait_for(async {}).await?;
        writer.push(frame);
        writer.flush().await
    });
    sent.await
}

async fn receive(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let received = stream.run(|reader, _| async { Ok(reader.read().await?.to_vec()) });
    timeout(LIMIT, received).await.unwrap()
}

/// Waits in both directions, as the user of an idle stream does.
async fn idle(stream: &mut Stream) -> io::Result<()> {
    let waiting = stream.run(|reader, writer| async {
        tokio::try_join!(reader.read(), writer.wait_for(pending::<()>())).map(drop)
    });
    waiting.await
}

/// Checks that a stream is given up although its user waits for something else.
async fn assert_revoked(stream: &mut Stream) {
    for _ in 0..2 {
        let ended = timeout(LIMIT, stream.run(|_, _| pending::<io::Result<()>>())).await.unwrap();
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }
}

/// The steps of the manual: a cluster gets its first key, and then another one.
const STEPS: [&[u8]; 5] = [&[1, 0], &[1], &[1, 2], &[2, 1], &[2]];

#[tokio::test]
async fn a_stream_keeps_its_frames_in_order_while_keys_are_added_rotated_and_removed() {
    let nodes = [node(&[0, 1], None).await, node(&[0, 1], None).await];
    let (mut near, mut far) = connect(&nodes[0], &nodes[1]).await;
    for ids in STEPS {
        for node in &nodes {
            // This frame is under way while the key changes.
            send(&mut near, b"before").await.unwrap();
            node.set_keys(ring(ids));
            send(&mut near, b"").await.unwrap();
            send(&mut far, ids).await.unwrap();
            assert_eq!(receive(&mut far).await.unwrap(), b"before");
            assert_eq!(receive(&mut far).await.unwrap(), b"");
            assert_eq!(receive(&mut near).await.unwrap(), ids);
        }
    }
}

#[tokio::test]
async fn an_idle_stream_leaves_the_old_key_by_itself() {
    let nodes = [node(&[0, 1], None).await, node(&[0, 1], None).await];
    let (mut near, mut far) = connect(&nodes[0], &nodes[1]).await;
    let steps = async {
        for ids in STEPS {
            nodes.iter().for_each(|node| node.set_keys(ring(ids)));
            let is_done = || nodes.iter().all(|node| shown_key(node, node) == Some(ids[0]));
            eventually("both nodes and their stream use the key", is_done).await;
        }
    };
    tokio::select! {
        biased;
        ended = idle(&mut near) => panic!("{ended:?}"),
        ended = idle(&mut far) => panic!("{ended:?}"),
        () = steps => {}
    }
    send(&mut near, b"still open").await.unwrap();
    assert_eq!(receive(&mut far).await.unwrap(), b"still open");
}

#[tokio::test]
async fn a_stream_ends_at_both_ends_when_the_other_ends_key_is_no_longer_accepted() {
    let replaced = Keyring::new(vec![Key { id: 1, secret: [9; KEY_BYTES] }], 1).unwrap();
    for (before, after) in [(&[0, 1][..], ring(&[1])), (&[1], ring(&[2])), (&[1], replaced)] {
        for is_opener in [true, false] {
            let (stays, shut_out) = (node(before, None).await, node(before, None).await);
            let (mut own, mut theirs) = match is_opener {
                true => connect(&stays, &shut_out).await,
                false => connect(&shut_out, &stays).await,
            };
            if !is_opener {
                std::mem::swap(&mut own, &mut theirs);
            }
            stays.set_keys(after.clone());
            assert_revoked(&mut own).await;
            drop(own);
            assert_eq!(
                receive(&mut theirs).await.unwrap_err().kind(),
                io::ErrorKind::UnexpectedEof
            );
        }
    }
}

#[tokio::test]
async fn an_end_without_the_new_key_reads_nothing_that_was_sent_with_it() {
    let (stays, shut_out) = (node(&[1], None).await, node(&[1], None).await);
    let (mut own, mut theirs) = connect(&stays, &shut_out).await;
    stays.set_keys(ring(&[2, 1]));
    send(&mut own, b"secret").await.unwrap();
    assert_eq!(receive(&mut theirs).await.unwrap_err().to_string(), "unknown key");
}

#[tokio::test]
async fn a_node_reports_the_old_key_until_it_has_read_that_its_streams_have_left_it() {
    let nodes = [node(&[1, 2], None).await, node(&[1, 2], None).await];
    let (mut near, mut far) = connect(&nodes[0], &nodes[1]).await;
    nodes.iter().for_each(|node| node.set_keys(ring(&[2, 1])));
    send(&mut near, b"x").await.unwrap();
    assert_eq!(shown_key(&nodes[1], &nodes[1]), Some(1));
    receive(&mut far).await.unwrap();
    eventually("a change is read", || shown_key(&nodes[1], &nodes[1]) == Some(2)).await;
    assert_eq!(shown_key(&nodes[0], &nodes[0]), Some(1));
    drop(near);
    eventually("a closed stream is forgotten", || shown_key(&nodes[0], &nodes[0]) == Some(2)).await;
}

/// An opener that writes its envelopes by hand.
struct RawOpener {
    socket: TcpStream,
    me: ProcessId,
    codec: EnvelopeCodec,
    encrypted: Option<EncryptedStream>,
    sent: u64,
}

impl RawOpener {
    /// Exchanges the greetings, but sends no proof yet.
    async fn greet(to: &Handle, key: u8, mark: &[u8]) -> Self {
        let me = STRANGER;
        let mut nonce = [7; KEY_BYTES];
        nonce[..mark.len()].copy_from_slice(mark);

        let mut socket = TcpStream::connect(to.local_address()).await.unwrap();
        socket.write_all(b"legs").await.unwrap();
        let codec = EnvelopeCodec::new("default");
        let format = codec.format();
        let mut opener = Self { socket, me, codec, encrypted: None, sent: 0 };
        if key == 0 {
            opener.write(&opener.codec.wrap(Sender::new(me, 0), &nonce)).await;
            opener.receive().await.unwrap();
        } else {
            let (greeting, bytes) = Greeting::new(&ring(&[key]), format, me, nonce);
            opener.write(&bytes).await;
            let answer = opener.read().await.unwrap();
            opener.encrypted = Some(greeting.finish(&ring(&[key]), format, &answer).unwrap());
        }
        assert_eq!(opener.receive().await.unwrap(), b"gvcp");
        opener
    }

    /// Opens a stream whose nonce begins with `mark`. `before_proof` runs in the middle of that.
    async fn open(
        to: &Handle,
        key: u8,
        mark: &[u8],
        before_proof: impl FnOnce(),
    ) -> (Self, io::Result<Stream>) {
        let mut sockets = to.take_streams(LEG);
        let opened = async {
            let mut opener = Self::greet(to, key, mark).await;
            before_proof();
            opener.send(b"gvcp").await;
            opener
        };
        tokio::join!(opened, async { Stream::accept(to, LEG, sockets.recv().await.unwrap()).await })
    }

    async fn write(&mut self, envelope: &[u8]) {
        self.socket.write_u32(u32::try_from(envelope.len()).unwrap()).await.unwrap();
        self.socket.write_all(envelope).await.unwrap();
    }

    async fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut envelope = vec![0; self.socket.read_u32().await? as usize];
        self.socket.read_exact(&mut envelope).await?;
        Ok(envelope)
    }

    async fn send(&mut self, frame: &[u8]) {
        self.sent += 1;
        let envelope = match &mut self.encrypted {
            Some(encrypted) => encrypted.encrypt(self.codec.format(), self.me, frame),
            None => self.codec.wrap(Sender::new(self.me, self.sent), frame),
        };
        self.write(&envelope).await;
    }

    async fn receive(&mut self) -> io::Result<Vec<u8>> {
        let envelope = self.read().await?;
        Ok(match &mut self.encrypted {
            Some(encrypted) => encrypted.open(self.codec.format(), &envelope).unwrap(),
            None => self.codec.open(&envelope).unwrap().1.to_vec(),
        })
    }
}

const STRANGER: ProcessId = ProcessId { node: NodeId(7), epoch: 1 };

#[tokio::test]
async fn an_end_that_cannot_change_its_key_is_refused_as_too_old() {
    for key in [0, 1] {
        let node = node(&[0, 1], None).await;
        let (_opener, stream) = RawOpener::open(&node, key, b"", || {}).await;
        assert_eq!(stream.unwrap_err().to_string(), "the node is older than release 0.3.0");
    }
}

#[tokio::test]
async fn a_key_that_is_removed_during_the_greetings_opens_no_stream() {
    for (old, new) in [(0, 1), (1, 2)] {
        let node = node(&[old, new], None).await;
        let (_opener, stream) =
            RawOpener::open(&node, old, CHANGES_KEYS, || node.set_keys(ring(&[new]))).await;
        assert_eq!(stream.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }
}

#[tokio::test]
async fn a_stream_changes_neither_to_a_key_that_is_not_proven_nor_to_none() {
    for (key, refusal) in [(0, "unknown key"), (2, "forged"), (3, "unknown key")] {
        let node = node(&[1, 2], None).await;
        let (mut opener, stream) = RawOpener::open(&node, 1, CHANGES_KEYS, || {}).await;
        let mut envelope = opener.codec.wrap(Sender::new(STRANGER, 2), &[0; 16]);
        envelope[1] = key;
        opener.write(&envelope).await;
        assert_eq!(receive(&mut stream.unwrap()).await.unwrap_err().to_string(), refusal);
    }
}

#[tokio::test]
async fn a_length_beyond_the_limit_ends_a_stream_before_its_bytes_come() {
    let node = node(&[1], None).await;
    let (mut opener, stream) = RawOpener::open(&node, 1, CHANGES_KEYS, || {}).await;
    let mut stream = stream.unwrap();
    let piece = vec![1; PIECE_BYTES];
    let ((), received) = tokio::join!(opener.send(&piece), receive(&mut stream));
    assert!(received.unwrap() == piece);
    opener.socket.write_u32(65_537).await.unwrap();
    let refusal = receive(&mut stream).await.unwrap_err().to_string();
    assert_eq!(refusal, "a frame has 65537 bytes, and the limit is 65536");
}
