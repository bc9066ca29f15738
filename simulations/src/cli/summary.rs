//! Metrics of runs, as tables and as JSON.

use std::collections::BTreeMap;

use comfy_table::{Cell, CellAlignment, ContentArrangement, LineStyle, Table, TableStyle};
use grapevine_engine::rules_off;
use serde_json::{Value, json};

use crate::execute::PANIC_RULE;
use crate::expect::{self, Promise};
use crate::figures::Publishers;
use crate::metric::{Amount, CONVERGE, FALSE_DOWNS, MEASURES, MEMBERS, RENEWALS};
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::results::Results;
use crate::swarm::{Messages, Population, Swarm};
use crate::{figures, text};

/// Width of tables in columns. It fits common terminals.
const WIDTH: u16 = 96;

/// Cell text for a metric without a measurement.
const NOTHING: &str = "-";

/// The quantiles of many runs: p50, p95, p99 and the maximum.
const SHARES: [f64; 4] = [0.5, 0.95, 0.99, 1.0];

/// An empty table in the common style.
pub(super) fn table() -> Table {
    let mut table = Table::new();
    let line = LineStyle::none().fill('─').junction('─');
    table.load_style(TableStyle::new().top_border(line).header_separator(line).bottom_border(line));
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(WIDTH);
    table
}

/// A row of a table: its name, and right-aligned metrics.
pub(super) fn row(name: &str, metrics: impl IntoIterator<Item = impl ToString>) -> Vec<Cell> {
    let metrics = metrics.into_iter().map(|it| Cell::new(it).set_alignment(CellAlignment::Right));
    [Cell::new(name)].into_iter().chain(metrics).collect()
}

/// The table of one run.
pub(super) fn of_run(plan: &Plan, outcome: &Outcome) -> Table {
    let stats = &outcome.stats;
    let promises = expect::promises(plan, outcome);
    let mut table = table();
    table.set_header(["", "measured", "expected"]);
    let mut add = |what: &str, measured: &str, promised: &str| {
        table.add_row(row(what, [measured, promised]));
    };
    // A run that panicked has only its number of events.
    let is_lost = outcome.violation.as_ref().is_some_and(|it| it.rule == PANIC_RULE);
    let datagrams = if is_lost { NOTHING.to_owned() } else { text::count(stats.datagrams) };
    add("faults", &faults(plan), "");
    add("events", &format!("{}, {datagrams} packets", text::count(stats.events)), "");
    for measure in MEASURES {
        let is_agreement = [MEMBERS.name, CONVERGE.name].contains(&measure.name);
        let mut readings = if is_lost { Vec::new() } else { (measure.readings)(stats) };
        readings.sort_by(f64::total_cmp);
        let at = |share| expect::quantile_of(&readings, share).map(|it| measure.text(it));
        let (parts, measured) = match readings.len() {
            _ if is_agreement && plan.heal_at.is_none() => continue,
            // A run that a broken rule ended might have agreed later.
            0 if is_agreement && expect::had_time_to_agree(plan, outcome) => ("", "never".into()),
            0 | 1 => ("", at(1.0).unwrap_or_else(|| NOTHING.to_owned())),
            _ => (
                " (p50, p99, max)",
                [0.5, 0.99, 1.0].map(|it| at(it).unwrap_or_default()).join(", "),
            ),
        };
        let promised = promises
            .iter()
            .filter(|promise| promise.measures.iter().any(|it| it.name == measure.name));
        let promised = Vec::from_iter(promised.map(Promise::limit));
        add(&format!("{}{parts}", measure.label), &measured, &promised.join(", "));
    }
    if !rules_off(plan).is_empty() {
        add("rules disabled because the network is too poor", &rules_off(plan).join(", "), "");
    }
    table
}

