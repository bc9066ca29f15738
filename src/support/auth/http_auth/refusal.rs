//! Answers to refused requests.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use grapevine_http::{Need, json, plain};
use grapevine_protocol::documents::ErrorDocument;
use http::header::{ACCEPT, CACHE_CONTROL, LOCATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// The sender of a refused request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Sender {
    /// The request has no secret.
    Silent,
    /// The secret belongs to no client.
    Unknown,
    /// A client of this name.
    Known(Arc<str>),
}

/// Why a request is refused.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Refusal {
    /// A page of another site made the browser send the request.
    CrossSite,
    /// The sender lacks the right that the request needs.
    Missing(Need, Sender),
}

/// Describes a need, for error messages.
const fn needed(need: Need) -> &'static str {
    match need {
        Need::Nothing => "nothing",
        Need::Discovery => "the secret of a client",
        Need::Publish => "the role publish, or a permit to publish to this topic",
        Need::Consume => {
            "the role consume, or a permit to subscribe to this channel (to find or cancel a job: \
             the permission cancel)"
        }
        Need::Stats => "the role read or stats",
        Need::Read => "the role read",
        Need::Admin => "the role admin",
    }
}

impl Refusal {
    fn status(&self) -> StatusCode {
        match self {
            Self::Missing(_, Sender::Silent | Sender::Unknown) => StatusCode::UNAUTHORIZED,
            Self::CrossSite | Self::Missing(_, Sender::Known(_)) => StatusCode::FORBIDDEN,
        }
    }

    fn message(&self) -> String {
        match self {
            Self::CrossSite => {
                "CROSS_SITE_REQUEST: the request comes from a page of another site, or a proxy \
                 forwards neither Host nor X-Forwarded-Host"
                    .to_owned()
            }
            Self::Missing(need, Sender::Silent) => {
                format!("UNAUTHORIZED: send a secret; this needs {}", needed(*need))
            }
            Self::Missing(need, Sender::Unknown) => {
                format!("UNAUTHORIZED: the secret is not known here; this needs {}", needed(*need))
            }
            Self::Missing(need, Sender::Known(name)) => {
                format!("FORBIDDEN: this needs {}, which {name} does not have", needed(*need))
            }
        }
    }

    /// Answers the request with this head. `pages`: path of the pages.
    pub(super) fn answer(&self, parts: &Parts, pages: Option<&str>) -> Response {
        let path = parts.uri.path();
        let pages = pages.filter(|pages| is_below(path, pages));
        if let (Self::Missing(_, sender), Some(pages)) = (self, pages)
            && shows_pages(parts)
            // A known client's form gets the error: the login explains only refused pages.
            && (parts.method == Method::GET || !matches!(sender, Sender::Known(_)))
        {
            return to_login(pages, parts);
        }
        let mut response = json(&ErrorDocument { message: &self.message() });
        *response.status_mut() = self.status();
        if self.status() == StatusCode::UNAUTHORIZED {
            let headers = response.headers_mut();
            let bearer = HeaderValue::from_static("Bearer realm=\"grapevine\"");
            headers.append(WWW_AUTHENTICATE, bearer);
            // No `Basic` for pages: the browser would ask for a password when a session has ended.
            if pages.is_none() {
                let basic =
                    HeaderValue::from_static("Basic realm=\"grapevine\", charset=\"UTF-8\"");
                headers.append(WWW_AUTHENTICATE, basic);
            }
        }
        response
    }
}

/// Whether `path` is `pages` or below it.
pub(super) fn is_below(path: &str, pages: &str) -> bool {
    path.strip_prefix(pages).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether the sender accepts HTML, as a browser does for a page.
fn shows_pages(parts: &Parts) -> bool {
    let accepted = parts.headers.get(ACCEPT).and_then(|accepted| accepted.to_str().ok());
    accepted.is_some_and(|accepted| accepted.contains("text/html"))
}

/// Redirects to the login, which leads back. This also works for a form: it has a page's address.
fn to_login(pages: &str, parts: &Parts) -> Response {
    let wanted = parts.uri.path_and_query().map_or("", |wanted| wanted.as_str());
    let wanted = utf8_percent_encode(wanted, NON_ALPHANUMERIC);
    ([(CACHE_CONTROL, "no-store")], lead_to(&format!("{pages}/login?next={wanted}")))
        .into_response()
}

/// Redirects a browser to `path`.
pub fn lead_to(path: &str) -> Response {
    ([(LOCATION, path)], plain(StatusCode::SEE_OTHER, "")).into_response()
}
