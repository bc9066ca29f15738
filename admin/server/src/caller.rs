//! The sender of a request, and its permissions.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use data_encoding::BASE64;
use grapevine_auth::http_auth::Visitor;
use grapevine_http::{ApiError, CROSS_SITE_REQUEST, Remote, is_cross_site};
use http::HeaderName;
use http::header::{AUTHORIZATION, HOST, USER_AGENT};
use http::request::Parts;

use super::Admin;

/// The sender of a request.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    /// The user's name from `-http-auth`, basic authentication or a proxy; may be empty.
    pub(super) user: String,
    /// `ip:port`
    pub(super) remote: String,
    pub(super) user_agent: String,
    /// The URL of the request.
    pub(super) url: String,
    /// Whether `-admin-user` and `-http-auth` allow changes.
    pub(super) may_change: bool,
    is_cross_site: bool,
    /// The client that `-http-auth` has found; `None` without that flag.
    pub(super) visitor: Option<Visitor>,
}

impl Caller {
    /// Checks that this request may make changes.
    ///
    /// # Errors
    ///
    /// The user may not make changes, or another site's page has sent the request.
    pub(super) fn check_change(&self) -> Result<(), ApiError> {
        match (self.may_change, self.is_cross_site) {
            (false, _) => Err(ApiError { status: http::StatusCode::FORBIDDEN, code: "FORBIDDEN" }),
            (true, true) => Err(CROSS_SITE_REQUEST),
            (true, false) => Ok(()),
        }
    }
}

impl Admin {
    /// Whether `-admin-user` and `-http-auth` let a request make changes and see messages.
    pub(super) fn lets_change(&self, parts: &Parts) -> bool {
        let admins = &self.options.admin_users;
        let named = self.options.user_header.as_ref().and_then(|name| parts.headers.get(name));
        let is_named = admins.is_empty()
            || named.is_some_and(|named| admins.iter().any(|it| it.as_bytes() == named.as_bytes()));
        is_named && parts.extensions.get::<Visitor>().is_none_or(|visitor| visitor.may_change)
    }
}

impl FromRequestParts<Arc<Admin>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, admin: &Arc<Admin>) -> Result<Self, ApiError> {
        let text = |name: &HeaderName| {
            let value = parts.headers.get(name);
            value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let options = &admin.options;
        let named = options.user_header.as_ref().and_then(text);
        let visitor = parts.extensions.get::<Visitor>().cloned();
        let identity = visitor.as_ref().and_then(|visitor| visitor.name.as_deref());
        let identity = identity.map(str::to_owned);
        let basic = text(&AUTHORIZATION).and_then(|header| user_of(&header));
        let is_https = text(&HeaderName::from_static("x-scheme")).as_deref() == Some("https");
        let host = text(&HOST).unwrap_or_default();
        let scheme = if is_https { "https" } else { "http" };
        Ok(Self {
            user: identity.or(basic).or(named).unwrap_or_default(),
            remote: parts.extensions.get::<Remote>().map_or("", |remote| &*remote.0).to_owned(),
            user_agent: text(&USER_AGENT).unwrap_or_default(),
            url: format!("{scheme}://{host}{}", parts.uri),
            may_change: admin.lets_change(parts),
            is_cross_site: is_cross_site(&parts.headers),
            visitor,
        })
    }
}

/// The name in a header of basic authentication.
fn user_of(header: &str) -> Option<String> {
    let (scheme, credentials) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let plain = String::from_utf8(BASE64.decode(credentials.trim().as_bytes()).ok()?).ok()?;
    plain.split_once(':').map(|(user, _)| user.to_owned()).filter(|user| !user.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_authentication_names_a_user() {
        assert_eq!(user_of("Basic Ym9iOnB3").as_deref(), Some("bob"));
        for other in ["Bearer Ym9iOnB3", "Basic ?", "Basic", "Basic OnB3"] {
            assert_eq!(user_of(other), None, "{other}");
        }
    }
}
