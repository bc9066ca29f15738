//! Writes the faults of a plan as `[[fault]]` tables, so that a file can list what `[chaos]` drew.

use serde::Serialize;
use serde_json::{Value, json};

use super::plan_file::to_file_form;
use super::span;
use crate::plan::{Delay, DiskFate, DiskTrouble, Fault, Link, Partition, Plan, TimedFault};

/// A file without `[chaos]` that lists all faults of its `plan`, and has its other random choices.
pub(crate) fn with_listed_faults(file: &toml::Table, plan: &Plan) -> Option<toml::Table> {
    let mut file = serde_json::to_value(file).ok()?;
    file.as_object_mut()?.remove("chaos");
    file["fault"] = plan.faults.iter().map(|fault| table(plan, fault)).collect();
    // The faults name nodes and topics, which the smallest value of a range may not have.
    for (path, count) in [("/cluster/nodes", plan.nodes), ("/topics/count", plan.topics)] {
        if let Some(range) = file.pointer_mut(path) {
            *range = count.into();
        }
    }
    file["knobs"] = written(&plan.knobs);
    file["cluster"]["balancer"] = plan.has_balancer.into();
    file["workload"]["foreign"] = plan.workload.foreign.into();
    file["run"]["end"] = written(&plan.end);
    if let Some(heal) = plan.heal_at {
        file["run"]["heal"] = written(&heal);
    }
    if let Some(core) = &plan.core {
        file["run"]["liveness"]["core"] = nodes(plan, core);
    }
    toml::Table::try_from(without_nulls(file)).ok()
}

/// A value with its times as text.
fn written(value: &impl Serialize) -> Value {
    to_file_form(serde_json::to_value(value).unwrap_or_default())
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(table) => {
            let present = table.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(present.map(|(key, value)| (key, without_nulls(value))).collect())
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

fn node(plan: &Plan, node: usize) -> Value {
    plan.names.get(node).map_or_else(|| node.into(), |name| name.as_str().into())
}

/// Null for an empty list, which stands for all nodes.
fn nodes(plan: &Plan, list: &[usize]) -> Value {
    if list.is_empty() { Value::Null } else { list.iter().map(|it| node(plan, *it)).collect() }
}

fn table(plan: &Plan, TimedFault { at, lasts, fault, .. }: &TimedFault) -> Value {
    let (verb, mut action) = action(plan, fault);
    if let Some(index) = fault.node().filter(|_| verb != "tombstone") {
        action["node"] = node(plan, index);
    }
    json!({ "at": span::format(*at), "for": lasts.map(span::format), verb: action })
}

/// The key of a fault, and its table without the node.
fn action(plan: &Plan, fault: &Fault) -> (&'static str, Value) {
    match fault {
        Fault::Partition(shape) => ("partition", partition(plan, shape)),
        Fault::Link { from, to, link: quality } => {
            let mut table = link(quality, &plan.link);
            table["from"] = nodes(plan, from);
            table["to"] = nodes(plan, to);
            ("link", table)
        }
        Fault::Crash { restart, disk, moves, .. } => {
            let disk = match disk {
                DiskFate::Old(age) => format!("old({})", span::format(*age)).into(),
                DiskFate::CloneOf(other) => format!("clone({})", plan.name_of(*other)).into(),
                word => written(word),
            };
            ("kill", json!({ "restart": restart.map(span::format), "disk": disk, "moves": moves }))
        }
        Fault::Leave { restart, .. } => ("stop", json!({ "restart": restart.map(span::format) })),
        Fault::Pause { .. } => ("freeze", json!({})),
        Fault::Replace { is_graceful, gap, is_address_reused, .. } => {
            let (gap, reused) = (span::format(*gap), is_address_reused.then_some(true));
            ("replace", json!({ "graceful": is_graceful, "gap": gap, "address_reused": reused }))
        }
        Fault::Clock { wall_jump_ms, rate, .. } => {
            ("clock", json!({ "jump": format!("{wall_jump_ms}ms"), "rate": rate }))
        }
        Fault::Disk { trouble, .. } => match trouble {
            DiskTrouble::Slow(latency) => ("disk", json!({ "latency": span::format(*latency) })),
            DiskTrouble::Torn(share) => ("disk", json!({ "torn": share })),
            flag => ("disk", json!({ written(flag).as_str().unwrap_or_default(): true })),
        },
        Fault::Tombstone { at, of, topic } => {
            ("tombstone", json!({ "at": node(plan, *at), "of": node(plan, *of), "topic": topic }))
        }
        // The fields of the others have the names of their keys.
        other => (other.name(), written(other)[other.name()].take()),
    }
}

fn partition(plan: &Plan, partition: &Partition) -> Value {
    let lists = |lists: &[Vec<usize>]| Value::from_iter(lists.iter().map(|it| nodes(plan, it)));
    match partition {
        Partition::Split(groups) => json!({ "split": lists(groups) }),
        Partition::Oneway { from, to } => {
            json!({ "from": nodes(plan, from), "to": nodes(plan, to) })
        }
        Partition::Bridge { bridge, side } => {
            json!({ "bridge": node(plan, *bridge), "side": nodes(plan, side) })
        }
        Partition::Ring { reach } => json!({ "ring": reach }),
        Partition::Chain => json!("chain"),
        Partition::Star { hub } => json!({ "star": node(plan, *hub) }),
        Partition::Links(links) => {
            let ends = Vec::from_iter(links.iter().map(|&(one, other)| vec![one, other]));
            json!({ "links": lists(&ends) })
        }
    }
}

/// The keys in which a link differs from the `usual` one.
fn link(link: &Link, usual: &Link) -> Value {
    let keys = |link: &Link| {
        let mut keys = written(link);
        keys["udp"] = (!link.blocks_udp).into();
        keys["blocks_udp"] = Value::Null;
        if let Delay::Const(delay) = link.delay {
            keys["delay"] = written(&delay);
        }
        keys
    };
    let usual = keys(usual);
    let mut keys = keys(link);
    if let Some(table) = keys.as_object_mut() {
        table.retain(|key, value| usual[key] != *value);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::builtin;

    #[test]
    fn listed_faults_make_the_plan_that_chaos_has_drawn() {
        let without_labels = |mut plan: Plan| {
            for fault in &mut plan.faults {
                fault.group = 0;
                fault.label.clear();
            }
            // A listed fault says when another one ends it, and a drawn one does not.
            crate::scenario::timing::shorten_forestalled(&mut plan.faults);
            plan
        };
        for name in ["swarm", "bad-network", "bad-disks"] {
            let scenario = builtin::find(name).unwrap();
            for seed in 0..40 {
                let plan = scenario.plan(seed);
                let file = with_listed_faults(scenario.table().unwrap(), &plan).unwrap();
                let text = crate::scenario::layout::text(&file);
                let listed = crate::scenario::Scenario::parse(&text, name);
                let listed = listed.unwrap_or_else(|error| panic!("{name} {seed}: {error}"));
                assert_eq!(
                    without_labels(listed.plan(seed)),
                    without_labels(plan),
                    "{name} {seed}"
                );
            }
        }
    }
}
