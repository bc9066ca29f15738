//! Checks a remote state after an event, from what the event did to it.
//!
//! Only touched keys and passed versions are checked, since all others stay right. Only a later
//! write can replace a write that the remote state has passed. The later write is checked when the
//! remote state passes it.

use grapevine_gossip::audit::Touch;
use grapevine_gossip::node_state::NodeState;

use super::owner_logs::{Log, LogId, Owner, OwnerLogs, Write, name, state};
use super::rules::{AHEAD, BACK, Broken, FOREIGN, LOST, OLDER, UNDEAD, UNLIKE};

/// What a node held of an owner at the last check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeldNodeState {
    /// The log that the remote state follows. Stays when the remote state is dropped.
    log: Option<LogId>,
    /// Whether the node has the remote state.
    is_held: bool,
    ver: u64,
}

impl HeldNodeState {
    /// Marks the remote state as dropped. Returns its epoch, if there was a remote state.
    pub(super) fn drop_it(&mut self, truth: &OwnerLogs) -> Option<u64> {
        let log = self.log.filter(|_| self.is_held)?;
        self.is_held = false;
        Some(truth.log(log).epoch)
    }

    /// Version of the remote state, if it follows `log`.
    fn ver_of(&self, log: LogId) -> Option<u64> {
        (self.is_held && self.log == Some(log)).then_some(self.ver)
    }
}

/// A remote state after an event.
pub(super) struct RemoteUpdate<'a> {
    pub(super) owner: Owner,
    pub(super) node_state: &'a NodeState,
    /// Changes of its keys, in order.
    pub(super) touches: &'a [Touch],
    /// The owner's disk was restored or copied, or lied. Its epoch may then go back.
    pub(super) may_reuse_epoch: bool,
}

