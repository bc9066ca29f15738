//! A consumer's limit of messages in flight, as credits that move to the nodes with messages.
//!
//! A credit is open at one node, or is used by one of its messages. The RDY of a node is the number
//! of its credits, so an answer needs no new RDY. A node *asks* if it has no open credit and may
//! have a message. A node with ready notifications says so itself; any other node has to be
//! visited.
//!
//! With fewer credits than nodes, a credit moves to a node that asks. It moves at once from a node
//! that is known to have no message. A busy node keeps its credit for three visits, which is
//! 300 ms. Only a message that is under way while its credit is withdrawn can exceed the limit.
//!
//! A node that asks again and again doubles its credits each time, at the cost of the idle nodes.
//! So a single job moves one credit, and a backlog soon has them all.

use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

/// How long an open credit waits for a message while other nodes ask.
pub const VISIT: Duration = Duration::from_millis(100);

/// The same at a node that has ready notifications and has not said that it has more.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(10);

/// Length of a busy node's turn, in visits, while more nodes have messages than there are credits.
const VISITS_PER_TURN: u32 = 3;

/// Idle nodes may keep one of so many credits beside a backlog. That saves their next messages a
/// round trip.
const CREDITS_PER_UNUSED: usize = 10;

/// Identifies a connection of a consumer. Later connections have greater ids.
pub type NodeId = u64;

/// A new RDY for a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReadyUpdate {
    /// The connection.
    pub node: NodeId,
    /// Its RDY.
    pub ready: usize,
}

/// What a node has said about itself in IDENTIFY.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Terms {
    /// The largest RDY that it accepts.
    pub ready_max: usize,
    /// Whether it sends a ready notification when a message waits and it has no open credit.
    pub rings: bool,
}

/// The nodes that a consumer is connected to, and their credits.
#[derive(Debug)]
pub struct Credits {
    count: usize,
    visit: Duration,
    /// Sorted by id.
    nodes: Vec<Node>,
    /// Number of visits so far.
    visits: u64,
    /// Whether the number of credits or of nodes has changed since the last updates.
    must_share: bool,
    has_changed: bool,
    due: Option<Moment>,
}

#[derive(Debug, Default)]
struct Node {
    id: NodeId,
    terms: Terms,
    /// Whether it gets no credits, because the consumer has another way to its messages.
    is_unwanted: bool,
    ready: usize,
    /// The last RDY that it was sent.
    ready_sent: usize,
    /// Unanswered messages from it.
    in_flight: usize,
    /// Whether it has sent a ready notification since its last message and its last RDY.
    has_notified: bool,
    /// Whether it has announced a message, and has neither sent one nor said that it is idle.
    owes_message: bool,
    /// Whether it was full since the last round. Answers may have opened credits since.
    was_full: bool,
    /// Whether it asked before any credit was moved in this round.
    asks: bool,
    /// Whether it still had messages when its last turn ended.
    was_busy: bool,
    /// The number of its last visit, or 0.
    visit: u64,
    /// When it last got a credit.
    raised_at: Moment,
    /// The time of its last message or answer.
    active_at: Moment,
    /// From then on its open credits count as unused.
    idle_at: Moment,
}

impl Node {
    /// The credits that it uses, or may use at any time.
    fn credits_held(&self) -> usize {
        self.ready.max(self.in_flight)
    }

    const fn open(&self) -> usize {
        self.ready.saturating_sub(self.in_flight)
    }

    const fn ready_max(&self) -> usize {
        if self.is_unwanted { 0 } else { self.terms.ready_max }
    }

    const fn may_have_more(&self) -> bool {
        self.has_notified || !self.terms.rings
    }

    /// Whether it would have said so if it had a message.
    const fn is_known_idle(&self) -> bool {
        self.terms.rings && !self.owes_message
    }

    fn would_ask(&self) -> bool {
        let is_full = self.was_full || self.open() == 0 && self.may_have_more();
        is_full && self.credits_held() < self.ready_max()
    }

    fn is_active(&self, now: Moment) -> bool {
        self.ready > 0 && self.idle_at > now
    }

