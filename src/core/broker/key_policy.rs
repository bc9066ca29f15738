//! Where a topic's messages get their ordering key and their dedup id from.

use std::sync::Arc;

use grapevine_storage::Batch;

use crate::KeyExtractor;
use crate::key_check::KeyCheck;

/// What the policies `key` and `id` say about one topic.
#[derive(Debug, Default)]
pub(crate) struct KeyPolicy {
    /// It is `None` if the topic's messages have neither a key nor an id.
    extractor: Option<Arc<KeyExtractor>>,
    check: KeyCheck,
    /// The number of messages that were stored without the key that the policy names.
    without_key: u64,
    /// The number of messages that were stored without the id that the policy names.
    without_id: u64,
}

/// Which pointers a change of the policies has replaced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PointerChange {
    pub(crate) has_new_key: bool,
    pub(crate) has_new_id: bool,
}

impl KeyPolicy {
    pub(crate) const fn extractor(&self) -> Option<&Arc<KeyExtractor>> {
        self.extractor.as_ref()
    }

    pub(crate) const fn check(&self) -> &KeyCheck {
        &self.check
    }

    pub(crate) const fn without_key(&self) -> u64 {
        self.without_key
    }

    pub(crate) const fn without_id(&self) -> u64 {
        self.without_id
    }

    /// Applies a change of the policies.
    pub(crate) fn change(&mut self, new: Option<KeyExtractor>) -> PointerChange {
        let has_new_key = self.check.change(self.extractor.as_ref(), new.as_ref());
        let both = self.extractor.as_deref().zip(new.as_ref());
        let has_new_id = both.is_some_and(|(old, new)| old.fields.id != new.fields.id);
        // An equal extractor is not replaced, so that its reference count shows `KeyCheck` all
        // publishers that still use it.
        if self.extractor.as_deref() != new.as_ref() {
            self.extractor = new.map(Arc::new);
        }
        PointerChange { has_new_key, has_new_id }
    }

    /// Notes a batch that was just appended, and counts its messages that lack a key or an id.
    #[inline] // for each publish
    pub(crate) fn note_stored(&mut self, batch: &Batch) {
        self.check.note_stored(batch);
        let Some(extractor) = &self.extractor else { return };
        let wants_key = extractor.fields.key.is_some();
        for message in batch.messages() {
            self.without_key += u64::from(wants_key && message.keys.key.is_none());
            self.without_id += u64::from(extractor.has_ids && message.keys.id.is_none());
        }
    }
}
