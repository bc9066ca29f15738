//! The pages.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use grapevine_admin::history::{Request, Scope};
use grapevine_admin::pages::{self, Action, Content, Filter, Frame, Wanted};
use grapevine_http::{ApiError, EVENT_STREAM, Presence, Query, forwarded_prefix, plain};
use grapevine_protocol::documents::{LetterKey, SeekDocument};
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::{Unanswered, query_of};
use grapevine_remote::survey;
use http::StatusCode;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};

use super::advice::advice_on;
use super::api::Names;
use super::caller::Caller;
use super::failure::Failure;
use super::history::HistoryOf;
use super::login::user;
use super::polls::Poll;
use super::subject::Subject;
use super::{Admin, live};

/// Scripts, styles and pictures may only come from this server. Other sites cannot frame a page to
/// make users press its buttons.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; frame-ancestors 'none'; \
                      base-uri 'none'";

/// The request for a page, as all handlers need it.
pub(super) struct Visit {
    pub(super) admin: Arc<Admin>,
    pub(super) caller: Caller,
    query: Query,
    /// The start of all links: the path that a proxy has taken away, and the base path.
    pub(super) base: String,
    /// The names of this server in the request.
    hosts: String,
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
        let base = format!("{}{}", forwarded_prefix(&parts.headers), admin.options.base_path);
        let hosts = ["host", "x-forwarded-host"].map(|name| parts.headers.get(name)?.to_str().ok());
        let hosts = Vec::from_iter(hosts.into_iter().flatten()).join(" ").replace(',', " ");
        Ok(Self { admin: admin.on_behalf_of(parts), caller, query, base, hosts, client })
    }
}

impl Visit {
    /// The metrics of a page, and its frame.
    pub(super) async fn poll(&self, subject: &Subject) -> (Poll, Frame) {
        let admin = &self.admin;
        let timeline = async {
            let history = subject.history(self.wanted().span)?;
            admin.polls.at(&history, admin).await.timeline()
        };
        let (poll, frame, timeline) =
            tokio::join!(admin.polls.at(subject, admin), self.frame(&[]), timeline);
        let missing = poll.found.iter().flat_map(|found| &found.missing);
        let silent = missing.clone().map(|it| it.address.clone()).collect();
        let missing = missing.map(ToString::to_string).collect();
        let recent = Arc::clone(&poll.recent);
        let json = match poll.found.iter().next().map(|found| &found.content) {
            // Only the other nodes know anything about one that does not answer.
            Some(Content::Node { own: None, .. }) => Subject::Nodes.json(),
            _ => subject.json(),
        };
        (poll, Frame { missing, silent, recent, timeline, json, ..frame })
    }

    /// What a page has around its content.
    pub(super) async fn frame(&self, missing: &[Unanswered]) -> Frame {
        let health = self.admin.polls.at(&Subject::Nodes, &self.admin).await.health();
        let number = |name| self.query.first(name).and_then(|it| it.parse().ok()).unwrap_or(0);
        Frame {
            base: self.base.clone(),
            hosts: self.hosts.clone(),
            health,
            clock: survey::clock(),
            may_change: self.caller.may_change,
            missing: missing.iter().map(ToString::to_string).collect(),
            silent: missing.iter().map(|it| it.address.clone()).collect(),
            done: self.query.first("done").and_then(Action::named),
            counts: SeekDocument {
                again: number("again"),
                dropped: number("dropped"),
                waiting: number("waiting"),
                timestamp: 0,
            },
            later: number("later"),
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
        let status = StatusCode::FORBIDDEN;
        let code = "MESSAGES_FORBIDDEN";
        if self.caller.may_change { Ok(()) } else { Err(ApiError { status, code }.into()) }
    }

    /// What the visitor looks for among messages. `kind` names the field of its own.
    fn filter(&self, kind: &str) -> Filter<'_> {
        let text = |name| self.query.first(name).unwrap_or_default();
        Filter { contains: text("contains"), kind: text(kind), id: text("id").trim() }
    }

    /// The page that `making` returns, or one about its failure.
    pub(super) async fn page(
        &self,
        making: impl Future<Output = Result<Response, Failure>>,
    ) -> Response {
        match making.await {
            Ok(page) => page,
            Err(failure) => self.problem(&failure).await,
        }
    }

    /// The page about a request that failed.
    async fn problem(&self, failure: &Failure) -> Response {
        let (status, (what, advice), missing) = match (failure.refusal(), failure) {
            (Some((status, code)), _) => {
                let (what, advice) = advice_on(code);
                (status, (what.to_owned(), advice), &[][..])
            }
            (None, Failure::Upstream { kind, errors }) => {
                let advice = "Check that its address is right and that it is running. This page \
                    works again as soon as one answers.";
                (failure.status(), (format!("No {kind} answers"), advice), &errors[..])
            }
            (None, _) => (failure.status(), (failure.message(), ""), &[][..]),
        };
        html(status, pages::problem(&self.frame(missing).await, &what, advice))
    }
}

pub(super) fn html(status: StatusCode, page: String) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-store"),
    ];
    (headers, plain(status, page)).into_response()
}

/// The page about `subject`, or its updates.
pub(super) async fn show(mut visit: Visit, subject: Subject) -> Response {
    if let Some(client) = visit.client.take() {
        return live::stream(visit, subject, client);
    }
    let (poll, frame) = visit.poll(&subject).await;
    match &*poll.found {
        Ok(found) => {
            // Scripts that watch NSQ's nsqadmin get 200 for each name.
            let is_unknown = found.content.is_unknown() && visit.admin.upstreams.gossip.is_some();
            let status = if is_unknown { StatusCode::NOT_FOUND } else { StatusCode::OK };
            html(status, found.content.page(&frame, &visit.wanted()))
        }
        Err(failure) => visit.problem(failure).await,
    }
}

