//! Runs AUTH, and checks permissions on a node that requires it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_protocol::{ClientError, Moment, Verb, auth_response};
use rustc_hash::FxBuildHasher;
use tracing::info;

use super::Session;
use super::access::{Access, Watchdog};
use crate::tcp::auth::{Authenticator, Denied, Granted, Question};
use crate::tcp::connection::closed;

/// Maximum number of topics with stored decisions. Above it, all decisions are dropped.
const DECISIONS_MAX: usize = 256;

/// AUTH state of a connection. On a node without authentication there is none.
pub(super) struct SessionAuth {
    authenticator: Arc<Authenticator>,
    /// Secret of the successful AUTH, to renew the permissions.
    secret: Vec<u8>,
    granted: Option<Granted>,
    /// Whether `granted` was checked in this turn and is valid.
    is_current: bool,
    /// Permitted publishes, as bits of [`bit`], so that no pattern is matched for each message.
    permitted: HashMap<Box<str>, u8, FxBuildHasher>,
}

impl SessionAuth {
    pub(super) fn new(authenticator: Arc<Authenticator>) -> Self {
        Self {
            authenticator,
            secret: Vec::new(),
            granted: None,
            is_current: false,
            permitted: HashMap::default(),
        }
    }

    fn check_grant(&mut self, now: Moment) -> bool {
        let granted = self.granted.as_ref();
        self.is_current = granted.is_some_and(|granted| self.authenticator.holds(granted, now));
        self.is_current
    }

    fn grant(&mut self, granted: Granted) {
        self.granted = Some(granted);
        self.is_current = true;
        self.permitted.clear();
    }

    fn remember(&mut self, verb: Verb, topic: &str) {
        if self.permitted.len() >= DECISIONS_MAX {
            self.permitted.clear();
        }
        *self.permitted.entry(topic.into()).or_default() |= bit(verb);
    }
}

/// Bit of a publish command. Other commands have none, and are checked each time.
const fn bit(verb: Verb) -> u8 {
    match verb {
        Verb::Pub => 1,
        Verb::Mpub => 2,
        Verb::Dpub => 4,
        Verb::Identify | Verb::Auth | Verb::Sub | Verb::Fin | Verb::Req | Verb::Touch => 0,
    }
}

impl Session {
    /// Begins a turn. Each turn checks once whether the permissions are still valid.
    pub(super) fn begin_auth_turn(&mut self) {
        if let Some(auth) = &mut self.auth {
            auth.is_current = false;
        }
    }

    /// Whether this publish is known to be permitted; if not, [`permit`](Self::permit) decides.
    pub(super) fn is_permitted(&mut self, verb: Verb, topic: &str) -> bool {
        let Some(auth) = &mut self.auth else {
            return true;
        };
        let holds = auth.is_current || auth.check_grant(self.port.clock.moment());
        holds && auth.permitted.get(topic).is_some_and(|verbs| verbs & bit(verb) != 0)
    }

    /// Checks whether `verb` is permitted on `topic` and `channel` (`""` for publishes). Renews
    /// outdated permissions first.
    ///
    /// # Errors
    ///
    /// The client has not authenticated, is no longer known, or lacks the permission. Its earlier
    /// commands are stored and answered before.
    pub(super) async fn permit(
        &mut self,
        verb: Verb,
        topic: &str,
        channel: &str,
    ) -> Result<(), ClientError> {
        // Earlier commands come first: an error ends the connection, and a server may take long.
        self.store_batch().await?;
        self.apply_answers();
        let now = self.port.clock.moment();
        let Some(auth) = &mut self.auth else {
            return Ok(());
        };
        let holds = auth.check_grant(now);
        let Some(granted) = &auth.granted else {
            return Err(ClientError::auth_first(verb));
        };
        if !holds {
            let before = granted.clone();
            let secret = auth.secret.clone();
            let again = self.ask(secret, Some(before)).await?;
            self.granted(again);
        }
        let Some(auth) = &mut self.auth else {
            return Ok(());
        };
        let granted = auth.granted.as_ref();
        if !granted.is_some_and(|granted| granted.permissions.allow(verb, topic, channel)) {
            return Err(ClientError::unauthorized(verb, topic, channel));
        }
        if channel.is_empty() {
            auth.remember(verb, topic);
        }
        Ok(())
    }

