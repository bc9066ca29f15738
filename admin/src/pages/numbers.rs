//! Tables, and the metrics in them and at the head of a page, with their rates and small curves.

use std::fmt::Write as _;

use maud::{Html, html};

use super::frame::{Frame, term};
use super::list::Wanted;
use crate::sums::{Metric, MetricSource, Point};
use crate::words::{column_key, count, rate};

/// The size of a curve in its units.
const CURVE_WIDTH: f64 = 60.0;
const CURVE_HEIGHT: f64 = 12.0;

/// Metrics over all topics, of the cluster or of one node.
pub(super) const TOTALS: [Metric; 5] =
    [Metric::Waiting, Metric::InFlight, Metric::Deferred, Metric::Messages, Metric::Consumers];

/// The metrics of a whole page, side by side, each with its curve.
pub(super) fn head(frame: &Frame, metrics: &[Metric], of: &impl MetricSource) -> Html {
    head_with(frame, metrics, of, &[])
}

/// The same, with `more` metrics after the first one.
pub(super) fn head_with(
    frame: &Frame,
    metrics: &[Metric],
    of: &impl MetricSource,
    more: &[(Column, String)],
) -> Html {
    figures(frame, metrics, of, more, |metric| curve(frame, "", metric, true))
}

/// The same without curves, for a page whose charts show the metrics.
pub(super) fn plain_head(frame: &Frame, metrics: &[Metric], of: &impl MetricSource) -> Html {
    figures(frame, metrics, of, &[], |_| html! {})
}

fn figures(
    frame: &Frame,
    metrics: &[Metric],
    of: &impl MetricSource,
    more: &[(Column, String)],
    curve: impl Fn(Metric) -> Html,
) -> Html {
    html! {
        dl class="figures" {
            @for (index, metric) in metrics.iter().enumerate() {
                @let value = of.metric(*metric);
                div {
                    dt { (term(metric.label(), metric.meaning())) }
                    dd data-key=(format!("{metric:?}")) data-n=(value) {
                        (count(value))
                        @if let Some(rate) = shown_rate(frame, "", *metric) {
                            " " span class="rate" { (rate) }
                        }
                        (curve(*metric))
                    }
                }
                @for (column, value) in more.iter().filter(|_| index == 0) {
                    div { dt { (term(column.head, column.meaning)) } dd { (value) } }
                }
            }
        }
    }
}

/// A column of a table.
#[derive(Clone, Copy)]
pub(super) struct Column {
    head: &'static str,
    has_numbers: bool,
    /// Empty if the head says it all.
    meaning: &'static str,
}

/// A column of text.
pub(super) const fn text(head: &'static str) -> Column {
    Column { head, has_numbers: false, meaning: "" }
}

/// A column of numbers.
pub(super) const fn number(head: &'static str) -> Column {
    Column { head, has_numbers: true, meaning: "" }
}

impl Column {
    pub(super) const fn means(self, meaning: &'static str) -> Self {
        Self { meaning, ..self }
    }

    /// Its name in an address.
    pub(super) fn key(&self) -> String {
        column_key(self.head)
    }
}

/// The columns `before`, one for each metric, and those `after` them.
pub(super) fn columns(before: &[Column], metrics: &[Metric], after: Option<Column>) -> Vec<Column> {
    let metrics = metrics.iter().map(|metric| number(metric.label()).means(metric.meaning()));
    before.iter().copied().chain(metrics).chain(after).collect()
}

/// The head of a column of buttons, which only screen readers get.
pub(super) const ACTION: Column = text("Action");

/// A table with these `rows`, and the meanings of its columns.
pub(super) fn table(columns: &[Column], rows: impl IntoIterator<Item = Html>) -> Html {
    headed_table(columns, None, rows)
}

/// The same. With `wanted`, the heads of the first column and of numbers sort it.
pub(super) fn headed_table(
    columns: &[Column],
    wanted: Option<&Wanted>,
    rows: impl IntoIterator<Item = Html>,
) -> Html {
    let explained = Vec::from_iter(columns.iter().filter(|column| !column.meaning.is_empty()));
    let head = |index, column: &Column| {
        let Column { head: words, has_numbers: is_number, .. } = *column;
        let (words, order) = match wanted.filter(|_| is_number || index == 0) {
            Some(wanted) => wanted.head(words, is_number.then(|| column.key())),
            None => (
                html! { span class=[(words == ACTION.head).then_some("unseen")] { (words) } },
                None,
            ),
        };
        html! { th scope="col" class=[is_number.then_some("n")] aria-sort=[order] { (words) } }
    };
    html! {
        // Without links in it, a wide table needs the focus itself to scroll by keyboard.
        @let is_plain = wanted.is_none();
        div class="scroll" tabindex=[is_plain.then_some("0")] role=[is_plain.then_some("group")]
            aria-label=[is_plain.then_some("Table")] { table {
            thead { tr { @for (index, it) in columns.iter().enumerate() { (head(index, it)) } } }
            tbody { @for row in rows { (row) } }
        } }
        @if !explained.is_empty() {
            details class="legend" {
                summary { "What the columns mean" }
                dl { @for column in explained { dt { (column.head) } dd { (column.meaning) } } }
            }
        }
    }
}

