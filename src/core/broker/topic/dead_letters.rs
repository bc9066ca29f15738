//! Dead letters: messages that were delivered too often, rejected, or given up.
//!
//! A message that has used up its attempts is set aside: it is in flight without a consumer. The
//! owner first stores it in another topic, and then calls [`Topic::finish_dead_letter`]. After a
//! crash in between, the message is set aside again. It may be stored twice, but it is never lost.
//!
//! An ephemeral channel drops such a message instead, because nothing of the channel may outlive
//! its last consumer.

use std::io;
use std::ops::ControlFlow;

use grapevine_protocol::{ChannelName, DEAD_SUFFIX, TopicName};
use grapevine_storage::{Disk, LogId, Position, Record, StoredMessage};

use crate::dead_cause::{DeadCause, DeadReason};
use crate::topic::Topic;
use crate::topic::failover::find_record;
use crate::{ConsumerId, Wakes};

/// Stands for the consumer of messages that are set aside. No connection has this id.
pub(crate) const NO_CONSUMER: ConsumerId = ConsumerId(u64::MAX);

/// The most dead letters that are read at a time, and the body bytes after which reading stops.
pub(crate) const DEAD_LETTERS_MAX: usize = 256;
const DEAD_LETTER_BYTES_MAX: usize = 4 << 20;

/// The suffix of ephemeral names. Dead-letter topics are durable, so their names leave it out.
const EPHEMERAL_SUFFIX: &str = "#ephemeral";

/// A message that its channel gives up.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DeadLetter {
    /// The channel that gives the message up.
    pub channel: ChannelName,
    /// The message, with the id that it has in the original topic.
    pub message: StoredMessage<'static>,
    /// Number of deliveries.
    pub attempts: u16,
    /// Who or what has made it a dead letter.
    pub reason: DeadReason,
    /// The text of the worker or the operator, or nothing.
    pub detail: String,
}

/// The topic for the dead letters of a channel: `<topic>.<channel>.dead`.
///
/// If the channel's name has a dot, a hash is added, because `a.b` and `c` would otherwise share a
/// topic with `a` and `b.c`. Names have at most 64 characters, so a longer one is truncated and
/// gets the hash too.
pub fn dead_topic(topic: &TopicName, channel: &ChannelName) -> TopicName {
    let plain = |name: &str| name.trim_end_matches(EPHEMERAL_SUFFIX).to_owned();
    let topic = plain(topic);
    let channel = plain(channel);
    let whole = format!("{topic}.{channel}");
    if !channel.contains('.')
        && let Ok(name) = TopicName::new(format!("{whole}{DEAD_SUFFIX}"))
    {
        return name;
    }
    // FNV-1a with 32 bits. Stored topics have it in their names, so it cannot change.
    let hash = format!("{topic}/{channel}")
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let kept = &whole[..whole.len().min(KEPT_CHARS)];
    let name = TopicName::new(format!("{kept}-{hash:08x}{DEAD_SUFFIX}"));
    name.expect("names have ASCII characters, and this one has 64 at most")
}

/// Characters left for the names: 64 without the hash and the suffix.
const KEPT_CHARS: usize = 64 - 9 - DEAD_SUFFIX.len();

impl<D: Disk> Topic<D> {
    /// Whether [`dead_letters`](Self::dead_letters) would return any. This does no I/O.
    pub fn has_dead_letters(&mut self) -> bool {
        self.channels.values_mut().any(|channel| channel.exhausted().next().is_some())
    }

