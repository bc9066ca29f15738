//! Decides where one batch of a publisher goes, if its topic has a home.
//!
//! ```text
//! client's node                  one other member, if needed            the home
//! Forward::step -> Send ~~~~~~>  Arrival::of -> PassOn ~~~~~~~~~~~~~~>  Arrival::of -> Store
//! Forward::answered <~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~  ForwardAnswer
//! ```
//! A batch is tried again only if it is certain that nothing of it was stored. A connection has one
//! batch under way, so no later batch can pass one that is tried again.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use crate::Route;

/// Maximum time for which a batch waits for a home, and for its answer.
pub const FORWARD_WAIT_MAX: Duration = Duration::from_secs(30);

/// The time that a home gets for its answer, even if the batch was sent late.
const ANSWER_WAIT_MIN: Duration = Duration::from_secs(5);

/// The pause after the first answer "not the home". It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);

/// The longest such pause.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Maximum time between two steps. Streams and members change without a change of the route.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What a node knows about the other members.
pub trait Peers {
    /// Whether gossip has `node` as a living member.
    fn is_alive(&self, node: NodeId) -> bool;

    /// Whether a batch can be sent to `node` now.
    fn has_stream(&self, node: NodeId) -> bool;

    /// All nodes for which [`has_stream`](Self::has_stream) holds, in a fixed order.
    fn connected(&self) -> Vec<NodeId>;
}

/// What the client's node does next with a batch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ForwardStep {
    /// Store it here. If the topic's gate refuses it, report [`ForwardAnswer::NotHome`].
    Store,
    /// Send it, and take the next step.
    Send {
        /// The node that shall store it.
        home: NodeId,
        /// The node to send it to: `home`, or a member that passes it on.
        next_hop: NodeId,
    },
    /// Take the next step at this moment, or earlier if an answer comes or the route changes.
    Wait(Moment),
    /// Nothing was stored, and no home was found in time.
    Refuse,
    /// The batch may or may not be stored. Ignore an answer that comes later.
    Unclear,
}

/// Why an attempt has not settled a batch. If the home stores a batch, or refuses it for a reason
/// of its own, that is the client's answer and no further step is taken.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ForwardAnswer {
    /// Nothing was stored: the node is not the home, is not ready, or was not reached.
    NotHome,
    /// A stream has ended after the batch was sent.
    Lost,
}

/// The way of one batch to the home of its topic.
#[derive(Clone, Copy, Debug)]
pub struct Forward {
    deadline: Moment,
    state: State,
    /// Number of the answers "not the home".
    refusals: u32,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Unsent,
    /// An attempt is under way. Its answer is awaited until `until`.
    Sent {
        route: Route,
        until: Moment,
    },
    /// The last attempt was refused. The same route is not tried before `until`.
    Paused {
        route: Route,
        until: Moment,
    },
    Lost,
}

impl Forward {
    /// Begins with a batch that is complete at `now`.
    pub fn new(now: Moment) -> Self {
        Self { deadline: now + FORWARD_WAIT_MAX, state: State::Unsent, refusals: 0 }
    }

    /// Decides what to do now, given the topic's current `route`.
    pub fn step(&mut self, route: Route, peers: &impl Peers, now: Moment) -> ForwardStep {
        let wait = ForwardStep::Wait(self.deadline.min(now + CHECK_INTERVAL));
        match self.state {
            State::Lost => return ForwardStep::Unclear,
            State::Sent { route: sent, until }
                if now < until && !is_replaced(sent, route, peers) =>
            {
                return ForwardStep::Wait(until.min(now + CHECK_INTERVAL));
            }
            State::Sent { .. } => {
                self.answered(ForwardAnswer::Lost, now);
                return self.step(route, peers, now);
            }
            State::Unsent | State::Paused { .. } if now >= self.deadline => {
                return ForwardStep::Refuse;
            }
            State::Paused { route: refused, until } if refused == route && now < until => {
                return ForwardStep::Wait(until);
            }
            State::Unsent | State::Paused { .. } => {}
        }
        let step = match route {
            Route::Wait => return wait,
            Route::Here => ForwardStep::Store,
            Route::To(home) => match self.next_hop(home, peers) {
                Some(next_hop) => ForwardStep::Send { home, next_hop },
                None => return wait,
            },
        };
        self.state = State::Sent { route, until: self.deadline.max(now + ANSWER_WAIT_MIN) };
        step
    }

    /// Notes how the last attempt has ended.
    pub fn answered(&mut self, answer: ForwardAnswer, now: Moment) {
        let State::Sent { route, .. } = self.state else { return };
        if answer == ForwardAnswer::Lost && !mutant!(SendsUnclearBatchAgain) {
            self.state = State::Lost;
            return;
        }
        let pause = RETRY_PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.refusals));
        self.state = State::Paused { route, until: now + pause.min(RETRY_PAUSE_MAX) };
        self.refusals += 1;
    }

    /// Whether the next batch of the same connection must wait until this one is settled.
    pub fn blocks_next_batch(&self) -> bool {
        !mutant!(ForwardsSeveralBatches)
    }

    /// The home, or another member if a living home is out of reach. Refusals make it try each.
    fn next_hop(&self, home: NodeId, peers: &impl Peers) -> Option<NodeId> {
        if peers.has_stream(home) {
            return Some(home);
        }
        if !peers.is_alive(home) {
            return None;
        }
        let others = peers.connected();
        others.get((self.refusals as usize).checked_rem(others.len())?).copied()
    }
}

