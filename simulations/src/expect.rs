//! Compares the promises of a scenario with the measurements of a run.

mod incidents;
mod messages;
mod miss;

use std::time::Duration;

use serde::Serialize;

pub(crate) use self::incidents::in_words;
pub use self::messages::of_messages;
pub(crate) use self::messages::{keys as keys_of_messages, lacks_order};
pub use self::miss::Miss;
use crate::metric::{self, Amount, Measure, ms};
use crate::outcome::{Outcome, Stats, Violation};
use crate::plan::{Expect, Plan};
use crate::results::Results;
use crate::rules;

/// A promise of a scenario and its result.
#[derive(Clone, Debug, Serialize)]
pub struct Promise {
    /// Id of the rule: `E1` to `E15`.
    pub rule: &'static str,
    /// Its key in `[expect]`.
    pub key: &'static str,
    /// Its name.
    pub name: &'static str,
    /// Upper limit.
    pub promised: Amount,
    /// `None`: nothing was measured, or the event never happened; see [`Self::is_met`].
    pub measured: Option<Amount>,
    /// Whether the promise is kept. `None`: nothing was measured.
    #[serde(rename = "is_kept")]
    pub is_met: Option<bool>,
    /// When and where it was broken.
    pub miss: Option<Miss>,
    /// The measures that it limits. The worst of them is the one that counts.
    #[serde(skip)]
    pub measures: Vec<&'static Measure>,
    /// The label of the figure that it limits, if it is about messages.
    #[serde(skip)]
    pub figure: Option<&'static str>,
    /// The named topic with the worst figure, if the promise is about messages and was broken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
}

impl Promise {
    /// `<= 5 s`
    pub fn limit(&self) -> String {
        format!("<= {}", self.promised.text())
    }

    /// `promised=0 measured=12 topic=emails`
    pub fn fields(&self) -> String {
        let measured = self.measured.map_or_else(|| "never".to_owned(), |it| it.to_string());
        let topic = self.topic.as_ref().map(|it| format!(" topic={it}")).unwrap_or_default();
        format!("promised={} measured={measured}{topic}", self.promised)
    }
}

