//! The value axis of a chart.

use crate::words::{count, lasted, rate};

/// Most intervals between the grid lines of a chart.
const INTERVALS_MAX: f64 = 4.0;

/// The steps below a day that an axis of ages may have, in seconds.
const AGE_STEPS: [u32; 17] =
    [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 10_800, 21_600, 43_200];

const DAY: f64 = 86_400.0;

/// What the values of a chart count.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Unit {
    Messages,
    /// Messages during one step of the span.
    PerStep,
    PerSecond,
    Seconds,
}

impl Unit {
    /// A value in full.
    pub(super) fn words(self, value: f64) -> String {
        match self {
            Self::Messages | Self::PerStep => count(value as u64),
            // In a long step, a few messages must not look like none.
            Self::PerSecond if value > 0.0 && value < 0.1 => "< 0.1/s".to_owned(),
            Self::PerSecond => format!("{}/s", rate(value)),
            Self::Seconds => lasted(value as u64),
        }
    }

    /// The units of labels, the largest first.
    const fn labels(self) -> [(f64, &'static str); 4] {
        match self {
            Self::Seconds => [(DAY, " d"), (3_600.0, " h"), (60.0, " min"), (1.0, " s")],
            _ => [(1e9, "G"), (1e6, "M"), (1e3, "k"), (1.0, "")],
        }
    }
}

/// An axis from 0 to a round value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Axis {
    unit: Unit,
    step: f64,
    intervals: u32,
}

impl Axis {
    /// The shortest axis that has `highest`.
    pub(super) fn up_to(highest: f64, unit: Unit) -> Self {
        let highest = if highest > 0.0 { highest } else { 1.0 };
        let least = highest / INTERVALS_MAX;
        let step = match unit {
            Unit::Messages | Unit::PerStep => round_up(least.max(1.0)),
            Unit::PerSecond => round_up(least.max(0.1)),
            Unit::Seconds => {
                let mut steps = AGE_STEPS.into_iter().map(f64::from);
                steps
                    .find(|step| *step >= least)
                    .unwrap_or_else(|| round_up(least.max(DAY) / DAY) * DAY)
            }
        };
        Self { unit, step, intervals: (highest / step).ceil() as u32 }
    }

    /// How far below the top `value` is, from 0 to 1.
    pub(super) fn depth(self, value: f64) -> f64 {
        1.0 - value / (self.step * f64::from(self.intervals))
    }

    /// The values of the grid lines.
    pub(super) fn ticks(self) -> impl Iterator<Item = f64> {
        (0..=self.intervals).map(move |index| self.step * f64::from(index))
    }

    /// The label of a grid line. All labels of an axis have one unit.
    pub(super) fn label(self, value: f64) -> String {
        match self.unit.labels().into_iter().find(|(size, _)| self.step >= *size) {
            Some((size, name)) if value > 0.0 => format!("{}{name}", rate(value / size)),
            _ => rate(value),
        }
    }
}

/// The next of 1, 2 and 5 times a power of ten.
fn round_up(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    let mut steps = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power);
    steps.find(|step| *step >= least).unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_begins_at_zero_and_has_a_few_round_labels() {
        for (highest, unit, labels) in [
            (0.0, Unit::Messages, "0, 1"),
            (3.0, Unit::Messages, "0, 1, 2, 3"),
            (1_957.0, Unit::Messages, "0, 500, 1,000, 1,500, 2,000"),
            (2_400_000.0, Unit::Messages, "0, 1M, 2M, 3M"),
            (0.25, Unit::PerSecond, "0, 0.1, 0.2, 0.3"),
            (104.0, Unit::Seconds, "0, 30 s, 60 s, 90 s, 120 s"),
            (3_000.0, Unit::Seconds, "0, 15 min, 30 min, 45 min, 60 min"),
            (250_000.0, Unit::Seconds, "0, 1 d, 2 d, 3 d"),
        ] {
            let axis = Axis::up_to(highest, unit);
            assert_eq!(Vec::from_iter(axis.ticks().map(|it| axis.label(it))).join(", "), labels);
        }
        for unit in [Unit::Messages, Unit::PerSecond, Unit::Seconds] {
            assert!(Axis::up_to(u64::MAX as f64, unit).ticks().count() <= 5);
        }
    }
}
