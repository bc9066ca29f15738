//! Writes a log with vector clocks, for ShiViz.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::plan::Plan;
use crate::text;
use crate::trace::{Trace, What};

/// The log for <https://bestchai.bitbucket.io/shiviz/>, with two lines for each event.
///
/// The first line has the event, the second one the node and its vector clock. Timers and lost
/// messages are left out, since they do not order events.
pub fn log(plan: &Plan, trace: &Trace) -> String {
    let mut clocks = vec![vec![0_u64; plan.nodes]; plan.nodes];
    let mut sent: BTreeMap<u64, Option<Vec<u64>>> = BTreeMap::new();
    for record in &trace.records {
        if let What::Recv { id, .. } = record.what {
            sent.insert(id, None);
        }
    }
    // ShiViz ends the name of a host at a space, and reads the clocks as JSON.
    let is_special = |c: char| c.is_whitespace() || c.is_control() || c == '"' || c == '\\';
    let hosts = Vec::from_iter((0..plan.nodes).map(|it| plan.name_of(it).replace(is_special, "_")));
    let mut log = String::new();
    for record in &trace.records {
        let Some(node) = record.n.map(|node| node as usize).filter(|node| *node < plan.nodes)
        else {
            continue;
        };
        match &record.what {
            What::Timer | What::Drop { .. } | What::Apply { .. } => continue,
            What::Send { id, .. } => {
                let Some(clock) = sent.get_mut(id) else { continue };
                clocks[node][node] += 1;
                *clock = Some(clocks[node].clone());
            }
            What::Recv { id, .. } => {
                clocks[node][node] += 1;
                if let Some(Some(clock)) = sent.get(id) {
                    for (mine, theirs) in clocks[node].iter_mut().zip(clock) {
                        *mine = (*mine).max(*theirs);
                    }
                }
            }
            _ => clocks[node][node] += 1,
        }
        let seconds = record.t as f64 / 1e9;
        let _ = write!(
            log,
            "{seconds:.6} {}\nnode-{} {{",
            text::event(&record.what, plan),
            hosts[node]
        );
        let known = clocks[node].iter().enumerate().filter(|(_, count)| **count > 0);
        for (index, (other, count)) in known.enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            let _ = write!(log, "{comma}\"node-{}\": {count}", hosts[other]);
        }
        log.push_str("}\n");
    }
    log
}
