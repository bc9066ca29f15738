//! `grapevine cluster -scenario`: the faults of a scenario of the simulator, on real nodes.

mod steps;
mod unsupported;

use std::io;
use std::path::Path;
use std::time::Duration;

use axum::http::Method;
use grapevine_config::Safety;
use grapevine_process::terminal;
use grapevine_remote::servers::escaped;
use grapevine_simulations::plan::{Deployment, Durability, Plan};
use tokio::time::{Instant, sleep_until};

use self::steps::Step;
use super::action::Action;
use super::local_cluster::{LocalCluster, SETTLING_MAX};
use super::lookups::NodeSet;
use super::ports::Service;
use super::report::Report;
use super::setup::NODES_MAX;

/// The simulator's name for the first topic of a scenario that names none.
const FIRST_TOPIC: &str = "t000";

/// A plan that real nodes can follow.
#[derive(Debug)]
pub(super) struct Scenario {
    plan: Plan,
}

impl Scenario {
    /// Takes the arguments of `simulate run`.
    pub(super) fn open(name: &str, seed: &str, sets: &[String]) -> Result<Self, String> {
        let plan = grapevine_simulations::cli::plan_of(name, seed, sets)?;
        let unsupported = Vec::from_iter(unsupported::keys(&plan));
        if !unsupported.is_empty() {
            return Err(format!(
                "{name}: only the simulator can play {}\nReal nodes play the faults partition, \
                 cut, heal, kill, stop, start, restart, rolling_restart, freeze and resume.",
                unsupported.join(", ")
            ));
        }
        if plan.nodes > NODES_MAX {
            return Err(format!(
                "{name} has {} nodes, but at most {NODES_MAX} real ones can play; use -set \
                 cluster.nodes=N",
                plan.nodes
            ));
        }
        Ok(Self { plan })
    }

    pub(super) const fn node_count(&self) -> usize {
        self.plan.nodes
    }

    pub(super) fn name_of(&self, node: usize) -> String {
        self.plan.name_of(node)
    }

    pub(super) fn seeds(&self) -> NodeSet {
        self.plan.seeds.iter().copied().collect()
    }

    pub(super) fn first_nodes(&self) -> NodeSet {
        steps::first_nodes(&self.plan)
    }

    fn deployment(&self) -> Option<&Deployment> {
        self.plan.broker.as_ref()?.deployment.as_ref()
    }

    /// The settings of a node as flags. The scenario's policies go into a file in `folder`.
    pub(super) fn flags_of(
        &self,
        node: usize,
        safety: Safety,
        folder: &Path,
    ) -> io::Result<Vec<String>> {
        let time = |flag: &str, time: Duration| format!("-{flag}={}ms", time.as_millis());
        let mut flags = Vec::new();
        flags.extend(self.plan.zone_of(node).map(|zone| format!("-topology-zone={zone}")));
        if self.plan.wan_nodes.contains(&node) {
            flags.push("-gossip-profile=wan".to_owned());
        }

        let Some(broker) = &self.plan.broker else { return Ok(flags) };
        if broker.zones > 0 {
            flags.push(format!("-topology-zone=z{}", node % broker.zones + 1));
        }
        flags.push(time("msg-timeout", broker.msg_timeout));
        flags.push(time("takeover-after", broker.takeover_after));
        flags.push(time("repair-after", broker.repair_after));
        flags.push(time("drain-on-stop", broker.drain_on_stop));

        let mut durability = broker.durability;
        let mut min_replicas = broker.min_replicas;
        if let Some(deployment) = &broker.deployment {
            durability = deployment.nodes[node].durability;
            min_replicas = deployment.nodes[node].min_replicas;
            flags.push(time("replication-timeout", deployment.replication_timeout));
            let policy_file = folder.join("policies.toml");
            std::fs::write(&policy_file, &deployment.policies)?;
            flags.push(format!("-policy-file={}", policy_file.display()));
        }
        // The user's `-safety` stands for these three, and a node refuses a contradiction.
        if safety == Safety::Process {
            let durability = match durability {
                Durability::Memory => "memory",
                Durability::Kernel => "os",
                Durability::Fsync => "fsync",
            };
            flags.push(format!("-durability={durability}"));
            flags.push(format!("-replicas={}", broker.replicas));
            flags.push(format!("-min-replicas={min_replicas}"));
        }
        Ok(flags)
    }

    /// Creates the scenario's topics, so that lookups show something even without clients.
    pub(super) async fn create_topics(&self, cluster: &LocalCluster, nodes: &NodeSet) {
        let topics = match self.deployment() {
            Some(deployment) => deployment.topics.iter().map(|it| it.name.as_str()).collect(),
            None => vec![FIRST_TOPIC],
        };
        for topic in topics {
            let path = format!("/topic/create?topic={}", escaped(topic));
            for &node in nodes {
                // Nodes with TLS or roles refuse this. The faults do not depend on it.
                if let Err(error) = cluster.request(Method::POST, node, Service::Http, &path).await
                {
                    terminal::err(&format!("cannot create the topic {topic}: {error}\n"));
                }
            }
        }
    }

    /// Plays all faults, each at its time from now. Returns whether the lookups settle at the end.
    pub(super) async fn play(&self, cluster: &mut LocalCluster, is_json: bool) -> io::Result<bool> {
        if !is_json {
            terminal::out(&format!(
                "The scenario {:?} takes {:.0} s. Its simulated clients and its expectations are \
                 left out.\n\n",
                self.plan.name,
                self.plan.end.as_secs_f64()
            ));
        }
        let start = Instant::now();
        let steps = steps::of(&self.plan);
        let mut with_topics = self.first_nodes();
        let mut is_settled = false;
        for (index, step) in steps.iter().enumerate() {
            sleep_until(start + step.at()).await;
            let began = Instant::now();
            cluster.note_exits();
            cluster.apply(step.actions()).await?;

            // The next fault does not wait for the lookups.
            let deadline =
                start + steps.get(index + 1).map_or(self.plan.end + SETTLING_MAX, Step::at);
            let mut lookups = cluster.settle(None, deadline).await;
            with_topics.retain(|node| !step.actions().contains(&Action::LoseDisk(*node)));
            let new_nodes = &NodeSet::from_iter(lookups.members().keys().copied()) - &with_topics;
            if !new_nodes.is_empty() {
                self.create_topics(cluster, &new_nodes).await;
                with_topics.extend(new_nodes);
                lookups = cluster.settle(None, deadline).await;
            }

            let report = Report::new(cluster, step.event(), lookups, began.elapsed()).at(step.at());
            report.print(is_json);
            is_settled = report.is_settled();
        }
        Ok(is_settled)
    }
}
