//! The metrics that history has.

use serde::{Deserialize, Serialize};

/// The metrics of a queue for one step of time.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sample {
    /// Messages that no consumer has.
    pub waiting: u64,
    /// Age of the oldest of them, in seconds.
    pub oldest: u64,
    /// Messages received during the step.
    pub published: u64,
    /// Messages that consumers finished during the step.
    pub finished: u64,
    /// Messages that were dropped during the step, by a limit or for their age.
    pub dropped: u64,
}

impl Sample {
    /// Adds another queue, or another node, of the same time.
    pub fn add(&mut self, other: Self) {
        let waiting = self.waiting.saturating_add(other.waiting);
        self.extend(other);
        self.waiting = waiting;
    }

    /// Adds a later step of the same queue. Levels keep their peak, so that a short incident still
    /// shows in a long step.
    pub fn extend(&mut self, later: Self) {
        self.waiting = self.waiting.max(later.waiting);
        self.oldest = self.oldest.max(later.oldest);
        self.published = self.published.saturating_add(later.published);
        self.finished = self.finished.saturating_add(later.finished);
        self.dropped = self.dropped.saturating_add(later.dropped);
    }
}

/// The samples of consecutive steps, oldest first. `None` is a step that was not recorded.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "Columns", into = "Columns")]
pub struct Samples(Vec<Option<Sample>>);

impl Samples {
    /// The samples, oldest first.
    pub fn as_slice(&self) -> &[Option<Sample>] {
        &self.0
    }
}

impl FromIterator<Option<Sample>> for Samples {
    fn from_iter<I: IntoIterator<Item = Option<Sample>>>(samples: I) -> Self {
        Self(Vec::from_iter(samples))
    }
}

/// JSON has one array for each metric, which is a fifth of the size of one object for each sample.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Columns {
    waiting: Vec<Option<u64>>,
    oldest: Vec<Option<u64>>,
    published: Vec<Option<u64>>,
    finished: Vec<Option<u64>>,
    dropped: Vec<Option<u64>>,
}

impl From<Samples> for Columns {
    fn from(Samples(samples): Samples) -> Self {
        let column = |metric: fn(Sample) -> u64| samples.iter().map(|it| it.map(metric)).collect();
        Self {
            waiting: column(|it| it.waiting),
            oldest: column(|it| it.oldest),
            published: column(|it| it.published),
            finished: column(|it| it.finished),
            dropped: column(|it| it.dropped),
        }
    }
}

impl From<Columns> for Samples {
    fn from(columns: Columns) -> Self {
        let sample = |index: usize| {
            Some(Sample {
                waiting: (*columns.waiting.get(index)?)?,
                oldest: (*columns.oldest.get(index)?)?,
                published: (*columns.published.get(index)?)?,
                finished: (*columns.finished.get(index)?)?,
                dropped: (*columns.dropped.get(index)?)?,
            })
        };
        (0..columns.waiting.len()).map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_was_not_recorded_is_null_and_stays_unknown() {
        let sample = Sample { waiting: 1, oldest: 2, published: 3, finished: 4, dropped: 5 };
        let samples = Samples::from_iter([None, Some(sample)]);
        let text = serde_json::to_string(&samples).unwrap();
        assert!(text.starts_with(r#"{"waiting":[null,1],"oldest":[null,2],"#), "{text}");
        assert_eq!(serde_json::from_str::<Samples>(&text).unwrap(), samples);
        let incomplete: Samples = serde_json::from_str(r#"{"waiting":[7]}"#).unwrap();
        assert_eq!(incomplete.as_slice(), [None]);
    }
}
