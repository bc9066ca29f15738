//! The value of the policy `max_rate`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The units of a rate, each with its seconds.
const UNITS: [(&str, u64); 3] = [("s", 1), ("m", 60), ("h", 3_600)];

/// The highest rate, in deliveries a second.
const PER_SECOND_MAX: u64 = 1_000_000;

/// A number of deliveries in a second, a minute or an hour.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Rate {
    count: u64,
    seconds: u64,
}

/// Why a text is no rate.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RateError {
    /// It has no `/`.
    #[error("it needs one of the units /s, /m and /h")]
    NoUnit,
    /// It has another word after the `/`.
    #[error("its unit must be /s, /m or /h")]
    UnknownUnit,
    /// Its count is negative, fractional or no number.
    #[error("its count must be a whole number above 0")]
    BadCount,
    /// Its count is 0.
    #[error("it must be above 0; `grapevine pause` stops a channel")]
    Zero,
    /// It is above the maximum.
    #[error("it must be at most {PER_SECOND_MAX}/s")]
    TooHigh,
}

impl Rate {
    /// The time between two deliveries. It is rounded up, so that the rate is never exceeded.
    pub const fn interval(self) -> Duration {
        Duration::from_nanos((self.seconds * 1_000_000_000).div_ceil(self.count))
    }
}

impl FromStr for Rate {
    type Err = RateError;

    fn from_str(text: &str) -> Result<Self, RateError> {
        let (count, unit) = text.split_once('/').unwrap_or((text, ""));
        let count: u128 = count.trim().parse().map_err(|_| RateError::BadCount)?;
        if count == 0 {
            return Err(RateError::Zero);
        }
        if unit.is_empty() {
            return Err(RateError::NoUnit);
        }

        let unit = UNITS.into_iter().find(|(name, _)| *name == unit.trim());
        let (_, seconds) = unit.ok_or(RateError::UnknownUnit)?;
        let count = u64::try_from(count).ok().filter(|count| *count <= PER_SECOND_MAX * seconds);
        Ok(Self { count: count.ok_or(RateError::TooHigh)?, seconds })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = UNITS.into_iter().find(|(_, seconds)| *seconds == self.seconds);
        let (name, _) = unit.expect("each rate was parsed with one of the units");
        write!(f, "{}/{name}", self.count)
    }
}
