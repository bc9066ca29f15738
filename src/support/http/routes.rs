//! The paths of a server, each with its handler and the permission that it needs.

mod dispatch;

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::routing::{MethodFilter, on};
use http::Method;

use crate::access::{Guard, Need};
use crate::compression::compress;
use crate::gate::Gate;
use crate::path::Pattern;
use crate::reason::Reasons;
use crate::repeats::SingleValued;
use crate::tls_requirement::TlsRequirement;

/// The sender's address: `ip:port`, or `@` for a unix socket. An extension of every request.
#[derive(Clone, Debug)]
pub struct Remote(pub Arc<str>);

/// A path with its method, and how its requests are handled.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    method: Method,
    pattern: Pattern,
    /// Whether the handler reads the body. If not, the body is dropped before the handler runs.
    reads_body: bool,
    /// The permission that a request needs.
    need: Need,
    /// Whether the handler refuses the requests of other sites itself, with a page.
    is_form: bool,
    /// The parameters that a request must not repeat.
    single_valued: SingleValued,
    /// How much is logged about requests.
    pub(crate) logged: Logged,
}

impl Route {
    /// Whether this is a probe that needs no permission, and that nsqd does not have.
    fn is_open_probe(&self) -> bool {
        self.logged == Logged::Quietly && self.need == Need::Nothing
    }
}

/// How much is logged about requests for a route.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Logged {
    /// Nothing: for publishes, as in nsqd.
    Never,
    /// A line at level DEBUG: for probes that nsqd does not have.
    Quietly,
    /// A line at level INFO.
    Always,
    /// A line at level INFO for refused requests only. The handler logs the others, because their
    /// paths do not name the change.
    IfRefused,
}

/// The paths of a server while they are being declared. `S` is the state of its handlers.
#[derive(Debug)]
pub struct Routes<S> {
    table: Vec<Route>,
    router: Router<S>,
}

impl<S: Clone + Send + Sync + 'static> Default for Routes<S> {
    fn default() -> Self {
        Self { table: Vec::new(), router: Router::new() }
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// `GET path`; `{name}` in it stands for one segment. The route needs `Need::Read`, unless
    /// [`for_admins`](Self::for_admins) or [`open`](Self::open) follows.
    #[must_use]
    pub fn get<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.route(Method::GET, path, handler)
    }

    /// `GET path` for consumers that look for producers. It needs `Need::Discovery`.
    #[must_use]
    pub fn discovery<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.get(path, handler).last(|route| route.need = Need::Discovery)
    }

    /// `GET path` for probes and scrapers. Their many requests are logged at level DEBUG only.
    #[must_use]
    pub fn probe<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.get(path, handler).last(|route| route.logged = Logged::Quietly)
    }

    /// `POST path`, whose body is ignored. Like all methods that change something, it needs
    /// `Need::Admin`.
    #[must_use]
    pub fn post<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.route(Method::POST, path, handler)
    }

    /// `DELETE path`, whose body is ignored.
    #[must_use]
    pub fn delete<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.route(Method::DELETE, path, handler)
    }

    /// `PUT path`, whose handler reads the body.
    #[must_use]
    pub fn put<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.route(Method::PUT, path, handler).with_body()
    }

    /// Lets the handler that was declared last read the body.
    #[must_use]
    pub fn with_body(self) -> Self {
        self.last(|route| route.reads_body = true)
    }

    /// `POST path` for a form on a page. Its handler must refuse the requests of other sites.
    #[must_use]
    pub fn form<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.post(path, handler).with_body().last(|route| route.is_form = true)
    }

    /// Keeps the body from the handler that was declared last.
    #[must_use]
    pub fn without_body(self) -> Self {
        self.last(|route| route.reads_body = false)
    }

    /// Requires no permission for the route that was declared last.
    #[must_use]
    pub fn open(self) -> Self {
        self.last(|route| route.need = Need::Nothing)
    }

    /// Requires only `Need::Stats` for the route that was declared last.
    #[must_use]
    pub fn for_autoscalers(self) -> Self {
        self.last(|route| route.need = Need::Stats)
    }

    /// Requires `Need::Admin` for the route that was declared last, although it changes nothing.
    #[must_use]
    pub fn for_admins(self) -> Self {
        self.last(|route| route.need = Need::Admin)
    }

    /// Refuses requests for the route that was declared last if they repeat these parameters.
    #[must_use]
    pub fn single_valued(self, parameters: SingleValued) -> Self {
        self.last(|route| route.single_valued = parameters)
    }

    /// Refuses all repeated parameters, for the routes declared so far that have no other rule.
    #[must_use]
    pub fn all_single_valued(mut self) -> Self {
        for route in self.table.iter_mut().filter(|it| it.single_valued == SingleValued::NONE) {
            route.single_valued = SingleValued::ALL;
        }
        self
    }

    fn last(mut self, change: impl FnOnce(&mut Route)) -> Self {
        if let Some(route) = self.table.last_mut() {
            change(route);
        }
        self
    }

    /// Compresses the answers of all routes declared so far, for clients that ask for it.
    #[must_use]
    pub fn compressed(mut self) -> Self {
        self.router = self.router.layer(axum::middleware::from_fn(compress));
        self
    }

    /// `POST path` for publishes: the handler reads the body, and answers are not logged.
    #[must_use]
    pub fn publish<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.post(path, handler).with_body().last(|route| {
            route.need = Need::Publish;
            route.logged = Logged::Never;
        })
    }

    /// The same for requests that take or answer messages.
    #[must_use]
    pub fn consume<T: 'static>(self, path: &'static str, handler: impl Handler<T, S>) -> Self {
        self.publish(path, handler).last(|route| route.need = Need::Consume)
    }

    /// Gives the handlers their state.
    pub fn with_state(self, state: S) -> Api {
        Api { table: self.table, router: self.router.with_state(state), ..Api::default() }
    }

    fn route<T: 'static>(
        mut self,
        method: Method,
        path: &'static str,
        handler: impl Handler<T, S>,
    ) -> Self {
        let filter = MethodFilter::try_from(method.clone()).expect("axum knows the usual methods");
        let pattern = Pattern(path);
        self.router = self.router.route(path, on(filter, handler));
        let need = if method == Method::GET { Need::Read } else { Need::Admin };
        self.table.push(Route {
            method,
            pattern,
            reads_body: false,
            is_form: false,
            need,
            single_valued: SingleValued::NONE,
            logged: Logged::Always,
        });
        self
    }
}

