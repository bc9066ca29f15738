//! A scenario's run on real nodes beside its simulated run, and the verdict of the real one.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Verdict, summary};
use crate::execute::execute;
use crate::expect::{self, Promise};
use crate::figures::{self, Publishers};
use crate::metric::Amount;
use crate::outcome::Outcome;
use crate::plan::{Plan, SIMULATED_BACKLOG_MAX};
use crate::real_clients::REAL_RATE_MAX;
use crate::results::Results;
use crate::text;

/// What was seen on real nodes.
#[derive(Clone, Debug)]
pub struct RealRun {
    /// What has become of the messages. `None`: the scenario has none.
    pub results: Option<Results>,
    /// The time from the healing until all lookups agreed. `None`: they never did.
    pub agreed_after: Option<Duration>,
}

/// Both runs of one plan.
#[derive(Debug)]
pub struct Comparison {
    plan: Plan,
    simulated: Outcome,
    real: Option<Results>,
    /// The scenario's promises, with the measurements of the real run.
    promises: Vec<Promise>,
}

impl Comparison {
    /// Simulates the plan that real nodes have played. That may take some seconds.
    pub fn new(plan: Plan, real: RealRun) -> Self {
        let promises = expect::of_real_run(&plan, real.results.clone(), real.agreed_after);
        Self { simulated: execute(&plan, None), plan, real: real.results, promises }
    }

    fn missed(&self) -> impl Iterator<Item = &Promise> {
        self.promises.iter().filter(|promise| promise.is_met == Some(false))
    }

    /// Whether the real run has missed no expectation, and had the messages to show that.
    pub fn has_passed(&self) -> bool {
        self.verdict() == Verdict::Pass
    }

    fn verdict(&self) -> Verdict {
        if self.missed().next().is_some() {
            Verdict::Violation
        } else if self.promises.iter().any(|it| it.figure.is_some() && it.is_met.is_none()) {
            Verdict::Undecided
        } else {
            Verdict::Pass
        }
    }

    /// The figures and the promises of both runs, with the keys of `simulate run --json`.
    pub fn json(&self) -> Value {
        let real = self.real.as_ref().map(|results| {
            // Clients cannot see replicas or failovers.
            let mut figures = json!(results.total);
            figures["under_replicated"] = Value::Null;
            figures["topics"] = json!(results.topics);
            figures
        });
        json!({
            "verdict": self.verdict(),
            "simulated": {
                "results": self.simulated.stats.results,
                "promises": expect::promises(&self.plan, &self.simulated),
                "violation": self.simulated.violation,
            },
            "real": { "results": real, "promises": self.promises },
        })
    }

    /// A table of both runs, and the verdict.
    pub fn text(&self) -> String {
        let mut text = format!("{}\n{}", self.table(), self.scaling().unwrap_or_default());
        for note in
            [figures::places(&self.plan), figures::ignored(&self.plan)].into_iter().flatten()
        {
            text += &format!("{note}\n");
        }
        if let Some(violation) = &self.simulated.violation {
            text += &format!("The simulated run fails: {}\n", violation.line(&self.plan.names));
        }
        let unmeasured = self.promises.iter().filter(|promise| promise.is_met.is_none());
        let unmeasured = Vec::from_iter(unmeasured.map(|promise| promise.key)).join(", ");
        if !unmeasured.is_empty() {
            text += &format!("On real nodes, nothing was measured for {unmeasured}.\n");
        }

        for promise in self.missed() {
            text += &format!("FAIL {} {} {}\n", promise.rule, promise.name, promise.fields());
        }
        text + &match (self.verdict(), self.real.as_ref().and_then(figures::loss)) {
            (Verdict::Pass, None) => "PASS The real nodes missed no expectation.\n".to_owned(),
            (Verdict::Pass, Some(loss)) => {
                let advice = summary::advice_on_loss(&self.plan);
                format!("PASS The real nodes missed no expectation, but {loss}.{advice}\n")
            }
            (Verdict::Undecided, _) => {
                format!("UNDECIDED No message was published. {}\n", figures::WHEN_CLIENTS_PUBLISH)
            }
            _ => String::new(),
        }
    }

