//! Writes the keys of a scenario as the manual does: a table for each part, a line for each key.

use toml::{Table, Value};

/// The keys that come first, in this order. All others follow by the alphabet.
const FIRST_KEYS: [&str; 20] = [
    "schema",
    "name",
    "description",
    "names",
    "nodes",
    "node",
    "at",
    "every",
    "until",
    "for",
    "from",
    "to",
    "cluster",
    "net",
    "topics",
    "workload",
    "broker",
    "chaos",
    "fault",
    "run",
];

/// The text of a file.
pub(super) fn text(file: &Table) -> String {
    let mut text = String::new();
    write_table(&mut text, "", file);
    text
}

/// Appends the keys of a table, and then the tables that have headings of their own.
fn write_table(text: &mut String, path: &str, table: &Table) {
    let has_heading = |value: &Value| match value {
        Value::Table(_) => path.is_empty(),
        Value::Array(items) => !items.is_empty() && items.iter().all(Value::is_table),
        _ => false,
    };
    let (tables, lines): (Vec<_>, Vec<_>) =
        in_order(table).into_iter().partition(|(_, value)| has_heading(value));
    for (key, value) in lines {
        *text += &format!("{} = {}\n", quoted(key), inline(value));
    }

    for (key, value) in tables {
        let path = if path.is_empty() { quoted(key) } else { format!("{path}.{}", quoted(key)) };
        if let Value::Table(table) = value {
            let mut body = String::new();
            write_table(&mut body, &path, table);
            // A heading such as `[[broker.topic]]` makes its table too.
            if !body.starts_with('\n') {
                *text += &format!("\n[{path}]\n");
            }
            *text += &body;
        }
        for table in value.as_array().into_iter().flatten().filter_map(Value::as_table) {
            *text += &format!("\n[[{path}]]\n");
            write_table(text, &path, table);
        }
    }
}

fn in_order(table: &Table) -> Vec<(&String, &Value)> {
    let mut entries = Vec::from_iter(table);
    let rank = |key: &str| FIRST_KEYS.iter().position(|it| *it == key).unwrap_or(FIRST_KEYS.len());
    entries.sort_by_key(|(key, _)| rank(key));
    entries
}

fn inline(value: &Value) -> String {
    let Some(table) = value.as_table().filter(|table| !table.is_empty()) else {
        return value.to_string();
    };
    let entries = in_order(table).into_iter();
    let entries = entries.map(|(key, value)| format!("{} = {}", quoted(key), inline(value)));
    format!("{{ {} }}", Vec::from_iter(entries).join(", "))
}

/// A key as TOML needs it. Names of zones and nodes are keys too, and may have any character.
fn quoted(key: &str) -> String {
    let line = Table::from_iter([(key.to_owned(), Value::from(0))]).to_string();
    line.trim_end().trim_end_matches(" = 0").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::builtin;

    #[test]
    fn a_file_in_the_style_of_the_manual_is_written_as_it_was() {
        let file = r#"schema = 2

[cluster]
names = ["a1", "b1"]
zones = { a = ["a1"], "b.2" = ["b1"] }

[[broker.topic]]
name = "emails"

[[fault]]
at = "12s"
kill = { node = "b1", disk = "destroyed" }

[expect]
lost = 0
"#;
        assert_eq!(text(&toml::from_str(file).unwrap()), file);
    }

    #[test]
    fn every_file_is_read_back_with_the_same_keys() {
        let odd =
            "broker = {}\nnet.between = [{}]\ncluster.zones.\"a\\nb\" = [0]\nname = \"x\\ny\"";
        let files = builtin::list().iter().map(|builtin| builtin.text);
        for file in files.chain([include_str!("../../tests/data/every-key.toml"), odd]) {
            let table: Table = toml::from_str(file).unwrap();
            assert_eq!(toml::from_str::<Table>(&text(&table)).unwrap(), table);
        }
    }
}
