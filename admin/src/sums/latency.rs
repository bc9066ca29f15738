//! Times from publishing to FIN, over several nodes.

use grapevine_protocol::documents::E2eLatency;
use serde::{Serialize, Serializer};

/// Latency of a topic or channel over nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct LatencySums {
    /// Messages in the windows of all nodes.
    pub count: i64,
    /// The highest first, as in nsqd's flag.
    pub percentiles: Vec<PercentileSums>,
    /// The topic.
    pub topic: String,
    /// The channel; empty for a topic.
    pub channel: String,
    /// The node; `*` for several.
    pub host: String,
}

/// One percentile over nodes; nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PercentileSums {
    /// Mean of the nodes' values, weighted by their messages.
    #[serde(serialize_with = "as_go_writes")]
    pub average: f64,
    /// Messages.
    pub count: i64,
    /// The slowest node's value.
    #[serde(serialize_with = "as_go_writes")]
    pub max: f64,
    /// The fastest node's value.
    #[serde(serialize_with = "as_go_writes")]
    pub min: f64,
    /// The percentile as a fraction: above 0, at most 1.
    #[serde(serialize_with = "as_go_writes")]
    pub quantile: f64,
}

impl LatencySums {
    /// The latency of one node.
    pub(super) fn of(latency: &E2eLatency, topic: &str, channel: &str, node: &str) -> Self {
        let count = latency.count;
        let percentiles = latency.percentiles.iter().flatten().map(|found| PercentileSums {
            average: found.value,
            count,
            max: found.value,
            min: found.value,
            quantile: found.quantile,
        });
        Self {
            count,
            percentiles: percentiles.collect(),
            topic: topic.to_owned(),
            channel: channel.to_owned(),
            host: node.to_owned(),
        }
    }

    /// Adds the latency of another node.
    pub(super) fn add(&mut self, other: &Self) {
        self.count += other.count;
        for found in &other.percentiles {
            let same = |sums: &&mut PercentileSums| sums.quantile == found.quantile;
            let Some(sums) = self.percentiles.iter_mut().find(same) else {
                self.percentiles.push(found.clone());
                continue;
            };
            // A node without messages reports 0, which is not a latency.
            if found.count == 0 {
                continue;
            }
            if sums.count == 0 {
                *sums = found.clone();
                continue;
            }
            sums.count += found.count;
            sums.average += (found.average - sums.average) * found.count as f64 / sums.count as f64;
            sums.max = sums.max.max(found.max);
            sums.min = sums.min.min(found.min);
        }
        self.percentiles.sort_by(|a, b| b.quantile.total_cmp(&a.quantile));
    }
}

/// Writes a whole number without `.0`.
fn as_go_writes<S: Serializer>(number: &f64, to: S) -> Result<S::Ok, S::Error> {
    match number.fract() == 0.0 && number.abs() < 1e15 {
        true => to.serialize_i64(*number as i64),
        false => to.serialize_f64(*number),
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::Percentile;

    use super::*;

    fn of(node: &str, count: i64, value: f64) -> LatencySums {
        let percentiles = Some(vec![Percentile { quantile: 0.99, value }]);
        LatencySums::of(&E2eLatency { count, percentiles }, "t", "", node)
    }

    #[test]
    fn nodes_count_by_their_messages_and_idle_ones_not_at_all() {
        let mut sums = LatencySums::default();
        for latency in [of("a", 0, 0.0), of("b", 10, 100.0), of("c", 30, 20.0), of("d", 0, 0.0)] {
            sums.add(&latency);
        }
        assert_eq!(sums.count, 40);
        let expected =
            PercentileSums { average: 40.0, count: 40, max: 100.0, min: 20.0, quantile: 0.99 };
        assert_eq!(sums.percentiles, [expected]);
    }
}
