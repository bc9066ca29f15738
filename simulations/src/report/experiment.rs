//! The scenarios that measure each metric.

use crate::plan::Plan;
use crate::scenario::Scenario;

/// In larger clusters each node has one topic instead of ten. All nodes are in one process, and
/// each holds all topics.
const LARGE: usize = 300;

/// A scenario for clusters of any size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Experiment {
    /// Name in file names.
    pub name: &'static str,
    text: &'static str,
    /// Changes to the scenario.
    sets: &'static [(&'static str, &'static str)],
    /// Number of runs with up to 30 nodes, up to [`LARGE`], and more. The first two give a steady
    /// 99th percentile; the last is limited by time.
    runs: [u64; 3],
}

macro_rules! experiments {
    ($($id:ident = $name:literal, $file:literal, $sets:expr, $runs:expr;)*) => {
        $(pub(super) const $id: Experiment = Experiment {
            name: $name,
            text: include_str!(concat!("../../scenarios/report/", $file, ".toml")),
            sets: &$sets,
            runs: $runs,
        };)*
        /// All of them.
        pub const ALL: &[Experiment] = &[$($id),*];
    };
}

experiments! {
    CHANGE = "change", "change", [], [20, 5, 2];
    // One node-day for each size, since false alarms are counted per node-day.
    LOSS5 = "loss5", "change", BAD, [144, 15, 2];
    LOSS20 = "loss20", "change", WORSE, [20, 5, 2];
    BURST = "burst", "burst", [], [100, 20, 2];
    COLD_START = "cold-start", "cold-start", [], [200, 30, 2];
    JOIN = "join", "join", [], [200, 60, 2];
    LEAVE = "leave", "leave", [], [40, 15, 2];
    KILL = "kill", "kill", [], [80, 30, 2];
    // The wait for the first probe is exponential: once in 1,200 faults it alone takes 3 s, and the
    // target is missed. Among fewer than 100 readings, that one would be the 99th percentile. A run
    // has four readings.
    HANG = "hang", "hang", [], [75, 75, 2];
    HEAL = "heal", "heal", [], [200, 20, 2];
}

/// 5 % loss, duplicates and reordering.
const BAD: [(&str, &str); 4] = [
    ("net.loss", "0.05"),
    ("net.dup", "0.05"),
    ("net.reorder", "0.05"),
    ("net.reorder_by", "100ms"),
];

/// 20 % loss, and the other faults of [`BAD`].
const WORSE: [(&str, &str); 4] = [("net.loss", "0.2"), BAD[1], BAD[2], BAD[3]];

impl Experiment {
    /// Number of runs for a cluster of this size.
    pub const fn runs(&self, nodes: usize) -> u64 {
        match nodes {
            0..=30 => self.runs[0],
            31..=LARGE => self.runs[1],
            _ => self.runs[2],
        }
    }

    /// The scenario for a cluster of this size.
    pub fn scenario(&self, nodes: usize) -> Scenario {
        let count = nodes.to_string();
        let mut sets = vec![("cluster.nodes", count.as_str())];
        sets.extend(self.sets);
        if nodes > LARGE {
            sets.push(("workload.initial", "1"));
        }
        let name = format!("report-{}-{nodes}", self.name);
        Scenario::parse(self.text, &name)
            .and_then(|scenario| scenario.set_all(sets))
            .expect("a test reads each of them")
    }
}

/// Makes plans that partition a cluster into halves and heal it, for measurements of the simulator.
/// Topics change on both sides, and the run goes on for 30 s after the healing.
pub fn partition(nodes: usize, lasts: &str) -> impl Fn(u64) -> Plan {
    let scenario = HEAL.scenario(nodes).set("fault.0.for", lasts).expect("a span of time");
    move |seed| scenario.plan(seed)
}
