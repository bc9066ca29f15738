//! NSQ's own programs, from the folder that `NSQ_BIN_DIR` names. Without them, a test prints that
//! it is skipped, and passes.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::http::{get, post};
use super::node::{command_of, freeze};
use super::ports::free_port;
use super::wait::eventually;

/// Longest time to start; usually it is well under a second.
const START_MAX: Duration = Duration::from_secs(20);

/// The path of one of NSQ's programs. If it is missing, reports that `test` is skipped.
pub(crate) fn stock_program(program: &str, test: &str) -> Option<PathBuf> {
    let found = std::env::var_os("NSQ_BIN_DIR").map(|folder| PathBuf::from(folder).join(program));
    let found = found.filter(|path| path.is_file());
    if found.is_none() {
        // The test runner captures `eprintln!`, but not this.
        let reason = format!("no stock {program}: NSQ_BIN_DIR names no folder with it");
        let _ = writeln!(std::io::stderr(), "SKIPPED: {test}: {reason}");
    }
    found
}

/// One of NSQ's programs, running.
pub(crate) struct Stock {
    child: Child,
    http: String,
    tcp_port: u16,
    dir: TempDir,
}

impl Stock {
    /// An nsqd that registers at these addresses.
    #[track_caller]
    pub(crate) fn nsqd(program: &PathBuf, lookupds: &[String]) -> Self {
        let tcp_port = free_port();
        let lookupds = lookupds.iter().map(|address| format!("-lookupd-tcp-address={address}"));
        let flags = [
            format!("-tcp-address=127.0.0.1:{tcp_port}"),
            "-broadcast-address=127.0.0.1".to_owned(),
        ];
        Self::start(program, tcp_port, |dir| {
            let data = format!("-data-path={}", dir.path().display());
            flags.into_iter().chain(lookupds).chain([data]).collect()
        })
    }

    /// An nsqlookupd. Its gossip uses any free port.
    #[track_caller]
    pub(crate) fn nsqlookupd(program: &PathBuf) -> Self {
        let tcp_port = free_port();
        let tcp = format!("-tcp-address=127.0.0.1:{tcp_port}");
        Self::start(program, tcp_port, |_| vec![tcp, "-broadcast-address=127.0.0.1".to_owned()])
    }

    /// An nsqadmin over these lookup HTTP addresses.
    #[track_caller]
    pub(crate) fn nsqadmin(program: &PathBuf, lookupds: &[String]) -> Self {
        Self::nsqadmin_with(program, lookupds, &[])
    }

    /// The same, with further flags.
    #[track_caller]
    pub(crate) fn nsqadmin_with(program: &PathBuf, lookupds: &[String], flags: &[&str]) -> Self {
        let lookupds = lookupds.iter().map(|address| format!("-lookupd-http-address={address}"));
        let flags = flags.iter().map(ToString::to_string);
        Self::start(program, 0, |_| lookupds.chain(flags).collect())
    }

    #[track_caller]
    fn start(
        program: &PathBuf,
        tcp_port: u16,
        flags: impl FnOnce(&TempDir) -> Vec<String>,
    ) -> Self {
        let dir = TempDir::new().expect("temporary folder");
        let http = format!("127.0.0.1:{}", free_port());
        let log = File::create(dir.path().join("log")).expect("log file");
        let child = command_of(program)
            .arg(format!("-http-address={http}"))
            .args(flags(&dir))
            .stdout(log.try_clone().expect("log file"))
            .stderr(log)
            .spawn()
            .expect("the program starts");
        let stock = Self { child, http, tcp_port, dir };
        eventually(START_MAX, "the stock program answers", || {
            get(&stock.http, "/ping").is_ok_and(|answer| answer.status == 200)
        });
        stock
    }

    /// The address of its HTTP API.
    pub(crate) fn http(&self) -> &str {
        &self.http
    }

    /// Its TCP port, which identifies it in `/lookup` answers.
    pub(crate) fn tcp_port(&self) -> u16 {
        self.tcp_port
    }

    /// Sends a GET and returns the JSON of the answer.
    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Value {
        let answer = get(&self.http, path).unwrap_or_else(|error| panic!("GET {path}: {error}"));
        assert_eq!(answer.status, 200, "GET {path}: {}", answer.text());
        answer.json()
    }

    /// POST that must succeed.
    #[track_caller]
    pub(crate) fn post_ok(&self, path: &str, body: &[u8]) {
        let answer = post(&self.http, path, body);
        let answer = answer.unwrap_or_else(|error| panic!("POST {path}: {error}"));
        assert_eq!(answer.status, 200, "POST {path}: {}", answer.text());
    }

    /// Its CPU time so far, to a hundredth of a second.
    #[track_caller]
    pub(crate) fn cpu(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id()));
        let stat = stat.expect("it runs");
        let fields = stat.rsplit(") ").next().expect("fields").split(' ').skip(11).take(2);
        let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
        Duration::from_millis(ticks * 10)
    }

    /// SIGSTOP.
    pub(crate) fn freeze(&self) {
        freeze(&self.child);
    }

    /// SIGCONT.
    pub(crate) fn thaw(&self) {
        kill_process(Pid::from_child(&self.child), Signal::CONT).expect("SIGCONT sent");
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended by itself
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            eprintln!("---- log of the stock program on {}:\n{log}", self.http);
        }
    }
}