    /// Reads the messages to store as dead letters. Each call returns the same ones until
    /// [`finish_dead_letter`](Self::finish_dead_letter) is called.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn dead_letters(&mut self) -> io::Result<Vec<DeadLetter>> {
        let mut letters = Vec::new();
        self.drop_exhausted_of_ephemeral_channels();
        // Each channel has its share, because the letters of one may be stuck at a full topic.
        let with_letters = self.channels.values_mut().filter_map(|it| it.exhausted().next());
        let shares = with_letters.count().max(1);
        let count_max = (DEAD_LETTERS_MAX / shares).max(1);
        for (name, channel) in &mut self.channels {
            let mut bytes = 0;
            let exhausted = channel.exhausted().map(|(it, cause)| (it.clone(), cause.clone()));
            for (pending, cause) in Vec::from_iter(exhausted.take(count_max)) {
                if letters.len() == DEAD_LETTERS_MAX || bytes > DEAD_LETTER_BYTES_MAX / shares {
                    break;
                }
                match self.logs.message_to_move(&pending)? {
                    Some(message) => {
                        bytes += message.body.len();
                        letters.push(DeadLetter {
                            channel: name.clone(),
                            message,
                            attempts: pending.attempts(),
                            reason: cause.reason(),
                            detail: cause.detail().to_owned(),
                        });
                    }
                    None if self.logs.waits_at(&pending) => {}
                    // No reachable node can repair the record, so its key might wait for ever.
                    None if self.logs.may_repair(&pending) => {
                        if channel.free_key_of_dead_letter(&pending) {
                            self.freed.push(name.clone());
                        }
                    }
                    // The record is damaged, so the message could not be delivered either.
                    None => {
                        channel.finish_dead_letter(pending.id);
                        self.freed.push(name.clone());
                    }
                }
            }
        }
        Ok(letters)
    }

    /// Finishes the messages that ephemeral channels have set aside.
    fn drop_exhausted_of_ephemeral_channels(&mut self) {
        for (name, channel) in self.channels.iter_mut().filter(|(name, _)| name.is_ephemeral()) {
            loop {
                let ids = Vec::from_iter(channel.exhausted().map(|(pending, _)| pending.id));
                if ids.is_empty() {
                    break;
                }
                for id in ids {
                    channel.finish_dead_letter(id);
                }
                self.freed.push(name.clone());
            }
        }
    }

    /// Finishes a message that is stored as a dead letter.
    pub fn finish_dead_letter(&mut self, channel: &str, id: u64) {
        if let Some(found) = self.channels.get_mut(channel) {
            found.finish_dead_letter(id);
            self.note_free_key(channel);
        }
    }

    /// Sets a message in flight aside as a dead letter, because its worker has rejected it. Returns
    /// whether the channel has that message in flight. The consumer may still answer it.
    pub fn reject(&mut self, channel: &str, id: u64, detail: &str, wakes: &mut Wakes) -> bool {
        let Some(channel) = self.channels.get_mut(channel) else { return false };
        let is_found = channel.reject(id, DeadCause::new(DeadReason::Rejected, detail));
        channel.wake_for_free_keys(wakes);
        is_found
    }

    /// Sets a message aside as a dead letter, on an operator's request. Returns whether the channel
    /// has that message in flight, requeued, deferred or in a key queue.
    pub fn give_up(&mut self, channel: &str, id: u64, detail: &str, wakes: &mut Wakes) -> bool {
        let Some(channel) = self.channels.get_mut(channel) else { return false };
        let is_found = channel.give_up(id, DeadCause::new(DeadReason::GivenUp, detail), wakes);
        channel.wake_for_free_keys(wakes);
        is_found
    }

    /// As [`give_up`](Self::give_up), for the record at `position`. Returns whether the channel has
    /// yet to read it.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn give_up_unread(
        &mut self,
        channel: &str,
        log_id: LogId,
        position: Position,
        detail: &str,
    ) -> io::Result<bool> {
        let Some(channel) = self.channels.get_mut(channel) else { return Ok(false) };
        let Some(log) = self.logs.get_mut(log_id) else { return Ok(false) };
        let mut is_found = false;
        log.records.read_one(position, &mut |record| {
            let cause = DeadCause::new(DeadReason::GivenUp, detail);
            is_found = channel.give_up_unread(log_id, &record, cause);
        })?;
        Ok(is_found)
    }

    /// Reads up to `count` of the oldest messages of the topic's backlog, all from one log. Returns
    /// them and where they end. To continue, pass the end that the last call returned as `from`.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn read_backlog(
        &mut self,
        from: Option<BacklogEnd>,
        count: usize,
    ) -> io::Result<(Vec<StoredMessage<'static>>, BacklogEnd)> {
        let mut log_ids = self.logs.with_backlog();
        let done = from.and_then(|from| log_ids.iter().position(|&id| id == from.log_id));
        log_ids.drain(..done.unwrap_or(0));
        let mut letters = Vec::new();
        let mut bytes = 0;
        let mut end = from.unwrap_or_default();
        for id in log_ids {
            let Some(log) = self.logs.get_mut(id).filter(|_| letters.is_empty()) else { break };
            let first = if end.log_id == id {
                end.position.max(log.high_watermark)
            } else {
                log.high_watermark
            };
            // The caller drops everything before the returned end, so the read must stop at damaged
            // records that may still be repaired.
            let chapter = log.chapter.as_ref();
            let awaited =
                chapter.map(|it| log.records.skipped().without(&it.given_up)).unwrap_or_default();
            let gap = awaited.iter().find(|(_, until)| *until > first.seq);
            log.records.read_gapless(
                first,
                gap.map_or(u64::MAX, |(from, _)| from),
                &mut |record: Record<'_>| {
                    // A letter that is stored again is no deferred publish.
                    let letter = StoredMessage { deliver_at: 0, ..record.message() };
                    letters.push(letter.into_owned());
                    bytes += record.body.len();
                    end = BacklogEnd { log_id: id, position: record.next };
                    match letters.len() < count.min(DEAD_LETTERS_MAX)
                        && bytes < DEAD_LETTER_BYTES_MAX
                    {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(()),
                    }
                },
            )?;
        }
        Ok((letters, end))
    }

    /// Drops the backlog of one log up to the given end, if no channel consumes the topic yet.
    /// Returns whether it did.
    pub fn drop_backlog_before(&mut self, BacklogEnd { log_id: id, position }: BacklogEnd) -> bool {
        let log = self.logs.get(id).filter(|log| self.waits_for_channel() && log.backlog() > 0);
        let may_drop =
            log.is_some_and(|log| log.high_watermark < position && position <= log.records.end());
        if may_drop {
            self.empty_backlog_until(id, position);
        }
        may_drop
    }

    /// Drops the dead letters of a chapter below `seq`. Another node has returned or dropped them,
    /// while both were the chapter's primary in a partition.
    pub(super) fn drop_letters_gone_elsewhere(&mut self, id: LogId, seq: u64) {
        // Of any other topic, a consumer that only watched may have taken the backlog.
        if !self.name.ends_with(DEAD_SUFFIX) {
            return;
        }
        let Some(log) = self.logs.get_mut(id) else { return };
        // The other node may have released them to a listed channel, which still needs them.
        let is_consumed = log.chapter.as_ref().is_none_or(|chapter| chapter.has_listed());
        let seq = seq.min(log.records.end().seq);
        if is_consumed || seq <= log.high_watermark.seq {
            return;
        }
        // If the log cannot be read, the letters stay. That costs only duplicates.
        if let Ok(position) = find_record(&mut log.records, seq) {
            self.drop_backlog(id, position);
        }
    }
}