    fn note_activity(&mut self, visit: Duration, now: Moment) {
        self.active_at = now;
        self.idle_at =
            now + if self.may_have_more() { visit } else { visit.min(NOTIFICATION_TIMEOUT) };
    }
}

impl Credits {
    /// No credits, and no nodes. `visit`: [`VISIT`], or less.
    pub const fn new(visit: Duration) -> Self {
        Self {
            count: 0,
            visit,
            nodes: Vec::new(),
            visits: 0,
            must_share: false,
            has_changed: false,
            due: None,
        }
    }

    /// Sets how many messages may be in flight.
    pub const fn allow(&mut self, count: usize) {
        self.must_share |= self.count != count;
        self.count = count;
    }

    /// Adds a connected node.
    pub fn opened(&mut self, id: NodeId, terms: Terms) {
        debug_assert!(self.nodes.last().is_none_or(|last| last.id < id));
        self.nodes.push(Node { id, terms, ..Node::default() });
        self.must_share = true;
    }

    /// Sets the order in which the nodes get their first turns.
    pub fn begin_with(&mut self, order: impl IntoIterator<Item = NodeId>) {
        for id in order {
            self.visits += 1;
            let visit = self.visits;
            self.change(id, |node, _| node.visit = visit);
        }
    }

    /// Says whether a node may have credits. One that may not still gets its answers.
    pub fn set_wanted(&mut self, id: NodeId, is_wanted: bool) {
        self.change(id, |node, _| {
            node.is_unwanted = !is_wanted;
            node.ready = node.ready.min(node.ready_max());
        });
    }

    /// Removes a node that is gone. Its credits are free, also those that its messages use.
    pub fn closed(&mut self, id: NodeId) {
        self.nodes.retain(|node| node.id != id);
        self.must_share = true;
    }

    /// Notes `count` messages from a node.
    pub fn received(&mut self, id: NodeId, count: usize, now: Moment) {
        self.change(id, |node, visit| {
            node.in_flight += count;
            node.has_notified = false;
            node.owes_message = false;
            node.was_full |= !node.terms.rings && node.open() == 0;
            node.note_activity(visit, now);
        });
    }

    /// Notes that `count` messages of a node were answered or have timed out.
    pub fn answered(&mut self, id: NodeId, count: usize, now: Moment) {
        self.change(id, |node, visit| {
            node.in_flight = node.in_flight.saturating_sub(count);
            node.note_activity(visit, now);
        });
    }

    /// Notes a ready notification of a node.
    pub fn notified(&mut self, id: NodeId) {
        self.change(id, |node, _| {
            node.has_notified = true;
            node.owes_message = true;
            node.was_full = true;
        });
    }

    /// Notes an idle notification: another consumer has got the message that the node announced.
    pub fn notified_idle(&mut self, id: NodeId, now: Moment) {
        self.change(id, |node, _| {
            node.has_notified = false;
            node.owes_message = false;
            node.was_full = false;
            node.idle_at = now;
        });
    }

    fn change(&mut self, id: NodeId, change: impl FnOnce(&mut Node, Duration)) {
        if let Ok(index) = self.nodes.binary_search_by_key(&id, |node| node.id) {
            change(&mut self.nodes[index], self.visit);
            self.has_changed = true;
        }
    }

    /// Moves credits, and returns the new RDYs. Nodes that get less come first.
    pub fn take_updates(&mut self, now: Moment) -> Vec<ReadyUpdate> {
        if !self.must_share && !self.has_changed && self.due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        if self.must_share {
            self.share(now);
        }
        self.must_share = false;
        self.has_changed = false;
        self.balance(now);
        let mut updates = Vec::new();
        for gets_less in [true, false] {
            let is_next = |it: &&mut Node| {
                it.ready != it.ready_sent && (it.ready < it.ready_sent) == gets_less
            };
            for node in self.nodes.iter_mut().filter(is_next) {
                // After a RDY, a node sends another ready notification.
                node.ready_sent = node.ready;
                node.has_notified = false;
                updates.push(ReadyUpdate { node: node.id, ready: node.ready });
            }
        }
        self.due = self.find_due(now);
        updates
    }

