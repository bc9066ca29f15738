//! Lets names that the lookup API has made outlive the node that was asked.
//!
//! The node stores them for its next start. Other nodes take them over when they forget that node.

use crate::cluster::{Cluster, ClusterTime};
use crate::section::ProducerId;

/// Number of members that take over names: those with the lowest ids.
const HEIRS: usize = 3;

/// Registers the names of forgotten members, if this node is an heir.
pub(super) fn inherit(cluster: &mut Cluster, now: ClusterTime) {
    let orphans = cluster.take_orphans();
    let members = cluster.membership();
    if !orphans.is_empty() && members.active().range(..members.me().node).nth(HEIRS - 1).is_none() {
        register(cluster, now, orphans.iter().map(|key| (&*key.topic, &*key.channel)));
    }
}

/// This node's names as the text of a file: a line has a topic, a space and maybe a channel.
pub(super) fn text(cluster: &Cluster) -> String {
    let keys = cluster.catalogue().own().live().map(|(key, _)| key);
    let names = keys.filter(|key| key.producer == ProducerId::NAMES);
    names.map(|key| format!("{} {}\n", key.topic, key.channel)).collect()
}

/// Registers the names of a [`text`].
pub(super) fn restore(cluster: &mut Cluster, now: ClusterTime, text: &str) {
    register(cluster, now, text.lines().filter_map(|line| line.split_once(' ')));
}

fn register<'a>(
    cluster: &mut Cluster,
    now: ClusterTime,
    names: impl Iterator<Item = (&'a str, &'a str)>,
) {
    cluster.local(now, |own| {
        for (topic, channel) in names {
            if ![topic, channel].iter().any(|name| name.ends_with("#ephemeral")) {
                own.register(ProducerId::NAMES, topic, Some(channel).filter(|it| !it.is_empty()));
            }
        }
    });
}
