//! Asks real nodes about the messages that no consumer has finished. They are lost only if the
//! nodes neither have them nor have dropped them for a policy.

use std::collections::BTreeMap;
use std::io;

use grapevine_protocol::documents::StatsDocument;
use grapevine_simulations::plan::NamedTopic;
use grapevine_simulations::real_clients::RealClients;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::cli::cluster::action::Action;
use crate::cli::cluster::local_cluster::{LocalCluster, POLL_INTERVAL, SETTLING_MAX};

const DROPPED_METRIC: &str = "grapevine_dropped_messages_total";

/// A channel by its indexes and by its names.
struct Channel {
    topic: u32,
    index: u32,
    topic_name: String,
    name: String,
}

/// The counters of all processes that have run so far.
pub(super) struct Rest {
    channels: Vec<Channel>,
    /// The last value of each counter of drops, by its process and its labels.
    drops: BTreeMap<(Option<u32>, String), u64>,
}

impl Rest {
    pub(super) fn new(topics: &[NamedTopic]) -> Self {
        let mut channels = Vec::new();
        for (topic, named) in (0..).zip(topics) {
            channels.extend((0..).zip(&named.channels).map(|(index, name)| Channel {
                topic,
                index,
                topic_name: named.name.clone(),
                name: name.clone(),
            }));
        }
        Self { channels, drops: BTreeMap::new() }
    }

    /// Reads the counters of the running nodes. A node that does not answer keeps its last ones.
    pub(super) async fn read_drops(&mut self, cluster: &LocalCluster) {
        for node in cluster.running() {
            let page = cluster.read(node, "/metrics").await.unwrap_or_default();
            for (labels, count) in String::from_utf8_lossy(&page).lines().filter_map(drop_counter) {
                self.drops.insert((cluster.nodes()[node].pid(), labels.to_owned()), count);
            }
        }
    }

    /// What a channel has dropped, and what its topic has dropped before it.
    fn dropped(&self, Channel { topic_name, name, .. }: &Channel) -> u64 {
        let queues =
            [name.as_str(), ""].map(|it| format!("topic=\"{topic_name}\",channel=\"{it}\""));
        let is_meant = |labels: &str| queues.iter().any(|queue| labels.contains(queue));
        self.drops.iter().filter(|((_, labels), _)| is_meant(labels)).map(|(_, count)| count).sum()
    }

    /// Tells the clients which of their missing messages are stored or dropped.
    pub(super) async fn explain(
        &mut self,
        cluster: &mut LocalCluster,
        clients: &Mutex<RealClients>,
        deadline: Instant,
    ) -> io::Result<()> {
        let missing = |it: &Channel| clients.lock().count_missing(it.topic, it.index);
        let missing = Vec::from_iter(self.channels.iter().map(missing));
        if missing.iter().all(|count| *count == 0) {
            return Ok(());
        }

        // Messages on the disk of a node that is down are not lost.
        let with_disks = (0..cluster.nodes().len()).filter(|it| cluster.nodes()[*it].has_files());
        let actions = with_disks.flat_map(|node| [Action::Resume(node), Action::Start(node)]);
        cluster.apply(&Vec::from_iter(actions)).await?;
        cluster.settle(None, Instant::now() + SETTLING_MAX).await;

        let stored = loop {
            self.read_drops(cluster).await;
            let stored = self.stored(cluster).await?;
            let is_explained =
                |(index, channel)| missing[index] <= stored[index] + self.dropped(channel) as usize;
            if self.channels.iter().enumerate().all(is_explained) || Instant::now() > deadline {
                break stored;
            }
            sleep(10 * POLL_INTERVAL).await;
        };
        for (channel, stored) in self.channels.iter().zip(stored) {
            clients.lock().note_rest(channel.topic, channel.index, stored, self.dropped(channel));
        }
        Ok(())
    }

    /// The unfinished messages of each channel, at all running nodes together.
    async fn stored(&self, cluster: &LocalCluster) -> io::Result<Vec<usize>> {
        let mut stored = vec![0; self.channels.len()];
        for node in cluster.running() {
            let page = cluster.read(node, "/stats?format=json").await;
            let page = page.map_err(|error| io::Error::other(error.to_string()))?;
            let stats: StatsDocument = serde_json::from_slice(&page)?;
            for (channel, stored) in self.channels.iter().zip(&mut stored) {
                let mut topics = stats.topics.iter().flatten();
                let Some(topic) = topics.find(|it| it.topic_name == channel.topic_name) else {
                    continue;
                };
                let own = topic.channels.iter().filter(|it| it.channel_name == channel.name);
                let own: i64 =
                    own.map(|it| it.depth + it.in_flight_count + it.deferred_count).sum();
                *stored += usize::try_from(topic.depth + own).unwrap_or(0);
            }
        }
        Ok(stored)
    }
}

/// The labels and the value in a line of `/metrics`, if it counts dropped messages.
fn drop_counter(line: &str) -> Option<(&str, u64)> {
    let (labels, count) = line.strip_prefix(DROPPED_METRIC)?.rsplit_once(' ')?;
    Some((labels, count.parse().ok()?))
}
