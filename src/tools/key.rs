//! `grapevine key`: makes keys for gossip, and shows which nodes have them.

use std::collections::BTreeSet;
use std::process::ExitCode;

use clap::Parser;
use grapevine_config::key_entry;
use grapevine_config::values::count;
use grapevine_process::terminal;
use grapevine_protocol::documents::Member;
use serde::Serialize;

use super::any_node::AnyNode;
use super::command_line::{self, Started};
use super::table::table;
use super::view::note_missing;

#[derive(Clone, Debug, Parser)]
pub struct KeyFlags {
    #[command(flatten)]
    node: AnyNode,
    /// new: number of the key, 1 to 255; another one than those of the keys in use
    #[arg(long, value_name = "int", default_value = "1", value_parser = count)]
    id: u64,
    /// new: whether nodes encrypt with this key; false: they only accept it, to begin a rotation
    #[arg(long = "use", default_value = "true")]
    is_used: bool,
}

/// Prints a new key, or the keys of all nodes. The exit code is 1 if no node answers.
pub fn main(mut flags: KeyFlags, words: &[String]) -> Started {
    if words != ["new"] && words != ["status"] {
        return Err("say `new` or `status`".to_owned());
    }
    let id = u8::try_from(flags.id).ok().filter(|id| *id > 0).ok_or("-id must be 1 to 255")?;
    if words == ["new"] {
        terminal::out(&key_entry(id, &rand::random(), flags.is_used));
        return Ok(ExitCode::SUCCESS);
    }
    flags.node.check()?;
    Ok(command_line::run("key", async {
        let view = flags.node.view().await?;
        let members = view.members();
        terminal::out(&match flags.node.json {
            true => command_line::json_line(&keys(members)),
            false => text(members, &keys(members)),
        });
        note_missing("before the next step, check the key file of", view.missing().await);
        Ok(())
    }))
}

/// How many members use a key, and whether it may be used or removed. Id 0: gossip without a key.
#[derive(Debug, Eq, PartialEq, Serialize)]
struct KeyStatus {
    id: u8,
    /// Members that encrypt with it, or have an open stream that has not left it yet.
    used_by: usize,
    /// Members that accept it.
    accepted_by: usize,
    /// All members.
    members: usize,
    /// Whether nodes may use it: every member accepts it.
    may_be_used: bool,
    /// Whether nodes may remove it: no member uses it.
    may_be_removed: bool,
}

/// The status of each key that a member has. A member that is down counts with its last known keys.
fn keys(members: &[Member]) -> Vec<KeyStatus> {
    let ids: BTreeSet<u8> = members.iter().flat_map(|it| it.accepts_keys.clone()).collect();
    let status = |id| {
        let uses = |it: &&Member| it.uses_key == id && !it.accepts_keys.is_empty();
        let used_by = members.iter().filter(uses).count();
        let accepted_by = members.iter().filter(|it| it.accepts_keys.contains(&id)).count();
        KeyStatus {
            id,
            used_by,
            accepted_by,
            members: members.len(),
            may_be_used: accepted_by == members.len(),
            may_be_removed: used_by == 0,
        }
    };
    ids.into_iter().map(status).collect()
}

fn text(members: &[Member], keys: &[KeyStatus]) -> String {
    if keys.iter().all(|key| key.id == 0) {
        return "No node has a key: gossip is not encrypted. `grapevine key new` makes one.\n"
            .into();
    }
    let row = |cells: [&str; 4]| cells.map(str::to_owned).to_vec();
    let mut rows = vec![row(["node (gossip)", "state", "uses", "accepts"])];
    rows.extend(members.iter().map(|member| {
        let name = |&id: &u8| if id == 0 { "none".to_owned() } else { id.to_string() };
        let accepts: Vec<String> = member.accepts_keys.iter().map(name).collect();
        let uses = match member.accepts_keys.is_empty() {
            true => "unknown".to_owned(),
            false => name(&member.uses_key),
        };
        row([&member.gossip_address, &member.state, &uses, &accepts.join(", ")])
    }));
    let mut text = table(&rows, |_| false) + "\n";
    for key in keys {
        let name = if key.id == 0 { "no key".to_owned() } else { format!("key {}", key.id) };
        text += &format!("{name}: {}\n", next_step(key));
    }
    text
}

/// Describes how many members use a key, and which step is safe.
fn next_step(key: &KeyStatus) -> String {
    let KeyStatus { used_by, accepted_by, members, .. } = key;
    match (key.may_be_used, key.may_be_removed) {
        (true, true) => "all accept it and none uses it: it may be used, or removed".to_owned(),
        (true, false) if used_by == members => "all use it".to_owned(),
        (true, false) => format!("{used_by} of {members} use it, and all accept it"),
        (false, true) => format!(
            "{accepted_by} of {members} accept it and none uses it: let all accept it before one \
             uses it, or remove it everywhere"
        ),
        (false, false) => format!(
            "{used_by} of {members} use it, but only {accepted_by} accept it: let all accept it"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(uses_key: u8, accepts_keys: &[u8]) -> Member {
        Member { uses_key, accepts_keys: accepts_keys.to_vec(), ..Member::default() }
    }

    /// Returns for each key whether it may be used, and whether it may be removed.
    fn steps(members: &[Member]) -> Vec<(u8, bool, bool)> {
        keys(members).iter().map(|key| (key.id, key.may_be_used, key.may_be_removed)).collect()
    }

    #[test]
    fn each_step_of_a_rotation_is_safe_once_the_one_before_is_done() {
        let old = member(1, &[1]);
        let both = member(1, &[1, 2]);
        let new = member(2, &[1, 2]);
        let last = member(2, &[2]);
        let of = |one: &Member, other: &Member| steps(&[one.clone(), other.clone()]);
        assert_eq!(of(&old, &old), [(1, true, false)]);
        assert_eq!(of(&old, &both), [(1, true, false), (2, false, true)]);
        assert_eq!(of(&both, &both), [(1, true, false), (2, true, true)]);
        assert_eq!(of(&both, &new), [(1, true, false), (2, true, false)]);
        assert_eq!(of(&new, &new), [(1, true, true), (2, true, false)]);
        assert_eq!(of(&new, &last), [(1, false, true), (2, true, false)]);
        assert_eq!(of(&last, &last), [(2, true, false)]);
        let none = member(0, &[0]);
        let first = member(0, &[0, 1]);
        let second = member(1, &[0, 1]);
        assert_eq!(of(&none, &first), [(0, true, false), (1, false, true)]);
        assert_eq!(of(&first, &second), [(0, true, false), (1, true, false)]);
        assert_eq!(of(&second, &second), [(0, true, true), (1, true, false)]);
        assert_eq!(of(&old, &member(0, &[])), [(1, false, false)], "one is not known");
    }
}