impl RemoteUpdate<'_> {
    /// Compares the remote state with its last state and with the owner's log.
    pub(super) fn check(&self, truth: &OwnerLogs, held: &mut HeldNodeState) -> Result<(), Broken> {
        let NodeState { epoch, ver, .. } = *self.node_state;
        if (epoch, ver) == (0, 0) {
            // The owner is a member, but the node has nothing of its node state yet.
            held.is_held = false;
            return Ok(());
        }
        self.check_epoch(truth, held)?;
        let known = held.log.filter(|&log| truth.log(log).epoch == epoch);
        let Some(id) = known.or_else(|| truth.find(self.owner, epoch)) else {
            let node = truth.nodes(self.owner).last().copied().unwrap_or_default();
            let what = format!("owner={node} epoch={epoch} ver={ver} written=none");
            return Err(Broken::new(&AHEAD, what));
        };
        let log = truth.log(id);
        let before = held.ver_of(id);
        if !log.is_contested {
            self.check_version(log, before)?;
            if before.is_none() && self.node_state.len() > self.touches.len() {
                let what = format!("owner={} keys={} written=0", log.node, self.node_state.len());
                return Err(Broken::new(&FOREIGN, what));
            }
            let put = self.check_touches(log, before.unwrap_or(0))?;
            self.check_passed(log, before.unwrap_or(0), &put)?;
            self.check_like_owner(log)?;
        }
        *held = HeldNodeState { log: Some(id), is_held: true, ver };
        Ok(())
    }

    /// Checks that the epoch does not go back. A disk fault excuses that for a new remote state.
    fn check_epoch(&self, truth: &OwnerLogs, held: &HeldNodeState) -> Result<(), Broken> {
        let Some(log) = held.log.map(|log| truth.log(log)) else { return Ok(()) };
        let excused = self.may_reuse_epoch && !held.is_held;
        if self.node_state.epoch >= log.epoch || excused {
            return Ok(());
        }
        let epoch = self.node_state.epoch;
        Err(Broken::new(&OLDER, format!("owner={} epoch={epoch} held={}", log.node, log.epoch)))
    }

    /// Checks that a remote state at the owner's version has the owner's live keys.
    fn check_like_owner(&self, log: &Log) -> Result<(), Broken> {
        let ver = self.node_state.ver;
        let hash = self.node_state.live_hash();
        if ver != log.head() || hash.is_none_or(|hash| hash == log.live_hash) {
            return Ok(());
        }
        let live = self.node_state.live().count();
        Err(Broken::new(&UNLIKE, format!("owner={} ver={ver} live-keys={live}", log.node)))
    }

    fn check_version(&self, log: &Log, before: Option<u64>) -> Result<(), Broken> {
        let ver = self.node_state.ver;
        if ver > log.head() {
            let what = format!("owner={} ver={ver} written={}", log.node, log.head());
            return Err(Broken::new(&AHEAD, what));
        }
        match before.filter(|&before| ver < before) {
            Some(before) => {
                let what = format!("owner={} ver={ver} held={before}", log.node);
                Err(Broken::new(&BACK, what))
            }
            None => Ok(()),
        }
    }

    /// Checks all changes of keys. An entry must be the owner's and no older than the last one.
    /// Returns the versions that were put, rising.
    fn check_touches(&self, log: &Log, before: u64) -> Result<Vec<u64>, Broken> {
        let mut put = Vec::new();
        for touch in self.touches {
            let Some(entry) = &touch.after else {
                self.check_removal(log, touch, before)?;
                continue;
            };
            let describe = || {
                let node = log.node;
                let key = name(&touch.key);
                let is = state(entry.value.as_ref());
                format!("owner={node} key={key} ver={} is={is}", entry.ver)
            };
            let write = log
                .write(entry.ver)
                .filter(|write| write.key == touch.key && write.value == entry.value);
            let Some(write) = write else { return Err(Broken::new(&FOREIGN, describe())) };
            if touch.before.is_some_and(|had| had > entry.ver) {
                let what = format!("{} held={}", describe(), touch.before.unwrap_or(0));
                return Err(Broken::new(&OLDER, what));
            }
            let last = if entry.ver <= before { log.last_at(write, before) } else { 0 };
            // A deletion that was forgotten may come again, since no answer shows it.
            if last > entry.ver || (last == entry.ver && entry.value.is_some()) {
                // The remote state has this write, or a later one of the key. So the node took old
                // data for new, or has emptied the remote state.
                let is_dead = log.write(last).is_some_and(|last| last.value.is_none());
                let rule = if is_dead && last > entry.ver { &UNDEAD } else { &OLDER };
                return Err(Broken::new(rule, format!("{} held={last}", describe())));
            }
            put.push(entry.ver);
        }
        put.sort_unstable();
        Ok(put)
    }

    /// Checks a removed key. Its last write must be a deletion that the floor covers, unless a
    /// later write replaces it.
    fn check_removal(&self, log: &Log, touch: &Touch, before: u64) -> Result<(), Broken> {
        let had = touch.before.unwrap_or(0);
        let Some(write) = log.write(had).filter(|write| !write.is_overwritten) else {
            return Ok(());
        };
        if self.may_lack(had, write) {
            return Ok(());
        }
        if before == self.node_state.ver {
            // Keys went and the version stayed. Being unlike its owner is then the worse fault.
            self.check_like_owner(log)?;
        }
        let node = log.node;
        let key = name(&touch.key);
        let floor = self.node_state.floor;
        let is = state(write.value.as_ref());
        let what = format!("owner={node} key={key} ver={had} is={is} held=none floor={floor}");
        Err(Broken::new(&LOST, what))
    }

    /// Checks that every passed version was put, unless a later write of its key replaces it.
    fn check_passed(&self, log: &Log, before: u64, put: &[u64]) -> Result<(), Broken> {
        let mut put = put.iter().copied().peekable();
        for (ver, write) in log.between(before, self.node_state.ver) {
            while put.next_if(|&other| other < ver).is_some() {}
            let is_put = put.next_if_eq(&ver).is_some();
            if !is_put && !write.is_overwritten && !self.may_lack(ver, write) {
                let node = log.node;
                let key = name(&write.key);
                let held = self.node_state.entry(&write.key).map(|entry| entry.ver);
                let held = held.map_or_else(|| "none".to_owned(), |ver| ver.to_string());
                let is = state(write.value.as_ref());
                let what = format!("owner={node} key={key} ver={ver} is={is} held={held}");
                return Err(Broken::new(&LOST, what));
            }
        }
        Ok(())
    }

    /// Whether the remote state may lack the last write of a key.
    fn may_lack(&self, ver: u64, write: &Write) -> bool {
        write.value.is_none() && ver <= self.node_state.floor
    }
}
