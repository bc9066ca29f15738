//! Checks what nodes send: sizes, amounts, rates and receivers.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::identity::Identity;
use grapevine_gossip::message::{
    DATAGRAM_BYTES_MAX, Liveness, MemberState, SwimMessage, swim_header,
};
use grapevine_protocol::Moment;

use crate::oracle::violation;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::world::quickest_timings;

/// Most renewals of a node's identity in a minute.
const RENEWALS_MAX: usize = 6;

/// Always less than a minute on a node's own clock, even if that runs fast.
const RENEWALS_PERIOD: Duration = Duration::from_secs(45);

/// Most datagrams of one node in a second, without broadcasts: probes, digests, pulls, and their
/// answers.
const DATAGRAMS_BASE_MAX: u32 = 400;

/// Most datagrams in a round of broadcasts. Membership and catalogue have three receivers each, and
/// a burst of changes takes several datagrams.
const DATAGRAMS_PER_ROUND_MAX: f64 = 12.0;

/// Most inputs that one node handles in a second: packets, frames and timers.
const INPUTS_BASE_MAX: u32 = 4_000;

/// Inputs added for each node of the cluster, since all may join through one seed at once. A stream
/// takes a dozen inputs, and so does an update.
const INPUTS_PER_NODE_MAX: u32 = 50;

/// What the oracle counts of one node.
#[derive(Debug, Default)]
struct Meter {
    second: u64,
    datagrams: u32,
    probes: u32,
    inputs: u32,
    identity: Option<(u64, u32)>,
    renewals: VecDeque<Moment>,
    /// Bytes to and from addresses that never belonged to a member of the node.
    outside: BTreeMap<SocketAddr, Balance>,
}

#[derive(Debug, Default)]
struct Balance {
    sent: u64,
    received: u64,
}

/// What all nodes send.
#[derive(Debug)]
pub(in crate::oracle) struct Traffic {
    meters: Vec<Meter>,
    datagrams_max: u32,
    probes_max: u32,
    inputs_max: u32,
    pub(super) renewals: u64,
}

impl Traffic {
    pub(super) fn new(plan: &Plan) -> Self {
        let timings = quickest_timings(plan);
        let per_second = |period: Duration| 1.0 / period.as_secs_f64();
        let rounds = per_second(timings.broadcast_period) * DATAGRAMS_PER_ROUND_MAX;
        Self {
            meters: (0..plan.nodes).map(|_| Meter::default()).collect(),
            datagrams_max: DATAGRAMS_BASE_MAX + 4 * plan.nodes as u32 + rounds as u32,
            // A clock may run fast, and late probes are made up for.
            probes_max: (per_second(timings.probe_period) * 1.3) as u32 + 3,
            inputs_max: INPUTS_BASE_MAX + INPUTS_PER_NODE_MAX * plan.nodes as u32,
            renewals: 0,
        }
    }

    /// Resets the counts for a new process.
    pub(super) fn started(&mut self, node: usize) {
        self.meters[node] = Meter::default();
    }

    /// Counts a call of a core, even one that changed nothing, and renewals of its identity.
    pub(in crate::oracle) fn handled(
        &mut self,
        node: usize,
        cluster: &Cluster,
        now: Moment,
    ) -> Result<(), Violation> {
        let meter = &mut self.meters[node];
        meter.roll(now);
        meter.inputs += 1;
        if meter.inputs > self.inputs_max {
            let what = format!("inputs={} in=1s", meter.inputs);
            return Err(violation("V8", "storm", node, what));
        }
        let me = cluster.membership().me();
        let identity = Some((me.epoch, me.renew));
        if meter.identity == identity {
            return Ok(());
        }
        let before = std::mem::replace(&mut meter.identity, identity);
        let Some((epoch, renew)) = before else { return Ok(()) };
        if epoch != me.epoch || me.renew <= renew {
            return Ok(());
        }
        self.renewals += u64::from(me.renew - renew);
        meter.renewals.extend((renew..me.renew).map(|_| now));
        meter.renewals.retain(|&at| now.since(at) < RENEWALS_PERIOD);
        let recent = meter.renewals.len();
        if recent > RENEWALS_MAX {
            let what = format!("renewals={recent} in={RENEWALS_PERIOD:?}");
            return Err(violation("L4", "too-many-renewals", node, what));
        }
        Ok(())
    }