/// Whether the node that a batch was sent to is down, and another one has become the home. A home
/// that moves as planned still answers, and one that only stood still may do so.
fn is_replaced(sent: Route, route: Route, peers: &impl Peers) -> bool {
    let Route::To(home) = sent else { return false };
    route != sent && route != Route::Wait && !peers.is_alive(home)
}

/// What a node does with a batch that another node has sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Arrival {
    /// Create the topic if need be, and store the batch. The topic's gate may still refuse it.
    Store,
    /// Send it to the home that it names, and send the answer back.
    PassOn,
    /// Answer [`ForwardAnswer::NotHome`].
    Refuse,
}

impl Arrival {
    /// Decides at node `me` about a batch for `home`. It is passed on only to the home itself, so
    /// it cannot go round in circles.
    pub fn of(home: NodeId, me: NodeId, peers: &impl Peers) -> Self {
        if home == me {
            Self::Store
        } else if peers.has_stream(home) {
            Self::PassOn
        } else {
            Self::Refuse
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: NodeId = NodeId(1);
    const SECOND: NodeId = NodeId(2);
    const THIRD: NodeId = NodeId(3);
    const TO_HOME: Route = Route::To(HOME);
    const DIRECTLY: ForwardStep = ForwardStep::Send { home: HOME, next_hop: HOME };

    struct View {
        alive: &'static [NodeId],
        streams: &'static [NodeId],
    }

    const HEALTHY: View = View { alive: &[HOME, SECOND, THIRD], streams: &[HOME, SECOND, THIRD] };
    const LINK_CUT: View = View { alive: &[HOME, SECOND, THIRD], streams: &[SECOND, THIRD] };
    const HOME_DOWN: View = View { alive: &[SECOND, THIRD], streams: &[SECOND, THIRD] };

    impl Peers for View {
        fn is_alive(&self, node: NodeId) -> bool {
            self.alive.contains(&node)
        }

        fn has_stream(&self, node: NodeId) -> bool {
            self.streams.contains(&node)
        }

        fn connected(&self) -> Vec<NodeId> {
            self.streams.to_vec()
        }
    }

    fn at(millis: u64) -> Moment {
        Moment(0) + Duration::from_millis(millis)
    }

    fn sent() -> Forward {
        let mut forward = Forward::new(at(0));
        assert_eq!(forward.step(TO_HOME, &HEALTHY, at(0)), DIRECTLY);
        forward
    }

    #[test]
    fn a_refused_batch_pauses_unless_the_route_has_changed() {
        let mut forward = sent();
        forward.answered(ForwardAnswer::NotHome, at(1));
        assert_eq!(forward.step(TO_HOME, &HEALTHY, at(1)), ForwardStep::Wait(at(6)));
        assert_eq!(forward.step(TO_HOME, &HEALTHY, at(6)), DIRECTLY);
        forward.answered(ForwardAnswer::NotHome, at(7));
        assert_eq!(forward.step(Route::Here, &HEALTHY, at(7)), ForwardStep::Store);
    }

    #[test]
    fn a_batch_without_an_answer_is_never_sent_again() {
        let mut forward = sent();
        forward.answered(ForwardAnswer::Lost, at(1));
        assert_eq!(forward.step(Route::Here, &HEALTHY, at(1000)), ForwardStep::Unclear);
        assert_eq!(sent().step(TO_HOME, &HEALTHY, at(30_000)), ForwardStep::Unclear);
    }

    #[test]
    fn an_answer_is_awaited_until_the_home_is_both_down_and_replaced() {
        let mut forward = sent();
        let moved = Route::To(SECOND);
        assert_eq!(forward.step(moved, &HEALTHY, at(1)), ForwardStep::Wait(at(101)));
        assert_eq!(forward.step(Route::Wait, &HOME_DOWN, at(2)), ForwardStep::Wait(at(102)));
        assert_eq!(forward.step(moved, &HOME_DOWN, at(3)), ForwardStep::Unclear);
    }

    #[test]
    fn a_batch_that_finds_no_home_is_refused() {
        let mut forward = Forward::new(at(0));
        assert_eq!(forward.step(TO_HOME, &HOME_DOWN, at(0)), ForwardStep::Wait(at(100)));
        assert_eq!(forward.step(TO_HOME, &HEALTHY, at(29_999)), DIRECTLY);
        assert_eq!(forward.step(TO_HOME, &HEALTHY, at(30_000)), ForwardStep::Wait(at(30_100)));
        forward.answered(ForwardAnswer::NotHome, at(30_001));
        assert_eq!(forward.step(Route::Wait, &HEALTHY, at(30_001)), ForwardStep::Refuse);
    }

    #[test]
    fn a_living_home_without_a_stream_is_reached_through_each_other_member_in_turn() {
        let mut forward = Forward::new(at(0));
        for (millis, next_hop) in [(0, SECOND), (1000, THIRD), (2000, SECOND)] {
            let step = forward.step(TO_HOME, &LINK_CUT, at(millis));
            assert_eq!(step, ForwardStep::Send { home: HOME, next_hop });
            forward.answered(ForwardAnswer::NotHome, at(millis));
        }
        assert_eq!(Arrival::of(HOME, SECOND, &HEALTHY), Arrival::PassOn);
        assert_eq!(Arrival::of(HOME, SECOND, &LINK_CUT), Arrival::Refuse);
        assert_eq!(Arrival::of(HOME, HOME, &LINK_CUT), Arrival::Store);
    }
}
