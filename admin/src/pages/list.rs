//! Long lists: searched, sorted, and split into pages.

use std::cmp::Reverse;

use grapevine_http::Query;
use maud::{Html, html};

use super::numbers::{Column, headed_table};
use crate::SortOrder;
use crate::history::Span;
use crate::words::{count, escaped, matches};

/// Most rows of a table on one page.
const ROWS_MAX: usize = 100;

/// The requested part of a list and of history, from the query of a page's address.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Wanted {
    /// The number of the page, from 1.
    page: usize,
    /// Words that names must contain; empty for all names.
    pub search: String,
    /// The order of the rows.
    pub sort: SortOrder,
    /// How far the charts reach back.
    pub span: Span,
    /// The end of the links of a list that is not at the top of its page.
    fragment: &'static str,
}

/// A row of a list.
pub(super) trait Listed {
    /// The text that is searched, and sorted by name.
    fn name(&self) -> String;
    /// The value in a column of numbers.
    fn number(&self, column: &str) -> Option<i64>;
}

impl Wanted {
    /// Reads the query. Invalid values select the first page of the whole list.
    pub fn of(query: &Query) -> Self {
        let page = query.first("page").and_then(|page| page.parse().ok()).unwrap_or(1);
        let sort = query.first("sort").unwrap_or_default();
        Self {
            fragment: "",
            page: usize::max(page, 1),
            search: query.first("q").unwrap_or_default().trim_start().to_owned(),
            sort: SortOrder::parse(if sort == "depth" { "waiting" } else { sort }),
            span: query.first("span").and_then(Span::named).unwrap_or_default(),
        }
    }

    /// Whether `name` matches the search.
    pub fn has(&self, name: &str) -> bool {
        matches(name, &self.search)
    }

