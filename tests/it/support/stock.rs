//! NSQ's own programs, from the folder that `NSQ_BIN_DIR` names. The tests that need them are
//! ignored unless they are asked for.

use std::fs::File;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::http::{get, post};
use super::node::{command_of, freeze};
use super::ports::Port;
use super::wait::eventually;

/// The path of one of NSQ's programs. Panics if it is missing.
#[track_caller]
pub(crate) fn stock_program(program: &str) -> PathBuf {
    let folder = std::env::var_os("NSQ_BIN_DIR").expect("NSQ_BIN_DIR names NSQ 1.3.0's programs");
    let path = PathBuf::from(folder).join(program);
    assert!(path.is_file(), "NSQ_BIN_DIR has no {}", path.display());
    path
}

/// One of NSQ's programs, running.
pub(crate) struct Stock {
    child: Child,
    http: String,
    _http_port: Port,
    /// `None` for an nsqadmin.
    tcp_port: Option<Port>,
    dir: TempDir,
}

impl Stock {
    /// An nsqd that registers at these addresses.
    #[track_caller]
    pub(crate) fn nsqd(program: &PathBuf, lookupds: &[String]) -> Self {
        let tcp_port = Port::reserve();
        let lookupds = lookupds.iter().map(|address| format!("-lookupd-tcp-address={address}"));
        let flags = [
            format!("-tcp-address=127.0.0.1:{tcp_port}"),
            "-broadcast-address=127.0.0.1".to_owned(),
        ];
        Self::start(program, Some(tcp_port), |dir| {
            let data = format!("-data-path={}", dir.path().display());
            flags.into_iter().chain(lookupds).chain([data]).collect()
        })
    }

    /// An nsqlookupd. Its gossip uses any free port.
    #[track_caller]
    pub(crate) fn nsqlookupd(program: &PathBuf) -> Self {
        let tcp_port = Port::reserve();
        let tcp = format!("-tcp-address=127.0.0.1:{tcp_port}");
        Self::start(program, Some(tcp_port), |_| {
            vec![tcp, "-broadcast-address=127.0.0.1".to_owned()]
        })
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
        Self::start(program, None, |_| lookupds.chain(flags).collect())
    }

    #[track_caller]
    fn start(
        program: &PathBuf,
        tcp_port: Option<Port>,
        flags: impl FnOnce(&TempDir) -> Vec<String>,
    ) -> Self {
        let dir = TempDir::new().expect("temporary folder");
        let http_port = Port::reserve();
        let http = http_port.address();
        let log = File::create(dir.path().join("log")).expect("log file");
        let child = command_of(program)
            .arg(format!("-http-address={http}"))
            .args(flags(&dir))
            .stdout(log.try_clone().expect("log file"))
            .stderr(log)
            .spawn()
            .expect("the program starts");
        let stock = Self { child, http, _http_port: http_port, tcp_port, dir };
        eventually("the stock program answers", || {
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
        self.tcp_port.as_ref().expect("it has a TCP port").number()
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
