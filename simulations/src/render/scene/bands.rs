//! The faults of a run, as bands above its lanes.

use std::collections::BTreeMap;

use grapevine_engine::BlockedLinks;
use serde::Serialize;

use super::ms;
use crate::plan::{Fault, Plan};
use crate::render::partitions::LANES_MAX;
use crate::render::recording::Recording;
use crate::render::{describe, story};
use crate::text;

/// A fault, drawn as a band.
#[derive(Debug, Serialize)]
pub(in crate::render) struct FaultBand {
    /// Class, for the colour.
    pub c: &'static str,
    /// Name.
    pub label: String,
    /// Description.
    pub text: String,
    /// Row. Faults with one cause share a row, and no cause covers another.
    pub row: usize,
    /// Number of faults with its cause.
    pub times: usize,
    /// Whether the name of the cause is beside this fault.
    pub names: bool,
    /// Start.
    pub a: u64,
    /// End.
    pub b: u64,
    /// Affected nodes; empty: all.
    pub nodes: Vec<usize>,
    /// For each gap between lanes: 0 open, 1 blocked, 2 blocked downwards, 3 blocked upwards.
    pub gaps: Vec<u8>,
    /// For each node: the nodes that its messages do not reach.
    pub blocked: Vec<String>,
}

/// By fault: its `row`, `times` and `names`.
fn rows(recording: &Recording, plan: &Plan) -> BTreeMap<usize, (usize, usize, bool)> {
    let mut ends = Vec::new();
    let mut rows = BTreeMap::new();
    for cause in story::causes(recording, plan) {
        let row = ends.iter().position(|end| *end <= cause.from).unwrap_or(ends.len());
        ends.resize(ends.len().max(row + 1), 0);
        // A short cause needs room for its name, which is behind its last fault.
        ends[row] = cause.to.max(cause.from + recording.end / 12);
        let last =
            cause.faults.iter().max_by_key(|it| recording.span(plan, **it).map(|span| span.1));
        rows.extend(
            cause.faults.iter().map(|it| (*it, (row, cause.faults.len(), Some(it) == last))),
        );
    }
    rows
}

pub(super) fn bands(recording: &Recording, plan: &Plan, lanes: &[usize]) -> Vec<FaultBand> {
    let mut bands = Vec::new();
    for (index, (row, times, names)) in rows(recording, plan) {
        let timed = &plan.faults[index];
        let (from, to) = recording.span(plan, index).unwrap_or_default();
        let mut gaps = Vec::new();
        let mut blocked = Vec::new();
        if let Fault::Partition(partition) = &timed.fault {
            let blocked_links = BlockedLinks::of(partition, plan.nodes);
            let blocks = |from, to| blocked_links.contains(from, to);
            gaps = lanes
                .windows(2)
                .map(|pair| match (blocks(pair[0], pair[1]), blocks(pair[1], pair[0])) {
                    (false, false) => 0,
                    (true, true) => 1,
                    (true, false) => 2,
                    (false, true) => 3,
                })
                .collect();
            if plan.nodes <= LANES_MAX {
                blocked = (0..plan.nodes)
                    .map(|node| (0..plan.nodes).filter(|to| blocks(node, *to)).collect::<Vec<_>>())
                    .map(
                        |far| {
                            if far.is_empty() { String::new() } else { describe::all_nodes(&far) }
                        },
                    )
                    .collect();
            }
        }
        bands.push(FaultBand {
            c: timed.fault.class().names().0,
            label: if gaps.is_empty() || timed.label.contains("partition") {
                text::verb(&timed.label).to_owned()
            } else {
                format!("partition: {}", timed.label)
            },
            text: describe::sentence(&describe::fault(timed, plan)),
            row,
            times,
            names,
            a: ms(from),
            b: ms(to),
            nodes: describe::touched(&timed.fault),
            gaps,
            blocked,
        });
    }
    bands
}
