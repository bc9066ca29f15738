//! What a server tells systemd, if its unit has `Type=notify`. See sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The environment variable with the address of systemd's socket.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Whether systemd waits for this process to report the end of its start.
pub fn is_waiting() -> bool {
    std::env::var_os(SOCKET_VARIABLE).is_some()
}

/// Reports that clients are served, which lets `systemctl start` return.
pub fn notify_ready() {
    let Some(socket) = std::env::var_os(SOCKET_VARIABLE) else { return };
    let sent = address_of(&socket)
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address));
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot tell systemd that the startup is complete");
    }
}

/// `socket` is a path, or `@` and a name in the abstract namespace of Linux.
fn address_of(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
