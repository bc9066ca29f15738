//! What is wrong, at the top of each page.

use std::collections::BTreeSet;

use maud::{Html, html};

use super::frame::Frame;
use super::remedies::{Remedy, remedy};
use crate::health::{Kind, Level, Problem, Trouble};
use crate::words::{count, counted};

/// Most problems in a list, and most lines that are folded below one. The pages of channels and
/// nodes have the others.
const SHOWN_MAX: usize = 12;

/// The troubles that a page lists. Of the others it names the worst.
#[derive(Clone, Copy, Debug)]
pub(super) enum About<'a> {
    All,
    Nothing,
    Nodes,
    Node(&'a str),
    /// A topic with its channels, or one channel.
    Queue(&'a str, Option<&'a str>),
}

impl About<'_> {
    fn covers(self, trouble: &Trouble) -> bool {
        match self {
            Self::All => true,
            Self::Nothing => false,
            Self::Nodes => trouble.topic.is_empty(),
            Self::Node(name) => trouble.nodes.iter().any(|node| node == name),
            Self::Queue(topic, channel) => trouble.is_of_queue(topic, channel),
        }
    }
}

const fn class(level: Level) -> &'static str {
    match level {
        Level::Error => "error",
        Level::Warning => "warning",
        Level::Notice => "info",
    }
}

const fn label(level: Level) -> &'static str {
    match level {
        Level::Error => "Error",
        Level::Warning => "Warning",
        Level::Notice => "Notice",
    }
}

/// A text whose commands are between backticks.
fn with_code(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A tag beside a name. A pause has a tag of its own.
pub(super) fn tag(kind: Option<Kind>) -> Html {
    html! {
        @if let Some(kind) = kind.filter(|kind| *kind != Kind::Paused) {
            " " span class={ "tag " (class(kind.level())) } { (kind.tag()) }
        }
    }
}

impl Frame {
    /// The tag of the worst trouble of a topic and its channels, or of one channel.
    pub(super) fn tag_of(&self, topic: &str, channel: Option<&str>) -> Html {
        let mut all = self.health.iter().flat_map(|health| &health.troubles);
        tag(all.find(|it| it.is_of_queue(topic, channel)).map(|it| it.kind))
    }

    /// The health of the cluster. Its first line is always the worst trouble.
    pub(super) fn troubles(&self, about: About<'_>) -> Html {
        let Some(health) = &self.health else { return html! {} };
        let problems = Problem::all_of(&health.troubles);
        let is_shown = |problem: &Problem<'_>| {
            about.covers(problem.cause())
                || problem.consequences().iter().any(|it| about.covers(it))
        };
        let all = problems.iter().enumerate();
        let shown = all.filter(|(index, it)| *index == 0 || is_shown(it)).take(SHOWN_MAX);
        let shown = Vec::from_iter(shown.map(|(_, it)| it));
        let more = problems.len() - shown.len();
        // On a phone, all lines but the first are folded.
        let (first, others) = shown.split_at(usize::from(!health.is_well).min(shown.len()));
        let folded = if health.is_well { "notice" } else { "other problem" };
        html! { section class="health" aria-label="Health of the cluster" {
            ul {
                @if health.is_well {
                    li class="well" { "All is well on " (counted(health.nodes.len(), "node")) "." }
                }
                @for problem in first { (self.problem(problem, about)) }
            }
            @if !others.is_empty() {
                details {
                    summary { (counted(others.len(), folded)) }
                    ul { @for problem in others { (self.problem(problem, about)) } }
                }
            }
            @if more > 0 {
                p class="more" {
                    @if matches!(about, About::All) {
                        "There " (if more == 1 { "is " } else { "are " })
                        (counted(more, "more problem")) ". See the "
                        a href=(self.link(&["channels"])) { "channels" } " and "
                        a href=(self.link(&["nodes"])) { "nodes" } "."
                    } @else { a href=(self.home()) { (counted(more, "more problem")) } }
                }
            }
        } }
    }

    fn problem(&self, problem: &Problem<'_>, about: About<'_>) -> Html {
        let trouble = problem.cause();
        let remedy = remedy(self, trouble, about.covers(trouble));
        let advice = remedy.as_ref().map_or(trouble.advice.as_str(), |it| it.advice);
        // With this key, a refresh cannot turn an open question into one about another trouble.
        let subject =
            if trouble.topic.is_empty() { trouble.nodes.join(" ") } else { String::new() };
        let key =
            format!("{} {}/{} {subject}", trouble.kind.name(), trouble.topic, trouble.channel);
        html! { li class=(class(trouble.level)) data-row=[remedy.is_some().then_some(key)] {
            span class="level" { (label(trouble.level)) }
            div class="what" {
                a href=(self.link_of(trouble)) { (with_code(&trouble.text)) }
                @if trouble.level < Level::Notice { small { (with_code(advice)) } }
            }
            @if let Some(Remedy { buttons, .. }) = remedy { div class="remedy" { (buttons) } }
            @if trouble.kind == Kind::Split || trouble.may_be_partition {
                @let to = self.link(&["lookup"]) + "#reach";
                div class="folded" { a href=(to) { "See who reaches whom" } }
            }
            (self.details(trouble))
            (self.consequences(problem))
        } }
    }

    /// The line of each node, folded below the trouble that sums them up.
    fn details(&self, trouble: &Trouble) -> Html {
        let shown = Vec::from_iter(trouble.details.iter().take(SHOWN_MAX));
        let summary = format!("Each of the {}", counted(trouble.details.len(), "node"));
        self.folded(&summary, &shown, trouble.details.len())
    }

    /// The consequences, folded below their cause. The summary names their kinds.
    fn consequences(&self, problem: &Problem<'_>) -> Html {
        let all = problem.consequences();
        let kinds = BTreeSet::from_iter(all.iter().map(|it| it.kind));
        let tags = Vec::from_iter(kinds.into_iter().map(Kind::tag)).join(", ");
        let summary = format!("{}: {tags}", counted(all.len(), "likely consequence"));
        self.folded(&summary, &problem.some_consequences(SHOWN_MAX), all.len())
    }

    /// A list that opens, with some of `total` lines. They have no advice, and no buttons.
    fn folded(&self, summary: &str, shown: &[&Trouble], total: usize) -> Html {
        html! { @if total > 0 {
            details class="folded" {
                summary { (summary) }
                @for trouble in shown {
                    p { a href=(self.link_of(trouble)) { (with_code(&trouble.text)) } }
                }
                @if total > shown.len() { p { "and " (count(total - shown.len())) " more" } }
            }
        } }
    }

    /// The page that shows the cause of a trouble, and has the buttons for it.
    fn link_of(&self, Trouble { kind, nodes, topic, channel, .. }: &Trouble) -> String {
        match (kind, &nodes[..]) {
            (Kind::DeadLetters | Kind::Rejections | Kind::OldDeadLetters, _) if self.may_change => {
                self.link(&["topics", topic, channel, "dead"])
            }
            _ if !channel.is_empty() => self.link(&["topics", topic, channel]),
            _ if !topic.is_empty() => self.link(&["topics", topic]),
            (Kind::Split, _) => self.link(&["cluster"]),
            (Kind::Replicas, _) => self.link(&["copies"]),
            // A stopped node has no page.
            (Kind::Stopped | Kind::Missing | Kind::Restart, _) => self.link(&["nodes"]),
            (_, [node]) => self.link(&["nodes", node]),
            _ => self.link(&["nodes"]),
        }
    }
}
