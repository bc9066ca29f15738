//! Members that came or went recently, from the reports of all members.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::documents::MemberMove;
use serde::Serialize;

use super::cluster::View;

/// Most rows in the list.
const ROWS_MAX: usize = 50;

/// Reports of the same event within this time of the first are one move.
const NOTICED_WITHIN_NS: i64 = 60_000_000_000;

/// How a member came or went.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveKind {
    /// It has joined, or is back.
    Up,
    /// It has stopped answering.
    Down,
    /// It has left.
    Left,
    /// A word of a newer build. The API passes it on.
    #[serde(untagged)]
    Other(String),
}

impl MoveKind {
    fn parse(text: &str) -> Self {
        match text {
            "up" => Self::Up,
            "down" => Self::Down,
            "left" => Self::Left,
            other => Self::Other(other.to_owned()),
        }
    }
}

/// A member that came or went.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct MoveRow {
    /// Time of the first report, in Unix nanoseconds.
    pub at: i64,
    /// `host:port` of its HTTP, or of its gossip.
    pub member: String,
    /// What happened.
    pub what: MoveKind,
    /// How many members noticed.
    pub noticed_by: usize,
}

/// The moves in `views`, the newest first. `names` has the names of known members, by id.
pub(super) fn moves(views: &[View], names: &BTreeMap<&str, String>) -> Vec<MoveRow> {
    let reported = views
        .iter()
        .flat_map(|view| view.document.moves.iter().map(|one| (one, view.document.node.as_str())));
    let mut reported: Vec<(&MemberMove, &str)> = reported.collect();
    reported.sort_by_key(|(one, _)| one.at);
    // The last row of each member and kind of move, and the members that reported it.
    let mut last: BTreeMap<(&str, &str), (usize, BTreeSet<&str>)> = BTreeMap::new();
    let mut rows: Vec<MoveRow> = Vec::new();
    for (one, by) in reported {
        let key = (one.node.as_str(), one.what.as_str());
        if let Some((row, noticed)) = last.get_mut(&key)
            && one.at - rows[*row].at <= NOTICED_WITHIN_NS
            && noticed.insert(by)
        {
            rows[*row].noticed_by += 1;
            continue;
        }
        last.insert(key, (rows.len(), BTreeSet::from([by])));
        let member = names.get(one.node.as_str()).unwrap_or(&one.gossip_address).clone();
        rows.push(MoveRow { at: one.at, member, what: MoveKind::parse(&one.what), noticed_by: 1 });
    }
    rows.reverse();
    rows.truncate(ROWS_MAX);
    rows
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::MembersDocument;

    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn view(node: &str, moves: &[(i64, &str, &str)]) -> View {
        let moves = moves.iter().map(|(second, node, what)| MemberMove {
            at: second * SECOND,
            node: (*node).to_owned(),
            gossip_address: format!("{node}:4162"),
            what: (*what).to_owned(),
        });
        let document =
            MembersDocument { node: node.to_owned(), moves: moves.collect(), ..Default::default() };
        View { document, age: None }
    }

    #[test]
    fn a_move_is_listed_once_however_many_notice_it_and_again_if_it_recurs() {
        let views = [
            view("a", &[(900, "c", "up"), (105, "c", "down"), (95, "c", "down")]),
            view("b", &[(901, "c", "up"), (96, "c", "down")]),
        ];
        let names = BTreeMap::from([("c", "c:4151".to_owned())]);
        let found = moves(&views, &names);
        let found: Vec<_> =
            found.iter().map(|row| (row.at / SECOND, row.what.clone(), row.noticed_by)).collect();
        assert_eq!(
            found,
            [(900, MoveKind::Up, 2), (105, MoveKind::Down, 1), (95, MoveKind::Down, 2)]
        );
        assert_eq!(moves(&views, &names)[0].member, "c:4151");
        assert_eq!(moves(&views, &BTreeMap::new())[0].member, "c:4162");
    }
}
