//! The histories of many nodes, summed by time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::Serialize;

use super::{Event, EventKind, LeftOut, NodeHistory, Request, Sample, Samples, Span};

/// Most events of a timeline. The newest are kept.
const EVENTS_MAX: usize = 200;

/// Nodes that report the same change within so many seconds mean one event.
const SAME_EVENT_SECONDS_MAX: i64 = 30;

/// A smaller difference of clocks, in seconds, may be the time that the answer took.
const SKEW_SECONDS_MIN: i64 = 5;

/// Fewest samples of a zoomed timeline.
const ZOOMED_STEPS_MIN: i64 = 3;

/// Why the history of a node is missing.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The node is down, or does not answer.
    NoAnswer,
    /// It is a stock nsqd.
    Unsupported,
    /// It has no memory for this queue.
    LeftOut,
    /// It has left the cluster, and its history with it.
    Gone,
    /// It did not record at that time, usually because it has started later.
    NotRecorded,
}

/// A time for which the sums lack some nodes.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Gap {
    /// The first sample that lacks them, in Unix seconds.
    pub from: i64,
    /// The last such sample.
    pub to: i64,
    /// Why they are missing.
    pub cause: Cause,
    /// Their addresses.
    pub nodes: Vec<String>,
}

/// What was heard of one node.
#[derive(Clone, Debug)]
pub struct NodeAnswer {
    /// Its address.
    pub node: String,
    /// Its history, or why there is none.
    pub history: Result<NodeHistory, Cause>,
}

/// The history of some nodes together.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Timeline {
    #[serde(skip)]
    request: Request,
    /// The time that its samples cover.
    #[serde(skip)]
    seconds: i64,
    step: i64,
    end: i64,
    samples: Samples,
    gaps: Vec<Gap>,
    events: Vec<Event>,
    left_out: BTreeMap<String, LeftOut>,
}

impl Timeline {
    /// Sums the `answers` to `request`. `now` is in Unix seconds.
    pub fn of(request: Request, mut answers: Vec<NodeAnswer>, now: i64) -> Self {
        let span = request.span;
        for history in answers.iter_mut().filter_map(|it| it.history.as_mut().ok()) {
            correct_clock(history, now);
        }
        let end = common_end(&answers, span, now);
        let mut timeline =
            Self { request, seconds: span.seconds(), step: span.step(), end, ..Self::default() };
        let histories = answers.iter().filter_map(|it| it.history.as_ref().ok());
        let sum = |time: i64| {
            let samples = histories.clone().filter_map(|it| sample_at(it, span, time));
            samples.reduce(|mut sum, sample| {
                sum.add(sample);
                sum
            })
        };
        timeline.samples = timeline.times().map(sum).collect();
        timeline.events = merged_events(&answers, timeline.start());
        for answer in &answers {
            timeline.add_gaps_of(answer);
        }
        timeline
    }

    /// Adds the nodes that have gone, and are not among `members` any more. What they held until
    /// then is missing from the sums.
    pub fn add_departed(&mut self, members: &BTreeSet<&str>) {
        let departures = self.events.iter().filter(|event| {
            matches!(event.kind, EventKind::Down | EventKind::Left)
                && !members.contains(event.name.as_str())
        });
        let last_departures = BTreeMap::from_iter(departures.map(|it| (it.name.clone(), it.at)));
        for (node, at) in last_departures {
            let to = self.times().find(|time| *time >= at).unwrap_or(self.end);
            self.add_gap(Gap { from: self.start(), to, cause: Cause::Gone, nodes: vec![node] });
        }
    }

    fn add_gaps_of(&mut self, answer: &NodeAnswer) {
        let gap = |from, to, cause| Gap { from, to, cause, nodes: vec![answer.node.clone()] };
        let history = match &answer.history {
            Ok(history) => history,
            Err(cause) => return self.add_gap(gap(self.start(), self.end, *cause)),
        };
        if history.left_out.count > 0 {
            let names = history.left_out.names.iter().take(LeftOut::NAMES_MAX).cloned().collect();
            let left_out = LeftOut { count: history.left_out.count, names };
            if self.request.scope.name().is_some_and(|name| left_out.names.contains(&name)) {
                return self.add_gap(gap(self.start(), self.end, Cause::LeftOut));
            }
            self.left_out.insert(answer.node.clone(), left_out);
        }
        if history.samples.as_slice().is_empty() {
            return;
        }
        // Where no node has a sample, the sum itself is missing.
        let mut gaps: Vec<Gap> = Vec::new();
        for (time, sum) in self.times().zip(self.samples.as_slice()) {
            if sum.is_none() || sample_at(history, self.request.span, time).is_some() {
                continue;
            }
            match gaps.last_mut().filter(|last| last.to + self.step == time) {
                Some(last) => last.to = time,
                None => gaps.push(gap(time, time, Cause::NotRecorded)),
            }
        }
        for gap in gaps {
            self.add_gap(gap);
        }
    }

