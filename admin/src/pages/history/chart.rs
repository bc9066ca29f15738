//! One chart, as SVG that needs no script. `charts.js` adds the cursor.
//!
//! Lines are stretched to the size of the chart, while text and marks are placed by percentages. So
//! one picture fits each window, and its text keeps its size.

use std::fmt::Write as _;

use maud::{Html, html};

use super::axis::{Axis, Unit};
use super::marks::symbol;
use crate::history::{EventKind, Sample, Span, Timeline};
use crate::words::Clock;

/// The height of the lines' own coordinates, in which the width is the number of steps.
const HEIGHT: f64 = 500.0;

/// A time without data has a label if it takes this part of the width.
const LABELLED_PART_MIN: f64 = 0.25;

/// As many labels of the time axis as fit a phone.
const TIME_LABELS_MAX: i64 = 6;

/// The round times between two labels of the time axis, in minutes.
const LABEL_INTERVALS: [i64; 9] = [1, 2, 5, 10, 15, 30, 60, 120, 240];

/// What stands for a value that no node has.
const NO_DATA: &str = "no data";

/// One metric of a chart.
#[derive(Clone, Copy)]
pub(super) struct Line {
    pub(super) name: &'static str,
    /// The class that gives it its colour.
    pub(super) colour: &'static str,
    pub(super) metric: fn(&Sample) -> u64,
}

/// Metrics that share a value axis.
#[derive(Clone, Copy)]
pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) unit: Unit,
    pub(super) lines: &'static [Line],
}

/// How many of the nodes a sum has.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Coverage {
    All,
    Some,
    None,
}

/// Consecutive samples with the same nodes.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: usize,
    last: usize,
    coverage: Coverage,
}

/// The time axis and the marks, which all charts of a page share.
pub(super) struct Canvas<'a> {
    timeline: &'a Timeline,
    clock: &'a Clock,
    runs: Vec<Run>,
}

impl<'a> Canvas<'a> {
    pub(super) fn new(timeline: &'a Timeline, clock: &'a Clock) -> Self {
        let mut runs: Vec<Run> = Vec::new();
        let mut lacked = 0;
        for (index, (time, sample)) in timeline.times().zip(timeline.samples()).enumerate() {
            let gaps = timeline.gaps().iter().filter(|gap| (gap.from..=gap.to).contains(&time));
            let lacks = gaps.filter(|_| sample.is_some()).map(|gap| gap.nodes.len()).sum();
            let coverage = match sample {
                None => Coverage::None,
                Some(_) if lacks > 0 => Coverage::Some,
                Some(_) => Coverage::All,
            };
            // A line breaks where a node enters the sum, because that step is no change of a queue.
            match runs.last_mut().filter(|run| run.coverage == coverage && lacks == lacked) {
                Some(run) => run.last = index,
                None => runs.push(Run { first: index, last: index, coverage }),
            }
            lacked = lacks;
        }
        Self { timeline, clock, runs }
    }

    const fn span(&self) -> Span {
        self.timeline.request().span
    }

    fn last_index(&self) -> usize {
        self.timeline.samples().len() - 1
    }

    /// The place of a time, from 0 at the left to 1 at the right.
    fn place(&self, time: i64) -> f64 {
        let start = self.timeline.start();
        let part = time.saturating_sub(start) as f64 / (self.timeline.end() - start) as f64;
        part.clamp(0.0, 1.0)
    }

    fn x(&self, time: i64) -> String {
        percent(self.place(time))
    }

    fn values(&self, chart: &Chart, line: &Line) -> Vec<Option<f64>> {
        let divisor = if chart.unit == Unit::PerSecond { self.span().step() as f64 } else { 1.0 };
        let value = |sample: &Sample| (line.metric)(sample) as f64 / divisor;
        self.timeline.samples().iter().map(|it| it.as_ref().map(value)).collect()
    }

    fn name(&self, chart: &Chart, line: &Line) -> String {
        match chart.unit {
            Unit::PerStep => format!("{} in {}", line.name, self.span().step_in_words()),
            _ => line.name.to_owned(),
        }
    }

