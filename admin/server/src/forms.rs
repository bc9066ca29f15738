//! The forms on the pages.

use axum::body::Body;
use axum::extract::Path;
use axum::response::Response;
use grapevine_admin::pages::{self, Action, Draft, Filter};
use grapevine_admin::words::segment;
use grapevine_auth::http_auth::lead_to;
use grapevine_config::check_new_policies;
use grapevine_http::{ApiError, Query, SingleValued, read_body};
use grapevine_protocol::documents::SeekDocument;
use grapevine_remote::policy_effects::{Effects, depths};
use grapevine_remote::servers::query_of;
use http::StatusCode;

use super::advice::advice_on;
use super::api::Names;
use super::changes::Change;
use super::failure::Failure;
use super::web::{Visit, html};

/// Maximum size of a form. The longest have the policies, or a message.
const FORM_BYTES_MAX: usize = 256 << 10;

type Answer = Result<Response, Failure>;

/// A form that a visitor has sent.
struct Form<'a> {
    visit: &'a Visit,
    fields: Query,
    action: Action,
}

impl<'a> Form<'a> {
    /// Reads a form with one of the `allowed` actions, if the caller may make changes.
    async fn read(visit: &'a Visit, mut body: Body, allowed: &[Action]) -> Result<Self, Failure> {
        let body = read_body(&mut body, FORM_BYTES_MAX).await;
        visit.caller.check_change()?;
        let body = body.map_err(|_| ApiError::too_large("INVALID_BODY"))?;
        let fields = std::str::from_utf8(&body).map_err(|_| ApiError::INVALID_REQUEST)?;
        let fields = Query::parse(Some(fields))?;
        // As text, different bodies that are not UTF-8 would become one message.
        if fields.first_bytes("body").is_some_and(|body| std::str::from_utf8(body).is_err()) {
            return Err(ApiError::INVALID_REQUEST.into());
        }
        let action = fields.first("action").and_then(Action::named);
        let action = action.filter(|action| allowed.contains(action));
        let action = action.ok_or(ApiError::bad_request("INVALID_ACTION"))?;
        let single_valued = match action {
            Action::Return | Action::Drop => SingleValued::AllBut(&["id", "ticked"]),
            _ => SingleValued::ALL,
        };
        if single_valued.repeated_in(&fields).is_some() {
            return Err(ApiError::bad_request("REPEATED_ARG").into());
        }
        Ok(Self { visit, fields, action })
    }

    /// A field; empty if it is missing.
    fn field(&self, name: &str) -> &str {
        self.fields.first(name).unwrap_or_default()
    }

    /// A text area. Browsers send each line break as CR LF.
    fn text(&self, name: &str) -> String {
        self.field(name).replace("\r\n", "\n")
    }

    /// Makes a change, then redirects to `back`. If a server failed, shows which ones.
    async fn make(&self, change: Change<'_>, back: &str) -> Answer {
        change.check()?;
        let visit = self.visit;
        let action = change.action;
        let report = visit.admin.change(&visit.caller, &change).await?;
        let later = report.later.len() as u64;
        if report.failed.is_empty() {
            let base = &visit.admin.options.base_path;
            let mark = if back.contains('?') { '&' } else { '?' };
            let mut to = format!("{base}{back}{mark}done={}", action.name());
            let SeekDocument { again, dropped, waiting, .. } = report.counts;
            let counts = [("again", again), ("dropped", dropped), ("waiting", waiting)];
            for (name, count) in counts.into_iter().chain([("later", later)]) {
                if count > 0 {
                    to += &format!("&{name}={count}");
                }
            }
            return Ok(lead_to(&to));
        }
        let failed = Vec::from_iter(report.failed.into_iter().map(|it| (it.address, it.reason)));
        let names = [Some(change.topic), change.channel, change.node].into_iter().flatten();
        let names = Vec::from_iter(names.filter(|name| !name.is_empty())).join(" / ");
        // A second try of these would hit messages that the first has not counted.
        let is_once =
            matches!(action, Action::Empty | Action::Seek | Action::Drop | Action::Publish);
        let again = (!is_once).then(|| self.fields.pairs());
        let what = format!("{} {names}", action.title());
        let back = format!("{}{back}", visit.base);
        let frame = visit.frame(&[]).await;
        let notice = action.partial_notice(&report.counts).or_else(|| Action::later_notice(later));
        let page =
            pages::outcome(&frame, &what, &report.done, notice.as_deref(), &failed, &back, again);
        Ok(html(StatusCode::OK, page))
    }

