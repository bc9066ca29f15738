//! One node process of a throw-away cluster: its ports, its start, and requests to it.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use grapevine_config::key_entry;
use grapevine_process::terminal;
use grapevine_remote::servers::{Servers, Unanswered};
use rustix::process::{Pid, Signal};
use serde::de::DeserializeOwned;
use tokio::process::{Child, Command};

use crate::cli::parent;

/// Time for a node to stop before it is killed.
const STOP_MAX: Duration = Duration::from_secs(10);

/// Timeout of a request. A healthy node on this machine answers within milliseconds.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Lines of a node's log that are shown when something went wrong.
const LOG_LINES_SHOWN: usize = 10;

/// The ports of one node, all on 127.0.0.1.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ports {
    pub(super) tcp: u16,
    pub(super) http: u16,
    pub(super) lookup_http: u16,
    pub(super) lookup_tcp: u16,
    pub(super) gossip: u16,
    gateway_tcp: u16,
    pub(super) gateway_http: u16,
}

/// A node, running or not. Its ports and files stay the same after a restart.
#[derive(Debug)]
pub(super) struct LocalNode {
    /// `node1` and so on.
    pub(super) name: String,
    pub(super) ports: Ports,
    folder: PathBuf,
    /// The key of the cluster.
    key_file: PathBuf,
    /// Gossip port of the first node; the first node itself needs none.
    seed: Option<u16>,
    /// The flags that all nodes have.
    common_flags: Vec<String>,
    child: Option<Child>,
}

impl LocalNode {
    /// Prepares `count` nodes with folders in `folder`, but does not start them. With
    /// `is_for_clients` the first one has the usual ports if they are free, so that examples fit.
    ///
    /// # Errors
    ///
    /// Too few ports are free, or a folder cannot be created.
    pub(super) fn reserve(
        folder: &Path,
        count: usize,
        common_flags: &[String],
        is_for_clients: bool,
    ) -> io::Result<Vec<Self>> {
        let mut ports = free_ports(count * USUAL_PORTS.len())?;
        if is_for_clients && USUAL_PORTS.into_iter().all(is_free) {
            ports[..USUAL_PORTS.len()].copy_from_slice(&USUAL_PORTS);
        }
        let key_file = folder.join("keys.toml");
        std::fs::write(&key_file, key_entry(1, &rand::random(), true))?;
        let mut nodes: Vec<Self> = Vec::with_capacity(count);
        for (index, ports) in ports.chunks_exact(USUAL_PORTS.len()).enumerate() {
            let &[tcp, http, lookup_http, lookup_tcp, gossip, gateway_tcp, gateway_http] = ports
            else {
                continue;
            };
            let name = format!("node{}", index + 1);
            let folder = folder.join(&name);
            std::fs::create_dir(&folder)?;
            let seed = nodes.first().map(|node| node.ports.gossip);
            let ports =
                Ports { tcp, http, lookup_http, lookup_tcp, gossip, gateway_tcp, gateway_http };
            let key_file = key_file.clone();
            let common_flags = common_flags.to_vec();
            nodes.push(Self { name, ports, folder, key_file, seed, common_flags, child: None });
        }
        Ok(nodes)
    }

