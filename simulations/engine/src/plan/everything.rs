//! A random combination of all features: the policies, the `safety` and the spans of one seed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BrokerPlan, Deployment, Durability, NamedTopic, NodeSettings};
use crate::rng::{Domain, Draw};

/// Each setting of a topic with its values, and the share of the seeds that have it.
const OF_TOPICS: [(&str, &[&str], f64); 7] = [
    ("max_messages", &["10", "100"], 0.1),
    ("max_bytes", &["2000", "2000", "20000"], 0.25),
    ("overflow", &["'reject'", "'drop_oldest'"], 0.7),
    ("message_ttl", &["'1s'", "'5s'", "'30s'"], 0.4),
    ("retention", &["'10s'", "'1h'"], 0.4),
    ("once", &["'10m'"], 0.4),
    ("scope", &["'node'", "'cluster'"], 0.3),
];

/// The same for channels.
const OF_CHANNELS: [(&str, &[&str], f64); 5] = [
    ("max_attempts", &["1", "1", "2", "5"], 0.5),
    ("backoff", &["['50ms']", "['1s', '10s']", "['60s']"], 0.6),
    ("max_rate", &["'20/s'", "'200/s'"], 0.2),
    ("max_in_flight", &["3", "20"], 0.2),
    ("in_order", &["true"], 0.25),
];

/// The longest delays and jobs of a seed, in milliseconds. The last outlasts all procedures.
const SPANS_MS: [u64; 3] = [200, 5_000, 60_000];

/// The values of `-stop-wait`, in seconds.
const STOP_WAITS: [u64; 3] = [0, 5, 20];

/// The share of the seeds in which different messages have the same ids.
const EQUAL_IDS_SHARE: f64 = 0.3;

/// What a run with all features has beside its named topic.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Everything {
    later_policies: String,
    job_max: Duration,
    #[serde(default)]
    stop_wait: Duration,
    #[serde(default)]
    has_equal_ids: bool,
}

impl Everything {
    /// Gives `broker` a topic with random policies, a level of `safety`, and an operator.
    pub fn draw(seed: u64, nodes: usize, broker: BrokerPlan) -> BrokerPlan {
        let rng = Domain::new(seed, "everything");
        let draw = rng.draw(&[0]);
        let levels = [(1, Durability::Kernel), (2, Durability::Kernel), (2, Durability::Fsync)];
        let (min_replicas, durability) = levels[draw.pick(0, levels.len())];
        let min_replicas = nodes.min(min_replicas);
        let replicas = nodes.min(min_replicas + usize::from(draw.chance(1, 0.25)));
        let span = |field| Duration::from_millis(SPANS_MS[draw.pick(field, SPANS_MS.len())]);

        let topic = NamedTopic {
            name: "jobs".to_owned(),
            channels: (0..broker.channels).map(|channel| format!("c{channel}")).collect(),
            count: 1,
            rate: broker.publish,
            body_bytes: broker.body_bytes as u64,
            backlog: vec![0; nodes],
            unreplicated: vec![0; nodes],
            home: None,
            replicas: vec![replicas; nodes],
        };
        let deployment = Deployment {
            topics: vec![topic],
            policies: policies(rng.draw(&[1]), replicas),
            nodes: vec![NodeSettings::new(durability, min_replicas); nodes],
            consumer_lag: Duration::ZERO,
            replication_timeout: Duration::from_secs(1),
            mem_queue_size: 10_000,
            ..Deployment::default()
        };
        let everything = Self {
            later_policies: policies(rng.draw(&[2]), replicas),
            job_max: span(2),
            stop_wait: Duration::from_secs(STOP_WAITS[draw.pick(4, STOP_WAITS.len())]),
            has_equal_ids: draw.chance(5, EQUAL_IDS_SHARE),
        };
        BrokerPlan {
            durability,
            replicas,
            min_replicas,
            defer_max: span(3),
            deployment: Some(deployment),
            everything: Some(everything),
            ..broker
        }
    }

    /// The policies that an operator may set during the run.
    pub(crate) fn later_policies(&self) -> &str {
        &self.later_policies
    }

    /// How long a node that stops waits for its own workers.
    pub(crate) const fn stop_wait(&self) -> Duration {
        self.stop_wait
    }

    /// Whether all nodes have the same bits in their message ids.
    pub(crate) const fn has_equal_ids(&self) -> bool {
        self.has_equal_ids
    }

    /// The longest time that a worker needs for a job.
    pub(crate) const fn job_max(&self) -> Duration {
        self.job_max
    }
}

/// The text of a policy file with a random subset of all settings.
fn policies(draw: Draw, replicas: usize) -> String {
    let lines = |settings: &[(&str, &[&str], f64)], first_field: u64| {
        let mut text = String::new();
        for (field, (name, values, share)) in (first_field..).step_by(2).zip(settings) {
            // A policy file refuses `overflow` without a limit.
            let is_allowed = *name != "overflow" || !text.is_empty();
            if is_allowed && draw.chance(field, *share) {
                text += &format!("{name} = {}\n", values[draw.pick(field + 1, values.len())]);
            }
        }
        text
    };
    let of_topics = lines(&OF_TOPICS, 0);
    let of_channels = lines(&OF_CHANNELS, 100);

    let mut text = format!("[[policy]]\ntopic = '*'\nreplicas = {replicas}\n{of_topics}");
    if of_topics.contains("once") {
        text += "id = '/id'\n";
    }
    if of_channels.contains("in_order") {
        text += "key = '/key'\n";
    }
    if !of_channels.is_empty() {
        text += &format!("[[policy]]\ntopic = '*'\nchannel = '*'\n{of_channels}");
    }
    text
}

#[cfg(test)]
mod tests {
    use grapevine_syntax::{parse_policies, policy_keys};

    use super::*;

    #[test]
    fn each_setting_of_a_policy_is_drawn_and_each_text_is_valid() {
        let mut all = String::new();
        for seed in 0..200 {
            let text = policies(Domain::new(seed, "everything").draw(&[1]), 2);
            parse_policies(&text).unwrap_or_else(|error| panic!("{text}{error}"));
            all += &text;
        }
        let keys = policy_keys();
        assert!(keys.iter().any(|key| key == "backoff"), "{keys:?}");
        for key in keys {
            assert!(all.contains(&format!("\n{key} = ")), "no seed has the setting {key}");
        }
    }
}