    /// When [`take_updates`](Self::take_updates) may have updates although nothing has happened.
    pub const fn next_due(&self) -> Option<Moment> {
        self.due
    }

    /// Number of unanswered messages from the connected nodes.
    pub fn in_flight(&self) -> usize {
        self.nodes.iter().map(|node| node.in_flight).sum()
    }

    /// Whether a node waits for answers before it sends more, or soon will.
    ///
    /// Source: `IsStarved`, consumer.go (go-nsq v1.1.0).
    pub fn is_starved(&self) -> bool {
        self.nodes.iter().any(|node| node.in_flight > 0 && node.in_flight >= node.ready * 85 / 100)
    }

    fn find_due(&self, now: Moment) -> Option<Moment> {
        if self.count == 0 || self.nodes.len() < 2 || !self.nodes.iter().any(Node::would_ask) {
            return None;
        }
        let times = self.nodes.iter().filter(|node| node.ready > 0).flat_map(|node| {
            let turn_end = node.raised_at + self.visit * VISITS_PER_TURN;
            [node.idle_at, node.active_at + self.visit, node.raised_at + self.visit, turn_end]
        });
        times.filter(|&time| time > now).min()
    }

    fn credits_held(&self) -> usize {
        self.nodes.iter().map(Node::credits_held).sum()
    }

    /// Gives all nodes equal shares, as far as messages in flight leave credits free.
    fn share(&mut self, now: Moment) {
        let count = self.count;
        let len = self.nodes.len();
        let mut order = Vec::from_iter(0..len);
        if count < len {
            let key = |node: &Node| (node.ready == 0, !node.has_notified, node.visit);
            order.sort_by_key(|&index| key(&self.nodes[index]));
        }
        let share = |place: usize| count / len + usize::from(place < count % len);
        for (place, &index) in order.iter().enumerate() {
            self.nodes[index].ready = self.nodes[index].ready.min(share(place));
        }
        let mut free = count.saturating_sub(self.credits_held());
        for (place, &index) in order.iter().enumerate() {
            let more = share(place).saturating_sub(self.nodes[index].credits_held());
            free -= self.raise(index, more.min(free), now);
        }
    }

    fn balance(&mut self, now: Moment) {
        let mut excess = self.credits_held().saturating_sub(self.count);
        for node in &mut self.nodes {
            node.asks = node.would_ask();
            node.was_full = false;
            let closed = node.open().min(excess);
            node.ready -= closed;
            excess -= closed;
        }
        let is_taker = |node: &&Node| node.asks || node.is_active(now);
        let takers = self.nodes.iter().filter(is_taker).count();
        let unavailable: usize =
            self.nodes.iter().filter(|it| !is_taker(it)).map(|it| it.in_flight).sum();
        let resting = self.nodes.iter().filter(|it| !is_taker(it) && it.open() > 0).count();
        let fair = (self.count.saturating_sub(unavailable + resting) / takers.max(1)).max(1);
        let mut was_in_vain = false;
        if self.nodes.iter().any(|node| node.asks) {
            was_in_vain = self.take_from_idle(now);
            if self.credits_held() >= self.count {
                self.take_from_busy(fair, takers > self.count, now);
            }
        }
        self.give(fair, was_in_vain, now);
    }

    /// Withdraws unused credits. A node keeps its last one, unless another node needs it. Returns
    /// whether a node has lost its last one.
    fn take_from_idle(&mut self, now: Moment) -> bool {
        let is_idle = |node: &Node| node.open() > 0 && node.idle_at <= now;
        let mut unused = 0;
        for node in self.nodes.iter_mut().filter(|node| is_idle(node)) {
            node.ready = node.in_flight + 1;
            unused += 1;
        }
        if self.credits_held() < self.count {
            return false;
        }

        let asking = || self.nodes.iter().filter(|it| it.asks);
        let stands_still =
            asking().any(|it| it.ready == 0 || now.since(it.active_at) >= self.visit);
        // A node without any credit does not wait until the visit of an empty node is over.
        let is_urgent = asking().any(|it| it.credits_held() == 0);
        let has_backlog = asking().any(|it| it.terms.rings)
            && unused * CREDITS_PER_UNUSED > self.count
            && !mutant!(EmptyNodesKeepCredits);
        let mut wanted: usize = asking().map(|it| it.credits_held().max(1)).sum();

        // The node that has been quiet for longest is the least likely to miss its credit.
        let mut givers = Vec::from_iter(self.nodes.iter_mut().filter(|it| it.open() > 0));
        givers.sort_by_key(|node| node.active_at);
        let mut has_taken = false;
        for node in givers {
            let gives = if node.is_known_idle() {
                wanted > 0 && (is_urgent || is_idle(node) && (stands_still || has_backlog))
            } else {
                // Without a credit, it could not show its next message.
                is_idle(node) && stands_still
            };
            if gives {
                wanted = wanted.saturating_sub(node.open());
                node.ready = node.in_flight;
                node.was_busy = false;
                has_taken = true;
            }
        }
        has_taken
    }

