//! Makes a failing scenario file shorter, so that a user reads the failure in their own words.
//!
//! The search removes tables and keys, and runs what is left. It keeps the settings of the nodes.
//! Without its replicas any cluster loses messages, but that would explain nothing about this one.
//! It also keeps the cause: a setting that mends the file must mend the shorter one.

use std::time::{Duration, Instant};

use toml::{Table, Value};

use super::{Shrunk, breaks};
use crate::execute::Execute;
use crate::expect;
use crate::plan::Plan;
use crate::remedy::Remedy;
use crate::scenario::{Scenario, span, with_listed_faults};

/// No fault gets shorter than this.
const FAULT_SHORTEST: Duration = Duration::from_secs(1);

/// The tables that a failure may not need, and the tables whose keys it may not need.
const OPTIONAL_TABLES: [&str; 8] =
    ["report", "chaos", "broker", "knobs", "net", "workload", "topics", "run"];

/// The keys of `[cluster]` that describe the user's nodes.
const OF_NODES: [&str; 3] = ["nodes", "names", "zones"];

/// The keys and the indexes that lead to a value: `["fault", "0", "for"]`.
type Path = Vec<String>;

/// Searches for a shorter file that breaks the same rule with the same seed.
///
/// `None` if the scenario does not break `rule`, or is an exact plan.
pub fn shrink_file(
    scenario: &Scenario,
    seed: u64,
    rule: &str,
    budget: Duration,
    execute: &Execute<'_>,
) -> Option<Shrunk> {
    let deadline = Instant::now().checked_add(budget);
    let file = Value::from(scenario.table()?.clone());
    let plan = scenario.plan(seed);
    let outcome = execute(&plan, None);
    if !breaks(&outcome, rule) {
        return None;
    }
    let best = Shrunk { plan, outcome, text: None, runs: 1, is_complete: true };
    let scenario = scenario.clone();
    let remedies = Vec::new();
    let mut search = Search { scenario, file, best, rule, remedies, execute, deadline };

    // What helps a reader most comes first, because the time may run out.
    search.drop_other_expectations();
    search.remedies = Remedy::all(&search.scenario, seed, execute).collect();
    search.list_drawn_faults();
    search.drop_items(&["fault"], 0);
    search.drop_topics();
    search.drop_nodes();
    search.drop_conditions();
    search.shorten_faults();
    search.drop_keys_without_effect();
    Some(Shrunk { text: Some(search.scenario.to_toml()), ..search.best })
}

struct Search<'a> {
    /// The shortest scenario so far, and its keys.
    scenario: Scenario,
    file: Value,
    best: Shrunk,
    rule: &'a str,
    /// The settings with which it passes.
    remedies: Vec<Remedy>,
    execute: &'a Execute<'a>,
    /// `None`: beyond the range of the clock.
    deadline: Option<Instant>,
}

