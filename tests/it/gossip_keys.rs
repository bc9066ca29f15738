//! Changes the gossip key of a running cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use grapevine_client::{Consumer, Options, Producer, Subscription};
use grapevine_protocol::{ChannelName, TopicName};

use crate::support::{Cluster, command_of, eventually, eventually_ok, is_reference, run_to_exit};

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
    if is_reference() {
        return;
    }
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
