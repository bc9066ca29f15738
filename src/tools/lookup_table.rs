//! The table of each node's answers to lookups, for `grapevine lookup` and `grapevine cluster`.

use super::table::table;

/// Most nodes that a cell names.
const NAMES_MAX: usize = 16;

/// One row for each node, and one column for each question.
pub struct LookupTable {
    rows: Vec<Vec<String>>,
}

impl LookupTable {
    /// `members` is the head of the column before those of the `topics`.
    pub fn new<'a>(members: &str, topics: impl IntoIterator<Item = &'a str>) -> Self {
        let mut head = vec!["  node".to_owned(), members.to_owned()];
        head.extend(topics.into_iter().map(|topic| format!("/lookup?topic={topic}")));
        Self { rows: vec![head] }
    }

    /// Adds the nodes that `node` names in each column. `None`: it has not answered.
    pub fn add<'a>(
        &mut self,
        node: &str,
        answers: impl IntoIterator<Item = Option<Vec<&'a str>>>,
        remark: &str,
    ) {
        let mut row = vec![format!("  {node}")];
        row.extend(answers.into_iter().map(|names| cell(names.as_deref())));
        if !remark.is_empty() {
            row.push(remark.to_owned());
        }
        self.rows.push(row);
    }

    /// Adds a node that has no answers, because it is in this `state`.
    pub fn add_absent(&mut self, node: &str, state: &str) {
        self.rows.push(vec![format!("  {node}"), format!("({state})")]);
    }

    /// The table, with aligned columns.
    pub fn text(&self) -> String {
        table(&self.rows, |_| false)
    }
}

fn cell(names: Option<&[&str]>) -> String {
    match names {
        None => "(no answer)".to_owned(),
        Some([]) => "-".to_owned(),
        Some(names) if names.len() > NAMES_MAX => {
            format!("{} and {} more", names[..NAMES_MAX].join(" "), names.len() - NAMES_MAX)
        }
        Some(names) => names.join(" "),
    }
}
