//! Sockets for the whole program: listening and connecting.
//!
//! Go gives nsqd both address families on one socket, and probes that find a vanished peer. It also
//! gives each address of a name a fair try. This module does the same for a node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::task::Tasks;
use crate::test_proxy;

/// Silence after which a peer is probed, and the time between two probes.
///
/// Source: `defaultTCPKeepAlive`, net/dial.go of Go 1.21, which nsqd 1.3.0 is built with.
pub const PROBE_PERIOD: Duration = Duration::from_secs(15);

/// Unanswered probes that end a connection. Go uses the default of Linux.
const PROBES_MAX: u32 = 9;

/// The longest time a vanished peer can hold a connection: one silence, then every probe.
pub const VANISHED_MAX: Duration = PROBE_PERIOD.saturating_mul(1 + PROBES_MAX);

/// The same for a [peer that always reads](limit_silence), and the time between its probes.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const SILENT_PROBE_PERIOD: Duration = Duration::from_secs(1);
const SILENT_PROBES_MAX: u32 = 3;

/// Connections that the kernel queues. Its default of 128 is small when many clients reconnect.
const BACKLOG: i32 = 4_096;

/// Pause after a failed accept, which prevents a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// If an address does not answer for this long, the next one is tried in parallel. RFC 8305
/// recommends this time.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// The most addresses of one name that are tried.
const ADDRESSES_MAX: usize = 64;

/// The addresses of `host:port`; no host means this machine.
///
/// # Errors
///
/// The name is unknown, or `host_port` is not of that form.
pub async fn resolve(host_port: &str) -> io::Result<Vec<SocketAddr>> {
    let parts = host_port.rsplit_once(':').filter(|(host, _)| !host.contains('/'));
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let wanted = || io::Error::new(io::ErrorKind::InvalidInput, "want host:port");
    let (host, port) = parts.ok_or_else(wanted)?;
    let inside = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let host = if host.is_empty() { "localhost" } else { inside };
    let found = tokio::net::lookup_host((host, port)).await?;
    let found: Vec<_> = found.map(canonical).take(ADDRESSES_MAX).collect();
    match found.is_empty() {
        true => Err(io::Error::new(io::ErrorKind::NotFound, "no such address")),
        false => Ok(found),
    }
}

/// The address for a listener of `host:port`. A name with IPv4 and IPv6 means IPv4, as in Go.
///
/// # Errors
///
/// As [`resolve`].
pub async fn resolve_own(host_port: &str) -> io::Result<SocketAddr> {
    if let Some(port) = host_port.strip_prefix(':') {
        return Box::pin(resolve_own(&format!("0.0.0.0:{port}"))).await;
    }
    let found = resolve(host_port).await?;
    Ok(found.iter().find(|address| address.is_ipv4()).copied().unwrap_or(found[0]))
}

/// Listens for TCP connections. The unspecified address of either family means both families.
///
/// # Errors
///
/// The operating system's.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind(address, Type::STREAM)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Accepts connections, and continues after failures. The usual cause is a lack of file handles.
#[derive(Debug)]
pub struct Accepting {
    /// The listener's address, for the log.
    address: String,
    is_failing: bool,
}

impl Accepting {
    /// `address`: of the listener.
    pub fn at(address: String) -> Self {
        Self { address, is_failing: false }
    }

