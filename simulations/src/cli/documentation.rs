//! `simulate list` and `explain`: built-in documentation.

use std::io::IsTerminal as _;

use comfy_table::{ContentArrangement, Table, presets};

use serde_json::json;

use super::Ending;
use super::answer::Answer;
use crate::rules;
use crate::scenario::builtin;

pub(super) fn list(name: Option<&str>, lists_all: bool, answer: &mut Answer) -> Ending {
    if let Some(name) = name {
        let builtin = builtin::list().iter().find(|builtin| builtin.name == name);
        let builtin = builtin
            .ok_or_else(|| format!("there is no built-in scenario {name:?}; see simulate list"))?;
        return answer.document(builtin.text, &json!({ "name": name, "text": builtin.text }));
    }
    let mut for_users = table();
    let mut for_developers = table();
    let mut all = Vec::new();
    for builtin in builtin::list() {
        let description = builtin::find(builtin.name).map(|it| it.description).unwrap_or_default();
        let table = if builtin.is_for_developers() { &mut for_developers } else { &mut for_users };
        table.add_row([builtin.name, &description]);
        all.push(json!({ "name": builtin.name, "description": description }));
    }
    let hint =
        "Run one with `simulate run NAME`. To start your own from it, use `simulate list NAME`.";
    let mut text = format!("Partitions and other outages:\n{for_users}\n\n{hint}\n");
    if lists_all {
        text += &format!("\nScenarios for Grapevine's developers:\n{for_developers}\n");
    }
    answer.document(&text, &json!({ "scenarios": all }))
}

pub(super) fn explain(word: Option<&str>, answer: &mut Answer) -> Ending {
    let all = Vec::from_iter(rules::explained());
    let mut table = table();
    let Some(word) = word else {
        table.add_rows(all.iter().map(|rule| [rule.id, rule.name, &rule.meaning]));
        return answer.document(&format!("{table}\n"), &json!({ "rules": all }));
    };
    let Some(rule) = all.iter().find(|it| it.id.eq_ignore_ascii_case(word) || it.name == word)
    else {
        let ids = Vec::from_iter(all.iter().map(|rule| rule.id)).join(", ");
        return Err(format!("there is no rule {word:?}; there are {ids}"));
    };
    let rules::Rule { id, name, meaning, source } = rule;
    answer.document(&format!("{id} {name}\n\n{meaning}\n\nSource: {source}\n"), &json!(rule))
}

/// A table that fits the terminal.
pub(super) fn table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    if !std::io::stdout().is_terminal() {
        table.set_width(100);
    }
    table
}
