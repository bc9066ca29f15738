//! Selects the jobs that are to be retried or cancelled.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use super::BodyFilter;
use crate::id_index::WantedId;
use crate::{KeyExtractor, Named};

/// A search for more ids than this reads the whole channel, in steps.
const LOOKED_UP_IDS_MAX: usize = 100;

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

    pub(super) fn has_ids(&self) -> bool {
        !self.ids.is_empty()
    }

    /// The ids that it asks for, if they are few enough to look them up in one step.
    pub(super) fn wanted_id(&self) -> Option<WantedId> {
        match &self.dedup_id {
            Some((id, _)) => Some(WantedId::Dedup(*id)),
            None => (1..=LOOKED_UP_IDS_MAX)
                .contains(&self.ids.len())
                .then(|| WantedId::Messages(self.ids.iter().copied().collect())),
        }
    }

    pub(super) const fn needs_records(&self) -> bool {
        self.body.is_some() || self.dedup_id.is_some()
    }

    pub(super) fn allows_id(&self, id: u64) -> bool {
        self.ids.is_empty() || self.ids.contains(&id)
    }

    pub(super) fn allows_record(&self, body: &[u8], stored_id: Option<u128>) -> bool {
        let has_id = self.dedup_id.as_ref().is_none_or(|(wanted, extractor)| {
            // A letter that an older build has returned has no id, but its body may.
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
