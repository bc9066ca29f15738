//! A topic that is one chapter of a larger topic, with copies on other nodes.
//!
//! The log may get records from these copies, and channels learn what was finished there. A
//! consumer gets messages from several chapters, and its RDY limits the sum.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{Cursor, Disk, Ranges, Span, TopicFiles, Tries};

use crate::clock::Now;
use crate::latency::Latency;
use crate::topic::{Topic, Wakes, deferred_between};
use crate::{Channel, ConsumerId, FileOptions, Settings, StoredTopic};

/// Size of a chapter, in segments, after which the next one begins. It limits the disk space that
/// one unfinished message keeps in use.
pub const CHAPTER_SEGMENTS_MAX: u64 = 8;

/// What is known of a chapter that a node serves.
#[derive(Clone, Copy, Debug)]
pub struct KnownChapter<'a> {
    /// The channels that get it, and what each has finished, here or at other nodes.
    pub channels: &'a BTreeMap<ChannelName, Ranges>,
    /// Whether finished messages must stay: a channel may come that was made elsewhere, and gets
    /// them all.
    pub is_early: bool,
    /// Earlier deliveries of unfinished messages, if known.
    pub tries: Option<&'a BTreeMap<ChannelName, Tries>>,
}

impl<'a> KnownChapter<'a> {
    /// The channels that were not deleted. A deleted one has finished every number there is.
    pub fn live(&self) -> impl Iterator<Item = &'a ChannelName> {
        let all = Ranges::all();
        self.channels.iter().filter(move |(_, done)| **done != all).map(|(channel, _)| channel)
    }
}

impl<D: Disk> Topic<D> {
    /// Appends records of another copy, and releases them to the channels.
    ///
    /// # Errors
    ///
    /// As [`Log::append_span`](grapevine_storage::Log::append_span).
    pub fn append_span(
        &mut self,
        span: Span,
        bytes: &[u8],
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        let first = span.first.max(self.log.end());
        self.log.append_span(span, bytes)?;
        self.deferred_unreleased.extend(deferred_between(&mut self.log, first, now)?);
        self.release(now, wakes);
        Ok(())
    }

    /// See [`Log::read_span`](grapevine_storage::Log::read_span).
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn read_span(
        &mut self,
        from: Cursor,
        bytes_max: usize,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        self.log.read_span(from, bytes_max, bytes)
    }

    /// The messages that a channel has finished, here or elsewhere; `None` without such a channel.
    pub fn finished(&self, channel: &str) -> Option<Ranges> {
        let channel = self.channels.get(channel)?;
        let jumps = channel.jumps.iter().map(|jump| (jump.at, jump.to.seq));
        let passed: Ranges = jumps.chain([(0, channel.next.seq)]).collect();
        let held = channel.held.iter().filter(|(_, held)| !held.is_side);
        let mut held: Vec<u64> = held.map(|(_, held)| held.cursor.seq).collect();
        held.sort_unstable();
        let mut done = passed.without(&held.into_iter().map(|seq| (seq, seq + 1)).collect());
        if let Some(elsewhere) = &channel.elsewhere {
            done.union(elsewhere);
        }
        Some(done)
    }

    /// Creates a channel that gets all messages, earlier ones included. Returns whether the channel
    /// is new.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn create_channel_from_start(
        &mut self,
        channel: &ChannelName,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<bool> {
        if self.is_exiting || self.channels.contains_key(channel) {
            return Ok(false);
        }
        let (start, released) = (self.log.start(), self.released);
        let latency = self.settings.latency_window.map(|window| Latency::new(window, now.mono));
        let mut created = Channel::new(start, latency);
        created.rules = self.rules_for(channel);
        created.message_count = released.seq.saturating_sub(start.seq);
        for publish in deferred_between(&mut self.log, start, now)? {
            if publish.held.cursor.seq < released.seq {
                created.deferred_ahead += 1;
                created.defer(publish.held, publish.due);
            }
        }
        self.next_due = self.next_due.min(created.next_due);
        self.channels.insert(channel.clone(), created);
        self.is_dirty = true;
        self.release(now, wakes);
        Ok(true)
    }

    /// Takes over what is paused in `whole`, the topic that this is a chapter of.
    pub fn pause_like(&mut self, whole: &Self, now: Now, wakes: &mut Wakes) {
        self.set_paused(whole.is_paused, now, wakes);
        for (name, channel) in &mut self.channels {
            let is_paused = whole.channels.get(name).is_some_and(|known| known.is_paused);
            if channel.is_paused != is_paused {
                channel.is_paused = is_paused;
                channel.write_whole();
            }
        }
    }

