//! The HTML page of a run.

use std::collections::BTreeSet;

use maud::{Html, html};

use crate::expect;
use crate::figures::{self, Publishers};
use crate::outcome::Outcome;
use crate::plan::{Class, Plan};
use crate::render::answers::Answers;
use crate::render::describe::{self, time};
use crate::render::recording::Recording;
use crate::render::scene::Scene;
use crate::render::{failure, story};
use crate::results::Results;

const SCRIPTS: [&str; 7] = [
    include_str!("assets/data.js"),
    include_str!("assets/draw.js"),
    include_str!("assets/heat.js"),
    include_str!("assets/queues.js"),
    include_str!("assets/now.js"),
    include_str!("assets/lookups.js"),
    include_str!("assets/control.js"),
];
/// Legend: term, CSS class of its colour, explanation.
const TERMS: [(&str, &str, &str); 8] = [
    (
        "lists all running nodes",
        "right",
        "A bar shows a node while it runs. In this colour, its member list has exactly the running \
         nodes. Bars of one colour have the same list.",
    ),
    ("list is changing", "changing", "The member list changes several times in quick succession."),
    (
        "not running",
        "dark",
        "The process was killed, has left, or has not started yet. A circle is \
      a start, a cross a kill.",
    ),
    (
        "partition",
        "cut",
        "Hatching marks a network partition. It blocks traffic in the direction of the arrowheads, \
         or in both directions.",
    ),
    (
        "packets",
        "thread",
        "Gossip traffic between nodes. Zoom in to see each packet as an arrow from its sender to \
         its receiver.",
    ),
    ("dropped packet", "lost", "A short stub is a packet that the network dropped."),
    (
        "missing",
        "missing",
        "A producer of a topic exists, and the node does not list it: consumers \
      that ask this node do not find it.",
    ),
    (
        "phantom",
        "phantom",
        "The node lists a producer of a topic that is gone: consumers that ask this node fail to \
         connect to it.",
    ),
];

/// The page of a run, as one file of HTML. Equal runs give equal bytes.
pub fn page(recording: &Recording, plan: &Plan, outcome: &Outcome) -> String {
    page_with_remarks(recording, plan, outcome, &[])
}

/// The page of a run with further sections, each a heading and its sentences.
pub(crate) fn page_with_remarks(
    recording: &Recording,
    plan: &Plan,
    outcome: &Outcome,
    remarks: &[(&str, &[String])],
) -> String {
    let has_names = !plan.names.is_empty();
    let plan = &describe::with_names(plan);
    let classes = story::causes(recording, plan).iter().map(|it| it.class).collect();
    let scene = Scene::new(recording, plan, outcome);
    let headline = story::headline(recording, plan, outcome);
    let script = format!("(() => {{\n'use strict';\n{}\n}})();", SCRIPTS.concat());
    let body = html! {
        (head(recording, plan, outcome, &headline))
        main {
            (stage(plan, &scene, &recording.answers, classes))
            div class="below" {
                (failure::section(recording, plan, outcome))
                (topics(plan, outcome))
                (milestones(recording, plan, outcome))
                @for (heading, sentences) in remarks {
                    section {
                        h2 { (heading) }
                        ul class="remarks" { @for sentence in *sentences { li { (sentence) } } }
                    }
                }
                @if scene.gossip { (how()) (traffic(recording)) }
                (again(recording, plan, outcome, has_names))
            }
        }
    };
    let scripts = html! {
        script type="application/json" id="run" { (Html::from_already_escaped(scene.json())) }
        script { (Html::from_already_escaped(script)) }
    };
    let title = format!("{} \u{b7} seed {}", plan.name, seed(plan));
    crate::page::page(&title, &headline, "page", &body, &scripts)
}

fn seed(plan: &Plan) -> String {
    format!("{:#x}", plan.seed)
}

