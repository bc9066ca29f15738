//! Which members disagree about which topics.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::documents::NodesDocument;
use serde::Serialize;

use super::cluster::{MemberRow, PeerStatus};

/// Most members that are asked for their topics. A few are enough to show a problem.
const ASKED_MAX: usize = 8;

/// The errors in one member's list of another's topics.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Disagreement {
    /// `host:port` of the member that is behind.
    pub member: String,
    /// The member whose topics they are.
    pub about: String,
    /// Topics that are missing in its list.
    pub unheard: Vec<String>,
    /// Topics that it still lists, although they are gone.
    pub outdated: Vec<String>,
}

/// Pairs of a member and one whose topics it has outdated, from at most `ASKED_MAX` members.
pub fn behind(members: &[MemberRow]) -> Vec<(String, String)> {
    let pairs = members.iter().flat_map(|member| {
        let seen = member.sights.iter().zip(members);
        let old = seen.filter(|(sight, of)| **sight == PeerStatus::Behind && of.is_node);
        old.map(|(_, of)| (member.name.clone(), of.name.clone()))
    });
    let mut asked = BTreeSet::new();
    let are_few = |(member, about): &(String, String)| {
        let new = [member, about].into_iter().filter(|name| !asked.contains(*name)).count();
        let fits = asked.len() + new <= ASKED_MAX;
        if fits {
            asked.extend([member.clone(), about.clone()]);
        }
        fits
    };
    pairs.filter(are_few).collect()
}

/// Compares the `/nodes` answers of each pair in `behind`. Pairs that agree by now are left out.
pub fn disagreements(
    behind: Vec<(String, String)>,
    known: &BTreeMap<String, NodesDocument>,
) -> Vec<Disagreement> {
    let topics = |by: &str, of: &str| -> Option<BTreeSet<&str>> {
        let rows = &known.get(by)?.producers;
        let row = rows.iter().find(|row| row.producer.http_address() == of);
        Some(row.into_iter().flat_map(|row| &row.topics).map(String::as_str).collect())
    };
    let compared = behind.into_iter().filter_map(|(member, about)| {
        let listed = topics(&member, &about)?;
        let own = topics(&about, &about)?;
        let names = |found: BTreeSet<&str>| found.into_iter().map(str::to_owned).collect();
        let unheard: Vec<String> = names(&own - &listed);
        let outdated: Vec<String> = names(&listed - &own);
        let differ = !unheard.is_empty() || !outdated.is_empty();
        differ.then_some(Disagreement { member, about, unheard, outdated })
    });
    compared.collect()
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::{NodeProducer, Producer};

    use super::*;

    fn member(number: usize, sights: Vec<PeerStatus>) -> MemberRow {
        MemberRow { name: format!("n{number}:1"), is_node: true, sights, ..MemberRow::default() }
    }

    /// The `/nodes` of a member that lists `topics` for `n1:1`.
    fn lists(topics: &[&str]) -> NodesDocument {
        let producer =
            Producer { broadcast_address: "n1".into(), http_port: 1, ..Producer::default() };
        let topics = topics.iter().map(ToString::to_string).collect();
        NodesDocument { producers: vec![NodeProducer { producer, topics, ..Default::default() }] }
    }

    #[test]
    fn a_member_that_is_behind_is_listed_with_the_topics_it_has_wrong() {
        use PeerStatus::{Behind, Right};
        let members = [
            member(0, vec![Right, Behind, Right]),
            member(1, vec![Right, Right, Right]),
            member(2, vec![Right, Behind, Right]),
        ];
        let pair = |member: &str| (member.to_owned(), "n1:1".to_owned());
        assert_eq!(behind(&members), [pair("n0:1"), pair("n2:1")]);
        let known = [("n0:1", ["a", "old"]), ("n1:1", ["a", "new"]), ("n2:1", ["a", "new"])];
        let known = known.map(|(by, topics)| (by.to_owned(), lists(&topics)));
        let found = disagreements(behind(&members), &known.into());
        let expected = Disagreement {
            member: "n0:1".to_owned(),
            about: "n1:1".to_owned(),
            unheard: vec!["new".to_owned()],
            outdated: vec!["old".to_owned()],
        };
        assert_eq!(found, [expected], "the other one has heard of it meanwhile");
    }

    #[test]
    fn only_a_few_members_are_asked() {
        let members: Vec<_> =
            (0..100).map(|it| member(it, vec![PeerStatus::Behind; 100])).collect();
        let pairs = behind(&members);
        let asked: BTreeSet<_> = pairs.iter().flat_map(|(one, other)| [one, other]).collect();
        assert_eq!(asked.len(), ASKED_MAX);
    }
}
