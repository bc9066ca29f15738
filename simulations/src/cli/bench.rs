//! `simulate bench`: measures the simulator's speed and compares it with targets.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::answer::{self, Answer};
use super::args::{BenchArgs, Item};
use super::source::Source;
use super::{Ending, Verdict, selftest, summary};
use crate::execute::execute;
use crate::plan::{Plan, Workload};
use crate::report::experiment::partition;
use crate::swarm::{Settings, Swarm, threads};

/// Five nodes for 60 s. A partition isolates two of them for 20 s.
const FIVE: (&str, &str) = ("partition-5", "fault.0.for=20s");

/// Changes per second in the whole cluster, as in `partition-5`.
const CHURN: f64 = 3.0;

/// The scenario with every kind of fault: 5 nodes, 60 s, about three times the work of [`FIVE`].
const CHAOS: &str = "swarm";

/// Environment variable that marks the child process with 1000 nodes.
const CHILD: &str = "GRAPEVINE_BENCH_CHILD";

/// One measurement and its target.
struct Measurement {
    item: Item,
    what: &'static str,
    value: f64,
    unit: &'static str,
    /// `None`: measured only for comparisons.
    target: Option<f64>,
    /// Whether higher is better.
    is_rate: bool,
    /// The first broken rule and its run.
    broken: Option<String>,
}

impl Measurement {
    fn is_met(&self) -> bool {
        let is_met = |target: f64| {
            if self.is_rate { self.value >= target } else { self.value <= target }
        };
        let has_run = !self.is_rate || self.value > 0.0;
        has_run && self.broken.is_none() && self.target.is_none_or(is_met)
    }
}

pub(super) fn run(args: &BenchArgs, answer: &mut Answer) -> Ending {
    if std::env::var_os(CHILD).is_some() {
        return child(answer);
    }
    let wanted = |item| args.only.is_empty() || args.only.contains(&item);
    let jobs = threads(args.jobs);
    let mut measurements = Vec::new();
    if wanted(Item::Five) {
        let source = Source::open(FIVE.0, &[FIVE.1.to_owned()])?;
        let what = "runs/s: 5 nodes, 60 s, a partition";
        // The target is one for gossip alone.
        let plan = |seed| Plan { broker: None, ..source.plan(seed) };
        measurements.push(rate(Item::Five, what, Some(150.0), args.time, jobs, &plan));
    }
    if wanted(Item::Chaos) {
        let source = Source::open(CHAOS, &[])?;
        let what = "runs/s: 5 nodes, 60 s, all fault classes";
        measurements
            .push(rate(Item::Chaos, what, None, args.time, jobs, &|seed| source.plan(seed)));
    }
    if wanted(Item::Hundred) {
        let partition = partition(100, "20s");
        for (what, target, churn) in [
            ("runs/s: 100 nodes, 60 s, a partition", Some(4.0), 0.0),
            ("runs/s: the same, and 3 changes/s", None, CHURN),
        ] {
            measurements.push(rate(Item::Hundred, what, target, args.time, jobs, &|seed| {
                let mut plan = Plan { end: Duration::from_secs(60), ..partition(seed) };
                plan.workload = Workload { initial: 1, churn, ..plan.workload };
                plan
            }));
        }
    }
    if wanted(Item::Thousand) {
        measurements.extend(thousand()?);
    }
    let is_met = measurements.iter().all(Measurement::is_met);
    let verdict = if is_met { Verdict::Pass } else { Verdict::Violation };
    answer.json(
        json!({ "jobs": jobs, "readings": Vec::from_iter(measurements.iter().map(json_of)) }),
    );
    show(&measurements, jobs, answer);
    Ok(verdict)
}

fn show(measurements: &[Measurement], jobs: usize, answer: &mut Answer) {
    let mut table = summary::table();
    table.set_header(["", "measured", "target", ""]);
    for measurement in measurements {
        let sign = if measurement.is_rate { ">=" } else { "<=" };
        let mark = if measurement.is_met() { "ok" } else { "MISSED" };
        let Measurement { what, value, unit, target, .. } = *measurement;
        let target = target.map(|target| format!("{sign} {target} {unit}")).unwrap_or_default();
        table.add_row([what, &format!("{value:.1} {unit}"), &target, mark]);
    }
    answer.say(&format!("{table}\n"));
    for broken in measurements.iter().filter_map(|measurement| measurement.broken.as_ref()) {
        answer.say(&format!("FAIL {broken}\n"));
    }
    answer.say(&format!(
        "All rules are checked. Runs/s use {jobs} threads, and 1000 nodes use one. The machine \
         should be idle.\n"
    ));
}