impl Search<'_> {
    /// The scenario and the plan of a changed file, unless the change fails or makes it invalid.
    fn candidate(&self, change: impl FnOnce(&mut Value) -> Option<()>) -> Option<(Scenario, Plan)> {
        let mut file = self.file.clone();
        change(&mut file).filter(|()| file != self.file)?;
        let scenario = self.scenario.with_table(file.as_table()?.clone())?;
        let plan = scenario.plan(self.best.plan.seed);
        Some((scenario, plan))
    }

    fn adopt(&mut self, scenario: Scenario, plan: Plan) {
        self.file = scenario.table().cloned().unwrap_or_default().into();
        self.scenario = scenario;
        self.best.plan = plan;
    }

    /// Keeps a change if the file still breaks the same rule, and the same settings mend that.
    fn accepts(&mut self, change: impl FnOnce(&mut Value) -> Option<()>) -> bool {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            self.best.is_complete = false;
            return false;
        }
        let Some((scenario, plan)) = self.candidate(change) else { return false };
        if !is_same_run(&plan, &self.best.plan) {
            self.best.runs += 1;
            let outcome = (self.execute)(&plan, None);
            let helps = |remedy: &Remedy| remedy.helps(&scenario, plan.seed, self.execute);
            if !breaks(&outcome, self.rule) || !self.remedies.iter().all(helps) {
                return false;
            }
            self.best.outcome = outcome;
        }
        self.adopt(scenario, plan);
        true
    }

    fn keys_of(&self, table: &str) -> Vec<String> {
        let keys = self.file.get(table).and_then(Value::as_table);
        keys.into_iter().flat_map(Table::keys).cloned().collect()
    }

    fn drop_other_expectations(&mut self) {
        let missed = expect::missed(&self.best.plan, &self.best.outcome);
        let Some(key) = missed.and_then(|promise| promise.key.split('.').next()) else {
            self.accepts(|file| remove(file, &["expect"]));
            return;
        };
        self.accepts(|file| {
            find(file, &["expect"])?.as_table_mut()?.retain(|other, _| other == key);
            Some(())
        });
    }

    /// Replaces `[chaos]` with the faults that it has drawn, so that these can go one by one.
    fn list_drawn_faults(&mut self) {
        if self.file.get("chaos").is_some() {
            let listed =
                self.scenario.table().and_then(|it| with_listed_faults(it, &self.best.plan));
            self.accepts(|file| listed.map(|listed| *file = listed.into()));
        }
    }

    /// Removes items of a list: first many at once, and finally single ones. `least` of them stay.
    fn drop_items(&mut self, path: &[&str], least: usize) {
        let count = |file: &mut Value| find(file, path).and_then(|it| Some(it.as_array()?.len()));
        let mut size = count(&mut self.file).unwrap_or(0);
        while size > 0 {
            let mut start = 0;
            while let Some(len) = count(&mut self.file).filter(|len| start < *len) {
                let part = start..len.min(start + size);
                let is_dropped = len - part.len() >= least
                    && self.accepts(|file| {
                        find(file, path)?.as_array_mut()?.drain(part.clone());
                        Some(())
                    });
                if !is_dropped {
                    start = part.end;
                }
            }
            size /= 2;
        }
    }

    /// Leaves at least one topic and one channel. Without them, the simulator would make up names.
    fn drop_topics(&mut self) {
        self.drop_items(&["broker", "topic"], 1);
        let topics = find(&mut self.file, &["broker", "topic"]).and_then(|it| it.as_array());
        for index in 0..topics.map_or(0, Vec::len) {
            self.drop_items(&["broker", "topic", &index.to_string(), "channels"], 1);
        }
    }

    fn drop_nodes(&mut self) {
        let least = fewest_nodes(&self.best.plan);
        if self.best.plan.names.is_empty() {
            let mut step = self.best.plan.nodes.saturating_sub(least);
            while step > 0 {
                let fewer = self.best.plan.nodes.saturating_sub(step);
                if fewer < least || !self.accepts(|file| keep_first_nodes(file, fewer)) {
                    step /= 2;
                }
            }
        }
        for name in self.best.plan.names.clone().iter().rev() {
            if self.best.plan.nodes > least {
                self.accepts(|file| remove_named_node(file, name));
            }
        }
    }

    /// Resets other settings to their defaults.
    fn drop_conditions(&mut self) {
        for table in OPTIONAL_TABLES {
            if !self.accepts(|file| remove(file, &[table])) && table != "broker" {
                for key in self.keys_of(table) {
                    self.accepts(|file| remove(file, &[table, &key]));
                }
            }
        }
        for key in self.keys_of("cluster").iter().filter(|key| !OF_NODES.contains(&key.as_str())) {
            self.accepts(|file| remove(file, &["cluster", key]));
        }
    }

    fn shorten_faults(&mut self) {
        let is_length = |path: &Path| {
            path[0] == "fault" && ["for", "restart", "down"].contains(&&*path[path.len() - 1])
        };
        for path in paths(&self.file).into_iter().filter(is_length) {
            while self.accepts(|file| halve(find(file, &path)?)) {}
        }
    }

    /// Removes descriptions, labels, and keys that have their default value. That needs no run.
    fn drop_keys_without_effect(&mut self) {
        for path in paths(&self.file) {
            let candidate = self.candidate(|file| remove(file, &path));
            let is_same = |(_, plan): &(Scenario, Plan)| is_same_run(plan, &self.best.plan);
            if let Some((scenario, plan)) = candidate.filter(is_same) {
                self.adopt(scenario, plan);
            }
        }
    }
}

