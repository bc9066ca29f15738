//! Selects the jobs that are to be retried or cancelled.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use super::BodyFilter;
use crate::{KeyExtractor, Named};

/// A job must meet all conditions. The default has none.
#[derive(Default)]
pub struct JobFilter {
    ids: BTreeSet<u64>,
    body: Option<BodyFilter>,
    /// The hash of the publisher's id, and the policy that has made it.
    dedup_id: Option<(u128, Arc<KeyExtractor>)>,
}

impl JobFilter {
    /// Selects the messages with one of these `ids`, if there are any, and with such a `body`.
    pub fn new(ids: BTreeSet<u64>, body: Option<BodyFilter>) -> Self {
        Self { ids, body, dedup_id: None }
    }

    /// Selects the job that was published with this id. Returns `None` without the policy `once`.
    pub fn published_as(id: &[u8], extractor: Arc<KeyExtractor>) -> Option<Self> {
        let hash = extractor.extract(&[], Named { id, ..Named::default() }).id?;
        Some(Self { dedup_id: Some((hash, extractor)), ..Self::default() })
    }

    /// Whether it has no condition.
    pub fn selects_all(&self) -> bool {
        self.ids.is_empty() && !self.needs_records()
    }

    pub(super) const fn needs_records(&self) -> bool {
        self.body.is_some() || self.dedup_id.is_some()
    }

    pub(super) fn allows_id(&self, id: u64) -> bool {
        self.ids.is_empty() || self.ids.contains(&id)
    }

    pub(super) fn allows_record(&self, body: &[u8], stored_id: Option<u128>) -> bool {
        let has_id = self.dedup_id.as_ref().is_none_or(|(wanted, extractor)| {
            // The record of a returned dead letter has no id, but its body may.
            stored_id.or_else(|| extractor.extract(body, Named::default()).id) == Some(*wanted)
        });
        has_id && self.body.as_ref().is_none_or(|wants| wants(body))
    }
}

impl fmt::Debug for JobFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobFilter").field("ids", &self.ids).finish_non_exhaustive()
    }
}
