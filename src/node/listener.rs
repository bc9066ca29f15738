//! Listening sockets, and the first four bytes that a client sends.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};

use grapevine_clock::Clock;
use grapevine_config::Address;
use grapevine_http::AUTH_TIME_MAX;
use grapevine_net::sockets;
use grapevine_net::task::Tasks;
use grapevine_protocol::{ClientError, ClientSettings, frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tracing::{debug, error, info};

use super::forward::Forwarder;
use super::gateway::Gateway;
use super::gateway::lookup_consumers::LookupConsumers;
use super::registry::Registry;
use super::tcp::connection::Connection;
use super::tcp::session::{Session, SessionOptions};
use super::tcp::transport::Transport;
use crate::client::Client;
use crate::handles::{Caller, ConnectionQuota, Handles};
use crate::stalls;

/// First bytes from a V2 client.
const MAGIC_V2: &[u8; 4] = b"  V2";

/// A listening socket of either kind.
#[derive(Debug)]
pub enum Listener {
    /// TCP.
    Tcp(TcpListener),
    /// Unix stream socket; the file is removed at the end.
    Unix(UnixListener, PathBuf),
}

impl Listener {
    /// Binds `address`; `None` if it is off.
    ///
    /// # Errors
    ///
    /// The operating system's error, with the address in its text.
    pub async fn bind(address: &Address) -> io::Result<Option<Self>> {
        let named = |error: io::Error, address: &dyn std::fmt::Display| {
            io::Error::new(error.kind(), format!("listen ({address}) failed - {error}"))
        };
        match address {
            Address::Off => Ok(None),
            Address::Tcp(text) => {
                let own = sockets::resolve_own(text).await;
                let listener = own.and_then(sockets::listen).map_err(|error| named(error, text))?;
                Ok(Some(Self::Tcp(listener)))
            }
            Address::Unix(path) => {
                let listener = bind_unix(path).map_err(|error| named(error, &path.display()))?;
                Ok(Some(Self::Unix(listener, path.clone())))
            }
        }
    }

    /// The port; `None` for a unix socket.
    pub fn port(&self) -> Option<u16> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok().map(|address| address.port()),
            Self::Unix(..) => None,
        }
    }

    /// The address as text.
    pub fn address(&self) -> String {
        match self {
            Self::Tcp(listener) => {
                listener.local_addr().map_or_else(|_| "?".to_owned(), |address| address.to_string())
            }
            Self::Unix(_, path) => path.display().to_string(),
        }
    }

    /// Accepts connections until `stop`, as far as `quota` allows, and runs `serve` for each.
    /// Returns the connections that are still open.
    pub(super) async fn accept_until<S>(
        self,
        quota: ConnectionQuota,
        stop: impl Future<Output = ()>,
        mut serve: impl FnMut(Transport, String) -> S,
    ) -> Tasks<()>
    where
        S: Future<Output = ()> + Send + 'static,
    {
        let mut connections = Tasks::default();
        let mut accepting = sockets::Accepting::at(self.address());
        let mut stop = std::pin::pin!(stop);
        loop {
            let has_capacity = connections.len() < quota.connections_max;
            tokio::select! {
                ((socket, transport, remote), handle) = async {
                    let handle = quota.acquire().await;
                    (accepting.next(|cx| self.poll_accept(cx)).await, handle)
                }, if has_capacity => {
                    let served = stalls::watch_client(socket, serve(transport, remote));
                    connections.spawn(async move {
                        served.await;
                        drop(handle);
                    });
                }
                Some(_) = connections.join_next() => {}
                () = &mut stop => break,
            }
        }
        self.remove_file();
        connections
    }

    /// Removes the file of a unix socket; nothing for TCP.
    fn remove_file(&self) {
        if let Self::Unix(_, path) = self
            && let Err(error) = std::fs::remove_file(path)
        {
            error!(path = %path.display(), %error, "cannot remove the socket file");
        }
    }

    /// The next connection, with the number of its socket and the client's address.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(RawFd, Transport, String)>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(cx).map_ok(|(stream, remote)| {
                sockets::ready(&stream);
                (stream.as_raw_fd(), Transport::Tcp(stream), sockets::canonical(remote).to_string())
            }),
            Self::Unix(listener, _) => listener.poll_accept(cx).map_ok(|(stream, _)| {
                (stream.as_raw_fd(), Transport::Unix(stream), "@".to_owned())
            }),
        }
    }
}

/// Binds a socket file. Replaces the file if its process is dead.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                return Err(error);
            }
            std::fs::remove_file(path)?;
            UnixListener::bind(path)
        }
        result => result,
    }
}

/// What stands behind a port for NSQ clients.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) clock: Clock,
    pub(crate) options: Arc<SessionOptions>,
    /// `None` in `grapevine gateway`.
    pub(crate) registry: Option<Arc<Registry>>,
    /// `None` there too.
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    /// `None`: the port serves this node's messages alone.
    pub(crate) gateway: Option<Arc<Gateway>>,
    /// Opens the legs of consumers to homes and to other nodes; `None`: they get none.
    pub(crate) to_other_nodes: Option<Arc<Gateway>>,
    /// Set for the legs in memory and through tunnels, which may be those of lookup consumers.
    pub(crate) lookup_consumers: Option<Arc<LookupConsumers>>,
    /// The gateway's client that a leg in memory stands for.
    pub(crate) behind: Option<Arc<Client>>,
}