/// What has become of the messages of a run, in all topics and in each named one.
pub(super) fn of_messages(plan: &Plan, results: &Results) -> String {
    let mut all = table();
    all.set_header(["messages", "measured", "expected"]);
    let promises = expect::of_messages(plan, Some(results));
    for (label, value, _) in figures::of_run(plan, results) {
        let promise = promises.iter().find(|promise| promise.figure == Some(label));
        all.add_row(row(label, [value, promise.map(Promise::limit).unwrap_or_default()]));
    }
    let mut text = format!("{}\n{all}\n", figures::sentence(results));
    let has_names = plan.broker.as_ref().is_some_and(|broker| broker.deployment.is_some());
    if has_names && results.topics.len() > 1 {
        let mut topics = table();
        topics.set_header(header("topic", figures::MAIN.iter().map(|figure| figure.label)));
        for topic in &results.topics {
            let values = figures::MAIN
                .iter()
                .map(|figure| figure.text(&topic.figures, Publishers::of(plan)));
            topics.add_row(row(&topic.name, values));
        }
        text += &format!("{}\n", wide(topics));
    }
    if has_names && results.total.acknowledged + results.total.refused == 0 {
        text += &format!("{}\n", figures::WHEN_CLIENTS_PUBLISH);
    }
    if plan.expect.out_of_order.is_some() && expect::lacks_order(plan) {
        text += "No channel has the policy in_order, so out_of_order checks nothing.\n";
    }
    for note in figures::assumptions(plan) {
        text += &format!("{note}\n");
    }
    text
}

/// The head of a table with many columns. Labels have a word or two in each line.
pub(super) fn header<'a>(first: &str, labels: impl Iterator<Item = &'a str>) -> Vec<Cell> {
    /// Short words share a line of at most this length.
    const LINE_BYTES_MAX: usize = 9;
    let stacked = labels.map(|label| {
        let mut lines: Vec<String> = Vec::new();
        for word in label.split(' ') {
            match lines.last_mut().filter(|line| line.len() + 1 + word.len() <= LINE_BYTES_MAX) {
                Some(line) => *line += &format!(" {word}"),
                None => lines.push(word.to_owned()),
            }
        }
        lines.join("\n")
    });
    row(first, stacked)
}

/// Fits a table with many columns. No cell is broken, so that a name can be copied into a flag.
pub(super) fn wide(mut table: Table) -> Table {
    table.set_content_arrangement(ContentArrangement::Disabled);
    for column in table.column_iter_mut() {
        column.set_padding((0, 1));
    }
    table
}

/// Counts faults by class: `2 kill, 1 partition`. Each group counts once.
pub(super) fn faults(plan: &Plan) -> String {
    let mut groups = BTreeMap::new();
    for fault in &plan.faults {
        groups.entry(fault.group).or_insert_with(|| text::verb(fault.fault.name()));
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for class in groups.into_values() {
        *counts.entry(class).or_default() += 1;
    }
    listed(counts.iter().map(|(class, count)| format!("{count} {class}")))
}

/// `a, b, c`, or `none`.
fn listed(texts: impl Iterator<Item = String>) -> String {
    texts.reduce(|all, text| format!("{all}, {text}")).unwrap_or_else(|| "none".to_owned())
}

/// Describes a run without a broken rule in one to three sentences.
pub(super) fn sentence(plan: &Plan, outcome: &Outcome) -> String {
    let mut text = match outcome.stats.results.as_ref().and_then(figures::loss) {
        Some(loss) => format!("All rules held, but {loss}.{}", advice_on_loss(plan)),
        None => "All rules held.".to_owned(),
    };
    text += &agreement(plan, outcome);

    let off = rules_off(plan);
    if !off.is_empty() {
        text.push_str(&format!(
            " {} were disabled: the network drops or delays more packets than they allow for.",
            off.join(", ")
        ));
    }
    let unmeasured = expect::measured(plan, outcome, false);
    if !unmeasured.is_empty() {
        text.push_str(&format!(" Nothing was measured for {}.", unmeasured.join(", ")));
    }
    text
}

/// How to make a loss fail, unless the scenario has its own limit.
pub(super) const fn advice_on_loss(plan: &Plan) -> &'static str {
    if plan.expect.lost.is_some() { "" } else { " With lost = 0 in [expect], such a run fails." }
}

fn agreement(plan: &Plan, outcome: &Outcome) -> String {
    let stats = &outcome.stats;
    let nodes = plan.core.as_ref().map_or(plan.nodes, Vec::len);
    let all = if plan.faults.is_empty() { "All" } else { "Once the faults had healed, all" };
    match (stats.members_agreed.map(text::time), stats.lookups_agreed.map(text::time)) {
        (Some(members), Some(lookups)) => format!(
            " {all} {nodes} nodes agreed on membership after {members} and on every topic after \
             {lookups}."
        ),
        _ if plan.heal_at.is_none() => {
            " The faults of this run never heal, so the nodes did not have to converge.".to_owned()
        }
        _ => String::new(),
    }
}

