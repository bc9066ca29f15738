//! Describes a running cluster. All requests need only the role `read`, and change nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::{ArgMatches, FromArgMatches as _, Parser as _};
use grapevine_admin::health::{Denial, MissingNodes, Report};
use grapevine_broker::Policies;
use grapevine_config::parse_policies;
use grapevine_format::listed;
use grapevine_process::node_names::name_of;
use grapevine_protocol::documents::{Member, PolicyDocument};
use grapevine_protocol::is_ephemeral;
use grapevine_remote::fan_out::{Replies, Timeout, side_by_side, split};
use grapevine_remote::servers::Servers;
use grapevine_remote::survey::STATS;
use grapevine_simulations::cli::ClusterArgs;

use serde::de::DeserializeOwned;

use super::backlogs::{self, Reading};
use super::settings;
use super::{Found, FoundNode, FoundTopic, NAMES_SHOWN_MAX, configured_replicas, host_names};
use crate::any_node::{AnyNode, in_one_line};
use crate::client_flags::{ClientFlags, with_advice};
use crate::outsiders::Outsiders;

/// Time over which rates are measured.
const MEASURED_FOR: Duration = Duration::from_secs(2);

/// Shortest time for an average. A burst at a node that has just started is no steady rate.
const AVERAGED_FOR_MIN: Duration = Duration::from_secs(60);
const REPLICAS: &str = "/replicas";

pub(super) fn read(args: &ClusterArgs, flags: &ArgMatches) -> Result<Found, String> {
    let addresses = args.nsqd_http_address.iter().map(|it| format!("--nsqd-http-address={it}"));
    let words = ["what-if".to_owned()].into_iter().chain(addresses);
    let mut node = AnyNode::try_parse_from(words).map_err(|error| error.to_string())?;
    node.client = ClientFlags::from_arg_matches(flags).map_err(|error| error.to_string())?;
    node.check()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .map_err(|error| error.to_string())?
        .block_on(ask(&node))
        .map_err(|why| with_advice(&why))
}

async fn ask(node: &AnyNode) -> Result<Found, String> {
    let with_hint = |why: String| match Denial::of(&why) {
        Some(_) => why,
        None => why + "; without a running cluster, name its config files with --config",
    };
    let view = node.view().await.map_err(with_hint)?;
    let servers = view.servers().clone();
    let mut members = view.members().to_vec();
    members.retain(|member| member.producer.http_port > 0);
    members.sort_by_key(Member::name);
    let left_out = Outsiders::of(&view).await?.check_none("The model leaves out").err();
    let mut notes = notes_on(&members, view.missing().await);
    notes.extend(left_out.clone());
    members.retain(|member| !member.is_down());
    if members.is_empty() {
        return Err("no node that stores messages is up".to_owned());
    }
    let addresses = Vec::from_iter(members.iter().map(Member::name));
    // The two readings ask in opposite orders; see `backlogs`.
    let replicas_before = get_all(&servers, &addresses, REPLICAS).await?;
    let began = Instant::now();
    let stats_before = get_all(&servers, &addresses, STATS).await?;
    let before = Reading::of_nodes(stats_before, replicas_before);
    let flags = side_by_side(&addresses, Timeout::Full, |it| settings::ask(servers.clone(), it));
    let options: Vec<_> =
        all(flags.await)?.iter().map(settings::options).collect::<Result<_, _>>()?;
    let reports: Vec<Report> = get_all(&servers, &addresses, "/health/report").await?;
    let policies: Vec<PolicyDocument> =
        get_all(&servers, &addresses, "/config/policy?format=json").await?;
    let policies =
        policies.into_iter().max_by_key(|it| it.version).map(|it| it.text).unwrap_or_default();
    tokio::time::sleep(MEASURED_FOR.saturating_sub(began.elapsed())).await;
    let measured_for = began.elapsed();
    let stats_after = get_all(&servers, &addresses, STATS).await?;
    let after = Reading::of_nodes(stats_after, get_all(&servers, &addresses, REPLICAS).await?);

    let hosts = members.iter().map(|member| member.producer.broadcast_address.clone());
    let test_names: Option<Vec<String>> =
        addresses.iter().map(|it| name_of(it).map(str::to_owned)).collect();
    let names = test_names.or_else(|| host_names(hosts.collect())).unwrap_or(addresses);
    let nodes =
        names.into_iter().zip(options).zip(&members).map(|((name, mut options), member)| {
            options.topology_zone.clone_from(&member.producer.topology_zone);
            FoundNode { name, options }
        });
    let nodes = Vec::from_iter(nodes);
    let mut topics = topics(&nodes, &parse_policies(&policies)?, &after);
    add_rates(&mut topics, &before, &after, measured_for);
    for (index, report) in reports.iter().enumerate() {
        for (name, backlog) in backlogs::of_node(&members, index, &before[index], &after[index]) {
            topics.entry(name).and_modify(|topic| _ = topic.backlog.insert(index, backlog));
        }
        for name in &report.home_of {
            topics.entry(name.clone()).and_modify(|topic| topic.home = Some(index));
        }
    }
    Ok(Found { nodes, topics, policies, notes, left_out })
}

