//! Policies for nodes of version 0.1.0, which read neither days (`7d`) nor sizes (`50GB`).
//!
//! Nodes exchange policies as the text that the user wrote, and a node that cannot read the text
//! keeps its previous policies. So such a text is refused while an older node is a member. If one
//! joins later, it is sent the same policies in the spelling that it reads.
//!
//! Those nodes do not know `scope` either. It is not refused, since `scope = "node"` must be in
//! force before the last node is upgraded. They get the policies without it, and lose nothing by
//! that: no topic has a home while one of them is a member.

use std::ops::Range;

use grapevine_protocol::{go_duration, parse_duration, parse_go_duration};
use toml::{Spanned, Table, Value};

use super::{line, values};

/// How the version of those nodes ends.
const OLDER_VERSION: &str = "+grapevine.0.1.0";

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Document {
    policy: Vec<Entry>,
}

/// The settings of a policy that have a unit.
#[derive(serde::Deserialize)]
struct Entry {
    max_bytes: Option<Spanned<Value>>,
    message_ttl: Option<Spanned<Value>>,
    retention: Option<Spanned<Value>>,
    once: Option<Spanned<Value>>,
}

/// A value that older nodes cannot read, and one with the same meaning that they can.
struct Replacement {
    place: Range<usize>,
    text: String,
}

/// Whether a member with this version reads days and sizes.
pub fn reads_all_spellings(version: &str) -> bool {
    !version.ends_with(OLDER_VERSION)
}

/// Checks that the `older` members, given by their names, can read these policies.
///
/// # Errors
///
/// One line that names the first such member, the value, and a spelling that all nodes read.
pub fn check_readable_by(text: &str, older: &[String]) -> Result<(), String> {
    let Some(member) = older.first() else { return Ok(()) };
    let Some(first) = replacements(text).into_iter().next() else { return Ok(()) };
    Err(format!(
        "line {}: {member} runs version 0.1.0, which cannot read {}; write {} until all nodes are \
         upgraded",
        line(text, first.place.start),
        &text[first.place],
        first.text,
    ))
}

/// The same policies without days, sizes and `scope`.
pub fn in_older_spelling(text: &str) -> String {
    let mut older = text.to_owned();
    for replacement in replacements(text).into_iter().rev() {
        older.replace_range(replacement.place, &replacement.text);
    }
    without_scope(&older).unwrap_or(older)
}

/// Writes the policies anew without `scope`, and without those that have no other setting. Returns
/// `None` if none has it.
fn without_scope(text: &str) -> Option<String> {
    let mut document: Table = toml::from_str(text).ok()?;
    let policies = document.get_mut("policy")?.as_array_mut()?;
    if policies.iter().all(|policy| policy.get("scope").is_none()) {
        return None;
    }
    policies.retain_mut(|policy| {
        let Some(policy) = policy.as_table_mut() else { return true };
        policy.remove("scope");
        policy.keys().any(|key| key != "topic")
    });
    toml::to_string(&document).ok()
}

/// What must be replaced in a valid text, in the order of the text.
fn replacements(text: &str) -> Vec<Replacement> {
    let document: Document = toml::from_str(text).unwrap_or_default();
    let mut all = Vec::new();
    for entry in document.policy {
        all.extend(entry.max_bytes.as_ref().and_then(in_bytes));
        let times = [entry.message_ttl, entry.retention, entry.once];
        all.extend(times.iter().flatten().filter_map(in_hours));
    }
    all.sort_by_key(|replacement| replacement.place.start);
    all
}

fn in_bytes(size: &Spanned<Value>) -> Option<Replacement> {
    let bytes = values::size(size.get_ref().as_str()?).ok()?;
    Some(Replacement { place: size.span(), text: bytes.to_string() })
}

fn in_hours(time: &Spanned<Value>) -> Option<Replacement> {
    let with_days = time.get_ref().as_str().filter(|text| parse_go_duration(text).is_err())?;
    let hours = go_duration(parse_duration(with_days).ok()?).replace("h0m0s", "h");
    Some(Replacement { place: time.span(), text: format!("\"{hours}\"") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_policies;

    const NEW: &str = "[[policy]] # 7d\ntopic = '7d'\nretention = '7d'\nmax_bytes = \"1kB\"\n\
                       [[policy]]\ntopic = '*'\nonce = '1d30m'\nmessage_ttl = '90m'\n";
    const OLD: &str = "[[policy]] # 7d\ntopic = '7d'\nretention = \"168h\"\nmax_bytes = 1000\n\
                       [[policy]]\ntopic = '*'\nonce = \"24h30m0s\"\nmessage_ttl = '90m'\n";

    #[test]
    fn the_older_spelling_changes_only_days_and_sizes_and_means_the_same() {
        assert_eq!(in_older_spelling(NEW), OLD);
        assert_eq!(in_older_spelling(OLD), OLD);
        assert_eq!(parse_policies(NEW).unwrap(), parse_policies(OLD).unwrap());
    }

    #[test]
    fn an_older_node_gets_all_settings_but_scope() {
        let kept = "[[policy]]\ntopic = 'b'\nonce = '24h'";
        for (text, expected) in [
            ("[[policy]]\ntopic = 'a'\nscope = 'node'", ""),
            ("[[policy]]\ntopic = 'b'\nscope = 'node' # why\nonce = '1d'", kept),
            ("policy = [{scope = 'node', topic = 'a'}, {topic = 'b', once = '24h'}]", kept),
        ] {
            let older = in_older_spelling(text);
            assert!(!older.contains("scope"), "{older}");
            assert_eq!(parse_policies(&older), parse_policies(expected));
            assert_eq!(in_older_spelling(&older), older);
        }
        let only_scope = "[[policy]]\ntopic = 'a'\nscope = 'node'";
        assert_eq!(check_readable_by(only_scope, &["n2:4151".to_owned()]), Ok(()));
    }

    #[test]
    fn days_and_sizes_are_refused_only_while_an_older_node_is_a_member() {
        assert!(reads_all_spellings(grapevine_protocol::VERSION));
        assert!(!reads_all_spellings("1.3.0+grapevine.0.1.0"));
        let older = ["n2:4151".to_owned()];
        assert_eq!(check_readable_by(NEW, &[]), Ok(()));
        assert_eq!(check_readable_by(OLD, &older), Ok(()));
        let refusal = check_readable_by(NEW, &older).unwrap_err();
        let start = "line 3: n2:4151 runs version 0.1.0, which cannot read '7d'; write \"168h\"";
        assert!(refusal.starts_with(start), "{refusal}");
    }
}
