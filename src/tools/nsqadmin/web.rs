//! The pages, and the forms on them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use grapevine_admin::pages::{self, Action, Frame, Wanted};
use grapevine_http::{ApiError, EVENT_STREAM, Presence, Query, plain, read_body};
use grapevine_protocol::documents::SeekDocument;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, LOCATION};
use http::{HeaderName, HeaderValue, StatusCode};

use super::api::Names;
use super::caller::Caller;
use super::changes::Change;
use super::failure::Failure;
use super::login::user;
use super::subject::Subject;
use super::upstreams::Patience;
use super::{Admin, live};
use crate::node::wall_ns;
use crate::tools::servers::{Unanswered, escaped};

/// Maximum size of a form, which has an action and names.
const FORM_BYTES_MAX: usize = 16 << 10;

/// Maximum age of the figures on a page that is opened.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Scripts, styles and pictures may only come from this server. Other sites cannot frame a page to
/// make users press its buttons.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
);

/// The request for a page, as all handlers need it.
pub(super) struct Visit {
    pub(super) admin: Arc<Admin>,
    caller: Caller,
    query: Query,
    /// Set if the page is already open and asks for updates.
    client: Option<Presence>,
}

impl axum::extract::FromRequestParts<Arc<Admin>> for Visit {
    type Rejection = ApiError;

    async fn from_request_parts(
        parts: &mut http::request::Parts,
        admin: &Arc<Admin>,
    ) -> Result<Self, ApiError> {
        let caller = Caller::from_request_parts(parts, admin).await?;
        let query = Query::from_request_parts(parts, admin).await?;
        let accepted = parts.headers.get(ACCEPT);
        let client = match accepted.is_some_and(|kind| kind == EVENT_STREAM) {
            true => Presence::from_request_parts(parts, admin).await.ok(),
            false => None,
        };
        Ok(Self { admin: admin.on_behalf_of(parts), caller, query, client })
    }
}

impl Visit {
    pub(super) fn frame(&self, missing: &[Unanswered]) -> Frame {
        let number = |name| self.query.first(name).and_then(|it| it.parse().ok()).unwrap_or(0);
        Frame {
            base: self.admin.options.base_path.clone(),
            may_change: self.caller.may_change,
            missing: missing.iter().map(ToString::to_string).collect(),
            done: self.query.first("done").and_then(Action::named),
            counts: SeekDocument {
                again: number("again"),
                dropped: number("dropped"),
                waiting: number("waiting"),
                timestamp: 0,
            },
            user: self.caller.visitor.as_ref().map(user),
            graphs: self.admin.graphite.as_ref().map(|found| found.graphs(&self.admin.options)),
            ..Frame::default()
        }
    }

    pub(super) fn wanted(&self) -> Wanted {
        Wanted::of(&self.query)
    }

    /// Checks that the visitor may read messages.
    fn check_reader(&self) -> Result<(), Failure> {
        let (status, code) = (StatusCode::FORBIDDEN, "MESSAGES_FORBIDDEN");
        if self.caller.may_change { Ok(()) } else { Err(ApiError { status, code }.into()) }
    }

    /// The page about a request that failed.
    fn problem(&self, failure: &Failure) -> Response {
        let (what, advice, missing) = match failure {
            Failure::Upstream { kind, errors } => (
                format!("No {kind} answers"),
                "Is its address right, and does it run? The page works again as soon as one does.",
                errors.as_slice(),
            ),
            Failure::Refused(error) => {
                (advice_on(error.code).0.to_owned(), advice_on(error.code).1, &[][..])
            }
            Failure::NoJson(why) => (why.clone(), "", &[][..]),
        };
        html(failure.status(), pages::problem(&self.frame(missing), &what, advice))
    }
}

/// The meaning of an error code for a person, and advice.
fn advice_on(code: &'static str) -> (&'static str, &'static str) {
    const NAMES: &str = "A name has 1 to 64 letters, digits, dots, dashes and underscores, and may \
                         end in #ephemeral.";
    match code {
        "FORBIDDEN" => (
            "You may not change anything",
            "Those who may are named by -admin-user, and the proxy in front of this page says who \
             you are.",
        ),
        "CROSS_SITE_REQUEST" => (
            "Another site has sent this",
            "Nothing was changed. If you have pressed a button of these pages, the proxy in front \
             of them must pass on the header Host, or send X-Forwarded-Host.",
        ),
        "INVALID_TOPIC" => ("That is no name of a topic", NAMES),
        "INVALID_CHANNEL" => ("That is no name of a channel", NAMES),
        "INVALID_PLACE" => (
            "That is no place in a topic",
            "Write oldest, newest, how long ago (90m), a time like 2026-01-15T08:00:00Z, or the id \
             of a message.",
        ),
        "MESSAGE_NOT_FOUND" => ("No node has a message with this id", "Nothing was changed."),
        "TIME_IS_IN_THE_FUTURE" => {
            ("That time is still to come", "Nothing was changed. Z at its end means UTC.")
        }
        "TOPIC_HAS_COPIES" => ("A topic with copies cannot go back", "Nothing was changed."),
        "EPHEMERAL_HAS_NO_PAST" => ("An ephemeral channel cannot go back", "Nothing was changed."),
        "MESSAGES_FORBIDDEN" => (
            "You may not read messages",
            "Only those who may change things may look into channels.",
        ),
        "TOPIC_NOT_FOUND" => ("There is no such topic", "It may have been deleted meanwhile."),
        "CHANNEL_NOT_FOUND" => ("There is no such channel", "It may have been deleted meanwhile."),
        "NODE_NOT_FOUND" => {
            ("There is no such node", "No lookup lists it: it has left, or is down.")
        }
        _ => (code, "The request was not understood."),
    }
}

