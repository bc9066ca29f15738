//! Several nodes that gossip.

use std::collections::BTreeSet;

use super::http::get;
use super::node::Nsqd;
use super::wait::{eventually, eventually_ok};

/// Nodes of one cluster; node 0 is the seed of all others.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Nsqd>,
}

impl Cluster {
    /// A cluster of `count` nodes, each of which already lists all of them in `/nodes`.
    #[track_caller]
    pub(crate) fn of(count: usize) -> Self {
        Self::with(count, &[])
    }

    /// The same, with these flags for each node.
    #[track_caller]
    pub(crate) fn with(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self { nodes: Vec::new() };
        for index in 0..count {
            let id = format!("-node-id={index}");
            let mut node = Nsqd::prepare(&[&[id.as_str()], flags].concat());
            if index > 0 {
                node.set_seeds(vec![cluster.nodes[0].gossip()]);
            }
            node.launch();
            cluster.nodes.push(node);
        }
        let everyone: Vec<usize> = (0..count).collect();
        cluster.wait_until_known(&everyone);
        cluster
    }

    /// Waits until each of these nodes lists exactly these nodes.
    #[track_caller]
    pub(crate) fn wait_until_known(&self, indexes: &[usize]) {
        let want: BTreeSet<u64> =
            indexes.iter().map(|&i| self.nodes[i].tcp_port().into()).collect();
        for &index in indexes {
            eventually_ok(&format!("node {index} lists nodes {indexes:?}"), || {
                let listed = listed(&self.nodes[index].http(), "/nodes")?;
                if listed == want { Ok(()) } else { Err(format!("{listed:?}, not {want:?}")) }
            });
        }
    }

    /// Waits until all nodes know the same topics and channels of each member.
    #[track_caller]
    pub(crate) fn wait_until_agreed(&self) {
        let known = |node: &Nsqd| -> BTreeSet<String> {
            let view = node.get("/members").json();
            let members = view["members"].as_array().expect("a list of members").iter();
            members.map(|it| format!("{} {} {}", it["node"], it["epoch"], it["revision"])).collect()
        };
        eventually("all nodes know the same of each member", || {
            let first = known(&self.nodes[0]);
            self.nodes.iter().all(|node| known(node) == first)
        });
    }

    /// Waits until `/lookup` of all `asked` nodes names exactly the nodes `producers`.
    ///
    /// Both addresses of each node are asked: nsqd's and nsqlookupd's.
    #[track_caller]
    pub(crate) fn wait_for_lookup(&self, topic: &str, asked: &[usize], producers: &[usize]) {
        let want: BTreeSet<u64> =
            producers.iter().map(|&i| self.nodes[i].tcp_port().into()).collect();
        let path = format!("/lookup?topic={topic}");
        for &index in asked {
            for address in [self.nodes[index].http(), self.nodes[index].lookup_http()] {
                let what = format!("/lookup of {topic} on node {index} names {producers:?}");
                eventually_ok(&what, || {
                    let listed = listed(&address, &path)?;
                    if listed == want { Ok(()) } else { Err(format!("{listed:?}, not {want:?}")) }
                });
            }
        }
    }
}

/// The TCP ports in an answer's `producers`; empty for a 404.
fn listed(address: &str, path: &str) -> Result<BTreeSet<u64>, String> {
    let answer = get(address, path).map_err(|error| error.to_string())?;
    if answer.status == 404 {
        return Ok(BTreeSet::new());
    }
    let json = answer.json();
    let producers = json["producers"].as_array().ok_or_else(|| format!("{path}: {json}"))?;
    let ports: Vec<u64> = producers.iter().filter_map(|p| p["tcp_port"].as_u64()).collect();
    let set: BTreeSet<u64> = ports.iter().copied().collect();
    if set.len() == ports.len() { Ok(set) } else { Err(format!("a node is listed twice: {json}")) }
}
