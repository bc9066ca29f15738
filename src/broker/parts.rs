//! Bounds of a queue that has several parts: a topic's own log, and its chapters.
//!
//! A message that a policy drops from a chapter counts as finished. So other nodes learn of it like
//! of any finished message.

use std::collections::BTreeSet;
use std::io;

use grapevine_protocol::ChannelName;
use grapevine_storage::Disk;

use crate::Topic;
use crate::bounds::{BoundFigures, Dropped, Waiting};
use crate::clock::Now;
use crate::policy::Rules;

/// Messages that wait in the older and newer parts of a channel.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Beside {
    pub(crate) older: Waiting,
    pub(crate) newer: Waiting,
}

/// Drops messages that are too old or too many. `parts`: the topic's own log, then its chapters,
/// the oldest first.
///
/// # Errors
///
/// When a log cannot be read.
pub fn keep_bounds<D: Disk>(parts: &mut [&mut Topic<D>], now: Now) -> io::Result<()> {
    weigh(parts, None);
    parts.iter_mut().try_for_each(|part| part.drop_excess(now).map(drop))
}

/// Tells each part what waits in the others, so that all together keep to one bound. `only`: for
/// this channel, else for all.
pub(crate) fn weigh<D: Disk>(parts: &mut [&mut Topic<D>], only: Option<&str>) {
    let names = parts.iter().flat_map(|part| part.channels.keys());
    let names = names.filter(|name| only.is_none_or(|only| only == &***name));
    let names: BTreeSet<ChannelName> = names.cloned().collect();
    for name in names {
        let unread = |part: &&mut Topic<D>| {
            let channel = part.channels.get(&name);
            channel.map_or(Waiting::default(), |channel| channel.unread(part.released))
        };
        let each: Vec<Waiting> = parts.iter().map(unread).collect();
        let (mut older, mut newer) = (Waiting::default(), Waiting::default());
        for (part, own) in parts.iter_mut().zip(&each) {
            if let Some(channel) = part.channels.get_mut(&name) {
                channel.beside.older = older;
            }
            older = older.and(*own);
        }
        for (part, own) in parts.iter_mut().zip(&each).rev() {
            if let Some(channel) = part.channels.get_mut(&name) {
                channel.beside.newer = newer;
            }
            newer = newer.and(*own);
        }
    }
    let has_lost = parts.iter().any(|part| part.has_lost());
    if let Some(whole) = parts.first_mut() {
        whole.bounds.has_lost_elsewhere = has_lost;
    }
}

impl<D: Disk> Topic<D> {
    /// Takes over the policies of `whole`, the topic of this chapter, for the channels. Rules of
    /// the topic itself do not apply, because other nodes also decide which messages stay.
    pub fn obey_like(&mut self, whole: &Self) {
        self.set_policies(&whole.bounds.policies);
        self.bounds.rules = Rules::default();
    }
}

impl BoundFigures {
    /// Adds the figures of another part.
    pub fn add(&mut self, more: &Self) {
        self.rejected += more.rejected;
        self.topic.add(more.topic);
        for (name, dropped) in &more.channels {
            match self.channels.iter_mut().find(|(known, _)| known == name) {
                Some((_, sum)) => sum.add(*dropped),
                None => self.channels.push((name.clone(), *dropped)),
            }
        }
        for (name, count) in &more.dead {
            match self.dead.iter_mut().find(|(known, _)| known == name) {
                Some((_, sum)) => *sum += count,
                None => self.dead.push((name.clone(), *count)),
            }
        }
    }
}

impl Dropped {
    pub(crate) const fn add(&mut self, more: Self) {
        self.overflow += more.overflow;
        self.expired += more.expired;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use grapevine_storage::{Batch, MemoryDisk};

    use super::*;
    use crate::edge_tests::{BY, NOW, channel, consumer, drain, publish, topic_named};
    use crate::{IdSource, Overflow, Pattern, Policies, Policy, Wakes};

    #[test]
    fn the_parts_of_a_topic_keep_one_bound_and_the_oldest_messages_go_first() {
        for overflow in [Overflow::Reject, Overflow::DropOldest] {
            let rules =
                Rules { max_messages: Some(5), overflow: Some(overflow), ..Rules::default() };
            let pattern = Pattern::new("*").expect("valid");
            let policy = Policy { topic: pattern, channel: None, rules };
            let mut whole = topic_named("t", &MemoryDisk::default(), 100);
            whole.set_policies(&Arc::new(Policies::new(vec![policy])));
            let ids = IdSource::new(1, 0);
            let mut parts = [(); 2].map(|()| topic_named("t", &MemoryDisk::default(), 100));
            for part in parts.iter_mut().chain([&mut whole]) {
                channel(part, "c");
                consumer(part, "c", BY, 10);
            }
            parts.iter_mut().for_each(|part| part.obey_like(&whole));
            publish(&mut whole, &ids, &["0"], 0);
            publish(&mut parts[0], &ids, &["1", "2", "3"], 0);
            let [old, new] = &mut parts;
            keep_bounds(&mut [&mut whole, old, new], NOW).expect("reads");
            let mut batch = Batch::new();
            batch.push(b"4", 0);
            batch.push(b"5", 0);
            let published = new.publish(&mut batch, &ids, NOW, &mut Wakes::default());
            keep_bounds(&mut [&mut whole, old, new], NOW).expect("reads");
            let left = [&mut whole, old, new].map(|part| drain(part, "c", NOW).len());
            match overflow {
                Overflow::Reject => assert!(published.is_err() && left == [1, 3, 0], "{left:?}"),
                Overflow::DropOldest => assert!(published.is_ok() && left == [0, 3, 2], "{left:?}"),
            }
        }
    }
}