/// One run as JSON.
pub(super) fn json_of_run(plan: &Plan, outcome: &Outcome) -> Value {
    let stats = &outcome.stats;
    let mut population = Population::default();
    population.add(plan, outcome);
    let value = json!({
        "scenario": plan.name,
        "seed": format!("{:#x}", plan.seed),
        "hash": format!("{:016x}", outcome.hash),
        "nodes": plan.nodes,
        "names": plan.names,
        "faults": plan.faults.len(),
        "simulated_s": plan.end.as_secs_f64(),
        "violation": outcome.violation,
        "promises": expect::promises(plan, outcome),
        "rules_off": rules_off(plan),
        "counters": stats.counters,
        "messages": stats.messages,
        "results": stats.results,
    });
    with_metrics(value, &population)
}

/// A swarm as JSON.
pub(super) fn json_of_swarm(swarm: &Swarm) -> Value {
    let value = json!({
        "runs": swarm.population.runs,
        "wanted": swarm.wanted,
        "failed": swarm.failed,
        "repeated": swarm.repeated,
        "mismatches": swarm.mismatches.len(),
        "took_s": swarm.took.as_secs_f64(),
        "simulated_s": swarm.population.simulated.as_secs_f64(),
        "digest": format!("{:016x}", swarm.population.digest),
        "faults": swarm.population.faults,
        "rules_off": swarm.population.rules_off,
        "never_agreed": swarm.population.never_agreed,
        "news": swarm.population.new_points,
        "results": json_of_messages(&swarm.population.messages),
    });
    with_metrics(value, &swarm.population)
}

/// The figures of many runs, under the keys that those of one run have. Null without messages.
fn json_of_messages(messages: &Messages) -> Value {
    let mut value = Value::Null;
    for (figure, amounts) in messages.at(SHARES) {
        let [p50, p95, p99, max] = amounts.map(|amount| match amount {
            Amount::Count(count) => json!(count),
            Amount::Ms(_) | Amount::Bytes(_) => json!(amount.number() / 1e3),
        });
        value[figure.field] = json!({ "p50": p50, "p95": p95, "p99": p99, "max": max });
    }
    if value.is_object() {
        value["runs_with_loss"] = json!(messages.runs_with_loss());
        value["worst_seed"] = json!(messages.worst_loss().map(|(_, seed)| format!("{seed:#x}")));
    }
    value
}

fn with_metrics(mut value: Value, population: &Population) -> Value {
    value["events"] = json!(population.events);
    for measure in MEASURES {
        let all = population.of(measure);
        let summary = all.at(SHARES).map(|[p50, p95, p99, max]| {
            json!({ "count": all.count(), "p50": p50, "p95": p95, "p99": p99, "max": max })
        });
        value[measure.key] = match measure.is_count() {
            true => json!(population.sum(measure)),
            false => json!(summary),
        };
    }
    value["coverage"] = json!(population.coverage);
    value
}

/// The table of the messages of many runs. It is empty if they have had none.
pub(super) fn of_messages_in_swarm(swarm: &Swarm) -> String {
    let rows = swarm.population.messages.at(SHARES);
    if rows.is_empty() {
        return String::new();
    }
    let mut table = table();
    table.set_header(["messages in a run", "p50", "p95", "p99", "max"]);
    for (figure, amounts) in rows {
        table.add_row(row(figure.label, amounts.map(Amount::text)));
    }
    format!("{table}\n")
}

/// The table of many runs.
pub(super) fn of_swarm(swarm: &Swarm) -> Table {
    let mut table = table();
    table.set_header(["", "p50", "p95", "p99", "max"]);
    for measure in MEASURES.iter().filter(|measure| !measure.is_count()) {
        let all = swarm.population.of(measure).at(SHARES);
        let all = all.map_or([NOTHING; 4].map(str::to_owned), |all| all.map(|it| measure.text(it)));
        table.add_row(row(measure.label, all));
    }
    table
}

