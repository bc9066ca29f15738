//! What a port that requires TLS does with a request that comes without it.

use axum::response::Response;
use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, StatusCode};

use crate::answer::v1_json_text;

/// Where TLS is served.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TlsRequirement {
    /// At this other port; 0 if there is none.
    AtOtherPort(u16),
    /// At this very port. A client asks whether that is so with the `header`.
    AtSamePort { port: u16, header: &'static str },
    /// The same, but only for a client whose `header` says `required`.
    Optional { port: u16, header: &'static str },
}

impl TlsRequirement {
    /// Whether it holds for every client, and not only for those that ask for it.
    pub(crate) const fn is_general(self) -> bool {
        !matches!(self, Self::Optional { .. })
    }

    /// Whether it holds for the client of a request.
    pub(crate) fn concerns(self, headers: &HeaderMap) -> bool {
        let Self::Optional { header, .. } = self else { return true };
        headers.get(header).is_some_and(|need| need == "required")
    }

    /// Whether a request is answered all the same. Probes of load balancers tell no secrets, and
    /// stock clients cannot make lookups over TLS.
    pub(crate) fn exempts(self, is_probe: bool, is_lookup: bool, headers: &HeaderMap) -> bool {
        match self {
            Self::AtOtherPort(_) => is_probe,
            Self::AtSamePort { header, .. } => {
                (is_probe || is_lookup) && !headers.contains_key(header)
            }
            Self::Optional { .. } => false,
        }
    }

    /// The answer to any other request. NSQ's tools repeat it at the port that this names.
    pub(crate) fn refusal(self, headers: &HeaderMap) -> Response {
        let port = match self {
            Self::AtOtherPort(port) => port,
            // A load balancer may have translated the port.
            Self::AtSamePort { port, .. } | Self::Optional { port, .. } => {
                asked_port(headers).unwrap_or(port)
            }
        };
        let text = format!(r#"{{"message": "TLS_REQUIRED", "https_port": {port}}}"#);
        v1_json_text(StatusCode::FORBIDDEN, text.into())
    }
}

/// The port to which the client has sent a plain request.
fn asked_port(headers: &HeaderMap) -> Option<u16> {
    let host = Authority::try_from(headers.get(HOST)?.as_bytes()).ok()?;
    Some(host.port_u16().unwrap_or(80))
}
