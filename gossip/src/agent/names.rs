//! Keeps the file of names up to date.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::state::StateDir;
use crate::catalogue::{StoredNames, Witness};
use crate::cluster::{Cluster, ClusterTime};

/// Most changes between two periodic checks that are stored at once. A flood of them waits.
const URGENT_CHANGES_MAX: u64 = 16;

/// Shortest time between two writes for the names of other members, which may change all the time.
const SEEN_PERIOD: Duration = Duration::from_secs(2);

/// The file of names, and what it was last written from.
pub(super) struct NamesFile {
    state: StateDir,
    text: String,
    revision: u64,
    witnesses: Vec<Witness>,
    /// The revision at the last periodic check.
    checked_revision: u64,
    /// The revision of running members' names, and the earliest time for storing another one.
    seen_revision: u64,
    seen_due: Moment,
}

impl NamesFile {
    /// Reads the file, and gives its names to `cluster`.
    pub(super) fn restore(state: &StateDir, cluster: &mut Cluster, now: ClusterTime) -> Self {
        let text = state.names();
        cluster.restore_names(now, StoredNames::parse(&text));
        Self {
            state: state.clone(),
            text,
            revision: 0,
            witnesses: Vec::new(),
            checked_revision: 0,
            seen_revision: 0,
            seen_due: now.at,
        }
    }

    /// Stores names that have changed. The periodic check also looks for other witnesses.
    pub(super) fn store_if_changed(&mut self, cluster: &Cluster, now: Moment, is_periodic: bool) {
        let revision = cluster.catalogue().names_revision();
        if is_periodic {
            self.checked_revision = revision;
        }
        let has_other_names =
            revision != self.revision && revision < self.checked_revision + URGENT_CHANGES_MAX;
        let has_other_witnesses = is_periodic
            && !self.text.is_empty()
            && !cluster.witnesses(now).eq(self.witnesses.iter().copied());
        let has_seen_others = is_periodic
            && self.seen_due <= now
            && cluster.catalogue().seen_revision() != self.seen_revision;
        if has_other_names || has_other_witnesses || has_seen_others {
            self.store(cluster, now);
        }
    }

    /// Writes the file in the background, unless its text is the same.
    pub(super) fn store(&mut self, cluster: &Cluster, now: Moment) {
        self.revision = cluster.catalogue().names_revision();
        self.witnesses = cluster.witnesses(now).collect();
        self.seen_revision = cluster.catalogue().seen_revision();
        self.seen_due = now + SEEN_PERIOD;
        let text = cluster.names_to_store(now).text();
        if text != self.text {
            self.state.store_names(text.clone());
            self.text = text;
        }
    }
}