    fn table(&self) -> comfy_table::Table {
        let mut table = summary::table();
        table.set_header(summary::row("", ["simulated", "real", "expected"]));
        let runs = [self.simulated.stats.results.as_ref(), self.real.as_ref()];
        let is_seen = |figure: &&figures::Figure| {
            runs.iter().flatten().any(|it| (figure.amount)(&it.total).number() > 0.0)
        };
        let rare = [figures::DROPPED, figures::UNFINISHED];
        let all = figures::MAIN.iter().chain(rare.iter().filter(is_seen));
        for figure in all.filter(|_| self.real.is_some()) {
            let [simulated, real] = runs.map(|results| match results {
                Some(results) => figure.text(&results.total, Publishers::Retry),
                None => "-".to_owned(),
            });
            let promise = self.promises.iter().find(|it| it.figure == Some(figure.label));
            let limit = promise.map(Promise::limit).unwrap_or_default();
            table.add_row(summary::row(figure.label, [simulated, real, limit]));
        }

        let simulated = expect::promises(&self.plan, &self.simulated);
        for (simulated, real) in simulated.iter().zip(&self.promises) {
            let cell = |promise: &Promise| match promise.is_met {
                Some(_) => promise.measured.map_or_else(|| "never".to_owned(), Amount::text),
                None => "-".to_owned(),
            };
            if real.figure.is_none() {
                table.add_row(summary::row(real.key, [cell(simulated), cell(real), real.limit()]));
            }
        }
        table
    }

    /// Says so if the real clients have sent fewer messages than the scenario has.
    fn scaling(&self) -> Option<String> {
        let deployment = self.plan.broker.as_ref()?.deployment.as_ref()?;
        let is_scaled = deployment.topics.iter().any(|topic| {
            deployment.scale_within(topic, REAL_RATE_MAX).weight() > 1.0
                || topic.backlog.iter().any(|messages| *messages > SIMULATED_BACKLOG_MAX)
        });
        is_scaled.then(|| {
            format!(
                "The real clients publish at most {} messages a second, and \
                 {SIMULATED_BACKLOG_MAX} for a backlog at a node.\nThe figures are scaled back, \
                 but the limits of policies are reached later than with the full load.\n",
                text::count(REAL_RATE_MAX as u64)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Figures;
    use crate::scenario::Scenario;

    fn comparison(expect: &str, lost: u64) -> Comparison {
        let file = "schema = 2\ncluster.nodes = 1\nrun = { heal = '6s', end = '9s' }";
        let file =
            format!("{file}\nbroker.topic = [{{ name = 'emails' }}]\nexpect = {{ {expect} }}");
        let total = Figures { acknowledged: 20, lost, ..Figures::default() };
        let results = Some(Results { total, ..Results::default() });
        let real = RealRun { results, agreed_after: Some(Duration::from_secs(2)) };
        Comparison::new(Scenario::parse(&file, "test").unwrap().plan(0), real)
    }

    #[test]
    fn the_real_run_decides_although_the_simulated_one_passes() {
        let failed = comparison("lost = 0, lookups_agree = 'heal + 1s'", 3);
        assert!(!failed.has_passed() && failed.simulated.violation.is_none());
        for line in ["FAIL E10 lost promised=0 measured=3", "FAIL E2 lookups-agree"] {
            assert!(failed.text().contains(line), "{}", failed.text());
        }
        assert_eq!(failed.json()["real"]["results"]["lost"], 3);
    }

    #[test]
    fn a_pass_names_a_loss_and_what_was_not_measured() {
        let passed = comparison("false_down = 0", 3);
        assert!(passed.has_passed());
        for part in ["but 3 acknowledged messages were lost", "nothing was measured for false_down"]
        {
            assert!(passed.text().contains(part), "{}", passed.text());
        }
    }
}
