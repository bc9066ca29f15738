//! Applies the roles that the replicator gives this node for topics with homes, and reports how far
//! a topic has got with handing its messages over.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use grapevine_broker::{Gate, Lease, Moving, Policies, Topic};
use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{
    HomeChange, HomePolicy, HomeProgress, HomePurpose, HomeRole, Input, MOVE_REST_BYTES_MAX,
    MoveRefusal, PendingAction, SavedHomes, Term,
};
use grapevine_storage::{SharedText, SmallFile};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

/// The first word of the line with the members. No topic has this name.
const MEMBERS_WORD: &str = "+members";

/// Whether a topic must export its messages without replicas for a home.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HomeExport {
    NoHome,
    NotNeeded,
    Needed,
}

/// The roles that are in force. The replicator may be ahead of them.
#[derive(Debug, Default)]
pub(crate) struct AppliedHomes {
    lease: Arc<Lease>,
    locked: Mutex<Locked>,
}

#[derive(Debug, Default)]
struct Locked {
    policies: Option<Arc<Policies>>,
    changes: BTreeMap<TopicName, HomeChange>,
    /// The topics whose pending action is not done.
    busy: BTreeSet<TopicName>,
}

impl AppliedHomes {
    /// Whether the policies give a topic a home and dedup ids.
    pub(crate) fn shares_ids(&self, topic: &TopicName) -> bool {
        let locked = self.locked.lock();
        let policies = locked.policies.as_ref().filter(|policies| !policies.is_empty());
        policies.is_some_and(|it| purpose_of_home(it, topic) == Some(HomePurpose::Deduplication))
    }

    /// What is in force for a topic; `None` if the policies give it no home.
    fn change(&self, topic: &TopicName) -> Option<HomeChange> {
        let locked = self.locked.lock();
        locked.policies.as_ref().filter(|policies| policies.needs_home(topic))?;
        Some(locked.changes.get(topic).copied().unwrap_or(HomeChange::FIRST))
    }

    /// Whether a topic waits for a home that has heard from all nodes.
    pub(crate) fn awaits_answers(&self, topic: &TopicName) -> bool {
        self.change(topic).is_some_and(|change| change.role.awaits_answers(change.action))
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.lease
    }

    fn set_busy(&self, topic: &TopicName, is_busy: bool) {
        let busy = &mut self.locked.lock().busy;
        if is_busy {
            busy.insert(topic.clone());
        } else {
            busy.remove(topic);
        }
    }

    fn busy(&self) -> Vec<TopicName> {
        self.locked.lock().busy.iter().cloned().collect()
    }

    /// The topics of which this node is the home, and misses a node.
    fn missing_nodes(&self) -> Vec<TopicName> {
        let locked = self.locked.lock();
        let homes = locked.changes.iter().filter(|(_, change)| change.role.is_home());
        homes.filter(|(_, it)| it.missing_since.is_some()).map(|(name, _)| name.clone()).collect()
    }

    fn gate(&self, change: Option<HomeChange>) -> Gate {
        let lease = Arc::clone(&self.lease);
        let Some(HomeChange { role, stalls, .. }) = change else { return Gate::Open(lease) };
        match role {
            HomeRole::NoHome => Gate::Open(lease),
            HomeRole::Serves => Gate::Home { lease, stalls, delivers: true },
            HomeRole::StoresOnly => Gate::Home { lease, stalls, delivers: false },
            HomeRole::Unknown | HomeRole::Gathers | HomeRole::Follows(_) => Gate::Closed,
        }
    }
}

