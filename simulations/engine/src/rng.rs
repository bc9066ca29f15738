//! Random choices that stay the same when a plan or the code changes.
//!
//! With a single stream of random numbers, one draw more would change all draws after it. Then
//! neither shrinking nor a replay on another commit would work. So each choice has a key that names
//! its subject. Domains: `plan` (what a scenario leaves open), `net`, `disk`, `clock`, `workload`,
//! `node`.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Most ids in a key.
const IDS_MAX: usize = 6;

/// A number that depends only on the seed, the domain and the ids.
///
/// Takes at most 6 ids. A debug build panics on more.
pub fn key(seed: u64, domain: &str, ids: &[u64]) -> u64 {
    let mut bytes = [0_u8; 8 * (IDS_MAX + 1)];
    let domain = xxh3_64_with_seed(domain.as_bytes(), ids.len() as u64);
    bytes[..8].copy_from_slice(&domain.to_le_bytes());
    debug_assert!(ids.len() <= IDS_MAX);
    for (place, id) in bytes[8..].as_chunks_mut::<8>().0.iter_mut().zip(ids) {
        place.copy_from_slice(&id.to_le_bytes());
    }
    xxh3_64_with_seed(&bytes[..8 * (1 + ids.len().min(IDS_MAX))], seed)
}

/// Converts a key to a number from 0 to below 1.
pub fn share(key: u64) -> f64 {
    // An f64 holds 53 bits exactly.
    (key >> 11) as f64 / (1_u64 << 53) as f64
}

/// All choices of one kind in a run. The name is hashed only once, for frequent draws.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Domain(u64);

impl Domain {
    /// The domain `name` of the run `seed`.
    pub fn new(seed: u64, name: &str) -> Self {
        Self(xxh3_64_with_seed(name.as_bytes(), seed))
    }

    /// The randomness of the choice that `ids` name. Only the first 6 count.
    pub fn draw(self, ids: &[u64]) -> Draw {
        let mut bytes = [0; IDS_MAX * 8];
        for (word, id) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(ids) {
            word.copy_from_slice(&id.to_le_bytes());
        }
        let len = ids.len().min(IDS_MAX) * 8;
        Draw(xxh3_64_with_seed(&bytes[..len], self.0))
    }
}

/// The randomness of one choice, with any number of independent values.
///
/// Values have numbers, so that one more does not change the others.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Draw(pub u64);

impl Draw {
    /// Value number `field`: 64 bits.
    pub fn bits(self, field: u64) -> u64 {
        // SplitMix64, entered at `field`.
        let mut z = self.0.wrapping_add((field + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Value number `field`, from 0 to below 1.
    pub fn unit(self, field: u64) -> f64 {
        share(self.bits(field))
    }

    /// Whether an event of probability `p` happens, by value number `field`.
    pub fn chance(self, field: u64, p: f64) -> bool {
        p > 0.0 && self.unit(field) < p
    }

    /// An exponentially distributed number with this mean, by value number `field`.
    pub fn exponential(self, field: u64, mean: f64) -> f64 {
        -mean * libm::log(1.0 - self.unit(field))
    }

    /// One of `count` things, by value number `field`. 0 if there is none.
    ///
    /// If the last thing is removed, only the choices of that thing change.
    pub fn pick(self, field: u64, count: usize) -> usize {
        // Lamping and Veach, "A Fast, Minimal Memory, Consistent Hash Algorithm", 2014.
        let mut key = self.bits(field);
        let mut chosen = 0;
        let mut next = 0;
        while next < count {
            chosen = next;
            key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
            let inverse = (1_u64 << 31) as f64 / ((key >> 33) + 1) as f64;
            next = ((chosen + 1) as f64 * inverse) as usize;
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_depends_on_every_part_of_it() {
        let keys = [
            key(1, "net", &[1, 2]),
            key(2, "net", &[1, 2]),
            key(1, "disk", &[1, 2]),
            key(1, "net", &[2, 1]),
            key(1, "net", &[1]),
            key(1, "net", &[1, 2, 0]),
        ];
        for (i, a) in keys.iter().enumerate() {
            assert!(keys[i + 1..].iter().all(|b| a != b));
        }
        assert_eq!(key(1, "net", &[1, 2]), keys[0]);
    }

    #[test]
    fn shares_fill_the_range_from_0_to_1() {
        let shares: Vec<f64> = (0..10_000).map(|i| share(key(7, "net", &[i]))).collect();
        assert!(shares.iter().all(|s| (0.0..1.0).contains(s)));
        let average = shares.iter().sum::<f64>() / 10_000.0;
        assert!((average - 0.5).abs() < 0.02, "{average}");
    }

    #[test]
    fn one_thing_fewer_changes_only_the_choices_of_that_thing() {
        for number in 0..1000 {
            let draw = Domain::new(9, "workload").draw(&[number]);
            let of_five = draw.pick(0, 5);
            if of_five != 4 {
                assert_eq!(of_five, draw.pick(0, 4));
            }
        }
    }

    #[test]
    fn picks_are_even_and_units_are_uniform() {
        let mut counts = [0; 7];
        let mut sum = 0.0;
        for number in 0..7000 {
            let draw = Domain::new(3, "test").draw(&[number]);
            counts[draw.pick(0, 7)] += 1;
            sum += draw.unit(1);
        }
        assert!(counts.iter().all(|count| (850..1150).contains(count)), "{counts:?}");
        assert!((0.48..0.52).contains(&(sum / 7000.0)), "{sum}");
        assert_eq!(Domain::new(3, "test").draw(&[]).pick(0, 0), 0);
    }
}