fn json_of(measurement: &Measurement) -> Value {
    json!({
        "name": format!("{:?}", measurement.item).to_lowercase(),
        "what": measurement.what,
        "value": measurement.value,
        "unit": measurement.unit,
        "target": measurement.target,
        "is_met": measurement.is_met(),
        "broken": measurement.broken,
    })
}

/// Measures runs per second.
fn rate(
    item: Item,
    what: &'static str,
    target: Option<f64>,
    budget: Duration,
    jobs: usize,
    plan: &(dyn Fn(u64) -> Plan + Sync),
) -> Measurement {
    let bar = answer::bar(budget.as_millis() as u64, "ms");
    let settings = Settings::all_of(0..u64::MAX, Some(jobs), Some(budget));
    let swarm = Swarm::run(&settings, &|run| plan(run.seed), &execute, &|swarm| {
        bar.set_position(swarm.took.as_millis() as u64);
    });
    bar.finish_and_clear();
    let broken = swarm.failures.first().and_then(|failure| {
        let violation = failure.outcome.violation.as_ref()?;
        Some(format!("{} seed {:#x}: {violation}", failure.plan.name, failure.item.seed))
    });
    let value = swarm.population.runs as f64 / swarm.took.as_secs_f64().max(1e-9);
    Measurement { item, what, value, unit: "/s", target, is_rate: true, broken }
}

/// Runs 1000 nodes in a new process, so that its peak memory counts only this run.
fn thousand() -> Result<[Measurement; 2], String> {
    let spinner = answer::spinner("1000 nodes, partitioned for 60 s");
    let output = selftest::in_another_process(&["bench"], &[(CHILD, "1")])?;
    spinner.finish_and_clear();
    let value: Value = serde_json::from_slice(&output.stdout).map_err(|error| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        format!("the process with 1000 nodes failed: {error} {stderr}")
    })?;
    let number = |key: &str| value[key].as_f64().unwrap_or(f64::NAN);
    let broken = value["broken"].as_str().map(str::to_owned);
    let measurement = |what, value, unit, target| Measurement {
        item: Item::Thousand,
        what,
        value,
        unit,
        target,
        is_rate: false,
        broken: broken.clone(),
    };
    let time = "time: 1000 nodes, partitioned for 60 s, one core";
    Ok([
        measurement(time, number("took_s"), "s", Some(300.0)),
        measurement("... peak memory", number("peak_mb"), "MB", Some(2_048.0)),
    ])
}

/// Runs 1000 nodes once. Prints the time and the peak memory of this process.
fn child(answer: &mut Answer) -> Ending {
    let plan = partition(1_000, "60s")(0);
    let started = Instant::now();
    let outcome = execute(&plan, None);
    let took = started.elapsed();
    let broken = outcome.violation.map(|violation| format!("{} seed 0x0: {violation}", plan.name));
    let value = json!({ "took_s": took.as_secs_f64(), "peak_mb": peak_mb(), "broken": broken });
    answer.say(&format!("{value}\n"));
    Ok(Verdict::Pass)
}

/// Peak resident memory of this process in MB (2^20 bytes). `None` without `/proc`.
fn peak_mb() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kb: f64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kb / 1_024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_runs_and_less_memory_are_better() {
        let measurement = |value: f64, target, is_rate| Measurement {
            item: Item::Five,
            what: "",
            value,
            unit: "",
            target: Some(target),
            is_rate,
            broken: None,
        };
        assert!(
            measurement(401.0, 400.0, true).is_met() && !measurement(399.0, 400.0, true).is_met()
        );
        assert!(
            measurement(511.0, 512.0, false).is_met() && !measurement(513.0, 512.0, false).is_met()
        );
        assert!(!measurement(f64::NAN, 512.0, false).is_met(), "what is not known is not met");
        let broken = Measurement { broken: Some(String::new()), ..measurement(401.0, 400.0, true) };
        assert!(!broken.is_met());
    }

    #[test]
    fn a_process_knows_its_peak_of_memory() {
        if cfg!(target_os = "linux") {
            assert!(peak_mb().is_some_and(|mb| mb > 1.0));
        }
    }
}
