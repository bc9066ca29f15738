//! The moves that spread the homes of topics evenly over the nodes.

use serde::Serialize;

use super::{Kind, SurveyedNode, Trouble};
use crate::words::counted;

/// `status` advises a rebalance if it would move at least one of so many homes.
const HOMES_PER_MOVE_MAX: usize = 5;

/// A node in one of these states takes no home.
const UNFIT: [Kind; 5] =
    [Kind::Starting, Kind::Draining, Kind::DiskLow, Kind::DiskBound, Kind::Storage];

/// One step of `grapevine rebalance`. Nodes are named by their HTTP addresses.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct HomeMove {
    topic: String,
    from: String,
    to: String,
}

impl HomeMove {
    /// The fewest moves after which no node has two homes more than another that could take one.
    pub fn plan(heard: &[SurveyedNode]) -> Vec<Self> {
        // A stock nsqd has no id.
        let members = heard.iter().filter(|it| !it.id.is_empty() && !it.is_down);
        let reported = members.filter_map(|it| Some((&it.row.address, it.report()?)));
        let mut nodes = Vec::from_iter(reported.map(|(name, report)| Share {
            name,
            topics: report.home_of.iter().collect(),
            is_fit: !UNFIT.iter().any(|kind| report.says(*kind)),
        }));
        nodes.sort_by_key(|node| node.name);
        std::iter::from_fn(|| Self::next(&mut nodes)).collect()
    }

    fn next(nodes: &mut [Share<'_>]) -> Option<Self> {
        let homes = |place: &usize| nodes[*place].topics.len();
        let from = (0..nodes.len()).max_by_key(homes)?;
        let to = (0..nodes.len()).filter(|place| nodes[*place].is_fit).min_by_key(homes)?;
        if homes(&from) < homes(&to) + 2 {
            return None;
        }
        let topic = nodes[from].topics.pop()?;
        nodes[to].topics.push(topic);
        Some(Self {
            topic: topic.clone(),
            from: nodes[from].name.clone(),
            to: nodes[to].name.clone(),
        })
    }

    /// The topic whose home moves.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Its present home.
    pub fn from(&self) -> &str {
        &self.from
    }

    /// Its next home.
    pub fn to(&self) -> &str {
        &self.to
    }
}

/// The homes of one node.
struct Share<'a> {
    name: &'a String,
    topics: Vec<&'a String>,
    is_fit: bool,
}

/// A notice if a rebalance is worth its while.
pub(super) fn judge(heard: &[SurveyedNode]) -> Option<Trouble> {
    // The homes are going to change anyway while a node is away.
    let reports: Vec<_> = heard.iter().map(SurveyedNode::report).collect::<Option<_>>()?;
    let homes: usize = reports.iter().map(|report| report.home_of.len()).sum();
    let moves = HomeMove::plan(heard);
    let has_empty_node = reports.iter().any(|report| report.home_of.is_empty());
    if moves.len() < 2 || moves.len() * HOMES_PER_MOVE_MAX < homes && !has_empty_node {
        return None;
    }
    let text = format!(
        "The homes of topics are spread unevenly, so {} does more of their work than {}. Moving {} \
         of {homes} would even that out.",
        moves[0].from,
        moves[0].to,
        counted(moves.len() as u64, "home"),
    );
    Some(Trouble::of_nodes(Kind::UnevenHomes, Vec::new(), text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{OwnTrouble, Report};

    fn nodes(homes: &[usize]) -> Vec<SurveyedNode> {
        let nodes = homes.iter().enumerate().map(|(place, &count)| {
            let home_of = (0..count).map(|topic| format!("t{place}.{topic}")).collect();
            let answer = Some(Ok(Report { home_of, ..Report::default() }));
            let mut node = SurveyedNode { id: place.to_string(), answer, ..Default::default() };
            node.row.address = format!("n{place}");
            node
        });
        nodes.collect()
    }

    #[test]
    fn only_surplus_homes_move_and_only_many_of_them_are_a_notice() {
        for (homes, moves, is_notice) in
            [(&[8, 8, 8, 0, 0, 0][..], 12, true), (&[2, 1, 1], 0, false), (&[22, 20, 18], 2, false)]
        {
            assert_eq!(HomeMove::plan(&nodes(homes)).len(), moves);
            assert_eq!(judge(&nodes(homes)).is_some(), is_notice);
        }
    }

    #[test]
    fn a_node_that_drains_gets_no_home() {
        let mut heard = nodes(&[6, 0, 0]);
        let troubles = vec![OwnTrouble { kind: Kind::Draining, text: String::new() }];
        heard[1].answer = Some(Ok(Report { troubles, ..Report::default() }));
        assert_eq!(Vec::from_iter(HomeMove::plan(&heard).iter().map(HomeMove::to)), ["n2"; 3]);
    }
}
