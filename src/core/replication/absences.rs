//! For how long nodes have been away, which the `-forget-after` of each limits.
//!
//! The default is longer than most processes live, and may be longer than any machine stays. So the
//! counts are saved, and other nodes get them too. They are durations and not dates, so that a jump
//! of the wall clock adds nothing to them.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::codec::{Decode, Encode};
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use crate::known_nodes::{KNOWN_NODES_MAX, KnownNode};

/// A growing count is saved this often on its way to the limit, and at least once in each period.
/// A crash loses the time since the last save.
const SAVES_PER_LIMIT: u32 = 64;
const SAVE_PERIOD_MAX: Duration = Duration::from_secs(600);

/// Begins a line with the `forget_after` of a node.
const ANNOUNCED_MARK: &str = "forget_after ";

/// The absence of one node. The order of its fields is its format in frames.
#[derive(Clone, Copy, Debug, Decode, Encode, Eq, PartialEq)]
pub(crate) struct TimeAway {
    /// The epoch and the version of the node's [entry](KnownNode) during all that time. If they
    /// change, the node may have been back while this one could not see it.
    epoch: u64,
    version: u64,
    nanos: u64,
}

impl TimeAway {
    /// Whether nothing has been heard of the node since this absence began.
    pub(crate) const fn holds_for(self, entry: &KnownNode) -> bool {
        self.epoch == entry.epoch() && self.version == entry.version()
    }
}

/// The absences of the known nodes.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    away: BTreeMap<NodeId, TimeAway>,
    /// The latest `forget_after` of each node, with the epoch that has announced it.
    announced: BTreeMap<NodeId, (u64, Duration)>,
    /// The moment up to which they are counted. `None`: they are as the last process left them.
    counted_at: Option<Moment>,
    /// By how much a count has grown since the last save.
    unsaved: Duration,
    is_save_due: bool,
}

impl Absences {
    /// Reads a saved table. The absence of a node whose line cannot be read begins anew.
    pub(crate) fn parse(text: &str) -> Self {
        let entries = text.lines().filter_map(|line| {
            let mut words = line.split(' ');
            let node = NodeId(u64::from_str_radix(words.next()?, 16).ok()?);
            let mut number = || words.next()?.parse().ok();
            Some((node, TimeAway { epoch: number()?, version: number()?, nanos: number()? }))
        });
        let announced = text.lines().filter_map(|line| {
            let mut words = line.strip_prefix(ANNOUNCED_MARK)?.split(' ');
            let node = NodeId(u64::from_str_radix(words.next()?, 16).ok()?);
            let mut number = || words.next()?.parse().ok();
            Some((node, (number()?, Duration::from_nanos(number()?))))
        });
        Self {
            away: entries.take(KNOWN_NODES_MAX).collect(),
            announced: announced.take(KNOWN_NODES_MAX).collect(),
            ..Self::default()
        }
    }

