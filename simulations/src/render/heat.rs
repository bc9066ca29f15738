//! Columns of the heat map: the worst samples in each slice of time.

use crate::trace::{SAMPLE_PERIOD, Sample};

/// Maximum number of columns. More would be narrower than a pixel.
const COLUMNS_MAX: usize = 960;

/// Samples of one slice of time.
#[derive(Clone, Debug, Default)]
pub(super) struct Column {
    /// Number of samples.
    pub samples: u32,
    /// For each node: listed pairs (topic, producer) that do not exist.
    pub phantom: Vec<u16>,
    /// For each node: existing pairs that are not listed.
    pub missing: Vec<u16>,
    /// For each node: number of members in its view; 0 if the node does not run.
    pub members: Vec<u16>,
    /// Bytes sent by all nodes.
    pub bytes: u64,
    /// Lowest share of correct views.
    pub agreement: f64,
}

/// All columns of the map.
#[derive(Debug)]
pub(super) struct Heat {
    /// Width of a column in ns.
    pub width: u64,
    /// Columns, in order, without gaps.
    pub columns: Vec<Column>,
}

impl Default for Heat {
    fn default() -> Self {
        Self { width: SAMPLE_PERIOD.as_nanos() as u64, columns: Vec::new() }
    }
}

impl Heat {
    /// Adds a sample.
    pub(super) fn sample(&mut self, sample: &Sample) {
        while (sample.t / self.width) as usize >= COLUMNS_MAX {
            halve(&mut self.columns, Column::merge);
            self.width *= 2;
        }
        let index = (sample.t / self.width) as usize;
        let small = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
        let of = |pick: fn(&crate::trace::NodeSample) -> u32| {
            sample.nodes.iter().map(|node| if node.runs { small(pick(node)) } else { 0 }).collect()
        };
        let column = Column {
            samples: 1,
            phantom: of(|node| node.phantom),
            missing: of(|node| node.missing),
            members: of(|node| node.members),
            bytes: sample.bytes,
            agreement: sample.agreement,
        };
        while self.columns.len() < index {
            let gap = self.columns.last().cloned().unwrap_or_else(|| column.clone());
            self.columns.push(Column { samples: 0, bytes: 0, ..gap });
        }
        match self.columns.get_mut(index) {
            Some(there) => there.merge(column),
            None => self.columns.push(column),
        }
    }
}

impl Column {
    fn merge(&mut self, other: Self) {
        if self.samples == 0 {
            *self = other;
            return;
        }
        if other.samples == 0 {
            return;
        }
        self.samples += other.samples;
        worst(&mut self.phantom, &other.phantom);
        worst(&mut self.missing, &other.missing);
        self.members = other.members;
        self.bytes += other.bytes;
        self.agreement = self.agreement.min(other.agreement);
    }
}

/// Merges each pair of neighbouring slices.
pub(super) fn halve<T>(slices: &mut Vec<T>, merge: impl Fn(&mut T, T)) {
    let mut rest = std::mem::take(slices).into_iter();
    while let Some(mut one) = rest.next() {
        if let Some(two) = rest.next() {
            merge(&mut one, two);
        }
        slices.push(one);
    }
}

fn worst(one: &mut [u16], other: &[u16]) {
    for (one, other) in one.iter_mut().zip(other) {
        *one = (*one).max(*other);
    }
}
