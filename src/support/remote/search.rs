//! Searches for messages at several nodes. Each request is short, however long the search takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_protocol::documents::SearchDocument;

use crate::fan_out::{Replies, Timeout, side_by_side};
use crate::servers::{Servers, escaped};

/// How far all nodes together have got, in messages.
#[derive(Debug, Default)]
pub struct Progress {
    searched: AtomicU64,
    total: AtomicU64,
}

impl Progress {
    /// The messages that the nodes have looked at.
    pub fn searched(&self) -> u64 {
        self.searched.load(Ordering::Relaxed)
    }

    /// The messages to look at, as far as that is known.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Takes both numbers from two successive answers of a node.
    pub(crate) fn advance(&self, searched: [u64; 2], total: [u64; 2]) {
        self.total.fetch_add(total[1].saturating_sub(total[0]), Ordering::Relaxed);
        self.searched.fetch_add(searched[1].saturating_sub(searched[0]), Ordering::Relaxed);
    }
}

/// Carries the peek `path` to its end at each node.
pub async fn search_all(
    servers: &Servers,
    nodes: &[String],
    path: &str,
    timeout: Timeout,
    progress: &Arc<Progress>,
) -> Replies<SearchDocument> {
    side_by_side(nodes, timeout, |node| {
        let servers = servers.clone();
        let path = path.to_owned();
        let progress = Arc::clone(progress);
        async move {
            let mut last = SearchDocument { search: "new".to_owned(), ..SearchDocument::default() };
            while !last.search.is_empty() {
                let path = format!("{path}&search={}", escaped(&last.search));
                let next: SearchDocument = servers.get(&node, &path).await?;
                progress.advance([last.searched, next.searched], [last.total, next.total]);
                last = next;
            }
            Ok(last)
        }
    })
    .await
}
