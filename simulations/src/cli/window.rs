//! Shows events: those around a moment of a run, or all while they happen.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::answer::Answer;
use super::args::Stop;
use super::trace_file;
use crate::expect::Miss;
use crate::plan::Plan;
use crate::text;
use crate::trace::{Record, Recorder, Sample, What};

/// One in this many of the shown lines comes after the moment.
const AFTER_SHARE: usize = 4;

/// A recorder that keeps the events around a moment, of one node or of all.
pub(super) struct Window {
    stop: Stop,
    node: Option<u32>,
    /// Number of lines before and after the moment.
    lines_before: usize,
    lines_after: usize,
    before: VecDeque<Record>,
    after: Vec<Record>,
    /// The events up to a missed deadline, if the moment is the repair that came after it.
    deadline: Option<Box<Self>>,
}

impl Window {
    /// Keeps `lines` events around `stop`, most of them before it.
    pub(super) fn around(stop: Stop, node: Option<u32>, lines: usize) -> Self {
        let lines_after = if stop == Stop::Invariant { 0 } else { lines / AFTER_SHARE };
        let lines_before = lines - lines_after;
        Self {
            stop,
            node,
            lines_before,
            lines_after,
            before: VecDeque::new(),
            after: Vec::new(),
            deadline: None,
        }
    }

    /// Keeps the last `lines` events before `until`.
    pub(super) fn until(until: Duration, node: Option<u32>, lines: usize) -> Self {
        Self { lines_before: lines, lines_after: 0, ..Self::around(Stop::Time(until), node, lines) }
    }

    /// Keeps `lines` events: those before a missed deadline, and those around the repair.
    pub(super) fn of_miss(miss: &Miss, node: Option<u32>, lines: usize) -> Self {
        let Some((repair, _)) = miss.repair() else {
            return Self::around(Stop::Time(miss.at()), node, lines);
        };
        let third = lines / 3;
        Self {
            lines_before: third,
            lines_after: lines - 2 * third,
            deadline: Some(Box::new(Self::until(miss.at(), node, third))),
            ..Self::around(Stop::Event(repair.event.saturating_sub(1)), node, lines)
        }
    }

    /// The events as text, one a line.
    pub(super) fn text(&self, plan: &Plan) -> String {
        let line = |record| line(record, plan);
        let before = String::from_iter(self.before.iter().map(line));
        let after = String::from_iter(self.after.iter().map(line));
        match &self.deadline {
            Some(deadline) => {
                let early = String::from_iter(deadline.before.iter().map(line));
                format!("{early}  ---------- deadline\n{before}  ---------- repair\n{after}")
            }
            None if self.stop == Stop::Invariant => before,
            None => format!("{before}  ---------- here\n{after}"),
        }
    }

    /// The events as JSON.
    pub(super) fn json(&self) -> Value {
        let early = self.deadline.iter().flat_map(|deadline| &deadline.before);
        let before: Vec<Value> = early.chain(&self.before).map(trace_file::object).collect();
        let after: Vec<Value> = self.after.iter().map(trace_file::object).collect();
        json!({ "before": before, "after": after })
    }

    fn is_before(&self, record: &Record) -> bool {
        match self.stop {
            Stop::Invariant => true,
            Stop::Time(at) => u128::from(record.t) <= at.as_nanos(),
            Stop::Event(number) => record.i <= number,
        }
    }
}

impl Recorder for Window {
    fn record(&mut self, record: &Record) {
        if self.node.is_some() && record.n != self.node {
            return;
        }
        if let Some(deadline) = &mut self.deadline
            && deadline.is_before(record)
        {
            return deadline.record(record);
        }
        if !self.is_before(record) {
            if self.after.len() < self.lines_after {
                self.after.push(record.clone());
            }
            return;
        }
        self.before.push_back(record.clone());
        if self.before.len() > self.lines_before {
            self.before.pop_front();
        }
    }
}

/// One event in a line.
pub(super) fn line(record: &Record, plan: &Plan) -> String {
    let seconds = record.t as f64 / 1e9;
    let node = record.n.map_or_else(
        || "      -".to_owned(),
        |node| format!("node {:>2}", text::node(plan, node as usize)),
    );
    format!("{:>8}  {seconds:>11.6}s  {node}  {}\n", record.i, text::event(&record.what, plan))
}

/// Prints members, faults and agreement, at `speed` times real time.
pub(super) struct Live<'a> {
    plan: &'a Plan,
    speed: f64,
    started: Instant,
    /// The last printed percentage, which is printed only when it changes.
    percent: Option<f64>,
}

impl<'a> Live<'a> {
    pub(super) fn new(plan: &'a Plan, speed: f64) -> Self {
        Self { plan, speed, started: Instant::now(), percent: None }
    }

    fn wait_until(&self, t: u64) {
        let due = Duration::try_from_secs_f64(t as f64 / 1e9 / self.speed);
        let due = due.unwrap_or(Duration::MAX);
        if let Some(rest) = due.checked_sub(self.started.elapsed()) {
            thread::sleep(rest);
        }
    }
}

impl Recorder for Live<'_> {
    fn record(&mut self, record: &Record) {
        use What::{Fault, Heal, Member, Process};
        if matches!(record.what, Member { .. } | Process { .. } | Fault { .. } | Heal) {
            self.wait_until(record.t);
            Answer::default().say(&line(record, self.plan));
        }
    }

    fn sample(&mut self, sample: &Sample) {
        self.wait_until(sample.t);
        let percent = (sample.agreement * 100.0).round();
        if self.percent != Some(percent) {
            self.percent = Some(percent);
            let seconds = sample.t as f64 / 1e9;
            let text = format!(
                "{:>8}  {seconds:>11.6}s  {percent} % of the nodes' views of each other are \
                 correct\n",
                ""
            );
            Answer::default().say(&text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::failing_plan;
    use crate::trace::What;

    fn feed(window: &mut Window) {
        for i in 0..100 {
            let what = What::Fault { index: 1, begins: true };
            let what = if i == 50 { what } else { What::Timer };
            window.record(&Record {
                i,
                t: i * 1_000_000,
                n: Some((i % 3) as u32),
                lamport: 0,
                what,
                h: i,
            });
        }
    }

    #[test]
    fn the_lines_around_an_event_are_shown_and_the_place_is_marked() {
        let mut window = Window::around(Stop::Event(50), None, 8);
        feed(&mut window);
        let text = window.text(&failing_plan());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 6 + 1 + 2, "{text}");
        assert!(lines[5].contains("fault 1, group 1 of node 2: begins"), "{text}");
        assert!(lines[6].contains("here"), "{text}");
        assert!(lines[7].contains("0.051000s"), "{text}");
        let json = window.json();
        assert_eq!((json["before"][5]["k"].as_str(), json["before"][5]["i"].as_u64()), {
            (Some("fault"), Some(50))
        });
        assert_eq!(json["after"][0]["i"], 51);
    }

    #[test]
    fn one_node_may_be_looked_at_alone() {
        let mut window = Window::until(Duration::from_millis(20), Some(2), 3);
        feed(&mut window);
        let text = window.text(&failing_plan());
        let numbers: Vec<&str> =
            text.lines().filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(numbers, ["14", "17", "20", "----------"], "{text}");
    }
}
