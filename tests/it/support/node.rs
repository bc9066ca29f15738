//! One server process: started, watched, killed, started again.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;
use tempfile::TempDir;

use super::client::RawClient;
use super::http::{Response, get, post};
use super::ports::Port;
use super::wait::{eventually, eventually_ok, poll};

/// Timers that would hide a fault within the limit of a wait. A heartbeat wakes a consumer that the
/// node has forgotten, and a timeout returns a message that the node should have taken back.
const SLOW_TIMERS: [&str; 2] = ["-max-heartbeat-interval=1h", "-msg-timeout=15m"];

/// After this time a node acknowledges a message without its replica, and a kill would lose it. A
/// busy machine reaches the default of a second. Publishers give up after ten.
const REPLICATION_TIMEOUT: &str = "-replication-timeout=8s";

/// Sends SIGSTOP, and waits until all threads have stopped. They run on until the first of them
/// gets a processor for the signal, which is long enough to answer a request.
#[track_caller]
pub(super) fn freeze(child: &Child) {
    let pid = Pid::from_child(child);
    kill_process(pid, Signal::STOP).expect("SIGSTOP sent");
    let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
    eventually("the process has stopped", || {
        waitid(WaitId::Pid(pid), stopped).expect("a child").is_some()
    });
}

/// The command that starts a server; see [`command_of`].
pub(crate) fn server_command() -> Command {
    let words: Vec<String> = match std::env::var("GRAPEVINE_TEST_SERVER") {
        Ok(words) => words.split_whitespace().map(str::to_owned).collect(),
        Err(_) => vec![env!("CARGO_BIN_EXE_grapevine").to_owned(), "nsqd".to_owned()],
    };
    let mut command = command_of(&words[0]);
    command.args(&words[1..]);
    command
}

/// A command that dies with the thread that starts it, if the system has `setpriv`. So an
/// interrupted test run leaves no process behind.
pub(crate) fn command_of(program: impl AsRef<OsStr>) -> Command {
    let setpriv = Path::new("/usr/bin/setpriv");
    let mut command = if setpriv.exists() {
        let mut command = Command::new(setpriv);
        command.args(["--pdeathsig", "KILL", "--"]).arg(program);
        command
    } else {
        Command::new(program)
    };
    command.stdin(Stdio::null());
    // No test needs the system's CAs, and parsing them takes most of the time of a start.
    command.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
    command
}

/// The result of a program that has ended by itself.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// Exit code; `None` if a signal ended it.
    pub(crate) code: Option<i32>,
    /// Everything it wrote to standard error.
    pub(crate) stderr: String,
    /// Everything it wrote to standard output.
    pub(crate) stdout: String,
}

/// Runs `command` to its end. Panics if it takes too long.
#[track_caller]
pub(crate) fn run_to_exit(mut command: Command) -> Outcome {
    let dir = TempDir::new().expect("temporary folder");
    let out = dir.path().join("stdout");
    let err = dir.path().join("stderr");
    let mut child = command
        .stdout(File::create(&out).expect("stdout file"))
        .stderr(File::create(&err).expect("stderr file"))
        .spawn()
        .expect("the program starts");
    let text = |path: &Path| {
        String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
    };
    let Some(status) = wait_for_exit(&mut child) else {
        child.kill().expect("killed");
        child.wait().expect("reaped");
        panic!("still running; it said:\n{}{}", text(&out), text(&err));
    };
    Outcome { code: status.code(), stderr: text(&err), stdout: text(&out) }
}

/// The last line of a node that must refuse to start.
#[track_caller]
pub(crate) fn refusal(flags: &[&str]) -> String {
    let outcome = run_to_exit(Nsqd::prepare(flags).command());
    assert_eq!(outcome.code, Some(1), "{}", outcome.stderr);
    outcome.stderr.lines().last().unwrap_or_default().to_owned()
}

fn wait_for_exit(child: &mut Child) -> Option<ExitStatus> {
    poll(|| child.try_wait().expect("a child can be waited for"))
}

/// A node with its own folder and ports, which it keeps over restarts.
pub(crate) struct Nsqd {
    dir: TempDir,
    flags: Vec<String>,
    seeds: Vec<String>,
    /// Whether the node gets only flags that nsqd has.
    has_nsqds_flags_only: bool,
    child: Option<Child>,
    handles_max: Option<u32>,
    preloaded: Option<PathBuf>,
    tcp_port: Port,
    http_port: Port,
    gossip_port: Port,
    lookup_http_port: Port,
    lookup_tcp_port: Port,
}

impl Nsqd {
    /// A running node with these flags, which override [`SLOW_TIMERS`].
    #[track_caller]
    pub(crate) fn start(flags: &[&str]) -> Self {
        let mut node = Self::prepare(flags);
        node.launch();
        node
    }

