//! Searches that wait for their next request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use parking_lot::Mutex;

/// How long a search waits. Its command may have been interrupted.
pub(in crate::http) const PAUSE_MAX: Duration = Duration::from_secs(15);

pub(in crate::http) struct Paused<T> {
    by_name: Arc<Mutex<BTreeMap<String, T>>>,
}

impl<T: Send + 'static> Paused<T> {
    pub(in crate::http) fn new() -> Self {
        Self { by_name: Arc::default() }
    }

    /// Keeps a search for [`PAUSE_MAX`], and returns its name.
    pub(in crate::http) fn put(&self, search: T) -> String {
        let name = format!("{:016x}", rand::random::<u64>());
        self.by_name.lock().insert(name.clone(), search);
        let by_name = Arc::clone(&self.by_name);
        let expired = name.clone();
        task::spawn(async move {
            tokio::time::sleep(PAUSE_MAX).await;
            by_name.lock().remove(&expired);
        });
        name
    }

    pub(in crate::http) fn take(&self, name: &str) -> Option<T> {
        self.by_name.lock().remove(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_search_is_continued_once_or_forgotten() {
        let paused = Paused::new();
        let first = paused.put(1);
        let second = paused.put(2);
        assert_eq!([paused.take(&first), paused.take(&first)], [Some(1), None]);
        tokio::time::sleep(2 * PAUSE_MAX).await;
        assert_eq!(paused.take(&second), None);
    }
}
