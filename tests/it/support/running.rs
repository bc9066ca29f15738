//! A program that runs until it is dropped.

use std::fs::File;
use std::process::{Child, Command};

use tempfile::NamedTempFile;

/// Its output is shown if the test fails.
pub(crate) struct Running {
    child: Child,
    log: NamedTempFile,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Self {
        let log = NamedTempFile::new().expect("a log file");
        let file = File::create(&log).expect("a log file");
        command.stdout(file.try_clone().expect("a log file")).stderr(file);
        Self { child: command.spawn().expect("the program starts"), log }
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The program may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("---- log of process {}:\n{}", self.child.id(), self.log());
        }
    }
}
