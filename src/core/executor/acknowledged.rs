//! Remembers how many nodes had the records of a chapter when the replicator acknowledged them.
//! Publishers wait on this for their answer.

/// Most runs that are remembered. Earlier runs are there for publishers that check late.
const RUNS_MAX: usize = 32;

/// Runs of records with the same number of replicas: the end of each run, and that number.
#[derive(Debug, Default)]
pub struct Acknowledged {
    runs: Vec<(u64, usize)>,
}

impl Acknowledged {
    /// Notes that the records below `through` are on `replica_count` nodes.
    pub(crate) fn note(&mut self, through: u64, replica_count: usize) {
        match self.runs.last_mut() {
            Some(last) if last.1 == replica_count => last.0 = through,
            Some(_) | None => {
                if self.runs.len() == RUNS_MAX {
                    self.runs.remove(0);
                }
                self.runs.push((through, replica_count));
            }
        }
    }

    /// Number of nodes that had all records below `end`. `None`: their publishers still wait.
    pub fn replica_count(&self, end: u64) -> Option<usize> {
        self.runs
            .iter()
            .find(|(through, _)| *through >= end)
            .map(|(_, replica_count)| *replica_count)
    }
}

/// What the publishers of one chapter wait on.
pub trait Waiters: Default {
    /// Changes what is acknowledged, and wakes the publishers.
    fn update(&self, change: impl FnOnce(&mut Acknowledged));

    /// See [`Acknowledged::replica_count`].
    fn acknowledged(&self, end: u64) -> Option<usize>;
}
