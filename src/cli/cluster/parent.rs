//! A temporary cluster ends with the program that started it, and its nodes end with the cluster.
//!
//! The nodes' standard input is a pipe that only the parent can write to. The system closes that
//! end when the parent ends, even by SIGKILL. macOS has no signal for the end of a parent.

use std::io::{self, PipeReader, PipeWriter};
use std::sync::OnceLock;
use std::time::Duration;

use grapevine_process::terminal;

use rustix::process::{Signal, getpid, getppid, kill_process};

/// Environment variable that makes a process stop when its standard input ends.
const WATCH_VARIABLE: &str = "GRAPEVINE_ENDS_WITH_PARENT";

/// Stack of the thread that waits. A larger one could take a whole huge page.
const STACK_BYTES: usize = 256 * 1024;

/// Time between two checks of [`ended`].
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Resolves when the present parent of this process has ended. That parent may be any program, so
/// there is no pipe from it.
pub(super) fn ended() -> impl Future<Output = ()> {
    let parent = getppid();
    async move {
        while getppid() == parent {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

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

/// Whether [`bind`] has prepared this process.
pub(super) fn is_bound() -> bool {
    std::env::var_os(WATCH_VARIABLE).is_some()
}

/// Ends this process, which is bound, with its parent.
pub(super) fn watch() {
    // A frozen node must run again to notice the end. The system sees to that for an orphaned
    // process group, but in a container the group may find a new parent in its own session.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::CONT));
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
