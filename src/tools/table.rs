//! Tables of text.

use grapevine_admin::words::plain;
use grapevine_process::node_names::with_names;

/// Most characters in a line, unless names make it longer.
const LINE_CHARS_MAX: usize = 100;

/// The head of a column with the bodies of messages.
pub(super) const BODY: &str = "body";

/// Formats a table whose first row is the head. `right` says which columns are aligned to the
/// right. Control characters become blanks, so that a server's text cannot break a line. A cell
/// without a head is a remark. It goes below its row if it does not fit, as does a message's body.
pub fn table(rows: &[Vec<String>], right: impl Fn(usize) -> bool) -> String {
    let mut rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| plain(cell)).collect()).collect();
    if rows.first().and_then(|head| head.first()).is_some_and(|head| head == "node") {
        for node in rows.iter_mut().filter_map(|row| row.first_mut()) {
            *node = with_names(node);
        }
    }
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths = Vec::from_iter((0..columns).map(|column| width(column).unwrap_or(0)));
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = widths[column];
            let is_remark = rows[0].get(column).is_none_or(|head| head == BODY);
            if is_remark && line.chars().count() + cell.chars().count() > LINE_CHARS_MAX {
                line = format!("{}\n{}", line.trim_end(), wrapped(cell, &row[0]));
                continue;
            }
            line += &match right(column) {
                true => format!("{cell:>width$}  "),
                false => format!("{cell:<width$}  "),
            };
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// A remark in lines that are indented further than the `first_cell` of its row.
fn wrapped(remark: &str, first_cell: &str) -> String {
    let indent = &first_cell[..first_cell.len() - first_cell.trim_start().len()];
    let mut lines: Vec<String> = Vec::new();
    for word in remark.split_whitespace() {
        let fits =
            |line: &&mut String| line.chars().count() + word.chars().count() < LINE_CHARS_MAX;
        match lines.last_mut().filter(fits) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(format!("{indent}  {word}")),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use grapevine_format::count;

    use super::*;

    #[test]
    fn columns_are_aligned_and_cells_stay_on_their_line() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let rows = [row(["node", "depth", "why"]), row(["a\x1b[2J", "7", ""])];
        assert_eq!(table(&rows, |column| column == 1), "node   depth  why\na [2J      7\n");
    }

    #[test]
    fn numbers_are_grouped_by_thousands() {
        let texts = [0, 999, 1_000, -1_234_567_i64].map(count);
        assert_eq!(texts, ["0", "999", "1,000", "-1,234,567"]);
    }
}
