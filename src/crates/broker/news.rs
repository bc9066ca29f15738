//! What a topic tells the copies of its parts. Only changes are told.

use grapevine_protocol::ChannelName;
use grapevine_storage::{Cursor, Disk, PartId, PartName, Ranges, Tries, Try};

use crate::Topic;
use crate::copied::Role;
use crate::in_flight::Held;

/// What has happened to one part since the last news. Pass it on in the order of the fields.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PartNews {
    /// Where the log ends, if the part has ended.
    pub ended: Option<Cursor>,
    /// Channels that get the part, and records that they have finished. New channels come first, so
    /// that the part never seems finished while one of them needs it.
    pub finished: Vec<(ChannelName, Ranges)>,
    /// New deliveries and delays of unfinished messages.
    pub tried: Vec<(ChannelName, Tries)>,
    /// Whether only the part's state has some of this, so that it must be saved at once.
    pub must_save: bool,
}

/// What one channel has done with messages that have copies.
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) finished: Vec<(PartId, u64, u64)>,
    pub(crate) tried: Vec<(PartId, u64, Try)>,
}

impl News {
    /// Notes that the records from `from` up to `until` are finished.
    #[inline] // for each FIN
    pub(crate) fn finish(&mut self, part: PartId, from: u64, until: u64) {
        if !part.has_copies() {
            return;
        }
        match self.finished.last_mut() {
            Some(last) if (last.0, last.2) == (part, from) => last.2 = until,
            Some(_) | None => self.finished.push((part, from, until)),
        }
    }

    /// Notes that a message is finished in its place.
    #[inline] // for each FIN
    pub(crate) fn finish_one(&mut self, held: &Held) {
        self.finish(held.part, held.cursor.seq, held.cursor.seq + 1);
    }

    /// Notes the attempts of a message. `due`: the end of its delay, or 0.
    pub(crate) fn tried(&mut self, held: &Held, due: i64) {
        if held.part.has_copies() && held.attempts > 0 {
            self.tried.push((held.part, held.cursor.seq, Try { attempts: held.attempts, due }));
        }
    }
}

impl<D: Disk> Topic<D> {
    /// Takes the news for the copies. Pass them on before the topic's lock is released, so that
    /// they keep their order.
    pub fn news(&mut self) -> Vec<(PartName, PartNews)> {
        if self.parts.copied_len() == 0 {
            return Vec::new();
        }
        for (name, channel) in &mut self.channels {
            for (id, (done, tries)) in channel.take_news() {
                if let Some(copied) = self.parts.get_mut(id).and_then(|part| part.copies.as_mut()) {
                    copied.note(name, done, tries);
                }
            }
        }
        let news = self.parts.iter_mut().filter_map(|(_, part)| {
            let copied = part.copies.as_mut()?;
            let news = copied.take_news(part.released);
            (copied.role != Role::Alone && news != PartNews::default())
                .then_some((copied.name, news))
        });
        news.collect()
    }
}