    fn add_gap(&mut self, gap: Gap) {
        let is_same =
            |it: &&mut Gap| it.from == gap.from && it.to == gap.to && it.cause == gap.cause;
        match self.gaps.iter_mut().find(is_same) {
            Some(same) => same.nodes.extend(gap.nodes),
            None => self.gaps.push(gap),
        }
    }

    /// The part from its first sample or event on. The first minutes of a cluster would be a sliver
    /// in a chart of the whole span.
    pub fn zoomed(&self) -> Self {
        let first_sample = self.times().zip(self.samples()).find(|(_, sample)| sample.is_some());
        let first_sample = first_sample.map_or(self.end, |(time, _)| time);
        let first = self.events.first().map_or(first_sample, |event| event.at.min(first_sample));
        let steps = 1 - first.saturating_sub(self.end).div_euclid(self.step);
        let seconds = (steps.max(ZOOMED_STEPS_MIN) * self.step).min(self.seconds);
        let skipped = usize::try_from((self.seconds - seconds) / self.step).unwrap_or(0);
        let samples = self.samples().iter().skip(skipped).copied().collect();
        Self { seconds, samples, ..self.clone() }
    }

    /// The time that its samples cover.
    pub const fn seconds(&self) -> i64 {
        self.seconds
    }

    /// What it is about.
    pub const fn request(&self) -> &Request {
        &self.request
    }

    /// The time of the first sample, in Unix seconds.
    pub const fn start(&self) -> i64 {
        self.end - self.seconds + self.step
    }

    /// The time of the last sample.
    pub const fn end(&self) -> i64 {
        self.end
    }

    /// The times of all samples.
    pub fn times(&self) -> impl Iterator<Item = i64> + use<> {
        let start = self.start();
        let step = self.step;
        (0..self.seconds / step).map(move |index| start + index * step)
    }

    /// The sums of the nodes that have a sample; `None` where none has.
    pub fn samples(&self) -> &[Option<Sample>] {
        self.samples.as_slice()
    }

    /// The times for which the sums lack nodes.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// The times for which nodes were down, in Unix seconds. A node that was forgotten has none,
    /// because the end of its outage is not recorded.
    pub fn outages(&self) -> Vec<Range<i64>> {
        let mut down_since = BTreeMap::new();
        let mut outages = Vec::new();
        for event in &self.events {
            match event.kind {
                EventKind::Down => {
                    down_since.entry(&event.name).or_insert(event.at);
                }
                EventKind::Started | EventKind::Up => {
                    outages.extend(down_since.remove(&event.name).map(|since| since..event.at));
                }
                _ => {}
            }
        }

        let silent = self.gaps.iter().filter(|gap| gap.cause == Cause::NoAnswer);
        let silent = silent.flat_map(|gap| &gap.nodes);
        outages.extend(silent.filter_map(|node| Some(*down_since.get(node)?..self.end)));
        outages
    }

    /// The events, oldest first.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// By node, the queues below this one that have no history of their own. The sums count them.
    pub const fn left_out(&self) -> &BTreeMap<String, LeftOut> {
        &self.left_out
    }
}

/// Moves the times of a node whose clock is wrong to the reader's clock.
fn correct_clock(history: &mut NodeHistory, now: i64) {
    let skew = now.saturating_sub(history.now);
    if skew.saturating_abs() >= SKEW_SECONDS_MIN {
        history.end = history.end.saturating_add(skew);
        for event in &mut history.events {
            event.at = event.at.saturating_add(skew);
        }
    }
}

/// How many steps `time` is before the last sample of a node, to the nearest step.
fn steps_before_end(history: &NodeHistory, span: Span, time: i64) -> i64 {
    history.end.saturating_sub(time).saturating_add(span.step() / 2).div_euclid(span.step())
}

