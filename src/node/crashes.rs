//! Notices that the node has crashed, whether it keeps doing so, and what it may have lost.
//!
//! A file lists the starts since the last clean stop. So each start but the first follows a crash.

use std::sync::OnceLock;

use grapevine_admin::words::lasted;
use grapevine_storage::{DataPath, SharedLogFault, SmallFile};
use tracing::warn;

/// So many crashes within [`WINDOW_SECONDS`] are a trouble.
const CRASHES_MIN: usize = 4;
const WINDOW_SECONDS: u64 = 600;

/// Most starts in the file.
const STARTS_MAX: usize = 100;

/// For how long a possible loss is a trouble. Nothing can repair it, but somebody must see it.
const LOSS_SECONDS: u64 = 24 * 3600;

/// What this process has learnt at its start. Times are Unix seconds.
#[derive(Debug, Default)]
pub(crate) struct Crashes {
    /// The starts that followed a crash.
    starts: OnceLock<Vec<u64>>,
    loss: OnceLock<(SharedLogFault, u64)>,
}

impl Crashes {
    /// Adds this start to the file. A failure costs only the trouble, so the node goes on.
    pub(crate) fn note_start(&self, data_path: &DataPath, now: u64) {
        let files = data_path.small_files();
        let bytes = files.read(SmallFile::Starts).unwrap_or_else(|error| {
            warn!(%error, "cannot read the earlier starts, so their crashes are not counted");
            None
        });
        let bytes = bytes.unwrap_or_default();
        let mut starts: Vec<u64> = serde_json::from_slice(&bytes).unwrap_or_default();
        starts.push(now);
        starts.drain(..starts.len().saturating_sub(STARTS_MAX));
        files.save(SmallFile::Starts, serde_json::to_vec(&starts).unwrap_or_default(), false);
        self.starts.get_or_init(|| starts.split_off(1));
        if let Some(sentence) = self.trouble(now) {
            warn!("this node {sentence}");
        }
    }

    /// Whether the last process has ended without a clean stop.
    pub(crate) fn follows_crash(&self) -> bool {
        self.starts.get().is_some_and(|starts| !starts.is_empty())
    }

    /// Notes that the shared log of the last process was not whole.
    pub(crate) fn note_loss(&self, fault: SharedLogFault, now: u64) {
        self.loss.get_or_init(|| (fault, now));
    }

    /// A sentence about that, without the node's name.
    pub(crate) fn loss_trouble(&self, now: u64) -> Option<String> {
        let (fault, _) = self.loss.get().filter(|(_, at)| now.abs_diff(*at) < LOSS_SECONDS)?;
        Some(format!(
            "Its start has found that {fault}. Messages from just before its crash may be lost, \
             unless another node has a replica."
        ))
    }

    /// Removes the file, which works on a full disk too.
    pub(crate) fn note_clean_stop(data_path: &DataPath) {
        data_path.small_files().remove(SmallFile::Starts);
    }

    /// A sentence without the node's name, if it has crashed too often.
    pub(crate) fn trouble(&self, now: u64) -> Option<String> {
        let recent =
            self.starts.get()?.iter().filter(|at| now.abs_diff(**at) < WINDOW_SECONDS).count();
        (recent >= CRASHES_MIN).then(|| {
            let window = lasted(WINDOW_SECONDS);
            format!("The node has crashed or was killed {recent} times within {window}.")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_crashes_are_a_trouble_until_they_are_old_or_the_node_stops_cleanly() {
        let dir = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(dir.path()).unwrap();
        let start = |now| {
            let crashes = Crashes::default();
            crashes.note_start(&data_path, now);
            crashes
        };
        assert!((0..4).all(|now| start(now).trouble(now).is_none()));
        let crashes = start(4);
        assert!(crashes.trouble(4).is_some_and(|it| it.contains("4 times")));
        assert_eq!(crashes.trouble(601), None);
        Crashes::note_clean_stop(&data_path);
        assert_eq!(start(5).trouble(5), None);
    }
}