    /// Returns the next connection. Logs the first failure and the recovery, and pauses between
    /// attempts. The future may be dropped.
    pub async fn next<T>(
        &mut self,
        mut accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> T {
        loop {
            let address = &self.address;
            match std::future::poll_fn(&mut accept).await {
                Ok(accepted) => {
                    if std::mem::take(&mut self.is_failing) {
                        tracing::info!(address, "connections are accepted again");
                    }
                    return accepted;
                }
                // macOS and FreeBSD report a client that has left while it waited to be accepted.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if !std::mem::replace(&mut self.is_failing, true) {
                        tracing::warn!(
                            address,
                            %error,
                            "cannot accept connections; new clients have to wait"
                        );
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Connects to `host:port` within `limit`. The addresses of the name are tried in turn, and in
/// parallel if one is slow. The first that answers is used.
///
/// # Errors
///
/// [`io::ErrorKind::TimedOut`], or why the last address did not take the connection.
pub async fn connect(host_port: &str, limit: Duration) -> io::Result<TcpStream> {
    connect_from(None, host_port, limit).await
}

/// As [`connect`], from the local address `own` if there is one.
///
/// # Errors
///
/// As [`connect`], or `own` is no address of this machine.
pub async fn connect_from(
    own: Option<SocketAddr>,
    host_port: &str,
    limit: Duration,
) -> io::Result<TcpStream> {
    let connecting = async { connect_any(own, resolve(host_port).await?, limit).await };
    let stream = tokio::time::timeout(limit, connecting).await??;
    ready(&stream);
    Ok(stream)
}

/// Connects to one address, without a time limit. A node opens all its connections through this
/// module, so that a cut of `grapevine cluster` covers them.
///
/// # Errors
///
/// The operating system's.
pub async fn connect_to(to: SocketAddr) -> io::Result<TcpStream> {
    open(to, VANISHED_MAX).await
}

/// As [`connect_to`], for a connection whose two ends call [`limit_silence`].
///
/// # Errors
///
/// The operating system's.
pub async fn connect_with_silence_limit(to: SocketAddr) -> io::Result<TcpStream> {
    open(to, SILENCE_MAX).await
}

async fn open(to: SocketAddr, silence_max: Duration) -> io::Result<TcpStream> {
    match test_proxy::on_the_way_to(to) {
        Some(proxy) => test_proxy::Request::new(to.port(), silence_max).send(proxy).await,
        None => TcpStream::connect(to).await,
    }
}

async fn connect_one(own: Option<SocketAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let Some(own) = own else { return connect_to(to).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(own)?;
    socket.connect(to).await
}

async fn connect_any(
    own: Option<SocketAddr>,
    addresses: Vec<SocketAddr>,
    limit: Duration,
) -> io::Result<TcpStream> {
    let time_limit =
        ATTEMPT_TIMEOUT.min(limit / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX));
    let mut failed = io::ErrorKind::NotFound.into();
    let mut left = addresses.into_iter();
    let mut trying = Tasks::default();
    loop {
        if let Some(address) = left.next() {
            trying.spawn(connect_one(own, address));
        }
        tokio::select! {
            tried = trying.join_next() => match tried {
                Some(Ok(Ok(stream))) => return Ok(stream),
                Some(Ok(Err(error))) => failed = error,
                Some(Err(error)) => failed = error.into(),
                None => return Err(failed),
            },
            () = tokio::time::sleep(time_limit), if left.len() > 0 => {}
        }
    }
}

/// Sets options of a connection: writes leave at once, and probes find a vanished peer.
pub fn ready(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let probes = TcpKeepalive::new()
        .with_time(PROBE_PERIOD)
        .with_interval(PROBE_PERIOD)
        .with_retries(PROBES_MAX);
    let done = socket.set_tcp_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&probes));
    if let Err(error) = done {
        tracing::debug!(%error, "cannot set socket options"); // it has ended already
    }
}

/// Ends a connection whose peer leaves data unread, or unacknowledged, for [`VANISHED_MAX`].
/// Otherwise Linux tries for a quarter of an hour, or for ever.
pub fn limit_unread(stream: &TcpStream) {
    set_user_timeout(stream, VANISHED_MAX);
}

/// Ends a connection after a short silence of the peer's machine, also an idle one. This suits only
/// a peer that always reads, because Linux counts a full receive buffer as silence too.
pub fn limit_silence(stream: &TcpStream) {
    let probes = TcpKeepalive::new()
        .with_time(SILENCE_MAX - SILENT_PROBE_PERIOD * SILENT_PROBES_MAX)
        .with_interval(SILENT_PROBE_PERIOD)
        .with_retries(SILENT_PROBES_MAX);
    if let Err(error) = SockRef::from(stream).set_tcp_keepalive(&probes) {
        tracing::debug!(%error, "cannot set socket options");
    }
    set_user_timeout(stream, SILENCE_MAX);
}

fn set_user_timeout(stream: &TcpStream, timeout: Duration) {
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(stream).set_tcp_user_timeout(Some(timeout)) {
        tracing::debug!(%error, "cannot set socket options");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (stream, timeout);
}

/// A UDP socket. IPv4 addresses always have their IPv4 form, even if the socket has both families.
#[derive(Debug)]
pub struct Datagrams {
    socket: UdpSocket,
    is_ipv6: bool,
}

impl Datagrams {
    /// `buffer_bytes`: size of the receive buffer.
    ///
    /// # Errors
    ///
    /// The operating system's.
    pub fn bind(address: SocketAddr, buffer_bytes: usize) -> io::Result<Self> {
        let socket = bind(address, Type::DGRAM)?;
        if let Err(error) = socket.set_recv_buffer_size(buffer_bytes) {
            tracing::debug!(%error, "receive buffer");
        }
        let socket = UdpSocket::from_std(socket.into())?;
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        Ok(Self { socket, is_ipv6 })
    }

    /// Waits for a datagram to read.
    ///
    /// # Errors
    ///
    /// The operating system's.
    pub async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await
    }

    /// Reads a datagram. Returns its length and its sender.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if there is none, or the operating system's.
    pub fn try_recv_from(&self, datagram: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (len, from) = self.socket.try_recv_from(datagram)?;
        let from = canonical(from);
        Ok(test_proxy::unwrap(&datagram[..len], from).unwrap_or((len, from)))
    }

    /// Sends a datagram.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if there is no space, or the operating system's.
    pub fn try_send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        if let Some(proxy) = test_proxy::on_the_way_to(to) {
            let sent = self.try_send_to(&test_proxy::append_port(datagram, to.port()), proxy);
            return sent.map(|_| datagram.len());
        }
        let to = match to {
            SocketAddr::V4(to) if self.is_ipv6 => (to.ip().to_ipv6_mapped(), to.port()).into(),
            to => to,
        };
        self.socket.try_send_to(datagram, to)
    }
}

/// Turns `[::ffff:192.0.2.1]:5`, which a socket with both families reports, into `192.0.2.1:5`.
/// Other addresses are returned unchanged.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => (ip, address.port()).into(),
        IpAddr::V6(_) => address,
    }
}

