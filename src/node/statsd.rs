//! Pushes metrics to statsd over UDP: `-statsd-address`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::{sockets, task};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{error, info, warn};

use self::report::{Report, Reported};
use crate::node::Node;
use crate::statistics;

mod report;

/// Part of an interval for a round's own work. Its datagrams are spread over the rest.
///
/// Source: `statsdLoop`, nsqd/statsd.go (nsq 3103474b).
const ROUND_TIME_MAX: Duration = Duration::from_secs(1);

/// Maximum time for DNS in a round.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(1);

/// Maximum size of a UDP datagram over IPv4, in bytes. By default macOS and FreeBSD refuse to send
/// more than 9,216 (`net.inet.udp.maxdgram`).
const DATAGRAM_BYTES_MAX: usize = if cfg!(target_os = "linux") { 65_507 } else { 9_216 };

/// Pushes a report each `-statsd-interval` until the node stops. The first one comes an interval
/// after the start.
///
/// Nothing waits for statsd, so datagrams that cannot be sent are lost. If no socket can be opened,
/// the next report includes the counters.
pub(crate) async fn run(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    let interval = node.options.statsd_interval;
    let mut rounds = tokio::time::interval_at(Instant::now() + interval, interval);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut reported = Reported::default();
    let address = &node.options.statsd_address;
    let mut is_failing = false;
    // Each change is logged once.
    let mut log = |pushed: io::Result<()>| {
        let was_failing = std::mem::replace(&mut is_failing, pushed.is_err());
        match pushed {
            Err(error) if !was_failing => {
                warn!(address, %error, "cannot push to statsd; retrying at each interval");
            }
            Ok(()) if was_failing => info!(address, "statsd can be reached again"),
            Ok(()) | Err(_) => {}
        }
    };
    loop {
        tokio::select! {
            _ = rounds.tick() => {}
            _ = stopped.wait_for(|is_stopped| *is_stopped) => return,
        }
        let sockets = match open(address).await {
            Ok(sockets) => sockets,
            Err(error) => {
                log(Err(error));
                continue;
            }
        };
        let asked = Arc::clone(&node);
        // Blocking: takes the lock of each topic and, with percentiles, adds up its histograms.
        let gathered = task::blocking(move || gather(&asked, reported));
        let packets;
        (packets, reported) = match gathered.await {
            Ok(gathered) => gathered,
            Err(error) => {
                error!(%error, "statsd report failed");
                return;
            }
        };
        log(send(sockets, &packets, interval.saturating_sub(ROUND_TIME_MAX), &mut stopped).await);
    }
}

/// All lines of a report in datagrams, topic by topic.
///
/// The whole report is kept in memory, so that its datagrams can be spread evenly. Its size depends
/// on the names of this node.
fn gather(node: &Node, before: Reported) -> (Vec<Vec<u8>>, Reported) {
    let options = &node.options;
    let bytes_max = usize::try_from(options.statsd_udp_packet_size).unwrap_or(usize::MAX);
    let prefix = options.statsd_prefix_with_host();
    let quantiles = &options.e2e_processing_latency_percentiles;
    let mut report = Report::new(&prefix, bytes_max.min(DATAGRAM_BYTES_MAX), quantiles, before);
    let has_ephemeral = !options.statsd_exclude_ephemeral;
    for topic in node.registry.all_topics() {
        if has_ephemeral || !topic.name().is_ephemeral() {
            let stats = topic.stats(&|channel| has_ephemeral || !channel.is_ephemeral());
            report.topic(topic.number(), &stats);
        }
    }
    if let Some(memory) = options.statsd_mem_stats.then(statistics::memory).flatten() {
        report.memory(&memory);
    }
    report.finish()
}

/// Opens a socket for each address, for one round, so that a changed address is found.
async fn open(address: &str) -> io::Result<Vec<UdpSocket>> {
    let found = tokio::time::timeout(RESOLVE_TIME_MAX, sockets::resolve(address)).await??;
    let mut opened = Vec::new();
    let mut failed = None;
    for to in found {
        match connect(to).await {
            Ok(socket) => opened.push(socket),
            Err(error) => failed = Some(error),
        }
    }
    failed.filter(|_| opened.is_empty()).map_or(Ok(opened), Err)
}

async fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let from: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(from).await?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Sends to the first address. If that refuses, the next address takes its place: `localhost` has
/// two addresses, and a statsd often listens on only one.
async fn send_one(sockets: &mut Vec<UdpSocket>, packet: &[u8]) -> io::Result<()> {
    loop {
        let sent = sockets[0].send(packet).await.and_then(|_| sockets[0].take_error());
        match sent.and_then(|refused| refused.map_or(Ok(()), Err)) {
            Err(_) if sockets.len() > 1 => drop(sockets.remove(0)),
            sent => return sent,
        }
    }
}

/// Sends `packets` evenly over `span`. When the node stops, the rest is sent at once.
async fn send(
    mut sockets: Vec<UdpSocket>,
    packets: &[Vec<u8>],
    span: Duration,
    stopped: &mut watch::Receiver<bool>,
) -> io::Result<()> {
    let start = Instant::now();
    let mut is_stopping = false;
    let mut result = Ok(());
    for (index, packet) in packets.iter().enumerate() {
        let due = start + span.mul_f64(index as f64 / packets.len() as f64);
        if index > 0 && !is_stopping {
            let stop = stopped.wait_for(|is_stopped| *is_stopped);
            is_stopping = tokio::time::timeout_at(due, stop).await.is_ok();
        }
        // Goes on after an error: usually it says that the datagram before was not read.
        result = result.and(send_one(&mut sockets, packet).await);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs a refusal at once")]
    async fn a_statsd_at_the_second_address_of_a_name_is_found() {
        let statsd = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let unused = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let mut sockets = Vec::new();
        for address in [unused, statsd.local_addr().unwrap()] {
            sockets.push(connect(address).await.unwrap());
        }
        for packet in [b"one", b"two"] {
            send_one(&mut sockets, packet).await.unwrap();
            let mut heard = [0; 9];
            let reading = tokio::time::timeout(RESOLVE_TIME_MAX, statsd.recv(&mut heard));
            let len = reading.await.unwrap().unwrap();
            assert_eq!(&heard[..len], packet);
        }
    }
}