    /// Returns or drops the dead letters that the form selects.
    async fn letters(&self, topic: &str, channel: &str, back: &str) -> Answer {
        let filter = ["reason", "contains", "id"].map(|name| (name, self.field(name)));
        let ticked = self.fields.all("ticked").map(|both| both.split_once(' '));
        let (mut ids, shown): (Vec<_>, Vec<_>) = ticked.flatten().unzip();
        match (self.field("only"), &ids[..], self.action) {
            ("ticked", [], _) => return Err(ApiError::bad_request("NONE_TICKED").into()),
            ("ticked", ids, Action::Drop) => {
                let frame = self.visit.frame(&[]).await;
                let page = pages::drop_letters(&frame, [topic, channel], (ids, &shown), &filter);
                return Ok(html(StatusCode::OK, page));
            }
            ("ticked", ..) => {}
            _ if !self.field("letters").is_empty() => ids.push(self.field("letters")),
            _ => ids.extend(self.fields.all("id").filter(|id| !id.is_empty())),
        }
        let [reason, contains, _] = filter;
        let until = ("until", self.field("until"));
        let more = &query_of(&[reason, contains, until, ("id", &ids.join(","))]);
        let change = Change { more, ..Change::of(self.action, topic, Some(channel)) };
        let search = query_of(&filter);
        let mark = if search.is_empty() { "" } else { "?" };
        self.make(change, &format!("{back}/dead{mark}{search}")).await
    }

    /// Retries or cancels the jobs that the form selects, or counts them.
    async fn jobs(&self, topic: &str, channel: &str, back: &str) -> Answer {
        let filter = Filter { contains: self.field("contains"), id: self.field("id"), kind: "" };
        let more = &query_of(&[("contains", filter.contains), ("id", filter.id)]);
        let change = Change { more, ..Change::of(self.action, topic, Some(channel)) };
        let is_confirmed = self.field("preview").is_empty();
        let counted = self.field("counted").parse::<u64>().ok();
        if is_confirmed && counted.is_none() {
            return self.make(change, back).await;
        }
        change.check()?;
        let found = change.change_jobs(&self.visit.admin.upstreams, true).await?;
        // They were too many to name them, so the question is repeated if more have come.
        if is_confirmed && Some(found.counts.again + found.counts.dropped) <= counted {
            return self.make(change, back).await;
        }
        let frame = self.visit.frame(&found.failed).await;
        let counted = (&found.counts, found.counted_ids.as_deref());
        let page = pages::change_jobs(&frame, self.action, [topic, channel], &filter, counted);
        Ok(html(StatusCode::OK, page))
    }

    /// The page with what a replay would do.
    async fn preview(&self, change: Change<'_>, channel: &str) -> Answer {
        let upstreams = &self.visit.admin.upstreams;
        let oldest = Change { to: Some("oldest"), ..change };
        oldest.check()?;
        let counting = async {
            change.check()?;
            change.preview_seek(upstreams).await
        };
        let (found, oldest) = tokio::join!(counting, oldest.preview_seek(upstreams));
        let oldest = oldest.ok().map(|it| it.counts.timestamp).filter(|at| *at > 0);
        let (status, preview, missing) = match &found {
            Ok(found) => (StatusCode::OK, Ok(&found.counts), &found.failed[..]),
            Err(failure) => {
                let (status, code) = failure.refusal().ok_or_else(|| failure.clone())?;
                let (what, advice) = advice_on(code);
                (status, Err(format!("{what}. {advice}")), &[][..])
            }
        };
        let frame = self.visit.frame(missing).await;
        let preview = preview.as_ref().copied().map_err(String::as_str);
        Ok(html(
            status,
            pages::replay(&frame, change.topic, channel, self.field("to"), preview, oldest),
        ))
    }
}