/// An HTTP server's answers, without its sockets.
#[derive(Clone, Debug, Default)]
pub struct Api {
    table: Vec<Route>,
    router: Router,
    /// Set if requests without TLS are refused.
    tls: Option<TlsRequirement>,
    guard: Option<Arc<dyn Guard>>,
    gate: Option<Arc<dyn Gate>>,
    reasons: Option<Arc<dyn Reasons>>,
    home: Option<&'static str>,
    lost: Option<&'static str>,
}

/// The result of looking up a method and path.
pub(crate) enum Verdict<'a> {
    Found(&'a Route),
    Redirect(String),
    Options(String),
    WrongMethod(String),
    NotFound,
}

impl Api {
    /// Adds the routes of `other`. No method and path may be in both.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.table.extend(other.table);
        self.router = self.router.merge(other.router);
        self.lost = self.lost.or(other.lost);
        self
    }

    /// Every route as `GET /path`, with the permission that it needs.
    pub fn needs(&self) -> impl Iterator<Item = (String, Need)> {
        self.table.iter().map(|route| (format!("{} {}", route.method, route.pattern.0), route.need))
    }

    /// Lets `guard` check every request for a path that exists.
    #[must_use]
    pub fn guarded_by(mut self, guard: Option<Arc<dyn Guard>>) -> Self {
        self.guard = guard;
        self
    }

    /// Lets `reasons` explain the errors of all handlers.
    #[must_use]
    pub fn explained_by(mut self, reasons: Arc<dyn Reasons>) -> Self {
        self.reasons = Some(reasons);
        self
    }

    /// Logs only refused requests for routes that change something. Their handlers log the changes.
    #[must_use]
    pub fn telling_of_changes(mut self) -> Self {
        let changes = self.table.iter_mut().filter(|route| route.method != Method::GET);
        for route in changes {
            route.logged = Logged::IfRefused;
        }
        self
    }

    /// Answers 503 with the reason while `gate` stays closed.
    #[must_use]
    pub fn behind(mut self, gate: Arc<dyn Gate>) -> Self {
        self.gate = Some(gate);
        self
    }

    /// Answers every request with 403 and the port that speaks TLS (`--tls-required=true`).
    ///
    /// Open probes are answered. `https_port` is 0 if there is none.
    /// Source: nsqd/http.go `ServeHTTP`.
    #[must_use]
    pub const fn refusing_plain_http(mut self, https_port: u16) -> Self {
        self.tls = Some(TlsRequirement::AtOtherPort(https_port));
        self
    }

    /// The same at a port that has TLS itself.
    ///
    /// Lookups are answered too, because stock clients cannot make them over TLS. A request with
    /// `tls_header` asks whether the port has TLS, and always gets the refusal.
    #[must_use]
    pub const fn refusing_plain_http_at_tls_port(
        mut self,
        own_port: u16,
        tls_header: &'static str,
    ) -> Self {
        self.tls = Some(TlsRequirement::AtSamePort { port: own_port, header: tls_header });
        self
    }

    /// The same if TLS is optional: only a request whose `tls_header` says `required` is refused.
    #[must_use]
    pub const fn offering_tls(mut self, own_port: u16, tls_header: &'static str) -> Self {
        self.tls = Some(TlsRequirement::Optional { port: own_port, header: tls_header });
        self
    }

    /// Redirects browsers from `/` to `path`. For programs, `/` stays unknown.
    #[must_use]
    pub const fn with_home(mut self, path: &'static str) -> Self {
        self.home = Some(path);
        self
    }

    /// Lets the route `path` answer a browser's request for an unknown path in the same folder.
    #[must_use]
    pub const fn with_lost(mut self, path: &'static str) -> Self {
        self.lost = Some(path);
        self
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::extract::{Path, State};
    use axum::response::Response;
    use http::{Request, StatusCode};
    use http_body_util::BodyExt;

    use super::*;
    use crate::answer::{empty, json, plain, text};
    use crate::body::read_body;
    use crate::query::Query;

    fn api() -> Api {
        Routes::default()
            .get("/ping", async || plain(StatusCode::OK, "OK"))
            .get("/topics", async |State(topics): State<Vec<&'static str>>| json(&topics))
            .get("/config/{opt}", async |Path(opt): Path<String>| text(opt))
            .put("/config/{opt}", async |Path(opt): Path<String>, mut body: Body| {
                let value = read_body(&mut body, 10).await.unwrap();
                text([opt.as_bytes(), b"=", &value].concat())
            })
            .post("/topic/create", async |query: Query| {
                query.require("topic", "MISSING_ARG_TOPIC").map(|_| empty())
            })
            .get("/panic", async || -> Response { panic!("on purpose") })
            .with_state(vec!["a<b", "c"])
    }

    fn request(method: &str, uri: &str) -> Request<Body> {
        Request::builder().method(method).uri(uri).body(Body::from("ignored")).unwrap()
    }

    /// `status content-type|allow|location body` of an answer, absent headers as `-`.
    async fn ask(api: &Api, method: &str, uri: &str) -> String {
        let response = api.answer(&Remote("test".into()), request(method, uri)).await;
        let header = |name| match response.headers().get(name) {
            Some(value) => value.to_str().unwrap().to_owned(),
            None => "-".to_owned(),
        };
        let style = if header("x-nsq-content-type") == "nsq; version=1.0" { "V1" } else { "plain" };
        let head = format!(
            "{} {style} {} {} {}",
            response.status().as_u16(),
            header("content-type").split(';').next().unwrap(),
            header("allow"),
            header("location"),
        );
        let body = response.into_body().collect().await.unwrap().to_bytes();
        format!("{head} {}", String::from_utf8_lossy(&body))
    }

    #[tokio::test]
    async fn every_style_of_answer_has_its_headers() {
        let api = api();
        for (method, uri, want) in [
            ("GET", "/ping", "200 plain text/plain - - OK"),
            ("GET", "/topics", r#"200 V1 application/json - - ["a\u003cb","c"]"#),
            ("POST", "/topic/create?topic=", "200 V1 - - - "),
            (
                "POST",
                "/topic/create",
                r#"400 V1 application/json - - {"message":"MISSING_ARG_TOPIC"}"#,
            ),
            (
                "POST",
                "/topic/create?topic=%zz",
                r#"400 V1 application/json - - {"message":"INVALID_REQUEST"}"#,
            ),
            ("GET", "/panic", r#"500 V1 application/json - - {"message":"INTERNAL_ERROR"}"#),
            ("GET", "/config/log_level", "200 V1 text/plain - - log_level"),
            ("PUT", "/config/x", "200 V1 text/plain - - x=ignored"),
        ] {
            assert_eq!(ask(&api, method, uri).await, want, "{method} {uri}");
        }
    }

    #[tokio::test]
    async fn unknown_paths_and_wrong_methods_are_told_apart() {
        let api = api();
        let not_found = r#"404 V1 application/json - - {"message":"NOT_FOUND"}"#;
        for uri in ["/", "/topic", "/pin", "/ping/x", "/config", "/config/", "/config/a/b"] {
            for method in ["GET", "POST", "OPTIONS", "HEAD"] {
                assert_eq!(ask(&api, method, uri).await, not_found, "{method} {uri}");
            }
        }
        for (uri, allow) in [
            ("/ping", "GET, OPTIONS"),
            ("/topic/create", "OPTIONS, POST"),
            ("/config/x", "GET, OPTIONS, PUT"),
        ] {
            let wrong =
                format!(r#"405 V1 application/json {allow} - {{"message":"METHOD_NOT_ALLOWED"}}"#);
            assert_eq!(ask(&api, "DELETE", uri).await, wrong, "{uri}");
            assert_eq!(ask(&api, "HEAD", uri).await, wrong, "{uri}");
            let options = format!("200 plain - {allow} - ");
            assert_eq!(ask(&api, "OPTIONS", uri).await, options, "{uri}");
        }
    }

    #[tokio::test]
    async fn a_nearly_right_path_is_redirected_with_its_query() {
        let api = api();
        for (uri, to) in [
            ("/ping/", "/ping"),
            ("/PING", "/ping"),
            ("//ping", "/ping"),
            ("/x/../ping?a=1&b=%zz", "/ping?a=1&b=%zz"),
            ("/Config/Log%20Level/", "/config/Log%20Level"),
        ] {
            let answer = ask(&api, "GET", uri).await;
            assert!(answer.starts_with(&format!("301 plain text/html - {to} ")), "{uri}: {answer}");
        }
        let answer = ask(&api, "POST", "/topic//create/?topic=x").await;
        assert_eq!(answer, "307 plain - - /topic/create?topic=x ");
        assert!(ask(&api, "POST", "/ping/").await.starts_with("404"), "only for its own method");
    }

    #[tokio::test]
    async fn an_escaped_path_is_the_path() {
        let api = api();
        assert_eq!(ask(&api, "GET", "/%70ing").await, "200 plain text/plain - - OK");
        assert_eq!(ask(&api, "GET", "/config/a%20b").await, "200 V1 text/plain - - a b");
        assert_eq!(ask(&api, "GET", "/%zz").await, "400 plain text/plain - - 400 Bad Request");
    }

    #[tokio::test]
    async fn plain_http_is_refused_as_a_whole_where_tls_is_required() {
        let api = api().refusing_plain_http(4152);
        let refused =
            r#"403 V1 application/json - - {"message": "TLS_REQUIRED", "https_port": 4152}"#;
        for uri in ["/ping", "/nothing", "/ping/"] {
            assert_eq!(ask(&api, "GET", uri).await, refused, "{uri}");
        }
        let probe = Routes::default().probe("/health/live", async || text("OK")).open();
        let api = probe.with_state(()).refusing_plain_http(4152);
        assert!(ask(&api, "GET", "/health/live").await.starts_with("200 "));
    }

    #[tokio::test]
    async fn a_port_with_tls_names_itself_as_the_client_knows_it() {
        let api = api().refusing_plain_http_at_tls_port(4156, "x-tls");
        for (host, port) in [("lb:8443", 8443), ("[::1]:1", 1), ("lb", 80), ("a b", 4156)] {
            let mut request = request("GET", "/ping");
            request.headers_mut().insert(http::header::HOST, host.parse().unwrap());
            let response = api.answer(&Remote("test".into()), request).await;
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body, format!(r#"{{"message": "TLS_REQUIRED", "https_port": {port}}}"#));
        }
    }

    #[tokio::test]
    async fn two_servers_answer_as_one() {
        let other = Routes::default().get("/lookup", async || text("found")).with_state(());
        let api = api().merge(other);
        assert_eq!(ask(&api, "GET", "/lookup").await, "200 V1 text/plain - - found");
        assert_eq!(ask(&api, "GET", "/ping").await, "200 plain text/plain - - OK");
    }
}
