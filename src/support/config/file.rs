//! nsqd's TOML configuration file.

use clap::{Arg, Command};
use toml::Value;

use super::go_flags::{is_list, kind};
use super::{toml_error, values};

/// A file larger than this is a mistake, such as a log or a queue file: 1 MiB.
pub const CONFIG_FILE_BYTES_MAX: u64 = 1 << 20;

/// Flags that are not options, and so cannot be set in a file.
const NOT_OPTIONS: [&str; 5] = ["check-config", "config", "verbose", "version", "worker-id"];

/// Options whose key is not the flag's name with underscores.
///
/// Source: the `cfg` tags of apps/nsqd/options.go and nsqadmin/options.go.
const KEYS: [(&str, &str); 8] = [
    ("node-id", "id"),
    ("lookupd-tcp-address", "nsqlookupd_tcp_addresses"),
    ("auth-http-address", "auth_http_addresses"),
    ("e2e-processing-latency-percentile", "e2e_processing_latency_percentiles"),
    ("gossip-seed-address", "gossip_seed_addresses"),
    ("lookupd-http-address", "nsqlookupd_http_addresses"),
    ("nsqd-http-address", "nsqd_http_addresses"),
    ("admin-user", "admin_users"),
];

/// The flags that the file sets, in the order clap knows them.
///
/// Unknown keys and tables are ignored, as by nsqd.
///
/// # Errors
///
/// The text is not TOML, or a value has the wrong type; the message names the option.
pub fn flags(command: &Command, text: &str) -> Result<Vec<(String, String)>, String> {
    let table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| toml_error(text, &error))?;
    let mut flags = Vec::new();
    for arg in command.get_arguments() {
        let name = arg.get_long().unwrap_or_default();
        let Some(key) = key(name) else { continue };
        let Some(value) = table.get(&key) else { continue };
        let texts = texts(arg, value).map_err(|reason| format!("{key} {reason}"))?;
        flags.extend(texts.into_iter().map(|text| (name.to_owned(), text)));
    }
    Ok(flags)
}

/// The key of a flag in the file, which is also its name in `GET /config/<option>`.
pub fn key(flag: &str) -> Option<String> {
    if NOT_OPTIONS.contains(&flag) {
        return None;
    }
    let special = KEYS.iter().find(|(name, _)| *name == flag);
    Some(special.map_or_else(|| flag.replace('-', "_"), |(_, key)| (*key).to_owned()))
}

/// Converts a value of the file to the texts that the command line would have.
fn texts(arg: &Arg, value: &Value) -> Result<Vec<String>, String> {
    if is_list(arg) {
        if let (Value::Integer(number), "int") = (value, kind(arg)) {
            return Ok(vec![number.to_string()]);
        }
        let is_float = arg.get_long() == Some("e2e-processing-latency-percentile");
        return list(value, is_float);
    }
    let unfit = || Err(must_be(accepted(arg), value));
    let text = match (kind(arg), value) {
        // For switches, nsqd reads numbers the wrong way round (0 = true), so they are refused.
        (_, Value::Array(_) | Value::Table(_)) | ("bool" | "bool-like", Value::Integer(_)) => {
            return unfit();
        }
        ("duration", Value::Integer(millis)) => {
            let duration = values::milliseconds(*millis)?;
            format!("{}ns", duration.as_nanos())
        }
        (_, Value::String(text)) => text.clone(),
        ("bool" | "bool-like" | "string", Value::Boolean(is_on)) => is_on.to_string(),
        ("int" | "string", Value::Integer(number)) => number.to_string(),
        ("string", Value::Float(number)) => number.to_string(),
        ("string", Value::Datetime(time)) => time.to_string(),
        (_, Value::Boolean(_) | Value::Integer(_) | Value::Float(_) | Value::Datetime(_)) => {
            return unfit();
        }
    };
    Ok(vec![text])
}

/// A list, which may also be one text with commas.
fn list(value: &Value, is_float: bool) -> Result<Vec<String>, String> {
    match value {
        Value::String(text) if text.is_empty() => Ok(Vec::new()),
        Value::String(text) => Ok(text.split(',').map(ToOwned::to_owned).collect()),
        Value::Array(values) => values
            .iter()
            .map(|value| match value {
                Value::Float(number) if is_float => Ok(number.to_string()),
                Value::String(text) if !is_float => Ok(text.clone()),
                other if is_float => Err(must_be("a list of numbers such as 0.99", other)),
                other => Err(must_be("a list of texts in quotes", other)),
            })
            .collect(),
        other => Err(must_be("a list in brackets", other)),
    }
}

/// What a key with one value accepts.
fn accepted(arg: &Arg) -> &'static str {
    match kind(arg) {
        "bool" | "bool-like" => "true or false",
        "int" => "a whole number",
        "duration" => "a duration in quotes, such as \"90s\"",
        _ => "a text in quotes",
    }
}

/// The end of a sentence that begins with a key.
fn must_be(accepted: &str, found: &Value) -> String {
    let found = match found {
        Value::Array(_) => "a list".to_owned(),
        Value::Table(_) => "a table".to_owned(),
        other => other.to_string().replace('\n', " "),
    };
    format!("must be {accepted}, not {found}")
}
