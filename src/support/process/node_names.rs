//! The names that `grapevine cluster` gives its nodes, whose addresses differ only in random ports.
//!
//! Each node gets all names from its parent, and adds them to `/members`, where a command reads
//! them. So a node that has stopped keeps its name. Other clusters have no such names, and for them
//! these functions change nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The HTTP address and the gossip address of each node, by its name.
pub type NodeNames = BTreeMap<String, [String; 2]>;

/// A process deals with one cluster, whose names never change.
static NAMES: OnceLock<NodeNames> = OnceLock::new();

/// Makes the names known to the whole process.
pub fn install(names: NodeNames) {
    NAMES.get_or_init(|| names);
}

/// All names, if the cluster has any.
pub fn all() -> Option<&'static NodeNames> {
    NAMES.get()
}

/// The name of the node at `address`.
pub fn name_of(address: &str) -> Option<&'static str> {
    name_in(all()?, address)
}

/// The HTTP address of the node called `name`.
pub fn address_of(name: &str) -> Option<&'static str> {
    let [http, _] = all()?.get(name)?;
    Some(http)
}

/// Puts the names into our own sentences: `n2 (127.0.0.1:24211)` at first, and then only `n2`.
/// This is not for JSON, or for the text of users.
pub fn with_names(text: &str) -> String {
    all().map_or_else(|| text.to_owned(), |names| insert_names(names, text))
}

fn name_in<'a>(names: &'a NodeNames, address: &str) -> Option<&'a str> {
    let found = names.iter().find(|(_, addresses)| addresses.iter().any(|it| it == address));
    found.map(|(name, _)| name.as_str())
}

fn insert_names(names: &NodeNames, text: &str) -> String {
    let mut result = String::new();
    let mut mentioned = BTreeSet::new();
    // Only whole words count, so an address in a URL, in a flag or in parentheses stays.
    for word in text.split_inclusive([' ', '\n', '[']) {
        let address = word.trim_end_matches([' ', '\n', '.', ',', ';', ':', ')', ']', '`']);
        let Some(name) = name_in(names, address) else {
            result += word;
            continue;
        };
        let rest = &word[address.len()..];
        let ends_a_command = rest.starts_with('`');
        let is_first = mentioned.insert(name);
        result += name;
        if is_first && !ends_a_command {
            result += &format!(" ({address})");
        }
        result += rest;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stand_for_whole_addresses_and_leave_commands_usable() {
        let names = NodeNames::from([("n1".to_owned(), ["h:41", "h:42"].map(str::to_owned))]);
        for (text, want) in [
            ("h:41: down.\nStart h:42.", "n1 (h:41): down.\nStart n1."),
            ("[h:41] and [h:5]", "[n1 (h:41)] and [h:5]"),
            ("run `grapevine drain h:41`.", "run `grapevine drain n1`."),
            ("h:411 http://h:41 -a=h:41 n1 (h:41)", "h:411 http://h:41 -a=h:41 n1 (h:41)"),
        ] {
            assert_eq!(insert_names(&names, text), want);
        }
    }
}