    /// Checks a datagram. `is_to_member`: the receiver is, or was, a member at the sender.
    pub(super) fn sent(
        &mut self,
        node: usize,
        to: SocketAddr,
        bytes: &[u8],
        is_to_member: bool,
        cluster: Option<&Cluster>,
        now: Moment,
    ) -> Result<(), Violation> {
        fits(node, bytes, DATAGRAM_BYTES_MAX, "datagram")?;
        let meter = &mut self.meters[node];
        meter.roll(now);
        meter.datagrams += 1;
        if meter.datagrams > self.datagrams_max {
            let what = format!("datagrams={} in=1s", meter.datagrams);
            return Err(violation("L4", "too-many-datagrams", node, what));
        }
        let header = swim_header(bytes);
        let is_checked = (header.as_ref().zip(cluster))
            .is_some_and(|(header, cluster)| cluster.membership().is_checking(&header.dst));
        match header.as_ref().map(|header| &header.message) {
            // A member asked for this probe, so the address counts as a member's.
            Some(
                SwimMessage::PingReq { .. }
                | SwimMessage::IndirectPing { .. }
                | SwimMessage::IndirectAck { .. }
                | SwimMessage::ForwardedAck { .. },
            ) => return Ok(()),
            // The limit on all datagrams covers the pings of checks.
            Some(SwimMessage::Ping(_)) if is_checked => {}
            Some(SwimMessage::Ping(_)) => {
                meter.probes += 1;
                if meter.probes > self.probes_max {
                    let what = format!("probes={} in=1s", meter.probes);
                    return Err(violation("L4", "too-many-probes", node, what));
                }
            }
            Some(SwimMessage::TurnUndead) => expelled(node, header.map(|it| it.dst), cluster)?,
            _ => {}
        }
        if is_to_member { Ok(()) } else { meter.outside_sent(node, to, bytes.len()) }
    }

    /// Stops counting bytes to `addr`, because a member has this address.
    pub(super) fn note_member_address(&mut self, node: usize, addr: SocketAddr) {
        self.meters[node].outside.remove(&addr);
    }

    /// Counts a datagram from an address that never belonged to a member.
    pub(super) fn received(&mut self, node: usize, from: SocketAddr, bytes: usize) {
        self.meters[node].outside.entry(from).or_default().received += bytes as u64;
    }
}

impl Meter {
    fn roll(&mut self, now: Moment) {
        let second = now.as_nanos() / 1_000_000_000;
        if second != self.second {
            self.second = second;
            self.datagrams = 0;
            self.probes = 0;
            self.inputs = 0;
        }
    }

    fn outside_sent(&mut self, node: usize, to: SocketAddr, bytes: usize) -> Result<(), Violation> {
        let balance = self.outside.entry(to).or_default();
        balance.sent += bytes as u64;
        if balance.sent > balance.received {
            let what = format!("to={to} sent={} received={}", balance.sent, balance.received);
            return Err(violation("B4", "amplifier", node, what));
        }
        Ok(())
    }
}

/// B1: a datagram or a frame has at most `most` bytes.
pub(super) fn fits(node: usize, bytes: &[u8], most: usize, kind: &str) -> Result<(), Violation> {
    if bytes.len() <= most {
        return Ok(());
    }
    Err(violation("B1", "too-large", node, format!("{kind}={} most={most}", bytes.len())))
}

/// S10: `receiver` is told that it is down, so the sender must not list it as alive.
fn expelled(
    node: usize,
    receiver: Option<Identity>,
    cluster: Option<&Cluster>,
) -> Result<(), Violation> {
    let Some((receiver, cluster)) = receiver.zip(cluster) else { return Ok(()) };
    let states = cluster.membership().states();
    let is_alive =
        |state: &MemberState| state.identity == receiver && state.liveness == Liveness::Alive;
    // The first state is the sender itself.
    if states.iter().skip(1).any(is_alive) {
        let what = format!("to={}", receiver.addr);
        return Err(violation("S10", "expels-the-living", node, what));
    }
    Ok(())
}

/// Most bytes per second that an idle node may send. The base is 0.8 KB at 10 nodes, 1.0 KB at 100
/// and 1.5 KB at 1000. Between these, the logarithm counts. A tenth is added, because after chaos
/// nodes retry those that are down or have left.
pub(super) fn idle_bytes_max(nodes: usize) -> f64 {
    let tens = libm::log10(nodes.max(1) as f64);
    let kilobytes = match tens {
        tens if tens <= 2.0 => 0.8 + 0.2 * (tens - 1.0).max(0.0),
        tens => 1.0 + 0.5 * (tens - 2.0),
    };
    kilobytes * 1024.0 * 1.1
}
