//! Tables, and the figures in them and at the head of a page, with their rates and small curves.

use std::fmt::Write as _;

use maud::{Markup, html};

use super::form::paused;
use super::frame::{Frame, term};
use super::words::{count, rate};
use crate::nsqadmin::{Figure, Figured, LOOKS_MAX};

/// The height of a curve in its units. Its width is one unit for each look.
const CURVE_HEIGHT: f64 = 12.0;

/// The figures of a whole page, side by side, each with its curve.
pub(super) fn head(frame: &Frame, figures: &[Figure], of: &impl Figured) -> Markup {
    html! {
        dl class="figures" {
            @for figure in figures {
                @let value = of.figure(*figure);
                div {
                    dt { (term(figure.label(), figure.meaning())) }
                    dd data-key=(figure.label()) data-n=(value) {
                        (count(value))
                        @if let Some(rate) = shown_rate(frame, "", *figure) {
                            " " span class="rate" { (rate) }
                        }
                        (curve(frame, "", *figure, true))
                    }
                }
            }
        }
    }
}

/// A column of a table: its head, whether it has numbers, and its meaning if that needs words.
#[derive(Clone, Copy)]
pub(super) struct Column(&'static str, bool, &'static str);

/// A column of text.
pub(super) const fn text(head: &'static str) -> Column {
    Column(head, false, "")
}

/// A column of numbers.
pub(super) const fn number(head: &'static str) -> Column {
    Column(head, true, "")
}

impl Column {
    pub(super) const fn means(self, meaning: &'static str) -> Self {
        Self(self.0, self.1, meaning)
    }
}

/// The columns `before`, one for each figure, and those `after` them.
pub(super) fn columns(before: &[Column], figures: &[Figure], after: Option<Column>) -> Vec<Column> {
    let figures = figures.iter().map(|figure| number(figure.label()).means(figure.meaning()));
    before.iter().copied().chain(figures).chain(after).collect()
}

/// The head of a column of buttons, which only screen readers get.
pub(super) const ACTION: Column = text("Action");

/// A table with these `rows`, and the meanings of its columns.
pub(super) fn table(columns: &[Column], rows: impl IntoIterator<Item = Markup>) -> Markup {
    grouped_table(columns, &html! { tbody { @for row in rows { (row) } } })
}

/// The same, for `bodies` that are `tbody` elements.
pub(super) fn grouped_table(columns: &[Column], bodies: &Markup) -> Markup {
    let explained = Vec::from_iter(columns.iter().filter(|column| !column.2.is_empty()));
    html! {
        div class="scroll" { table {
            thead { tr { @for Column(head, is_number, _) in columns {
                th scope="col" class=[is_number.then_some("n")] {
                    @if *head == ACTION.0 { span class="unseen" { (head) } } @else { (head) }
                }
            } } }
            (bodies)
        } }
        @if !explained.is_empty() {
            details class="legend" {
                summary { "What the columns say" }
                dl { @for Column(head, _, meaning) in explained { dt { (head) } dd { (meaning) } } }
            }
        }
    }
}

/// The head of a row: a link to the page at `path`, and whether its subject is paused.
pub(super) fn row_head(frame: &Frame, path: &[&str], is_paused: bool) -> Markup {
    let name = path.last().unwrap_or(&"");
    html! { th scope="row" { a href=(frame.link(path)) { (name) } (paused(is_paused)) } }
}

/// The figures of one row, as cells. `row` is the row's name in `frame.past`.
pub(super) fn cells(frame: &Frame, row: &str, figures: &[Figure], of: &impl Figured) -> Markup {
    html! {
        @for figure in figures {
            td class="n" {
                (count(of.figure(*figure)))
                @let (rate, curve) =
                    (shown_rate(frame, row, *figure), curve(frame, row, *figure, false));
                @if rate.is_some() || !curve.0.is_empty() {
                    div class="past" { (rate.unwrap_or_default()) (curve) }
                }
            }
        }
    }
}

/// Numbers without a past, as cells.
pub(super) fn numbers<const N: usize>(values: [String; N]) -> Markup {
    html! { @for value in values { td class="n" { (value) } } }
}

/// The rate of a total. A table leaves out a rate of 0.
fn shown_rate(frame: &Frame, row: &str, figure: Figure) -> Option<String> {
    let found = frame.past.rate(row, figure).filter(|_| figure.is_total())?;
    (found > 0.0 || row.is_empty()).then(|| format!("{}/s", rate(found)))
}

/// The recent values of a figure. One that did not change has no curve, or an empty one.
fn curve(frame: &Frame, row: &str, figure: Figure, is_place_kept: bool) -> Markup {
    let values = frame.past.curve(row, figure);
    let known = || values.iter().flatten().copied();
    let top = known().fold(0.0, f64::max);
    let has_moved = known().any(|value| value != top);
    let line = if has_moved { path(&values, top) } else { String::new() };
    html! {
        @if has_moved || is_place_kept {
            svg class="curve" viewBox=(format!("0 0 {LOOKS_MAX} {CURVE_HEIGHT}"))
                preserveAspectRatio="none" aria-hidden="true" { path d=(line) {} }
        }
    }
}

/// Draws the newest value at the right edge. An unknown value breaks the line.
fn path(values: &[Option<f64>], top: f64) -> String {
    let (mut path, mut is_drawing) = (String::new(), false);
    for (index, value) in values.iter().enumerate() {
        let Some(value) = value else {
            is_drawing = false;
            continue;
        };
        let x = LOOKS_MAX.saturating_sub(values.len()) + index;
        let y = (CURVE_HEIGHT - 1.0) * (1.0 - value / top) + 0.5;
        let pen = if is_drawing { 'L' } else { 'M' };
        // Writing to a string does not fail.
        let _ = write!(path, "{pen}{x} {y:.0}");
        is_drawing = true;
    }
    path
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::nsqadmin::{Past, TopicFigures, row};

    #[test]
    fn a_figure_that_moves_has_a_rate_and_a_curve_and_one_at_rest_neither() {
        let (mut past, figures) = (Past::default(), [Figure::Messages, Figure::Waiting]);
        let at = |messages| TopicFigures { messages, waiting: 3, ..TopicFigures::default() };
        for second in 0..5 {
            let figures = row("t", &at(second * second), &figures);
            past.add(Duration::from_secs(second), 0, figures);
        }
        let frame = Frame { past: Arc::new(past), ..Frame::default() };
        let text = cells(&frame, "t", &figures, &at(16)).into_string();
        let expected = "<td class=\"n\">16<div class=\"past\">4/s\
            <svg class=\"curve\" viewBox=\"0 0 60 12\" preserveAspectRatio=\"none\" \
            aria-hidden=\"true\"><path d=\"M56 10L57 7L58 4L59 0\"></path></svg></div></td>\
            <td class=\"n\">3</td>";
        assert_eq!(text, expected);
    }
}