/// Metrics of many runs that are not distributions.
pub(super) fn lines_of_swarm(swarm: &Swarm) -> String {
    let population = &swarm.population;
    let wall = swarm.took.as_secs_f64().max(1e-9);
    let faults = listed(population.faults.iter().map(|(class, runs)| format!("{class} {runs}")));
    let new_points: Vec<String> = population.new_points.iter().map(ToString::to_string).collect();
    // The first steps show how fast coverage grows, the last one whether it still does.
    let new_points = match new_points.as_slice() {
        [first @ .., last] if first.len() > 12 => format!("{} ... {last}", first[..12].join(" ")),
        all => all.join(" "),
    };
    let off = population.rules_off.iter();
    let off = listed(off.map(|(rule, runs)| format!("{rule} {}", text::count(*runs))));
    let off = if population.rules_off.is_empty() {
        String::new()
    } else {
        format!("rules disabled because the network is too poor (number of runs): {off}\n")
    };
    format!(
        "{} runs in {} ({:.0} runs/s), {} simulated ({:.0} times real time), {} events\n\
         faults (number of runs): {faults}\n\
         coverage points reached: {}; new in each 100 runs: {new_points}\n\
         identity renewals: {}; live nodes declared dead without cause: {}; digest {:016x}\n\
         {off}",
        text::count(population.runs),
        text::time(swarm.took),
        population.runs as f64 / wall,
        text::time(population.simulated),
        population.simulated.as_secs_f64() / wall,
        text::count(population.events),
        population.coverage.len(),
        text::count(population.sum(&RENEWALS)),
        text::count(population.sum(&FALSE_DOWNS)),
        population.digest
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::{failing_plan, outcome_of, violation};

    #[test]
    fn a_run_is_summarised_in_a_table_and_a_sentence() {
        let mut plan = failing_plan();
        plan.expect.membership_agree = Some(Duration::from_secs(5));
        let mut outcome = outcome_of(&plan, 12_345);
        outcome.stats.members_agreed = Some(Duration::from_millis(1_240));
        outcome.stats.lookups_agreed = Some(Duration::from_millis(1_300));
        outcome.stats.staleness_ms = vec![3.0, 80.0];
        let table = of_run(&plan, &outcome).to_string();
        for part in ["12,345", "1.2 s", "<= 5 s", "3 ms, 80 ms, 80 ms", "2 partition"] {
            assert!(table.contains(part), "{part}\n{table}");
        }
        assert!(table.lines().all(|line| line.chars().count() <= usize::from(WIDTH)), "{table}");
        assert!(sentence(&plan, &outcome).contains("after 1.2 s and on every topic after 1.3 s"));
        let json = json_of_run(&plan, &outcome);
        assert_eq!(json["seed"], "0x2a");
        assert_eq!(json["staleness_ms"]["count"], 2);
    }

    /// The measured value in the row with this name.
    fn measured(table: &Table, row: &str) -> String {
        let text = table.to_string();
        let line = text.lines().find(|line| line.trim_start().starts_with(row)).expect(row);
        let cells = line.trim_start().trim_start_matches(row).split("<=").next();
        cells.unwrap_or_default().trim().to_owned()
    }

    #[test]
    fn what_was_not_measured_until_the_run_broke_off_is_no_zero() {
        let plan = Plan { faults: Vec::new(), ..failing_plan() };
        let rows = [
            "membership converges after healing",
            "gossip bytes/s per node, when idle",
            "identity renewals",
            "live nodes declared dead without cause",
        ];
        let cells = |outcome: &Outcome| {
            let table = of_run(&plan, outcome);
            rows.map(|row| measured(&table, row))
        };
        let mut whole = outcome_of(&plan, 9);
        whole.stats.watched.insert("V5".to_owned());
        assert_eq!(cells(&whole), ["never", "-", "0", "0"]);
        let mut broken = outcome_of(&plan, 9);
        broken.stats.false_downs = 1;
        broken.violation = Some(violation("V5", Duration::from_secs(30)));
        assert_eq!(cells(&broken), ["-", "-", "0", "1"]);
        let mut lost = outcome_of(&plan, 9);
        lost.violation = Some(violation(PANIC_RULE, Duration::from_secs(30)));
        assert_eq!(cells(&lost), ["-", "-", "-", "-"]);
    }

    #[test]
    fn rules_that_were_off_and_promises_that_nothing_was_measured_for_are_named() {
        let mut plan = Plan { faults: Vec::new(), ..failing_plan() };
        plan.link.loss = 0.2;
        plan.expect.false_down = Some(0);
        let outcome = outcome_of(&plan, 9);
        let table = of_run(&plan, &outcome);
        assert_eq!(measured(&table, "rules disabled because the network is too poor"), {
            "L2, L3, V1, V2, V5, V7"
        });
        let text = sentence(&plan, &outcome);
        for part in ["V5, V7 were disabled", "Nothing was measured for false_down."] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