/// The keys of `[expect]`: rule, key, measure, the share of readings that must be within the limit,
/// and the limit.
type Key = (&'static str, &'static str, &'static Measure, f64, fn(&Expect) -> Option<f64>);

const KEYS: [Key; 9] = [
    ("E1", "membership_agree", &metric::MEMBERS, 1.0, |it| ms(it.membership_agree)),
    ("E2", "lookups_agree", &metric::CONVERGE, 1.0, |it| ms(it.lookups_agree)),
    ("E3", "staleness.p50", &metric::STALENESS, 0.5, |it| ms(it.staleness_p50)),
    ("E4", "staleness.p99", &metric::STALENESS, 0.99, |it| ms(it.staleness_p99)),
    ("E5", "staleness.max", &metric::STALENESS, 1.0, |it| ms(it.staleness_max)),
    ("E6", "false_down", &metric::FALSE_DOWNS, 1.0, |it| Some(it.false_down? as f64)),
    ("E7", "bytes_per_node_s.idle", &metric::IDLE, 1.0, |it| Some(it.bytes_idle? as f64)),
    ("E8", "bytes_per_node_s.p99", &metric::BYTES, 0.99, |it| Some(it.bytes_p99? as f64)),
    ("E9", "phantom_max", &metric::PHANTOM, 1.0, |it| ms(it.phantom_max)),
];

/// Compares the plan's promises with a run. Those about messages come first, as they matter most.
pub fn promises(plan: &Plan, outcome: &Outcome) -> Vec<Promise> {
    let promise = |(rule, key, measure, share, limit): Key| {
        let limit = limit(&plan.expect)?;
        // Each measure is judged apart, or many calm changes would hide the slow ones of a fault.
        let mut measures = vec![measure];
        if measure.name == metric::STALENESS.name && plan.expect.staleness_during_faults {
            measures.push(&metric::STALENESS_DURING_FAULTS);
        }
        let quantiles = measures.iter().filter_map(|measure| {
            let mut readings = (measure.readings)(&outcome.stats);
            readings.sort_by(f64::total_cmp);
            Some((*measure, quantile_of(&readings, share)?))
        });
        let (worst, measured) = quantiles.max_by(|one, other| one.1.total_cmp(&other.1)).unzip();
        // Nodes that had time to agree and did not have broken the promise.
        let never =
            (matches!(rule, "E1" | "E2") && had_time_to_agree(plan, outcome)).then_some(false);
        let is_met = measured.map(|measured| measured <= limit).or(never);
        let miss = match is_met {
            Some(false) => Miss::find(worst.unwrap_or(measure), share, limit, &outcome.stats),
            Some(true) | None => None,
        };
        Some(Promise {
            rule,
            key,
            name: rules::name(rule),
            promised: (measure.amount)(limit),
            measured: measured.map(measure.amount),
            is_met,
            miss,
            measures,
            figure: None,
            topic: None,
        })
    };
    let mut all = of_messages(plan, outcome.stats.results.as_ref());
    all.extend(KEYS.into_iter().filter_map(promise));
    all
}

/// The same for a run on real nodes, of which only its messages and its healing are known. The
/// other promises have no result.
pub(crate) fn of_real_run(
    plan: &Plan,
    results: Option<Results>,
    agreed_after: Option<Duration>,
) -> Vec<Promise> {
    let stats = Stats {
        results,
        members_agreed: agreed_after,
        lookups_agreed: agreed_after,
        ..Stats::default()
    };
    promises(plan, &Outcome { hash: 0, checkpoints: Vec::new(), stats, violation: None })
}

/// Whether the run went on after the healing. A broken rule ends a run early.
pub fn had_time_to_agree(plan: &Plan, outcome: &Outcome) -> bool {
    let is_whole = outcome.violation.as_ref().is_none_or(Violation::is_promise);
    is_whole && plan.heal_at.is_some_and(|heal| heal < plan.end)
}

/// The first promise that the run did not keep. `None` if the run broke a rule before.
pub fn broken(plan: &Plan, outcome: &Outcome) -> Option<Violation> {
    if outcome.violation.is_some() {
        return None;
    }
    let mut promises = promises(plan, outcome).into_iter();
    let promise = promises.find(|promise| promise.is_met == Some(false))?;
    let mut violation = Violation {
        rule: promise.rule.to_owned(),
        name: promise.name.to_owned(),
        node: None,
        what: promise.fields(),
        at: plan.end,
        event: outcome.stats.events,
    };
    if let Some(miss) = promise.miss {
        violation.node = miss.node();
        for field in miss.fields(plan) {
            violation.what += &format!(" {field}");
        }
        violation.at = miss.at();
        if let Some((repair, _)) = miss.repair() {
            violation.event = repair.event;
        }
    }
    Some(violation)
}

/// The explanation of the run's violation, if that is a missed expectation.
pub fn miss(plan: &Plan, outcome: &Outcome) -> Option<Miss> {
    missed(plan, outcome)?.miss
}

/// The keys of the plan's promises.
fn keys(plan: &Plan) -> impl Iterator<Item = &'static str> {
    let of_gossip = KEYS.into_iter().filter(|key| key.4(&plan.expect).is_some()).map(|key| key.1);
    of_messages(plan, None).into_iter().map(|promise| promise.key).chain(of_gossip)
}

/// The promise whose breach is the run's violation, if that is a missed expectation.
pub fn missed(plan: &Plan, outcome: &Outcome) -> Option<Promise> {
    let rule = &outcome.violation.as_ref()?.rule;
    promises(plan, outcome).into_iter().find(|promise| promise.rule == rule)
}

/// The keys of the promises that the run measured, or of those that it did not.
pub fn measured(plan: &Plan, outcome: &Outcome, is_measured: bool) -> Vec<&'static str> {
    let all = promises(plan, outcome).into_iter();
    all.filter(|promise| promise.is_met.is_some() == is_measured).map(|it| it.key).collect()
}

/// The coverage point of a run that measured something for a key.
pub fn point(key: &str) -> String {
    format!("a measurement for {key}")
}

/// Required coverage points that no run reached. Promises without any measurement count too. The
/// scenario's own points count only after `sometimes_runs` runs.
pub fn never_reached(plan: &Plan, runs: u64, is_reached: impl Fn(&str) -> bool) -> Vec<String> {
    let wanted = plan.expect.sometimes.iter().filter(|_| runs >= plan.expect.sometimes_runs);
    let all = wanted.cloned().chain(keys(plan).map(point));
    all.filter(|point| !is_reached(point)).collect()
}

