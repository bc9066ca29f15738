//! The settings that pace a channel's deliveries: `backoff`, `max_rate` and `max_in_flight`.
//!
//! They are read as any value and checked here, so that each error has an example.

use grapevine_broker::{Backoff, Rate};
use toml::Value;

use crate::values;

const BACKOFF_EXAMPLE: &str = r#"backoff = ["10s", "1m", "10m"]"#;
const RATE_EXAMPLE: &str = r#"max_rate = "50/s""#;
const IN_FLIGHT_EXAMPLE: &str = "max_in_flight = 10";

/// Reads a list of delays, or a single one.
pub(super) fn backoff(value: &Value) -> Result<Backoff, String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let mut delays = Vec::new();
    for item in items {
        let Some(Ok(delay)) = item.as_str().map(values::duration) else {
            let item = shown(item);
            return Err(format!("{item} is not a duration with a unit, as in {BACKOFF_EXAMPLE}"));
        };
        delays.push(delay);
    }
    Backoff::new(&delays).ok_or_else(|| {
        let count = Backoff::DELAYS_MAX;
        let days = Backoff::DELAY_MAX.as_secs() / 86_400;
        format!("backoff takes 1 to {count} delays of at most {days}d, as in {BACKOFF_EXAMPLE}")
    })
}

pub(super) fn rate(value: &Value) -> Result<Rate, String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.parse().map_err(|why| {
        format!("max_rate is {}, but {why}; an example is {RATE_EXAMPLE}", shown(value))
    })
}

pub(super) fn in_flight(value: &Value) -> Result<u32, String> {
    let why = match value.as_integer().map(u32::try_from) {
        Some(Ok(0)) => "it must be above 0; `grapevine pause` stops a channel".to_owned(),
        Some(Ok(count)) => return Ok(count),
        Some(Err(_)) | None => format!("it must be a whole number from 1 to {}", u32::MAX),
    };
    Err(format!("max_in_flight is {}, but {why}; an example is {IN_FLIGHT_EXAMPLE}", shown(value)))
}

/// A value on one line.
fn shown(value: &Value) -> String {
    value.to_string().replace('\n', "\\n")
}
