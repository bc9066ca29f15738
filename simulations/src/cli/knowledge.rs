//! `simulate list`, `schema` and `explain`: built-in documentation.

use comfy_table::{ContentArrangement, Table, presets};

use serde_json::json;

use super::args::{ExplainArgs, ListArgs};
use super::{Ending, Refusal, Verdict, terminal};
use crate::rules;
use crate::scenario::{SCHEMA, builtin};

pub(super) fn list(args: &ListArgs) -> Ending {
    if let Some(name) = &args.scenario {
        let builtin = builtin::list().iter().find(|builtin| builtin.name == name);
        let builtin = builtin.ok_or_else(|| {
            Refusal::new(format!("there is no built-in scenario {name:?}; see simulate list"))
        })?;
        if args.json {
            let value = json!({ "name": builtin.name, "text": builtin.text });
            terminal::out(&format!("{value:#}\n"));
        } else {
            terminal::out(builtin.text);
        }
        return Ok(Verdict::Pass);
    }
    let described = builtin::list().iter().map(|builtin| {
        let scenario = builtin::find(builtin.name);
        (builtin.name, scenario.map(|scenario| scenario.description).unwrap_or_default())
    });
    if args.json {
        let all: Vec<_> = described
            .map(|(name, description)| json!({ "name": name, "description": description }))
            .collect();
        terminal::out(&format!("{:#}\n", json!({ "scenarios": all })));
        return Ok(Verdict::Pass);
    }
    let mut table = table();
    for (name, description) in described {
        table.add_row([name, &description]);
    }
    terminal::out(&format!(
        "{table}\n\nsimulate run NAME runs one; simulate list NAME prints its file, as a start for \
         your own.\n"
    ));
    Ok(Verdict::Pass)
}

pub(super) fn schema() -> Ending {
    terminal::out(SCHEMA);
    Ok(Verdict::Pass)
}

pub(super) fn explain(args: &ExplainArgs) -> Ending {
    let is_meant = |rule: &&rules::Rule| {
        let wanted = args.rule.as_ref();
        wanted.is_none_or(|word| rule.id.eq_ignore_ascii_case(word) || rule.name == word)
    };
    let found: Vec<&rules::Rule> = rules::explained().filter(is_meant).collect();
    let text = match (&args.rule, found.as_slice()) {
        (Some(wanted), []) => {
            let ids: Vec<&str> = rules::explained().map(|rule| rule.id).collect();
            let ids = ids.join(", ");
            return Err(Refusal::new(format!("there is no rule {wanted:?}; there are {ids}")));
        }
        (Some(_), [rule, ..]) if args.json => format!("{:#}\n", json!(rule)),
        (Some(_), [rule, ..]) => {
            let rules::Rule { id, name, meaning, source } = rule;
            format!("{id} {name}\n\n{meaning}\n\nSource: {source}\n")
        }
        (None, all) if args.json => format!("{:#}\n", json!({ "rules": all })),
        (None, all) => {
            let mut table = table();
            for rule in all {
                table.add_row([rule.id, rule.name, rule.meaning]);
            }
            format!("{table}\n")
        }
    };
    terminal::out(&text);
    Ok(Verdict::Pass)
}

/// A table that fits the terminal.
pub(super) fn table() -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    if !terminal::is_watched() {
        table.set_width(100);
    }
    table
}
