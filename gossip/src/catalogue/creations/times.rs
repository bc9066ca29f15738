//! The times of creation that a node remembers across its restarts, and their lines in the file of
//! names.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::is_valid_name;

use super::SAME_SUBSCRIPTION_NS;
use crate::node_state::{Key, Name, ProducerId};

/// Most channels with an entry. Beyond that, a node may take a channel again after each start.
const CHANNELS_MAX: usize = 65_536;

/// How long the entry of a channel that is gone stays after its last time. A node that was away
/// during the deletion may announce the channel again.
const GONE_KEPT_NS: i64 = 7 * 24 * 3600 * 1_000_000_000;

/// `<topic>/<channel>/<own time>/<first judged>/<last judged>/<cleared>/<lacks before>`, and then
/// `/<left alone>`. A time of 0 stands for none.
const CHANNEL_LINE: &str = "#channel=";
const ALONE_LINE: &str = "#alone=";

/// The times of one channel. It has several if subscriptions have overtaken gossip.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct TimeRange {
    first: i64,
    last: i64,
}

impl TimeRange {
    pub(super) const fn at(time: i64) -> Self {
        Self { first: time, last: time }
    }

    pub(super) const fn first(self) -> i64 {
        self.first
    }

    pub(super) fn joined(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }

    const fn contains(self, time: i64) -> bool {
        self.first <= time && time <= self.last
    }
}

/// What is known of one channel. All times are Unix nanoseconds.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct ChannelTimes {
    /// The time that this node announces.
    own: Option<i64>,
    /// The times of other nodes that this node has dealt with.
    judged: Option<TimeRange>,
    /// When this node last deleted or emptied the channel; 0: never.
    cleared_at: i64,
    /// The time by this node's clock before which its channel lacks the messages.
    lacks_before: Option<i64>,
    /// Whether this node lacks the channel because its consumer has chosen other nodes.
    is_left_alone: bool,
}

impl ChannelTimes {
    fn last(self) -> i64 {
        self.cleared_at.max(self.judged.map_or(0, |judged| judged.last))
    }

    fn encloses(self, time: i64) -> bool {
        self.judged.is_some_and(|judged| judged.first < time && time < judged.last)
    }
}

/// See the [module](self).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(in crate::catalogue) struct CreationTimes {
    channels: BTreeMap<Key, ChannelTimes>,
    /// The topics that this node has created before it met its cluster.
    created_alone: BTreeSet<Name>,
    /// Counts the changes that no other node may know of, and that are stored at once.
    own_revision: u64,
    /// Counts all other changes.
    seen_revision: u64,
}

impl CreationTimes {
    pub(in crate::catalogue) const fn own_revision(&self) -> u64 {
        self.own_revision
    }

    pub(in crate::catalogue) const fn seen_revision(&self) -> u64 {
        self.seen_revision
    }

    pub(super) fn own(&self, name: &Key) -> Option<i64> {
        self.channels.get(name)?.own
    }

    /// Whether this node has yet to judge a time of a channel.
    pub(super) fn is_new(&self, name: &Key, time: i64) -> bool {
        let known = self.channels.get(name).copied().unwrap_or_default();
        time > known.cleared_at && !known.judged.is_some_and(|judged| judged.contains(time))
    }

    /// Whether a time only lies between those for which this node has left a channel alone. It may
    /// be that of another consumer, if the clocks differ.
    pub(super) fn may_hide(&self, name: &Key, time: i64) -> bool {
        self.channels.get(name).is_some_and(|known| known.is_left_alone && known.encloses(time))
    }

    /// The same if a later subscription has brought the channel, but not the messages since then.
    pub(super) fn may_hide_gap(&self, name: &Key, time: i64) -> bool {
        self.channels.get(name).is_some_and(|known| {
            let gap = known.lacks_before.map_or(0, |end| end.saturating_sub(time));
            gap > SAME_SUBSCRIPTION_NS && known.encloses(time)
        })
    }

    pub(super) fn set_own(&mut self, name: &Key, time: Option<i64>) {
        if self.own(name) != time {
            self.change(name, |known| known.own = time);
        }
    }

    pub(super) fn note_subscription(&mut self, name: &Key, time: i64) {
        self.set_own(name, Some(time));
        self.own_revision += 1;
    }

    pub(super) fn note_judged(&mut self, name: &Key, times: TimeRange) {
        self.change(name, |known| {
            known.judged = Some(known.judged.map_or(times, |judged| judged.joined(times)));
        });
    }

    pub(super) fn lacks_before(&self, name: &Key) -> Option<i64> {
        self.channels.get(name)?.lacks_before
    }

    pub(super) fn set_lacks_before(&mut self, name: &Key, time: Option<i64>) {
        if self.lacks_before(name) != time {
            self.change(name, |known| known.lacks_before = time);
            self.own_revision += 1;
        }
    }

    /// The times for which this node has left a channel alone, if it has.
    pub(super) fn left_alone_for(&self, name: &Key) -> Option<TimeRange> {
        self.channels.get(name).filter(|known| known.is_left_alone)?.judged
    }

