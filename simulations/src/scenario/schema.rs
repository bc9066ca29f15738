//! Compares a file with `scenarios/schema.json`, the one list of keys and their types.
//!
//! Editors use the same file. The code that makes a plan relies on this check for all types.
//!
//! # Why the schema is not derived
//!
//! `schemars` derives a schema from serde types, but a scenario is never read into such types. It
//! stays a TOML tree, for three reasons: the path of a key names its random choice (see [`Key`]),
//! `--set` changes any key by its path, and `[report]` names a key by its path.
//!
//! A trial with `schemars` 1.2 and types for the whole format found no gain in either way of using
//! them. If the types exist only to derive the schema:
//!
//! - The 775 lines of JSON become about 1,270 lines of Rust that nothing reads: 42 structs and 19
//!   enums. They need six more crates.
//! - Seven types that `parse` checks, such as a time that may be a range, still need their schemas
//!   written by hand.
//! - `check` has to grow. Each optional key becomes "this or null", which TOML cannot express, and
//!   a table with exactly one key becomes a choice between tables.
//!
//! If files are also read into the types, in place of `check`, the errors get worse:
//!
//! | mistake | serde | `check` |
//! |---|---|---|
//! | `partition = { minorty = 2 }` | no variant of an untagged enum matches | suggests `minority` |
//! | `lss = 0.1` in `[net]` | points at the table, and lists no keys | suggests `loss` at the key |
//! | `nat = 3` in `[net]` | points at the table | points at the value |
//! | `flap = "8s"` | "expected struct Flap" | shows an example of the table |
//!
//! Errors in `[net]` lose their place because three tables share the keys of a link, which takes
//! serde's `flatten`.
//!
//! A test checks that the program names every key that the schema has.

use std::sync::LazyLock;
use std::time::Duration;

use serde_json::Value as Schema;
use toml::Value;

use super::drawn::{Drawn, Jump, PlanRng, When};
use super::error::{Checked, KeyError};
use super::faults::{cloned_name, disk_fate};
use super::key::{ALIASES, Key};
use super::node_config;
use super::nodes::Nodes;

/// The JSON Schema of scenario files.
pub const SCHEMA: &str = include_str!("../../scenarios/schema.json");

pub(super) static ROOT: LazyLock<Schema> =
    LazyLock::new(|| serde_json::from_str(SCHEMA).expect("a test reads it"));

/// The list of a table's keys that only Grapevine's own scenarios need. They are accepted, but not
/// offered.
const FOR_DEVELOPERS: &str = "x-for-developers";

/// The schema without the keys for developers.
pub fn schema_for_users() -> Schema {
    let mut root = ROOT.clone();
    let mut definitions = root["$defs"].take();
    hide_keys(&mut root);
    let mut used = serde_json::Map::new();
    let mut text = root.to_string();
    // A definition may need others, so this goes on until the text names no new one.
    while let Some(name) = definitions.as_object().and_then(|all| {
        let is_named = |name: &&String| text.contains(&format!("\"#/$defs/{name}\""));
        all.keys().filter(|name| !used.contains_key(*name)).find(is_named).cloned()
    }) {
        let mut definition = definitions[&name].take();
        hide_keys(&mut definition);
        text += &definition.to_string();
        used.insert(name, definition);
    }
    root["$defs"] = used.into();
    root
}

fn hide_keys(table: &mut Schema) {
    let Some(hidden) = table.as_object_mut().and_then(|it| it.remove(FOR_DEVELOPERS)) else {
        return;
    };
    if let Some(keys) = table["properties"].as_object_mut() {
        keys.retain(|name, _| !is_listed(&hidden, name));
    }
    // Editors must not mark them in a built-in scenario.
    table["additionalProperties"] = true.into();
}

fn is_listed(list: &Schema, name: &str) -> bool {
    list.as_array().is_some_and(|all| all.iter().any(|it| it == name))
}

/// Checks all keys of a file, except those that the reader of a node checks.
pub(super) fn check_file(file: &Value) -> Checked {
    let mut file = file.clone();
    if let Some(broker) = file.get_mut("broker") {
        let settings = node_config::settings_in(broker);
        if let Some(table) = broker.as_table_mut() {
            table.retain(|key, _| !settings.contains_key(key));
        }
    }
    check(&Key::root(&file, PlanRng { seed: 0, end: None }), &ROOT)
}

