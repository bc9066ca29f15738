//! Tracks which version of a chapter's state is in its file, and which is on its way there. Records
//! are freed, and a replica is forgotten, only when the file shows them as finished.

/// The state file of one replica. Its saves are answered in the order in which they began.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateFile {
    /// The version of the [`Replica`](super::Replica) in the file, or on its way there. 0: the disk
    /// has refused it.
    version: u64,
    /// The last save that has begun, until it is answered.
    pending_save: Option<u64>,
    /// The first record that a replica must have, according to that version.
    first_retained: u64,
    /// The caller was told to free records below this one.
    freed: u64,
    /// Whether there is a file, with all channels that this node has listed. Without a file the
    /// next start can only guess them.
    is_on_disk: bool,
    /// Whether the file was created without a sync, and none has been asked for since.
    is_first_unsynced: bool,
    /// The durable save that was asked for with all records finished, and the chapter's end then.
    final_save: Option<(u64, u64)>,
    /// The chapter's end, if the synced file shows all records as finished.
    durably_finished: Option<u64>,
}

/// Why a state is saved.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SavePurpose {
    /// It is new, or has changed.
    Change,
    /// All records are finished, and the replica is about to be forgotten.
    Final,
}

/// What follows from a save that is done.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Saved {
    /// Whether the synced file now shows all records as finished.
    pub(crate) is_final: bool,
    /// The record below which files may go.
    pub(crate) free_below: Option<u64>,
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

    pub(crate) const fn is_being_saved(&self) -> bool {
        self.pending_save.is_some()
    }

    /// Whether this node counts as one of the replicas.
    pub(crate) const fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    /// Whether the synced file shows all records below `end` as finished.
    pub(crate) fn is_durably_finished(&self, end: u64) -> bool {
        self.durably_finished == Some(end)
    }

    /// The record below which the caller was told to free files.
    pub(crate) const fn freed(&self) -> u64 {
        self.freed
    }

    /// Notes that `save` brings `version` to the file, with the first record that it needs.
    pub(crate) const fn begin(&mut self, save: u64, version: u64, first_retained: u64) {
        self.pending_save = Some(save);
        self.version = version;
        self.first_retained = first_retained;
    }

    pub(crate) const fn note_first_unsynced(&mut self) {
        self.is_first_unsynced = true;
    }

    /// Returns `true` once if the file was created without a sync.
    pub(crate) const fn takes_first_unsynced(&mut self) -> bool {
        std::mem::replace(&mut self.is_first_unsynced, false)
    }

    /// Whether a durable save has yet to show that all records below `end` are finished.
    pub(crate) fn needs_final_save(&self, end: u64) -> bool {
        // If the disk has refused the state, the next round saves it again.
        !self.is_refused() && self.final_save.is_none() && !self.is_durably_finished(end)
    }

    pub(crate) const fn has_final_save_under_way(&self) -> bool {
        self.final_save.is_some()
    }

    /// Notes that `save` is durable, and shows all records below `end` as finished.
    pub(crate) const fn note_final_save(&mut self, save: u64, end: u64) {
        self.final_save = Some((save, end));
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

    /// Notes that `save` is done.
    pub(crate) fn done(&mut self, save: u64) -> Saved {
        let final_end = self.final_save.take_if(|(wanted, _)| *wanted == save).map(|(_, end)| end);
        let is_final = final_end.is_some();
        let is_last = self.pending_save.take_if(|pending| *pending == save).is_some();
        // After the final save a small last file goes too, which earlier ones have left.
        let frees_more = self.first_retained > self.freed || is_final && self.first_retained > 0;
        let free_below = (is_last && frees_more).then_some(self.first_retained);
        self.durably_finished = final_end.or(self.durably_finished);
        self.freed = free_below.unwrap_or(self.freed);
        Saved { is_final, free_below }
    }

    /// The disk has refused the state. The next round saves it again.
    pub(crate) const fn refused(&mut self) {
        self.version = 0;
        self.pending_save = None;
        self.final_save = None;
    }
}
