//! Makes the messages of a publish: their bodies, ordering keys and dedup ids.

use grapevine_broker::Named;
use grapevine_hooks::mutant;
use grapevine_storage::{Batch, MessageKeys};

use super::order;
use crate::broker::homes::Sent;
use crate::broker::order::key_of;
use crate::broker::policies::json_body;
use crate::broker::{Brokers, LocalTopic};

/// The messages of one publish.
pub(super) struct Messages {
    pub(super) batch: Batch,
    /// The number of each message in the run.
    pub(super) numbers: Vec<u64>,
    /// The dedup id of each message. This is empty without the policy `once`.
    pub(super) ids: Vec<u64>,
}

impl Messages {
    pub(super) fn new(
        b: &mut Brokers,
        local: LocalTopic,
        numbers: Vec<u64>,
        deliver_at: i64,
    ) -> Self {
        let mut batch = Batch::new();
        let ids = order::ids(b, local, &numbers);
        let mut body = vec![b'x'; b.plan.body_bytes.max(8)];
        let topic_core =
            b.hosts[local.node].process.as_ref().and_then(|process| process.topic(local.topic));
        let marker =
            topic_core.and_then(|it| it.lock().key_extractor()).filter(|_| b.has_json_bodies());
        for (at, number) in numbers.iter().enumerate() {
            if let Some(marker) = &marker {
                let body = json_body(*number, key_of(*number), ids[at], b.plan.body_bytes);
                batch.push_with_keys(&body, deliver_at, marker.extract(&body, Named::default()));
                continue;
            }
            body[..8].copy_from_slice(&number.to_le_bytes());
            let id = ids.get(at).map(|id| u128::from(*id));
            let marks = MessageKeys { key: id.map(|_| key_of(*number)), id };
            batch.push_with_keys(
                &body,
                if mutant!(IgnoresDeferral) { 0 } else { deliver_at },
                marks,
            );
        }
        Self { batch, numbers, ids }
    }

    /// The messages of a publisher with keys, whose ids the ledger of homes has given.
    pub(super) fn of_keys(b: &Brokers, at: LocalTopic, messages: &[Sent], wall: i64) -> Self {
        let mut batch = Batch::new();
        let topic = b.hosts[at.node].process.as_ref().and_then(|process| process.topic(at.topic));
        let extractor = topic.and_then(|it| it.lock().key_extractor());
        for sent in messages {
            let key = b.named.as_ref().map_or(key_of(sent.number), |it| it.key_of(sent.number));
            let body = json_body(sent.number, key, sent.id as u64, b.plan.body_bytes);
            let keys = extractor.as_ref().map(|it| it.extract(&body, Named::default()));
            let delay = b.delay_of(sent.number);
            let deliver_at = if delay.is_zero() { 0 } else { wall + delay.as_nanos() as i64 };
            batch.push_with_keys(&body, deliver_at, keys.unwrap_or_default());
        }
        let numbers = messages.iter().map(|sent| sent.number).collect();
        Self { batch, numbers, ids: messages.iter().map(|sent| sent.id as u64).collect() }
    }
}