/// What went wrong in a run, in a few words each.
fn failures(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    if let Some(promise) = expect::missed(plan, outcome).filter(|it| it.figure.is_some()) {
        return vec![format!("Expectation {} failed", promise.key)];
    }
    if let Some(violation) = &outcome.violation {
        let what = if violation.is_promise() { "Expectation" } else { "Rule" };
        return vec![format!("{what} {} failed", violation.rule)];
    }
    let mut failures = Vec::new();
    let Some(results) = &outcome.stats.results else { return failures };
    if results.total.lost > 0 {
        failures.push("Messages were lost, as the settings allow".to_owned());
    }
    if Publishers::of(plan).wait_for_good(&results.total) {
        failures.push("Publishers are refused for good".to_owned());
    }
    failures
}

fn head(recording: &Recording, plan: &Plan, outcome: &Outcome, headline: &str) -> Html {
    let failures = failures(plan, outcome);
    let is_about_messages = outcome.violation.is_none()
        || expect::missed(plan, outcome).is_some_and(|promise| promise.figure.is_some());
    // One sentence fits on a phone. The others follow in smaller type.
    let (first, rest) = headline.split_at(headline.find(". ").map_or(headline.len(), |at| at + 1));
    html! {
        header {
            p class="eyebrow" {
                @for failure in &failures { span class="verdict broken" { (failure) } }
                @if failures.is_empty() { span class="verdict" { "All rules held" } }
                b { (plan.name) }
                span { "seed " (seed(plan)) }
                span { (describe::count(plan.nodes as u64)) " nodes" }
                span { (time(recording.end)) " simulated" }
            }
            @match outcome.stats.results.as_ref().filter(|_| is_about_messages) {
                Some(results) => {
                    h1 { (figures::sentence(results)) }
                    (figures_of_messages(plan, results))
                    @let miss = expect::miss(plan, outcome).map(|miss| miss.problem(plan));
                    p class="lead" { (miss.as_deref().unwrap_or(headline)) }
                    (list("figures minor", story::metrics(recording, plan, outcome)))
                }
                None => {
                    h1 { (first) }
                    @if !rest.is_empty() { p class="lead" { (rest.trim_start()) } }
                    (list("figures", story::metrics(recording, plan, outcome)))
                }
            }
        }
    }
}

/// The figures of messages, each with the scenario's limit if it has one.
fn figures_of_messages(plan: &Plan, results: &Results) -> Html {
    let promises = expect::of_messages(plan, Some(results));
    html! {
        dl class="figures" {
            @for (label, value, meaning) in figures::of_run(plan, results) {
                div {
                    dt { (term(label, meaning)) }
                    dd { (value) }
                    @if let Some(promise) = promises.iter().find(|it| it.figure == Some(label)) {
                        dd.limit.missed[promise.is_met == Some(false)] {
                            "expected at most " (promise.promised.text())
                        }
                    }
                }
            }
        }
    }
}

/// Figures, each with its label, its value and its explanation.
fn list(class: &str, figures: Vec<(&str, String, &str)>) -> Html {
    html! {
        @if !figures.is_empty() {
            dl class=(class) {
                @for (label, value, meaning) in figures {
                    div { dt { (term(label, meaning)) } dd { (value) } }
                }
            }
        }
    }
}

/// The figures of each named topic.
fn topics(plan: &Plan, outcome: &Outcome) -> Html {
    let has_names = plan.broker.as_ref().is_some_and(|broker| broker.deployment.is_some());
    let Some(results) = outcome.stats.results.as_ref().filter(|_| has_names) else {
        return html! {};
    };
    html! {
        section class="wide" {
            h2 { "Topics" }
            div class="scroll" tabindex="0" role="group" aria-label="Figures of topics" { table {
                thead { tr {
                    th { "topic" }
                    @for figure in &figures::MAIN { th class="n" { (figure.label) } }
                } }
                tbody {
                    @for topic in &results.topics {
                        tr {
                            td { (topic.name) }
                            @for figure in &figures::MAIN {
                                td class="n" { (figure.text(&topic.figures, Publishers::of(plan))) }
                            }
                        }
                    }
                }
            } }
            p class="small" { (figures::assumptions(plan).join(" ")) }
        }
    }
}

