//! `grapevine cluster -scenario`: the faults of a scenario of the simulator, on real nodes. With
//! `-check`, its clients run too, and its expectations decide the exit code.

mod clients;
mod rest;
mod steps;
mod unsupported;

use std::io;
use std::path::Path;
use std::time::Duration;

use axum::http::Method;
use grapevine_config::Safety;
use grapevine_net::task;
use grapevine_process::terminal;
use grapevine_remote::servers::escaped;
use grapevine_simulations::cli::{Comparison, RealRun};
use grapevine_simulations::plan::{Deployment, Durability, Plan};
use tokio::time::{Instant, sleep_until};

use self::clients::Clients;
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
    /// Whether its clients run, and its expectations are checked.
    is_checked: bool,
}

impl Scenario {
    /// Takes the arguments of `simulate run`.
    pub(super) fn open(name: &str, seed: &str, sets: &[String]) -> Result<Self, String> {
        let plan = grapevine_simulations::cli::plan_of(name, seed, sets)?;
        let unsupported = Vec::from_iter(unsupported::keys(&plan));
        if !unsupported.is_empty() {
            return Err(format!(
                "{name}: only the simulator can play {}\nReal nodes play the faults partition, \
                 cut, heal, kill, stop, start, restart, rolling_restart, replace, freeze and \
                 resume.",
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
        Ok(Self { plan, is_checked: false })
    }

    /// The same with its clients and its expectations.
    pub(super) fn with_check(self) -> Result<Self, String> {
        if self.plan.broker.is_some() && self.deployment().is_none() {
            return Err("-check needs topics by name: add [[broker.topic]]".to_owned());
        }
        let unsupported = Vec::from_iter(unsupported::keys_of_clients(&self.plan));
        if !unsupported.is_empty() {
            let keys = unsupported.join(", ");
            return Err(format!("only the simulator can play {keys}; leave that out for -check"));
        }
        Ok(Self { is_checked: true, ..self })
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

    /// Whether it describes its nodes with the keys of their config file.
    pub(super) fn has_named_topics(&self) -> bool {
        self.deployment().is_some()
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
        let zone = self.plan.topology_zone(node);
        if !zone.is_empty() {
            flags.push(format!("-topology-zone={zone}"));
        }
        if self.plan.wan_nodes.contains(&node) {
            flags.push("-gossip-profile=wan".to_owned());
        }

        let Some(broker) = &self.plan.broker else { return Ok(flags) };
        flags.push(time("msg-timeout", broker.msg_timeout));
        flags.push(time("takeover-after", broker.takeover_after));
        flags.push(time("repair-after", broker.repair_after));
        flags.push(time("drain-on-stop", broker.drain_on_stop));
        flags.push(time("stop-wait", broker.stop_wait()));

        let mut durability = broker.durability;
        let mut min_replicas = broker.min_replicas;
        if let Some(deployment) = &broker.deployment {
            durability = deployment.nodes[node].durability;
            min_replicas = deployment.nodes[node].min_replicas;
            flags.extend(broker.forget_after.map(|it| time("forget-after", it)));
            if broker.has_safety {
                flags.push("-safety=machine".to_owned());
            }
            flags.push(time("replication-timeout", deployment.replication_timeout));
            if self.is_checked {
                flags.push(format!("-mem-queue-size={}", deployment.mem_queue_size));
            }
            let policy_file = folder.join("policies.toml");
            std::fs::write(&policy_file, &deployment.policies)?;
            flags.push(format!("-policy-file={}", policy_file.display()));
        }
        // With a random load, the user's `-safety` stands for these three, and a node refuses a
        // contradiction.
        if safety == Safety::Process || self.has_named_topics() {
            let durability = match durability {
                Durability::Memory => "memory",
                Durability::Kernel => "os",
                Durability::Fsync => "fsync",
            };
            flags.push(format!("-durability={durability}"));
            flags.push(format!("-replicas={}", broker.replicas));
            flags.push(format!("-min-replicas={min_replicas}"));
            let topics = self.deployment().into_iter().flat_map(|it| &it.topics);
            for topic in topics.filter(|it| self.is_checked && it.replicas[node] != broker.replicas)
            {
                let pattern = regex_syntax::escape(&topic.name);
                flags.push(format!("-replicas=^{pattern}$={}", topic.replicas[node]));
            }
        }
        Ok(flags)
    }

    /// Creates the scenario's topics, so that lookups show something even without clients.
    ///
    /// # Errors
    ///
    /// A node refuses that, and so would refuse the clients that are to run.
    pub(super) async fn create_topics(
        &self,
        cluster: &LocalCluster,
        nodes: &NodeSet,
    ) -> io::Result<()> {
        for (topic, path) in self.creations() {
            for &node in nodes {
                let Err(error) = cluster.request(Method::POST, node, Service::Http, &path).await
                else {
                    continue;
                };
                let what = format!("cannot create the topic {topic}: {error}");
                if self.is_checked && error.status.is_some_and(|status| status < 500) {
                    return Err(io::Error::other(format!("{what}; -check uses no TLS or secret")));
                }
                // Nodes with TLS or roles refuse this. The faults do not depend on it.
                terminal::err(&format!("{what}\n"));
            }
        }
        Ok(())
    }

    /// The requests that create the topics, each with the name of its topic.
    fn creations(&self) -> Vec<(&str, String)> {
        let of_topic = |topic| (topic, format!("/topic/create?topic={}", escaped(topic)));
        let Some(deployment) = self.deployment() else { return vec![of_topic(FIRST_TOPIC)] };
        let mut all = Vec::new();
        for topic in &deployment.topics {
            all.push(of_topic(&topic.name));
            // Without clients, channels would only keep a backlog that nobody has asked for.
            for channel in topic.channels.iter().filter(|_| self.is_checked) {
                let query = format!("topic={}&channel={}", escaped(&topic.name), escaped(channel));
                all.push((&topic.name, format!("/channel/create?{query}")));
            }
        }
        all
    }

    /// Plays all faults, each at its time from now. Returns whether the lookups settle at the end,
    /// and no expectation that is checked is missed.
    pub(super) async fn play(&self, cluster: &mut LocalCluster, is_json: bool) -> io::Result<bool> {
        if !is_json {
            let clients = match self.is_checked {
                true => {
                    "Its clients begin after 5 s, and their figures follow at the end. If messages \
                     are missing then, it waits for a failover that could still bring them."
                }
                false => "Its clients and its expectations are left out; -check adds them.",
            };
            let seconds = self.plan.end.as_secs_f64();
            let name = &self.plan.name;
            terminal::out(&format!("The scenario {name:?} takes {seconds:.0} s. {clients}\n\n"));
        }
        let start = Instant::now();
        let mut clients =
            if self.is_checked { Clients::start(&self.plan, cluster, start)? } else { None };
        let settled_at = self.play_faults(cluster, clients.as_mut(), start, is_json).await?;
        if !self.is_checked {
            return Ok(settled_at.is_some());
        }

        let heal = self.plan.heal_at.unwrap_or(self.plan.end);
        let results = match clients.zip(self.plan.broker.as_ref()) {
            Some((clients, broker)) => {
                Some(clients.end(cluster, start + heal + broker.failover_time()).await?)
            }
            None => None,
        };
        let real = RealRun { results, agreed_after: settled_at.map(|at| at.saturating_sub(heal)) };
        // Only now, so that the simulation takes no time from the real nodes.
        let plan = self.plan.clone();
        let comparison = task::blocking(|| Comparison::new(plan, real)).await?;
        terminal::out(&match is_json {
            true => format!("{}\n", comparison.json()),
            false => comparison.text(),
        });
        Ok(settled_at.is_some() && comparison.has_passed())
    }

    /// Returns since when the lookups are settled at the end, if they are.
    async fn play_faults(
        &self,
        cluster: &mut LocalCluster,
        mut clients: Option<&mut Clients>,
        start: Instant,
        is_json: bool,
    ) -> io::Result<Option<Duration>> {
        let steps = steps::of(&self.plan);
        let mut with_topics = self.first_nodes();
        let mut settled_at = Some(Duration::ZERO);
        for (index, step) in steps.iter().enumerate() {
            sleep_until(start + step.at()).await;
            if let Some(clients) = &mut clients {
                clients.note_drops(cluster).await;
                clients.note_surroundings(step.surroundings());
            }
            let began = Instant::now();
            cluster.note_exits();
            cluster.apply(step.actions()).await?;
            if let Some(clients) = &clients {
                clients.note_running(cluster);
            }

            // The next fault does not wait for the lookups.
            let deadline =
                start + steps.get(index + 1).map_or(self.plan.end + SETTLING_MAX, Step::at);
            let mut lookups = cluster.settle(None, deadline).await;
            let wipes = |node| [Action::LoseDisk(node), Action::Discard(node)];
            with_topics.retain(|node| !wipes(*node).iter().any(|it| step.actions().contains(it)));
            let new_nodes = &NodeSet::from_iter(lookups.members().keys().copied()) - &with_topics;
            if !new_nodes.is_empty() {
                self.create_topics(cluster, &new_nodes).await?;
                with_topics.extend(new_nodes);
                lookups = cluster.settle(None, deadline).await;
            }

            let waited = began.elapsed();
            let report = Report::new(cluster, step.event(), lookups, waited).at(step.at());
            report.print(is_json);
            // The last step changes nothing, so it only confirms an earlier agreement.
            let earlier = settled_at.filter(|_| step.actions().is_empty());
            settled_at = report.is_settled().then(|| earlier.unwrap_or(step.at() + waited));
        }
        Ok(settled_at)
    }
}
