//! The parts that all pages share: head, navigation, notices.

use std::sync::Arc;

use grapevine_protocol::VERSION;
use grapevine_protocol::documents::SeekDocument;
use maud::{DOCTYPE, Html, html};

use super::action::Action;
use super::graphs::Graphs;
use super::login::User;
use super::troubles::About;
use crate::health::Health;
use crate::history::Timeline;
use crate::sums::Recent;
use crate::words::{Clock, counted, segment};

/// Most servers that are named because they did not answer; more are only counted.
const MISSING_MAX: usize = 10;

/// The data that all pages share.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    /// `-base-path`; empty for `/`, otherwise with a slash at its start only.
    pub base: String,
    /// Whether the visitor may change anything.
    pub may_change: bool,
    /// Servers that did not answer, one line each.
    pub missing: Vec<String>,
    /// The addresses of those servers.
    pub silent: Vec<String>,
    /// The action that the visitor has just done.
    pub done: Option<Action>,
    /// What that action has done to messages.
    pub counts: SeekDocument,
    /// The number of nodes that are down, and will apply that action when they are back.
    pub later: u64,
    /// Graphite's pictures of the last day, if there are any.
    pub graphs: Option<Graphs>,
    /// The recent values of this page's metrics.
    pub recent: Arc<Recent>,
    /// The last hour or day of the page's topic, channel or node.
    pub timeline: Option<Arc<Timeline>>,
    /// Whether only the part that changes is wanted, to refresh an open page.
    pub is_refresh: bool,
    /// The visitor; `None` if this server has no login.
    pub user: Option<User>,
    /// The state of the cluster; `None` if the visitor may not see it, or no server answers.
    pub health: Option<Arc<Health>>,
    /// The time of the page.
    pub clock: Clock,
    /// The path of the page's metrics as JSON, below the base path.
    pub json: Option<String>,
    /// The hosts that the request names. Forms of a browser that shows another one are refused.
    pub hosts: String,
}

/// The entry of the navigation that a page belongs to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Tab {
    Overview,
    Topics,
    Channels,
    Nodes,
    Policies,
}

impl Frame {
    /// An address below the base path. Each part is one segment.
    pub(super) fn link(&self, parts: &[&str]) -> String {
        let parts = parts.iter().map(|part| format!("/{}", segment(part)));
        format!("{}{}", self.base, parts.collect::<String>())
    }

    /// The address of the first page.
    pub(super) fn home(&self) -> &str {
        if self.base.is_empty() { "/" } else { &self.base }
    }

    /// The address of the list of topics, which is on the first page.
    fn topics(&self) -> String {
        format!("{}#topics", self.home())
    }

    /// Links to the list of topics, and to the topic and the channel in `path`.
    pub(super) fn trail(&self, path: &[&str]) -> Html {
        html! {
            p class="eyebrow" {
                a href=(self.topics()) { "Topics" }
                @for (at, name) in path.iter().enumerate() {
                    a href=(self.link(&[&["topics"], &path[..=at]].concat())) { (name) }
                }
            }
        }
    }

    /// Links to the views of the nodes. `current`: the path of this one.
    pub(super) fn views_of_nodes(&self, current: &str) -> Html {
        let views = [
            ("nodes", "All nodes"),
            ("cluster", "Who sees whom"),
            ("copies", "Replicas"),
            ("history", "History"),
        ];
        html! {
            nav class="looks" aria-label="Views of the nodes" {
                @for (path, name) in views {
                    a href=(self.link(&[path])) aria-current=[(path == current).then_some("page")] {
                        (name)
                    }
                }
            }
        }
    }

    /// A page that the browser refreshes.
    pub(super) fn page(&self, tab: Tab, about: About<'_>, title: &str, body: &Html) -> String {
        // An element of its own, so that the others keep their places when a notice appears.
        let body = html! { div { (self.troubles(about)) (self.missing()) } (body) };
        match self.is_refresh {
            true => body.into_string(),
            false => {
                let age = html! { p id="age" class="notice bad" role="status" hidden {} };
                self.any_page(Some(tab), title, &html! { (age) div id="live" { (body) } })
            }
        }
    }

    /// A page that the browser does not refresh.
    pub(super) fn still_page(&self, tab: Option<Tab>, title: &str, body: &Html) -> String {
        // It would go on saying that all is well when that is no longer so.
        let is_well = self.health.as_ref().is_some_and(|health| health.is_well);
        let body =
            html! { @if !is_well { (self.troubles(About::Nothing)) } (self.missing()) (body) };
        self.any_page(tab, title, &body)
    }

