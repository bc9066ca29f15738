//! Shares the syncs of the folders `topics` and `chapters`, in which a failover creates many others
//! at once.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disk::copy_of;
use crate::files::sync_dir;
use crate::lock::Lock;

/// The syncs of one folder that is never removed. They have numbers from 1 on.
#[derive(Debug, Default)]
pub(crate) struct FolderSync {
    begun: AtomicU64,
    failures: AtomicU64,
    /// Held for each sync.
    ended: Lock<Ended>,
}

#[derive(Debug, Default)]
struct Ended {
    last_success: u64,
    last_failure: Option<io::Error>,
}

impl FolderSync {
    /// Makes the names in `folder` durable, and its own name too.
    pub(crate) fn sync(&self, folder: &Path) -> io::Result<()> {
        self.sync_by(|is_first| {
            sync_dir(folder)?;
            folder.parent().filter(|_| is_first).map_or(Ok(()), sync_dir)
        })
    }

    fn sync_by(&self, sync: impl FnOnce(bool) -> io::Result<()>) -> io::Result<()> {
        let begun_before = self.begun.load(Ordering::SeqCst);
        let failures_before = self.failures.load(Ordering::SeqCst);
        let mut ended = self.ended.lock();
        let has_failed_meanwhile = self.failures.load(Ordering::SeqCst) > failures_before;
        match &ended.last_failure {
            // The system reports a failure only once, so another sync would prove nothing.
            Some(error) if has_failed_meanwhile => return Err(copy_of(error)),
            // Only a sync that has begun after this call has seen the caller's new name.
            _ if ended.last_success > begun_before => return Ok(()),
            _ => {}
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let synced = sync(ended.last_success == 0);
        match &synced {
            Ok(()) => ended.last_success = number,
            Err(error) => {
                ended.last_failure = Some(copy_of(error));
                self.failures.fetch_add(1, Ordering::SeqCst);
            }
        }
        synced
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_later_call_syncs_again_and_only_the_first_success_covers_the_name_of_the_folder() {
        let syncs = FolderSync::default();
        let mut firsts = Vec::new();
        for result in [Err(io::ErrorKind::Other), Ok(()), Ok(())] {
            let synced = syncs.sync_by(|is_first| {
                firsts.push(is_first);
                Ok(result?)
            });
            assert_eq!(synced.map_err(|error| error.kind()), result);
        }
        assert_eq!(firsts, [true, true, false]);
    }

    #[test]
    fn a_sync_that_is_under_way_does_not_serve_a_new_caller() {
        let syncs = FolderSync::default();
        let (begin, has_begun) = mpsc::channel();
        let (end, may_end) = mpsc::channel();
        std::thread::scope(|scope| {
            let syncs = &syncs;
            scope.spawn(move || {
                syncs.sync_by(|_| {
                    begin.send(()).unwrap();
                    may_end.recv().map_err(io::Error::other)
                })
            });
            has_begun.recv().unwrap();
            let second = scope.spawn(|| syncs.sync_by(|_| Err(io::ErrorKind::Other.into())));
            end.send(()).unwrap();
            assert!(second.join().unwrap().is_err(), "its own sync has run");
        });
    }
}
