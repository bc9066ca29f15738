//! Earlier deliveries of a chapter's messages, which nodes with copies tell each other.

use grapevine_protocol::ChannelName;
use grapevine_storage::{Cursor, Disk, TRIES_MAX, Tries, Try};

use crate::changes::Place;
use crate::clock::Now;
use crate::topic::Topic;
use crate::{Channel, StoredTopic};

impl<D: Disk> StoredTopic<D> {
    /// [`Topic::tries`] of all lasting channels that have any.
    pub fn tries(&self, now: Now) -> Vec<(ChannelName, Tries)> {
        let core = self.lock();
        let lasting = core.channel_names().filter(|channel| !channel.is_ephemeral());
        let tries = lasting.map(|name| (name.clone(), core.tries(name, now)));
        tries.filter(|(_, tries)| !tries.is_empty()).collect()
    }
}

impl<D: Disk> Topic<D> {
    /// Earlier deliveries of the first unfinished messages of a channel. Messages in flight for the
    /// first time are left out: most of them are finished soon.
    pub fn tries(&self, channel: &str, now: Now) -> Tries {
        let Some(channel) = self.channels.get(channel) else { return Tries::new() };
        let mut tries = Tries::new();
        for (place, held) in channel.held.iter() {
            let least = if matches!(place, Place::InFlight(_)) { 2 } else { 1 };
            let seq = held.cursor.seq;
            let is_full = tries.len() == TRIES_MAX;
            let is_far = is_full && tries.last_key_value().is_some_and(|(&last, _)| last < seq);
            if held.is_side || held.attempts < least || is_far {
                continue;
            }
            let due = match place {
                Place::Deferred(due, _) => now.wall_of(due),
                Place::InFlight(_) | Place::Ready(_) => 0,
            };
            tries.insert(seq, Try { attempts: held.attempts, due });
            if tries.len() > TRIES_MAX {
                tries.pop_last();
            }
        }
        tries
    }

    /// Applies earlier deliveries that other nodes have reported.
    pub fn remember_tries(&mut self, channel: &str, tries: &Tries) {
        let Some(channel) = self.channels.get_mut(channel) else { return };
        let held = channel.held.iter().filter(|(_, held)| !held.is_side);
        let known = held.filter_map(|(place, held)| Some((place, tries.get(&held.cursor.seq)?)));
        for (place, tried) in Vec::from_iter(known) {
            if let Some(held) = channel.held.get_mut(place) {
                held.attempts = held.attempts.max(tried.attempts);
            }
        }
        let ahead = tries.range(channel.next.seq..).map(|(&seq, &tried)| (seq, tried));
        channel.tried.get_or_insert_default().extend(ahead);
    }
}

impl Channel {
    /// Takes the known earlier deliveries of a message that is read for the first time here.
    pub(crate) fn take_try(&mut self, cursor: Cursor) -> Try {
        let Some(tried) = &mut self.tried else { return Try::default() };
        let found = tried.remove(&cursor.seq).unwrap_or_default();
        if tried.is_empty() {
            self.tried = None;
        }
        found
    }
}
