//! Ordering keys and dedup ids: what the node does for the policies `in_order` and `once`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_broker::{DedupStats, KeyExtractor, Named};
use grapevine_protocol::TopicName;
use grapevine_storage::Batch;
use parking_lot::RwLock;
use tracing::warn;

/// How a topic's messages get their keys. Publishers read it without the topic's lock.
#[derive(Debug, Default)]
pub(crate) struct KeyPolicy {
    has_extractor: AtomicBool,
    extractor: RwLock<Option<Arc<KeyExtractor>>>,
    /// Whether each [`Warning`] has been logged.
    is_logged: [AtomicBool; 3],
}

/// What keeps a policy from working. Each is logged once for a topic.
#[derive(Clone, Copy, Debug)]
enum Warning {
    MissingKey,
    MissingId,
    TooManyIds,
}

impl KeyPolicy {
    pub(super) fn new(extractor: Option<Arc<KeyExtractor>>) -> Self {
        let policy = Self::default();
        policy.set_extractor(extractor);
        policy
    }

    /// `None` if no policy gives the topic's messages keys.
    pub(crate) fn extractor(&self) -> Option<Arc<KeyExtractor>> {
        if self.has_extractor.load(Ordering::Relaxed) {
            self.extractor.read().clone()
        } else {
            None
        }
    }

    pub(super) fn set_extractor(&self, extractor: Option<Arc<KeyExtractor>>) {
        self.has_extractor.store(extractor.is_some(), Ordering::Relaxed);
        *self.extractor.write() = extractor;
    }

    /// Logs once what keeps a policy from working. `stats` is called only if there is a policy.
    pub(super) fn log_warnings(
        &self,
        topic: &TopicName,
        stats: impl FnOnce() -> Option<DedupStats>,
    ) {
        let Some(extractor) = self.extractor() else { return };
        let Some(stats) = stats() else { return };
        if let Some(key) = &extractor.fields.key
            && stats.without_key > 0
            && self.is_first(Warning::MissingKey)
        {
            warn!(
                %topic, key = key.text(),
                "messages lack the key of the policy; in_order treats them all as one key"
            );
        }
        if let Some(id) = &extractor.fields.id
            && stats.without_id > 0
            && self.is_first(Warning::MissingId)
        {
            warn!(
                %topic, id = id.text(),
                "messages lack the id of the policy; once stores them without deduplication"
            );
        }
        if stats.is_cut && self.is_first(Warning::TooManyIds) {
            let ids = stats.ids;
            let seconds = stats.window.as_secs();
            warn!(
                %topic, ids, seconds,
                "the policy once forgets ids before its window ends; raise -max-once-ids"
            );
        }
    }

    /// Returns `true` once for each warning.
    fn is_first(&self, warning: Warning) -> bool {
        !self.is_logged[warning as usize].swap(true, Ordering::Relaxed)
    }
}

/// Adds a message and its delivery time to a batch, with the key and the id that it has.
#[inline] // for each publish
pub(crate) fn push_with_keys(
    batch: &mut Batch,
    body: &[u8],
    deliver_at: i64,
    extractor: Option<&KeyExtractor>,
    named: Named<'_>,
) {
    match extractor {
        Some(extractor) => batch.push_with_keys(body, deliver_at, extractor.extract(body, named)),
        None if named.key.is_empty() => batch.push(body, deliver_at),
        None => {
            batch.push_with_keys(body, deliver_at, KeyExtractor::default().extract(body, named));
        }
    }
}