    /// Whether a consumer has a message of this topic in hand.
    pub fn has_in_flight(&self) -> bool {
        // Dead letters are in flight without a consumer.
        let is_held = |channel: &Channel| channel.held.in_flight().len() > channel.dying.len();
        self.channels.values().any(is_held)
    }

    /// Wakes the consumers that hold messages of this topic. After it is detached, they have room
    /// for other messages.
    pub fn wake_holders(&self, wakes: &mut Wakes) {
        let consumers = self.channels.values().flat_map(|channel| channel.consumers.values());
        let holders = consumers.filter(|consumer| consumer.in_flight > 0);
        holders.for_each(|consumer| wakes.push(&consumer.signal));
    }

    /// Whether a connection is subscribed.
    pub fn has_consumer(&self, channel: &str, consumer: ConsumerId) -> bool {
        let channel = self.channels.get(channel);
        channel.is_some_and(|channel| channel.consumers.contains_key(&consumer))
    }

    /// Notes messages that a channel has finished at other nodes. These are not delivered any more,
    /// but consumers may still finish those in flight.
    pub fn finish_elsewhere(&mut self, channel: &str, done: &Ranges) {
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.elsewhere.get_or_insert_default().union(done);
        }
    }

    /// Keeps the files of finished messages. A channel that was created at another node may need
    /// them all.
    pub const fn keep_finished(&mut self) {
        self.keeps_finished = true;
    }

    /// The RDY of a consumer, and its number of messages in flight from this topic.
    pub fn load_of(&self, channel: &str, consumer: ConsumerId) -> (u64, u64) {
        let consumer = self.channels.get(channel).and_then(|c| c.consumers.get(&consumer));
        consumer.map_or((0, 0), |consumer| (consumer.rdy, consumer.in_flight))
    }

    /// Sets the RDY of a consumer, and its number of messages in flight from other chapters.
    pub fn share(&mut self, channel: &str, consumer: ConsumerId, rdy: u64, elsewhere: u64) {
        if let Some(channel) = self.channels.get_mut(channel)
            && let Some(consumer) = channel.consumers.get_mut(&consumer)
        {
            (consumer.rdy, consumer.elsewhere) = (rdy, elsewhere);
        }
    }
}

impl Channel {
    /// Whether a message of the topic's log was finished at another node.
    pub(crate) fn is_finished_elsewhere(&self, cursor: Cursor) -> bool {
        self.elsewhere.as_ref().is_some_and(|done| done.contains(cursor.seq))
    }

    /// Number of messages that were finished at other nodes before their delivery here.
    pub(crate) fn finished_ahead(&self, released: Cursor) -> u64 {
        self.elsewhere.as_ref().map_or(0, |done| done.count(self.next.seq, released.seq))
    }
}

impl<D: Disk> StoredTopic<D> {
    /// Begins a chapter in an empty directory, for all channels that the topic has now.
    ///
    /// # Errors
    ///
    /// The log cannot be opened.
    pub fn create_chapter(
        name: TopicName,
        files: TopicFiles<D>,
        options: FileOptions,
        settings: Arc<Settings>,
        channels: &[ChannelName],
        now: Now,
    ) -> io::Result<Self> {
        let chapter = Self::create(name, files, options, settings)?.as_chapter();
        let (mut core, mut wakes) = (chapter.lock(), Wakes::default());
        for channel in channels {
            core.create_channel(channel, now, &mut wakes);
        }
        if channels.iter().all(|channel| channel.is_ephemeral()) {
            core.keep_finished();
        }
        drop(core);
        Ok(chapter)
    }

    /// Makes this a chapter: before a file of finished messages goes, it is on the device that they
    /// are finished. Other nodes may still have them, and would send them back.
    #[must_use]
    pub fn as_chapter(mut self) -> Self {
        self.is_chapter = true;
        self
    }

    /// Takes channels that are new here, and messages that were finished elsewhere.
    ///
    /// # Errors
    ///
    /// When the log cannot be read for a new channel. The others are taken.
    pub fn learn(&self, known: KnownChapter<'_>, now: Now, wakes: &mut Wakes) -> io::Result<()> {
        let (mut core, mut result, all) = (self.lock(), Ok(()), Ranges::all());
        if known.is_early {
            core.keep_finished();
        }
        for (channel, done) in known.channels {
            if *done == all {
                core.delete_channel(channel);
                continue;
            }
            let created = core.create_channel_from_start(channel, now, wakes);
            result = result.and(created.map(|_| ()));
            core.finish_elsewhere(channel, done);
        }
        for (channel, tries) in known.tries.into_iter().flatten() {
            core.remember_tries(channel, tries);
        }
        drop(core);
        self.touch();
        result
    }

