//! `grapevine cluster -json`, used as the manual tells a user's test to use it.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::post;

pub(crate) struct TestCluster {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    ready: Value,
    folder: TempDir,
}

impl TestCluster {
    pub(crate) fn start(flags: &[&str]) -> Self {
        Self::start_with(Command::new(env!("CARGO_BIN_EXE_grapevine")), flags)
    }

    /// `program` runs `grapevine` with the arguments that follow.
    pub(crate) fn start_with(mut program: Command, flags: &[&str]) -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        program.args(["cluster", "-json", "-free-ports"]).args(flags).env("TMPDIR", folder.path());
        let mut child =
            program.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("it starts");
        let output = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let mut cluster = Self { child, output, ready: Value::Null, folder };
        cluster.ready = cluster.next_line().expect("the cluster gets ready");
        cluster
    }

    pub(crate) fn next_line(&mut self) -> Option<Value> {
        Some(serde_json::from_str(&self.output.next()?.expect("text")).expect("JSON"))
    }

    /// `service` is a key of the first line, without `_address`.
    pub(crate) fn address(&self, node: usize, service: &str) -> String {
        let address = &self.ready["nodes"][node][format!("{service}_address")];
        address.as_str().expect("an address").to_owned()
    }

    pub(crate) fn log(&self, node: usize) -> String {
        let path = self.ready["nodes"][node]["log"].as_str().expect("a path");
        std::fs::read_to_string(path).expect("the log is there")
    }

    /// The address and the path of the control port.
    pub(crate) fn control(&self) -> (&str, &str) {
        let url = self.ready["control"].as_str().expect("a URL").trim_start_matches("http://");
        url.split_at(url.find('/').expect("a path"))
    }

    /// Runs a command. Returns the nodes of its report.
    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> Value {
        let (address, path) = self.control();
        let answer = post(address, path, command.as_bytes()).expect("an answer");
        assert_eq!(answer.json()["agreed"], true, "{}", answer.text());
        answer.json()["nodes"].take()
    }

    /// Sends a signal, and returns whether the process then ends with success.
    pub(crate) fn end(&mut self, signal: Signal) -> bool {
        if let Ok(None) = self.child.try_wait() {
            kill_process(Pid::from_child(&self.child), signal).expect("it is our child");
        }
        self.child.wait().expect("it ends").success()
    }

    pub(crate) fn has_files(&self) -> bool {
        self.folder.path().read_dir().expect("the folder is there").next().is_some()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.end(Signal::TERM);
    }
}
