//! Changes the gossip key of a running cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use grapevine_client::{Consumer, Options, Producer, Subscription};
use grapevine_protocol::{ChannelName, TopicName};

use crate::support::{
    Cluster, Nsqd, command_of, eventually, eventually_ok, policy, repeat_during, run_to_exit,
};

const NODES: usize = 5;

fn entry(id: u8, role: &str) -> String {
    format!("[[key]]\nid = {id}\nkey = \"{}\"\n{role} = true\n", format!("{id:02x}").repeat(32))
}

fn write(file: &Path, text: &str) {
    let new = file.with_extension("new");
    std::fs::write(&new, text).expect("a file");
    std::fs::rename(new, file).expect("a file");
}

/// Publishes numbers to all nodes in turn until `is_over`. Returns how many.
async fn publish(nodes: Vec<String>, topic: TopicName, is_over: Arc<AtomicBool>) -> usize {
    let producers: Vec<Producer> =
        nodes.iter().map(|node| Producer::new(node, Options::default())).collect();
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        let body = Bytes::from(count.to_string());
        producers[count % NODES].publish(&topic, body).await.expect("an OK");
        count += 1;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    count
}

/// Returns the output of `grapevine key status`.
fn status(http: &str) -> String {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(["key", "status", &format!("-nsqd-http-address={http}")]);
    run_to_exit(command).stdout
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_change_their_key_under_load_and_lose_no_member_and_no_message() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("keys.toml");
    write(&file, &entry(1, "use"));
    let cluster = Cluster::with(NODES, &[&format!("-gossip-key-file={}", file.display())]);
    let topic = TopicName::new("t").expect("a name");
    let mut consumer = Consumer::start(Subscription {
        topic: topic.clone(),
        channel: ChannelName::new("c").expect("a name"),
        nodes: Vec::new(),
        lookups: cluster.nodes.iter().map(|node| node.lookup_http()).collect(),
        options: Options::default(),
        must_reach_nodes: false,
    })
    .await
    .expect("a consumer");
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let sees = Arc::clone(&seen);
    let consuming = tokio::spawn(async move {
        while let Some(delivery) = consumer.next().await {
            sees.lock().expect("a set").insert(delivery.body().to_vec());
            delivery.finish();
        }
    });
    let is_over = Arc::new(AtomicBool::new(false));
    let addresses = cluster.nodes.iter().map(|node| node.tcp()).collect();
    let publishing = tokio::spawn(publish(addresses, topic, Arc::clone(&is_over)));

    for (keys, said) in [
        (entry(1, "use") + &entry(2, "accept"), "key 2: all accept it and none uses it"),
        (entry(1, "accept") + &entry(2, "use"), "key 1: all accept it and none uses it"),
        (entry(2, "use"), "key 2: all use it"),
    ] {
        write(&file, &keys);
        for node in &cluster.nodes {
            eventually_ok(said, || {
                let status = status(&node.http());
                let is_done =
                    status.contains(said) && status.contains("key 1") == keys.contains("id = 1");
                if is_done { Ok(()) } else { Err(status) }
            });
        }
    }
    is_over.store(true, Ordering::Relaxed);
    let count = publishing.await.expect("no panic");
    eventually("each message comes", || seen.lock().expect("a set").len() == count);
    consuming.abort();
    for node in &cluster.nodes {
        let members = node.get("/members").json();
        let states: Vec<_> =
            members["members"].as_array().expect("a list").iter().map(|it| &it["state"]).collect();
        assert_eq!(states, ["alive"; NODES]);
        let moves = members["moves"].as_array().expect("a list");
        assert!(moves.iter().all(|it| it["what"] == "up"), "{moves:?}");
    }
}

/// Three nodes, each with a key file of its own. All have replicas of the topic `t`, whose channel
/// `c` is ordered. The first node is its home.
struct Ordered {
    cluster: Cluster,
    key_files: Vec<PathBuf>,
    _folder: tempfile::TempDir,
}

impl Ordered {
    fn start(keys: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let policies = folder.path().join("policy.toml");
        write(&policies, &policy("channel = 'c'\nin_order = true"));
        let policies = format!("-policy-file={}", policies.display());
        let key_files = Vec::from_iter((0..3).map(|at| folder.path().join(format!("{at}.toml"))));
        let mut cluster = Cluster { nodes: Vec::new() };
        for file in &key_files {
            write(file, keys);
            let keys = format!("-gossip-key-file={}", file.display());
            let mut node = Nsqd::prepare(&["-replicas=3", &policies, &keys]);
            node.set_seeds(Vec::from_iter(cluster.nodes.first().map(Nsqd::gossip)));
            node.launch();
            if cluster.nodes.is_empty() {
                node.create_channel("t", "c");
                node.post_ok("/pub?topic=t", b"first");
            }
            cluster.nodes.push(node);
        }
        cluster.wait_until_known(&[0, 1, 2]);
        let ordered = Self { cluster, key_files, _folder: folder };
        eventually("both other nodes get replicas", || {
            ordered.cluster.nodes[0].post_ok("/pub?topic=t", b"first");
            ordered.holders_in_reach().len() == 2
        });
        ordered
    }

