//! The nodes that wait until the state of this replica is in its file.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;

/// The number of the last request of each node. Its answer covers the earlier ones.
type Requests = BTreeMap<NodeId, u64>;

/// At most one save is under way for such requests. Those that come meanwhile share the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestedSaves {
    /// The version of the replica that the last such save has brought to the file.
    saved_version: u64,
    running: Option<RunningSave>,
    waiting: Requests,
    /// The numbers of the last request of this node itself, and of the last one that is answered.
    own_request: u64,
    own_answer: u64,
}

#[derive(Clone, Debug)]
struct RunningSave {
    save: u64,
    version: u64,
    requests: Requests,
}

impl RequestedSaves {
    pub(crate) fn add(&mut self, node: NodeId, request: u64) {
        self.waiting.insert(node, request);
    }

    /// Takes the waiting requests, if the file has this `version` of the replica.
    pub(crate) fn take_satisfied(&mut self, version: u64) -> Requests {
        if self.saved_version == version {
            std::mem::take(&mut self.waiting)
        } else {
            Requests::new()
        }
    }

    /// Takes all requests, because the replica is removed.
    pub(crate) fn take_all(&mut self) -> Requests {
        let mut all = self.running.take().map(|it| it.requests).unwrap_or_default();
        all.append(&mut self.waiting);
        all
    }

    pub(crate) fn needs_save(&self) -> bool {
        self.running.is_none() && !self.waiting.is_empty()
    }

    /// Notes that `save` brings this `version` to the file.
    pub(crate) fn begin(&mut self, save: u64, version: u64) {
        debug_assert!(self.needs_save(), "the requests of a running save would be lost");
        self.running =
            Some(RunningSave { save, version, requests: std::mem::take(&mut self.waiting) });
    }

    /// Notes the end of any save. Returns the requests that it has satisfied.
    pub(crate) fn end(&mut self, save: u64, is_saved: bool) -> Requests {
        let Some(mut ended) = self.running.take_if(|it| it.save == save) else {
            return Requests::new();
        };
        if is_saved {
            self.saved_version = ended.version;
            return ended.requests;
        }
        ended.requests.append(&mut self.waiting);
        self.waiting = ended.requests;
        Requests::new()
    }

    pub(crate) const fn last_own_request(&self) -> u64 {
        self.own_request
    }

    pub(crate) const fn note_own_request(&mut self, request: u64) {
        self.own_request = request;
    }

    pub(crate) const fn last_own_answer(&self) -> u64 {
        self.own_answer
    }

    pub(crate) fn note_own_answer(&mut self, request: u64) {
        self.own_answer = self.own_answer.max(request);
    }
}
