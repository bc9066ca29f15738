//! Nodes of a throw-away cluster end with the program that started them.
//!
//! Their standard input is a pipe that only the parent can write to. The system closes that end
//! when the parent ends, even by SIGKILL. macOS has no signal for the end of a parent.

use std::io::{self, PipeReader, PipeWriter};
use std::sync::OnceLock;

use grapevine_process::terminal;

use rustix::process::{Signal, getpid, kill_process};

/// Environment variable that makes a process stop when its standard input ends.
const WATCH_VARIABLE: &str = "GRAPEVINE_ENDS_WITH_PARENT";

/// Stack of the thread that waits. A larger one could take a whole huge page.
const STACK_BYTES: usize = 256 * 1024;

/// Makes the process of `command` end when this one does. This takes its standard input.
///
/// # Errors
///
/// The pipe cannot be opened.
pub(super) fn bind(command: &mut tokio::process::Command) -> io::Result<()> {
    // A static is never dropped, so the pipe stays open as long as this process lives.
    static PIPE: OnceLock<(PipeReader, PipeWriter)> = OnceLock::new();
    let (reader, _) = match PIPE.get() {
        Some(pipe) => pipe,
        None => io::pipe().map(|pipe| PIPE.get_or_init(|| pipe))?,
    };
    command.stdin(reader.try_clone()?).env(WATCH_VARIABLE, "1");
    Ok(())
}

/// Ends this process with its parent if [`bind`] asked for it. Every process calls this first.
pub(super) fn watch() {
    if std::env::var_os(WATCH_VARIABLE).is_none() {
        return;
    }
    let thread = std::thread::Builder::new().name("parent".to_owned()).stack_size(STACK_BYTES);
    let started = thread.spawn(|| {
        // Nothing is ever written, so this returns when the parent has ended.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = kill_process(getpid(), Signal::TERM);
    });
    if let Err(error) = started {
        terminal::err(&format!("cannot ask to end with the parent: {error}\n"));
    }
}
