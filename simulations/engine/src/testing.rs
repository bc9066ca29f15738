//! A plan for the tests of this package and of `grapevine-simulations`.

use std::time::Duration;

use crate::plan::{DiskFate, Fault, Partition, Plan, TimedFault, Workload};

/// A plan with nine nodes, traffic, and twelve faults in seven groups.
pub fn failing_plan() -> Plan {
    let at = |second: u64, group: u32, lasts: Option<u64>, fault: Fault| TimedFault {
        at: Duration::from_secs(second),
        lasts: lasts.map(Duration::from_secs),
        fault,
        group,
        label: format!("group {group}"),
    };
    let crash = |node| Fault::Crash {
        node,
        restart: Some(Duration::from_secs(8)),
        disk: DiskFate::Keep,
        moves: false,
    };
    let halves = Fault::Partition(Partition::Split(vec![vec![0, 1, 2, 3], vec![4, 5, 6, 7, 8]]));
    let mut faults = vec![at(5, 0, Some(10), halves.clone())];
    faults.extend((0..4).map(|k| at(6 + 3 * k, 1, Some(1), Fault::Pause { node: 2 })));
    faults.extend((0..3).map(|k| at(8 + k, 2, None, crash(k as usize))));
    faults.push(at(12, 3, Some(4), Fault::Pause { node: 8 }));
    faults.push(at(20, 4, None, crash(3)));
    faults.push(at(25, 5, None, Fault::Leave { node: 7, restart: None }));
    faults.push(at(30, 6, Some(10), halves));
    Plan {
        name: "storm".to_owned(),
        seeds: vec![0, 8],
        strangers: vec![8],
        regions: vec![("a".to_owned(), vec![0, 1, 8])],
        topics: 20,
        workload: Workload { churn: 5.0, register: 0.6, lookups: 20.0, ..Workload::default() },
        faults,
        heal_at: Some(Duration::from_secs(50)),
        end: Duration::from_secs(90),
        ..Plan::calm(9, 0x2a)
    }
}
