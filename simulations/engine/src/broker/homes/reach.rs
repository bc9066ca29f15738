//! Follows what each node says about the homes, and decides what is out of a home's reach.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_replication::HomeRole;

use crate::broker::LocalTopic;

/// A process must notice that it has stood still for this long, in ns.
const STALL_NS_MIN: u64 = 3_400_000_000;

/// A process may take a pause of this length for a stall, in ns.
const PAUSE_NS_MIN: u64 = 1_800_000_000;

/// The time in which it then gives up its role, in ns.
const NOTICE_NS_MAX: u64 = 200_000_000;

/// What a node says about one topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    pub(crate) role: HomeRole,
    /// The role that its topic obeys. A new role takes effect after the disk work ahead of it.
    pub(crate) applied: HomeRole,
    /// The nodes without which it has gone on.
    pub(crate) missing: BTreeSet<usize>,
    /// Whether it has logged the WARNING. That may name nodes which no longer exist.
    pub(crate) warns: bool,
}

impl Observed {
    fn delivers(&self) -> bool {
        self.role == HomeRole::Serves && self.applied == HomeRole::Serves
    }

    /// Whether the topic still works, although the node has just heard that it must not.
    const fn is_closing(&self) -> bool {
        stores(self.applied) && !stores(self.role)
    }
}

const fn stores(role: HomeRole) -> bool {
    matches!(role, HomeRole::Serves | HomeRole::StoresOnly)
}

#[derive(Debug, Default)]
struct View {
    observed: Observed,
    /// When it became the home, or last lost a node from its reach (ns of the run).
    changed_at: u64,
    /// The other homes that have worked without this one, and have not answered it since.
    rivals: BTreeSet<usize>,
    /// When another home has last worked without this node (ns of the run).
    passed_over_at: Option<u64>,
    /// When it has last worked without another home (ns of the run).
    passed_other_at: Option<u64>,
    /// When another home has last given up on this node, even if it has not worked then.
    missed_at: Option<u64>,
    /// When it was last seen to be no home (ns of the run).
    no_home_at: Option<u64>,
    /// Since when it has delivered nothing (ns of the run).
    idle_since: u64,
    /// When it last ran (ns of the run).
    seen_at: u64,
    /// Whether it has stood still, and has not asked the other nodes since.
    has_stalled: bool,
    /// Until then (ns of the run) a pause may have closed the topic, whatever the role says.
    unsure_until: u64,
}

impl View {
    /// When it was last one of two homes (ns of the run).
    fn last_split(&self) -> Option<u64> {
        self.passed_over_at.max(self.passed_other_at).max(self.missed_at)
    }
}

/// The views of all running nodes.
#[derive(Debug, Default)]
pub(crate) struct HomeViews {
    views: BTreeMap<LocalTopic, View>,
    /// The topics with a WARNING so far, and the time of the first (ns of the run).
    warned_topics: BTreeMap<u32, u64>,
    /// Whether a disk has lost a part of its data, which no node can notice or report.
    has_damage: bool,
}

/// The nodes from which a home has, or must get, all messages and ids.
#[derive(Debug)]
pub(crate) struct Reach {
    home: usize,
    /// The nodes out of reach.
    absent: BTreeSet<usize>,
    /// What a node has got from this time on (ns of the run) may have come from the absent nodes.
    alone_since: u64,
    has_warned: bool,
    has_damage: bool,
}

impl HomeViews {
    /// Notes what a node says now. Returns its role before.
    pub(crate) fn observe(&mut self, at: LocalTopic, observed: Observed, now: u64) -> HomeRole {
        if observed.warns {
            self.warned_topics.entry(at.topic).or_insert(now);
        }
        for &node in observed.missing.iter().filter(|_| observed.role == HomeRole::Serves) {
            self.views
                .entry(LocalTopic { node, ..at })
                .and_modify(|it| it.passed_over_at = Some(now));
        }
        for &node in &observed.missing {
            self.views.entry(LocalTopic { node, ..at }).and_modify(|it| it.missed_at = Some(now));
        }
        if observed.role.is_home() {
            // A home that is still gathering names nobody as missing, but takes chapters over.
            for (other, view) in &mut self.views {
                if other.topic == at.topic && other.node != at.node && view.observed.delivers() {
                    view.missed_at = Some(now);
                }
            }
        }
        let view = self.views.entry(at).or_default();
        let before = view.observed.role;
        let is_new_home = !before.is_home() && !observed.is_closing();
        if is_new_home || !observed.missing.is_subset(&view.observed.missing) {
            view.changed_at = now;
        }
        if now - view.seen_at > PAUSE_NS_MIN {
            view.unsure_until = now + NOTICE_NS_MAX;
        }
        view.has_stalled |= now - std::mem::replace(&mut view.seen_at, now) > STALL_NS_MIN;
        view.has_stalled &= observed.role == HomeRole::Serves && view.changed_at != now;
        if view.observed.delivers() || observed.delivers() {
            view.idle_since = now;
        }
        if !view.rivals.is_empty() {
            view.passed_over_at = Some(now);
        }
        // One of two homes has given way only when its topic obeys the new role.
        if observed.is_closing() && view.last_split().is_some_and(|at| now - at < NOTICE_NS_MAX) {
            view.passed_over_at = Some(now);
        }
        if !observed.role.is_home() {
            view.rivals.clear();
            view.no_home_at = Some(now);
        }
        view.observed = observed;
        before
    }

