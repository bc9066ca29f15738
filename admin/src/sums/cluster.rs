//! The cluster as its members see it: which member sees which.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::documents::{Member, MemberState, MembersDocument};
use serde::{Serialize, Serializer};

use super::disagreements::Disagreement;
use super::moves::{MoveRow, moves};

/// A cluster as its members see it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Cluster {
    /// Time of the requests, in Unix nanoseconds.
    pub at: i64,
    /// By name, so that each keeps its place.
    pub members: Vec<MemberRow>,
    /// Members that have outdated topics of another member.
    pub disagreements: Vec<Disagreement>,
    /// Members that came or went recently, the newest first.
    pub moves: Vec<MoveRow>,
}

/// What one member reports about all members.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Its `/members`.
    pub document: MembersDocument,
    /// Time since it last compared its data with another member; `None`: never.
    pub age: Option<Duration>,
}

/// How one member sees another.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerStatus {
    /// Up, with its newest topics.
    Right,
    /// Up, but the latest change of its topics has not arrived.
    Behind,
    /// Does not answer gossip at the moment.
    Suspect,
    /// Down or unknown here, but up for another node.
    Missing,
    /// Down for all members.
    Gone,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct MemberRow {
    /// `host:port` of its HTTP; of its gossip if it has no HTTP or has been down for long.
    #[serde(rename = "member")]
    pub name: String,
    /// The name of its host.
    pub hostname: String,
    /// The version it runs.
    pub version: String,
    /// Whether it has messages: an nsqlookupd has none.
    #[serde(rename = "has_messages")]
    pub is_node: bool,
    /// Whether it accepts no new messages.
    #[serde(rename = "draining")]
    pub is_draining: bool,
    /// Messages that a draining node still has.
    pub left: Option<u64>,
    /// Time since it last compared its data with another member.
    #[serde(rename = "age_seconds", serialize_with = "seconds")]
    pub age: Option<Duration>,
    /// How it sees each member, in the order of the rows; empty if it did not answer.
    #[serde(rename = "sees")]
    pub sights: Vec<PeerStatus>,
    /// Whether other machines can take part in its gossip without a key.
    #[serde(rename = "gossip_open")]
    pub is_open: bool,
}

fn seconds<S: Serializer>(age: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    age.map(|age| age.as_secs_f64()).serialize(serializer)
}

/// Combines `views`, which were asked for at `at`. A member that no node lists is left out.
/// `disagreements` stays empty, as only further requests can find them.
pub fn cluster(views: &[View], at: i64) -> Cluster {
    let newest = newest(views);
    let names = newest.iter().map(|(id, member)| (*id, member.name())).collect();
    let members = members(views, &newest);
    let moves = moves(views, &names);
    Cluster { at, members, disagreements: Vec::new(), moves }
}

/// The newest entry of each member, by its id.
fn newest(views: &[View]) -> BTreeMap<&str, &Member> {
    let mut newest: BTreeMap<&str, &Member> = BTreeMap::new();
    for member in views.iter().flat_map(|view| &view.document.members) {
        let known = newest.entry(&member.node).or_insert(member);
        // Nodes forget the address of a member that is down for long. Prefer an entry with one.
        if freshness(member) > freshness(known) {
            *known = member;
        }
    }
    newest
}

fn members(views: &[View], newest: &BTreeMap<&str, &Member>) -> Vec<MemberRow> {
    let by_id: BTreeMap<&str, &View> =
        views.iter().map(|view| (view.document.node.as_str(), view)).collect();
    let seen: BTreeMap<&str, BTreeMap<&str, &Member>> = by_id
        .iter()
        .map(|(id, view)| {
            let members = view.document.members.iter();
            (*id, members.map(|member| (member.node.as_str(), member)).collect())
        })
        .collect();
    let is_seen = |by: &str, id: &str| {
        let member = seen.get(by).and_then(|members| members.get(id));
        member.is_some_and(|member| !member.is_down())
    };
    let mut ids: Vec<&str> = newest.keys().copied().collect();
    ids.sort_by_cached_key(|id| newest[id].name());
    let sight = |by: &str, id: &str| {
        let Some(member) = seen[by].get(id).filter(|member| !member.is_down()) else {
            let is_gone = !by_id.contains_key(id) && seen.keys().all(|by| !is_seen(by, id));
            return if is_gone { PeerStatus::Gone } else { PeerStatus::Missing };
        };
        match member.state() {
            MemberState::Suspect => PeerStatus::Suspect,
            _ if revision(member) < revision(newest[id]) => PeerStatus::Behind,
            _ => PeerStatus::Right,
        }
    };
    let row = |id: &&str| {
        let member = newest[id];
        let view = by_id.get(id);
        MemberRow {
            name: member.name(),
            hostname: member.producer.hostname.clone(),
            version: member.producer.version.clone(),
            is_node: member.producer.stores_messages(),
            is_draining: member.draining,
            left: None,
            age: view.and_then(|view| view.age),
            sights: match view {
                Some(_) => ids.iter().map(|other| sight(id, other)).collect(),
                None => Vec::new(),
            },
            is_open: is_open(member),
        }
    };
    ids.iter().map(row).collect()
}

