//! What an operator should know about this node, for `/health/report` and `grapevine status`.

pub(crate) mod alone;

use grapevine_admin::health::{Kind, OwnTrouble};
use grapevine_admin::words::{counted, counted_are, counted_have, lasted, listed};
use grapevine_clock::unix_seconds;
use grapevine_gossip::agent::{Member, TransitionKind};
use grapevine_net::tls::TlsFiles;
use grapevine_protocol::documents::MemberState;
use grapevine_replication::Shortage;

use self::alone::why_alone;
use crate::node::Node;
use crate::peer_reports::stops::JOIN_SECONDS_MAX;
use crate::registry::Registry;
use crate::stalls;

const DISK_LOW: &str = "Less than a tenth of the disk space for messages is left.";
const DISK_FULL: &str = "The disk is full, so publishes are refused.";
const DISK_SLOW: &str = "The disk is slow, so clients have to wait.";
const LIMIT_REACHED: &str = "The node has reached -max-disk-bytes, so publishes are refused.";
const TOO_FEW_NODES: &str =
    "Publishes are refused, because too few nodes are reachable to store the replicas.";
const ALL_DRAINING: &str = "All nodes are draining, so publishes are refused.";

/// The most topics that a sentence names.
const NAMED_TOPICS_MAX: usize = 3;

fn wrong_key(caller: std::net::IpAddr) -> String {
    format!("A node at {caller} is trying to join with another gossip key, and is refused.")
}

/// The sentence about unfinished messages that are damaged in this node's replicas.
fn damage_trouble(registry: &Registry) -> Option<String> {
    let damage = registry.replication().damage();
    let outlook = match damage.unrepairable {
        0 => "The node is repairing the damage from another replica",
        _ => "The repair is waiting for a node that has another replica, and is down",
    };
    let messages = counted_are(damage.messages, "message");
    (damage.messages > 0).then(|| format!("{messages} damaged on its disk. {outlook}."))
}

fn drain_trouble(node: &Node, unfinished: u64) -> String {
    let is_needed = unfinished == 0 && !node.drain.is_complete();
    let more =
        if is_needed { ", but must keep running until other nodes have its replicas" } else { "" };
    let left = counted(unfinished, "message");
    format!("The node is draining, and accepts no new messages. It has {left} left{more}.")
}

/// The sentence about messages of an absent node whose topic was deleted meanwhile.
fn withheld_trouble(registry: &Registry) -> Option<String> {
    let messages = registry.replication().withheld_messages();
    let (me, _) = registry.replication().identity();
    (messages > 0).then(|| {
        format!(
            "The node holds back {} of a topic that has been deleted. The request \
             POST /replicas/serve?node={me} starts the delivery.",
            counted(messages, "message")
        )
    })
}

/// The sentence about messages of which this node cannot learn whether they are finished.
fn old_replicas_trouble(registry: &Registry) -> Option<String> {
    let messages = registry.replication().stale_messages();
    let (me, _) = registry.replication().identity();
    (messages > 0).then(|| {
        format!(
            "The node holds back {} in old replicas, because it cannot find out what is finished. \
             The request POST /replicas/serve?node={me} starts the delivery.",
            counted(messages, "message")
        )
    })
}

/// The sentence about messages that lack replicas.
fn replication_trouble(registry: &Registry) -> Option<String> {
    let why = match registry.replication().why_under_replicated(registry.clock().moment())? {
        Shortage::Copying => "The missing replicas are being made".to_owned(),
        Shortage::Backlog => "The missing replicas are being made, which needs disk space on this \
            node. An ordered topic also needs a moment with no message in flight"
            .to_owned(),
        Shortage::Failover if missing_streams_trouble(registry).is_some() => {
            "The link to the node that delivers the messages may be down".to_owned()
        }
        Shortage::Failover => {
            "They came from a node that this one does not reach, and are about to fail over"
                .to_owned()
        }
        Shortage::RepairIn(time) => format!(
            "A node with replicas is down, and another node will take its place in {} \
             (-repair-after)",
            lasted(time.as_secs())
        ),
        Shortage::TooFewNodes => "Too few nodes are reachable and have disk space".to_owned(),
    };
    let missing = registry.replication().under_replicated_messages();
    let messages = counted_have(missing, "message");
    (missing > 0).then(|| format!("{messages} fewer replicas than configured. {why}."))
}

/// The sentence about messages that the failure of this node's zone would take.
fn zone_trouble(registry: &Registry) -> Option<String> {
    let by_topic = registry.replication().messages_in_one_zone();
    let topics = Vec::from_iter(by_topic.keys().map(ToString::to_string));
    (!topics.is_empty()).then(|| {
        format!(
            "{} no replica in a second zone, in {}. They get one as soon as a node of another zone \
             can take it.",
            counted_have(by_topic.values().sum(), "message"),
            listed(&topics, NAMED_TOPICS_MAX)
        )
    })
}

/// Missing replicas are only a notice while a node restarts or joins, unless one is down.
fn kind_of_missing_replicas(node: &Node, now: u64) -> Kind {
    let registry = &node.registry;
    let gossip = registry.cluster().handle();
    let has_just_joined = gossip.recent_transitions().first().is_some_and(|it| {
        let at = u64::try_from(it.at / 1_000_000_000).unwrap_or(0);
        it.kind == TransitionKind::Up && now.abs_diff(at) < JOIN_SECONDS_MAX
    });
    let is_expected = has_just_joined || node.peer_reports.stops().has_restart(now);
    if is_expected && !has_member_down(registry) { Kind::Restart } else { Kind::Replicas }
}

