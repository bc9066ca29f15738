//! Finds out the members of a cluster, for the rule about who gets a secret.

use std::sync::Arc;

use grapevine_http::LookupSource;
use grapevine_net::{Credentials, MemberAddresses, MemberAnswers, MemberSource};

use crate::fan_out::Timeout;
use crate::servers::Servers;

/// The addresses that the operator has named at present.
pub(crate) type Named = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// The members that the operator's servers know.
pub(crate) struct OfNamedServers {
    servers: Servers,
    named: Named,
}

impl OfNamedServers {
    pub(crate) const fn new(servers: Servers, named: Named) -> Self {
        Self { servers, named }
    }
}

impl MemberSource for OfNamedServers {
    fn is_named(&self, address: &str) -> bool {
        (self.named)().iter().any(|named| named == address)
    }

    fn ask<'a>(&'a self, credentials: Option<&'a Credentials>) -> MemberAnswers<'a> {
        Box::pin(async move {
            let servers = self.servers.clone();
            let servers = credentials.cloned().into_iter().fold(servers, Servers::with_credentials);
            let named = (self.named)();
            let replies = servers.get_all(&named, MemberAddresses::PATH, Timeout::Page).await;
            let answers = replies.into_iter().filter_map(|(_, reply)| match reply {
                Ok(addresses) => Some(addresses),
                Err(error) => (error.status == Some(404)).then(MemberAddresses::default),
            });
            answers.collect()
        })
    }
}

/// The members that a node knows from gossip.
pub(crate) struct OfGossip {
    gossip: Arc<dyn LookupSource>,
    /// The address at which the node reaches itself.
    own: Option<String>,
}

impl OfGossip {
    pub(crate) const fn new(gossip: Arc<dyn LookupSource>, own: Option<String>) -> Self {
        Self { gossip, own }
    }
}

impl MemberSource for OfGossip {
    fn is_named(&self, address: &str) -> bool {
        self.own.as_deref() == Some(address)
    }

    fn ask<'a>(&'a self, _: Option<&'a Credentials>) -> MemberAnswers<'a> {
        Box::pin(async { vec![MemberAddresses::new(self.gossip.member_addresses())] })
    }
}
