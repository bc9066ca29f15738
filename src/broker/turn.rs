//! A consumer's turn: its answers, then a pull. The topic's own log and its chapters are one to it.

use std::time::Duration;

use grapevine_storage::Disk;

use crate::parts::weigh;
use crate::{ConsumerId, Delivery, Now, PullLimits, Pulled, Topic, Unanswered, Wakes};

/// A consumer's turn, with the locks of all parts of the topic.
pub struct Turn<'a, D: Disk> {
    /// The topic, with its own log.
    pub core: &'a mut Topic<D>,
    /// Whether the topic has, or had, chapters.
    pub has_chapters: bool,
    /// The chapters, and whether this node gives them to consumers.
    pub chapters: Vec<(&'a mut Topic<D>, bool)>,
    /// When the turn began.
    pub now: Now,
    /// Consumers to wake afterwards.
    pub wakes: &'a mut Wakes,
}

impl<D: Disk> Turn<'_, D> {
    /// Runs `answer` on the part of the topic that has the message in flight.
    #[inline] // for each FIN
    fn answer(
        &mut self,
        mut answer: impl FnMut(&mut Topic<D>, Now, &mut Wakes) -> Result<(), Unanswered>,
    ) -> Result<(), Unanswered> {
        let mut result = answer(self.core, self.now, self.wakes);
        for (chapter, _) in &mut self.chapters {
            if result != Err(Unanswered::NotInFlight) {
                break;
            }
            result = answer(chapter, self.now, self.wakes);
        }
        result
    }

    /// FIN. See [`Topic::finish`].
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn finish(&mut self, channel: &str, by: ConsumerId, id: u64) -> Result<(), Unanswered> {
        self.answer(|core, now, _| core.finish(channel, by, id, now))
    }

    /// REQ. See [`Topic::requeue`].
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn requeue(
        &mut self,
        channel: &str,
        by: ConsumerId,
        id: u64,
        delay: Duration,
    ) -> Result<(), Unanswered> {
        self.answer(|core, now, wakes| core.requeue(channel, by, id, delay, now, wakes))
    }

    /// TOUCH. See [`Topic::touch`].
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn touch(&mut self, channel: &str, by: ConsumerId, id: u64) -> Result<(), Unanswered> {
        self.answer(|core, now, _| core.touch(channel, by, id, now))
    }

    /// RDY. It counts for all parts together.
    pub fn set_ready(&mut self, channel: &str, consumer: ConsumerId, rdy: u64) {
        self.core.set_ready(channel, consumer, rdy);
    }

    /// Takes messages for a consumer. See [`Topic::pull`].
    ///
    /// # Errors
    ///
    /// When a log cannot be read.
    pub fn pull(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        limits: PullLimits,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> std::io::Result<Pulled> {
        if !self.has_chapters {
            return self.core.pull(channel, consumer, limits, self.now, self.wakes, deliver);
        }
        self.pull_from_all(channel, consumer, limits, deliver)
    }

    /// Pulls from the topic's own log, then from each chapter. RDY limits the sum.
    fn pull_from_all(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        limits: PullLimits,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> std::io::Result<Pulled> {
        let (rdy, mut held) = self.core.load_of(channel, consumer);
        held +=
            self.chapters.iter().map(|(core, _)| core.load_of(channel, consumer).1).sum::<u64>();
        let (now, mut left, mut all) = (self.now, limits, Pulled::default());
        let served = self.chapters.iter_mut().filter(|(_, is_served)| *is_served);
        let served = served.map(|(core, _)| &mut **core);
        let mut parts: Vec<&mut Topic<D>> =
            std::iter::once(&mut *self.core).chain(served).collect();
        if parts[0].is_bounded() {
            weigh(&mut parts, Some(channel));
        }
        for core in &mut parts {
            let (_, own) = core.load_of(channel, consumer);
            core.share(channel, consumer, rdy, held - own);
            let mut bytes = 0;
            let mut deliver = |message: Delivery<'_>| {
                bytes += message.body.len() + 1;
                deliver(message);
            };
            let pulled = core.pull(channel, consumer, left, now, self.wakes, &mut deliver)?;
            held += pulled.count;
            left.messages_max -= pulled.count;
            left.bytes_max = left.bytes_max.saturating_sub(bytes);
            all.count += pulled.count;
            all.fresh += pulled.fresh;
            all.has_more |= pulled.has_more;
            all.is_ready |= pulled.is_ready;
        }
        // Each part must know how many messages the consumer has from the others.
        for core in &mut parts {
            let (_, own) = core.load_of(channel, consumer);
            core.share(channel, consumer, rdy, held - own);
        }
        all.is_ready &= held < rdy;
        all.has_more &= all.is_ready;
        Ok(all)
    }
}