    /// The table as its file has it, if a save is due. Each absence has a line: id, epoch, version,
    /// nanoseconds. So has each announcement: a mark, id, epoch, nanoseconds.
    pub(crate) fn take_unsaved(&mut self) -> Option<String> {
        if !std::mem::take(&mut self.is_save_due) {
            return None;
        }
        self.unsaved = Duration::ZERO;
        let lines = self.iter().map(|(node, TimeAway { epoch, version, nanos })| {
            format!("{node} {epoch} {version} {nanos}\n")
        });
        let announced = self.announced().map(|(node, epoch, limit)| {
            let nanos = u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX);
            format!("{ANNOUNCED_MARK}{node} {epoch} {nanos}\n")
        });
        Some(lines.chain(announced).collect())
    }

    /// Takes the `forget_after` of a node, unless that of this or a later process is known.
    pub(crate) fn note_announced(&mut self, node: NodeId, epoch: u64, limit: Duration) {
        let known = self.announced.get(&node).copied();
        if known.is_none_or(|(known, _)| known < epoch) {
            self.announced.insert(node, (epoch, limit));
            self.is_save_due = true;
        }
    }

    pub(crate) fn announced(&self) -> impl Iterator<Item = (NodeId, u64, Duration)> {
        self.announced.iter().map(|(node, (epoch, limit))| (*node, *epoch, *limit))
    }

    /// Drops the announcements of the nodes that are not known any more.
    pub(crate) fn retain_announced(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.announced.retain(|node, _| is_known(*node));
    }

    /// The `forget_after` of a node. For one that has announced none, it is this node's `own`.
    pub(crate) fn limit_of(&self, node: NodeId, own: Duration) -> Duration {
        mutant!(IgnoresAnnouncedForgetAfter, return own);
        self.announced.get(&node).map_or(own, |(_, limit)| *limit)
    }

    /// Makes a save due if any count has grown.
    pub(crate) const fn save_soon(&mut self) {
        self.is_save_due |= !self.unsaved.is_zero();
    }

    /// Adds the time since the last call to the nodes that are `absent`, and ends all other
    /// absences. A count stops at its [limit](Self::limit_of), so that the file does not change for
    /// ever. Returns the nodes that have just reached it.
    pub(crate) fn count<'a>(
        &mut self,
        now: Moment,
        absent: impl Iterator<Item = (NodeId, &'a KnownNode)>,
        own_limit: Duration,
    ) -> Vec<NodeId> {
        let elapsed = now.since(self.counted_at.unwrap_or(now));
        self.counted_at = self.counted_at.max(Some(now));
        let mut before = std::mem::take(&mut self.away);
        let mut has_grown = false;
        let mut save_period = SAVE_PERIOD_MAX;
        let mut expired = Vec::new();
        for (node, entry) in absent {
            let limit = self.limit_of(node, own_limit);
            let mut away = TimeAway { epoch: entry.epoch(), version: entry.version(), nanos: 0 };
            if let Some(known) = before.remove(&node).filter(|known| known.holds_for(entry)) {
                let mut time = Duration::from_nanos(known.nanos);
                if time < limit {
                    time += elapsed;
                    has_grown = true;
                    save_period = save_period.min(limit / SAVES_PER_LIMIT);
                    expired.extend((time >= limit).then_some(node));
                }
                away.nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
            }
            self.away.insert(node, away);
        }
        if has_grown {
            self.unsaved += elapsed;
        }
        for ended in before.into_values() {
            self.note_end(ended);
        }
        self.is_save_due |= self.unsaved > save_period || !expired.is_empty();
        expired
    }

    /// Notes that a node is back.
    pub(crate) fn end(&mut self, node: NodeId) {
        if let Some(ended) = self.away.remove(&node) {
            self.note_end(ended);
        }
    }

    fn note_end(&mut self, ended: TimeAway) {
        // The file has counted nothing of an absence that began after the last save.
        self.is_save_due |= Duration::from_nanos(ended.nanos) > self.unsaved;
    }

    /// Takes another node's count for the present `entry` of a node, if it is the greater one.
    pub(crate) fn merge(&mut self, node: NodeId, entry: &KnownNode, theirs: TimeAway) {
        let own = self.away.get(&node).filter(|own| own.holds_for(entry));
        if theirs.holds_for(entry) && own.is_none_or(|own| own.nanos < theirs.nanos) {
            self.away.insert(node, theirs);
            self.is_save_due = true;
        }
    }

    /// For how long a node has been away. `None`: it is here, or this process has yet to find out.
    pub(crate) fn of(&self, node: NodeId, entry: &KnownNode) -> Option<Duration> {
        self.counted_at?;
        let away = self.away.get(&node).filter(|away| away.holds_for(entry))?;
        Some(Duration::from_nanos(away.nanos))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, TimeAway)> {
        self.away.iter().map(|(node, away)| (*node, *away))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);
    const DAY: Duration = Duration::from_secs(86_400);

    /// A process that starts with the `saved` table, and misses the node for some days.
    fn process(saved: &str, epoch: u64, days: u32) -> Absences {
        let mut absences = Absences::parse(saved);
        for day in 0..=days {
            count(&mut absences, epoch, day);
        }
        absences
    }

    fn count(absences: &mut Absences, epoch: u64, day: u32) {
        absences.count(Moment::default() + day * DAY, [(NODE, &entry(epoch))].into_iter(), 7 * DAY);
    }

    fn entry(epoch: u64) -> KnownNode {
        KnownNode::started(epoch, Vec::new())
    }

    #[test]
    fn an_absence_goes_on_after_a_restart_unless_the_node_has_run_meanwhile() {
        let saved = process("", 1, 3).take_unsaved().unwrap();
        assert_eq!(process(&saved, 1, 2).of(NODE, &entry(1)), Some(5 * DAY));
        assert_eq!(process(&saved, 2, 2).of(NODE, &entry(2)), Some(2 * DAY));
        assert_eq!(Absences::parse(&saved).of(NODE, &entry(1)), None, "it may be a member");
    }

    #[test]
    fn the_latest_announced_limit_outlives_a_restart() {
        let mut absences = Absences::default();
        absences.note_announced(NODE, 2, DAY);
        absences.note_announced(NODE, 1, 3 * DAY);
        let saved = absences.take_unsaved().unwrap();
        assert_eq!(process(&saved, 2, 5).of(NODE, &entry(2)), Some(DAY));
    }

    #[test]
    fn after_the_limit_only_the_return_of_the_node_changes_the_file() {
        let mut absences = process("", 1, 7);
        assert!(absences.take_unsaved().is_some());
        count(&mut absences, 1, 8);
        assert_eq!(absences.take_unsaved(), None);
        absences.end(NODE);
        assert_eq!(absences.take_unsaved().as_deref(), Some(""));
    }
}
