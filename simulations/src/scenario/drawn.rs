//! Values that a scenario may leave open for the seed.

use std::fmt;
use std::time::Duration;

use crate::rng;
use crate::scenario::span;

/// A value, a range (`"a..b"`) or a choice (`[a, b, c]`).
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Drawn<T> {
    /// An exact value.
    Is(T),
    /// Any value between two ends.
    Range(T, T),
    /// One of these values.
    OneOf(Vec<T>),
}

/// A type of value that can be drawn.
pub(crate) trait Scalar: Copy + PartialOrd + fmt::Debug {
    /// Description for error messages.
    const WHAT: &'static str;
    /// Parses a value.
    fn from_text(text: &str) -> Option<Self>;
    /// Converts a plain number, if the type has no unit.
    fn from_number(_number: f64) -> Option<Self> {
        None
    }
    /// The value at this share of the way from `low` to `high`.
    fn between(low: Self, high: Self, share: f64) -> Self;
}

/// Draws open values. Each place in the file has its own random choice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlanRng {
    /// Seed of the run.
    pub seed: u64,
    /// If set, all values are at this end of their range. This is used to check a scenario.
    pub end: Option<End>,
}

/// One end of all ranges.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// The minimum.
    Least,
    /// The maximum.
    Most,
}

impl PlanRng {
    /// Random key of a place in the scenario. `ids` distinguish repetitions.
    pub(crate) fn key(self, place: &str, ids: &[u64]) -> u64 {
        let mut all = vec![rng::key(0, place, &[])];
        all.extend_from_slice(ids);
        rng::key(self.seed, "plan", &all)
    }

    /// A number from 0 to below 1.
    pub(crate) fn share(self, place: &str, ids: &[u64]) -> f64 {
        rng::share(self.key(place, ids))
    }

    /// A number from 0 to below `count`; 0 if `count` is 0.
    pub(crate) fn index(self, count: usize, place: &str, ids: &[u64]) -> usize {
        ((self.share(place, ids) * count as f64) as usize).min(count.saturating_sub(1))
    }

    /// A number on a logarithmic scale: from 1 to 2 as often as from 10 to 20.
    pub(crate) fn log(self, low: f64, high: f64, place: &str, ids: &[u64]) -> f64 {
        let low = low.max(1e-9);
        let high = high.max(1e-9);
        let share = self.share(place, ids);
        rounded(libm::exp(libm::log(low) + (libm::log(high) - libm::log(low)) * share))
    }

    /// The items in random order.
    pub(crate) fn shuffled(self, items: &[usize], place: &str, ids: &[u64]) -> Vec<usize> {
        let mut items = items.to_vec();
        items.sort_by_cached_key(|&item| (self.key(place, &[ids, &[item as u64]].concat()), item));
        items
    }
}

impl<T: Scalar> Drawn<T> {
    /// Draws the value.
    pub(crate) fn draw(&self, rng: PlanRng, place: &str, ids: &[u64]) -> T {
        match (self, rng.end) {
            (_, Some(End::Least)) => self.range().0,
            (_, Some(End::Most)) => self.range().1,
            (Self::Is(value), None) => *value,
            (Self::Range(low, high), None) => T::between(*low, *high, rng.share(place, ids)),
            (Self::OneOf(all), None) => all[rng.index(all.len(), place, ids)],
        }
    }

    /// Minimum and maximum of the value.
    pub(crate) fn range(&self) -> (T, T) {
        match self {
            Self::Is(value) => (*value, *value),
            Self::Range(low, high) => (*low, *high),
            Self::OneOf(all) => all.iter().fold((all[0], all[0]), |(low, high), &it| {
                (if it < low { it } else { low }, if it > high { it } else { high })
            }),
        }
    }
}

/// Rounds to four digits, for readability.
pub(crate) fn rounded(number: f64) -> f64 {
    if number == 0.0 || !number.is_finite() {
        return number;
    }
    format!("{number:.3e}").parse().unwrap_or(number)
}

impl Scalar for Duration {
    const WHAT: &'static str = "a duration such as \"250ms\", \"8s\", \"10m\"";

    fn from_text(text: &str) -> Option<Self> {
        span::parse(text)
    }

    /// Times from 1 s on are rounded to whole ms, shorter ones to whole µs.
    fn between(low: Self, high: Self, share: f64) -> Self {
        let us = (high.saturating_sub(low).as_micros() as f64 * share) as u64;
        let drawn = low + Self::from_micros(us);
        if drawn < Self::from_secs(1) {
            return drawn;
        }
        Self::from_millis(drawn.as_millis() as u64).max(low)
    }
}

impl Scalar for f64 {
    const WHAT: &'static str = "a number";

    fn from_text(text: &str) -> Option<Self> {
        text.trim().parse().ok().filter(|n: &Self| n.is_finite())
    }

    fn from_number(number: f64) -> Option<Self> {
        Some(number).filter(|n| n.is_finite())
    }

    fn between(low: Self, high: Self, share: f64) -> Self {
        rounded(low + (high - low) * share)
    }
}

impl Scalar for u64 {
    const WHAT: &'static str = "a whole number";

    fn from_text(text: &str) -> Option<Self> {
        text.trim().replace('_', "").parse().ok()
    }

    fn from_number(number: f64) -> Option<Self> {
        (number >= 0.0 && number.fract() == 0.0 && number < 1e15).then_some(number as Self)
    }

    fn between(low: Self, high: Self, share: f64) -> Self {
        low + ((high.saturating_sub(low) + 1) as f64 * share) as Self
    }
}