/// The same for a node that is alone.
fn kind_of_solitude(node: &Node, now: u64) -> Kind {
    let registry = &node.registry;
    let is_expected =
        node.peer_reports.stops().explains_solitude(registry.replication().identity().0, now);
    if is_expected && !has_member_down(registry) { Kind::Restart } else { Kind::Alone }
}

fn has_member_down(registry: &Registry) -> bool {
    registry.cluster().handle().members().iter().any(|it| it.state == MemberState::Down)
}

/// Whether this node drains, and so does each other one that runs.
fn all_drain(registry: &Registry) -> bool {
    let (me, _) = registry.replication().identity();
    let accepts = |it: &Member| {
        it.node != me && it.state != MemberState::Down && it.stores_messages() && !it.is_draining()
    };
    registry.is_draining() && !registry.cluster().handle().members().iter().any(accepts)
}

const NO_CONNECTIONS: &str = "Other nodes cannot connect to its gossip port over TCP, so it \
    cannot be the home of a topic. Check its firewall and its -gossip-advertise-address.";

/// Gossip needs only UDP, so it does not notice a firewall that blocks TCP.
fn missing_streams_trouble(registry: &Registry) -> Option<String> {
    let missing = registry.replication().lock().streams.long_missing();
    // A node whose disk hangs may not get to open its streams.
    let (first, others) = missing.split_first().filter(|_| !registry.health().is_hanging())?;
    let more = if others.is_empty() {
        String::new()
    } else {
        format!(" and {}", counted(others.len(), "more member"))
    };
    Some(format!(
        "The node has no replication stream to the member at {first}{more}. The gossip port must \
         be open for TCP."
    ))
}

/// The troubles of the certificate and of its CA.
pub(crate) fn of_certificates(files: &TlsFiles) -> impl Iterator<Item = OwnTrouble> {
    files.troubles().into_iter().map(|trouble| {
        let kind = if trouble.is_invalid { Kind::CertificateInvalid } else { Kind::Certificate };
        OwnTrouble { kind, text: trouble.text }
    })
}

/// What an operator should know about the node itself, one sentence each. `unfinished`: its
/// messages.
pub(crate) fn of(node: &Node, unfinished: u64) -> Vec<OwnTrouble> {
    let registry = &node.registry;
    let gossip = registry.cluster().handle();
    let now = unix_seconds();

    let storage = || match registry.health().is_disk_full() {
        true => format!("{DISK_FULL}{}", registry.disk_space().advice()),
        false => registry.health().text().trim_start_matches("NOK - ").to_owned(),
    };
    let is_ok = registry.health().is_ok();
    let seeds = gossip.troubles();
    let disk_low = format!("{DISK_LOW}{}", registry.disk_space().advice());
    let fixed = [
        (registry.disk_space().is_over(), Kind::DiskBound, LIMIT_REACHED),
        (
            registry.replication().lacks_nodes(registry.clock().moment())
                && !registry.health().is_hanging(),
            Kind::TooFewNodes,
            TOO_FEW_NODES,
        ),
        (registry.replication().takes_no_connections(), Kind::Link, NO_CONNECTIONS),
        (all_drain(registry), Kind::AllDraining, ALL_DRAINING),
        (is_ok && stalls::is_slow(), Kind::DiskSlow, DISK_SLOW),
        (
            is_ok && registry.disk_space().is_low() && !registry.disk_space().is_over(),
            Kind::DiskLow,
            &disk_low,
        ),
    ];
    let refused = gossip.refused_caller().filter(|_| seeds.is_empty());
    let own = [
        gossip.network_trouble().map(|text| (Kind::Network, text)),
        missing_streams_trouble(registry).map(|text| (Kind::Link, text)),
        gossip.member_that_gave_up().map(|text| (Kind::GaveUp, text)),
        gossip.other_cluster_trouble().map(|text| (Kind::OtherCluster, text)),
        gossip.solitude_trouble().map(|text| (Kind::MetNobody, text)),
        refused.map(|caller| (Kind::WrongKey, wrong_key(caller))),
        (!is_ok).then(|| (Kind::Storage, storage())),
        node.crashes.trouble(now).map(|text| (Kind::Crashes, text)),
        node.crashes.loss_trouble(now).map(|text| (Kind::Damaged, text)),
        why_alone(registry).map(|text| (kind_of_solitude(node, now), text)),
        damage_trouble(registry).map(|text| (Kind::Damaged, text)),
        withheld_trouble(registry).map(|text| (Kind::HeldBack, text)),
        old_replicas_trouble(registry).map(|text| (Kind::HeldBack, text)),
        replication_trouble(registry).map(|text| (kind_of_missing_replicas(node, now), text)),
        zone_trouble(registry).map(|text| (kind_of_missing_replicas(node, now), text)),
        registry.policies().short_ttl_warning().map(|text| (Kind::ShortTtl, text)),
        (!registry.startup().is_over()).then(|| (Kind::Starting, registry.startup().sentence())),
        registry.is_draining().then(|| (Kind::Draining, drain_trouble(node, unfinished))),
    ];
    let fixed = fixed.into_iter().filter(|it| it.0).map(|(_, kind, text)| (kind, text.to_owned()));
    let all = own.into_iter().flatten().chain(fixed);
    let all = all.chain(seeds.into_iter().map(|text| (Kind::Seeds, text)));
    let all = all.chain(gossip.link_troubles().into_iter().map(|text| (Kind::Link, text)));
    let all = all.chain(gossip.limit_troubles().into_iter().map(|text| (Kind::LookupFull, text)));
    all.map(|(kind, text)| OwnTrouble { kind, text })
        .chain(of_certificates(&node.tls_files))
        .collect()
}