    /// Lowers the RDY of nodes with more than their share, if a node with less asks. Their credits
    /// are free once their messages are answered.
    fn take_from_busy(&mut self, fair: usize, has_turns: bool, now: Moment) {
        let poorest = self.nodes.iter().filter(|node| node.asks).map(|node| node.ready).min();
        let Some(poorest) = poorest.filter(|&ready| ready < fair) else { return };
        for node in self.nodes.iter_mut().filter(|node| node.ready > 0) {
            let held = now.since(node.raised_at);
            if has_turns && poorest == 0 && held >= self.visit * VISITS_PER_TURN {
                node.ready = 0;
                node.was_busy = true;
            } else if held >= self.visit {
                node.ready = node.ready.min(fair);
            }
        }
    }

    /// Gives the free credits away, first to the node that has waited longest. After a visit in
    /// vain a busy node comes first, so that many idle nodes do not hold up a backlog.
    fn give(&mut self, fair: usize, was_in_vain: bool, now: Moment) {
        if self.credits_held() >= self.count {
            return;
        }
        let mut order = Vec::from_iter(0..self.nodes.len());
        let key = |node: &Node| (!(was_in_vain && node.was_busy), node.visit);
        order.sort_by_key(|&index| key(&self.nodes[index]));

        // A node that waits gets one credit first, or busy nodes would starve it.
        self.hand_out(&order, now, |node| usize::from(node.asks && !node.is_active(now)));
        // Busy nodes then fill up to their share.
        let missing_share = |node: &Node| fair.saturating_sub(node.credits_held());
        self.hand_out(
            &order,
            now,
            |node| if node.is_active(now) { missing_share(node) } else { 0 },
        );
        // The nodes that ask take what is left, because only they are known to have messages.
        self.hand_out(&order, now, |node| if node.asks { usize::MAX } else { 0 });
        // An idle node with a credit delivers its next message without asking first.
        self.hand_out(&order, now, |node| usize::from(node.open() == 0));
        // A credit that stayed here would serve no message.
        self.hand_out(&order, now, |_| usize::MAX);
    }

    /// Divides the free credits among the nodes in this `order`, up to what each one `wants`.
    fn hand_out(&mut self, order: &[usize], now: Moment, wants: impl Fn(&Node) -> usize) {
        let mut free = self.count.saturating_sub(self.credits_held());
        let takers = order.iter().map(|&index| (index, wants(&self.nodes[index])));
        let takers = Vec::from_iter(takers.filter(|&(_, wanted)| wanted > 0));
        for (done, &(index, wanted)) in takers.iter().enumerate() {
            free -= self.raise(index, wanted.min(free.div_ceil(takers.len() - done)), now);
        }
    }

    /// Opens up to `more` credits at a node. Returns how many it takes.
    fn raise(&mut self, index: usize, more: usize, now: Moment) -> usize {
        let node = &mut self.nodes[index];
        let more = more.min(node.ready_max().saturating_sub(node.credits_held()));
        if more == 0 {
            return 0;
        }
        if node.open() == 0 && node.may_have_more() {
            self.visits += 1;
            node.visit = self.visits;
            node.idle_at = now + self.visit;
        }
        node.ready = node.credits_held() + more;
        node.raised_at = now;
        more
    }
}

#[cfg(test)]
mod tests;
