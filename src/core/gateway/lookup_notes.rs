//! Tells lookup consumers from consumers that dial fixed addresses.
//!
//! A `SUB` does not say whether a lookup came first. So the node that answers a library's lookup
//! sends a note with the topic and the caller's address to the topic's nodes. A connection that
//! matches a note when it subscribes is a lookup consumer, and stays one.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, stable_hash};

use crate::wanted_nodes::{MemberId, SMALL_TOPIC_NODES};

/// How long before a subscription its note may have come. Libraries dial at once.
const NOTE_BEFORE_MAX: Duration = Duration::from_secs(5);

/// How long a subscription waits for a note that it has overtaken.
pub const NOTE_AFTER_MAX: Duration = Duration::from_secs(1);

/// Most notes that a node keeps.
const NOTES_MAX: usize = 16_384;

/// So many nodes of a large topic get a note. Each opens a leg to a new node, and one may fail.
const NOTED_NODES: usize = 2;

/// The address by which the other nodes know a client of the node that gossips at `own`.
pub fn caller_address(client: IpAddr, own: IpAddr) -> IpAddr {
    match (client.is_loopback(), own.is_loopback()) {
        (false, _) => client,
        (true, false) => own,
        // The whole cluster is on one machine, which has many such addresses.
        (true, true) => Ipv4Addr::LOCALHOST.into(),
    }
}

/// The `nodes` of a topic that get the note about a lookup of `caller`.
pub fn noted_nodes(mut nodes: Vec<MemberId>, caller: IpAddr) -> Vec<MemberId> {
    if nodes.len() > SMALL_TOPIC_NODES {
        nodes.sort_by_cached_key(|node| stable_hash(format!("{caller} {node}").as_bytes()));
        nodes.truncate(NOTED_NODES);
    }
    nodes
}

/// What a note says of the `nodes` that the lookup has listed. Those of a large topic do not fit
/// into a datagram, so the receiver goes by its own view.
pub fn listed_in_note(nodes: Vec<MemberId>) -> Vec<MemberId> {
    if nodes.len() > SMALL_TOPIC_NODES { Vec::new() } else { nodes }
}

#[derive(Debug)]
struct Note {
    at: Moment,
    listed: Vec<MemberId>,
}

/// The notes that a node has got in the last seconds.
#[derive(Debug, Default)]
pub struct LookupNotes {
    by_caller: BTreeMap<(IpAddr, String), Note>,
    swept_at: Moment,
}

impl LookupNotes {
    /// Takes a note. Returns `false` if there are too many.
    pub fn insert(
        &mut self,
        topic: String,
        caller: IpAddr,
        listed: Vec<MemberId>,
        now: Moment,
    ) -> bool {
        if now.since(self.swept_at) >= NOTE_AFTER_MAX {
            self.swept_at = now;
            self.by_caller.retain(|_, note| now.since(note.at) <= NOTE_BEFORE_MAX + NOTE_AFTER_MAX);
        }
        let has_room = self.by_caller.len() < NOTES_MAX;
        if has_room {
            self.by_caller.insert((caller, topic), Note { at: now, listed });
        }
        has_room
    }

    /// What the note of a subscription has [listed](listed_in_note); `None` if none matches.
    pub fn find(&self, topic: &str, caller: IpAddr, subscribed_at: Moment) -> Option<&[MemberId]> {
        mutant!(MatchesEachConsumer, return Some(&[]));
        let note = self.by_caller.get(&(caller, topic.to_owned()))?;
        let matches = subscribed_at.since(note.at) <= NOTE_BEFORE_MAX
            && note.at.since(subscribed_at) <= NOTE_AFTER_MAX;
        matches.then_some(&note.listed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::default() + Duration::from_millis(ms)
    }

    fn host(number: u32) -> IpAddr {
        Ipv4Addr::from((10 << 24) + number).into()
    }

    #[test]
    fn a_note_matches_only_its_topic_its_caller_and_its_time() {
        let mut notes = LookupNotes::default();
        notes.insert("t".to_owned(), host(1), vec![7], at(10_000));
        assert_eq!(notes.find("t", host(1), at(10_000)), Some(&[7][..]));
        assert_eq!(notes.find("u", host(1), at(10_000)), None);
        assert_eq!(notes.find("t", host(2), at(10_000)), None);
        let matches = |ms| notes.find("t", host(1), at(ms)).is_some();
        assert_eq!([8_999, 9_000, 15_000, 15_001].map(matches), [false, true, true, false]);
    }

    #[test]
    fn a_flood_of_notes_is_refused_until_it_has_expired() {
        let mut notes = LookupNotes::default();
        let mut insert = |caller, ms| notes.insert("t".to_owned(), host(caller), vec![], at(ms));
        assert_eq!((0..20_000).filter(|caller| insert(*caller, 0)).count(), NOTES_MAX);
        assert!(insert(20_000, 7_000));
    }

    #[test]
    fn a_client_on_the_machine_of_a_node_has_the_address_of_that_node() {
        let loopback = |last| IpAddr::from([127, 0, 0, last]);
        assert_eq!(caller_address(host(2), host(1)), host(2));
        assert_eq!(caller_address(loopback(1), host(1)), host(1));
        assert_eq!(caller_address(loopback(2), loopback(3)), loopback(1));
    }

    #[test]
    fn all_nodes_of_a_small_topic_get_a_note_and_the_callers_of_a_large_one_are_spread() {
        assert_eq!(noted_nodes(Vec::from_iter(0..10), host(1)).len(), 10);
        let noted = (0..200).map(|caller| noted_nodes(Vec::from_iter(0..20), host(caller)));
        let noted = Vec::from_iter(noted);
        assert!(noted.iter().all(|nodes| nodes.len() == 2));
        assert!(BTreeSet::from_iter(noted.concat()).len() > 15);
    }
}
