//! Long lists, split into pages.

use grapevine_http::Query;
use maud::{Markup, html};

use super::words::count;

/// Most rows of a table on one page.
const ROWS_MAX: usize = 100;

/// The requested part of a list, from the query of a page's address.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Wanted {
    /// The number of the page, from 1.
    page: usize,
    /// Text that names must contain; empty for all names.
    pub(super) search: String,
    /// Whether to sort by waiting messages, the most first, instead of by name.
    pub is_deepest_first: bool,
}

impl Wanted {
    /// Reads the query. Invalid values select the first page of the whole list.
    pub fn of(query: &Query) -> Self {
        let page = query.first("page").and_then(|page| page.parse().ok()).unwrap_or(1);
        Self {
            page: usize::max(page, 1),
            search: query.first("q").unwrap_or_default().trim().to_owned(),
            is_deepest_first: query.first("sort") == Some("depth"),
        }
    }

    /// Whether `name` matches the search.
    pub fn has(&self, name: &str) -> bool {
        self.search.is_empty() || name.to_lowercase().contains(&self.search.to_lowercase())
    }

    /// The rows of this page.
    pub fn part<'a, T>(&self, rows: &'a [T]) -> &'a [T] {
        let first = self.page.max(1).saturating_sub(1).saturating_mul(ROWS_MAX);
        let rows = rows.get(first..).unwrap_or_default();
        &rows[..rows.len().min(ROWS_MAX)]
    }

    /// Links to the other pages of a list of `len` rows; empty if one page has them all.
    pub(super) fn pager(&self, len: usize) -> Markup {
        let (page, pages) = (self.page.max(1), len.div_ceil(ROWS_MAX));
        let first = (page - 1).saturating_mul(ROWS_MAX).saturating_add(1);
        let last = len.min(first.saturating_add(ROWS_MAX - 1));
        html! {
            @if pages > 1 {
                nav class="pager" aria-label="Pages of this list" {
                    @if page > 1 {
                        a rel="prev" href=(self.link(page.min(pages + 1) - 1)) { "Previous" }
                    }
                    span {
                        @if page <= pages {
                            (count(first)) "\u{2013}" (count(last))
                        } @else { "nothing" }
                        " of " (count(len))
                    }
                    @if page < pages { a rel="next" href=(self.link(page + 1)) { "Next" } }
                }
            }
        }
    }

    /// The link to another page of the same list.
    fn link(&self, page: usize) -> String {
        self.clone_at(page, self.is_deepest_first)
    }

    /// The link to the first page of the same search, in this order.
    pub(super) fn sorted(&self, is_deepest_first: bool) -> String {
        self.clone_at(1, is_deepest_first)
    }

    fn clone_at(&self, page: usize, is_deepest_first: bool) -> String {
        let mut link = format!("?page={page}");
        if !self.search.is_empty() {
            link += &format!("&q={}", super::frame::escaped(&self.search));
        }
        if is_deepest_first {
            link += "&sort=depth";
        }
        link
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(pager.contains("?page=3&amp;q=a%26b&amp;sort=depth"), "{pager}");
        assert!(pager.contains("101\u{2013}200 of 250"), "{pager}");
        assert_eq!(wanted.pager(100).into_string(), "");
        assert!(wanted.has("xA&Bx") && !wanted.has("ab"));
    }
}