/// The head of a row: a link to the page at `path`, and the `tags` of its subject.
pub(super) fn row_head(frame: &Frame, path: &[&str], tags: Html) -> Html {
    let name = path.last().unwrap_or(&"");
    html! { th scope="row" { a href=(frame.link(path)) { (name) } (tags) } }
}

/// The metrics of one row, as cells. `row` is the row's name in `frame.recent`.
pub(super) fn cells(frame: &Frame, row: &str, metrics: &[Metric], of: &impl MetricSource) -> Html {
    html! { @for it in metrics { (past_cell(frame, row, *it, &count(of.metric(*it)))) } }
}

/// A cell with `value`, and below it the curve and the rate of its metric.
pub(super) fn past_cell(frame: &Frame, row: &str, metric: Metric, value: &str) -> Html {
    let rate = shown_rate(frame, row, metric);
    let curve = curve(frame, row, metric, false).into_string();
    html! { td class="n" {
        (value)
        @if rate.is_some() || !curve.is_empty() {
            div class="past" { (Html::from_already_escaped(curve)) (rate.unwrap_or_default()) }
        }
    } }
}

/// Numbers without a past, as cells.
pub(super) fn numbers<const N: usize>(values: [String; N]) -> Html {
    html! { @for value in values { td class="n" { (value) } } }
}

/// The rate of a total. A table leaves out a rate of 0.
fn shown_rate(frame: &Frame, row: &str, metric: Metric) -> Option<String> {
    let found = frame.recent.rate(row, metric).filter(|_| metric.is_total())?;
    (found > 0.0 || row.is_empty()).then(|| format!("{}/s", rate(found)))
}

/// The recent values of a metric. One that did not change has no curve, or an empty one.
fn curve(frame: &Frame, row: &str, metric: Metric, reserves_space: bool) -> Html {
    let points = frame.recent.curve(row, metric);
    let values = points.iter().filter_map(|point| point.value);
    let low = values.clone().fold(f64::MAX, f64::min);
    let top = values.fold(0.0, f64::max);
    // A level shows its change, however high it is. A rate is seen against 0.
    let bottom = if metric.is_total() { 0.0 } else { low };
    let line = if low < top { path(&points, bottom, top) } else { String::new() };
    html! {
        @if low < top || reserves_space {
            svg class="curve" viewBox=(format!("0 0 {CURVE_WIDTH} {CURVE_HEIGHT}"))
                preserveAspectRatio="none" aria-hidden="true" { path d=(line) {} }
        }
    }
}

/// Draws two or more points over the whole width. They are placed by time, because samples are
/// taken only while somebody looks. The line breaks at an unknown value.
fn path(points: &[Point], low: f64, top: f64) -> String {
    let mut path = String::new();
    let [first, .., last] = points else { return path };
    let mut command = 'M';
    for point in points {
        let Some(value) = point.value else {
            command = 'M';
            continue;
        };
        let x = CURVE_WIDTH * (point.at - first.at).div_duration_f64(last.at - first.at);
        let y = (CURVE_HEIGHT - 1.0) * (top - value) / (top - low) + 0.5;
        // Writing to a string does not fail.
        let _ = write!(path, "{command}{x:.1} {y:.1}");
        command = 'L';
    }
    path
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use grapevine_protocol::documents::StatsTotals;

    use super::*;
    use crate::sums::{Recent, row};

    #[test]
    fn a_metric_that_moves_has_a_rate_and_a_curve_and_one_at_rest_neither() {
        let mut recent = Recent::default();
        let metrics = [Metric::Messages, Metric::Waiting];
        let at =
            |messages| StatsTotals { message_count: messages, depth: 3, ..StatsTotals::default() };
        for second in 0..5 {
            let metrics = row("t", &at(second * second), &metrics);
            recent.add(Duration::from_secs(second), 0, metrics);
        }
        let frame = Frame { recent: Arc::new(recent), ..Frame::default() };
        let text = cells(&frame, "t", &metrics, &at(16)).into_string();
        let expected = "<td class=\"n\">16<div class=\"past\">\
            <svg class=\"curve\" viewBox=\"0 0 60 12\" preserveAspectRatio=\"none\" \
            aria-hidden=\"true\"><path d=\"M0.0 9.9L20.0 6.8L40.0 3.6L60.0 0.5\"></path></svg>\
            4/s</div></td><td class=\"n\">3</td>";
        assert_eq!(text, expected);
    }

    fn point(seconds: u64, value: f64) -> Point {
        Point { at: Duration::from_secs(seconds), value: Some(value) }
    }

    #[test]
    fn steady_growth_is_a_straight_line_also_if_nobody_looked_for_a_while() {
        let points = [point(0, 0.0), point(6, 60.0), point(54, 540.0), point(60, 600.0)];
        assert_eq!(path(&points, 0.0, 600.0), "M0.0 11.5L6.0 10.4L54.0 1.6L60.0 0.5");
    }

    #[test]
    fn a_large_backlog_that_grows_a_little_is_no_flat_line() {
        let points = [point(0, 9_000.0), point(2, 9_010.0)];
        assert_eq!(path(&points, 9_000.0, 9_010.0), "M0.0 11.5L60.0 0.5");
    }
}