    /// The chart, with the last values above it.
    pub(super) fn draw(&self, chart: &Chart) -> Html {
        let values = Vec::from_iter(chart.lines.iter().map(|line| self.values(chart, line)));
        let highest = values.iter().flatten().flatten().copied().fold(0.0, f64::max);
        let axis = Axis::up_to(highest, chart.unit);
        let words = |value: &Option<f64>| value.map(|it| chart.unit.words(it));
        let view = format!("0 0 {} {HEIGHT}", self.last_index());
        html! { figure class="chart" {
            figcaption {
                @for (line, values) in chart.lines.iter().zip(&values) {
                    @let all = values.iter().map(|it| words(it).unwrap_or_default());
                    @let name = self.name(chart, line);
                    span class={ "reading " (line.colour) } data-name=(name)
                        data-values=(Vec::from_iter(all).join("|")) {
                        (name) " "
                        b { (values.last().and_then(words).as_deref().unwrap_or(NO_DATA)) }
                    }
                }
            }
            div class="plot" tabindex="0" role="slider" aria-label={ "Chart: " (chart.title) }
                aria-valuemin="0" aria-valuemax=(self.last_index())
                aria-valuenow=(self.last_index()) {
                svg aria-hidden="true" {
                    (self.shading())
                    @for tick in axis.ticks() {
                        @let y = percent(axis.depth(tick));
                        line class="grid" x2="100%" y1=(y) y2=(y) {}
                        text class="value" x="-6" y=(y) { (axis.label(tick)) }
                    }
                    (self.time_axis())
                    (self.marks())
                    svg viewBox=(view) preserveAspectRatio="none" {
                        @for (line, values) in chart.lines.iter().zip(&values) {
                            path class={ "line " (line.colour) } d=(self.path(values, axis)) {}
                        }
                    }
                    line class="cursor" y2="100%" visibility="hidden" {}
                }
                div class="tip" hidden {}
            }
        } }
    }

    /// A line. A sample without neighbours is a dot.
    fn path(&self, values: &[Option<f64>], axis: Axis) -> String {
        let y = |index: usize| (axis.depth(values[index].unwrap_or(0.0)) * HEIGHT).round();
        let mut path = String::new();
        for run in self.runs.iter().filter(|run| run.coverage != Coverage::None) {
            // Writing to a string does not fail.
            let _ = write!(path, "M{} {}h0", run.first, y(run.first));
            for index in run.first + 1..=run.last {
                let is_flat =
                    index < run.last && y(index - 1) == y(index) && y(index) == y(index + 1);
                if !is_flat {
                    let _ = write!(path, "L{index} {}", y(index));
                }
            }
        }
        path
    }

    /// Shows the outages, and the times for which some or all nodes are missing. A node that fails
    /// is missing from the whole chart, so only a thin bar shows that.
    fn shading(&self) -> Html {
        let part = |index: f64| (index / self.last_index() as f64).clamp(0.0, 1.0);
        html! { g {
            @for run in self.runs.iter().filter(|run| run.coverage != Coverage::All) {
                @let left = part(run.first as f64 - 0.5);
                @let width = part(run.last as f64 + 0.5) - left;
                @let is_empty = run.coverage == Coverage::None;
                @if is_empty {
                    rect class="unknown" x=(percent(left)) width=(percent(width)) height="100%" {}
                } @else {
                    rect class="partial" x=(percent(left)) width=(percent(width)) y="100%"
                        height="3" {}
                }
                @if is_empty && width >= LABELLED_PART_MIN {
                    text class="note" x=(percent(left + width / 2.0)) y="42%" { "No data" }
                }
            }
            @for outage in self.timeline.outages() {
                @let width = (self.place(outage.end) - self.place(outage.start)).max(0.0);
                rect class="outage" x=(self.x(outage.start)) width=(percent(width)) height="100%" {}
            }
        } }
    }

    fn time_axis(&self) -> Html {
        let fits = |interval: &i64| interval * TIME_LABELS_MAX >= self.timeline.seconds();
        let intervals = LABEL_INTERVALS.map(|minutes| 60 * minutes);
        let interval = intervals.into_iter().find(fits).unwrap_or(self.timeline.seconds());
        let is_round = |time: &i64| self.clock.second_of_day(*time) % interval == 0;
        html! { g {
            @for time in self.timeline.times().filter(is_round) {
                line class="grid" x1=(self.x(time)) x2=(self.x(time)) y2="100%" {}
                text class="time" x=(self.x(time)) y="100%" dy="18" { (self.clock.minute(time)) }
            }
        } }
    }

    fn marks(&self) -> Html {
        html! { g {
            @for event in self.timeline.events() {
                @let is_failure = event.kind == EventKind::Down;
                svg.mark.failure[is_failure] x=(self.x(event.at)) {
                    line y2="100%" {}
                    g transform="translate(0 -7)" { (symbol(event.kind)) }
                }
            }
        } }
    }
}

fn percent(part: f64) -> String {
    format!("{:.2}%", part * 100.0)
}
