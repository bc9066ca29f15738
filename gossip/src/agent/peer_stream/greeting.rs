//! The beginning of a stream.
//!
//! The greetings are those of gossip's encrypted streams, with the key that the opener uses.
//! Without a key, each is an envelope with a nonce, so that the stream can get a key later.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::frames::{put_envelope, read_envelope};
use super::{Kind, invalid};
use crate::cluster::PeerStreamKeys;
use crate::envelope::stream::{Direction, EncryptedStream, Greeting};
use crate::envelope::{HEADER_BYTES, Key, Keyring, OpenError, Sender};
use crate::envelope::{claimed_sender, is_encrypted};
use crate::identity::ProcessId;

/// Maximum bytes of a greeting. It is read before the other end has proven anything.
const GREETING_BYTES_MAX: usize = 256;

/// The content of the first frame of both ends, which proves that they have the key.
const PROOF: &[u8] = b"gvcp";

/// The first bytes of the nonce of an end that can change the key of an open stream. All releases
/// since 0.3.0 send them, and an end without them is refused.
pub(super) const CHANGES_KEYS: &[u8] = b"gvrekey1";

/// What the greetings have settled.
pub(super) struct Greeted {
    pub(super) peer: ProcessId,
    /// The key of both directions; `None` if they are not encrypted.
    pub(super) key: Option<Key>,
    pub(super) sends: Direction,
    pub(super) takes: Direction,
}

/// Exchanges greetings and proofs.
pub(super) async fn exchange(
    socket: &mut TcpStream,
    kind: Kind,
    mut keys: PeerStreamKeys,
    me: ProcessId,
    is_opener: bool,
) -> io::Result<Greeted> {
    keys.nonce[..CHANGES_KEYS.len()].copy_from_slice(CHANGES_KEYS);
    let (theirs, [mut sends, mut takes]) = if is_opener {
        socket.write_all(&kind.name).await?;
        call(socket, &keys, me).await?
    } else if socket.read_u32().await?.to_be_bytes() == kind.name {
        answer(socket, &keys, me).await?
    } else {
        return Err(invalid("unknown kind of stream"));
    };

    let format = keys.codec.format();
    write(socket, |bytes| sends.wrap(format, me, PROOF, bytes)).await?;
    if takes.open(format, &mut read(socket).await?).map_err(invalid)? != PROOF {
        return Err(invalid("another version"));
    }
    if !theirs.get(HEADER_BYTES..).is_some_and(|nonce| nonce.starts_with(CHANGES_KEYS)) {
        return Err(invalid("the node is older than release 0.3.0"));
    }

    let sender = claimed_sender(&theirs).ok_or_else(|| invalid(OpenError::Truncated))?;
    Ok(Greeted {
        peer: ProcessId { node: sender.node, epoch: sender.epoch },
        key: keys.ring.and_then(|ring| ring.key(takes.key_id()).cloned()),
        sends,
        takes,
    })
}

/// The other end's greeting, and the directions in which this end sends and takes.
type Begun = (Vec<u8>, [Direction; 2]);

async fn call(socket: &mut TcpStream, keys: &PeerStreamKeys, me: ProcessId) -> io::Result<Begun> {
    let Some(ring) = keys.ring.as_ref().filter(|ring| ring.used() != 0) else {
        let mine = keys.codec.wrap(Sender::new(me, 0), &keys.nonce);
        write(socket, |bytes| bytes.extend(&mine)).await?;
        let theirs = read(socket).await?;
        keys.codec.open(&theirs).map_err(invalid)?;
        let directions = Direction::both(&mine, &theirs, None);
        return Ok((theirs, directions));
    };
    let (greeting, mine) = Greeting::new(ring, keys.codec.format(), me, keys.nonce);
    write(socket, |bytes| bytes.extend(&mine)).await?;
    let theirs = read(socket).await?;
    let encrypted = greeting.finish(ring, keys.codec.format(), &theirs).map_err(invalid)?;
    Ok((theirs, encrypted.into_directions()))
}

async fn answer(socket: &mut TcpStream, keys: &PeerStreamKeys, me: ProcessId) -> io::Result<Begun> {
    let theirs = read(socket).await?;
    let (mine, directions) = if is_encrypted(&theirs) {
        let ring = keys.ring.as_ref().ok_or_else(|| invalid(OpenError::Key))?;
        let (encrypted, mine) =
            EncryptedStream::answer(ring, keys.codec.format(), me, keys.nonce, &theirs)
                .map_err(invalid)?;
        (mine, encrypted.into_directions())
    } else if keys.ring.as_ref().is_none_or(Keyring::accepts_unencrypted) {
        keys.codec.open(&theirs).map_err(invalid)?;
        let mine = keys.codec.wrap(Sender::new(me, 0), &keys.nonce);
        let [takes, sends] = Direction::both(&theirs, &mine, None);
        (mine, [sends, takes])
    } else {
        return Err(invalid(OpenError::Unencrypted));
    };
    write(socket, |bytes| bytes.extend(&mine)).await?;
    Ok((theirs, directions))
}

async fn write(socket: &mut TcpStream, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let mut bytes = Vec::new();
    put_envelope(&mut bytes, put);
    socket.write_all(&bytes).await
}

async fn read(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut envelope = Vec::new();
    read_envelope(socket, &mut envelope, GREETING_BYTES_MAX).await?;
    Ok(envelope)
}
