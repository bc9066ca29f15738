//! The charts of the last hour or day, and what they lack.

mod axis;
mod chart;
mod marks;

use maud::{Html, html};

use self::axis::Unit;
use self::chart::{Canvas, Chart, Line};
use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::troubles::About;
use crate::history::{Cause, Gap, LeftOut, Span, Timeline};
use crate::words::{Clock, count, listed};

/// Most nodes that a sentence names, and most sentences of one kind that show without a click.
const NAMED_MAX: usize = 5;

const CHARTS: [Chart; 4] = [
    Chart {
        title: "waiting messages",
        unit: Unit::Messages,
        lines: &[Line { name: "Waiting", colour: "first", metric: |it| it.waiting }],
    },
    Chart {
        title: "messages per second",
        unit: Unit::PerSecond,
        lines: &[
            Line { name: "Published", colour: "first", metric: |it| it.published },
            Line { name: "Finished", colour: "second", metric: |it| it.finished },
        ],
    },
    Chart {
        title: "age of the oldest message",
        unit: Unit::Seconds,
        lines: &[Line { name: "Oldest message", colour: "first", metric: |it| it.oldest }],
    },
    Chart {
        title: "dropped messages",
        unit: Unit::PerStep,
        lines: &[Line { name: "Dropped", colour: "loss", metric: |it| it.dropped }],
    },
];

/// The page about all queues of all nodes.
pub(super) fn of_cluster(frame: &Frame, timeline: &Timeline, wanted: &Wanted) -> String {
    let body = html! {
        h1 { "All topics on all nodes" }
        (frame.views_of_nodes("history"))
        (charts(&CHARTS, timeline, &frame.clock, wanted))
    };
    frame.page(Tab::Nodes, About::Nodes, "History", &body)
}

/// The section of a topic, a channel or a node.
pub(super) fn history(frame: &Frame, wanted: &Wanted) -> Html {
    // An element of its own, so that the others keep their places if there is no timeline.
    html! { div {
        @if let Some(timeline) = &frame.timeline {
            (charts(&CHARTS, timeline, &frame.clock, wanted))
        }
    } }
}

/// The section of the first page, which has only the waiting messages and the rates.
pub(super) fn main_charts(frame: &Frame, wanted: &Wanted) -> Html {
    html! {
        @if let Some(timeline) = &frame.timeline {
            (charts(&CHARTS[..2], timeline, &frame.clock, wanted))
        }
    }
}

fn charts(charts: &[Chart], timeline: &Timeline, clock: &Clock, wanted: &Wanted) -> Html {
    let span = timeline.request().span;
    let timeline = &timeline.zoomed();
    let has_samples = timeline.samples().iter().any(Option::is_some);
    let has_charts = has_samples || timeline.gaps().is_empty();
    let times = Vec::from_iter(timeline.times().map(|time| clock.second(time)));
    let canvas = Canvas::new(timeline, clock);
    let is_complete = charts.len() == CHARTS.len();
    // The first page has little space, and names only the nodes that are missing now.
    let listed_gaps = timeline.gaps().iter().filter(|gap| is_complete || gap.to == timeline.end());
    let listed_gaps = Vec::from_iter(listed_gaps.cloned());
    html! { section id="history" {
        div class="heading" {
            h2 { "History" }
            nav class="spans" aria-label="Length of the history" {
                @for choice in Span::ALL {
                    a href={ (wanted.link_to_span(choice)) "#history" }
                        aria-current=[(choice == span).then_some("true")] {
                        "Last " (choice.name())
                    }
                }
            }
        }
        div class="charts" data-start=(timeline.start()) data-step=(span.step())
            data-times=[has_charts.then(|| times.join("|"))] {
            @if has_charts { @for chart in charts { (canvas.draw(chart)) } }
        }
        div {
            @if has_charts && !has_samples {
                p class="small" { "The first values appear within " (span.step_in_words()) "." }
            }
            (gaps(&listed_gaps, clock))
            @for (node, names) in timeline.left_out().iter().take(NAMED_MAX) {
                (left_out(node, names))
            }
            @if timeline.left_out().len() > NAMED_MAX {
                p class="small" { "Further nodes have reached that limit. See their pages." }
            }
        }
        @if is_complete {
            (marks::list(timeline.events(), clock))
            @if has_charts { (legend(span, clock)) }
        } @else if !timeline.events().is_empty() {
            details class="legend" {
                summary { "What the marks mean" }
                (marks::list(timeline.events(), clock))
            }
        }
    } }
}

/// Says which nodes the sums lack, and why.
fn gaps(gaps: &[Gap], clock: &Clock) -> Html {
    let (first, others) = gaps.split_at(gaps.len().min(NAMED_MAX));
    let items = |gaps: &[Gap]| {
        html! { ul class="gaps" {
            @for gap in gaps {
                li data-from=(gap.from) data-to=(gap.to)
                    data-note={ "Without " (listed(&gap.nodes, NAMED_MAX)) } {
                    (gap_in_words(gap, clock))
                }
            }
        } }
    };
    html! {
        @if !first.is_empty() { (items(first)) }
        @if !others.is_empty() {
            details class="legend" { summary { "Further missing nodes" } (items(others)) }
        }
    }
}

