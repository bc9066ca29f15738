//! Reads commands from the standard input.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::time::Duration;

use grapevine_process::terminal;
use nix::sys::signal::{SigSet, Signal};
use tokio::sync::mpsc;

use super::action::COMMAND_BYTES_MAX;
use super::commands::Input;

/// Time between two attempts to read the terminal while the job is in the background.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(200);

/// Invites a person to type the next command.
pub(super) fn show() {
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        terminal::out("> ");
    }
}

/// Passes on each line. The end of a pipe does not end the cluster, which often has no input.
pub(super) fn read(inputs: mpsc::Sender<Input>) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("prompt".to_owned());
    thread.spawn(move || read_lines(&inputs)).map(drop)
}

fn read_lines(inputs: &mpsc::Sender<Input>) -> io::Result<()> {
    // This signal would stop a job that reads its terminal from the background, and with it the
    // network between the nodes. While it is blocked, the read only fails.
    SigSet::from(Signal::SIGTTIN).thread_block()?;
    let send = |line| {
        let sent = inputs.blocking_send(Input::Typed(line));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    };
    let mut stdin = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        match stdin.by_ref().take(COMMAND_BYTES_MAX as u64).read_until(b'\n', &mut line) {
            // Somebody has pressed Ctrl-D.
            Ok(0) if stdin.is_terminal() => return send("quit".to_owned()),
            Ok(0) => return Ok(()),
            Ok(COMMAND_BYTES_MAX) if !line.ends_with(b"\n") => {
                terminal::err(&format!("a command has at most {COMMAND_BYTES_MAX} bytes\n"));
                stdin.skip_until(b'\n')?;
            }
            Ok(_) => send(String::from_utf8_lossy(&line).into_owned())?,
            Err(_) if stdin.is_terminal() => std::thread::sleep(BACKGROUND_PAUSE),
            Err(error) => return Err(error),
        }
    }
}