    /// Notes that a home has the answers of the nodes that `has_answered` selects.
    pub(crate) fn answered(&mut self, at: LocalTopic, has_answered: impl Fn(usize) -> bool) {
        let Some(view) = self.views.get_mut(&at) else { return };
        let mut rivals = std::mem::take(&mut view.rivals);
        rivals
            .retain(|&node| !has_answered(node) || self.role(LocalTopic { node, ..at }).is_home());
        self.views.entry(at).or_default().rivals = rivals;
    }

    /// Notes that a home stores or delivers, and returns its reach. `has_stream`: whether it has a
    /// stream to a node.
    pub(crate) fn work(
        &mut self,
        at: LocalTopic,
        nodes: usize,
        has_stream: impl Fn(usize) -> bool,
        now: u64,
    ) -> Reach {
        let view = self.views.entry(at).or_default();
        let has_warned = self.warned_topics.contains_key(&at.topic);
        let others = || (0..nodes).filter(|node| *node != at.node);
        let mut absent = view.observed.missing.clone();
        // The WARNING need not name the nodes that were down before the home's claim.
        absent.extend(others().filter(|it| has_warned && !view.has_stalled && !has_stream(*it)));
        // A home cannot know that it is on the small side of a partition, but it notices a stall.
        let is_passed_over = !view.rivals.is_empty() && !view.has_stalled;
        // What it has just heard of other nodes has not reached the topic yet.
        let is_alone = is_passed_over || has_warned && view.observed.is_closing();
        let reach = Reach {
            home: at.node,
            alone_since: if is_alone || !absent.is_empty() { view.changed_at } else { u64::MAX },
            absent: if is_alone { others().collect() } else { absent.clone() },
            has_warned,
            has_damage: self.has_damage,
        };
        for node in absent {
            let other = self.views.get_mut(&LocalTopic { node, ..at });
            let Some(other) = other.filter(|it| it.observed.role.is_home()) else { continue };
            if other.rivals.insert(at.node) {
                other.changed_at = now;
            }
            self.views.entry(at).or_default().passed_other_at = Some(now);
        }
        reach
    }

    /// Whether another home has worked without this one, at any time from `since` (ns of the run).
    pub(super) fn was_passed_over(&self, at: LocalTopic, since: u64) -> bool {
        self.views
            .get(&at)
            .is_some_and(|it| !it.rivals.is_empty() || it.passed_over_at >= Some(since))
    }

    /// Whether a node has been one of two homes, and has given way, at any time from `since` (ns of
    /// the run). The other home may have taken its chapters then, or finished their messages.
    pub(super) fn has_lost_split(&self, at: LocalTopic, since: u64) -> bool {
        self.views
            .get(&at)
            .is_some_and(|view| view.last_split() >= Some(since) && view.no_home_at >= Some(since))
    }

    /// Since when a node has not served a topic (ns of the run).
    pub(crate) fn idle_since(&self, at: LocalTopic) -> Option<u64> {
        let view = self.views.get(&at).filter(|it| !it.observed.delivers());
        view.map(|it| it.idle_since)
    }

    /// The nodes without which a home has gone on, as last observed.
    pub(crate) fn missing(&self, at: LocalTopic) -> impl Iterator<Item = usize> {
        self.views.get(&at).into_iter().flat_map(|it| it.observed.missing.iter().copied())
    }

    /// Whether a node must deliver a topic now.
    pub(crate) fn must_deliver(&self, at: LocalTopic, now: u64) -> bool {
        self.views.get(&at).is_none_or(|view| {
            let is_awake = view.unsure_until <= now && now - view.seen_at <= PAUSE_NS_MIN;
            view.observed.role == HomeRole::Serves && is_awake
        })
    }

    /// Whether a node is the home of any topic.
    pub(crate) fn is_any_home(&self, node: usize) -> bool {
        self.views.iter().any(|(at, view)| at.node == node && view.observed.role.is_home())
    }

    /// Notes the WARNING for a topic, or that a new node works for it although it has never reached
    /// another one. That cannot name them in a WARNING, and they cannot name it.
    pub(crate) fn note_warning(&mut self, topic: u32, now: u64) {
        self.warned_topics.entry(topic).or_insert(now);
    }

    /// Whether a home of a topic had logged the WARNING at this time (ns of the run).
    pub(super) fn has_warned_by(&self, topic: u32, time: u64) -> bool {
        self.warned_topics.get(&topic).is_some_and(|first| *first <= time)
    }

    pub(crate) fn role(&self, at: LocalTopic) -> HomeRole {
        self.views.get(&at).map_or(HomeRole::NoHome, |it| it.observed.role)
    }

    /// Notes that a disk has lost a part of its data.
    pub(crate) const fn note_damage(&mut self) {
        self.has_damage = true;
    }

    pub(super) fn ended(&mut self, node: usize) {
        self.views.retain(|at, _| at.node != node);
    }
}

impl Reach {
    pub(super) const fn home(&self) -> usize {
        self.home
    }

    pub(super) fn has_node(&self, node: usize) -> bool {
        !self.absent.contains(&node)
    }

    /// Whether the home must know of a record or an id that a node has had since then.
    pub(super) fn covers(&self, node: usize, since: u64) -> bool {
        self.has_node(node) && since < self.alone_since
    }

    /// Whether an operator knows that the promise may fail, or no node could have told.
    pub(super) const fn is_told(&self) -> bool {
        self.has_warned || self.has_damage
    }

    pub(super) const fn may_have_damage(&self) -> bool {
        self.has_damage
    }
}