    /// What each channel has finished. Ephemeral ones are left out.
    pub fn finished(&self) -> Vec<(ChannelName, Ranges)> {
        let core = self.lock();
        let lasting = core.channel_names().filter(|channel| !channel.is_ephemeral());
        lasting.filter_map(|name| Some((name.clone(), core.finished(name)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_protocol::Moment;
    use grapevine_storage::{Batch, Log, LogOptions, MemoryDisk, Mode, Try};

    use super::*;
    use crate::{ConsumerSettings, Delivery, IdSource, Locality, PullLimits, Signal};

    const BY: ConsumerId = ConsumerId(1);
    const NOW: Now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };

    struct Quiet;

    impl Signal for Quiet {
        fn wake(&self) {}
        fn close(&self) {}
    }

    fn topic() -> Topic<MemoryDisk> {
        let options =
            LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 500, cache: Arc::default() };
        let settings = Settings {
            mem_queue_size: 100,
            msg_timeout_max: Duration::from_secs(900),
            channel_consumers_max: 0,
            latency_window: None,
            clock_steps: Default::default(),
        };
        let log = Log::open(MemoryDisk::default(), options).unwrap().0;
        let mut topic = Topic::new(TopicName::new("t").unwrap(), log, Arc::new(settings));
        topic.create_channel(&ChannelName::new("c").unwrap(), NOW, &mut Wakes::default());
        let consumer = ConsumerSettings {
            id: BY,
            signal: Arc::new(Quiet),
            msg_timeout: Duration::from_secs(60),
            sample_rate: 0,
            locality: Locality::Global,
            seed: 1,
        };
        topic.subscribe("c", consumer).unwrap();
        topic.set_ready("c", BY, 100);
        topic
    }

    fn publish(topic: &mut Topic<MemoryDisk>, bodies: std::ops::Range<u32>) {
        let mut batch = Batch::new();
        bodies.for_each(|i| batch.push(i.to_string().as_bytes(), 0));
        let ids = IdSource::new(1, topic.end().seq << 16);
        topic.publish(&mut batch, &ids, NOW, &mut Wakes::default()).unwrap();
    }

    fn pull(topic: &mut Topic<MemoryDisk>, messages_max: u64) -> Vec<(u64, String)> {
        let (mut got, limits) = (Vec::new(), PullLimits { messages_max, bytes_max: 1 << 20 });
        let mut deliver = |message: Delivery<'_>| {
            got.push((message.id, String::from_utf8_lossy(message.body).into_owned()));
        };
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut deliver).unwrap();
        got
    }

    fn bodies(got: &[(u64, String)]) -> Vec<&str> {
        got.iter().map(|(_, body)| body.as_str()).collect()
    }

    #[test]
    fn what_was_finished_elsewhere_does_not_come_and_counts_as_finished() {
        let mut topic = topic();
        publish(&mut topic, 0..10);
        let got = pull(&mut topic, 3);
        assert_eq!(bodies(&got), ["0", "1", "2"]);
        topic.finish("c", BY, got[1].0, NOW).unwrap();
        assert_eq!(topic.finished("c").unwrap(), [(1, 2)].into_iter().collect());

        topic.finish_elsewhere("c", &[(2, 5), (8, 9)].into_iter().collect());
        let stats = topic.stats(NOW, &|_| true);
        assert_eq!(stats.channels[0].depth, 4, "5, 6, 7 and 9");
        for (id, _) in [&got[0], &got[2]] {
            topic.requeue("c", BY, *id, Duration::ZERO, NOW, &mut Wakes::default()).unwrap();
        }
        let rest = pull(&mut topic, 100);
        let mut rest = bodies(&rest);
        rest.sort_unstable();
        assert_eq!(rest, ["0", "5", "6", "7", "9"]);
        let done = topic.finished("c").unwrap();
        assert_eq!(done, [(1, 5), (8, 9)].into_iter().collect());
    }

    #[test]
    fn records_of_another_copy_come_to_consumers_like_published_ones() {
        let (mut writer, mut copy) = (topic(), topic());
        publish(&mut writer, 0..3);
        let later = NOW.wall + 5_000_000_000;
        let mut batch = Batch::new();
        batch.push(b"later", later);
        writer.publish(&mut batch, &IdSource::new(1, 9 << 16), NOW, &mut Wakes::default()).unwrap();
        let mut bytes = Vec::new();
        while let Some(span) = writer.read_span(copy.end(), 60, &mut bytes).unwrap() {
            copy.append_span(span, &bytes, NOW, &mut Wakes::default()).unwrap();
            bytes.clear();
        }
        assert_eq!(pull(&mut copy, 100), pull(&mut writer, 100));
        assert_eq!(copy.stats(NOW, &|_| true).channels[0].deferred_count, 1);
    }