    /// Makes the times of one channel new again.
    pub(super) fn forget_judged_of(&mut self, name: &Key) {
        self.change(name, |known| known.judged = None);
    }

    pub(super) fn set_left_alone(&mut self, name: &Key, is_left_alone: bool) {
        if self.channels.get(name).is_some_and(|known| known.is_left_alone != is_left_alone) {
            self.change(name, |known| known.is_left_alone = is_left_alone);
        }
    }

    /// Makes the times new again of each channel that a topic lacks without a reason. Returns
    /// whether there was such a channel.
    pub(super) fn forget_judged(&mut self, topic: &str, lacks: impl Fn(&Key) -> bool) -> bool {
        let revision = self.seen_revision;
        let from_first = self.channels.range_mut(Key::new(ProducerId::NAMES, topic, "")..);
        for (name, known) in from_first.take_while(|(name, _)| *name.topic == *topic) {
            if known.judged.is_some() && !known.is_left_alone && lacks(name) {
                known.judged = None;
                self.seen_revision += 1;
            }
        }
        self.seen_revision != revision
    }

    pub(super) fn note_cleared(&mut self, name: &Key, now_ns: i64) {
        self.change(name, |known| {
            // The clock of the node that has created the channel may be ahead.
            known.cleared_at = now_ns.max(known.last()).max(known.own.unwrap_or(0));
            known.judged = None;
            known.lacks_before = None;
        });
    }

    fn change(&mut self, name: &Key, change: impl FnOnce(&mut ChannelTimes)) {
        if self.channels.len() >= CHANNELS_MAX && !self.channels.contains_key(name) {
            return;
        }
        change(self.channels.entry(name.clone()).or_default());
        self.seen_revision += 1;
    }

    pub(super) fn was_created_alone(&self, topic: &str) -> bool {
        self.created_alone.contains(topic)
    }

    pub(super) fn note_created_alone(&mut self, topic: &Name) {
        self.created_alone.insert(topic.clone());
        self.own_revision += 1;
    }

    pub(super) fn forget_created_alone(&mut self) {
        if !self.created_alone.is_empty() {
            self.created_alone.clear();
            self.seen_revision += 1;
        }
    }

    /// Drops the entries of channels that are long gone. If the table fills up, the channels that
    /// exist come first.
    pub(super) fn sweep(&mut self, now_ns: i64, exists: impl Fn(&Key) -> bool) {
        let before = self.channels.len();
        let kept_for = if before > CHANNELS_MAX / 2 { 0 } else { GONE_KEPT_NS };
        self.channels
            .retain(|name, known| now_ns.saturating_sub(known.last()) < kept_for || exists(name));
        if self.channels.len() < before {
            self.seen_revision += 1;
        }
    }

    /// Its lines in the file of names.
    pub(in crate::catalogue) fn lines(&self) -> impl Iterator<Item = String> {
        let alone = self.created_alone.iter().map(|topic| format!("{ALONE_LINE}{topic}\n"));
        alone.chain(self.channels.iter().map(|(Key { topic, channel, .. }, known)| {
            let ChannelTimes { own, judged, cleared_at, lacks_before, is_left_alone } = known;
            let TimeRange { first, last } = judged.unwrap_or(TimeRange::at(0));
            let [own, lacks_before] = [own, lacks_before].map(|time| time.unwrap_or(0));
            let times = format!("{own}/{first}/{last}/{cleared_at}/{lacks_before}");
            format!("{CHANNEL_LINE}{topic}/{channel}/{times}/{is_left_alone}\n")
        }))
    }

    /// Whether a line of that file is one of these.
    pub(in crate::catalogue) fn has_line(line: &str) -> bool {
        line.starts_with(CHANNEL_LINE) || line.starts_with(ALONE_LINE)
    }

    /// Reads such a line, unless it makes no sense.
    pub(in crate::catalogue) fn read_line(&mut self, line: &str) {
        if let Some(topic) = line.strip_prefix(ALONE_LINE) {
            if is_valid_name(topic.as_bytes()) {
                self.created_alone.insert(Name::from(topic));
            }
        } else if let Some((name, known)) = line.strip_prefix(CHANNEL_LINE).and_then(parse_channel)
        {
            self.channels.insert(name, known);
        }
    }
}

fn parse_channel(text: &str) -> Option<(Key, ChannelTimes)> {
    let fields = Vec::from_iter(text.split('/'));
    let [topic, channel, own, first, last, cleared_at, lacks_before, is_left_alone] = fields[..]
    else {
        return None;
    };
    let name = Key::new(ProducerId::NAMES, topic, channel);
    let judged = TimeRange { first: first.parse().ok()?, last: last.parse().ok()? };
    let known = ChannelTimes {
        own: Some(own.parse().ok()?).filter(|time| *time != 0),
        judged: Some(judged).filter(|it| it.first != 0),
        cleared_at: cleared_at.parse().ok()?,
        lacks_before: Some(lacks_before.parse().ok()?).filter(|time| *time != 0),
        is_left_alone: is_left_alone.parse().ok()?,
    };
    (name.is_valid() && name.is_durable() && !channel.is_empty()).then_some((name, known))
}