fn sample_at(history: &NodeHistory, span: Span, time: i64) -> Option<Sample> {
    let steps = usize::try_from(steps_before_end(history, span, time)).ok()?;
    let newest_first = history.samples.as_slice().iter().rev();
    *newest_first.take(span.samples_max()).nth(steps).filter(|_| history.step == span.step())?
}

/// The time of the last sum. Nodes take a sample shortly after it is due, and until all have, its
/// sum would be too low.
fn common_end(answers: &[NodeAnswer], span: Span, now: i64) -> i64 {
    let due = now - now.rem_euclid(span.step());
    let mut histories = answers.iter().filter_map(|it| it.history.as_ref().ok());
    let is_pending = histories.any(|history| steps_before_end(history, span, due) == -1);
    if is_pending { due - span.step() } else { due }
}

/// The events since `start`. One that several nodes report is listed once, at its first time.
fn merged_events(answers: &[NodeAnswer], start: i64) -> Vec<Event> {
    let mut reports = Vec::new();
    for (reporter, answer) in answers.iter().enumerate() {
        let events = answer.history.iter().flat_map(|history| &history.events);
        let events = events.rev().take(2 * Event::KEPT_MAX);
        let known = events.filter(|it| it.kind != EventKind::Other && it.at >= start);
        reports.extend(known.map(|event| (event, reporter)));
    }
    reports.reverse();
    reports.sort_by_key(|(event, _)| (event.at, event.kind == EventKind::Up));
    // The time and the reporters of the last event of each kind and name.
    let mut last: BTreeMap<(EventKind, &str), (i64, BTreeSet<usize>)> = BTreeMap::new();
    let mut events = Vec::new();
    for (event, reporter) in reports {
        // The others see the start of a node as its joining.
        let kind = if event.kind == EventKind::Started { EventKind::Up } else { event.kind };
        if let Some((at, reporters)) = last.get_mut(&(kind, &event.name))
            && event.at.saturating_sub(*at) <= SAME_EVENT_SECONDS_MAX
            && reporters.insert(reporter)
        {
            continue;
        }
        last.insert((kind, &event.name), (event.at, BTreeSet::from([reporter])));
        events.push(event.clone());
    }
    events.split_off(events.len().saturating_sub(EVENTS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Scope;

    const END: i64 = 1_800_000_000;
    const NOW: i64 = END + 3;

    /// A node whose last samples have so many waiting messages, of that age.
    fn node(name: &str, waiting: &[Option<u64>]) -> NodeAnswer {
        let sample = |waiting| Sample { waiting, oldest: waiting, ..Sample::default() };
        let samples = waiting.iter().map(|it| it.map(sample)).collect();
        let history = NodeHistory { now: NOW, step: 10, end: END, samples, ..Default::default() };
        NodeAnswer { node: name.to_owned(), history: Ok(history) }
    }

    fn changed(mut answer: NodeAnswer, change: impl FnOnce(&mut NodeHistory)) -> NodeAnswer {
        change(answer.history.as_mut().unwrap());
        answer
    }

    fn sum(answers: Vec<NodeAnswer>) -> Timeline {
        Timeline::of(Request { scope: Scope::Topic("t".into()), span: Span::Hour }, answers, NOW)
    }

    fn last_waiting(timeline: &Timeline) -> Vec<Option<u64>> {
        timeline.samples()[357..].iter().map(|it| it.map(|it| it.waiting)).collect()
    }

    fn event(at: i64, kind: EventKind, name: &str) -> Event {
        Event { at, kind, name: name.to_owned() }
    }

    #[test]
    fn a_node_that_has_restarted_is_missing_until_then_and_one_without_the_topic_is_not() {
        let timeline =
            sum(vec![node("a", &[Some(1), Some(2)]), node("b", &[None, Some(5)]), node("c", &[])]);
        assert_eq!(last_waiting(&timeline), [None, Some(1), Some(7)]);
        assert_eq!(timeline.samples()[359].unwrap().oldest, 5);
        let nodes = vec!["b".to_owned()];
        let gap = Gap { from: END - 10, to: END - 10, cause: Cause::NotRecorded, nodes };
        assert_eq!(timeline.gaps(), [gap]);
    }

    #[test]
    fn a_node_without_history_is_missing_all_the_time_with_its_cause() {
        let without = |node: &str| NodeAnswer { node: node.into(), history: Err(Cause::NoAnswer) };
        let full = changed(node("d", &[None]), |it| {
            it.left_out = LeftOut { count: 1, names: vec!["t".into()] };
        });
        let timeline = sum(vec![node("a", &[Some(1)]), without("b"), without("c"), full]);
        let gaps = timeline.gaps().iter().map(|it| (it.to - it.from, it.cause, it.nodes.len()));
        assert_eq!(Vec::from_iter(gaps), [(3_590, Cause::NoAnswer, 2), (3_590, Cause::LeftOut, 1)]);
        assert!(sum(vec![without("b")]).samples().iter().all(Option::is_none));
    }

    #[test]
    fn the_last_sum_waits_for_a_node_that_is_about_to_take_its_sample() {
        let late = changed(node("b", &[Some(5)]), |it| it.end -= 10);
        let timeline = sum(vec![node("a", &[Some(1), Some(2)]), late]);
        assert_eq!((timeline.end(), timeline.gaps()), (END - 10, &[][..]));
        assert_eq!(last_waiting(&timeline), [None, None, Some(6)]);
    }

    #[test]
    fn zooming_hides_no_sample_and_no_event() {
        let young = node("a", &[Some(1); 36]);
        let zoomed = sum(vec![young.clone()]).zoomed();
        assert_eq!((zoomed.start(), zoomed.samples().len()), (END - 350, 36));
        let started =
            changed(young, |it| it.events = vec![event(END - 355, EventKind::Started, "a")]);
        assert_eq!(sum(vec![started]).zoomed().seconds(), 370);
        assert_eq!(sum(vec![node("a", &[Some(1); 360])]).zoomed().seconds(), 3_600);
    }

    #[test]
    fn an_outage_lasts_from_the_failure_until_the_node_is_back() {
        let a = changed(node("a", &[Some(1); 360]), |it| {
            it.events = vec![
                event(END - 900, EventKind::Down, "back"),
                event(END - 800, EventKind::Up, "back"),
                event(END - 700, EventKind::Down, "forgotten"),
                event(END - 60, EventKind::Down, "dead"),
            ];
        });
        let dead = NodeAnswer { node: "dead".into(), history: Err(Cause::NoAnswer) };
        assert_eq!(sum(vec![a, dead]).outages(), [END - 900..END - 800, END - 60..END]);
    }

    #[test]
    fn a_wrong_clock_moves_no_sample() {
        let ahead = changed(node("b", &[Some(10), Some(20)]), |it| {
            it.now += 7_203;
            it.end += 7_200;
        });
        let absurd = changed(node("c", &[Some(1)]), |it| {
            it.now = i64::MIN;
            it.end = i64::MAX;
        });
        let timeline = sum(vec![node("a", &[Some(1), Some(2)]), ahead, absurd]);
        assert_eq!(last_waiting(&timeline), [None, Some(11), Some(22)]);
    }

    #[test]
    fn what_all_nodes_report_is_one_event_and_what_one_reports_twice_is_two() {
        let pauses = |delay: i64| {
            let kinds = [EventKind::Paused, EventKind::Resumed, EventKind::Paused];
            Vec::from_iter(
                (0..).zip(kinds).map(|(at, it)| event(END - 20 + 5 * at + delay, it, "t")),
            )
        };
        let a = changed(node("a", &[]), |it| {
            it.events = [vec![event(END - 99, EventKind::Started, "a")], pauses(0)].concat();
        });
        let b = changed(node("b", &[]), |it| {
            it.events = [vec![event(END - 97, EventKind::Up, "a")], pauses(1)].concat();
        });
        let words = Vec::from_iter(sum(vec![a, b]).events().iter().map(Event::words));
        assert_eq!(words, ["a started", "t was paused", "t was resumed", "t was paused"]);
    }

    #[test]
    fn a_node_that_has_left_is_missing_until_it_left() {
        let left = |name| event(END - 25, EventKind::Left, name);
        let a = changed(node("a", &[Some(1)]), |it| it.events = vec![left("gone"), left("back")]);
        let mut timeline = sum(vec![a]);
        timeline.add_departed(&BTreeSet::from(["a", "back"]));
        let nodes = vec!["gone".to_owned()];
        let gap = Gap { from: timeline.start(), to: END - 20, cause: Cause::Gone, nodes };
        assert_eq!(timeline.gaps(), [gap]);
    }
}
