//! Errors in TOML files, for people who know neither Rust nor serde.

use super::{did_you_mean, line};

/// How serde names what it expected, and what that is in a file.
const EXPECTED: [(&str, &str); 10] = [
    ("u8", "a whole number from 0 to 255"),
    ("u16", "a whole number from 0 to 65535"),
    ("u32", "a whole number from 0 to 4294967295"),
    ("u64", "a whole number that is not negative"),
    ("i64", "a whole number"),
    ("a string", "a text in quotes"),
    ("a boolean", "true or false"),
    ("a sequence", "a list in brackets"),
    ("a map", "a table"),
    ("a spanned value", "a value"),
];

/// Characters that word processors and web pages put in place of those that TOML needs.
const LOOKALIKES: [(&[char], &str); 3] = [
    (&['\u{a0}', '\u{202f}', '\u{3000}'], "a no-break or wide space; replace it by a plain space"),
    (&['\u{200b}', '\u{feff}'], "an invisible character; type the line again"),
    (
        &['\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}'],
        "typographic quotes; replace them by straight ones",
    ),
];

/// Describes a TOML error in one line. It names the place, but does not quote the line, which may
/// hold a secret.
pub fn toml_error(text: &str, error: &toml::de::Error) -> String {
    let message = Vec::from_iter(error.message().lines()).join(" ");
    let Some(span) = error.span() else { return of_content(&message, None).unwrap_or(message) };
    let at = text.floor_char_boundary(span.start);
    let start = text[..at].rfind('\n').map_or(0, |newline| newline + 1);
    let whole_line = text[start..].lines().next().unwrap_or_default();
    let what = of_content(&message, key_before(&text[start..at]))
        .unwrap_or_else(|| of_syntax(message, whole_line));
    format!("line {}: {what}", line(text, at))
}

/// The key of a value, from the part of its line that comes before it.
fn key_before(before: &str) -> Option<&str> {
    let key = before.trim_end().strip_suffix('=')?.trim();
    key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_').then_some(key)
}

/// Translates an error of serde: the text is TOML, but has a wrong key or value.
fn of_content(message: &str, key: Option<&str>) -> Option<String> {
    let subject = key.unwrap_or("this");
    let quoted = Vec::from_iter(message.split('`').skip(1).step_by(2).map(str::to_owned));
    if message.starts_with("missing field ") {
        return Some(format!("the key {} is missing", quoted.first()?));
    }
    if message.starts_with("unknown field ") {
        let (name, known) = quoted.split_first()?;
        let hint = did_you_mean(name, known);
        let name = name.escape_debug();
        return Some(format!("unknown key {name} (accepted here: {}){hint}", known.join(", ")));
    }
    if message.starts_with("unknown variant ") {
        let (value, known) = quoted.split_first()?;
        return Some(format!("{subject} must be {}, not {value:?}", known.join(" or ")));
    }
    if message.starts_with("wanted ") {
        return Some(format!("{subject} must be a text in quotes"));
    }
    if message.starts_with("invalid length ") {
        return Some(format!("{subject} must be a table with keys, not a list"));
    }
    let wrong =
        message.strip_prefix("invalid type: ").or(message.strip_prefix("invalid value: "))?;
    let (found, expected) = wrong.rsplit_once(", expected ")?;
    let expected = match EXPECTED.iter().find(|(name, _)| *name == expected) {
        _ if found == "map" && expected == "a sequence" => {
            return Some("this must be a list; write a table of it as [[name]]".to_owned());
        }
        Some((_, words)) => words,
        None if expected.starts_with("struct ") => "a table with keys",
        None => expected,
    };
    Some(format!("{subject} must be {expected}, not {}", found_in_words(found)))
}

/// Translates what serde has found: ``integer `5` `` or `string "5"`.
fn found_in_words(found: &str) -> &str {
    match found.split_once(' ') {
        Some(("string", _)) => "a text in quotes",
        Some(_) => found.split('`').nth(1).unwrap_or(found),
        None if found == "sequence" => "a list",
        None if found == "map" => "a table",
        None => found,
    }
}

/// Explains an error of the parser in `line`.
fn of_syntax(message: String, line: &str) -> String {
    let code = line.split(" #").next().unwrap_or_default();
    if let Some((_, advice)) = LOOKALIKES.iter().find(|(chars, _)| code.contains(*chars)) {
        return format!("this line has {advice}");
    }
    if message.starts_with("string values must be quoted") {
        return "texts, durations and sizes need quotes, as in \"orders\" or \"7d\"".to_owned();
    }
    message
}

#[cfg(test)]
mod tests {
    use crate::parse_policies;

    #[test]
    fn an_error_names_the_key_and_what_it_accepts() {
        for (line, said) in [
            ("max_messages = '5'", "a whole number that is not negative, not a text in quotes"),
            (
                "max_messages = -1",
                "max_messages must be a whole number that is not negative, not -1",
            ),
            (
                "max_attempts = 70000",
                "max_attempts must be a whole number from 0 to 65535, not 70000",
            ),
            ("max_attempts = 1.5", "from 0 to 65535, not 1.5"),
            ("in_order = 'yes'", "in_order must be true or false, not a text in quotes"),
            ("channel = ['a']", "channel must be a text in quotes, not a list"),
            ("overflow = 'drop'", "overflow must be reject or drop_oldest, not \"drop\""),
            ("overflow = 5", "overflow must be a text in quotes"),
            ("retension = '1h'", "; did you mean retention?"),
            ("retention = 7d", "need quotes, as in \"orders\" or \"7d\""),
            ("retention\u{a0}= '1h'", "replace it by a plain space"),
            ("retention = \u{201c}1h\u{201d}", "replace them by straight ones"),
        ] {
            let error = parse_policies(&format!("[[policy]]\ntopic = 'a'\n{line}\n")).unwrap_err();
            assert!(error.starts_with("line 3: ") && error.ends_with(said), "{line}: {error}");
        }
    }

    #[test]
    fn an_error_in_the_shape_of_a_file_names_no_type_of_rust() {
        for (text, said) in [
            ("[[policy]]\nmax_messages = 1", "line 1: the key topic is missing"),
            (
                "[policy]\ntopic = 'a'",
                "line 1: this must be a list; write a table of it as [[name]]",
            ),
            ("policy = [1]", "line 1: this must be a table with keys, not 1"),
        ] {
            assert_eq!(parse_policies(text).unwrap_err(), said);
        }
    }
}