/// Finds the first key that is unknown, is missing, or has a value of another type.
fn check(key: &Key<'_>, schema: &Schema) -> Checked {
    let Some(value) = key.value() else { return Ok(()) };
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
        return match parse(name, value) {
            Some(parsed) => parsed.or_else(|message| key.refuse(message)),
            None => check(key, &ROOT["$defs"][name]),
        };
    }
    if let Some(forms) = schema["anyOf"].as_array() {
        return check_forms(key, value, forms);
    }
    let words = schema["oneOf"].as_array().into_iter().flatten().map(|word| &word["const"]);
    let words = words.chain(schema["enum"].as_array().into_iter().flatten());
    let words = Vec::from_iter(words.chain([&schema["const"]]).filter_map(Schema::as_str));
    match (value, schema["type"].as_str().unwrap_or("string")) {
        (Value::Table(table), "object") => check_table(key, table, schema),
        (Value::Array(all), "array") if schema["maxItems"] == 2 && all.len() != 2 => {
            match key.place().ends_with(".links") {
                true => key.refuse(format!("a link has two ends, not {}: [[0, 1]]", all.len())),
                false => key.refuse(format!("two values belong here, not {}", all.len())),
            }
        }
        (Value::Array(_), "array") => {
            for item in key.items() {
                check(&item, &schema["items"])?;
            }
            Ok(())
        }
        (Value::Table(_), "array") => key.refuse(
            "expected a list of tables, not one table\n\
             a list of tables has two brackets: [[fault]], [[net.between]]",
        ),
        (Value::String(word), "string") if !words.is_empty() && !words.contains(&&**word) => {
            Err(KeyError::unknown_word(key.path(), word, &words))
        }
        (Value::String(_), "string") | (Value::Boolean(_), "boolean") => Ok(()),
        (Value::Integer(number), "integer") => {
            let most = schema["maximum"].as_i64().unwrap_or(i64::MAX);
            key.require((0..=most).contains(number), format!("{number} is not from 0 to {most}"))
        }
        (_, kind) => {
            let expected = match (kind, Value::try_from(&schema["examples"][0])) {
                ("object", Ok(example)) => format!("a table such as {example}"),
                ("object", Err(_)) => "a table".to_owned(),
                ("array", _) => "a list".to_owned(),
                ("integer", _) => "a whole number".to_owned(),
                ("boolean", _) => "true or false".to_owned(),
                _ => "a string in quotes".to_owned(),
            };
            key.refuse(format!("invalid type: {} `{value}`, expected {expected}", value.type_str()))
        }
    }
}

/// Checks a value whose type has a parser of its own. `None`: the type has none.
fn parse(name: &str, value: &Value) -> Option<Result<(), String>> {
    Some(match name {
        "Span" => Drawn::<Duration>::of(value).map(drop),
        "Count" => Drawn::<u64>::of(value).map(drop),
        "Number" => Drawn::<f64>::of(value).map(drop),
        "Jump" => Drawn::<Jump>::of(value).map(drop),
        "Nodes" => Nodes::of(value).map(drop),
        "When" => When::of(value).map(drop),
        "DiskFate" if cloned_name(value).is_some() => Ok(()),
        "DiskFate" => disk_fate(value).map(drop),
        // Its words are checked where they are read.
        "Partition" if value.is_str() => Ok(()),
        _ => return None,
    })
}

/// Checks a value that may have several forms. The form of its own kind names the error.
fn check_forms(key: &Key<'_>, value: &Value, forms: &[Schema]) -> Checked {
    if forms.iter().any(|form| check(key, form).is_ok()) {
        return Ok(());
    }
    let is_table = |form: &Schema| {
        let name = form["$ref"].as_str().and_then(|path| path.rsplit('/').next());
        name.is_some_and(|name| ROOT["$defs"][name]["type"] == "object")
    };
    let own = forms.iter().find(|form| is_table(form) == value.is_table());
    check(key, own.unwrap_or(&forms[0]))
}

fn check_table(key: &Key<'_>, table: &toml::Table, schema: &Schema) -> Checked {
    for name in table.keys() {
        let known = schema["properties"].get(name);
        let known = known.or(schema.get("additionalProperties").filter(|it| it.is_object()));
        let Some(known) = known else {
            let names = schema["properties"].as_object().into_iter().flat_map(|it| it.keys());
            let offered = names.filter(|name| !is_listed(&schema[FOR_DEVELOPERS], name));
            let names = Vec::from_iter(offered.map(String::as_str));
            return Err(KeyError::unknown_key(key.get(name).path(), name, &names));
        };
        check(&key.get(name), known)?;
    }
    for (name, alias) in ALIASES.iter().filter(|(_, alias)| table.contains_key(*alias)) {
        key.require(!table.contains_key(*name), format!("{alias} is another name for {name}"))?;
    }
    let is_one = table.len() == 1 || schema["maxProperties"] != 1;
    key.require(is_one, format!("exactly one key belongs here, not {}", table.len()))?;
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Schema::as_str);
    match required.into_iter().find(|name| !key.has(name)) {
        Some("schema") => {
            key.refuse("the file has no format version\nwrite schema = 2 in the first line")
        }
        Some(name) => key.refuse(format!("the key \"{name}\" is missing")),
        None => Ok(()),
    }
}