async fn get_all<T: DeserializeOwned + Send + 'static>(
    servers: &Servers,
    addresses: &[String],
    path: &str,
) -> Result<Vec<T>, String> {
    all(servers.get_all(addresses, path, Timeout::Full).await)
}

/// The answers of all nodes. Without one of them the result could be wrong, so that is an error.
fn all<T>(replies: Replies<T>) -> Result<Vec<T>, String> {
    let (answers, refused) = split(replies);
    match refused.is_empty() {
        true => Ok(answers.into_iter().map(|(_, answer)| answer).collect()),
        false => Err(format!("not every node has answered: {}", in_one_line(&refused))),
    }
}

fn notes_on(members: &[Member], missing: &MissingNodes) -> Vec<String> {
    let mut notes = Vec::from_iter(missing.sentence("The model leaves out"));
    let draining = members.iter().filter(|it| it.draining && !it.is_down());
    let draining = Vec::from_iter(draining.map(Member::name));
    if !draining.is_empty() {
        let names = listed(&draining, NAMES_SHOWN_MAX);
        notes.push(format!("Nodes that drain are simulated as if they did not: {names}."));
    }
    notes
}

/// The topics of all nodes, without their rates and backlogs.
fn topics(
    nodes: &[FoundNode],
    policies: &Policies,
    readings: &[Reading],
) -> BTreeMap<String, FoundTopic> {
    let mut topics: BTreeMap<String, FoundTopic> = BTreeMap::new();
    for (node, reading) in nodes.iter().zip(readings) {
        for topic in reading.topics() {
            let found = topics.entry(topic.topic_name.clone()).or_default();
            let channels = topic.channels.iter().map(|channel| channel.channel_name.clone());
            found.channels.extend(channels.filter(|name| !is_ephemeral(name)));
            found.channels.sort_unstable();
            found.channels.dedup();

            let body_bytes = topic.message_bytes.checked_div(topic.message_count);
            found.body_bytes = found.body_bytes.max(body_bytes.filter(|bytes| *bytes > 0));
            let replicas = topic.replication.as_ref().map_or(1, |it| it.replicas as usize);
            if replicas != configured_replicas(policies, &node.options, &topic.topic_name) {
                found.requested_replicas = Some(replicas);
            }
        }
    }
    topics
}

/// Sets the rates from two readings of each node's statistics.
fn add_rates(
    topics: &mut BTreeMap<String, FoundTopic>,
    before: &[Reading],
    after: &[Reading],
    between: Duration,
) {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    for (before, after) in before.iter().zip(after) {
        let started = Duration::from_secs(u64::try_from(after.start_time()).unwrap_or(0));
        let uptime = now.saturating_sub(started).max(AVERAGED_FOR_MIN);
        let counts =
            BTreeMap::from_iter(before.topics().map(|it| (&it.topic_name, it.message_count)));
        for topic in after.topics() {
            let earlier = counts.get(&topic.topic_name).copied().unwrap_or(0);
            let rate = topic.message_count.saturating_sub(earlier) as f64 / between.as_secs_f64();
            if let Some(found) = topics.get_mut(&topic.topic_name) {
                *found.rate.get_or_insert(0.0) += rate;
                found.average_rate += topic.message_count as f64 / uptime.as_secs_f64();
            }
        }
    }
}