/// The value that this share of the values does not exceed. `sorted` must be sorted.
pub fn quantile_of<T: Copy>(sorted: &[T], quantile: f64) -> Option<T> {
    let rank = (quantile * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{failing_plan, outcome_of};

    fn plan() -> Plan {
        let mut plan = failing_plan();
        plan.expect.membership_agree = Some(Duration::from_secs(5));
        plan.expect.staleness_p99 = Some(Duration::from_millis(800));
        plan.expect.false_down = Some(0);
        plan
    }

    fn outcome() -> Outcome {
        let mut outcome = outcome_of(&plan(), 9);
        outcome.stats.members_agreed = Some(Duration::from_secs(2));
        outcome.stats.staleness_ms = vec![100.0; 200];
        outcome.stats.watched.insert("V5".to_owned());
        outcome
    }

    #[test]
    fn a_promise_that_is_met_breaks_nothing() {
        let all = promises(&plan(), &outcome());
        assert_eq!(all.len(), 3);
        assert!(all.iter().all(|promise| promise.is_met == Some(true)), "{all:?}");
        assert_eq!(broken(&plan(), &outcome()), None);
    }

    #[test]
    fn each_promise_that_is_not_met_is_a_rule_of_its_own() {
        let mut never = outcome();
        never.stats.members_agreed = None;
        assert_eq!(broken(&plan(), &never).unwrap().to_string(), {
            "E1 membership-agree promised=5.00s measured=never t=90.000s"
        });
        let mut stale = outcome();
        stale.stats.staleness_ms[..3].fill(900.0);
        let stale = broken(&plan(), &stale).unwrap();
        assert_eq!((stale.rule.as_str(), stale.what.as_str()), {
            ("E4", "promised=800ms measured=900ms")
        });
        let mut accused = outcome();
        accused.stats.false_downs = 1;
        assert_eq!(broken(&plan(), &accused).unwrap().rule, "E6");
    }

    #[test]
    fn one_slow_change_in_a_hundred_is_within_the_quantile() {
        let mut outcome = outcome();
        outcome.stats.staleness_ms[..2].fill(900.0);
        assert_eq!(broken(&plan(), &outcome), None);
    }

    #[test]
    fn a_point_is_missed_only_by_as_many_runs_as_were_to_reach_it() {
        let mut plan = plan();
        plan.expect.sometimes = vec!["gap".to_owned(), "pull_retry".to_owned()];
        plan.expect.membership_agree = None;
        plan.expect.staleness_p99 = None;
        plan.expect.false_down = None;
        let missed = |plan: &Plan, runs| never_reached(plan, runs, |point| point == "gap").len();
        assert_eq!(missed(&plan, 1), 1);
        plan.expect.sometimes_runs = 100;
        assert_eq!((missed(&plan, 99), missed(&plan, 100)), (0, 1));
    }

    #[test]
    fn without_a_healing_there_is_nothing_to_agree_after() {
        let mut plan = plan();
        plan.heal_at = None;
        let mut outcome = outcome();
        outcome.stats.members_agreed = None;
        assert_eq!(broken(&plan, &outcome), None);
        assert_eq!(promises(&plan, &outcome)[0].is_met, None);
    }

    /// Points that are left once this run was counted.
    fn unreached(plan: &Plan, outcome: &Outcome) -> Vec<String> {
        let reached = Vec::from_iter(measured(plan, outcome, true).into_iter().map(point));
        never_reached(plan, 1, |point| reached.iter().any(|it| it == point))
    }

    #[test]
    fn a_promise_for_which_nothing_was_measured_is_neither_met_nor_broken() {
        let mut plan = plan();
        plan.expect.phantom_max = Some(Duration::from_secs(7));
        let mut whole = outcome();
        whole.stats.watched.insert("V1".to_owned());
        assert_eq!(unreached(&plan, &whole), Vec::<String>::new());
        let mut without_readings = outcome();
        without_readings.stats.staleness_ms.clear();
        without_readings.stats.watched.clear();
        assert_eq!(broken(&plan, &without_readings), None);
        assert_eq!(
            unreached(&plan, &without_readings),
            [
                "a measurement for staleness.p99",
                "a measurement for false_down",
                "a measurement for phantom_max",
            ]
        );
    }

    #[test]
    fn a_run_without_time_to_agree_does_not_break_the_promise() {
        let mut plan = plan();
        let mut outcome = outcome();
        outcome.stats.members_agreed = None;
        plan.end = Duration::from_secs(50);
        assert_eq!(broken(&plan, &outcome), None);
        assert_eq!(unreached(&plan, &outcome), ["a measurement for membership_agree"]);
        plan.end = Duration::from_secs(51);
        assert_eq!(broken(&plan, &outcome).unwrap().rule, "E1");
    }
}