/// The text of `error` as Go's programs write it: `connection refused`, without a number.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let Some(code) = error.raw_os_error() else { return text };
    let text = text.strip_suffix(&format!(" (os error {code})")).unwrap_or(&text);
    let mut letters = text.chars();
    let first = letters.next().into_iter().flat_map(char::to_lowercase);
    first.chain(letters).collect()
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    if !address.ip().is_unspecified() {
        return bind_one(address, kind);
    }
    match bind_one((Ipv6Addr::UNSPECIFIED, address.port()).into(), kind) {
        // This machine has no IPv6, or no sockets for both.
        Err(error) if !is_about_port(&error) => {
            bind_one((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind)
        }
        result => result,
    }
}

fn is_about_port(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied)
}

fn bind_one(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    if kind == Type::STREAM {
        socket.set_reuse_address(true)?; // connections of an earlier process may still be closing
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// `host:port`, with an IPv6 address in brackets.
pub fn host_port(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(120);

    async fn pair(listener: &TcpListener, to: &str) -> (TcpStream, SocketAddr) {
        let to = format!("{to}:{}", listener.local_addr().unwrap().port());
        let _client = connect(&to, LIMIT).await.unwrap();
        listener.accept().await.unwrap()
    }

    #[tokio::test]
    async fn every_address_of_ipv4_is_every_address_of_ipv6_too() {
        for all in [":0", "0.0.0.0:0", "[::]:0"] {
            let listener = listen(resolve_own(all).await.unwrap()).unwrap();
            let (_, from) = pair(&listener, "127.0.0.1").await;
            assert_eq!(canonical(from).ip(), Ipv4Addr::LOCALHOST, "{all}");
            // With `disable_ipv6`, `[::]` can still be bound, but there is no `[::1]`.
            if std::net::TcpListener::bind("[::1]:0").is_ok() {
                let (_, from) = pair(&listener, "[::1]").await;
                assert_eq!(canonical(from).ip(), Ipv6Addr::LOCALHOST, "{all}");
            }
        }
    }

    #[tokio::test]
    async fn a_name_with_both_families_is_listened_to_on_ipv4() {
        assert_eq!(resolve_own("localhost:5").await.unwrap(), ([127, 0, 0, 1], 5).into());
        assert_eq!(resolve_own("[::1]:5").await.unwrap(), (Ipv6Addr::LOCALHOST, 5).into());
        assert_eq!(resolve_own("[::ffff:127.0.0.1]:5").await.unwrap(), ([127, 0, 0, 1], 5).into());
        for nothing in ["", "localhost", "localhost:", "localhost:70000", "::1"] {
            assert!(resolve_own(nothing).await.is_err(), "{nothing}");
        }
    }

    #[tokio::test]
    async fn datagrams_of_ipv4_have_addresses_of_ipv4() {
        let all = Datagrams::bind(([0, 0, 0, 0], 0).into(), 1 << 16).unwrap();
        let port = all.socket.local_addr().unwrap().port();
        let four = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        four.send_to(b"hi", ("127.0.0.1", port)).await.unwrap();
        let mut buffer = [0; 9];
        let mut heard = None;
        while heard.is_none() {
            all.readable().await.unwrap();
            heard = all.try_recv_from(&mut buffer).ok();
        }
        let four_address = four.local_addr().unwrap();
        assert_eq!(heard, Some((2, four_address)));
        all.try_send_to(b"you", four_address).unwrap();
        let answered = tokio::time::timeout(LIMIT, four.recv_from(&mut buffer)).await.unwrap();
        assert_eq!(answered.unwrap(), (3, ([127, 0, 0, 1], port).into()));
    }

    #[tokio::test]
    async fn a_connection_is_probed_after_15_s() {
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let (accepted, _) = pair(&listener, "127.0.0.1").await;
        ready(&accepted);
        limit_unread(&accepted);
        let socket = SockRef::from(&accepted);
        assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(15));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(15));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 9);
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(150)));
    }

    #[tokio::test(start_paused = true)]
    async fn accepting_goes_on_after_failures_without_spinning() {
        let mut failures_left = 3;
        let mut accepting = Accepting::at("here".to_owned());
        let started = tokio::time::Instant::now();
        let accept = |_: &mut Context<'_>| {
            if failures_left == 0 {
                return Poll::Ready(Ok("a client"));
            }
            failures_left -= 1;
            Poll::Ready(Err(io::Error::other("too many open files")))
        };
        assert_eq!(accepting.next(accept).await, "a client");
        assert_eq!(started.elapsed(), 3 * ACCEPT_PAUSE);
        assert!(!accepting.is_failing);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_has_left_the_queue_does_not_delay_the_next() {
        let mut results = vec![Ok("a client"), Err(io::ErrorKind::ConnectionAborted.into())];
        let started = tokio::time::Instant::now();
        let accept = |_: &mut Context<'_>| Poll::Ready(results.pop().unwrap());
        assert_eq!(Accepting::at("here".to_owned()).next(accept).await, "a client");
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    /// A socket that neither accepts nor refuses further connections.
    fn silent() -> (Socket, Vec<Socket>, SocketAddr) {
        let listening = bind_one(([127, 0, 0, 1], 0).into(), Type::STREAM).unwrap();
        listening.listen(0).unwrap();
        let address = listening.local_addr().unwrap();
        let filling = (0..4).map(|_| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.set_nonblocking(true).unwrap();
            let _ = socket.connect(&address); // it is under way
            socket
        });
        let filling = filling.collect();
        (listening, filling, address.as_socket().unwrap())
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's backlog of 0")]
    async fn an_address_that_is_silent_leaves_time_for_the_next() {
        let (_listening, _filling, silent) = silent();
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let answering = listener.local_addr().unwrap();
        let unused = listen(([127, 0, 0, 1], 0).into()).unwrap().local_addr().unwrap();
        let addresses = vec![silent, silent, unused, silent, answering];
        let connected = tokio::time::timeout(LIMIT, connect_any(None, addresses, LIMIT)).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), answering);

        let refused = connect_any(None, vec![unused, unused], LIMIT).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(reason(&refused), "connection refused");
        let late = connect(&silent.to_string(), Duration::from_millis(50)).await.unwrap_err();
        assert_eq!(late.kind(), io::ErrorKind::TimedOut);
    }
}