    /// The rows of this page.
    pub fn part<'a, T>(&self, rows: &'a [T]) -> &'a [T] {
        let first = self.page.max(1).saturating_sub(1).saturating_mul(ROWS_MAX);
        let rows = rows.get(first..).unwrap_or_default();
        &rows[..rows.len().min(ROWS_MAX)]
    }

    /// The main list of a page: a search, and this page of the rows that it finds.
    pub(super) fn list<T: Listed>(
        &self,
        what: &str,
        columns: &[Column],
        rows: &[T],
        draw: impl Fn(&T) -> Html,
    ) -> Html {
        let found = self.sorted(rows.iter().filter(|row| self.has(&row.name())));
        let drawn = self.part(&found).iter().map(|row| draw(row));
        self.found(what, columns, found.len(), drawn)
    }

    /// The same for rows that are searched, sorted and cut already. `len`: those of all pages.
    pub(super) fn found(
        &self,
        what: &str,
        columns: &[Column],
        len: usize,
        rows: impl IntoIterator<Item = Html>,
    ) -> Html {
        html! { div {
            (self.search_form(what))
            @if len == 0 {
                p { "No " (what) " matches " b { (self.search) } ". " a href="?" { "Show all" } }
            } @else {
                (headed_table(columns, Some(self), rows))
                (self.pager(len))
            }
        } }
    }

    /// A second, short list of a page. It is only sorted.
    pub(super) fn beside<T: Listed>(
        &self,
        columns: &[Column],
        rows: &[T],
        draw: impl Fn(&T) -> Html,
    ) -> Html {
        headed_table(columns, Some(self), self.sorted(rows.iter()).into_iter().map(draw))
    }

    fn sorted<'a, T: Listed>(&self, rows: impl Iterator<Item = &'a T>) -> Vec<&'a T> {
        let mut rows = Vec::from_iter(rows);
        match &self.sort {
            SortOrder::Default => {}
            SortOrder::Name => rows.sort_by_cached_key(|row| row.name()),
            SortOrder::Column(column) => rows.sort_by_cached_key(|row| Reverse(row.number(column))),
        }
        rows
    }

    /// The head of a column, as a link that sorts by it. `None`: the column of names.
    pub(super) fn head(&self, words: &str, column: Option<String>) -> (Html, Option<&str>) {
        let order = if column.is_some() { "descending" } else { "ascending" };
        let sort = column.map_or(SortOrder::Name, SortOrder::Column);
        let is_chosen = sort == self.sort;
        // A second press leads back to the page's own order.
        let to = self.link(1, &if is_chosen { SortOrder::Default } else { sort });
        (html! { a href=(to) { (words) } }, is_chosen.then_some(order))
    }

    /// Links to the other pages of a list of `len` rows; empty if one page has them all.
    pub(super) fn pager(&self, len: usize) -> Html {
        let page = self.page.max(1);
        let pages = len.div_ceil(ROWS_MAX);
        let first = (page - 1).saturating_mul(ROWS_MAX).saturating_add(1);
        let last = len.min(first.saturating_add(ROWS_MAX - 1));
        let link = |page| self.link(page, &self.sort);
        html! {
            @if pages > 1 {
                nav class="pager" aria-label="Pages of this list" {
                    @if page > 1 {
                        a rel="prev" href=(link(page.min(pages + 1) - 1)) { "Previous" }
                    }
                    span {
                        @if page <= pages {
                            (count(first)) "\u{2013}" (count(last))
                        } @else { "nothing" }
                        " of " (count(len))
                    }
                    @if page < pages { a rel="next" href=(link(page + 1)) { "Next" } }
                }
            }
        }
    }

    /// The link to a page of the same search.
    fn link(&self, page: usize, sort: &SortOrder) -> String {
        let given = [("q", &*self.search), ("sort", sort.as_str()), ("span", self.chosen_span())];
        let given = given.into_iter().filter(|(_, value)| !value.is_empty());
        let link = given.fold(format!("?page={page}"), |link, (key, it)| {
            format!("{link}&{key}={}", escaped(it))
        });
        link + self.fragment
    }

    /// The same for a list whose links lead back to this `fragment` of its page.
    pub(super) fn at(&self, fragment: &'static str) -> Self {
        Self { fragment, ..self.clone() }
    }

    /// The link to the same page with charts of another span.
    pub(super) fn link_to_span(&self, span: Span) -> String {
        Self { span, ..self.clone() }.link(self.page.max(1), &self.sort)
    }

    /// The span for an address; empty for the default.
    fn chosen_span(&self) -> &'static str {
        if self.span == Span::default() { "" } else { self.span.name() }
    }

    /// The form that searches a list, and keeps its order and the span of the charts.
    fn search_form(&self, what: &str) -> Html {
        html! {
            form class="search" method="get" role="search" {
                label for="q" { "Find a " (what) }
                input id="q" name="q" type="search" value=(self.search) autocomplete="off"
                    aria-keyshortcuts="/" placeholder="press /";
                @for (name, value) in [("sort", self.sort.as_str()), ("span", self.chosen_span())] {
                    @if !value.is_empty() { input type="hidden" name=(name) value=(value); }
                }
                button type="submit" { "Find" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::numbers::{number, text};

    fn wanted(query: &str) -> Wanted {
        Wanted::of(&Query::parse(Some(query)).unwrap())
    }

    #[test]
    fn a_list_is_cut_into_pages_and_none_is_out_of_bounds() {
        let rows: Vec<usize> = (0..250).collect();
        for (query, first, len) in [
            ("", Some(0), 100),
            ("page=0", Some(0), 100),
            ("page=3", Some(200), 50),
            ("page=4", None, 0),
            ("page=18446744073709551615", None, 0),
            ("page=x", Some(0), 100),
        ] {
            let wanted = wanted(query);
            let part = wanted.part(&rows);
            assert_eq!((part.first().copied(), part.len()), (first, len), "{query}");
            wanted.pager(rows.len()).into_string();
        }
        assert_eq!(Wanted::default().part(&rows).len(), 100);
    }

    #[test]
    fn other_pages_keep_the_search_and_the_order() {
        let wanted = wanted("page=2&q=a%26b&sort=depth");
        let pager = wanted.pager(250).into_string();
        assert!(pager.contains("?page=3&amp;q=a%26b&amp;sort=waiting"), "{pager}");
        assert!(pager.contains("101\u{2013}200 of 250"), "{pager}");
        assert_eq!(wanted.pager(100).into_string(), "");
        assert!(wanted.has("xA&Bx") && !wanted.has("ab"));
    }

    impl Listed for i64 {
        fn name(&self) -> String {
            format!("row {self}")
        }

        fn number(&self, column: &str) -> Option<i64> {
            (column == "in_flight").then_some(*self)
        }
    }

    #[test]
    fn a_search_of_two_words_keeps_the_order_of_a_column() {
        let rows = Vec::from_iter(0..5_000);
        let columns = [text("Row"), number("In flight")];
        let draw = |row: &i64| html! { "[" (row) "]" };
        let list = wanted("q=499+ROW&sort=in_flight").list("row", &columns, &rows, draw);
        let list = list.into_string();
        assert!(list.contains("<tbody>[4999][4998]") && list.contains("[499]</tbody>"), "{list}");
        assert!(list.contains(r#"name="sort" value="in_flight""#), "{list}");
    }
}
