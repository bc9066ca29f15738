//! Says what would help. A remedy is named together with what it does when the outage is played
//! again with it.

use std::time::Duration;

use grapevine_format::{counted, listed};

use super::cluster::{Backlog, Cluster, NEW_MESSAGES_ONLY, Safety, Topic};
use super::outage::Kind;
use super::reduce::DRAIN_MAX;
use super::{Played, Rehearsal};
use crate::plan::Durability;
use crate::results::Figures;
use crate::text;

/// Most topics that a sentence names.
const TOPICS_SHOWN_MAX: usize = 3;

const MACHINE: &str = "safety = \"machine\"";
const POWER: &str = "safety = \"power\"";

/// A cause of a loss, and the setting that removes it.
struct Remedy {
    /// The beginning of a sentence.
    cause: String,
    setting: &'static str,
    changed: Cluster,
}

/// One sentence for the worst outage of each kind that loses messages, then those on other effects.
pub(crate) fn advice(cluster: &Cluster, played: &[Played]) -> Vec<String> {
    let mut advice = Vec::new();
    for kind in Kind::ALL {
        let of_kind = played.iter().rev().filter(|it| it.outage.kind() == kind && it.lost() > 0);
        advice.extend(of_kind.max_by_key(|it| it.lost()).map(|worst| of_loss(cluster, worst)));
    }
    let has_one_replica = |topic: &Topic| topic.replicas.contains(&1) && topic.unfinished() > 0;
    let destroying =
        played.iter().filter(|it| matches!(it.outage.kind(), Kind::LoseNode | Kind::LoseZone));
    if cluster.nodes.len() > 1 && destroying.flat_map(|it| losing(cluster, it)).any(has_one_replica)
    {
        advice.push(NEW_MESSAGES_ONLY.to_owned());
    }
    // After a power cut, what counts is the loss.
    let others = played.iter().rev().filter(|it| it.outage.kind() != Kind::PowerCut);
    let worst = |figure: fn(&Figures) -> u64| {
        let all = others.clone().filter_map(|it| Some((figure(&it.results()?.total), it)));
        let (count, worst) = all.max_by_key(|(count, _)| *count).filter(|(count, _)| *count > 0)?;
        Some((count, worst))
    };
    if cluster.nodes.len() > 1
        && cluster.nodes.iter().any(|node| node.min_replicas < 2)
        && let Some((count, Played { outage, .. })) = worst(|it| it.under_replicated)
    {
        advice.push(format!(
            "{} acknowledged with too few replicas {}, so a second failure could lose them; \
             `{MACHINE}` acknowledges no publish that only one node has.",
            messages_are(count),
            outage.circumstance()
        ));
    }
    if let Some((_, Played { outage, .. })) = worst(|it| it.never_acknowledged) {
        advice.push(format!(
            "Publishers are refused for good {}. Add nodes, so that at least `min_replicas` of \
             them remain.",
            outage.circumstance()
        ));
    }
    if let Some((count, Played { outage, .. })) = worst(|it| it.out_of_order) {
        advice.push(format!(
            "{} out of order {}. Order holds only among the nodes that a topic's home can reach.",
            messages_are(count),
            outage.circumstance()
        ));
    }
    advice.extend(of_cut_consumers(played));
    advice.extend(of_waits(cluster, played));
    if let Some((count, played)) = worst(|it| it.delivered_twice) {
        advice.push(of_duplicates(cluster, played, count));
    }
    advice
}

/// The figures of an outage with other settings.
fn figures_with(changed: &Cluster, played: &Played) -> Option<Figures> {
    let played = Rehearsal::new(changed, &played.outage).ok()?.play(played.seed);
    played.results().map(|results| results.total)
}

fn with_safety(cluster: &Cluster, safety: Safety) -> Cluster {
    let mut changed = cluster.clone();
    changed.raise_to(safety);
    changed
}

fn wait_of(played: &Played) -> f64 {
    played.results().map_or(0.0, |results| results.total.message_wait_s)
}

/// Names a cut in which messages wait for as long as it lasts.
fn of_cut_consumers(played: &[Played]) -> Option<String> {
    let waits_for_healing =
        |it: &&Played| it.outage.cut_for().is_some_and(|cut| wait_of(it) >= cut.as_secs_f64());
    let cut = played.iter().find(waits_for_healing)?;
    Some(format!(
        "Messages wait for the healing {}, because one side has no consumers.",
        cut.outage.circumstance()
    ))
}

/// Recommends a gateway, if that at least halves the longest wait for a lookup.
fn of_waits(cluster: &Cluster, played: &[Played]) -> Option<String> {
    if cluster.has_gateway() {
        return None;
    }
    let is_of_lookups =
        |it: &&Played| it.outage.cut_for().is_none() && it.outage.kind() != Kind::PowerCut;
    let all = played.iter().rev().filter(is_of_lookups);
    let worst = all.max_by_key(|it| wait_of(it) as u64).filter(|it| wait_of(it) >= 1.0)?;
    let (outage, wait) = (&worst.outage, wait_of(worst));
    let mut changed = cluster.clone();
    changed.set_gateways(true);
    let shorter = figures_with(&changed, worst)?.message_wait_s;
    let time = |seconds| text::time(Duration::from_secs_f64(seconds));
    (shorter <= wait / 2.0).then(|| {
        format!(
            "Messages wait up to {} for the next lookup of their consumers {}; with \
             `gateway = true`, and consumers that use it, they wait {}.",
            time(wait),
            outage.circumstance(),
            time(shorter)
        )
    })
}

