//! The header of `/lookup` that counts the expected members that this node does not reach.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Response;
use grapevine_protocol::documents::MemberState;
use grapevine_remote::lookups::UNREACHABLE_HEADER;
use parking_lot::Mutex;

use crate::cluster_link::ClusterLink;
use crate::peer_reports::PeerReports;

/// For how long a count is used again. Counting takes the locks of gossip and of replication, which
/// lookups otherwise never wait for.
const AGE_MAX: Duration = Duration::from_millis(250);

/// The same for watches. Thousands of them may wake together, and they share one count.
const WATCH_AGE_MAX: Duration = Duration::from_millis(1);

pub(crate) struct Unreachable {
    cluster: ClusterLink,
    /// `None` in an nsqlookupd, which hears of no stops.
    reports: Option<Arc<PeerReports>>,
    last: Mutex<Option<Counted>>,
}

#[derive(Clone, Copy)]
struct Counted {
    at: Instant,
    /// The number of producers in the view at that time.
    producers: usize,
    members: usize,
}

impl Unreachable {
    pub(crate) fn new(cluster: ClusterLink, reports: Option<Arc<PeerReports>>) -> Arc<Self> {
        Arc::new(Self { cluster, reports, last: Mutex::default() })
    }

    /// Adds the header to an answer that has just been made.
    pub(crate) fn add_to(&self, response: &mut Response) {
        self.add_count(response, AGE_MAX);
    }

    /// The same for a watch, which wakes before the view has its new number of producers.
    pub(super) fn add_to_watch(&self, response: &mut Response) {
        self.add_count(response, WATCH_AGE_MAX);
    }

    fn add_count(&self, response: &mut Response, age_max: Duration) {
        // The first answer that lacks a node must already admit it.
        let producers = self.cluster.view().producer_count();
        let last = *self.last.lock();
        let members = match last {
            Some(it) if it.producers == producers && it.at.elapsed() < age_max => it.members,
            Some(_) | None => {
                let counted = Counted { at: Instant::now(), producers, members: self.count() };
                *self.last.lock() = Some(counted);
                counted.members
            }
        };
        response.headers_mut().insert(UNREACHABLE_HEADER, members.into());
    }

    fn count(&self) -> usize {
        let mut away = BTreeSet::from_iter(self.reports.iter().flat_map(|it| it.expected_back()));
        // A node does not list the members that died before it joined, but must count them too.
        self.cluster.handle().absences(|it| away.extend(it.awaited().map(|member| member.node)));
        for member in self.cluster.handle().members() {
            if member.state == MemberState::Down {
                away.insert(member.node);
            } else if member.stores_messages() {
                away.remove(&member.node);
            }
        }
        away.len()
    }
}
