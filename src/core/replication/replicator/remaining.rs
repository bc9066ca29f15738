//! Waits, after a stop of the whole cluster, for the nodes that have stopped after this one.
//!
//! Only they know which jobs have run in between. A primary that lacks this takes those jobs for
//! undelivered, and `message_ttl` or `drop_oldest` drops them for good. In other topics it only
//! delivers them early or twice, so these fail over as usual.

use std::collections::BTreeMap;
use std::fmt;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::TopicName;

use super::Replicator;
use crate::chapter::Chapter;

/// The nodes that went on running when this one stopped, and that it has not reached since.
#[derive(Default)]
pub(super) struct RemainingNodes {
    /// The epoch of each at that time.
    epochs: BTreeMap<NodeId, u64>,
    /// Selects the topics whose failovers wait for them.
    may_drop: Option<Box<TopicFilter>>,
}

type TopicFilter = dyn Fn(&TopicName) -> bool + Send;

impl fmt::Debug for RemainingNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.epochs.fmt(f)
    }
}

impl RemainingNodes {
    /// Notes a stream to the process of `node` with this epoch.
    pub(super) fn note_reached(&mut self, node: NodeId, epoch: u64) {
        // A process that has run all the time shows that this was a restart of one node. Waiting
        // for the others would hold up the failover of one that has died meanwhile.
        if self.epochs.remove(&node) == Some(epoch) {
            self.epochs.clear();
        }
    }
}

impl Replicator {
    /// The nodes that the next start must wait for, each with its epoch.
    pub fn remaining_nodes(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let all = self.remaining.epochs.iter().map(|(node, epoch)| (*node, *epoch));
        all.filter(|(node, _)| self.expects(*node))
    }

    /// Takes the [remaining nodes](Self::remaining_nodes) of the last process.
    pub fn restore_remaining_nodes(&mut self, epochs: BTreeMap<NodeId, u64>) {
        self.remaining.epochs = epochs;
    }

    /// Adds the nodes that go on running. Call this at the end of a stop.
    pub fn note_remaining_nodes(&mut self) {
        for (&node, stream) in &self.streams {
            if !stream.is_leaving || self.liveness.is_draining(node) {
                self.remaining.epochs.insert(node, stream.epoch);
            }
        }
    }

    /// Says in which topics a policy may drop messages.
    pub fn set_dropping_topics(&mut self, may_drop: impl Fn(&TopicName) -> bool + Send + 'static) {
        self.remaining.may_drop = Some(Box::new(may_drop));
    }

    /// Whether the failover of a chapter must wait for a node that has stopped after this one.
    pub(super) fn awaits_remaining_node(&self, chapter: &Chapter) -> bool {
        mutant!(FailsOverBeforeLaterStoppedNodes, return false);
        // Even if this node was the last primary that it knows of, another replica may have taken
        // the chapter over since. Or this node has handed it over and dropped it, and has now got
        // it back from a node that stopped before that.
        let replica = &self.replicas[chapter];
        let knows_its_handovers = replica.was_found_on_disk()
            || replica.term().epoch == self.epoch
            || replica.state().replica_nodes.len() <= 1;
        !(knows_its_handovers && replica.state().is_only_at(self.me))
            && self.remaining_nodes().next().is_some()
            && self.remaining.may_drop.as_ref().is_some_and(|may_drop| may_drop(&chapter.topic))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_protocol::Moment;
    use grapevine_storage::{Position, Ranges, Reader};

    use super::*;
    use crate::replicator::replica::Replica;
    use crate::{ChapterState, Config, Input, Leaving, Role, Term};

    const ME: NodeId = NodeId(1);
    const PRIMARY: NodeId = NodeId(2);
    const THIRD: NodeId = NodeId(3);

    /// Whether a node that has stopped before the two others takes a chapter over, after `input`.
    fn takes_over(may_drop: bool, input: Input<'_>) -> bool {
        let mut core = Replicator::new(ME, 2, Config::default());
        core.restore_remaining_nodes(BTreeMap::from([(PRIMARY, 1), (THIRD, 1)]));
        let topic = TopicName::new("t").unwrap();
        let chapter = Chapter { topic, writer: ME, epoch: 1, number: 1 };
        let term = Term { number: 1, primary: PRIMARY, epoch: 1 };
        let mut state = ChapterState { factor: 2, term, ..ChapterState::default() };
        state.replica_nodes.extend([ME, PRIMARY]);
        state.channels.insert(Reader::decode("c").unwrap(), Ranges::new());
        let end = Position { seq: 3, offset: 120 };
        let found = Input::Found { chapter: chapter.clone(), state, end, is_stale: false };
        core.handle(Moment(0), found);
        core.set_dropping_topics(move |_| may_drop);

        core.handle(Moment(0), Input::Members(Vec::new()));
        core.handle(Moment(0), input);
        for second in 0..100 {
            core.handle(Moment(0) + Duration::from_secs(second), Input::Wake);
        }
        core.state(&chapter).is_some_and(|(_, role)| role != Role::Secondary)
    }

    #[test]
    fn only_a_topic_that_may_drop_jobs_waits() {
        assert!(!takes_over(true, Input::Wake));
        assert!(takes_over(false, Input::Wake));
    }

    #[test]
    fn a_node_that_has_run_all_the_time_ends_the_wait_and_a_restarted_one_does_not() {
        assert!(takes_over(true, Input::StreamOpened { node: THIRD, epoch: 1 }));
        assert!(!takes_over(true, Input::StreamOpened { node: THIRD, epoch: 2 }));
    }

    #[test]
    fn a_node_waits_although_the_replica_of_another_node_names_it_as_the_primary() {
        let mut core = Replicator::new(ME, 2, Config::default());
        core.restore_remaining_nodes(BTreeMap::from([(PRIMARY, 1)]));
        core.set_dropping_topics(|_| true);
        let topic = TopicName::new("t").unwrap();
        let chapter = Chapter { topic, writer: THIRD, epoch: 1, number: 1 };
        let term = Term { number: 1, primary: ME, epoch: 1 };
        let mut state = ChapterState { factor: 1, term, ..ChapterState::default() };
        state.replica_nodes.extend([ME, THIRD]);

        core.replicas.insert(chapter.clone(), Replica::empty(Moment(0), state.clone()));
        assert!(core.awaits_remaining_node(&chapter));
        let found = Chapter { number: 2, ..chapter };
        core.replicas.insert(found.clone(), Replica::found(Moment(0), state, Position::default()));
        assert!(!core.awaits_remaining_node(&found), "its own file would have had a handover");
    }

    #[test]
    fn a_stream_that_opens_anew_at_the_end_of_a_stop_does_not_end_the_next_wait() {
        let mut core = Replicator::new(ME, 1, Config::default());
        core.handle(Moment(0), Input::StreamOpened { node: PRIMARY, epoch: 1 });
        core.handle(Moment(0), Input::Leaving(Leaving::Stops));
        core.note_remaining_nodes();
        core.handle(Moment(0), Input::StreamLost(PRIMARY));
        core.handle(Moment(0), Input::StreamOpened { node: PRIMARY, epoch: 1 });
        assert_eq!(Vec::from_iter(core.remaining_nodes()), [(PRIMARY, 1)]);
    }

    #[test]
    fn an_operator_can_give_the_primary_up() {
        assert!(takes_over(true, Input::Dead(PRIMARY)));
    }
}