impl Port {
    pub(crate) fn of_node(
        registry: &Arc<Registry>,
        forwarder: &Arc<Forwarder>,
        options: Arc<SessionOptions>,
    ) -> Self {
        let clock = registry.clock();
        let registry = Some(Arc::clone(registry));
        let forwarder = Some(Arc::clone(forwarder));
        Self {
            clock,
            options,
            registry,
            forwarder,
            gateway: None,
            to_other_nodes: None,
            lookup_consumers: None,
            behind: None,
        }
    }
}

/// Returns once `stop` is set.
pub(crate) async fn stopped(mut stop: watch::Receiver<bool>) {
    drop(stop.wait_for(|stop| *stop).await);
}

/// Accepts clients until `stop`. Connected clients are served until their connections are closed.
pub(crate) async fn serve(
    listener: Listener,
    port: Port,
    handles: Arc<Handles>,
    stop: watch::Receiver<bool>,
) {
    let welcome = |transport, remote| welcome(transport, remote, port.clone(), stop.clone());
    let quota = handles.quota(Caller::Client, usize::MAX);
    listener.accept_until(quota, stopped(stop.clone()), welcome).await.detach_all();
}

/// Reads the magic, then serves the client.
pub(super) async fn welcome(
    mut transport: Transport,
    remote: String,
    port: Port,
    mut stop: watch::Receiver<bool>,
) {
    let mut magic = [0; 4];
    tokio::select! {
        read = transport.read_exact(&mut magic) => {
            if let Err(error) = read {
                debug!(client = %remote, %error, "client left before its protocol was known");
                return;
            }
        }
        () = tokio::time::sleep(AUTH_TIME_MAX), if port.options.is_guarded() => return,
        _ = stop.wait_for(|stop| *stop) => return,
    }
    if magic != *MAGIC_V2 {
        info!(client = %remote, magic = %magic.escape_ascii(), "client speaks no known protocol");
        let mut output = bytes::BytesMut::new();
        frame::error(&mut output, &ClientError::bad_protocol());
        let _ = transport.write_all(&output).await;
        let _ = transport.shutdown().await;
        return;
    }
    let settings = ClientSettings::new(&host_of(&remote), &port.options.server);
    let client = Client::connected(remote, settings);
    if let Some(behind) = &port.behind {
        client.stand_for(behind);
    }
    if let Some(registry) = &port.registry {
        registry.add_client(&client);
    }
    if *stop.borrow() {
        if let Some(registry) = &port.registry {
            registry.remove_client(client.id);
        }
        return;
    }
    debug!(client = %client.remote_address, "client connected");
    let _counted = port.gateway.as_ref().map(|gateway| gateway.metrics().clients.share(1));
    Connection::new(transport, Session::new(port, client)).run().await;
}

/// Default name of a client: its address without the port.
fn host_of(remote: &str) -> String {
    let address = remote.parse::<SocketAddr>();
    address.map_or_else(|_| remote.to_owned(), |address| address.ip().to_string())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;
    use tokio::sync::mpsc;

    use super::*;

    /// Starts a listener for `max` clients at once. Returns its port and the accepted clients.
    async fn accepted(max: usize) -> (u16, mpsc::Receiver<(bool, String)>) {
        let listener = Listener::bind(&Address::Tcp(":0".to_owned())).await.unwrap().unwrap();
        let port = listener.port().unwrap();
        let (served, accepted) = mpsc::channel(9);
        tokio::spawn(async move {
            let (_never, stop) = watch::channel(false);
            let serve = |mut transport: Transport, remote| {
                let served = served.clone();
                async move {
                    let Transport::Tcp(stream) = &transport else { panic!("{transport:?}") };
                    let is_probed = socket2::SockRef::from(stream).keepalive().unwrap();
                    served.send((is_probed, remote)).await.unwrap();
                    let _ = transport.read(&mut [0]).await;
                }
            };
            let handles = Handles::of_process(Arc::default());
            listener.accept_until(handles.quota(Caller::Client, max), stopped(stop), serve).await
        });
        (port, accepted)
    }

    #[tokio::test]
    async fn a_client_of_ipv4_is_shown_as_such_and_probed() {
        let (port, mut accepted) = accepted(1).await;
        let client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let shown = client.local_addr().unwrap().to_string();
        assert_eq!(accepted.recv().await, Some((true, shown)));
    }

    #[test]
    fn a_client_without_a_name_is_called_by_its_ip() {
        for (remote, ip) in [("192.0.2.1:5", "192.0.2.1"), ("[::1]:5", "::1"), ("@", "@")] {
            assert_eq!(host_of(remote), ip);
        }
    }

    #[tokio::test]
    async fn connections_beyond_the_maximum_wait() {
        let (port, mut accepted) = accepted(2).await;
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        }
        let third = clients[2].local_addr().unwrap().to_string();
        for _ in 0..2 {
            assert_ne!(accepted.recv().await.unwrap().1, third);
        }
        assert!(accepted.try_recv().is_err(), "it waits");
        drop(clients.remove(0));
        assert_eq!(accepted.recv().await.unwrap().1, third);
    }
}
