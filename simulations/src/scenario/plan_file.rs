//! Plans as TOML files that people can read and change.
//!
//! A file has the fields of [`Plan`]. Times are written as in scenarios. The seed is left out,
//! since every command takes it as an argument.

use std::time::Duration;

use serde_json::{Map, Value};

use crate::plan::{self, Plan};
use crate::scenario::span;

/// The key that marks a plan, with the format's version.
pub(super) const KEY: &str = "plan";
const VERSION: u64 = 1;

/// Keys whose values are always text, even if they look like times.
const TEXT_KEYS: [&str; 9] = [
    "name",
    "names",
    "zones",
    "channels",
    "policies",
    "label",
    "regions",
    "sometimes",
    "durability",
];

/// Replaces `None` in lists, since TOML has no null.
const NEVER: &str = "never";

/// Writes a plan as TOML.
pub(crate) fn text(plan: &Plan) -> String {
    let Ok(Value::Object(mut table)) = serde_json::to_value(plan).map(to_file_form) else {
        return String::new();
    };
    table.remove("seed");
    format!("{KEY} = {VERSION}\n{}", toml::to_string(&table).unwrap_or_default())
}

/// Parses a plan. Its seed is 0.
pub(super) fn read(file: &toml::Value) -> Result<Plan, String> {
    let Ok(Value::Object(mut table)) = serde_json::to_value(file).map(exact) else {
        return Err("expected a table".to_owned());
    };
    if table.remove(KEY) != Some(Value::from(VERSION)) {
        return Err(format!("there is no such version; write {KEY} = {VERSION}"));
    }
    table.insert("seed".to_owned(), Value::from(0));
    let plan: Plan = serde_json::from_value(table.into()).map_err(|error| error.to_string())?;
    plan::check(&plan).map(|()| plan)
}

/// Writes times as text and leaves out fields that are `None`.
pub(super) fn to_file_form(value: Value) -> Value {
    match value {
        Value::Object(table) => match serde_json::from_value::<Duration>(table.clone().into()) {
            Ok(time) => span::format(time).into(),
            Err(_) => {
                let there = table.into_iter().filter(|(_, value)| !value.is_null());
                there.map(|(key, value)| (key, to_file_form(value))).collect::<Map<_, _>>().into()
            }
        },
        Value::Array(all) => all.into_iter().map(to_file_form).collect(),
        Value::Null => NEVER.into(),
        other => other,
    }
}

/// The reverse of [`to_file_form`].
fn exact(value: Value) -> Value {
    match value {
        Value::Object(table) => {
            let is_text = |key: &String| TEXT_KEYS.contains(&key.as_str());
            let exact =
                |(key, value)| if is_text(&key) { (key, value) } else { (key, exact(value)) };
            table.into_iter().map(exact).collect::<Map<_, _>>().into()
        }
        Value::Array(all) => all.into_iter().map(exact).collect(),
        Value::String(text) if text == NEVER => Value::Null,
        Value::String(text) => match span::parse(&text) {
            Some(time) => serde_json::json!(time),
            None => text.into(),
        },
        other => other,
    }
}