    /// A node that is not running yet.
    pub(crate) fn prepare(flags: &[&str]) -> Self {
        let dir = TempDir::new().expect("temporary folder");
        std::fs::create_dir(dir.path().join("data")).expect("data path");
        Self {
            dir,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            seeds: Vec::new(),
            has_nsqds_flags_only: false,
            child: None,
            handles_max: None,
            preloaded: None,
            tcp_port: Port::reserve(),
            http_port: Port::reserve(),
            gossip_port: Port::reserve(),
            lookup_http_port: Port::reserve(),
            lookup_tcp_port: Port::reserve(),
        }
    }

    /// A running node with the flags of an nsqd tutorial.
    #[track_caller]
    pub(crate) fn start_like_nsqd() -> Self {
        let mut node = Self::prepare(&[]);
        node.has_nsqds_flags_only = true;
        node.launch();
        node
    }

    /// Sets the seeds, from the next launch on.
    pub(crate) fn set_seeds(&mut self, seeds: Vec<String>) {
        self.seeds = seeds;
    }

    /// Limits the file handles of the process, from the next launch on.
    pub(crate) fn limit_handles(&mut self, max: u32) {
        self.handles_max = Some(max);
    }

    /// Loads a library into the process, from the next launch on.
    pub(crate) fn preload(&mut self, library: PathBuf) {
        self.preloaded = Some(library);
    }

    /// The full command line of this node.
    pub(crate) fn command(&self) -> Command {
        let mut command = server_command();
        command
            .arg(format!("-tcp-address={}", self.tcp()))
            .arg(format!("-http-address={}", self.http()))
            .arg("-broadcast-address=127.0.0.1")
            .arg(format!("-data-path={}", self.data_path().display()));
        if !self.has_nsqds_flags_only {
            command
                .arg(REPLICATION_TIMEOUT)
                .arg(format!("-gossip-address={}", self.gossip()))
                .arg(format!("-lookup-http-address={}", self.lookup_http()))
                .arg(format!("-lookup-tcp-address={}", self.lookup_tcp()));
            command.args(self.seeds.iter().map(|seed| format!("-gossip-seed-address={seed}")));
        }
        // A flag would override the config file of a test.
        if !self.flags.iter().any(|flag| flag.starts_with("-config=")) {
            command.args(SLOW_TIMERS);
        }
        command.args(&self.flags);
        if let Some(library) = &self.preloaded {
            // The loader splits LD_PRELOAD at spaces, but not its search path.
            command.env("LD_LIBRARY_PATH", library.parent().expect("a folder"));
            command.env("LD_PRELOAD", library.file_name().expect("a name"));
        }
        let Some(max) = self.handles_max else { return command };
        let mut limited = Command::new("/bin/sh");
        limited.arg("-c").arg(format!("ulimit -n {max} && exec \"$0\" \"$@\""));
        limited.arg(command.get_program()).args(command.get_args());
        limited
    }

    /// Starts the process and waits until it answers `/ping`.
    #[track_caller]
    pub(crate) fn launch(&mut self) {
        self.launch_without_waiting();
        let http = self.http();
        let child = self.child.as_mut().expect("just started");
        let mut ended = None;
        let is_ready = poll(|| {
            ended = child.try_wait().expect("a child can be waited for");
            if ended.is_some() {
                return Some(false);
            }
            get(&http, "/ping").is_ok_and(|answer| answer.status == 200).then_some(true)
        });
        assert!(
            is_ready == Some(true),
            "the node did not start ({ended:?}); its log:\n{}",
            self.log()
        );
    }

    /// Starts the process and does not wait for it.
    #[track_caller]
    pub(crate) fn launch_without_waiting(&mut self) {
        assert!(self.child.is_none(), "it is running already");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log = log.expect("log file");
        let mut command = self.command();
        command.stdout(log.try_clone().expect("log file")).stderr(log);
        self.child = Some(command.spawn().expect("the program starts"));
    }

    /// Sends SIGKILL and waits for the end.
    pub(crate) fn kill(&mut self) {
        self.wait_for_log();
        if let Some(mut child) = self.child.take() {
            child.kill().expect("killed");
            child.wait().expect("reaped");
        }
    }

    /// Sends SIGSTOP: the process exists but does nothing, as on a host that hangs.
    #[track_caller]
    pub(crate) fn freeze(&self) {
        freeze(self.child.as_ref().expect("it is running"));
    }

