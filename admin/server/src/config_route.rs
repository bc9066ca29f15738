//! Requests and answers of `/config/<option>`, which are the same in nsqd and nsqadmin.

use axum::body::Body;
use bytes::Bytes;
use grapevine_config::ConfigValue;
use grapevine_http::{ApiError, BodyError, Outcome, discard, json, read_body, text};

/// Reads the body of a `PUT`.
pub async fn new_value(mut body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    match read_body(&mut body, bytes_max).await {
        Ok(new) if !new.is_empty() => return Ok(new),
        Ok(_) => {}
        Err(BodyError::TooLong) => _ = discard(&mut body).await,
        Err(BodyError::Broken) => return Err(ApiError::INTERNAL_ERROR),
    }
    Err(ApiError::too_large("INVALID_VALUE"))
}

/// The answer with an option's value; `None`: there is no such option.
pub fn answer(value: Option<ConfigValue>) -> Outcome {
    Ok(match value.ok_or(ApiError::bad_request("INVALID_OPTION"))? {
        ConfigValue::Text(value) => text(value),
        ConfigValue::Number(value) => json(&value),
        ConfigValue::Bool(value) => json(&value),
        ConfigValue::Texts(values) => json(&values),
        ConfigValue::Floats(values) => {
            json(&values.into_iter().map(as_go_writes).collect::<Vec<_>>())
        }
    })
}

/// A whole float without its `.0`, as Go's `encoding/json` writes it.
fn as_go_writes(value: f64) -> serde_json::Value {
    // Percentiles are within 0 and 1, so the conversion is exact.
    if value.fract() == 0.0 { (value as i64).into() } else { value.into() }
}