    fn any_page(&self, tab: Option<Tab>, title: &str, body: &Html) -> String {
        let tabs = [
            (Tab::Overview, "Overview", self.home().to_owned()),
            (Tab::Topics, "Topics", self.topics()),
            (Tab::Channels, "Channels", self.link(&["channels"])),
            (Tab::Nodes, "Nodes", self.link(&["nodes"])),
            (Tab::Policies, "Policies", self.link(&["policies"])),
        ];
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (title) " \u{b7} Grapevine" }
                    link rel="icon" href=(self.link(&["static", "favicon.svg"]));
                    link rel="stylesheet" href=(self.link(&["static", "admin.css"]));
                    link rel="stylesheet" href=(self.link(&["static", "charts.css"]));
                    script defer src=(self.link(&["static", "admin.js"])) {}
                    script defer src=(self.link(&["static", "charts.js"])) {}
                }
                body {
                    a class="skip" href="#main" { "Skip to the content" }
                    header class="top" {
                        a class="brand" href=(self.home()) { "Grapevine" }
                        nav aria-label="Main" {
                            @for (of, name, href) in &tabs {
                                a href=(href) aria-current=[(tab == Some(*of)).then_some("page")] {
                                    (name)
                                }
                            }
                        }
                        span id="hands" {}
                        (self.user())
                    }
                    main id="main" {
                        p id="proxy" class="notice bad" data-hosts=(self.hosts) hidden {
                            "Actions will be refused, because the proxy in front of this page does \
                             not pass on the Host header. In nginx, add "
                            code { "proxy_set_header Host $http_host;" }
                        }
                        (self.done())
                        (body)
                    }
                    (self.footer())
                }
            }
        };
        page.into_string()
    }

    fn footer(&self) -> Html {
        html! { footer {
            "nsqadmin v" (VERSION) " \u{b7} "
            @if let Some(json) = &self.json {
                a href=(format!("{}{json}", self.base)) { "this page as JSON" } " \u{b7} "
            }
            a href=(self.link(&["manual"])) { "manual" }
        } }
    }

    /// A notice about the action that the visitor has just done.
    fn done(&self) -> Html {
        let Some(done) = self.done else { return html! {} };
        let left_out = self.missing_nodes(None).sentence("This leaves out");
        html! { p class="notice good" role="status" {
            (done.notice(&self.counts))
            @if let Some(later) = Action::later_notice(self.later) { " " b { (later) } }
            @else if let Some(text) = left_out.filter(|_| done.asks_each_node()) {
                " " b { (text) }
            }
        } }
    }

    /// A notice that names the servers without an answer.
    fn missing(&self) -> Html {
        let more = self.missing.len().saturating_sub(MISSING_MAX);
        html! {
            @if !self.missing.is_empty() {
                div class="notice bad" role="status" {
                    p { b { "These servers did not answer, so their statistics are missing." } }
                    ul {
                        @for line in self.missing.iter().take(MISSING_MAX) { li { (line) } }
                        @if more > 0 { li { "and " (more) " more" } }
                    }
                }
            }
        }
    }
}

/// `3 nodes` as a heading; `No nodes` for none.
pub(super) fn headline(number: usize, what: &str) -> String {
    if number == 0 { format!("No {what}s") } else { counted(number, what) }
}

/// A word whose meaning appears when it is pointed at, tapped or focused.
pub(super) fn term(word: &str, meaning: &str) -> Html {
    let id = format!("about-{}", word.to_lowercase().replace(' ', "-"));
    html! {
        span class="term" {
            button type="button" aria-describedby=(id) { (word) }
            span id=(id) role="tooltip" { (meaning) }
        }
    }
}

/// A static file that pages need.
#[derive(Clone, Copy, Debug)]
pub struct Asset {
    /// Its `Content-Type`.
    pub content_type: &'static str,
    /// Its content.
    pub text: &'static str,
}

/// The file with this name, if there is one.
pub fn asset(name: &str) -> Option<Asset> {
    let (content_type, text) = match name {
        "admin.css" => ("text/css; charset=utf-8", include_str!("assets/admin.css")),
        "admin.js" => ("text/javascript; charset=utf-8", include_str!("assets/admin.js")),
        "charts.css" => ("text/css; charset=utf-8", include_str!("assets/charts.css")),
        "charts.js" => ("text/javascript; charset=utf-8", include_str!("assets/charts.js")),
        "favicon.svg" => ("image/svg+xml", include_str!("assets/favicon.svg")),
        _ => return None,
    };
    Some(Asset { content_type, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_users_call_things_stays_text() {
        let frame = Frame {
            base: "/adm".to_owned(),
            missing: vec!["<script>alert(1)</script>".to_owned()],
            ..Frame::default()
        };
        let page = frame.page(Tab::Topics, About::All, "<b>", &html! { p { "x" } });
        assert!(!page.contains("<script>alert") && !page.contains("<b>\u{20}"), "{page}");
        assert!(page.contains("&lt;script&gt;alert(1)"), "{page}");
        assert!(page.contains("href=\"/adm/static/admin.css\""), "{page}");
        assert_eq!(frame.link(&["topics", "a#b/c"]), "/adm/topics/a%23b%2Fc");
        assert_eq!((frame.home(), Frame::default().home()), ("/adm", "/"));
    }
}