fn gap_in_words(gap: &Gap, clock: &Clock) -> String {
    let nodes = listed(&gap.nodes, NAMED_MAX);
    let from = clock.second(gap.from);
    let to = clock.second(gap.to);
    let when = match gap.cause {
        Cause::NoAnswer | Cause::Unsupported | Cause::LeftOut => String::new(),
        Cause::Gone => format!(" until {to}"),
        Cause::NotRecorded if gap.from == gap.to => format!(" at {to}"),
        Cause::NotRecorded => format!(" from {from} to {to}"),
    };
    let why = match gap.cause {
        Cause::NoAnswer => "A node that does not answer cannot send its history.",
        Cause::Unsupported => "A stock nsqd keeps no history.",
        Cause::LeftOut => "The memory limit for history is reached there.",
        Cause::Gone => "A node that leaves takes its history with it.",
        Cause::NotRecorded => "A node has no history from before its start, or while it hangs.",
    };
    format!("The charts leave out {nodes}{when}. {why}")
}

fn left_out(node: &str, left_out: &LeftOut) -> Html {
    let more = left_out.count.saturating_sub(left_out.names.len());
    html! { p class="small" {
        (node) " has reached its memory limit for history, and keeps none for "
        (left_out.names.join(", "))
        @if more > 0 {
            " and " (count(more)) " more, which its " code { "/history/usage" } " lists"
        }
        ". The sums above include them."
    } }
}

fn legend(span: Span, clock: &Clock) -> Html {
    let step = span.step_in_words();
    let level = match span {
        Span::Hour => "sampled every 10 seconds",
        Span::Day => "each node's peak in 5 minutes",
    };
    html! { details class="legend" {
        summary { "What the charts mean" }
        dl {
            dt { "Waiting" } dd { "not yet delivered, counted once for each channel; " (level) }
            dt { "Published" } dd { "messages per second, averaged over " (step) }
            dt { "Finished" } dd { "acknowledgements per second, counted once for each channel" }
            dt { "Oldest message" } dd { "age of the oldest waiting message; " (level) }
            dt { "Dropped" } dd { "messages that a limit or message_ttl dropped in " (step) }
            dt { "Red area" } dd { "a node was down" }
            dt { "Bar below a chart" } dd { "some nodes are left out, so values may be too low" }
            dt { "Times" } dd { "are in " (clock.zone()) }
            dt { "Values" } dd { "point at a chart, touch it, or use the arrow keys on it" }
        }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Event, EventKind, NodeAnswer, NodeHistory, Request, Sample};

    const END: i64 = 1_800_000_000;

    fn node(name: &str, waiting: &[Option<u64>]) -> NodeAnswer {
        let sample = |waiting| Sample { waiting, ..Sample::default() };
        let samples = waiting.iter().map(|it| it.map(sample)).collect();
        let history = NodeHistory { now: END, step: 10, end: END, samples, ..Default::default() };
        NodeAnswer { node: name.to_owned(), history: Ok(history) }
    }

    fn show(answers: Vec<NodeAnswer>) -> String {
        let timeline = Timeline::of(Request::default(), answers, END);
        charts(&CHARTS, &timeline, &Clock::default(), &Wanted::default()).into_string()
    }

    #[test]
    fn a_line_breaks_where_data_is_missing_and_a_bar_shows_where_a_node_is() {
        let a = node("a", &[Some(1), None, Some(1), Some(2), Some(2), Some(3)]);
        let page = show(vec![a, node("b", &[Some(1), Some(1)])]);
        let line = r#"class="line first" d="M0 375h0M2 375h0L3 250M4 125h0L5 0""#;
        assert!(page.contains(line) && page.contains(r#""1||1|2|3|4""#), "{page}");
        assert!(page.contains(r#"class="partial" x="30.00%" width="40.00%""#), "{page}");
        assert!(page.contains("The charts leave out b from "), "{page}");
    }

    #[test]
    fn nodes_without_history_get_a_sentence_and_no_chart() {
        let page = show(vec![NodeAnswer { node: "a".into(), history: Err(Cause::Unsupported) }]);
        assert!(page.contains("leave out a. A stock nsqd") && !page.contains("<figure"), "{page}");
    }

    #[test]
    fn what_a_node_sends_stays_text() {
        let evil = "\"><script>";
        let mut answer = node(evil, &[Some(1)]);
        let history = answer.history.as_mut().unwrap();
        history.events.push(Event { at: i64::MAX, kind: EventKind::Policies, name: evil.into() });
        history.left_out = LeftOut { count: 12, names: vec![evil.into()] };
        let page = show(vec![answer]);
        assert!(
            !page.contains("<script>") && page.contains("&lt;script&gt; and 11 more"),
            "{page}"
        );
    }
}
