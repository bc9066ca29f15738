//! What may happen in a history.

use proptest::prelude::*;

use crate::Terms;

/// A `pick` chooses among the nodes, or among the client's messages.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Join(Terms),
    /// A leg ends. Its messages come again: from a replica, or else through a new leg.
    Fail {
        pick: usize,
    },
    /// A leg ends, and its messages are gone.
    Leave {
        pick: usize,
    },
    /// Messages arrive late: beyond a RDY that was lowered, or after their timeout.
    Stall {
        pick: usize,
        ms: u64,
    },
    Publish {
        pick: usize,
        count: usize,
    },
    /// A node sends one message beyond its RDY, as if a lower RDY were still under way.
    Overrun {
        pick: usize,
    },
    /// A node's messages time out there, as if they had been under way for long.
    Expire {
        pick: usize,
    },
    Ready(usize),
    Answer {
        pick: usize,
        with: Answer,
    },
    Pass {
        ms: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Answer {
    Finish,
    Requeue,
    Touch,
}

pub(super) fn terms() -> impl Strategy<Value = Terms> {
    let ready_max = prop_oneof![3 => Just(2_500), 1 => 1..4_usize];
    (ready_max, prop::bool::weighted(0.7)).prop_map(|(ready_max, rings)| Terms { ready_max, rings })
}

pub(super) fn event() -> impl Strategy<Value = Event> {
    let pick = || 0..8_usize;
    let ms = || prop_oneof![2 => 1..10_u64, 2 => 10..400_u64, 1 => 400..6_000_u64];
    let answer = prop_oneof![Just(Answer::Finish), Just(Answer::Requeue), Just(Answer::Touch)];
    prop_oneof![
        1 => terms().prop_map(Event::Join),
        3 => pick().prop_map(|pick| Event::Fail { pick }),
        2 => pick().prop_map(|pick| Event::Expire { pick }),
        5 => pick().prop_map(|pick| Event::Overrun { pick }),
        1 => pick().prop_map(|pick| Event::Leave { pick }),
        3 => (pick(), ms()).prop_map(|(pick, ms)| Event::Stall { pick, ms }),
        6 => (pick(), 1..6_usize).prop_map(|(pick, count)| Event::Publish { pick, count }),
        4 => prop_oneof![3 => 0..3_usize, 1 => 3..12_usize].prop_map(Event::Ready),
        6 => (pick(), answer).prop_map(|(pick, with)| Event::Answer { pick, with }),
        10 => ms().prop_map(|ms| Event::Pass { ms }),
    ]
}