    /// The address for clients.
    pub(super) fn tcp(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports.tcp))
    }

    /// The address of the HTTP API.
    pub(super) fn http(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports.http))
    }

    /// The JSON document that the node has at `path`.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Unanswered> {
        Servers::new(ANSWER_MAX, ANSWER_MAX).get(&self.http().to_string(), path).await
    }

    /// Starts the process.
    ///
    /// # Errors
    ///
    /// The program or its log file cannot be opened.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("nsqd")
            .args(self.flags())
            .stdout(Stdio::from(log.try_clone()?))
            .stderr(Stdio::from(log))
            // Keeps Ctrl-C from the node, because this program stops the nodes in order.
            .process_group(0)
            .kill_on_drop(true);
        parent::bind(&mut command)?;
        self.child = Some(command.spawn()?);
        Ok(())
    }

    /// Kills the process, so that it cannot write anything more, as in a crash.
    ///
    /// # Errors
    ///
    /// The process cannot be killed.
    pub(super) async fn kill(&mut self) -> io::Result<()> {
        match self.child.take() {
            Some(mut child) => child.kill().await,
            None => Ok(()),
        }
    }

    /// Sends SIGTERM, if the process is running.
    pub(super) fn ask_to_stop(&self) {
        let pid = self.child.as_ref().and_then(Child::id);
        let pid = pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // An error means that the process has ended, which `stopped` reports.
            let _ = rustix::process::kill_process(pid, Signal::TERM);
        }
    }

    /// Waits for the process to end. Returns whether it ended cleanly and in time.
    pub(super) async fn stopped(&mut self) -> bool {
        let Some(mut child) = self.child.take() else { return true };
        let what = match tokio::time::timeout(STOP_MAX, child.wait()).await {
            Ok(Ok(status)) if status.success() => return true,
            Ok(Ok(status)) => format!("ended with {status}"),
            Ok(Err(error)) => {
                terminal::err(&format!("{}: {error}\n", self.name));
                return false;
            }
            // Dropping the child kills it.
            Err(_) => format!("did not stop within {STOP_MAX:?} and is killed"),
        };
        terminal::err(&format!("{} {what}\n", self.name));
        self.show_log();
        false
    }

    /// # Errors
    ///
    /// The process has ended by itself.
    pub(super) fn check_running(&mut self) -> io::Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        match child.try_wait()? {
            None => Ok(()),
            Some(status) => Err(io::Error::other(format!("{} ended with {status}", self.name))),
        }
    }

    /// Writes the last lines of the log to stderr.
    pub(super) fn show_log(&self) {
        let log = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        terminal::err(&format!("last lines of {}:\n", self.log_path().display()));
        for line in &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..] {
            terminal::err(&format!("  {line}\n"));
        }
    }

    fn log_path(&self) -> PathBuf {
        self.folder.join("log")
    }

    fn flags(&self) -> Vec<String> {
        let Ports { tcp, http, lookup_http, lookup_tcp, gossip, gateway_tcp, gateway_http } =
            self.ports;
        let mut flags = vec![
            format!("-log-prefix=[{}] ", self.name),
            format!("-data-path={}", self.folder.display()),
            "-broadcast-address=127.0.0.1".to_owned(),
            format!("-tcp-address=127.0.0.1:{tcp}"),
            format!("-http-address=127.0.0.1:{http}"),
            "-https-address=".to_owned(),
            format!("-gateway-tcp-address=127.0.0.1:{gateway_tcp}"),
            format!("-gateway-http-address=127.0.0.1:{gateway_http}"),
            format!("-lookup-http-address=127.0.0.1:{lookup_http}"),
            format!("-lookup-tcp-address=127.0.0.1:{lookup_tcp}"),
            format!("-gossip-address=127.0.0.1:{gossip}"),
            format!("-gossip-key-file={}", self.key_file.display()),
        ];
        flags.extend_from_slice(&self.common_flags);
        flags.extend(self.seed.map(|seed| format!("-gossip-seed-address=127.0.0.1:{seed}")));
        flags
    }
}

/// Ports below those that systems give to outgoing connections. Otherwise a connection could take
/// the port of a node that is not running.
const PORTS: Range<u16> = 20_000..30_000;

/// The default ports of a node, in the order of [`Ports`].
const USUAL_PORTS: [u16; 7] = [4150, 4151, 4161, 4160, 4162, 4155, 4156];

/// Time for a listener on this machine to take a connection.
const PROBE: Duration = Duration::from_millis(100);

fn is_free(port: u16) -> bool {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let can_bind = TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
    // macOS and FreeBSD let a node bind 127.0.0.1 while another program listens on all addresses.
    // The node would then take that program's local clients.
    can_bind && (cfg!(target_os = "linux") || TcpStream::connect_timeout(&address, PROBE).is_err())
}

/// Ports that are free for TCP and UDP.
///
/// # Errors
///
/// Fewer than `count` are free.
pub(super) fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let total = u32::from(PORTS.end - PORTS.start);
    // Programs that search at the same time start at different ports.
    let offset = std::process::id().wrapping_mul(41) % total;
    let first = PORTS.start + u16::try_from(offset).expect("less than the number of ports");
    let ports = (first..PORTS.end).chain(PORTS.start..first);
    let found = Vec::from_iter(ports.filter(|port| is_free(*port)).take(count));
    if found.len() == count {
        return Ok(found);
    }
    Err(io::Error::new(io::ErrorKind::AddrInUse, format!("no {count} free ports in {PORTS:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_different_and_can_be_bound() {
        let ports = free_ports(20).expect("free ports");
        let different: std::collections::BTreeSet<_> = ports.iter().collect();
        assert_eq!(different.len(), 20);
        TcpListener::bind((Ipv4Addr::LOCALHOST, ports[0])).expect("the port is free");
    }

    #[test]
    fn a_port_is_not_free_while_a_program_listens_on_all_addresses() {
        let other = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        assert!(!is_free(other.local_addr().unwrap().port()));
    }
}
