//! Results of syncs, for the publishers that wait for them.

use std::io;

/// The results of the latest syncs of a log.
#[derive(Debug, Default)]
pub struct Waited {
    /// Everything below this offset is synced.
    synced: u64,
    /// The last failed sync: the offsets above which and up to which it failed, and the error.
    failed: Option<(u64, u64, io::ErrorKind, String)>,
}

impl Waited {
    /// The known result for a publish that ends at `offset`; `None`: a sync is needed.
    pub fn outcome(&self, offset: u64) -> Option<io::Result<()>> {
        match &self.failed {
            Some((above, up_to, kind, text)) if (above + 1..=*up_to).contains(&offset) => {
                Some(Err(io::Error::new(*kind, text.clone())))
            }
            Some(_) | None => (offset <= self.synced).then_some(Ok(())),
        }
    }

    /// Records the result of a sync. `begun` and `ended`: the log's end before and after the sync.
    pub fn ended(&mut self, begun: u64, ended: u64, result: &io::Result<()>) {
        match result {
            Ok(()) => self.synced = begun,
            // Messages written during the sync may be lost as well.
            Err(error) => {
                self.failed = Some((self.synced, ended, error.kind(), error.to_string()));
            }
        }
    }
}
