//! What a scenario can ask for that only the simulator can do.

use std::collections::BTreeSet;

use grapevine_simulations::plan::{DiskFate, Fault, Knobs, Link, Plan, QueuePolicy};

/// All such parts of a plan, by their names in a scenario file.
pub(super) fn keys(plan: &Plan) -> BTreeSet<String> {
    let mut settings = vec![
        ("[net]", plan.link != Link::LAN || !plan.link_rules.is_empty()),
        ("[knobs]", plan.knobs != Knobs::default()),
        ("cluster.balancer", plan.has_balancer),
        ("cluster.strangers", !plan.strangers.is_empty()),
        ("cluster.change_key", plan.change_key.is_some()),
        ("run.liveness", plan.core.is_some()),
    ];
    if let Some(broker) = &plan.broker {
        settings.extend([
            ("broker.disk_delay", !broker.disk_delay.is_zero()),
            ("broker.sync_time", !broker.sync_time.is_zero()),
            ("broker.operations", broker.operations > 0.0),
            ("broker.cluster_requests", broker.cluster_requests > 0.0),
            ("broker.procedures", broker.procedures),
            ("broker.policy", broker.policy != QueuePolicy::None),
            ("broker.retention", broker.replays.has_retention()),
            ("broker.homes", broker.homes.is_some()),
        ]);
    }
    let settings = settings.into_iter().filter(|(_, is_set)| *is_set);
    let faults = plan.faults.iter().filter_map(|timed| of_fault(&timed.fault));
    settings.map(|(key, _)| key.to_owned()).chain(faults).collect()
}

/// The further parts that keep real clients from doing what the simulated ones do.
pub(super) fn keys_of_clients(plan: &Plan) -> BTreeSet<String> {
    let Some(broker) = &plan.broker else { return BTreeSet::new() };
    let topics = || broker.deployment.iter().flat_map(|deployment| &deployment.topics);
    let settings = [
        ("broker.requeue", broker.requeue > 0.0),
        ("broker.timeout", broker.timeout > 0.0),
        (
            "broker.consumer_max_in_flight",
            broker.stock.is_some_and(|it| it.max_in_flight.is_some()),
        ),
        ("broker.topic.home", topics().any(|topic| topic.home.is_some())),
        ("broker.topic.unreplicated", topics().flat_map(|it| &it.unreplicated).any(|it| *it > 0)),
    ];
    settings.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key.to_owned()).collect()
}

fn of_fault(fault: &Fault) -> Option<String> {
    let of_crash = match fault {
        Fault::Replace { is_address_reused: true, .. } => return Some("address_reused".to_owned()),
        Fault::Crash { moves: true, .. } => "a new address",
        Fault::Crash { disk: DiskFate::PowerLoss, .. } => "disk = \"power_loss\"",
        Fault::Crash { disk: DiskFate::Old(_), .. } => "an old disk",
        Fault::Crash { disk: DiskFate::CloneOf(_), .. } => "a cloned disk",
        Fault::Crash { disk: DiskFate::Keep | DiskFate::Lose | DiskFate::Destroyed, .. }
        | Fault::Replace { is_address_reused: false, .. }
        | Fault::Partition(_)
        | Fault::Start { .. }
        | Fault::Leave { .. }
        | Fault::Pause { .. } => return None,
        other => return Some(format!("the fault {}", other.name())),
    };
    Some(format!("a kill with {of_crash}"))
}

#[cfg(test)]
mod tests {
    use super::super::Scenario;

    #[test]
    fn a_refusal_names_what_only_the_simulator_can_do() {
        for (name, part) in [
            ("gc-pause", "the fault slow_cpu"),
            ("clock-skew", "the fault clock"),
            ("cold-start", "power_loss"),
            ("wan-two-regions", "[net]"),
        ] {
            let refusal = Scenario::open(name, "0", &[]).unwrap_err();
            assert!(refusal.contains(part), "{refusal}");
        }
    }
}
