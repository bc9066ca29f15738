//! The TLS sessions that a client can resume.
//!
//! A resumed session verifies no certificate, so none may outlast a change of the CA file.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustls::NamedGroup;
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use rustls::pki_types::ServerName;

/// The default of rustls.
const SESSIONS_MAX: usize = 256;

/// The cache of rustls, which is emptied after each reload of the CA file.
#[derive(Debug)]
pub(super) struct Sessions {
    reloads: Arc<AtomicU64>,
    reloads_seen: AtomicU64,
    cache: Mutex<ClientSessionMemoryCache>,
}

impl Sessions {
    pub(super) fn new(reloads: Arc<AtomicU64>) -> Self {
        let cache = Mutex::new(ClientSessionMemoryCache::new(SESSIONS_MAX));
        Self { reloads, reloads_seen: AtomicU64::new(0), cache }
    }

    fn cache(&self) -> MutexGuard<'_, ClientSessionMemoryCache> {
        let mut cache = self.cache.lock();
        let reloads = self.reloads.load(Ordering::Acquire);
        let seen = self.reloads_seen.swap(reloads, Ordering::Relaxed);
        if seen != reloads {
            *cache = ClientSessionMemoryCache::new(SESSIONS_MAX);
        }
        cache
    }
}

impl ClientSessionStore for Sessions {
    fn set_kx_hint(&self, server: ServerName<'static>, group: NamedGroup) {
        self.cache().set_kx_hint(server, group);
    }

    fn kx_hint(&self, server: &ServerName<'_>) -> Option<NamedGroup> {
        self.cache().kx_hint(server)
    }

    fn set_tls12_session(&self, server: ServerName<'static>, value: Tls12ClientSessionValue) {
        self.cache().set_tls12_session(server, value);
    }

    fn tls12_session(&self, server: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.cache().tls12_session(server)
    }

    fn remove_tls12_session(&self, server: &ServerName<'static>) {
        self.cache().remove_tls12_session(server);
    }

    fn insert_tls13_ticket(&self, server: ServerName<'static>, value: Tls13ClientSessionValue) {
        self.cache().insert_tls13_ticket(server, value);
    }

    fn take_tls13_ticket(&self, server: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.cache().take_tls13_ticket(server)
    }
}