    /// The other nodes that the home counts as holders in reach.
    fn holders_in_reach(&self) -> BTreeSet<String> {
        let replicas = self.cluster.nodes[0].get("/replicas?topic=t").json();
        let chapters = replicas["chapters"].as_array().expect("a list").iter();
        let holders = chapters.flat_map(|it| it["holders"].as_array().expect("a list"));
        let in_reach =
            holders.filter(|it| it["in_reach"] == true && it["node"] != replicas["node"]);
        in_reach.map(|it| it["node"].to_string()).collect()
    }

    /// Changes the key file of one node, and waits until the node has read it.
    fn set_keys(&self, index: usize, keys: &str) {
        let reloads = || self.cluster.nodes[index].log().matches("gossip keys reloaded").count();
        let before = reloads();
        write(&self.key_files[index], keys);
        eventually("the node reads its keys", || reloads() > before);
    }
}

/// Whether any file below `folder` contains `text`.
fn has_stored(folder: &Path, text: &str) -> bool {
    std::fs::read_dir(folder).into_iter().flatten().flatten().any(|entry| {
        let bytes = std::fs::read(entry.path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(text) || has_stored(&entry.path(), text)
    })
}

#[test]
fn clients_of_a_home_notice_nothing_while_keys_are_added_rotated_and_removed() {
    let open = "unsealed = true\n".to_owned();
    let ordered = Ordered::start(&(open.clone() + &entry(1, "accept")));
    let nodes = &ordered.cluster.nodes;
    let mut publishers = [nodes[1].client(), nodes[2].client()];
    let mut consumer = nodes[2].consumer("t", "c", 1);
    publishers[0].publish("t", b"last of the first");
    while consumer.take() == "first" {}
    let mut idle = nodes[1].consumer("t", "c", 0);
    let breaks = || nodes[0].log().matches("replication stream lost").count();
    let breaks_before = breaks();

    // The consumer always holds a message, which a new leg would bring again.
    publishers[0].publish("t", b"0");
    let mut held = consumer.message();
    let mut number = 0;
    let mut pass_one = || {
        number += 1;
        publishers[number % 2].publish("t", number.to_string().as_bytes());
        consumer.command(&format!("FIN {}", held.0), None);
        held = consumer.message();
        assert_eq!((held.1, &held.2), (1, &number.to_string()));
    };
    repeat_during(&mut pass_one, || {
        for (keys, said) in [
            (open + &entry(1, "use"), "no key: all accept it and none uses it"),
            (entry(1, "use") + &entry(2, "accept"), "key 2: all accept it and none uses it"),
            (entry(1, "accept") + &entry(2, "use"), "key 1: all accept it and none uses it"),
            (entry(2, "use"), "key 2: all use it"),
        ] {
            (0..3).for_each(|index| ordered.set_keys(index, &keys));
            eventually(said, || status(&nodes[0].http()).contains(said));
        }
    });
    pass_one();
    pass_one();
    assert_eq!(breaks(), breaks_before);
    idle.publish("t", b"the idle consumer is still connected");
}

#[test]
fn a_node_whose_key_is_removed_gets_no_new_message_and_is_out_of_reach() {
    let ordered = Ordered::start(&entry(1, "use"));
    let nodes = &ordered.cluster.nodes;
    let _consumer = nodes[2].consumer("t", "c", 0);
    let clients = || nodes[0].channel_stats("t", "c")["client_count"].clone();
    eventually("the consumer has a leg", || clients() == 1);
    for keys in [
        entry(1, "use") + &entry(2, "accept"),
        entry(1, "accept") + &entry(2, "use"),
        entry(2, "use"),
    ] {
        (0..2).for_each(|index| ordered.set_keys(index, &keys));
    }
    eventually("its streams have ended", || {
        ordered.holders_in_reach().len() == 1 && clients() == 0
    });
    nodes[1].post_ok("/pub?topic=t", b"after the removal");
    let has_it = |index: usize| has_stored(&nodes[index].data_path(), "after the removal");
    eventually("the node that stays has a replica", || has_it(1));
    assert!(!has_it(2));
    assert_eq!(ordered.holders_in_reach().len(), 1);
}
