//! What owners wrote: one log for each incarnation of each owner.

use grapevine_gossip::NodeId;
use grapevine_gossip::node_state::{Entry, Key, ProducerId, Value};
use rustc_hash::FxHashMap;

/// Number of an owner, in the order in which they were first seen.
pub(super) type Owner = u32;

/// Number of a log.
pub(super) type LogId = u32;

/// All logs.
#[derive(Debug, Default)]
pub(super) struct OwnerLogs {
    owners: FxHashMap<NodeId, Owner>,
    /// By owner: the nodes at which it ever ran. A copied disk makes them two.
    nodes: Vec<Vec<usize>>,
    logs: Vec<Log>,
    by_epoch: FxHashMap<(Owner, u64), LogId>,
}

/// The writes of one owner in one epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// Index of the node that writes it.
    pub(super) node: usize,
    /// The epoch.
    pub(super) epoch: u64,
    /// More than one process wrote in this epoch, after a fault that no node can guard against.
    /// Remote states of this log are not judged.
    pub(super) is_contested: bool,
    /// Hash of the owner's live keys after the last write.
    pub(super) live_hash: u64,
    /// By version, from 1.
    writes: Vec<Write>,
    /// Versions of all writes of a key, rising.
    versions: FxHashMap<Key, Vec<u64>>,
}

/// One write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) key: Key,
    /// A later write has the same key.
    pub(super) is_overwritten: bool,
    /// What was written; `None`: deleted.
    pub(super) value: Option<Value>,
}

impl OwnerLogs {
    /// The number of an owner that runs at `node`. A new owner gets the next one.
    pub(super) fn owner(&mut self, id: NodeId, node: usize) -> Owner {
        let next = self.owners.len() as Owner;
        let owner = *self.owners.entry(id).or_insert(next);
        if owner == next {
            self.nodes.push(Vec::new());
        }
        let nodes = &mut self.nodes[owner as usize];
        if !nodes.contains(&node) {
            nodes.push(node);
        }
        owner
    }

    /// The number of an owner, if it ever ran.
    pub(super) fn known(&self, id: NodeId) -> Option<Owner> {
        self.owners.get(&id).copied()
    }

    /// Nodes at which an owner ever ran.
    pub(super) fn nodes(&self, owner: Owner) -> &[usize] {
        &self.nodes[owner as usize]
    }

    /// How many owners there ever were.
    pub(super) fn owners(&self) -> usize {
        self.owners.len()
    }

    pub(super) fn log(&self, id: LogId) -> &Log {
        &self.logs[id as usize]
    }

    pub(super) fn log_mut(&mut self, id: LogId) -> &mut Log {
        &mut self.logs[id as usize]
    }

    /// The log of an owner in an epoch, if there ever was one.
    pub(super) fn find(&self, owner: Owner, epoch: u64) -> Option<LogId> {
        self.by_epoch.get(&(owner, epoch)).copied()
    }

    /// Starts the log of `owner` in `epoch`. With `before`, the new log continues that one.
    pub(super) fn begin(
        &mut self,
        owner: Owner,
        epoch: u64,
        node: usize,
        before: Option<LogId>,
    ) -> LogId {
        let log = match before {
            Some(before) => Log { node, epoch, ..self.log(before).clone() },
            None => Log { node, epoch, ..Log::default() },
        };
        let id = self.logs.len() as LogId;
        self.logs.push(log);
        self.by_epoch.insert((owner, epoch), id);
        id
    }
}

impl Log {
    /// Version of the last write.
    pub(super) fn head(&self) -> u64 {
        self.writes.len() as u64
    }

    /// Adds a write of the owner. Returns false if the version is not the next one.
    pub(super) fn push(&mut self, key: &Key, entry: &Entry) -> bool {
        if entry.ver != self.head() + 1 {
            return false;
        }
        let versions = self.versions.entry(key.clone()).or_default();
        if let Some(last) = versions.last() {
            self.writes[*last as usize - 1].is_overwritten = true;
        }
        versions.push(entry.ver);
        let key = key.clone();
        let value = entry.value.clone();
        self.writes.push(Write { key, is_overwritten: false, value });
        true
    }

    /// The write with this version.
    pub(super) fn write(&self, ver: u64) -> Option<&Write> {
        self.writes.get(usize::try_from(ver.checked_sub(1)?).ok()?)
    }

    /// Version of the last write of the same key as `write`, at or below `ver`. 0 if there is none.
    pub(super) fn last_at(&self, write: &Write, ver: u64) -> u64 {
        let versions = &self.versions[&write.key];
        let count = versions.partition_point(|&written| written <= ver);
        count.checked_sub(1).map_or(0, |at| versions[at])
    }

    /// Writes after version `from`, up to `to`, with their versions.
    pub(super) fn between(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, &Write)> {
        let len = self.writes.len();
        let end = usize::try_from(to).map_or(len, |to| to.min(len));
        let begin = usize::try_from(from).map_or(end, |from| from.min(end));
        (from + 1..).zip(&self.writes[begin..end])
    }
}

/// A key as violations name it: `t007`, `t007/c1`, `t007/c1@2` of a foreign producer, `producer`.
pub(super) fn name(key: &Key) -> String {
    let whose = match key.producer {
        ProducerId::NSQD => String::new(),
        ProducerId::NAMES => "@names".to_owned(),
        ProducerId(number) => format!("@{number}"),
    };
    crate::world::key_name(key) + &whose
}

/// A value as violations name it.
pub(super) fn state(value: Option<&Value>) -> &'static str {
    match value {
        None => "deleted",
        Some(Value::Registered { tombstoned_at_ns: None }) => "live",
        Some(Value::Registered { tombstoned_at_ns: Some(_) }) => "hidden",
        Some(Value::Producer(record)) if record.active => "live",
        Some(Value::Producer(_)) => "silent",
    }
}
