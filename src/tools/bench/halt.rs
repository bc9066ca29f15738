//! Stops the bench early, on Ctrl-C or SIGTERM.

use grapevine_net::task;
use grapevine_process::terminal::{self, EXIT_FAILURE};
use tokio::sync::watch;

use super::Broken;
use crate::command_line::stopped;

/// Tells every load when the bench must stop.
#[derive(Clone, Debug)]
pub(super) struct Halt(watch::Receiver<bool>);

impl Halt {
    /// Stops the bench at the first signal, and the program at the second.
    pub(super) fn at_signals() -> Self {
        let (call, called) = watch::channel(false);
        let first = stopped();
        task::spawn(async move {
            first.await;
            let second = stopped();
            call.send_replace(true);
            second.await;
            terminal::err("grapevine bench: stopped at once; its topics may be left\n");
            std::process::exit(EXIT_FAILURE.into());
        });
        Self(called)
    }

    /// # Errors
    ///
    /// [`Broken::Stopped`] after the first signal.
    pub(super) fn check(&self) -> Result<(), Broken> {
        if *self.0.borrow() { Err(Broken::Stopped) } else { Ok(()) }
    }

    /// Resolves at the first signal.
    pub(super) async fn called(&self) {
        if self.0.clone().wait_for(|is_called| *is_called).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