    /// Ends a [`freeze`](Self::freeze).
    #[track_caller]
    pub(crate) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM and waits for the end. Panics if the node hangs.
    #[track_caller]
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it is running");
        kill_process(Pid::from_child(&child), Signal::TERM).expect("SIGTERM sent");
        let Some(status) = wait_for_exit(&mut child) else {
            child.kill().expect("killed");
            child.wait().expect("reaped");
            panic!("the node ignores SIGTERM; its log:\n{}", self.log());
        };
        status
    }

    /// Sends SIGTERM, then starts the node again on the same ports and data path.
    #[track_caller]
    pub(crate) fn restart(&mut self) {
        let status = self.terminate();
        assert!(status.success(), "a clean stop exits with 0: {status}\n{}", self.log());
        self.launch();
    }

    /// Sends the process a signal.
    #[track_caller]
    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("it is running");
        kill_process(Pid::from_child(child), signal).expect("signal sent");
    }

    /// The id of the running process.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("it is running").id()
    }

    /// Whether the process is running.
    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.try_wait().is_ok_and(|end| end.is_none()))
    }

    /// Waits until the process ends by itself. Panics if it does not.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it was started");
        let Some(status) = wait_for_exit(&mut child) else {
            child.kill().expect("killed");
            child.wait().expect("reaped");
            panic!("the node does not end; its log:\n{}", self.log());
        };
        status
    }

    /// Everything the node has written to its log, over all its starts.
    pub(crate) fn log(&self) -> String {
        self.wait_for_log();
        let bytes = std::fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until the thread that writes the log has nothing to do.
    fn wait_for_log(&self) {
        let Some(child) = &self.child else { return };
        let is_writing = || {
            let threads = std::fs::read_dir(format!("/proc/{}/task", child.id()))
                .into_iter()
                .flatten()
                .flatten();
            let mut states = threads.flat_map(|it| std::fs::read_to_string(it.path().join("stat")));
            states.any(|state| state.contains("(log) R") || state.contains("(log) D"))
        };
        poll(|| (!is_writing()).then_some(()));
    }

    fn log_path(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// The folder given as `-data-path`.
    pub(crate) fn data_path(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The address for TCP clients.
    pub(crate) fn tcp(&self) -> String {
        self.tcp_port.address()
    }

    /// The port of [`tcp`](Self::tcp), which identifies the node in `/lookup` answers.
    pub(crate) fn tcp_port(&self) -> u16 {
        self.tcp_port.number()
    }

    /// The address of nsqd's HTTP API.
    pub(crate) fn http(&self) -> String {
        self.http_port.address()
    }

    /// The address of nsqlookupd's HTTP API.
    pub(crate) fn lookup_http(&self) -> String {
        self.lookup_http_port.address()
    }

    /// The address of nsqlookupd's TCP protocol.
    pub(crate) fn lookup_tcp(&self) -> String {
        self.lookup_tcp_port.address()
    }

    /// The address for the gossip of other nodes.
    pub(crate) fn gossip(&self) -> String {
        self.gossip_port.address()
    }

    /// A V2 client that has sent the magic and nothing else.
    #[track_caller]
    pub(crate) fn client(&self) -> RawClient {
        RawClient::v2(&self.tcp())
    }

    /// A V2 client that is subscribed and ready for `rdy` messages. It gets no heartbeats.
    #[track_caller]
    pub(crate) fn consumer(&self, topic: &str, channel: &str, rdy: u32) -> RawClient {
        let mut client = self.client();
        client.command("IDENTIFY", Some(br#"{"heartbeat_interval":3600000}"#));
        client.expect_ok();
        client.command(&format!("SUB {topic} {channel}"), None);
        client.expect_ok();
        client.command(&format!("RDY {rdy}"), None);
        client
    }

    /// GET from nsqd's HTTP API.
    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Response {
        get(&self.http(), path).unwrap_or_else(|error| panic!("GET {path}: {error}"))
    }

    /// POST to nsqd's HTTP API.
    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: &[u8]) -> Response {
        post(&self.http(), path, body).unwrap_or_else(|error| panic!("POST {path}: {error}"))
    }

    /// POST that must succeed.
    #[track_caller]
    pub(crate) fn post_ok(&self, path: &str, body: &[u8]) {
        let answer = self.post(path, body);
        assert_eq!(answer.status, 200, "POST {path}: {}", answer.text());
    }

    /// Creates the topic and the channel.
    #[track_caller]
    pub(crate) fn create_channel(&self, topic: &str, channel: &str) {
        self.post_ok(&format!("/topic/create?topic={topic}"), b"");
        self.post_ok(&format!("/channel/create?topic={topic}&channel={channel}"), b"");
    }

    /// The `/stats` object of one channel; `null` if there is no such channel.
    #[track_caller]
    pub(crate) fn channel_stats(&self, topic: &str, channel: &str) -> Value {
        let path = format!("/stats?format=json&include_mem=false&topic={topic}&channel={channel}");
        self.get(&path).json()["topics"][0]["channels"][0].clone()
    }

    /// Waits until a counter of a channel has this value.
    #[track_caller]
    pub(crate) fn wait_for_stat(&self, topic: &str, channel: &str, counter: &str, want: u64) {
        eventually_ok(&format!("{counter} of {topic}/{channel}"), || {
            let stats = self.channel_stats(topic, channel);
            if stats[counter] == want { Ok(()) } else { Err(format!("{stats}, want {want}")) }
        });
    }
}

impl Drop for Nsqd {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("---- log of the node on {}:\n{}", self.tcp(), self.log());
        }
    }
}