/// `POST /topics/<topic>[/<channel>]`
pub(super) async fn queue(Path(names): Path<Names>, visit: Visit, body: Body) -> Response {
    use Action::{
        Cancel, Create, Delete, Drop, Empty, Make, Pause, Publish, Replicas, Retry, Return, Seek,
        Unpause,
    };
    let topic = &*names.topic;
    let of_path = names.channel.as_deref();
    visit
        .page(async {
            let allowed: &[Action] = match of_path {
                None => &[Create, Delete, Pause, Unpause, Empty, Publish, Replicas],
                Some(_) => {
                    &[Delete, Pause, Unpause, Empty, Seek, Return, Drop, Make, Retry, Cancel]
                }
            };
            let form = Form::read(&visit, body, allowed).await?;
            let action = form.action;
            let back = match (of_path, action) {
                (None, Delete) => "/".to_owned(),
                (None, _) | (_, Delete) => format!("/topics/{}", segment(topic)),
                (Some(channel), _) => format!("/topics/{}/{}", segment(topic), segment(channel)),
            };
            let channel = of_path.or(form.fields.first("channel").filter(|_| action == Create));
            let to = form.fields.first("to").filter(|_| action == Seek);
            let body = &form.text("body");
            let more = &query_of(&[("n", form.field("n")), ("id", form.field("id"))]);
            let change = Change { to, more, body, ..Change::of(action, topic, channel) };
            match (action, channel) {
                (Return | Drop, Some(channel)) => form.letters(topic, channel, &back).await,
                (Retry | Cancel, Some(channel)) => form.jobs(topic, channel, &back).await,
                (Seek, Some(channel)) if !form.field("preview").is_empty() => {
                    form.preview(change, channel).await
                }
                _ => form.make(change, &back).await,
            }
        })
        .await
}

/// `POST /nodes/<host:port>`
pub(super) async fn node(Path(node): Path<String>, visit: Visit, body: Body) -> Response {
    use Action::{Drain, Forget, Tombstone, Undrain};
    visit
        .page(async {
            let form = Form::read(&visit, body, &[Tombstone, Drain, Undrain, Forget]).await?;
            let change =
                Change { node: Some(&node), ..Change::of(form.action, form.field("topic"), None) };
            match form.action {
                Forget => form.make(change, "/nodes").await,
                _ => form.make(change, &format!("/nodes/{}", segment(&node))).await,
            }
        })
        .await
}

/// `POST /lookup`: creates a topic.
pub(super) async fn create(visit: Visit, body: Body) -> Response {
    visit
        .page(async {
            let form = Form::read(&visit, body, &[Action::Create]).await?;
            let topic = form.field("topic");
            let channel = Some(form.field("channel"));
            let change = Change::of(form.action, topic, channel.filter(|name| !name.is_empty()));
            let change = Change { needs_node: true, ..change };
            form.make(change, &format!("/topics/{}", segment(topic))).await
        })
        .await
}

/// `POST /policies`. A text that is refused stays in the editor. So does one that may drop
/// messages, until the visitor has read which, and sends it again.
pub(super) async fn policies(visit: Visit, body: Body) -> Response {
    const CHANGED: &str = "Not saved: the policies have changed since you opened this page. The \
        current ones are shown below. Save again to replace them.";
    visit
        .page(async {
            let form = Form::read(&visit, body, &[Action::Policy]).await?;
            let found = visit.admin.upstreams.policies().await?;
            let (node, newest) =
                found.value.first().ok_or(ApiError::not_found("NODE_NOT_FOUND"))?;
            let is_removal = form.field("remove") == "all";
            let text = if is_removal { newest.text.clone() } else { form.text("text") };
            let checksum = crc32c::crc32c(text.as_bytes()).to_string();
            let mut warned_of = None;
            let (status, why) = match check_new_policies(&text) {
                _ if form.field("version") != newest.version.to_string() => {
                    (StatusCode::CONFLICT, CHANGED.to_owned())
                }
                Err(why) if !is_removal => (StatusCode::BAD_REQUEST, format!("Not saved: {why}")),
                _ => {
                    // The question before a removal has warned already.
                    let mut risk = None;
                    if !is_removal && form.field("warned_of") != checksum {
                        let nodes = Vec::from_iter(found.value.iter().map(|(it, _)| it.clone()));
                        let (depths, _) = depths(&visit.admin.upstreams.servers, &nodes).await;
                        risk = Effects::of(&newest.text, &text, &depths).risk();
                    }
                    if let Some(risk) = risk {
                        warned_of = Some(checksum.as_str());
                        let uncounted = visit.frame(&found.missing).await.uncounted(None);
                        let warning = uncounted.map(|text| text + " ").unwrap_or_default();
                        let why =
                            format!("Not saved yet: {risk}. {warning}Save again to allow that.");
                        (StatusCode::OK, why)
                    } else {
                        let body = if is_removal { "" } else { &text };
                        let change =
                            Change { node: Some(node), body, ..Change::of(form.action, "", None) };
                        match form.make(change, "/policies").await {
                            Ok(page) => return Ok(page),
                            Err(failure) => {
                                (failure.status(), format!("Not saved: {}", failure.message()))
                            }
                        }
                    }
                }
            };
            let frame = visit.frame(&found.missing).await;
            let draft = Draft { text: &text, why: &why, warned_of };
            Ok(html(status, pages::policies(&frame, &found.value, Some(draft))))
        })
        .await
}
