//! The last samples of one queue, compressed.
//!
//! Most metrics of a queue change little from one sample to the next, and those of an idle queue
//! not at all. So a track stores differences, as entries of two kinds:
//!
//! - A byte with [`REPEATS`] set counts samples that equal the one before them.
//! - Any other byte has a bit for each metric that has changed. The differences follow it as
//!   zigzag varints.

use std::collections::VecDeque;

use grapevine_admin::history::Sample;

const REPEATS: u8 = 0x80;

/// Set in each byte of a varint but the last.
const CONTINUES: u8 = 0x80;

/// Bytes by which the buffer grows at least. Doubling it would waste a quarter of all memory.
const GROWTH_BYTES_MIN: usize = 16;

type Metrics = [u64; 5];

const fn metrics_of(sample: Sample) -> Metrics {
    [sample.waiting, sample.oldest, sample.published, sample.finished, sample.dropped]
}

const fn sample_of(metrics: Metrics) -> Sample {
    let [waiting, oldest, published, finished, dropped] = metrics;
    Sample { waiting, oldest, published, finished, dropped }
}

/// A queue of samples.
#[derive(Debug, Default)]
pub(super) struct Track {
    entries: VecDeque<u8>,
    /// The sample before the first entry.
    base: Metrics,
    newest: Metrics,
    len: usize,
    /// Whether the last byte counts repeats.
    ends_in_repeats: bool,
}

impl Track {
    /// Appends a sample, and drops the oldest if there are more than `len_max`.
    pub(super) fn push(&mut self, sample: Sample, len_max: usize) {
        let metrics = metrics_of(sample);
        if metrics == self.newest {
            self.push_repeat();
        } else {
            self.push_change(metrics);
        }
        self.len += 1;
        if self.len > len_max {
            self.drop_oldest();
        }
    }

    /// Appends `count` samples that nobody will read, in the least space.
    pub(super) fn skip(&mut self, count: usize, len_max: usize) {
        for _ in 0..count.min(len_max) {
            self.push(sample_of(self.newest), len_max);
        }
    }

    fn push_repeat(&mut self) {
        match self.entries.back_mut() {
            Some(repeats) if self.ends_in_repeats && *repeats < u8::MAX => *repeats += 1,
            _ => self.push_byte(REPEATS | 1),
        }
        self.ends_in_repeats = true;
    }

    fn push_change(&mut self, metrics: Metrics) {
        let before = std::mem::replace(&mut self.newest, metrics);
        let changed = (0..metrics.len()).filter(|&index| metrics[index] != before[index]);
        self.push_byte(changed.clone().map(|index| 1 << index).sum());
        for index in changed {
            let difference = metrics[index].wrapping_sub(before[index]).cast_signed();
            let mut rest = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
            while rest >= u64::from(CONTINUES) {
                self.push_byte(rest as u8 | CONTINUES);
                rest >>= 7;
            }
            self.push_byte(rest as u8);
        }
        self.ends_in_repeats = false;
    }

    fn push_byte(&mut self, byte: u8) {
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(GROWTH_BYTES_MIN.max(self.entries.len() / 8));
        }
        self.entries.push_back(byte);
    }

    fn drop_oldest(&mut self) {
        let Some(first) = self.entries.pop_front() else { return };
        if first & REPEATS == 0 {
            let mut bytes = std::iter::from_fn(|| self.entries.pop_front());
            apply_change(&mut self.base, first, &mut bytes);
        } else if first > REPEATS | 1 {
            self.entries.push_front(first - 1);
        }
        self.len -= 1;
        if self.entries.capacity() > 2 * (self.entries.len() + GROWTH_BYTES_MIN) {
            self.entries.shrink_to_fit();
        }
    }

    /// The samples, oldest first.
    pub(super) fn samples(&self) -> Vec<Sample> {
        let mut samples = Vec::with_capacity(self.len);
        let mut metrics = self.base;
        let mut bytes = self.entries.iter().copied();
        while let Some(first) = bytes.next() {
            if first & REPEATS == 0 {
                apply_change(&mut metrics, first, &mut bytes);
                samples.push(sample_of(metrics));
            } else {
                samples.extend(std::iter::repeat_n(sample_of(metrics), (first & !REPEATS).into()));
            }
        }
        debug_assert_eq!((samples.len(), metrics), (self.len, self.newest));
        samples
    }

    /// The size of its buffer.
    pub(super) fn heap_bytes(&self) -> usize {
        self.entries.capacity()
    }
}

/// Reads the differences of the metrics that have a bit in `changed`, and adds them.
fn apply_change(metrics: &mut Metrics, changed: u8, bytes: &mut impl Iterator<Item = u8>) {
    for (index, metric) in metrics.iter_mut().enumerate() {
        if changed & (1 << index) == 0 {
            continue;
        }
        let mut zigzag = 0_u64;
        for (position, byte) in bytes.by_ref().enumerate() {
            zigzag |= u64::from(byte & !CONTINUES) << (7 * position);
            if byte & CONTINUES == 0 {
                break;
            }
        }
        *metric = metric.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_track_has_exactly_the_last_samples() {
        let mut rng = StdRng::seed_from_u64(1);
        for len_max in [1, 2, 127, 128, 360] {
            let mut track = Track::default();
            let mut expected = VecDeque::new();
            let mut metrics = Metrics::default();
            for _ in 0..200 {
                let values = [0, 1, 127, 128, u64::MAX, rng.random()];
                for _ in 0..rng.random_range(0..4) {
                    metrics[rng.random_range(0..5)] = values[rng.random_range(0..values.len())];
                }
                for _ in 0..[1, 1, 1, 2, 300][rng.random_range(0..5)] {
                    track.push(sample_of(metrics), len_max);
                    expected.push_back(sample_of(metrics));
                }
                expected.drain(..expected.len().saturating_sub(len_max));
                assert_eq!(expected, track.samples());
            }
        }
    }

    #[test]
    fn a_queue_that_becomes_idle_gives_its_memory_back() {
        let mut track = Track::default();
        for waiting in 0..360 {
            track.push(Sample { waiting: waiting * 1_000, ..Sample::default() }, 360);
        }
        assert!(track.heap_bytes() > 1_000);
        track.skip(360, 360);
        assert!(track.heap_bytes() <= 40, "{}", track.heap_bytes());
    }
}
