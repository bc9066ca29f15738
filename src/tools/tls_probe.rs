//! Finds out whether a node requires TLS on its TCP port, before a secret is sent there.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_admin::health::Denial;
use grapevine_net::sockets;
use grapevine_net::task::Tasks;
use grapevine_protocol::frame::MAGIC_V2;
use grapevine_protocol::request;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

/// Longest wait for a node's answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// How long the other nodes are waited for when one has answered.
const STRAGGLER_TIME_MAX: Duration = Duration::from_millis(500);

/// Longest answer that is read. It is `OK` or a short error.
const ANSWER_BYTES_MAX: u32 = 256;

/// Whether one of `nodes` requires TLS.
///
/// # Errors
///
/// None of them answers.
pub(super) async fn requires_tls(nodes: impl IntoIterator<Item = String>) -> Result<bool, String> {
    let mut probes = Tasks::default();
    for node in nodes {
        probes.spawn(async move {
            let answer = timeout(ANSWER_TIME_MAX, probe(&node)).await;
            let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            answer.map_err(|error| format!("{node}: {}", sockets::reason(&error)))
        });
    }
    let mut errors = Vec::new();
    let mut answered_at = None;
    loop {
        let next = match answered_at {
            None => probes.join_next().await,
            Some(at) => {
                timeout_at(at + STRAGGLER_TIME_MAX, probes.join_next()).await.unwrap_or_default()
            }
        };
        match next {
            Some(Ok(Ok(true))) => return Ok(true),
            Some(Ok(Ok(false))) => answered_at = answered_at.or_else(|| Some(Instant::now())),
            Some(Ok(Err(error))) => errors.push(error),
            _ if answered_at.is_some() || errors.is_empty() => return Ok(false),
            _ => return Err(errors.join("; ")),
        }
    }
}

/// The answer to `IDENTIFY` does not tell optional TLS from required TLS. But a node that requires
/// it refuses `NOP`, and any other one goes on to answer the `IDENTIFY` after it.
async fn probe(node: &str) -> io::Result<bool> {
    let mut stream = sockets::connect_from(None, node, ANSWER_TIME_MAX).await?;
    let mut commands = BytesMut::from(&MAGIC_V2[..]);
    request::nop(&mut commands);
    request::identify(&mut commands, b"{}");
    stream.write_all(&commands).await?;
    let length = stream.read_u32().await?.min(ANSWER_BYTES_MAX);
    let mut answer = Vec::new();
    stream.take(length.into()).read_to_end(&mut answer).await?;
    Ok(Denial::of(&String::from_utf8_lossy(&answer)) == Some(Denial::TlsRequired))
}
