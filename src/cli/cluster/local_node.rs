//! One node process of a temporary cluster.

use std::fs::File;
use std::io::{self, PipeWriter};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use grapevine_process::terminal;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

use super::parent;
use super::ports::{Ports, Service};

/// Time for a node to stop before it is killed.
const STOP_MAX: Duration = Duration::from_secs(10);

/// Lines of a node's log that are shown when something went wrong.
const LOG_LINES_SHOWN: usize = 10;

/// What the process of a node does.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum State {
    Running,
    Frozen,
    /// It has got SIGTERM.
    Stopping,
    Down,
}

impl State {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Frozen => "frozen",
            Self::Stopping => "stopping",
            Self::Down => "down",
        }
    }
}

/// A node, running or not. Its ports and files stay the same after a restart.
#[derive(Debug)]
pub(super) struct LocalNode {
    name: String,
    ports: Ports,
    data_path: PathBuf,
    /// All flags but those for its addresses, its seeds and its data path.
    flags: Vec<String>,
    environment: Vec<(&'static str, String)>,
    state: State,
    child: Option<Child>,
}

impl LocalNode {
    pub(super) const fn new(
        name: String,
        ports: Ports,
        data_path: PathBuf,
        flags: Vec<String>,
        environment: Vec<(&'static str, String)>,
    ) -> Self {
        Self { name, ports, data_path, flags, environment, state: State::Down, child: None }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) const fn state(&self) -> State {
        self.state
    }

    pub(super) fn address(&self, service: Service) -> SocketAddr {
        self.ports.address(service)
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref()?.id()
    }

    /// Whether the node has run, and has not lost its disk since.
    pub(super) fn has_files(&self) -> bool {
        self.log_path().exists()
    }

    pub(super) fn log_path(&self) -> PathBuf {
        self.data_path.join("log")
    }

    /// Starts the process, unless it runs. `folder_handle` keeps the cluster's folder for it.
    pub(super) async fn start(
        &mut self,
        seeds: &[SocketAddr],
        folder_handle: PipeWriter,
    ) -> io::Result<()> {
        match self.state {
            State::Running | State::Frozen => return Ok(()),
            State::Stopping => _ = self.stopped().await,
            State::Down => {}
        }

        std::fs::create_dir_all(&self.data_path)?;
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("nsqd")
            .arg(format!("-data-path={}", self.data_path.display()))
            .args(Service::ALL.map(|it| format!("-{}={}", it.flag(), self.address(it))))
            .args(seeds.iter().map(|seed| format!("-gossip-seed-address={seed}")))
            .args(&self.flags)
            .envs(self.environment.clone())
            .stdout(folder_handle)
            .stderr(log)
            // Keeps Ctrl-C from the node, because this program stops the nodes in order.
            .process_group(0)
            .kill_on_drop(true);
        parent::bind(&mut command)?;
        self.child = Some(command.spawn()?);
        self.state = State::Running;
        Ok(())
    }

    /// Kills the process, so that it cannot write anything more, as in a crash.
    pub(super) async fn kill(&mut self) -> io::Result<()> {
        self.state = State::Down;
        match self.child.take() {
            Some(mut child) => child.kill().await,
            None => Ok(()),
        }
    }

    /// Kills the process, and removes its files.
    pub(super) async fn lose_disk(&mut self) -> io::Result<()> {
        self.kill().await?;
        if self.data_path.exists() {
            std::fs::remove_dir_all(&self.data_path)?;
        }
        Ok(())
    }

    pub(super) fn freeze(&mut self) {
        self.change(State::Running, Signal::STOP, State::Frozen);
    }

    pub(super) fn resume(&mut self) {
        self.change(State::Frozen, Signal::CONT, State::Running);
    }

    /// Begins a clean stop.
    pub(super) fn ask_to_stop(&mut self) {
        self.resume();
        self.change(State::Running, Signal::TERM, State::Stopping);
    }

    /// Sends a signal if the node is in the state `from`.
    fn change(&mut self, from: State, signal: Signal, to: State) {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid.filter(|_| self.state == from) {
            // An error means that the process has ended, which `note_exit` reports.
            let _ = rustix::process::kill_process(pid, signal);
            self.state = to;
        }
    }

    /// Waits for the process to end. Returns whether it ended cleanly and in time.
    pub(super) async fn stopped(&mut self) -> bool {
        self.state = State::Down;
        let Some(mut child) = self.child.take() else { return true };
        let what = match tokio::time::timeout(STOP_MAX, child.wait()).await {
            Ok(Ok(status)) if status.success() => return true,
            Ok(Ok(status)) => format!("ended with {status}"),
            Ok(Err(error)) => format!("cannot be waited for: {error}"),
            Err(_) => {
                // This fails only if the process has ended meanwhile.
                let _ = child.kill().await;
                format!("did not stop within {STOP_MAX:?} and was killed")
            }
        };
        self.report(&what);
        false
    }

    /// Notices that the process has ended. Unless that was a stop that this program has asked for,
    /// it tells the user and returns the status.
    pub(super) fn note_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        let is_expected = self.state == State::Stopping && status.success();
        self.child = None;
        self.state = State::Down;
        if is_expected {
            return None;
        }
        self.report(&format!("ended with {status}"));
        Some(status)
    }

    /// Writes what has happened to the node, and the last lines of its log, to stderr.
    pub(super) fn report(&self, what: &str) {
        terminal::err(&format!("{} {what}. The last lines of its log:\n", self.name));
        let log = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        for line in &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..] {
            terminal::err(&format!("  {line}\n"));
        }
    }
}
