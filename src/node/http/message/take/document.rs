//! The answer of a take.

use axum::response::{IntoResponse as _, Response};
use data_encoding::BASE64;
use grapevine_broker::Delivery;
use grapevine_protocol::{MessageId, go_json};
use http::header::CONTENT_TYPE;
use serde::{Deserialize, Serialize};

use crate::gateway::receipt::Receipt;

/// Bytes of a message in the answer beside its body, at most.
const FIELDS_BYTES_MAX: u64 = 512;

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Taken {
    pub(super) messages: Vec<TakenMessage>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct TakenMessage {
    receipt: String,
    id: String,
    timestamp: i64,
    attempts: u16,
    encoding: String,
    body: String,
}

impl TakenMessage {
    pub(super) fn new(receipt: &Receipt, message: Delivery<'_>, is_base64: bool) -> Self {
        let Delivery { timestamp, attempts, id, body } = message;
        let (encoding, body) = match str::from_utf8(body) {
            Ok(text) if !is_base64 => ("utf-8".to_owned(), text.to_owned()),
            Ok(_) | Err(_) => ("base64".to_owned(), BASE64.encode(body)),
        };
        let receipt = receipt.to_string();
        let id = MessageId::from_u64(id).to_string();
        Self { receipt, id, timestamp, attempts, encoding, body }
    }

    pub(super) fn receipt(&self) -> &str {
        &self.receipt
    }

    /// The answer to `format=raw`. The body is in base64.
    pub(super) fn into_raw(self) -> Response {
        let headers = [
            (CONTENT_TYPE.as_str(), "application/octet-stream".to_owned()),
            ("x-nsq-receipt", self.receipt),
            ("x-nsq-id", self.id),
            ("x-nsq-attempts", self.attempts.to_string()),
            ("x-nsq-timestamp", self.timestamp.to_string()),
        ];
        (headers, BASE64.decode(self.body.as_bytes()).unwrap_or_default()).into_response()
    }
}

/// The most bytes that a message with this body adds to an answer.
pub(super) fn bytes_of(body: &[u8], is_base64: bool) -> u64 {
    match str::from_utf8(body) {
        Ok(text) if !is_base64 => go_json(&text).len() as u64 + FIELDS_BYTES_MAX,
        Ok(_) | Err(_) => bytes_in_base64(body.len() as u64),
    }
}

/// The most bytes that a message adds to an answer if its body of this length is in base64.
pub(super) const fn bytes_in_base64(body_bytes: u64) -> u64 {
    (body_bytes / 3 + 1).saturating_mul(4).saturating_add(FIELDS_BYTES_MAX)
}