/// Jump of a clock in ms: `"-1h"`, `"3650d"`.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) struct Jump(pub i64);

impl Scalar for Jump {
    const WHAT: &'static str = "a jump such as \"-1h\" or \"10s\", in whole ms";

    fn from_text(text: &str) -> Option<Self> {
        let text = text.trim();
        let (sign, rest) = match text.strip_prefix('-') {
            Some(rest) => (-1, rest),
            None => (1, text.strip_prefix('+').unwrap_or(text)),
        };
        let span = span::parse(rest)?;
        let ms = i64::try_from(span.as_millis()).ok()?;
        span.subsec_nanos().is_multiple_of(1_000_000).then_some(Self(sign * ms))
    }

    fn between(low: Self, high: Self, share: f64) -> Self {
        Self(low.0 + ((high.0 - low.0) as f64 * share) as i64)
    }
}

impl<T: Scalar> Drawn<T> {
    /// Parses a value, a range or a list.
    pub(crate) fn of(value: &toml::Value) -> Result<Self, String> {
        let number = |number: f64| {
            T::from_number(number).ok_or_else(|| format!("{number} is not {}", T::WHAT))
        };
        match value {
            toml::Value::Integer(whole) => number(*whole as f64).map(Self::Is),
            toml::Value::Float(fraction) => number(*fraction).map(Self::Is),
            toml::Value::String(text) => Self::from_text(text),
            toml::Value::Array(all) if all.is_empty() => {
                Err("there is nothing to choose from".to_owned())
            }
            toml::Value::Array(all) => {
                let one = |value| match Self::of(value)? {
                    Self::Is(value) => Ok(value),
                    _ => Err("a list to choose from holds single values only".to_owned()),
                };
                all.iter().map(one).collect::<Result<_, _>>().map(Self::OneOf)
            }
            other => Err(format!(
                "invalid type: {}, expected {}, a range \"a..b\", or a list to choose from",
                other.type_str(),
                T::WHAT
            )),
        }
    }

    /// Parses `8s` or `1s..8s`.
    fn from_text(text: &str) -> Result<Self, String> {
        let read =
            |part: &str| T::from_text(part).ok_or_else(|| format!("\"{part}\" is not {}", T::WHAT));
        let Some((low, high)) = text.split_once("..") else { return read(text).map(Self::Is) };
        let low = read(low)?;
        let high = read(high)?;
        if high < low {
            return Err(format!("\"{text}\" ends before it begins"));
        }
        Ok(Self::Range(low, high))
    }
}

/// A time in the run: after its start (`"90s"`), after the healing (`"heal + 60s"`), or `"never"`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum When {
    At(Drawn<Duration>),
    Heal(Drawn<Duration>),
    Never,
}

impl When {
    pub(crate) fn of(value: &toml::Value) -> Result<Self, String> {
        let text = value.as_str().unwrap_or_default().trim();
        let when = match text.strip_prefix("heal").map(str::trim) {
            None if text == "never" => Some(Self::Never),
            None => Drawn::from_text(text).ok().map(Self::At),
            Some("") => Some(Self::Heal(Drawn::Is(Duration::ZERO))),
            Some(rest) => {
                rest.strip_prefix('+').and_then(|it| Drawn::from_text(it).ok()).map(Self::Heal)
            }
        };
        when.ok_or_else(|| format!("{value} is not a time: \"90s\", \"heal + 60s\" or \"never\""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::faults::disk_fate;

    fn open<T: Scalar>(value: impl Into<toml::Value>) -> Result<Drawn<T>, String> {
        Drawn::of(&value.into())
    }

    #[test]
    fn ranges_and_choices_are_drawn_within_their_limits_and_reach_them() {
        let rng = |seed| PlanRng { seed, end: None };
        let nodes = open::<u64>("3..9").unwrap();
        let all = Vec::from_iter((0..500).map(|seed| nodes.draw(rng(seed), "cluster.nodes", &[])));
        assert_eq!((all.iter().min(), all.iter().max()), (Some(&3), Some(&9)));
        let rest = open::<Duration>(vec!["5s", "15s"]).unwrap();
        let loss = open("0.0..0.2").unwrap();
        for seed in 0..100 {
            assert!([5, 15].contains(&rest.draw(rng(seed), "x", &[]).as_secs()));
            assert!((0.0..=0.2).contains(&loss.draw(rng(seed), "x", &[])));
        }
        assert_eq!(open("-1h"), Ok(Drawn::Is(Jump(-3_600_000))));
    }

    #[test]
    fn a_wrong_value_says_what_is_right() {
        assert!(open::<Duration>(vec!["5 s"]).unwrap_err().contains("is not a duration such as"));
        assert!(open::<u64>("9..3").unwrap_err().contains("ends before it begins"));
    }

    #[test]
    fn words_are_read() {
        for text in ["keep", "power_loss", "lose", "old(2s)"] {
            assert!(disk_fate(&text.into()).is_ok(), "{text}");
        }
        for text in ["90s", "heal + 60s", "never", "5s..10s", "heal + 1s..2s"] {
            assert!(When::of(&text.into()).is_ok(), "{text}");
        }
        for text in ["old", "old(2)", "kept"] {
            assert!(disk_fate(&text.into()).is_err(), "{text}");
        }
        for text in ["", "heal - 5s", "heal 5s", "healed", "5"] {
            assert!(When::of(&text.into()).is_err(), "{text}");
        }
    }
}