/// Whether the member accepts gossip that is not encrypted, at an address beyond its own machine.
fn is_open(member: &Member) -> bool {
    let address: Result<SocketAddr, _> = member.gossip_address.parse();
    member.accepts_keys.contains(&0) && address.is_ok_and(|address| !address.ip().is_loopback())
}

const fn revision(member: &Member) -> (u64, u64) {
    (member.epoch, member.revision)
}

fn freshness(member: &Member) -> (bool, (u64, u64)) {
    (!member.producer.broadcast_address.is_empty(), revision(member))
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::Producer;

    use super::*;

    /// The view of `node`: members with their state and revision.
    fn view(node: &str, sees: &[(&str, &str, u64)]) -> View {
        let members = sees.iter().map(|(node, state, revision)| Member {
            node: (*node).to_owned(),
            state: (*state).to_owned(),
            revision: *revision,
            producer: Producer {
                broadcast_address: (*node).to_owned(),
                http_port: 1,
                ..Producer::default()
            },
            ..Member::default()
        });
        let members = members.collect();
        let node = node.to_owned();
        View { document: MembersDocument { node, members, ..Default::default() }, age: None }
    }

    fn found(views: &[View]) -> Vec<(String, Vec<PeerStatus>)> {
        cluster(views, 0).members.into_iter().map(|row| (row.name, row.sights)).collect()
    }

    #[test]
    fn members_keep_their_places_in_a_partition() {
        use PeerStatus::{Missing, Right};
        let side = |node, a, b| view(node, &[("a", a, 1), ("b", b, 1), ("c", a, 1), ("d", b, 1)]);
        let one = ["alive", "down"];
        let two = ["down", "alive"];
        let views = [
            side("a", one[0], one[1]),
            side("b", two[0], two[1]),
            side("c", one[0], one[1]),
            side("d", two[0], two[1]),
        ];
        let top = vec![Right, Missing, Right, Missing];
        let bottom = vec![Missing, Right, Missing, Right];
        let expected = [("a:1", &top), ("b:1", &bottom), ("c:1", &top), ("d:1", &bottom)];
        let expected = expected.map(|(name, sights)| (name.to_owned(), sights.clone()));
        assert_eq!(found(&views), expected);
    }

    #[test]
    fn a_member_without_a_key_is_open_unless_only_its_own_machine_reaches_it() {
        let is_open = |gossip_address: &str, accepts_keys: &[u8]| {
            let gossip_address = gossip_address.to_owned();
            let accepts_keys = accepts_keys.to_vec();
            is_open(&Member { gossip_address, accepts_keys, ..Member::default() })
        };
        assert!(is_open("10.0.0.1:4162", &[0]) && is_open("[fd00::1]:4162", &[0, 1]));
        assert!(!is_open("10.0.0.1:4162", &[1]) && !is_open("127.0.0.1:4162", &[0]));
        assert!(!is_open("10.0.0.1:4162", &[]), "not known");
    }

    #[test]
    fn a_node_that_all_regard_as_down_is_no_disagreement_and_stale_views_are_told_apart() {
        use PeerStatus::{Behind, Gone, Right, Suspect};
        let views = [
            view("a", &[("a", "alive", 5), ("b", "suspect", 1), ("x", "down", 1)]),
            view("b", &[("a", "alive", 4), ("b", "alive", 1)]),
        ];
        let rows = found(&views);
        assert_eq!(rows[0], ("a:1".to_owned(), vec![Right, Suspect, Gone]));
        assert_eq!(rows[1], ("b:1".to_owned(), vec![Behind, Right, Gone]));
        assert_eq!(rows[2], ("x:1".to_owned(), vec![]));
        assert_eq!(found(&[]), []);
    }
}