/// The page for an address that has none.
pub(super) async fn lost(visit: Visit) -> Response {
    visit.problem(&ApiError::not_found("NO_PAGE").into()).await
}

/// `GET /channels`
pub(super) async fn channels(visit: Visit) -> Response {
    let Wanted { search, sort, .. } = visit.wanted();
    show(visit, Subject::Channels { search, sort }).await
}

/// `GET /`
pub(super) async fn topics(visit: Visit) -> Response {
    let wanted = visit.wanted();
    show(visit, Subject::Topics(wanted)).await
}

/// `GET /history`
pub(super) async fn history(visit: Visit) -> Response {
    let request = Request { scope: Scope::All, span: visit.wanted().span };
    show(visit, Subject::History(HistoryOf::new(request, None))).await
}

/// `GET /topics/<topic>`
pub(super) async fn topic(Path(names): Path<Names>, visit: Visit) -> Response {
    show(visit, Subject::Topic(names.topic)).await
}

/// `GET /topics/<topic>/<channel>`
pub(super) async fn channel(Path(names): Path<Names>, visit: Visit) -> Response {
    let (topic, name) = names.both();
    show(visit, Subject::Channel(topic, name)).await
}

/// `GET /topics/<topic>/<channel>/messages` and `GET /messages/<topic>`, for those who may change
/// things.
pub(super) async fn messages(Path(names): Path<Names>, visit: Visit) -> Response {
    let topic = names.topic;
    let kind = if names.channel.is_some() { "channel" } else { "topic" };
    let name = names.channel.unwrap_or_default();
    visit
        .page(async {
            visit.check_reader()?;
            let upstreams = &visit.admin.upstreams;
            let filter = visit.filter("state");
            let hosts = upstreams.hosts_of(&topic, Timeout::Page).await?;
            let nodes = Vec::from_iter(hosts.value.into_iter().map(|host| host.node));
            let path = format!("/{kind}/peek?{}", filtered(&topic, &name, "state", &filter));
            let searching = upstreams.messages(&nodes, &path, filter.is_search());
            let (found, sums) = tokio::join!(searching, visit.admin.queue(&topic, &name));
            let found = found?.after(hosts.missing);
            let sums = sums.unwrap_or_default();
            let all =
                i64::try_from(sums.waiting + sums.in_flight + sums.deferred).unwrap_or(i64::MAX);
            let frame = visit.frame(&found.missing).await;
            Ok(html(
                StatusCode::OK,
                pages::messages(&frame, &topic, &name, &found.value, all, &filter),
            ))
        })
        .await
}

/// The parameters with which a node finds what `filter` wants.
fn filtered(topic: &str, channel: &str, kind: &str, filter: &Filter<'_>) -> String {
    let Filter { contains, id, .. } = *filter;
    query_of(&[
        ("topic", topic),
        ("channel", channel),
        (kind, filter.kind),
        ("contains", contains),
        ("id", id),
    ])
}

/// `GET /nodes/<host:port>`
pub(super) async fn node(Path(address): Path<String>, visit: Visit) -> Response {
    show(visit, Subject::Node(address)).await
}

/// `GET /topics/<topic>/<channel>/dead`, for those who may change things.
pub(super) async fn letters(Path(names): Path<Names>, visit: Visit) -> Response {
    let (topic, name) = names.both();
    visit
        .page(async {
            visit.check_reader()?;
            let upstreams = &visit.admin.upstreams;
            let filter = visit.filter("reason");
            let hosts = upstreams.hosts_of_letters(&topic, &name).await?;
            let query = filtered(&topic, &name, "reason", &filter);
            let before = visit.query.first("before").and_then(LetterKey::parse);
            let found = upstreams.letters(&hosts.value, &query, before).await.after(hosts.missing);
            let frame = visit.frame(&found.missing).await;
            let known = visit.admin.known_channels(&topic, true).await;
            let is_deleted = known.is_some_and(|channels| !channels.contains(&name));
            let page =
                pages::letters(&frame, &topic, &name, &found.value, &filter, before, is_deleted);
            Ok(html(StatusCode::OK, page))
        })
        .await
}

/// `GET /policies`
pub(super) async fn policies(visit: Visit) -> Response {
    visit
        .page(async {
            let found = visit.admin.upstreams.policies().await?;
            let frame = visit.frame(&found.missing).await;
            Ok(html(StatusCode::OK, pages::policies(&frame, &found.value, None)))
        })
        .await
}

/// `GET /manual`
pub(super) async fn manual(visit: Visit) -> Response {
    html(StatusCode::OK, pages::manual(&visit.frame(&[]).await))
}

/// `GET /static/<asset>`
pub(super) async fn asset(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    let Some(asset) = pages::asset(&name) else {
        return plain(StatusCode::NOT_FOUND, "NOT_FOUND");
    };
    // `name` is one of the known assets, so the path stays in the folder.
    let own = match admin.options.static_dir() {
        Some(folder) => tokio::fs::read_to_string(folder.join(&name)).await.ok(),
        None => None,
    };
    let headers = [(CONTENT_TYPE, asset.content_type), (CACHE_CONTROL, "max-age=60")];
    (headers, plain(StatusCode::OK, own.unwrap_or_else(|| asset.text.to_owned()))).into_response()
}