/// A term with a tooltip.
fn term(word: &str, meaning: &str) -> Html {
    html! { span class="term" tabindex="0" { (word) span role="tooltip" { (meaning) } } }
}

fn stage(plan: &Plan, scene: &Scene, answers: &Answers, classes: BTreeSet<Class>) -> Html {
    html! {
        section aria-label="The run" {
            div class="bar-of-hands" {
                button id="play" type="button" aria-pressed="false" { "Play" }
                input id="scrub" type="range" min="0" max="1" step="any" value="0"
                    aria-label="Time";
                div class="zooms" {
                    button id="out" type="button" aria-label="Zoom out" { "\u{2212}" }
                    button id="in" type="button" aria-label="Zoom in" { "+" }
                    button id="near" type="button" { "Zoom to 2 s" }
                    button id="whole" type="button" { "Whole run" }
                    button id="export" type="button" { "Save SVG" }
                }
            }
            div class="stage" {
                figure {
                    div id="plots" tabindex="0" role="group"
                        aria-label="The run. Arrow keys move the time, plus and minus zoom." {
                        canvas id="heat" aria-hidden="true" {}
                        svg id="picture" class="picture" xmlns="http://www.w3.org/2000/svg" {}
                        div id="hint" class="hint" hidden {}
                    }
                    (legend(scene, &classes))
                    p class="help" {
                        "Click or drag to choose a time. Zoom with a double click, a pinch or "
                        kbd { "Ctrl" } " + wheel, or with " kbd { "+" } " " kbd { "\u{2212}" }
                        "; when zoomed, drag to move. "
                        kbd { "\u{2190}" } " " kbd { "\u{2192}" } " move the time, "
                        kbd { "0" } " shows all, " kbd { "Space" } " plays."
                    }
                    noscript { p { "The diagram needs JavaScript. The timeline below does not." } }
                }
                div class="now" role="group" aria-label="At the chosen time" {
                    p class="big" {
                        span id="clock" {}
                        span class="small" { span id="share" {} " agreement" }
                    }
                    ul id="active" {}
                    div id="ring" {}
                    ul id="words" aria-live="polite" {}
                }
            }
            @if scene.gossip { (follow(plan, answers)) }
        }
    }
}

/// The frame in which `lookups.js` shows the answers for one topic.
fn follow(plan: &Plan, answers: &Answers) -> Html {
    let Some(first) = answers.first() else { return html! {} };
    html! {
        div class="follow" {
            h2 { "Lookups of one topic" }
            p {
                label for="topic" { "Topic " }
                select id="topic" {
                    @for name in answers.names() {
                        option selected[name == first] { (plan.shown_topic(name)) }
                    }
                }
                span id="truth" {}
            }
            table {
                thead { tr {
                    th { "Node" } th { "Producers" } th { "Channels" }
                    th { "Missing" } th { "Listed, but gone" }
                } }
                tbody id="answers" {}
            }
            @if answers.is_full() { p class="small" { "Further topics were not recorded." } }
        }
    }
}

fn legend(scene: &Scene, classes: &BTreeSet<Class>) -> Html {
    let is_drawn = |swatch| match swatch {
        "cut" => classes.contains(&Class::Partition),
        "missing" | "phantom" => scene.gossip,
        _ => true,
    };
    html! {
        ul class="legend" {
            @for (word, swatch, meaning) in TERMS {
                @if is_drawn(swatch) {
                    li { i class={ "swatch " (swatch) } {} (term(word, meaning)) }
                }
                @if swatch == "right" {
                    @for (index, view) in scene.views.iter().enumerate() {
                        li { i class={ "swatch view" (index) } {} "lists " (view.text) }
                    }
                }
            }
            @for (id, name) in classes.range(Class::Link..).map(|class| class.names()) {
                li { i class={ "swatch " (id) } {} (name) }
            }
        }
    }
}

