//! The numbers of a lease between two processes, by name.

use crate::WireLease;

/// The order of the fields is the format, so it must not change. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WireFields {
    pub(crate) id: u64,
    pub(crate) serial: u64,
    pub(crate) attempts: u64,
    /// The time until its deadline, and until the latest one that a touch can give it.
    pub(crate) next: u64,
    pub(crate) latest: u64,
    pub(crate) timeout: u64,
    /// The kind of its outcome, which is 0 while the job runs, and the delay of a requeue.
    pub(crate) kind: u64,
    pub(crate) delay: u64,
    pub(crate) is_applied: u64,
    /// The node of its worker, and the epoch of that node. An epoch of 0 says that it is not known.
    pub(crate) owner: u64,
    pub(crate) epoch: u64,
}

impl WireFields {
    pub(crate) const fn of(numbers: WireLease) -> Self {
        let [id, serial, attempts, next, latest, timeout, kind, delay, is_applied, owner, epoch] =
            numbers;
        Self { id, serial, attempts, next, latest, timeout, kind, delay, is_applied, owner, epoch }
    }

    pub(crate) const fn numbers(self) -> WireLease {
        let Self {
            id,
            serial,
            attempts,
            next,
            latest,
            timeout,
            kind,
            delay,
            is_applied,
            owner,
            epoch,
        } = self;
        [id, serial, attempts, next, latest, timeout, kind, delay, is_applied, owner, epoch]
    }
}