pub(super) fn html(status: StatusCode, page: String) -> Response {
    let mut response = plain(status, page);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(HeaderName::from_static("content-security-policy"), POLICY);
    headers.insert(
        HeaderName::from_static("x-content-type-options"),
        HeaderValue::from_static("nosniff"),
    );
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The page about `subject`, or its updates.
pub(super) async fn show(mut visit: Visit, subject: Subject) -> Response {
    if let Some(client) = visit.client.take() {
        return live::stream(visit, subject, client);
    }
    let admin = &visit.admin;
    let look = admin.looks.at(&subject, AGE_MAX, admin).await;
    match &*look.found {
        Ok(found) => {
            let frame = Frame { past: look.past, ..visit.frame(&found.missing) };
            html(StatusCode::OK, found.content.page(&frame, &visit.wanted()))
        }
        Err(failure) => visit.problem(failure),
    }
}

/// `GET /`
pub(super) async fn topics(visit: Visit) -> Response {
    let wanted = visit.wanted();
    show(visit, Subject::Topics(wanted)).await
}

/// `GET /topics/<topic>`
pub(super) async fn topic(Path(name): Path<String>, visit: Visit) -> Response {
    show(visit, Subject::Topic(name)).await
}

/// `GET /topics/<topic>/<channel>`
pub(super) async fn channel(Path((topic, name)): Path<(String, String)>, visit: Visit) -> Response {
    show(visit, Subject::Channel(topic, name)).await
}

/// `GET /topics/<topic>/<channel>/messages`, for those who may change things.
pub(super) async fn messages(
    Path((topic, name)): Path<(String, String)>,
    visit: Visit,
) -> Response {
    let shown = async {
        visit.check_reader()?;
        let upstreams = &visit.admin.upstreams;
        let hosts = upstreams.hosts_of(&topic, Patience::Page).await?;
        let nodes: Vec<String> = hosts.value.into_iter().map(|host| host.node).collect();
        let found = upstreams.messages(&nodes, &topic, &name).await?.after(hosts.missing);
        let page = pages::messages(&visit.frame(&found.missing), (&topic, &name), &found.value);
        Ok(html(StatusCode::OK, page))
    };
    shown.await.unwrap_or_else(|failure| visit.problem(&failure))
}

/// `GET /nodes/<host:port>`
pub(super) async fn node(Path(address): Path<String>, visit: Visit) -> Response {
    show(visit, Subject::Node(address)).await
}

/// `GET /topics/<topic>/<channel>/dead`, for those who may change things.
pub(super) async fn letters(Path((topic, name)): Path<(String, String)>, visit: Visit) -> Response {
    let shown = async {
        visit.check_reader()?;
        let upstreams = &visit.admin.upstreams;
        let hosts = upstreams.hosts_of(&topic, Patience::Page).await?;
        let nodes: Vec<String> = hosts.value.into_iter().map(|host| host.node).collect();
        let found = upstreams.letters(&nodes, &topic, &name).await.after(hosts.missing);
        let (frame, channel) = (visit.frame(&found.missing), (&*topic, &*name));
        Ok(html(StatusCode::OK, pages::letters(&frame, channel, &found.value, wall_ns())))
    };
    shown.await.unwrap_or_else(|failure: Failure| visit.problem(&failure))
}

/// `GET /policies`
pub(super) async fn policies(visit: Visit) -> Response {
    let shown = async {
        let upstreams = &visit.admin.upstreams;
        let nodes = upstreams.nodes(Patience::Page).await?;
        let names: Vec<String> = nodes.value.into_iter().map(|row| row.address).collect();
        let found = upstreams.policies(&names).await?.after(nodes.missing);
        Ok::<_, Failure>(html(
            StatusCode::OK,
            pages::policies(&visit.frame(&found.missing), &found.value),
        ))
    };
    shown.await.unwrap_or_else(|failure| visit.problem(&failure))
}

/// `GET /static/<asset>`
pub(super) async fn asset(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    let Some(asset) = pages::asset(&name) else {
        return plain(StatusCode::NOT_FOUND, "NOT_FOUND");
    };
    // `name` is one of the known assets, so the path stays in the folder.
    let own = admin.options.static_dir().map(|folder| folder.join(&name));
    let text = match own {
        Some(file) => {
            tokio::fs::read_to_string(file).await.unwrap_or_else(|_| asset.text.to_owned())
        }
        None => asset.text.to_owned(),
    };
    let mut response = plain(StatusCode::OK, text);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(asset.content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=60"));
    response
}

/// Reads the fields of a form, if the caller may make changes.
async fn form(visit: &Visit, mut body: Body) -> Result<Query, Failure> {
    let body = read_body(&mut body, FORM_BYTES_MAX).await;
    visit.caller.check_change()?;
    let body = body.map_err(|_| ApiError::too_large("INVALID_BODY"))?;
    let fields = std::str::from_utf8(&body).map_err(|_| ApiError::INVALID_REQUEST)?;
    Ok(Query::parse(Some(fields))?)
}

/// Makes a change, then redirects to `back`. If a server failed, shows which ones.
async fn make(visit: &Visit, change: Change<'_>, back: &str) -> Result<Response, Failure> {
    let report = visit.admin.change(&visit.caller, &change).await?;
    let base = &visit.admin.options.base_path;
    if report.failed.is_empty() {
        let mut to = format!("{base}{back}?done={}", change.action.name());
        let SeekDocument { again, dropped, waiting, .. } = report.counts;
        for (name, count) in [("again", again), ("dropped", dropped), ("waiting", waiting)] {
            if count > 0 {
                to += &format!("&{name}={count}");
            }
        }
        let mut response = plain(StatusCode::SEE_OTHER, "");
        let to = HeaderValue::try_from(to).map_err(|_| ApiError::INTERNAL_ERROR)?;
        response.headers_mut().insert(LOCATION, to);
        return Ok(response);
    }
    let failed: Vec<_> =
        report.failed.into_iter().map(|error| (error.address, error.reason)).collect();
    let what = match change.channel {
        Some(channel) => format!("{} {} / {channel}", change.action.title(), change.topic),
        None => format!("{} {}", change.action.title(), change.topic),
    };
    let page =
        pages::outcome(&visit.frame(&[]), &what, &report.done, &failed, &format!("{base}{back}"));
    Ok(html(StatusCode::OK, page))
}

/// The action that a form names, if the page has it.
fn action(fields: &Query, allowed: &[Action]) -> Result<Action, ApiError> {
    let action = fields.first("action").and_then(Action::named);
    let action = action.filter(|action| allowed.contains(action));
    action.ok_or(ApiError::bad_request("INVALID_ACTION"))
}

/// `POST /topics/<topic>[/<channel>]`
pub(super) async fn change(Path(names): Path<Names>, visit: Visit, body: Body) -> Response {
    use Action::{Create, Delete, Empty, Pause, Return, Seek, Unpause};
    let (topic, of_path) = (&*names.topic, names.channel.as_deref());
    let changed = async {
        let fields = form(&visit, body).await?;
        let action = match of_path {
            None => action(&fields, &[Create, Delete, Pause, Unpause, Empty])?,
            Some(_) => action(&fields, &[Delete, Pause, Unpause, Empty, Seek, Return])?,
        };
        let channel = of_path.or(fields.first("channel").filter(|_| action == Create));
        let to = fields.first("to").filter(|_| action == Seek);
        let change = Change { to, ..Change::of(action, topic, channel) };
        change.check()?;
        if let Some((to, channel)) = to.zip(channel).filter(|_| fields.first("preview").is_some()) {
            let found = change.seek(&visit.admin.upstreams, true).await?;
            let frame = visit.frame(&found.failed);
            let page = pages::replay(&frame, (topic, channel), to, &found.counts);
            return Ok(html(StatusCode::OK, page));
        }
        let back = match (of_path, action) {
            (None, Delete) => "/".to_owned(),
            (None, _) | (_, Delete) => format!("/topics/{}", escaped(topic)),
            (Some(channel), _) => format!("/topics/{}/{}", escaped(topic), escaped(channel)),
        };
        make(&visit, change, &back).await
    };
    changed.await.unwrap_or_else(|failure| visit.problem(&failure))
}

/// `POST /nodes/<host:port>`: removes a topic from a node.
pub(super) async fn change_node(Path(node): Path<String>, visit: Visit, body: Body) -> Response {
    let changed = async {
        let fields = form(&visit, body).await?;
        let action = action(&fields, &[Action::Tombstone])?;
        let topic = fields.require("topic", "INVALID_TOPIC")?;
        let change = Change { action, topic, channel: None, node: Some(&node), to: None };
        change.check()?;
        make(&visit, change, &format!("/nodes/{}", escaped(&node))).await
    };
    changed.await.unwrap_or_else(|failure| visit.problem(&failure))
}

/// `POST /lookup`: creates a topic.
pub(super) async fn create(visit: Visit, body: Body) -> Response {
    let changed = async {
        let fields = form(&visit, body).await?;
        let action = action(&fields, &[Action::Create])?;
        let topic = fields.require("topic", "INVALID_TOPIC")?;
        let channel = fields.first("channel").filter(|channel| !channel.is_empty());
        let change = Change::of(action, topic, channel);
        change.check()?;
        make(&visit, change, &format!("/topics/{}", escaped(topic))).await
    };
    changed.await.unwrap_or_else(|failure| visit.problem(&failure))
}
