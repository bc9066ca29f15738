//! Finds the route of a request, and runs its handler unless something refuses the request.
//!
//! axum runs the handlers. Before it come the rules of Go's httprouter as NSQ configures it
//! (internal/http_api, nsqd/http.go `newHTTPServer`). In these rules HEAD is not GET, `Allow` is
//! sorted and names OPTIONS, and an almost right path is redirected.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::{ACCEPT, ALLOW, CONNECTION, EXPECT, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};

use super::{Api, Logged, Remote, Route, Verdict};
use crate::access::Need;
use crate::answer::{ApiError, plain};
use crate::body::skip;
use crate::body_parameters::{Dropped, drop_body, parameters_in_body};
use crate::gate::not_ready;
use crate::handler::run_handler;
use crate::journal::Line;
use crate::origin::{CROSS_SITE_REQUEST, is_cross_site};
use crate::path::{canonical_uri, clean, decoded_path, redirect};
use crate::proxy::{forwarded_prefix, lead_below};
use crate::reason::explain;
use crate::repeats::SingleValued;
use crate::tls_requirement::TlsRequirement;

impl Api {
    /// The path that stands for an unknown one.
    fn lost_for(&self, request: &Request<Body>, path: &str) -> Option<&'static str> {
        let lost = self.lost.filter(|_| wants_page(request.method(), request.headers()))?;
        let is_unknown = matches!(self.find(request.method(), path), Verdict::NotFound);
        (is_unknown && path.starts_with(&lost[..=lost.rfind('/')?])).then_some(lost)
    }

    /// The redirect for a browser's request for `/`.
    fn home_for(&self, method: &Method, path: &str, headers: &HeaderMap) -> Option<Response> {
        let home = self.home.filter(|_| wants_page(method, headers) && path == "/")?;
        Some((StatusCode::SEE_OTHER, [(LOCATION, home)]).into_response())
    }

    /// Answers one request from `remote`.
    pub async fn answer(&self, remote: &Remote, request: Request<Body>) -> Response {
        let Some(path) = decoded_path(request.uri()) else {
            return not_http();
        };
        let path = self.lost_for(&request, &path).map_or(path, str::to_owned);
        let prefix = forwarded_prefix(request.headers()).to_owned();
        let tls = self.tls.filter(|tls| tls.concerns(request.headers()));
        let verdict = match self.find(request.method(), &path) {
            Verdict::Found(route) if self.needs_no_tls(route, request.headers()) => {
                Verdict::Found(route)
            }
            _ if tls.is_some() => Verdict::NotFound,
            found => found,
        };
        let mut line = Line::of(&verdict, tls.is_some(), &request);
        let (mut parts, mut body) = request.into_parts();
        let reads_body = matches!(verdict, Verdict::Found(route) if route.reads_body);
        let Dropped { mut keeps, has_parameters } = match verdict {
            _ if reads_body => Dropped { keeps: true, has_parameters: false },
            Verdict::Found(route) => {
                drop_body(&parts, &mut body, route.single_valued, self.is_guarded()).await
            }
            _ => drop_body(&parts, &mut body, SingleValued::NONE, self.is_guarded()).await,
        };

        let mut response = match verdict {
            Verdict::Found(route) => {
                parts.extensions.insert(remote.clone());
                canonical_uri(&mut parts.uri, &path);
                let refusal = self.refused(route, &path, &mut parts).await;
                line.sent_by(&parts);
                match refusal {
                    Some(refusal) => {
                        let is_waiting = parts.headers.contains_key(EXPECT);
                        keeps = keeps && !is_waiting && skip(&mut body, self.is_guarded()).await;
                        refusal
                    }
                    None if has_parameters => parameters_in_body(),
                    None => run_handler(&self.router, Request::from_parts(parts, body)).await,
                }
            }
            Verdict::Redirect(to) => redirect(&parts.method, &to, parts.uri.query()),
            Verdict::Options(methods) => [(ALLOW, methods)].into_response(),
            Verdict::WrongMethod(methods) => {
                ([(ALLOW, methods)], ApiError::METHOD_NOT_ALLOWED).into_response()
            }
            Verdict::NotFound => match tls {
                Some(tls) => tls.refusal(&parts.headers),
                None => self
                    .home_for(&parts.method, &path, &parts.headers)
                    .unwrap_or_else(|| ApiError::NOT_FOUND.into_response()),
            },
        };
        if let Some(reasons) = &self.reasons {
            response = explain(reasons.as_ref(), &path, response);
        }
        // The handler may have failed before it read the whole body, or the body ended early.
        let has_failed = reads_body && response.status() == StatusCode::INTERNAL_SERVER_ERROR;
        if !keeps || has_failed {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        lead_below(&prefix, &mut response);
        line.write(response.status(), remote);
        response
    }

    /// Whether requests need TLS or a secret.
    pub(crate) fn is_guarded(&self) -> bool {
        self.guard.is_some() || self.tls.is_some_and(TlsRequirement::is_general)
    }

    /// Whether a request is answered without TLS where that is required.
    fn needs_no_tls(&self, route: &Route, headers: &HeaderMap) -> bool {
        let is_lookup = route.need == Need::Discovery;
        self.tls.is_some_and(|tls| tls.exempts(route.is_open_probe(), is_lookup, headers))
    }

    /// The answer to a request that the guard, the route or the gate refuses.
    async fn refused(&self, route: &Route, path: &str, parts: &mut Parts) -> Option<Response> {
        if let Some(refusal) = self.guard.as_ref().and_then(|it| it.refusal(route.need, parts)) {
            return Some(refusal);
        }
        // Without a guard, the browser of anyone who reaches this server may do everything.
        let is_change = route.need == Need::Admin && route.method != Method::GET;
        if is_change && !route.is_form && is_cross_site(&parts.headers) {
            return Some(CROSS_SITE_REQUEST.into_response());
        }
        if let Some(refusal) = route.single_valued.refusal(parts.uri.query()) {
            return Some(refusal);
        }
        let gate = self.gate.as_ref().filter(|gate| !gate.admits(path))?;
        gate.opened().await.err().map(|reason| not_ready(&reason))
    }

    fn find(&self, method: &Method, path: &str) -> Verdict<'_> {
        // Probes answer HEAD too; axum leaves out the body. nsqd's own routes refuse it.
        let is_probed = |route: &Route| method == Method::HEAD && route.logged == Logged::Quietly;
        let of_method =
            || self.table.iter().filter(|route| route.method == *method || is_probed(route));
        if let Some(route) = of_method().find(|route| route.pattern.matches(path)) {
            return Verdict::Found(route);
        }
        if path != "/" && method != Method::CONNECT {
            let cleaned = clean(path);
            let correct = of_method().find_map(|route| route.pattern.correct(&cleaned));
            if let Some(path) = correct {
                return Verdict::Redirect(path);
            }
        }
        match self.allowed(path) {
            Some(methods) if method == Method::OPTIONS => Verdict::Options(methods),
            Some(methods) => Verdict::WrongMethod(methods),
            None => Verdict::NotFound,
        }
    }

    /// The methods `path` answers, for `Allow`; `*` stands for the whole server.
    fn allowed(&self, path: &str) -> Option<String> {
        let mut methods: Vec<&str> = self
            .table
            .iter()
            .filter(|route| path == "*" || route.pattern.matches(path))
            .map(|route| route.method.as_str())
            .collect();
        if methods.is_empty() {
            return None;
        }
        methods.push(Method::OPTIONS.as_str());
        methods.sort_unstable();
        methods.dedup();
        Some(methods.join(", "))
    }
}

/// Whether a browser asks for a page.
fn wants_page(method: &Method, headers: &HeaderMap) -> bool {
    let accepted = || headers.get(ACCEPT).and_then(|accepted| accepted.to_str().ok());
    method == Method::GET && accepted().is_some_and(|accepted| accepted.contains("text/html"))
}

/// The answer to bytes that are not HTTP. A V2 client recognises the leading `HTTP`.
///
/// Source: Go net/http `conn.serve`.
fn not_http() -> Response {
    ([(CONNECTION, "close")], plain(StatusCode::BAD_REQUEST, "400 Bad Request")).into_response()
}