/// Whether two plans differ at most in the words that describe them.
fn is_same_run(one: &Plan, other: &Plan) -> bool {
    let plain = |plan: &Plan| {
        let mut plan = Plan { name: String::new(), ..plan.clone() };
        if let Some(deployment) = plan.broker.as_mut().and_then(|it| it.deployment.as_mut()) {
            deployment.ignored.clear();
        }
        for fault in &mut plan.faults {
            fault.group = 0;
            fault.label.clear();
        }
        plan
    };
    plain(one) == plain(other)
}

/// A node for each replica, and one more to take over. Fewer nodes would fail for another reason.
fn fewest_nodes(plan: &Plan) -> usize {
    plan.broker.as_ref().map_or(1, |broker| broker.most_replicas()) + 1
}

fn find<'a>(file: &'a mut Value, path: &[impl AsRef<str>]) -> Option<&'a mut Value> {
    path.iter().try_fold(file, |value, part| match value {
        Value::Array(items) => items.get_mut(part.as_ref().parse::<usize>().ok()?),
        table => table.get_mut(part.as_ref()),
    })
}

/// Removes a key of a table.
fn remove(file: &mut Value, path: &[impl AsRef<str>]) -> Option<()> {
    let (key, table) = path.split_last()?;
    find(file, table)?.as_table_mut()?.remove(key.as_ref()).map(drop)
}

/// The paths of all keys and items, each before those inside it.
fn paths(value: &Value) -> Vec<Path> {
    let parts: Vec<(String, &Value)> = match value {
        Value::Table(table) => table.iter().map(|(key, value)| (key.clone(), value)).collect(),
        Value::Array(items) => (0..).map(|index: usize| index.to_string()).zip(items).collect(),
        _ => Vec::new(),
    };
    let mut all = Vec::new();
    for (part, value) in parts {
        all.push(vec![part.clone()]);
        all.extend(paths(value).into_iter().map(|rest| [vec![part.clone()], rest].concat()));
    }
    all
}

/// Halves a time, and rounds it down to whole seconds.
fn halve(time: &mut Value) -> Option<()> {
    let half = Duration::from_secs(span::parse(time.as_str()?)?.as_secs() / 2);
    (half >= FAULT_SHORTEST).then(|| *time = span::format(half).into())
}

fn keep_first_nodes(file: &mut Value, count: usize) -> Option<()> {
    let count = i64::try_from(count).ok()?;
    let cluster = file.as_table_mut()?.entry("cluster").or_insert_with(|| Table::new().into());
    cluster.as_table_mut()?.insert("nodes".to_owned(), count.into());
    retain_nodes(file, &|node| node.as_integer().is_none_or(|number| number < count));
    Some(())
}

/// A fault that names the node makes the file invalid then, and so the node stays.
fn remove_named_node(file: &mut Value, name: &str) -> Option<()> {
    let cluster = file.get_mut("cluster")?;
    cluster.as_table_mut()?.remove("nodes");
    retain_nodes(file, &|node| node.as_str() != Some(name));
    Some(())
}

/// Takes nodes out of all lists of `[cluster]`, such as its seeds and its zones, and out of the
/// rules for links.
fn retain_nodes(file: &mut Value, stays: &dyn Fn(&Value) -> bool) {
    if let Some(cluster) = file.get_mut("cluster") {
        retain_in_lists(cluster, stays);
    }
    let rules = find(file, &["net", "between"]).and_then(Value::as_array_mut);
    for rule in rules.into_iter().flatten() {
        retain_in_lists(rule, stays);
    }
}