fn milestones(recording: &Recording, plan: &Plan, outcome: &Outcome) -> Html {
    html! {
        section {
            h2 { "What happened" }
            ol id="story" {
                @for it in story::milestones(recording, plan, outcome) {
                    li class=(it.class) {
                        button type="button" data-t=(it.t / 1_000_000) { (time(it.t)) }
                        span { (it.text) }
                    }
                }
            }
        }
    }
}

fn how() -> Html {
    html! {
        section {
            h2 { "How failure detection works" }
            ol class="how" {
                li {
                    b { "Probe." } " There is no coordinator. About twice a second, each node \
                        probes one other node. If there is no answer, it asks other nodes to probe \
                        too, in case only its own link is bad."
                }
                li {
                    b { "Suspect." } " If there is still no answer, the node reports the member as \
                        suspect. The member has a few seconds to refute this before it is marked \
                        as down, so a partition is detected after about five seconds. A killed \
                        process is detected sooner, because its machine refuses the probe."
                }
                li {
                    b { "Broadcast." } " Updates spread from node to node, and reach all nodes in \
                        a fraction of a second. Nodes also compare their state, which repairs the \
                        effect of dropped packets."
                }
                li {
                    b { "Reconnect." } " Nodes that are down are contacted again every few \
                        seconds, so both sides reconnect automatically when a partition heals."
                }
            }
        }
    }
}

/// Number of message kinds in the table. The rest is summed up.
const KINDS_MAX: usize = 7;

fn traffic(recording: &Recording) -> Html {
    let mut kinds: Vec<_> = recording.traffic.kinds.iter().collect();
    kinds.sort_by_key(|(name, (_, bytes))| (std::cmp::Reverse(*bytes), **name));
    let rest: Vec<_> = kinds.drain(KINDS_MAX.min(kinds.len())..).collect();
    let rest = rest.iter().fold((0, 0), |sum, (_, it)| (sum.0 + it.0, sum.1 + it.1));
    kinds.extend((rest.0 > 0).then_some((&"others", &rest)));
    html! {
        @if !kinds.is_empty() {
            section {
                h2 { "Gossip traffic" }
                div class="scroll" tabindex="0" role="group" aria-label="Gossip traffic" { table {
                    thead { tr {
                        th { "Packet type" } th class="n" { "Count" } th class="n" { "Bytes" }
                    } }
                    tbody {
                        @for (name, (number, bytes)) in kinds {
                            tr {
                                td { (name) }
                                td class="n" { (describe::count(*number)) }
                                td class="n" { (describe::count(*bytes)) }
                            }
                        }
                        @for (reason, number) in &recording.traffic.reasons {
                            tr {
                                td class="bad" { "dropped: " (reason) }
                                td class="n" { (describe::count(*number)) }
                                td {}
                            }
                        }
                    }
                } }
            }
        }
    }
}

/// `has_names`: whether the scenario names its nodes.
fn again(recording: &Recording, plan: &Plan, outcome: &Outcome, has_names: bool) -> Html {
    html! {
        section {
            h2 { "Reproduce this run" }
            p { "A run depends only on its scenario and its seed. An identical run has the same \
                fingerprint." }
            @match recording.command.as_deref() {
                Some(command) => pre { "grapevine " (command) },
                None => pre {
                    "grapevine simulate run " (plan.name) " --seed " (seed(plan)) " --html run.html"
                },
            }
            @if !has_names {
                p class="small" { "Scenario files and flags count nodes from 0, so n1 is node 0." }
            }
            p class="small" { "Fingerprint " code { (format!("{:016x}", outcome.hash)) } }
        }
    }
}
