//! Tells what the changed keys of a node state mean for lookups.

use grapevine_gossip::ProducerId;
use grapevine_gossip::audit::Touch;

/// The changed key that matters most to a lookup: a removed producer, a new one, or a channel.
pub(super) fn main_touch(touches: &[Touch]) -> Option<&Touch> {
    let of_topics = touches.iter().filter(|touch| !touch.key.topic.is_empty());
    of_topics.max_by_key(|touch| (is_visible(touch), is_removal(touch), is_of_producer(touch)))
}

/// A node also learns of deletions of keys that it never had, which change no answer.
fn is_visible(touch: &Touch) -> bool {
    touch.before.is_some() || touch.after.as_ref().is_some_and(|entry| entry.value.is_some())
}

fn is_of_producer(touch: &Touch) -> bool {
    !touch.key.topic.is_empty()
        && touch.key.channel.is_empty()
        && touch.key.producer != ProducerId::NAMES
}

/// Whether a topic loses a producer.
pub(super) fn is_removal(touch: &Touch) -> bool {
    is_of_producer(touch) && touch.after.as_ref().is_some_and(|entry| entry.value.is_none())
}

/// Whether a topic gains a producer.
pub(super) fn is_addition(touch: &Touch) -> bool {
    is_of_producer(touch) && touch.before.is_none() && is_visible(touch)
}
