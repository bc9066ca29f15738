//! Chooses the destination of each message.
//!
//! No I/O: time and chance are arguments.

use std::time::{Duration, Instant};

/// How destinations take turns.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Mode {
    /// One after the other. A failed one is left out for a second.
    RoundRobin,
    /// One after the other. A failed one rests, each time for longer.
    HostPool,
    /// As `HostPool`, and faster ones get more messages.
    EpsilonGreedy,
    /// Every message goes to all of them.
    All,
}

impl Mode {
    /// The mode that the value of `-mode` names; an unknown one means `other`.
    pub(crate) fn named(name: &str, other: Self) -> Self {
        match name {
            "round-robin" => Self::RoundRobin,
            "hostpool" => Self::HostPool,
            "epsilon-greedy" => Self::EpsilonGreedy,
            _ => other,
        }
    }

    /// How long a destination rests after its first failure, and at most.
    const fn rests(self) -> (Duration, Duration) {
        match self {
            Self::HostPool | Self::EpsilonGreedy => {
                (Duration::from_secs(30), Duration::from_secs(900))
            }
            Self::RoundRobin | Self::All => (Duration::from_secs(1), Duration::from_secs(1)),
        }
    }
}

/// Share of messages whose destination is not chosen by speed: at first, and at least.
const EXPLORED_FIRST: f64 = 0.3;
const EXPLORED_MIN: f64 = 0.01;
/// Factor by which each such message reduces that share.
const EXPLORED_DECAY: f64 = 0.9;
/// Time after which the weight of an answer has fallen to a third (1/e).
const SPEED_WINDOW_SECS: f64 = 150.0;
/// Minimum time of an answer. The weight of a destination is one over its mean time.
const ANSWER_SECS_MIN: f64 = 1e-6;
/// If more new messages than this in a row are refused everywhere, the destinations are to blame.
const REFUSALS_MAX: u32 = 10;

/// The destinations, known by their index, with their failures and speeds.
#[derive(Debug)]
pub(super) struct Destinations {
    mode: Mode,
    all: Vec<Destination>,
    /// Index of the destination whose turn is next.
    next: usize,
    explored: f64,
    refusals: u32,
}

#[derive(Clone, Debug, Default)]
struct Destination {
    /// Set from a failure to the next success.
    rest: Option<Backoff>,
    speed: Speed,
}

#[derive(Clone, Debug)]
struct Backoff {
    until: Instant,
    len: Duration,
}

/// The mean time of answers; older ones count less.
#[derive(Clone, Debug, Default)]
struct Speed {
    secs: f64,
    answers: f64,
    last: Option<Instant>,
}

impl Destinations {
    /// `count` destinations without a failure.
    pub(super) fn new(count: usize, mode: Mode) -> Self {
        let all = vec![Destination::default(); count];
        Self { mode, all, next: 0, explored: EXPLORED_FIRST, refusals: 0 }
    }

    pub(super) const fn mode(&self) -> Mode {
        self.mode
    }

    pub(super) const fn len(&self) -> usize {
        self.all.len()
    }

    /// Chooses a destination for a message that failed at those in `tried`. `random` is from 0 to
    /// 1.
    ///
    /// A new message always gets one: if all destinations rest, all rests end. For a message that
    /// failed, `None` means that no other destination is ready.
    pub(super) fn choose(&mut self, now: Instant, random: f64, tried: &[usize]) -> Option<usize> {
        let chosen = match self.by_speed(now, random, tried) {
            Some(index) => index,
            None => self.in_turn(now, tried)?,
        };
        let (_, longest) = self.mode.rests();
        // One message tests whether the destination works again. The others go elsewhere.
        if let Some(rest) = &mut self.all[chosen].rest {
            rest.len = (rest.len * 2).min(longest);
            rest.until = now + rest.len;
        }
        Some(chosen)
    }

    fn in_turn(&mut self, now: Instant, tried: &[usize]) -> Option<usize> {
        let count = self.all.len();
        let mut turns = (0..count).map(|step| (self.next + step) % count);
        let ready = turns.find(|index| self.is_ready(*index, now, tried));
        let chosen = match ready {
            Some(index) => index,
            None if tried.is_empty() && count > 0 => {
                for destination in self.all.iter_mut() {
                    destination.rest = None;
                }
                self.next
            }
            None => return None,
        };
        self.next = (chosen + 1) % count;
        Some(chosen)
    }

    /// Chooses by speed, in mode [`Mode::EpsilonGreedy`]. Returns `None` if a speed is unknown, and
    /// sometimes to measure the speeds again.
    fn by_speed(&mut self, now: Instant, random: f64, tried: &[usize]) -> Option<usize> {
        if self.mode != Mode::EpsilonGreedy {
            return None;
        }
        if random < self.explored {
            self.explored = (self.explored * EXPLORED_DECAY).max(EXPLORED_MIN);
            return None;
        }
        let mut weights = Vec::with_capacity(self.all.len());
        for (index, destination) in self.all.iter().enumerate() {
            if self.is_ready(index, now, tried) {
                weights.push((index, 1.0 / destination.speed.mean()?));
            }
        }
        let sum: f64 = weights.iter().map(|(_, weight)| weight).sum();
        let mut left = (random - self.explored) / (1.0 - self.explored) * sum;
        for (index, weight) in &weights {
            left -= weight;
            if left <= 0.0 {
                return Some(*index);
            }
        }
        weights.last().map(|(index, _)| *index)
    }

    fn is_ready(&self, index: usize, now: Instant, tried: &[usize]) -> bool {
        let is_awake = self.all[index].rest.as_ref().is_none_or(|rest| now >= rest.until);
        is_awake && !tried.contains(&index)
    }