    #[test]
    fn a_channel_from_the_start_gets_what_others_had_before() {
        let mut topic = topic();
        publish(&mut topic, 0..5);
        assert_eq!(pull(&mut topic, 3).len(), 3);
        let late = ChannelName::new("late").unwrap();
        for is_new in [true, false] {
            let created = topic.create_channel_from_start(&late, NOW, &mut Wakes::default());
            assert_eq!(created.unwrap(), is_new);
        }
        publish(&mut topic, 5..7);
        let depths = topic.stats(NOW, &|_| true).channels;
        assert_eq!(depths.iter().map(|channel| channel.depth).collect::<Vec<_>>(), [4, 7]);
        assert!(topic.has_consumer("c", BY) && !topic.has_consumer("late", BY));
    }

    #[test]
    fn what_is_left_of_an_old_chapter_goes_on_in_another() {
        let (mut old, mut new, mut wakes) = (topic(), topic(), Wakes::default());
        for chapter in [&mut old, &mut new] {
            chapter.create_channel(&ChannelName::new("d").unwrap(), NOW, &mut wakes);
        }
        publish(&mut old, 0..3);
        publish(&mut new, 7..8);
        let got = pull(&mut old, 3);
        assert!(old.take_leftovers(NOW).unwrap().is_none(), "a consumer has them");
        for done in [got[0].0, got[2].0] {
            old.finish("c", BY, done, NOW).unwrap();
        }
        old.requeue("c", BY, got[1].0, Duration::ZERO, NOW, &mut wakes).unwrap();
        let mut left = old.take_leftovers(NOW).unwrap().unwrap();
        assert_eq!((left.len(), pull(&mut old, 100).len()), (3, 0), "d has finished none");

        let ids = IdSource::new(2, 0);
        new.publish_leftovers(&mut left, &ids, NOW, &mut wakes).unwrap();
        let stats = new.stats(NOW, &|_| true);
        assert_eq!((stats.message_count, stats.channels[1].depth), (1, 4));
        let rest = pull(&mut new, 100);
        assert_eq!((bodies(&rest), rest[1].0), (vec!["7", "1"], got[1].0));
        assert_eq!(new.tries("c", NOW).values().next().unwrap().attempts, 2);
        old.finish_all();
        assert_eq!(old.finished("d").unwrap(), Ranges::below(3));
    }

    #[test]
    fn another_node_goes_on_counting_and_waiting() {
        let (mut before, mut next) = (topic(), topic());
        publish(&mut before, 0..3);
        publish(&mut next, 0..3);
        let (got, delay) = (pull(&mut before, 3), Duration::from_secs(60));
        for (message, delay) in [(0, Duration::ZERO), (1, delay)] {
            let (id, wakes) = (got[message].0, &mut Wakes::default());
            before.requeue("c", BY, id, delay, NOW, wakes).unwrap();
        }
        next.remember_tries("c", &before.tries("c", NOW));
        assert_eq!(bodies(&pull(&mut next, 100)), ["0", "2"]);
        let due = NOW.wall + delay.as_nanos() as i64;
        let tries = [(0, Try { attempts: 2, due: 0 }), (1, Try { attempts: 1, due })];
        assert_eq!(next.tries("c", NOW), tries.into());
    }

    #[test]
    fn a_chapter_is_paused_like_its_topic() {
        let (mut whole, mut chapter, mut wakes) = (topic(), topic(), Wakes::default());
        publish(&mut chapter, 0..3);
        for is_paused in [true, false] {
            whole.set_channel_paused("c", is_paused, &mut wakes);
            chapter.pause_like(&whole, NOW, &mut wakes);
            assert_eq!(pull(&mut chapter, 100).is_empty(), is_paused);
        }
        whole.set_paused(true, NOW, &mut wakes);
        chapter.pause_like(&whole, NOW, &mut wakes);
        publish(&mut chapter, 3..5);
        assert_eq!(pull(&mut chapter, 100), []);
    }

    #[test]
    fn the_rdy_of_a_consumer_counts_for_all_chapters() {
        let mut topic = topic();
        publish(&mut topic, 0..10);
        topic.share("c", BY, 5, 3);
        assert_eq!(pull(&mut topic, 100).len(), 2);
        assert_eq!(topic.load_of("c", BY), (5, 2));
        topic.share("c", BY, 5, 0);
        assert_eq!(pull(&mut topic, 100).len(), 3);
    }
}
