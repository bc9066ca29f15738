//! Decides what has become of each message, and sums that up.

use super::{Fate, Message, NS_PER_S, Observer, Place, seconds};
use crate::results::{Figures, Results, Timeline, TopicResults};

/// Most steps of a timeline. A page cannot show more.
const STEPS_MAX: u64 = 600;

/// Errors of sums must not turn a whole number into the next one.
const ROUNDING: f64 = 1e-6;

/// Sums of real messages, which are fractions where a run sends more messages than there are.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    acknowledged: f64,
    lost: f64,
    duplicated: f64,
    out_of_order: f64,
    refused: f64,
    never_acknowledged: f64,
    dropped: f64,
    unfinished: f64,
    under_replicated: f64,
    publisher_wait: u64,
    wait: u64,
}

impl Sums {
    fn add(&mut self, message: &Message, fate: Fate) {
        let weight_if = |counts: bool| if counts { message.new.weight } else { 0.0 };
        let is_acknowledged = message.acknowledged_at.is_some();
        self.acknowledged += weight_if(is_acknowledged);
        self.lost += weight_if(fate == Fate::Lost);
        self.duplicated += weight_if(message.duplicated_at.is_some());
        self.out_of_order += weight_if(message.out_of_order_at.is_some());
        self.refused += weight_if(message.refused_at.is_some() || !is_acknowledged);
        self.never_acknowledged += weight_if(!is_acknowledged);
        self.dropped += weight_if(fate == Fate::Dropped);
        self.unfinished += weight_if(fate == Fate::Unfinished);
        self.under_replicated += weight_if(message.is_under_replicated && is_acknowledged);
        self.publisher_wait = self.publisher_wait.max(message.publisher_wait);
        self.wait = self.wait.max(message.wait);
    }

    fn figures(&self) -> Figures {
        Figures {
            acknowledged: whole(self.acknowledged),
            lost: whole(self.lost),
            delivered_twice: whole(self.duplicated),
            out_of_order: whole(self.out_of_order),
            refused: whole(self.refused),
            never_acknowledged: whole(self.never_acknowledged),
            dropped: whole(self.dropped),
            unfinished: whole(self.unfinished),
            under_replicated: whole(self.under_replicated),
            publisher_wait_s: seconds(self.publisher_wait),
            message_wait_s: seconds(self.wait),
        }
    }
}

/// Rounds up, so that a part of a lost message does not look like none.
pub(super) fn whole(messages: f64) -> u64 {
    if messages > 0.0 { (messages - ROUNDING).ceil().max(1.0) as u64 } else { 0 }
}

impl Observer {
    /// The fate of each message. Brokers count what they drop, and that is the oldest.
    pub(super) fn fates(&self) -> Vec<Fate> {
        let mut dropped = self.dropped.clone();
        let mut take_drop = |topic: u32, accepts: &dyn Fn(Option<u32>) -> bool| {
            let mut queues = dropped.range_mut((topic, None)..=(topic, Some(u32::MAX)));
            let queue = queues.rfind(|((_, of), left)| **left > 0 && accepts(*of));
            queue.map(|(_, left)| *left -= 1).is_some()
        };
        let fate_of = |message: &Message| {
            if message.is_known_lost {
                return Fate::Lost;
            }
            let (topic, missing) = (message.new.topic, message.missing_channels());
            // A topic counts a drop once, although all its channels then miss the message.
            let is_gone = missing.len() > 1 && !missing.iter().any(|it| message.is_queued_for(*it));
            if is_gone && !message.is_destroyed && take_drop(topic, &|of| of.is_none()) {
                return Fate::Dropped;
            }
            let fates = missing.into_iter().map(|channel| {
                let is_its = |of: Option<u32>| of.is_none() || channel.is_none() || of == channel;
                if message.is_queued_for(channel) {
                    Fate::Unfinished
                } else if !message.is_destroyed && take_drop(topic, &is_its) {
                    Fate::Dropped
                } else if message.places.contains(&Place::Disk) {
                    Fate::Unfinished
                } else {
                    Fate::Lost
                }
            });
            fates.max().unwrap_or(Fate::Finished)
        };
        self.messages.iter().map(fate_of).collect()
    }

    /// Sums up a run that ends at `end`. `topics`: their names, by number.
    pub(crate) fn results(&mut self, topics: Vec<String>, end: u64) -> Results {
        let fates = self.fates();
        let mut total = Sums::default();
        let mut by_topic = vec![Sums::default(); topics.len()];
        for (message, &fate) in self.messages.iter_mut().zip(&fates) {
            let is_waiting = message.channels.values().any(|it| it.is_owed && !it.is_delivered);
            if fate == Fate::Unfinished && is_waiting {
                message.waits_since = message.acknowledged_at.unwrap_or(end);
                message.wait = end - message.waits_since;
            }
            total.add(message, fate);
            // The topics that come and go with the weeks count only in the total.
            if let Some(sums) = by_topic.get_mut(message.new.topic as usize) {
                sums.add(message, fate);
            }
        }
        let topics = topics.into_iter().zip(by_topic);
        Results {
            total: total.figures(),
            topics: topics.map(|(name, it)| TopicResults { name, figures: it.figures() }).collect(),
            timeline: self.timeline(&fates, end),
            ..Results::default()
        }
    }

    /// When a lost message was last on any node.
    pub(super) fn lost_at(&self, message: &Message) -> u64 {
        let from = message.acknowledged_at.unwrap_or(message.added_at);
        let next_end = || self.ends.iter().copied().find(|at| *at >= from);
        message.last_hit.map(|(at, _)| at).or_else(next_end).unwrap_or(from).max(from)
    }

    fn timeline(&self, fates: &[Fate], end: u64) -> Timeline {
        let step_s = end.div_ceil(STEPS_MAX * NS_PER_S).max(1);
        let step = |at: u64| (at / (step_s * NS_PER_S)) as usize;
        let zeros = vec![0.0; step(end) + 1];
        let mut acknowledged = zeros.clone();
        let mut refused = zeros.clone();
        let mut backlog = zeros;
        for (message, fate) in self.messages.iter().zip(fates) {
            let weight = message.new.weight;
            if message.refused_at.is_some() || message.acknowledged_at.is_none() {
                let at = message.refused_at.unwrap_or(message.added_at);
                refused[step(at)] += weight / step_s as f64;
            }
            let Some(from) = message.acknowledged_at else { continue };
            acknowledged[step(from)] += weight / step_s as f64;
            let until = match fate {
                Fate::Unfinished => None,
                Fate::Finished | Fate::Dropped => Some(message.finished_at.max(from)),
                Fate::Lost => Some(self.lost_at(message)),
            };
            backlog[step(from)] += weight;
            if let Some(until) = until {
                backlog[step(until)] -= weight;
            }
        }
        let mut sum = 0.0;
        for change in &mut backlog {
            sum += *change;
            *change = if sum > ROUNDING { sum } else { 0.0 };
        }
        Timeline { step_s, acknowledged, refused, backlog }
    }
}
