//! Authenticates clients with the file of `-auth-file`, then with the servers of
//! `-auth-http-address`.

mod servers;

use std::sync::Arc;

use grapevine_auth::{AuthFile, Permissions};
use grapevine_clock::Clock;
use grapevine_config::Options;
use grapevine_protocol::Moment;
use tracing::info;

use self::servers::AuthServers;
use super::upgrade::Tls;

/// Data of a client that authenticates.
#[derive(Clone, Default)]
pub(crate) struct Question {
    /// The body of its `AUTH`. Never logged.
    pub(crate) secret: Vec<u8>,
    /// Without the port; empty for a unix socket.
    pub(crate) remote_ip: String,
    /// Whether the connection has TLS.
    pub(crate) is_tls: bool,
    /// Common name of the client's certificate; empty without one.
    pub(crate) common_name: String,
}

/// Permissions of a client, and how long they are valid.
#[derive(Clone, Debug)]
pub(crate) struct Granted {
    pub(crate) permissions: Arc<Permissions>,
    /// End of the auth server's TTL; `None`: the file granted the permissions.
    expires: Option<Moment>,
    /// Generation of the file at that time.
    generation: u64,
}

/// Why a client gets no permissions.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Denied {
    /// The file lacks the secret, and there is no server or one has refused it.
    UnknownSecret,
    /// No server has judged the secret.
    Unanswered,
}

/// Authenticates clients. A node that accepts all clients has none.
#[derive(Debug)]
pub(crate) struct Authenticator {
    file: Option<Arc<AuthFile>>,
    servers: Option<AuthServers>,
}

impl Authenticator {
    /// Opens the file and the servers of `options`; `None` if there are neither.
    ///
    /// # Errors
    ///
    /// One line that names the flag, and what is wrong with its value or its file.
    pub(crate) fn open(options: &Options, tls: &Tls) -> Result<Option<Arc<Self>>, String> {
        let path = Some(options.auth_file.as_str()).filter(|path| !path.is_empty());
        let file = path.map(AuthFile::open).transpose()?.map(Arc::new);
        let has_servers = !options.auth_http_addresses.is_empty();
        let servers = has_servers.then(|| AuthServers::new(options, tls)).transpose()?;
        if file.is_none() && servers.is_none() {
            return Ok(None);
        }
        let clients = file.as_ref().map_or(0, |file| file.client_count());
        let addresses = options.auth_http_addresses.len();
        info!(clients, servers = addresses, "AUTH: clients must authenticate");
        Ok(Some(Arc::new(Self { file, servers })))
    }

    /// The file, if there is one.
    pub(crate) fn file(&self) -> Option<Arc<AuthFile>> {
        self.file.clone()
    }

    /// Whether `granted` is still valid: its TTL has not ended, and the file has not changed.
    pub(crate) fn holds(&self, granted: &Granted, now: Moment) -> bool {
        granted.generation == self.generation() && granted.expires.is_none_or(|at| now < at)
    }

    /// The client's permissions, which may be empty.
    pub(crate) async fn ask(&self, question: &Question, clock: &Clock) -> Result<Granted, Denied> {
        let generation = self.generation();
        if let Some(permissions) = self.in_file(question) {
            return Ok(Granted { permissions, expires: None, generation });
        }
        let servers = self.servers.as_ref().ok_or(Denied::UnknownSecret)?;
        let (permissions, ttl) = servers.ask(question).await?;
        Ok(Granted { permissions, expires: Some(clock.moment() + ttl), generation })
    }

    /// Like [`ask`](Self::ask), for a client whose grant no longer [`holds`](Self::holds).
    ///
    /// If the changed file lacks the client, a server's grant stays valid until its TTL ends.
    pub(crate) async fn ask_again(
        &self,
        question: &Question,
        before: &Granted,
        clock: &Clock,
    ) -> Result<Granted, Denied> {
        let generation = self.generation();
        let is_good = before.expires.is_some_and(|at| clock.moment() < at);
        if is_good && self.in_file(question).is_none() {
            return Ok(Granted { generation, ..before.clone() });
        }
        self.ask(question, clock).await
    }

    /// Waits until the file has changed, and returns what a subscribed client may do then.
    pub(crate) async fn after_reload(
        &self,
        question: &Question,
        before: &Granted,
        clock: &Clock,
    ) -> Result<Granted, Denied> {
        let Some(file) = &self.file else { return std::future::pending().await };
        file.changed(before.generation).await;
        let generation = self.generation();
        // As in nsqd, a subscription that an auth server has permitted outlasts the TTL.
        if before.expires.is_some() && self.in_file(question).is_none() {
            return Ok(Granted { generation, ..before.clone() });
        }
        // Boxed: this is rare, and would be part of each consumer's task.
        Box::pin(self.ask(question, clock)).await
    }

    /// Reloads the file after each change, for as long as the node runs.
    pub(crate) async fn watch(self: Arc<Self>) {
        if let Some(file) = &self.file {
            Arc::clone(file).watch().await;
        }
    }

    fn in_file(&self, question: &Question) -> Option<Arc<Permissions>> {
        self.file.as_ref()?.find(&question.secret).map(|client| client.permissions)
    }

    /// Generation of the file; always 0 without a file.
    fn generation(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.generation())
    }
}
