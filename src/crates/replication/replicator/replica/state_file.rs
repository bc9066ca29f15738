//! Tracks which version of a chapter's state is in its file, and which is on its way there. Records
//! are freed, and a replica is forgotten, only when the file shows them as finished.

/// The state file of one replica. Versions are those of [`Replica`](super::Replica).
#[derive(Clone, Debug, Default)]
pub(crate) struct StateFile {
    /// The version in the file, or on its way there. 0: the disk has refused it.
    version: u64,
    /// The first record that a replica must have, according to that version.
    first_retained: u64,
    /// The caller was told to free records below this one.
    freed: u64,
    /// Whether there is a file, with all channels that this node has listed. Without a file the
    /// next start can only guess them.
    is_on_disk: bool,
    /// The version and the end for which a durable save was asked, with all records finished.
    final_save: Option<(u64, u64)>,
    /// The chapter's end, if the synced file shows all records as finished.
    durably_finished: Option<u64>,
}

impl StateFile {
    /// The file of a replica that was found on the disk.
    pub(crate) fn found(version: u64) -> Self {
        Self { version, is_on_disk: true, ..Self::default() }
    }

    pub(crate) const fn has(&self, version: u64) -> bool {
        self.version == version
    }

    pub(crate) const fn is_refused(&self) -> bool {
        self.version == 0
    }

    /// Whether this node counts as one of the replicas.
    pub(crate) const fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    /// Whether the synced file shows all records below `end` as finished.
    pub(crate) fn is_durably_finished(&self, end: u64) -> bool {
        self.durably_finished == Some(end)
    }

    /// Notes that `version` is on its way. `find_first_retained` finds the first record that it
    /// needs.
    pub(crate) fn begin(&mut self, version: u64, find_first_retained: impl FnOnce(u64) -> u64) {
        self.version = version;
        self.first_retained = find_first_retained(self.freed);
    }

    /// Returns whether a durable save must begin, because `version` has finished all below `end`.
    pub(crate) fn begin_final_save(&mut self, version: u64, end: u64) -> bool {
        // If the disk has refused the state, the next round saves it again.
        let is_due =
            !self.is_refused() && self.final_save.is_none() && !self.is_durably_finished(end);
        self.final_save = self.final_save.or(is_due.then_some((version, end)));
        is_due
    }

    /// Notes that the state has a channel which the file lacks.
    pub(crate) const fn lacks_a_channel(&mut self) {
        self.durably_finished = None;
        self.final_save = None;
    }

    /// Sets whether this node counts as one of the replicas. Returns whether that is a change.
    pub(crate) const fn set_on_disk(&mut self, is_on_disk: bool) -> bool {
        std::mem::replace(&mut self.is_on_disk, is_on_disk) != is_on_disk
    }

    /// Notes that `version` is saved. Returns whether the file now shows all records as finished,
    /// and the record below which files may go.
    pub(crate) fn done(&mut self, version: u64) -> (bool, Option<u64>) {
        let durably_finished =
            self.final_save.take_if(|(wanted, _)| *wanted <= version).map(|(_, end)| end);
        let below = (self.version == version && self.first_retained > self.freed)
            .then_some(self.first_retained);
        self.durably_finished = durably_finished.or(self.durably_finished);
        self.freed = below.unwrap_or(self.freed);
        (durably_finished.is_some(), below)
    }

    /// The disk has refused the state. The next round saves it again.
    pub(crate) const fn refused(&mut self) {
        self.version = 0;
        self.final_save = None;
    }
}
