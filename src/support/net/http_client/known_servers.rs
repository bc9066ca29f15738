//! What a client has learned about servers: their scheme, and whether they ask for a secret.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Uri;
use parking_lot::Mutex;

use super::host_and_port;

/// Most servers that are remembered. Beyond this the table is cleared, and each is asked again.
const SERVERS_MAX: usize = 10_000;

/// How long after its last answer a server is known to have no TLS. After a longer silence, it may
/// have been restarted with TLS.
pub(super) const PLAIN_TIME: Duration = Duration::from_millis(250);

/// How long a port with TLS is remembered. Another server on the machine may get it some day.
const TLS_TIME: Duration = Duration::from_secs(60);

/// How requests for the plain port of a server must travel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum KnownScheme {
    Plain,
    Tls { port: u16 },
}

#[derive(Debug, Default)]
struct KnownServer {
    /// The scheme, and until when it is valid.
    scheme: Option<(KnownScheme, Instant)>,
    wants_secret: bool,
}

/// The servers by `host:port`. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownServers(Arc<Mutex<HashMap<String, KnownServer>>>);

impl KnownServers {
    pub(super) fn scheme(&self, uri: &Uri) -> Option<KnownScheme> {
        let (scheme, until) = self.0.lock().get(host_and_port(uri))?.scheme?;
        (Instant::now() < until).then_some(scheme)
    }

    pub(super) fn set_scheme(&self, uri: &Uri, scheme: Option<KnownScheme>) {
        let time = if scheme == Some(KnownScheme::Plain) { PLAIN_TIME } else { TLS_TIME };
        let until = Instant::now() + time;
        self.change(uri, |server| server.scheme = scheme.map(|scheme| (scheme, until)));
    }

    /// Notes an answer without TLS. It only prolongs what a probe has found, because servers that
    /// require TLS answer some requests without it.
    pub(super) fn confirm_plain(&self, uri: &Uri) {
        let now = Instant::now();
        if let Some(server) = self.0.lock().get_mut(host_and_port(uri))
            && let Some((KnownScheme::Plain, until)) = &mut server.scheme
            && now < *until
        {
            *until = now + PLAIN_TIME;
        }
    }

    pub(super) fn wants_secret(&self, uri: &Uri) -> bool {
        self.0.lock().get(host_and_port(uri)).is_some_and(|server| server.wants_secret)
    }

    pub(super) fn set_wants_secret(&self, uri: &Uri, wants_secret: bool) {
        self.change(uri, |server| server.wants_secret = wants_secret);
    }

    fn change(&self, uri: &Uri, change: impl FnOnce(&mut KnownServer)) {
        let address = host_and_port(uri);
        let mut servers = self.0.lock();
        if servers.len() >= SERVERS_MAX && !servers.contains_key(address) {
            servers.clear();
        }
        change(servers.entry(address.to_owned()).or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_limited() {
        let servers = KnownServers::default();
        for number in 0..=SERVERS_MAX {
            servers.set_wants_secret(&format!("http://h{number}:1").parse().unwrap(), true);
        }
        assert!(servers.0.lock().len() <= SERVERS_MAX);
    }
}
