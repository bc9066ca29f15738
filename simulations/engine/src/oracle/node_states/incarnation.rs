//! One process: what it writes, what it holds, and what it may send.

use grapevine_gossip::audit::Touch;
use grapevine_gossip::envelope::Sender;
use grapevine_gossip::node_state::{NodeState, Value};
use grapevine_gossip::{NodeId, ProducerId};
use rustc_hash::FxHashMap;

use super::owner_logs::{Log, LogId, Owner, name, state};
use super::registrations::Registrations;
use super::remote_states::HeldNodeState;
use super::rules::{Broken, EPOCH, FOREIGN, LOST, OUTSIDER};
use crate::world::Cause;

/// A process that runs.
#[derive(Debug, Default)]
pub(super) struct Incarnation {
    pub(super) id: NodeId,
    pub(super) owner: Owner,
    /// The log that the process writes.
    pub(super) log: LogId,
    /// Epoch of that log.
    pub(super) epoch: u64,
    /// The epoch that is on its disk.
    pub(super) durable: u64,
    /// The process found its id in use elsewhere, and stopped.
    pub(super) has_stopped: bool,
    pub(super) registrations: Registrations,
    /// What it holds of each owner.
    pub(super) held: FxHashMap<Owner, HeldNodeState>,
    /// Owners that left, and their epochs.
    pub(super) left: FxHashMap<Owner, u64>,
    /// Remote states that the last event dropped, and their epochs.
    pub(super) dropped: Vec<(Owner, u64)>,
    /// A rule that the start of the process broke. The next event reports it.
    pub(super) broken: Option<Broken>,
}

impl Incarnation {
    /// Checks that a packet of this sender may leave the node.
    pub(super) fn check_sender(&self, sender: Sender) -> Result<(), Broken> {
        let what = if self.has_stopped {
            format!("epoch={} sent-after=node-id-conflict", sender.epoch)
        } else if sender.epoch > self.durable {
            format!("epoch={} durable={}", sender.epoch, self.durable)
        } else {
            return Ok(());
        };
        Err(Broken::new(&EPOCH, what))
    }
}

/// Adds the owner's writes to the log. Each needs the next version, and a cause that may write.
pub(super) fn take_writes(
    log: &mut Log,
    own: &NodeState,
    touches: &[Touch],
    cause: Cause,
) -> Result<(), Broken> {
    for touch in touches {
        let Some(entry) = &touch.after else {
            check_forgetting(log, own, touch, cause)?;
            continue;
        };
        let describe = || {
            let is = state(entry.value.as_ref());
            format!("key={} ver={} is={is}", name(&touch.key), entry.ver)
        };
        let may_write = match cause {
            // Any update about another member may make a node inherit or release a name.
            _ if touch.key.producer == ProducerId::NAMES => true,
            Cause::Start | Cause::Local => true,
            Cause::Wake => match &entry.value {
                Some(Value::Producer(_)) => true,
                Some(Value::Registered { tombstoned_at_ns }) => {
                    touch.before.is_some() && tombstoned_at_ns.is_none()
                }
                None => false,
            },
            // Rule V4 checks whether an operator asked for it.
            Cause::Datagram | Cause::Frame => {
                matches!(entry.value, Some(Value::Registered { tombstoned_at_ns: Some(_) }))
            }
            Cause::Stream | Cause::Persisted | Cause::Resolved | Cause::Leave => false,
        };
        if !may_write {
            return Err(Broken::new(&OUTSIDER, format!("{} cause={cause:?}", describe())));
        }
        if !log.is_contested && !log.push(&touch.key, entry) {
            return Err(Broken::new(&FOREIGN, format!("{} written={}", describe(), log.head())));
        }
    }
    log.live_hash = own.live_hash().unwrap_or_default();
    Ok(())
}

/// Checks that the owner forgets only deletions, by its own timer, and at or below the floor.
fn check_forgetting(log: &Log, own: &NodeState, touch: &Touch, cause: Cause) -> Result<(), Broken> {
    let ver = touch.before.unwrap_or(0);
    let key = name(&touch.key);
    let floor = own.floor;
    if cause != Cause::Wake {
        return Err(Broken::new(&OUTSIDER, format!("key={key} ver={ver} cause={cause:?}")));
    }
    let is_live = !log.is_contested && log.write(ver).is_none_or(|write| write.value.is_some());
    if ver > floor || is_live {
        let is = if is_live { "live" } else { "deleted" };
        let what = format!("key={key} ver={ver} is={is} held=none floor={floor}");
        return Err(Broken::new(&LOST, what));
    }
    Ok(())
}