    /// Notes that a destination took a message, and how long that took.
    pub(super) fn worked(&mut self, index: usize, now: Instant, took: Duration) {
        self.refusals = 0;
        self.all[index].rest = None;
        if self.mode == Mode::EpsilonGreedy {
            self.all[index].speed.note(now, took);
        }
    }

    /// Notes a failure that would have come with any message.
    pub(super) fn failed(&mut self, index: usize, now: Instant) {
        let (first, _) = self.mode.rests();
        let rest = || Backoff { until: now + first, len: first };
        self.all[index].rest.get_or_insert_with(rest);
    }

    /// Notes that all destinations refused a message. Returns whether only the message is to blame,
    /// so that others need not wait.
    pub(super) fn refused_by_all(&mut self, is_first_delivery: bool) -> bool {
        self.refusals = self.refusals.saturating_add(u32::from(is_first_delivery));
        self.refusals <= REFUSALS_MAX
    }
}

impl Speed {
    fn note(&mut self, now: Instant, took: Duration) {
        let age = self.last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        let kept = (-age.as_secs_f64() / SPEED_WINDOW_SECS).exp();
        self.secs = self.secs * kept + took.as_secs_f64().max(ANSWER_SECS_MIN);
        self.answers = self.answers * kept + 1.0;
        self.last = Some(now);
    }

    fn mean(&self) -> Option<f64> {
        self.last.map(|_| self.secs / self.answers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SEC: Duration = Duration::from_secs(1);

    /// How many of 1000 messages each destination gets, given the time of its answers.
    fn shares(destinations: &mut Destinations, now: Instant, answer_ms: &[u32]) -> Vec<usize> {
        let mut counts = vec![0; answer_ms.len()];
        for number in 0..1000 {
            let random = f64::from(number * 619 % 1000) / 1000.0;
            let index =
                destinations.choose(now, random, &[]).expect("a new message goes somewhere");
            destinations.worked(index, now, MS * answer_ms[index]);
            counts[index] += 1;
        }
        counts
    }

    #[test]
    fn destinations_take_turns() {
        for mode in [Mode::RoundRobin, Mode::HostPool] {
            let mut three = Destinations::new(3, mode);
            let now = Instant::now();
            let chosen: Vec<_> = (0..6).filter_map(|_| three.choose(now, 0.5, &[])).collect();
            assert_eq!(chosen, [0, 1, 2, 0, 1, 2]);
        }
    }

    #[test]
    fn one_that_failed_rests_and_is_then_tried_by_a_single_message() {
        for (mode, rests) in [
            (Mode::HostPool, [30, 60, 120]),
            (Mode::EpsilonGreedy, [30, 60, 120]),
            (Mode::RoundRobin, [1, 1, 1]),
        ] {
            let mut two = Destinations::new(2, mode);
            let mut now = Instant::now();
            two.failed(0, now);
            for rest in rests {
                now += SEC * rest - MS;
                assert_eq!(two.choose(now, 0.0, &[]), Some(1), "{mode:?}");
                now += MS;
                let next = [two.choose(now, 0.0, &[]), two.choose(now, 0.0, &[])];
                assert_eq!(next, [Some(0), Some(1)], "{mode:?}");
                two.failed(0, now);
            }
            two.worked(0, now, MS);
            let next = [two.choose(now, 0.0, &[]), two.choose(now, 0.0, &[])];
            assert_eq!(next, [Some(0), Some(1)], "{mode:?}");
        }
    }

    #[test]
    fn a_rest_ends_at_a_quarter_of_an_hour() {
        let mut two = Destinations::new(2, Mode::HostPool);
        let mut now = Instant::now();
        two.failed(0, now);
        for _ in 0..20 {
            now += SEC * 900;
            let chosen = [two.choose(now, 0.0, &[]), two.choose(now, 0.0, &[])];
            assert!(chosen.contains(&Some(0)), "{chosen:?}");
        }
    }

    #[test]
    fn if_all_rest_a_new_message_wakes_them_but_one_that_failed_gives_up() {
        let mut two = Destinations::new(2, Mode::HostPool);
        let now = Instant::now();
        two.failed(0, now);
        assert_eq!(two.choose(now, 0.0, &[0]), Some(1));
        two.failed(1, now);
        assert_eq!(two.choose(now, 0.0, &[0, 1]), None);
        assert_eq!(two.choose(now, 0.0, &[0]), None);
        let next = [two.choose(now, 0.0, &[]), two.choose(now, 0.0, &[])];
        assert_eq!(next, [Some(0), Some(1)]);
    }

    #[test]
    fn faster_destinations_get_more_and_slower_ones_some() {
        let mut three = Destinations::new(3, Mode::EpsilonGreedy);
        let now = Instant::now();
        shares(&mut three, now, &[1, 2, 10]);
        let counts = shares(&mut three, now, &[1, 2, 10]);
        assert!((580..680).contains(&counts[0]), "1 / (1 + 1/2 + 1/10) of them: {counts:?}");
        assert!((50..90).contains(&counts[2]), "{counts:?}");
        // Old times lose their weight.
        let now = now + SEC * 1500;
        shares(&mut three, now, &[10, 2, 1]);
        let counts = shares(&mut three, now, &[10, 2, 1]);
        assert!(counts[2] > 500 && counts[0] < 100, "{counts:?}");
    }

    #[test]
    fn a_single_message_is_to_blame_but_not_all_of_them() {
        let mut one = Destinations::new(1, Mode::HostPool);
        assert!((0..1000).all(|_| one.refused_by_all(false)), "the same one again and again");
        assert!((0..REFUSALS_MAX).all(|_| one.refused_by_all(true)));
        assert!(!one.refused_by_all(true) && !one.refused_by_all(false));
        one.worked(0, Instant::now(), MS);
        assert!(one.refused_by_all(true));
    }
}
