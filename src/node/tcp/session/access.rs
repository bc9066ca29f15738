//! Limits a client that has not authenticated, and ends a subscription that has lost its permit.
//!
//! A task beside the connection waits for either event, so no message pays for these checks, and
//! they also reach a client that does not read.

use std::sync::{Arc, OnceLock};

use grapevine_broker::Signal as _;
use grapevine_http::AUTH_TIME_MAX;
use grapevine_net::task::Tasks;
use grapevine_protocol::{ClientError, Code, Verb};

use super::{Progress, Session, SessionOptions};
use crate::client::Client;

/// The longest command of a client that has not authenticated. An IDENTIFY has a few hundred bytes,
/// and a large token a few thousand.
const EARLY_COMMAND_BYTES_MAX: usize = 64 * 1024;

/// How far a client has got at a port that may require TLS or a secret.
pub(super) enum Access {
    /// It still lacks one of them, and its time is running.
    Pending(Box<Watchdog>),
    Admitted,
    /// It consumes for as long as the auth file permits that.
    Subscribed(Box<Watchdog>),
}

impl Access {
    pub(super) fn new(options: &SessionOptions, client: &Client) -> Self {
        if !options.is_guarded() {
            return Self::Admitted;
        }
        let (code, step) =
            if options.auth.is_some() { (Code::AuthFirst, "AUTH") } else { (Code::Invalid, "TLS") };
        Self::Pending(Watchdog::start(client, async move {
            tokio::time::sleep(AUTH_TIME_MAX).await;
            ClientError::new(code, format!("{step} required within {AUTH_TIME_MAX:?}"))
        }))
    }
}

/// Closes a connection when an error occurs, unless it is dropped before.
pub(super) struct Watchdog {
    error: Arc<OnceLock<ClientError>>,
    _task: Tasks<()>,
}

impl Watchdog {
    pub(super) fn start(
        client: &Client,
        failure: impl Future<Output = ClientError> + Send + 'static,
    ) -> Box<Self> {
        let error = Arc::new(OnceLock::new());
        let found = Arc::clone(&error);
        let wake = Arc::clone(&client.wake);
        let mut task = Tasks::default();
        task.spawn(async move {
            drop(found.set(failure.await));
            wake.close();
        });
        Box::new(Self { error, _task: task })
    }
}

impl Session {
    /// Waits for the rest of an incomplete `command`, unless this client may not send so much.
    pub(super) fn await_rest_of(&mut self, command: &[u8]) -> Progress {
        let size = self.bytes_wanted;
        if size <= EARLY_COMMAND_BYTES_MAX || !matches!(self.access, Access::Pending(_)) {
            return Progress::NeedsInput;
        }
        // A publisher that has forgotten its secret gets the same error for a message of any size.
        let is_named = |verb: &Verb| command.starts_with(verb.as_str().as_bytes());
        let error = match [Verb::Pub, Verb::Dpub].into_iter().find(is_named) {
            Some(verb) => ClientError::auth_first(verb),
            None => ClientError::new(
                Code::BadBody,
                format!("command too big before authentication {size} > {EARLY_COMMAND_BYTES_MAX}"),
            ),
        };
        self.fail(&error);
        Progress::Over
    }

    /// Writes the error for which the watchdog has closed the connection. Returns whether it has.
    pub(crate) fn tell_lost_access(&mut self) -> bool {
        let (Access::Pending(watchdog) | Access::Subscribed(watchdog)) = &self.access else {
            return false;
        };
        let Some(error) = watchdog.error.get().cloned() else { return false };
        self.fail(&error);
        true
    }
}
