//! The parts of a topic: its own log, and the chapters that this process gives to consumers.

use grapevine_broker::{
    BoundFigures, ConsumerId, ConsumerSettings, Now, StoredTopic, Topic, Turn, Wakes, keep_bounds,
};
use grapevine_protocol::ChannelName;
use grapevine_replication::Chapter;
use grapevine_storage::MemoryDisk;

use super::{Hosted, Shell};
use crate::broker::names;

/// A chapter that consumers get, or still hold messages of.
pub(in crate::broker) struct Part {
    pub(in crate::broker) chapter: Chapter,
    pub(in crate::broker) stored: StoredTopic<MemoryDisk>,
    /// The figures of policies that the ledger knows.
    pub(in crate::broker) known: BoundFigures,
    /// Whether another node serves the chapter.
    pub(super) is_ceased: bool,
}

impl Part {
    /// A chapter that this node serves from here on.
    pub(super) fn new(chapter: Chapter, stored: StoredTopic<MemoryDisk>) -> Self {
        Self { chapter, stored, known: BoundFigures::default(), is_ceased: false }
    }
}

impl Hosted {
    /// The topic's own log, then its chapters.
    pub(in crate::broker) fn all_parts(&self) -> impl Iterator<Item = &StoredTopic<MemoryDisk>> {
        std::iter::once(&self.stored).chain(self.parts.iter().map(|part| &part.stored))
    }

    /// Runs `work` on the topic's own log, then on its chapters; without `all`, only on those that
    /// this node serves.
    pub(super) fn on_parts(
        &self,
        all: bool,
        mut work: impl FnMut(&mut Topic<MemoryDisk>, &mut Wakes),
    ) {
        let chapters = self.parts.iter().filter(|part| all || !part.is_ceased);
        for stored in std::iter::once(&self.stored).chain(chapters.map(|part| &part.stored)) {
            stored.touch();
            let mut wakes = Wakes::default();
            work(&mut stored.lock(), &mut wakes);
            wakes.wake();
        }
    }

    /// Runs a consumer's turn with the locks of all parts.
    pub(super) fn turn<R>(
        &self,
        now: Now,
        answers: impl FnOnce(&mut Turn<'_, MemoryDisk>) -> R,
    ) -> R {
        self.stored.touch();
        self.parts.iter().for_each(|part| part.stored.touch());
        let mut wakes = Wakes::default();
        let result = {
            let mut core = self.stored.lock();
            let mut locked: Vec<_> = self.parts.iter().map(|part| part.stored.lock()).collect();
            let chapters = locked.iter_mut().zip(&self.parts);
            let chapters = chapters.map(|(core, part)| (&mut **core, !part.is_ceased)).collect();
            let (core, has_chapters, wakes) = (&mut *core, self.has_chapters, &mut wakes);
            answers(&mut Turn { core, has_chapters, chapters, now, wakes })
        };
        wakes.wake();
        result
    }

    /// Drops messages that are too old or too many from the parts that this node serves.
    pub(super) fn keep_bounds(&self, now: Now) {
        if !self.has_chapters || !self.stored.lock().is_bounded() {
            return;
        }
        let mut core = self.stored.lock();
        let served = self.parts.iter().filter(|part| !part.is_ceased);
        let mut locked: Vec<_> = served.map(|part| part.stored.lock()).collect();
        let chapters = locked.iter_mut().map(|chapter| &mut **chapter);
        let mut parts: Vec<_> = std::iter::once(&mut *core).chain(chapters).collect();
        // The next pull meets the same error and reports it.
        let _ = keep_bounds(&mut parts, now);
    }

    pub(super) fn part(&mut self, chapter: &Chapter) -> Option<&mut Part> {
        self.parts.iter_mut().find(|part| part.chapter == *chapter)
    }
}

/// Adds a consumer to a chapter that has its channel.
fn subscribe(stored: &StoredTopic<MemoryDisk>, channel: &ChannelName, consumer: ConsumerSettings) {
    let mut core = stored.lock();
    if core.has_channel(channel) && !core.has_consumer(channel, consumer.id) {
        core.subscribe(channel, consumer).ok();
    }
}

impl Shell {
    /// Gives a chapter to the consumers of its topic.
    pub(super) fn attach(&mut self, topic: u32, part: Part, now: Now) {
        let Some(hosted) = self.topics.get(&topic) else { return };
        let consumers: Vec<(u64, u32)> = hosted.consumers.iter().map(|(&a, &b)| (a, b)).collect();
        for (conn, channel) in consumers {
            let consumer = self.consumer(conn);
            consumer.signal.wake();
            subscribe(&part.stored, &names::channel(channel), consumer);
        }
        let Some(hosted) = self.topics.get_mut(&topic) else { return };
        {
            let (core, mut chapter) = (hosted.stored.lock(), part.stored.lock());
            chapter.pause_like(&core, now, &mut Wakes::default());
            chapter.obey_like(&core);
        }
        hosted.parts.push(part);
        hosted
            .parts
            .sort_by(|a, b| (a.chapter.epoch, &a.chapter).cmp(&(b.chapter.epoch, &b.chapter)));
    }

    /// Adds a consumer to the chapters of its topic.
    pub(super) fn subscribe_to_chapters(&mut self, topic: u32, channel: u32, conn: u64) {
        let Some(hosted) = self.topics.get(&topic) else { return };
        for part in &hosted.parts {
            subscribe(&part.stored, &names::channel(channel), self.consumer(conn));
        }
        if let Some(hosted) = self.topics.get_mut(&topic) {
            hosted.consumers.insert(conn, channel);
        }
    }

    /// Takes a chapter away from consumers.
    pub(super) fn detach(&mut self, chapter: &Chapter) -> Option<Part> {
        let hosted = self.topics.values_mut();
        let mut all = hosted.filter_map(|hosted| {
            let at = hosted.parts.iter().position(|part| part.chapter == *chapter)?;
            let part = hosted.parts.remove(at);
            let mut wakes = Wakes::default();
            part.stored.lock().wake_holders(&mut wakes);
            wakes.wake();
            Some(part)
        });
        all.next()
    }

    /// Removes a consumer from all parts of its topic.
    pub(super) fn unsubscribe_from_all(&mut self, topic: u32, channel: &str, conn: u64) {
        if let Some(hosted) = self.topics.get_mut(&topic) {
            hosted.consumers.remove(&conn);
            hosted.on_parts(true, |core, wakes| {
                core.unsubscribe(channel, ConsumerId(conn), wakes);
            });
        }
    }
}