impl<H: Host> Executor<'_, H> {
    /// Gives homes to the topics that need one according to `policies`, and ends all others.
    pub fn set_home_policies(self, policies: Arc<Policies>) {
        if policies.has_homes() {
            self.renew_lease();
        }
        {
            let locked = &mut *self.state().homes().locked.lock();
            locked.changes.retain(|topic, _| policies.needs_home(topic));
            locked.policies = Some(Arc::clone(&policies));
        }
        let policy = if policies.has_homes() {
            HomePolicy::new(move |topic| purpose_of_home(&policies, topic))
        } else {
            HomePolicy::none()
        };
        self.host().replicator().set_home_policy(self.host().now().mono, policy);
        for topic in self.host().topics() {
            self.topic_created(&topic);
        }
        self.host().wake_driver();
    }

    /// Gives a new topic its role, before any client gets it. Call this also when its replication
    /// factor has changed.
    pub fn topic_created(self, topic: &Arc<H::Topic>) {
        let name = topic.name();
        if self.state().homes().change(name).is_some() {
            let is_replicated = self.host().replica_target(name).factor > 1;
            self.host().replicator().note_topic(self.host().now().mono, name, is_replicated);
            self.host().wake_driver();
        }
        self.refuse_cleared_ids(topic);
        self.note_earlier_replays(topic);
        self.apply_role(topic);
        self.follow_factor(topic);
    }

    /// What this node does for a topic.
    pub fn home_role(self, topic: &TopicName) -> HomeRole {
        self.state().homes().change(topic).map_or(HomeRole::NoHome, |change| change.role)
    }

    /// Notes that the process runs. After a stall, it asks all nodes again.
    pub fn renew_lease(self) {
        if let Some(stalls) = self.state().homes().lease.renew(self.host().now().mono) {
            self.submit(Input::Stalled(stalls));
        }
    }

    /// Carries out an [`Output::Contact`](grapevine_replication::Output::Contact).
    pub(crate) fn set_contact(self, asked_stalls: Option<u64>, is_in_touch: bool) {
        let may_deliver_again = self.state().homes().lease.set_contact(asked_stalls, is_in_touch);
        if !may_deliver_again {
            return;
        }
        for topic in self.host().topics().iter().filter(|it| it.flags().is_replicated()) {
            self.host().with_topic(topic, |core, _, wakes| core.wake_consumers(wakes));
        }
    }

    pub(crate) fn home_changed(self, name: &TopicName, change: HomeChange) {
        let homes = self.state().homes();
        self.host().ids().raise(change.highest_id);
        if change.role == HomeRole::StoresOnly {
            self.raise_ids_above_replicas(name);
        }
        let before = homes.locked.lock().changes.insert(name.clone(), change);
        let has_missed_nodes = before.is_some_and(|it| it.missing_since.is_some());
        let before = before.map(|it| it.role);
        // A topic that is being created takes its role from the table, and must not miss this one.
        let topic = self.host().topic_after_creation(name);
        match change.role {
            HomeRole::Serves if before != Some(HomeRole::Serves) => {
                debug!(topic = %name, "this node serves as the topic's home");
            }
            HomeRole::Follows(node) if before.is_some_and(HomeRole::is_home) => {
                info!(topic = %name, %node, "the topic's home moves to another node");
            }
            HomeRole::Unknown if topic.is_none() => drop(homes.locked.lock().changes.remove(name)),
            _ => {}
        }
        if let Some(topic) = &topic {
            let is_new_home = !before.is_some_and(HomeRole::is_home);
            if change.role.is_home() && (is_new_home || has_missed_nodes) {
                // Consumers may have subscribed at other nodes only, or at another home.
                self.host().create_known_channels(topic);
            }
            if change.role != HomeRole::NoHome {
                self.follow_pauses(topic);
            }
            if change.role == HomeRole::Serves {
                self.finish_late_repeats(topic);
            }
            self.apply_role(topic);
        }
        self.review_action(name);
    }

    /// Lets new messages of a topic come after those in its replicas. A home may store before it
    /// delivers these, and the ids of a node that has restarted are ahead of the clock.
    fn raise_ids_above_replicas(self, name: &TopicName) {
        let chapters = self.host().replicator().chapter_names(name);
        for chapter in &chapters {
            if let Some(Place::Replica(replica)) = self.places().get(chapter)
                && let Ok(highest) = replica.with_log(|log| Ok(log.highest_found_id()))
            {
                self.host().ids().raise(highest);
            }
        }
    }

    /// Sets the gate of a topic. The role is read under the topic's lock, so the latest one wins.
    fn apply_role(self, topic: &Arc<H::Topic>) {
        let homes = self.state().homes();
        let is_draining = self.is_draining();
        self.host().with_topic(topic, |core, now, wakes| {
            let change = homes.change(topic.name());
            core.set_gate(homes.gate(change), wakes);
            core.set_missing_since(change.and_then(|change| change.missing_since));
            topic.flags().set_retains_in_chapters(core.retains_in_chapters());
            let role = change.map_or(HomeRole::NoHome, |change| change.role);
            let has_action = change.is_some_and(|change| change.action != PendingAction::None);
            if core.is_exporting() && !has_action && (role != HomeRole::NoHome || !is_draining) {
                core.set_exporting(false, now, wakes);
            }
            self.host().home_changed(topic, role);
        });
    }

    /// Takes the next step of each pending action that is not done, and passes new retries on.
    pub fn review_homes(self) {
        for name in self.state().homes().missing_nodes() {
            self.replicate_retries(&name);
        }
        for name in self.state().homes().busy() {
            self.review_action(&name);
        }
    }

    /// Resumes the pending action of a topic, whose lock is `core`, if it has got messages since
    /// its answer.
    /// Dead letters may have been returned to it, for example.
    pub(crate) fn review_late_messages(self, topic: &H::Topic, core: &Topic<DiskOf<H>>) {
        if core.is_closed() && core.unexported() > 0 {
            self.state().homes().set_busy(topic.name(), true);
        }
    }

    /// Reports how far a topic has got with its pending action.
    pub(crate) fn review_action(self, name: &TopicName) {
        let homes = self.state().homes();
        let change = homes.change(name).filter(|change| change.action != PendingAction::None);
        homes.set_busy(name, change.is_some());
        let Some(HomeChange { number, action, .. }) = change else { return };
        let mut progress = HomeProgress {
            change: number,
            has_in_flight: false,
            unexported_bytes: 0,
            can_export: true,
            highest_id: 0,
        };
        let mut must_export = false;
        if let Some(topic) = self.host().topic(name) {
            // A disk that hangs must not hold the other topics up. The next round looks again.
            if self.host().try_lock(&topic).is_none() {
                return;
            }
            self.change(&topic, |core, now, wakes| {
                let (PendingAction::HandOver { by } | PendingAction::Copy { by: Some(by), .. }) =
                    action
                else {
                    return;
                };
                self.lease_in_flight(&topic, core, Moving::All, (now, wakes));
                if by <= now.mono && core.has_in_flight() {
                    core.recall_in_flight(now, wakes);
                }
            });
            // What consumers have finished reaches the replicator before this report.
            self.change(&topic, |core, _, _| {
                progress.has_in_flight = core.has_in_flight();
                progress.unexported_bytes = core.unexported_bytes();
                progress.can_export =
                    progress.unexported_bytes <= MOVE_REST_BYTES_MAX || self.has_ample_space();
                must_export =
                    core.is_exporting() || self.home_export(name, core) == HomeExport::Needed;
            });
        }
        progress.highest_id = self.host().ids().high_water();
        let is_done = !progress.has_in_flight && progress.unexported_bytes == 0 && !must_export;
        homes.set_busy(name, !is_done || matches!(action, PendingAction::Copy { .. }));
        self.submit(Input::HomeProgress(name, progress));
        if must_export {
            self.host().export_wanted();
        }
    }

    /// Whether a topic, whose lock is `core`, must export for its home or its next home.
    pub(crate) fn home_export(self, name: &TopicName, core: &Topic<DiskOf<H>>) -> HomeExport {
        let change = self.state().homes().change(name).filter(|it| it.role != HomeRole::NoHome);
        let Some(change) = change else { return HomeExport::NoHome };
        let is_needed = match change.action {
            PendingAction::None => false,
            PendingAction::Copy { exports, .. } => {
                exports && core.unexported_bytes() > MOVE_REST_BYTES_MAX && self.has_ample_space()
            }
            PendingAction::HandOver { .. } => core.unexported() > 0,
        };
        if is_needed { HomeExport::Needed } else { HomeExport::NotNeeded }
    }

    /// The topics for which [`export`](Self::export) has work because of their homes.
    pub fn topics_to_gather(self) -> Vec<Arc<H::Topic>> {
        let busy = self.state().homes().busy().into_iter();
        let mut topics = Vec::from_iter(busy.filter_map(|name| self.host().topic(&name)));
        let now = self.host().now().mono;
        topics.retain(|topic| !self.state().exports().is_postponed(topic.name(), now));
        topics.retain(|topic| {
            self.host().try_lock(topic).is_some_and(|core| {
                core.is_exporting() || self.home_export(topic.name(), &core) == HomeExport::Needed
            })
        });
        topics
    }

    /// Forgets the homes of the topics whose names are gone.
    pub(crate) fn sweep_homes(self) {
        let now = self.host().now().mono;
        let unused = self.host().replicator().sweep_homes(now);
        for topic in unused.iter().filter(|topic| !self.host().is_known_name(topic)) {
            self.host().replicator().forget_home(now, topic);
            self.host().wake_driver();
        }
    }

    /// Begins to move this node's homes, because it is about to stop.
    pub(crate) fn leave_homes(self) {
        self.host().replicator().leave_homes(self.host().now().mono);
        self.host().wake_driver();
    }

    /// Begins to move a home to another node, because an operator asks for it.
    ///
    /// # Errors
    ///
    /// [`MoveRefusal`].
    pub fn move_home(self, topic: &TopicName, to: NodeId) -> Result<(), MoveRefusal> {
        self.host().replicator().move_home(self.host().now().mono, topic, to)?;
        self.host().wake_driver();
        Ok(())
    }

    /// Whether all homes have moved that can, and all that this node had is at its home.
    pub fn has_left_homes(self) -> bool {
        self.retained_to_export_for_homes() == 0 && self.host().replicator().has_left_homes()
    }

    /// A number that changes while this node makes progress with that.
    pub(crate) fn progress_in_leaving_homes(self) -> u64 {
        self.retained_to_export_for_homes() + self.host().replicator().progress_in_leaving_homes()
    }

    /// Writes the other members and the claims to their file, if they have changed.
    pub(crate) fn save_homes(self) {
        let files = self.host().small_files();
        let mut replicator = self.host().replicator();
        let Some(saved) = replicator.take_unsaved_homes() else { return };
        files.stage(SmallFile::Homes, encode(&saved), false);
        drop(replicator);
        files.flush(SmallFile::Homes);
    }

    /// Reads the claims from before this start. Other nodes know them too, so damage costs nothing.
    /// Returns whether it has destroyed them.
    pub(crate) fn load_homes(self) -> io::Result<bool> {
        let SharedText::Intact(text) = self.host().small_files().read_shared(SmallFile::Homes)?
        else {
            self.host().replicator().homes_mut().note_not_saved();
            return Ok(true);
        };
        let mut saved = SavedHomes::default();
        for line in text.lines() {
            if decode_line(line, &mut saved).is_none() {
                warn!(
                    file = SmallFile::Homes.name(),
                    line, "not the home of a topic; line skipped"
                );
            }
        }
        self.host().replicator().restore_homes(saved);
        Ok(false)
    }
}

