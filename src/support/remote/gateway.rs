//! Recognises the port of a gateway, which looks like a cluster of one healthy node.

use serde::de::IgnoredAny;

use crate::servers::{Servers, Unanswered};

/// Fails if a gateway answers at `address`.
pub async fn refuse_gateway(servers: &Servers, address: &str) -> Result<(), Unanswered> {
    // Gateways of every release name themselves at this route, and ask for no secret there.
    match servers.get::<IgnoredAny>(address, "/topic/peek").await {
        Err(error) if error.reason.starts_with("a gateway ") => {
            let reason = "this port is for clients, and a gateway shows no messages or nodes; \
                          name the HTTP port of a node, usually 4151";
            Err(Unanswered { reason: reason.to_owned(), ..error })
        }
        Ok(_) | Err(_) => Ok(()),
    }
}