/// The position after some messages of a topic's backlog.
#[derive(Clone, Copy, Debug, Default)]
pub struct BacklogEnd {
    log_id: LogId,
    position: Position,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::edge_tests::{
        BY, NOW, channel, consumer, drain, open, policy_for_all, publish, recover, topic_named,
    };
    use crate::{Delivery, IdSource, Policies, PullLimits, Rules, Wakes};

    fn policies(max_attempts: u16) -> Arc<Policies> {
        policy_for_all(Rules { max_attempts: Some(max_attempts), ..Rules::default() })
    }

    /// Pulls one message and requeues it. Returns `None` if there was none.
    fn fail(topic: &mut Topic<MemoryDisk>) -> Option<u64> {
        let mut got = None;
        let limits = PullLimits { messages_max: 1, bytes_max: 1 };
        let mut deliver = |message: Delivery<'_>| got = Some(message.id);
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut deliver).expect("reads");
        let id = got?;
        topic.requeue("c", BY, id, Duration::ZERO, NOW, &mut Wakes::default()).expect("in flight");
        Some(id)
    }

    #[test]
    fn a_message_that_fails_too_often_is_a_dead_letter_also_after_a_crash() {
        let disk = MemoryDisk::default();
        let mut topic = topic_named("t", &disk, 100);
        topic.set_policies(&policies(3));
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 1);
        publish(&mut topic, &IdSource::new(1, 0), &["poison"], 0);
        let failed = [(); 4].map(|()| fail(&mut topic));
        assert!(failed[0].is_some() && failed[0] == failed[2] && failed[3].is_none());
        let letters = topic.dead_letters().expect("reads");
        assert_eq!(letters, topic.dead_letters().expect("reads"), "until it is finished");
        let [letter] = &letters[..] else { panic!("{letters:?}") };
        assert_eq!((letter.attempts, &letter.message.body[..]), (3, &b"poison"[..]));

        let checkpoint = topic.checkpoint(NOW, true);
        let mut again = recover(&disk, None, &checkpoint);
        again.set_policies(&policies(3));
        assert_eq!(again.dead_letters().expect("reads"), letters, "not stored yet");

        topic.finish_dead_letter("c", letter.message.id);
        assert_eq!(topic.dead_letters().expect("reads"), []);
        let stats = topic.stats(NOW, &|_| true);
        assert_eq!((stats.channels[0].in_flight_count, stats.channels[0].depth), (0, 0));
    }

    #[test]
    fn an_ephemeral_channel_drops_what_fails_too_often_and_has_no_letters() {
        const TAIL: &str = "c#ephemeral";
        let count = 2 * DEAD_LETTERS_MAX as u64 + 1;
        let mut topic = topic_named("t", &MemoryDisk::default(), count);
        topic.set_policies(&policies(1));
        channel(&mut topic, TAIL);
        consumer(&mut topic, TAIL, BY, count);
        publish(&mut topic, &IdSource::new(1, 0), &vec!["poison"; count as usize], 0);
        let limits = PullLimits { messages_max: count, bytes_max: usize::MAX };
        let wakes = &mut Wakes::default();
        let mut ids = Vec::new();
        topic.pull(TAIL, BY, limits, NOW, wakes, &mut |it| ids.push(it.id)).expect("reads");
        for id in ids {
            topic.requeue(TAIL, BY, id, Duration::ZERO, NOW, wakes).expect("in flight");
        }
        assert_eq!(topic.dead_letters().expect("reads"), []);
        assert_eq!(topic.channels[TAIL].unfinished(), 0);
        assert_eq!(topic.limit_stats().dead[0].1, count);
    }

    #[test]
    fn many_letters_of_one_channel_do_not_keep_back_those_of_another() {
        let count = DEAD_LETTERS_MAX as u64;
        let mut topic = topic_named("t", &MemoryDisk::default(), count);
        for name in ["c", "d"] {
            channel(&mut topic, name);
            consumer(&mut topic, name, BY, count);
        }
        publish(&mut topic, &IdSource::new(1, 0), &["poison"; DEAD_LETTERS_MAX], 0);
        let limits = PullLimits { messages_max: count, bytes_max: usize::MAX };
        let wakes = &mut Wakes::default();
        for name in ["c", "d"] {
            let mut ids = Vec::new();
            topic.pull(name, BY, limits, NOW, wakes, &mut |it| ids.push(it.id)).expect("reads");
            assert!(ids.into_iter().all(|id| topic.reject(name, id, "", wakes)));
        }
        let letters = topic.dead_letters().expect("reads");
        assert!(letters.iter().any(|letter| letter.channel.as_str() == "d"));
    }

    #[test]
    fn a_letter_that_is_sent_back_comes_to_its_channel_alone() {
        let compacted = MemoryDisk::default();
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        for name in ["c", "d"] {
            channel(&mut topic, name);
            consumer(&mut topic, name, BY, 1);
        }
        let letters = [StoredMessage { id: 7, body: b"again".into(), ..StoredMessage::default() }];
        let mut open_compacted = || Ok(open(&compacted));
        for (name, is_there) in [("c", true), ("e", false)] {
            let given = topic.return_to_channel(
                name,
                &letters,
                &mut open_compacted,
                None,
                &mut Wakes::default(),
            );
            assert_eq!(given.expect("writes").is_some(), is_there);
        }
        assert_eq!(drain(&mut topic, "c", NOW), ["again"]);
        assert_eq!(drain(&mut topic, "d", NOW), [""; 0]);
    }

    #[test]
    fn a_topic_without_a_channel_hands_out_its_dead_letters_in_batches() {
        let mut topic = topic_named("t.c.dead", &MemoryDisk::default(), 100);
        let ids = IdSource::new(1, 0);
        publish(&mut topic, &ids, &["x"; DEAD_LETTERS_MAX + 1], 0);
        let (first, end) = topic.read_backlog(None, usize::MAX).expect("reads");
        let (second, last) = topic.read_backlog(Some(end), usize::MAX).expect("reads");
        assert_eq!((first.len(), second.len()), (DEAD_LETTERS_MAX, 1));
        publish(&mut topic, &ids, &["new"], 0);
        assert!(topic.drop_backlog_before(last) && !topic.drop_backlog_before(end));
        assert_eq!(topic.read_backlog(None, usize::MAX).expect("reads").0[0].body[..], *b"new");
    }

    #[test]
    fn the_topic_of_dead_letters_has_a_name_that_fits() {
        let name = |topic: &str, channel: &str| {
            let topic = TopicName::new(topic);
            let channel = ChannelName::new(channel);
            dead_topic(&topic.expect("valid"), &channel.expect("valid")).to_string()
        };
        assert_eq!(name("orders", "billing"), "orders.billing.dead");
        assert_eq!(name("orders#ephemeral", "c#ephemeral"), "orders.c.dead");
        let long = "t".repeat(60);
        let other = format!("{}u", "t".repeat(59));
        let names = [name(&long, "billing"), name(&other, "billing")];
        assert_eq!(names.clone().map(|name| name.len()), [64, 64]);
        assert_ne!(names[0], names[1]);
        assert!(names.iter().all(|name| name.ends_with(DEAD_SUFFIX)));
    }
}
