//! The client library on real nodes.

use bytes::Bytes;
use grapevine_client::{Consumer, Delivery, Options, Producer, Subscription};
use grapevine_protocol::{ChannelName, TopicName};
use tokio::time::timeout;

use crate::support::{AuthServer, Certificates, Cluster, LIMIT, Nsqd};

fn topic(name: &str) -> TopicName {
    TopicName::new(name).expect("a name")
}

fn options(texts: &[&str]) -> Options {
    let mut options = Options::default();
    for text in texts.iter() {
        options.set(text).expect("an option");
    }
    options
}

/// A subscription to channel `c` of topic `name`.
fn subscription(name: &str, options: Options) -> Subscription {
    let topic = topic(name);
    let channel = ChannelName::new("c").expect("a name");
    let nodes = Vec::new();
    let lookups = Vec::new();
    Subscription { topic, channel, nodes, lookups, options, must_reach_nodes: false }
}

async fn publish(node: &Nsqd, name: &str, body: &'static str) {
    let producer = Producer::new(&node.tcp(), Options::default());
    producer.publish(&topic(name), Bytes::from(body)).await.expect("an OK");
}

/// Finishes the next message and returns its body.
async fn take(consumer: &mut Consumer) -> String {
    let next = timeout(LIMIT, consumer.next()).await.expect("a message in time");
    let delivery = next.expect("no end");
    let body = String::from_utf8_lossy(delivery.body()).into_owned();
    delivery.finish();
    body
}

/// Without being told of changes, the consumer would ask both lookups only every five minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_producer_is_found_at_once_through_any_node() {
    let cluster = Cluster::of(3);
    let rare_polls = options(&["lookupd_poll_interval,5m"]);
    let mut wanted = subscription("t", Options { max_in_flight: 2, ..rare_polls });
    wanted.lookups = vec![cluster.nodes[0].lookup_http(), cluster.nodes[1].http()];
    let mut consumer = Consumer::start(wanted).await.unwrap();

    for (node, body) in cluster.nodes.iter().zip(["a", "b", "c"]) {
        publish(node, "t", body).await;
        assert_eq!(take(&mut consumer).await, body);
    }
    // Three nodes share two messages in flight.
    for (node, body) in cluster.nodes.iter().zip(["d", "e", "f"]) {
        publish(node, "t", body).await;
        assert_eq!(take(&mut consumer).await, body);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_comes_back_to_a_node_that_was_killed() {
    let mut node = Nsqd::start(&[]);
    let mut wanted = subscription("t", Options::default());
    wanted.nodes = vec![node.tcp()];
    let mut consumer = Consumer::start(wanted).await.unwrap();
    publish(&node, "t", "a").await;
    assert_eq!(take(&mut consumer).await, "a");
    node.kill();
    node.launch();
    publish(&node, "t", "b").await;
    // The first `FIN` may not have arrived before the node was killed.
    while take(&mut consumer).await != "b" {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_layer_and_a_secret_are_negotiated() {
    let auth = AuthServer::start(|_| (200, AuthServer::everything(3_600)));
    let certificates = Certificates::new();
    let authority = certificates.flag("tls-root-ca-file", "ca.pem");
    let address = format!("-auth-http-address={}", auth.address());
    let node = certificates.node(&[
        "-tls-client-auth-policy=require-verify",
        "-tls-required=tcp-https",
        &authority,
        &address,
    ]);
    let file = |option, name| format!("{option},{}", certificates.path(name).display());
    let tls = [
        file("tls_root_ca_file", "ca.pem"),
        file("tls_cert", "client.pem"),
        file("tls_key", "client.key"),
    ];
    let [authority, cert, key] = tls.each_ref().map(String::as_str);
    let common = ["tls_v1", "auth_secret,a", authority, cert, key];
    for packing in ["snappy", "deflate"] {
        let options = options(&[&common[..], &[packing]].concat());
        let producer = Producer::new(&node.tcp(), options.clone());
        let body = Bytes::from(vec![b'x'; 300_000]);
        producer.publish(&topic(packing), body.clone()).await.unwrap();
        let mut wanted = subscription(packing, options);
        wanted.nodes = vec![node.tcp()];
        wanted.must_reach_nodes = true;
        let mut consumer = Consumer::start(wanted).await.unwrap();
        let delivery = timeout(LIMIT, consumer.next()).await.unwrap().unwrap();
        assert_eq!(delivery.body(), &body);
        let shown = &node.channel_stats(packing, "c")["clients"][0];
        assert_eq!((&shown["tls"], &shown[packing]), (&true.into(), &true.into()), "{shown}");
    }
    let stranger = Producer::new(&node.tcp(), options(&["tls_v1", "auth_secret,a"]));
    let refused = stranger.publish(&topic("t"), Bytes::from("a")).await.unwrap_err().to_string();
    assert!(refused.contains("certificate"), "{refused}");
}

/// The consumer answers all its messages before it ends, so none comes twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_that_follow_each_other_lose_and_repeat_nothing() {
    const COUNT: usize = 5_000;
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let bodies: Vec<_> = (0..COUNT).map(|number| Bytes::from(number.to_string())).collect();
    let producer = Producer::new(&node.tcp(), Options::default());
    producer.publish_all(&topic("t"), &bodies).await.unwrap();
    let mut taken = Vec::new();
    while taken.len() < COUNT {
        let options = Options { max_in_flight: 100, ..Options::default() };
        let mut wanted = subscription("t", options);
        wanted.nodes = vec![node.tcp()];
        let mut consumer = Consumer::start(wanted).await.unwrap();
        let mut batch = Vec::new();
        let end = taken.len() + 1_500;
        while timeout(LIMIT, consumer.next_batch(&mut batch, 50)).await.unwrap() > 0 {
            taken.extend(batch.iter().map(|delivery: &Delivery| delivery.body().clone()));
            for delivery in batch.drain(..) {
                delivery.finish();
            }
            if taken.len() >= end || taken.len() == COUNT {
                consumer.stopper().stop();
            }
        }
    }
    taken.sort_by_key(|body| std::str::from_utf8(body).unwrap().parse::<usize>().unwrap());
    assert!(taken == bodies, "{} messages", taken.len());
}