fn retain_in_lists(value: &mut Value, stays: &dyn Fn(&Value) -> bool) {
    match value {
        Value::Array(nodes) => nodes.retain(stays),
        Value::Table(table) => {
            for (_, value) in table.iter_mut() {
                retain_in_lists(value, stays);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Outcome;
    use crate::plan::{DiskFate, Fault};
    use crate::results::{Figures, Results};
    use crate::testing::outcome_of;
    use crate::trace::Recorder;

    #[test]
    fn a_rule_for_links_does_not_keep_the_nodes_that_it_lists() {
        let text = "cluster.nodes = 4\nnet.between = [{ from = [0, 2, 3], to = [1] }]";
        let mut file = Value::from(text.parse::<Table>().unwrap());
        keep_first_nodes(&mut file, 2).unwrap();
        assert_eq!(file["net"]["between"][0]["from"], Value::from(vec![0]));
    }

    const LONG: &str = r#"
        schema = 2
        description = "Zone b goes down"
        cluster.names = ["a1", "a2", "a3", "a4", "b1"]
        cluster.zones = { a = ["a1", "a2", "a3", "a4"], b = ["b1"] }
        net.loss = 0.01
        expect = { lost = 0, message_wait = "1m", false_down = 0 }
        fault = [
            { at = "3s", for = "1s", freeze.node = "a2" },
            { at = "5s", for = "40s", partition.cut_off = "b", label = "the line" },
            { at = "12s", kill = { node = "b1", disk = "destroyed" } },
        ]
        [broker]
        replicas = 2
        min_replicas = 1
        topic = [{ name = "logs" }, { name = "emails", channels = ["send", "audit"] }]
    "#;

    const SHORT: &str = r#"schema = 2

[cluster]
names = ["a1", "a2", "b1"]
zones = { a = ["a1", "a2"], b = ["b1"] }

[broker]
replicas = 2

[[broker.topic]]
name = "emails"
channels = ["audit"]

[[fault]]
at = "5s"
for = "10s"
partition = { cut_off = "b" }

[[fault]]
at = "12s"
kill = { node = "b1", disk = "destroyed" }

[expect]
lost = 0
"#;

    /// Loses emails with a machine that has no replicas, or that is cut off at its end.
    fn lose_emails(plan: &Plan, _: Option<&mut dyn Recorder>) -> Outcome {
        let broker = plan.broker.as_ref().unwrap();
        let has_emails =
            broker.deployment.iter().flat_map(|it| &it.topics).any(|it| it.name == "emails");
        let mut faults = plan.faults.iter();
        let is_cut = faults.clone().any(|it| it.lasts > Some(Duration::from_secs(7)));
        let is_gone =
            faults.any(|it| matches!(it.fault, Fault::Crash { disk: DiskFate::Destroyed, .. }));
        let lost = u64::from(has_emails && is_gone && (is_cut || broker.replicas == 1));

        let mut outcome = outcome_of(plan, 9);
        let total = Figures { acknowledged: 9, lost, ..Figures::default() };
        outcome.stats.results = Some(Results { total, ..Results::default() });
        outcome.violation = expect::broken(plan, &outcome);
        outcome
    }

    #[test]
    fn only_the_causes_stay_with_the_users_names_and_the_settings_of_their_nodes() {
        let scenario = Scenario::parse(LONG, "outage").unwrap();
        let shrunk = shrink_file(&scenario, 0, "E10", Duration::MAX, &lose_emails).unwrap();
        assert_eq!(shrunk.text.unwrap(), SHORT);
        assert!(shrunk.is_complete);
    }

    #[test]
    fn a_search_without_time_still_gives_a_file_in_the_users_words() {
        let scenario = Scenario::parse(LONG, "outage").unwrap();
        let shrunk = shrink_file(&scenario, 0, "E10", Duration::ZERO, &lose_emails).unwrap();
        let text = shrunk.text.unwrap();
        assert!(!shrunk.is_complete && text.contains("emails") && !text.contains("description"));
    }
}