    /// Ends the connection when a change of the auth file takes this subscription away. A consumer
    /// sends no further command at which its permissions would be checked.
    pub(super) fn watch_permit(&mut self, topic: &str, channel: &str) {
        let Some(auth) = &self.auth else { return };
        let Some(mut granted) = auth.granted.clone() else { return };
        let authenticator = Arc::clone(&auth.authenticator);
        let question = self.question(auth.secret.clone());
        let clock = self.port.clock;
        let client = self.client.remote_address.clone();
        let topic = topic.to_owned();
        let channel = channel.to_owned();
        self.access = Access::Subscribed(Watchdog::start(&self.client, async move {
            let error = loop {
                match authenticator.after_reload(&question, &granted, &clock).await {
                    Ok(new) if new.permissions.allow(Verb::Sub, &topic, &channel) => granted = new,
                    Ok(_) => break ClientError::unauthorized(Verb::Sub, &topic, &channel),
                    Err(_) => break ClientError::auth_failed(),
                }
            };
            info!(%client, %topic, %channel, "the changed auth file ends a subscription");
            error
        }));
    }

    /// The secret of the successful AUTH; empty without one.
    pub(super) fn secret(&self) -> &[u8] {
        self.auth.as_ref().map_or(&[], |auth| &auth.secret)
    }

    /// Runs the AUTH command.
    pub(super) async fn authenticate(&mut self, secret: &[u8]) -> Result<(), ClientError> {
        match &self.auth {
            None => return Err(ClientError::auth_disabled()),
            Some(auth) if auth.granted.is_some() => return Err(ClientError::auth_already_set()),
            Some(_) => {}
        }
        // The time of a slow auth server does not count. If AUTH fails, the connection ends anyway.
        self.access = Access::Admitted;
        let granted = self.ask(secret.to_vec(), None).await?;
        let permissions = Arc::clone(&granted.permissions);
        if permissions.is_empty() {
            return Err(ClientError::auth_empty());
        }
        if let Some(auth) = &mut self.auth {
            auth.secret = secret.to_vec();
        }
        self.granted(granted);
        let identity = &permissions.identity;
        let url = &permissions.identity_url;
        self.respond(&auth_response(identity, url, permissions.len()));
        Ok(())
    }

    fn granted(&mut self, granted: Granted) {
        self.client.set_permissions(&granted.permissions);
        if let Some(auth) = &mut self.auth {
            auth.grant(granted);
        }
    }

    /// Gets the client's permissions. A stopping node does not wait for them.
    async fn ask(&self, secret: Vec<u8>, before: Option<Granted>) -> Result<Granted, ClientError> {
        let Some(auth) = &self.auth else {
            return Err(ClientError::auth_disabled());
        };
        let authenticator = &auth.authenticator;
        let clock = self.port.clock;
        let question = self.question(secret);
        let asking = async {
            match &before {
                Some(before) => authenticator.ask_again(&question, before, &clock).await,
                None => authenticator.ask(&question, &clock).await,
            }
        };
        let granted = tokio::select! {
            biased;
            granted = asking => granted,
            () = closed(&self.client) => Err(Denied::Unanswered),
        };
        granted.map_err(|denied| match denied {
            Denied::Unanswered if self.settings.precise_errors => ClientError::auth_unanswered(),
            Denied::Unanswered | Denied::UnknownSecret => ClientError::auth_failed(),
        })
    }

    fn question(&self, secret: Vec<u8>) -> Question {
        let tls = self.client.layers().tls;
        let remote: Option<SocketAddr> = self.client.remote_address.parse().ok();
        Question {
            secret,
            // Like Go, shows an IPv4 address that is mapped to IPv6 as IPv4.
            remote_ip: remote.map_or_else(String::new, |at| at.ip().to_canonical().to_string()),
            is_tls: tls.is_some(),
            common_name: tls.map_or_else(String::new, |tls| tls.common_name),
        }
    }
}
