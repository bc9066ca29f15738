//! `/login` and `/logout`, where `-http-auth` is on.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use grapevine_admin::pages::{self, Frame, User};
use grapevine_auth::Secret;
use grapevine_auth::http_auth::{HttpAuth, LoginError, Visitor, lead_to};
use grapevine_http::{Api, ApiError, Query, Remote, Routes, forwarded_prefix, read_body};
use http::header::{REFRESH, RETRY_AFTER, SET_COOKIE};
use http::{HeaderMap, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::web::html;

/// Maximum size of the form, which has a secret and the next page.
const FORM_BYTES_MAX: usize = 16 << 10;

/// State that the handlers share.
#[derive(Clone, Debug)]
struct Login {
    auth: Arc<HttpAuth>,
    /// The base path of the pages.
    base: String,
}

/// The two routes below `base`.
pub(super) fn api(auth: Arc<HttpAuth>, base: &str) -> Api {
    // Routes live as long as the program.
    let at = |path: &str| -> &'static str { String::leak(format!("{base}{path}")) };
    let routes = Routes::default()
        .get(at("/login"), show)
        .open()
        .post(at("/login"), log_in)
        .with_body()
        .open()
        .post(at("/logout"), log_out)
        .open();
    routes.with_state(Login { auth, base: base.to_owned() }).telling_of_changes()
}

impl Login {
    fn frame(&self, visitor: &Visitor, headers: &HeaderMap) -> Frame {
        Frame {
            base: format!("{}{}", forwarded_prefix(headers), self.base),
            user: Some(user(visitor)),
            ..Frame::default()
        }
    }

    /// The page after the login. Addresses outside of the base path are ignored.
    fn next<'a>(&'a self, wanted: Option<&'a str>) -> &'a str {
        let home = if self.base.is_empty() { "/" } else { &self.base };
        let is_ours = |wanted: &&str| {
            let rest = wanted.strip_prefix(&self.base);
            // Browsers take `//host` and `/\host` for another server.
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
                && !wanted.starts_with("//")
                && wanted.starts_with('/')
                && wanted.chars().all(|c| c.is_ascii_graphic() && c != '\\')
        };
        wanted.filter(is_ours).unwrap_or(home)
    }
}

/// The user that the head of a page shows.
pub(super) fn user(visitor: &Visitor) -> User {
    User {
        name: visitor.name.as_deref().unwrap_or_default().to_owned(),
        can_log_out: visitor.has_session,
    }
}

/// `GET /login`
async fn show(
    State(login): State<Login>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
    query: Query,
) -> Response {
    let next = login.next(query.first("next"));
    if visitor.has_session && query.first("again").is_some() {
        return lead_to(next);
    }
    if visitor.name.is_none() && query.first("again").is_none() {
        // After a link from another site, the browser leaves out the session's cookie (`SameSite`).
        // This page loads itself again, and that request has the cookie.
        let next = utf8_percent_encode(next, NON_ALPHANUMERIC);
        let frame = login.frame(&visitor, &headers);
        let again = format!("0; url={}/login?again=1&next={next}", frame.base);
        let page = html(StatusCode::OK, pages::before_login(&frame));
        return ([(REFRESH, again)], page).into_response();
    }
    let problem = visitor.name.as_ref().map(|name| {
        format!("{name} lacks the role read, which the admin needs. Try another secret.")
    });
    html(StatusCode::OK, pages::login(&login.frame(&visitor, &headers), next, problem.as_deref()))
}

/// `POST /login`
async fn log_in(
    State(login): State<Login>,
    Extension(remote): Extension<Remote>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
    mut body: Body,
) -> Response {
    let Ok(body) = read_body(&mut body, FORM_BYTES_MAX).await else {
        return ApiError::too_large("INVALID_BODY").into_response();
    };
    let fields = Query::parse(std::str::from_utf8(&body).ok()).unwrap_or_default();
    let secret = Secret::new(fields.first("secret").unwrap_or_default().as_bytes());
    let next = login.next(fields.first("next"));
    let refused = |status, why: &str| {
        html(status, pages::login(&login.frame(&visitor, &headers), next, Some(why)))
    };
    match login.auth.log_in(&secret, &remote, &headers, visitor.is_tls) {
        Ok(cookie) => ([(SET_COOKIE, cookie)], lead_to(next)).into_response(),
        Err(LoginError::Unknown) => {
            refused(StatusCode::FORBIDDEN, "No client of the auth file has this secret.")
        }
        Err(LoginError::Wait(time)) => {
            let seconds = time.as_secs() + 1;
            let why = format!("Too many wrong secrets from your address. Wait {seconds} s.");
            ([(RETRY_AFTER, seconds)], refused(StatusCode::TOO_MANY_REQUESTS, &why)).into_response()
        }
    }
}

/// `POST /logout`
async fn log_out(State(login): State<Login>, headers: HeaderMap) -> Response {
    let cookie = login.auth.log_out(&headers);
    ([(SET_COOKIE, cookie)], lead_to(&format!("{}/login?again=1", login.base))).into_response()
}