/// Tries the settings that can spare duplicates, and names the best one.
fn of_duplicates(cluster: &Cluster, played: &Played, count: u64) -> String {
    let outage = &played.outage;
    let mut draining = cluster.clone();
    draining.settings.drain_on_stop = cluster.settings.drain_on_stop.max(DRAIN_MAX);
    let mut trials = vec![(MACHINE, with_safety(cluster, Safety::Machine))];
    if outage.kind() == Kind::RollingRestart {
        trials.push(("drain_on_stop", draining));
    }
    trials.retain(|(_, it)| {
        (&it.nodes, &it.topics, it.settings) != (&cluster.nodes, &cluster.topics, cluster.settings)
    });
    let results = trials.iter().filter_map(|(setting, changed)| {
        Some((figures_with(changed, played)?.delivered_twice, setting))
    });
    let twice = format!("{} delivered twice {}", messages_are(count), outage.circumstance());
    match results.min() {
        Some((0, setting)) => format!("{twice}; `{setting}` delivers none twice then."),
        Some((fewer, setting)) if fewer <= count / 2 => format!(
            "{twice}, and {} with `{setting}`. Consumers must tolerate duplicates.",
            text::count(fewer)
        ),
        Some(_) | None => format!("{twice}, so consumers must tolerate duplicates."),
    }
}

/// `1 message is`, `12,400 messages are`
fn messages_are(count: u64) -> String {
    format!("{} {}", counted(count, "message"), if count == 1 { "is" } else { "are" })
}

fn of_loss(cluster: &Cluster, played: &Played) -> String {
    let outage = &played.outage;
    let loss = format!("{} lost {}", messages_are(played.lost()), outage.cause_of_loss());
    let is_destroyed = matches!(outage.kind(), Kind::LoseNode | Kind::LoseZone);
    if is_destroyed && outage.nodes().len() == cluster.nodes.len() {
        return match outage.kind() {
            Kind::LoseNode => format!("There is one node: {loss}; replicas need a second one."),
            _ => format!("All nodes are in one zone: {loss}; replicas need a second one."),
        };
    }
    let remedy = if is_destroyed { more_replicas(cluster, played) } else { fsync(cluster) };
    let Some(Remedy { cause, setting, changed }) = remedy else {
        return match lacking_replicas(cluster, played).filter(|_| is_destroyed) {
            Some(cause) => format!("{cause}: {loss}; that ends once it is consumed."),
            None => format!("{loss}."),
        };
    };
    match figures_with(&changed, played).map(|figures| figures.lost) {
        Some(0) => format!("{cause}: {loss}; `{setting}` loses none."),
        Some(lost) => format!("{cause}: {loss}; `{setting}` still loses {}.", text::count(lost)),
        None => format!("{cause}: {loss}."),
    }
}

/// The topics that lose messages in an outage.
fn losing<'a>(cluster: &'a Cluster, played: &'a Played) -> impl Iterator<Item = &'a Topic> {
    let results = played.results().into_iter().flat_map(|results| &results.topics);
    cluster.topics.iter().zip(results).filter(|(_, it)| it.figures.lost > 0).map(|(topic, _)| topic)
}

/// Names the topics whose present backlog is less safe than their new messages.
fn lacking_replicas(cluster: &Cluster, played: &Played) -> Option<String> {
    let topics =
        losing(cluster, played).filter(|it| it.backlog.iter().any(Backlog::lacks_replicas));
    let names = Vec::from_iter(topics.map(Topic::label));
    let place =
        if played.outage.kind() == Kind::LoseZone { "in another zone" } else { "at another node" };
    let names = (!names.is_empty()).then(|| listed(&names, TOPICS_SHOWN_MAX))?;
    Some(format!("The present backlog of {names} lacks replicas {place}"))
}

fn more_replicas(cluster: &Cluster, played: &Played) -> Option<Remedy> {
    let single =
        Vec::from_iter(losing(cluster, played).filter(|topic| topic.replicas.contains(&1)));
    let names = Vec::from_iter(single.iter().map(|topic| topic.label()));
    let verb = match names.len() {
        0 => return None,
        1 => "has",
        _ => "have",
    };
    let mut cause = format!("{} {verb} one replica", listed(&names, TOPICS_SHOWN_MAX));
    let has_one = |node: &usize| single.iter().any(|topic| topic.replicas[*node] == 1);
    let nodes = Vec::from_iter((0..cluster.nodes.len()).filter(has_one));
    let are_alike = single.iter().all(|topic| nodes.iter().all(|node| topic.replicas[*node] == 1));
    if are_alike && nodes.len() < cluster.nodes.len() {
        let names = nodes.iter().map(|node| &cluster.nodes[*node].name);
        cause += &format!(" at {}", listed(names, nodes.len()));
    }
    Some(Remedy { cause, setting: MACHINE, changed: with_safety(cluster, Safety::Machine) })
}

fn fsync(cluster: &Cluster) -> Option<Remedy> {
    let unsynced = cluster.nodes.iter().filter(|node| node.durability != Durability::Fsync);
    let names = Vec::from_iter(unsynced.map(|node| &node.name));
    let cause = match names.len() {
        0 => return None,
        all if all == cluster.nodes.len() => {
            "Messages are acknowledged before they are synced".to_owned()
        }
        some => {
            format!("Messages are acknowledged before they are synced at {}", listed(names, some))
        }
    };
    Some(Remedy { cause, setting: POWER, changed: with_safety(cluster, Safety::Power) })
}
