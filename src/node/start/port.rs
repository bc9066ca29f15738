//! A port of the lookup service that another program may still have at the start.

use std::time::Duration;

use grapevine_config::Address;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::listener::Listener;

/// Time between two attempts to bind a port that is in use.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// A port that is bound, or that is taken when it becomes free.
pub(crate) struct Port {
    name: &'static str,
    address: Address,
    /// `None`: the port is off, or another program uses it.
    listener: Option<Listener>,
    free_for: Duration,
}

impl Port {
    /// `name` is for the log.
    pub(crate) const fn new(
        name: &'static str,
        address: Address,
        listener: Option<Listener>,
    ) -> Self {
        Self { name, address, listener, free_for: Duration::ZERO }
    }

    /// Leaves the port to another program until it has been free for this `time`.
    pub(crate) fn after_free_for(self, time: Duration) -> Self {
        Self { free_for: time, ..self }
    }

    /// The listener, if the port was free at the start.
    pub(crate) const fn listener(&self) -> Option<&Listener> {
        self.listener.as_ref()
    }

    /// The listener, when the port is free. `None`: the port is off, or `stop` came first.
    pub(crate) async fn listening(self, mut stop: watch::Receiver<bool>) -> Option<Listener> {
        let listener = match self.listener {
            Some(listener) => listener,
            None if self.address.is_off() => return None,
            None => tokio::select! {
                listener = when_free(&self.address, self.free_for) => listener,
                _ = stop.wait_for(|stop| *stop) => return None,
            },
        };
        info!(address = listener.address(), "{}: listening", self.name);
        Some(listener)
    }
}

/// Waits until the port has been free for `time`. The clients of the program that had it then still
/// find a server there.
async fn when_free(address: &Address, time: Duration) -> Listener {
    let mut free_since = None;
    loop {
        sleep(ATTEMPT_INTERVAL).await;
        let Ok(Some(listener)) = Listener::bind(address).await else {
            free_since = None;
            continue;
        };
        // Until then each listener is closed at once, so that the other program can start again.
        if free_since.get_or_insert_with(Instant::now).elapsed() >= time {
            return listener;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_port_is_taken_over_when_it_has_been_free_for_long_enough() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = other.local_addr().unwrap();
        let address = Address::Tcp(socket.to_string());
        let port =
            || Port::new("HTTP", address.clone(), None).after_free_for(15 * ATTEMPT_INTERVAL);
        let (stop, stopped) = watch::channel(false);
        let mut listening = Box::pin(port().listening(stopped.clone()));
        let a_restart = ATTEMPT_INTERVAL.mul_f64(10.25);
        assert!(timeout(2 * a_restart, &mut listening).await.is_err(), "it is in use");

        drop(other);
        assert!(timeout(a_restart, &mut listening).await.is_err(), "the other program may restart");
        let other = TcpListener::bind(socket).expect("the port is still free");
        assert!(timeout(2 * ATTEMPT_INTERVAL, &mut listening).await.is_err());
        drop(other);
        assert!(timeout(a_restart, &mut listening).await.is_err(), "the time begins anew");
        let listener = timeout(a_restart, listening).await.unwrap().unwrap();
        assert_eq!(listener.port(), address.port());

        let waiting = port().listening(stopped);
        stop.send_replace(true);
        assert!(waiting.await.is_none(), "the end is not waited for in vain");
    }
}