fn purpose_of_home(policies: &Policies, topic: &TopicName) -> Option<HomePurpose> {
    if !policies.needs_home(topic) {
        None
    } else if policies.rules(topic, None).once.is_some() {
        Some(HomePurpose::Deduplication)
    } else {
        Some(HomePurpose::Ordering)
    }
}

fn encode(saved: &SavedHomes) -> String {
    let members = String::from_iter(saved.members.iter().map(|node| format!(" {node}")));
    let claims = saved.claims.iter().map(|(topic, Term { number, primary, epoch })| {
        format!("{topic} {number} {primary} {epoch}\n")
    });
    std::iter::once(format!("{MEMBERS_WORD}{members}\n")).chain(claims).collect()
}

fn decode_line(line: &str, saved: &mut SavedHomes) -> Option<()> {
    let node = |word: &str| u64::from_str_radix(word, 16).ok().map(NodeId);
    match *line.split(' ').collect::<Vec<_>>() {
        [MEMBERS_WORD, ref members @ ..] => {
            saved.members = members.iter().map(|word| node(word)).collect::<Option<_>>()?;
        }
        [topic, number, primary, epoch] => {
            let number = number.parse().ok()?;
            let claim = Term { number, primary: node(primary)?, epoch: epoch.parse().ok()? };
            saved.claims.insert(TopicName::new(topic).ok()?, claim);
        }
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_homes_is_read_back_and_a_damaged_line_costs_only_itself() {
        let claim = Term { number: 3, primary: NodeId(0xab), epoch: 7 };
        let claims = [(TopicName::new("orders").unwrap(), claim)].into();
        let saved = SavedHomes { claims, members: [NodeId(1), NodeId(u64::MAX)].into() };
        let mut read = SavedHomes::default();
        for line in encode(&saved).lines() {
            assert_eq!(decode_line(line, &mut read), Some(()));
        }
        for line in ["", "orders 4 ab", "orders x ab 7", "or*ders 4 ab 7", "+members 1 zz"] {
            assert_eq!(decode_line(line, &mut read), None, "{line}");
        }
        assert_eq!(read, saved);
    }
}
