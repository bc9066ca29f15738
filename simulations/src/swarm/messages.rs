//! What has become of the messages of many runs.

use super::Quantiles;
use crate::figures::{self, Figure};
use crate::metric::Amount;
use crate::results::Figures;

/// The figures of all runs that have had messages.
#[derive(Clone, Debug, Default)]
pub struct Messages {
    /// For each of [`figures::MAIN`], its distribution over the runs, and its greatest value.
    figures: [(Quantiles, Option<Amount>); figures::MAIN.len()],
    runs_with_loss: u64,
    /// The most messages that a run has lost, and the first seed that has lost as many.
    worst_loss: Option<(u64, u64)>,
}

impl Messages {
    /// Adds a run.
    pub(super) fn add(&mut self, seed: u64, run: &Figures) {
        for (figure, (quantiles, greatest)) in figures::MAIN.iter().zip(&mut self.figures) {
            let amount = (figure.amount)(run);
            quantiles.extend([amount.number()]);
            if greatest.is_none_or(|it| it.number() < amount.number()) {
                *greatest = Some(amount);
            }
        }

        self.runs_with_loss += u64::from(run.lost > 0);
        if run.lost > self.worst_loss.map_or(0, |(lost, _)| lost) {
            self.worst_loss = Some((run.lost, seed));
        }
    }

    /// Each figure with its values at these quantiles. It is empty if no run has had messages.
    pub(crate) fn at<const N: usize>(
        &self,
        shares: [f64; N],
    ) -> Vec<(&'static Figure, [Amount; N])> {
        let all: &'static [Figure] = &figures::MAIN;
        let rows = all.iter().zip(&self.figures).filter_map(|(figure, (quantiles, greatest))| {
            let greatest = (*greatest)?;
            // A histogram rounds up, but the worst run must have the figure that it shows itself.
            let exact = |number: f64| match greatest {
                _ if number >= greatest.number() => greatest,
                Amount::Count(_) => Amount::Count(number as u64),
                Amount::Ms(_) | Amount::Bytes(_) => Amount::Ms(number.floor()),
            };
            Some((figure, quantiles.at(shares)?.map(exact)))
        });
        rows.collect()
    }

    /// The number of runs that have lost acknowledged messages.
    pub const fn runs_with_loss(&self) -> u64 {
        self.runs_with_loss
    }

    /// The most messages that a run has lost, and its seed. `None`: no run has lost any.
    pub const fn worst_loss(&self) -> Option<(u64, u64)> {
        self.worst_loss
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_run_with_a_loss_shows_among_many_with_its_seed_and_its_exact_figure() {
        let mut messages = Messages::default();
        assert!(messages.at([1.0]).is_empty());
        for seed in 0..1_000 {
            let lost = if seed == 7 { 104_900 } else { 0 };
            messages.add(seed, &Figures { lost, ..Figures::default() });
        }
        assert_eq!((messages.runs_with_loss(), messages.worst_loss()), (1, Some((104_900, 7))));
        let (figure, lost) = messages.at([0.99, 1.0])[1];
        assert_eq!((figure.label, lost), ("lost", [Amount::Count(0), Amount::Count(104_900)]));
    }
}
