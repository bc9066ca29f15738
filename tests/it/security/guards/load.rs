//! Publishers and consumers at every port of a guarded cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use grapevine_client::{Consumer, Producer, Subscription};
use grapevine_protocol::{ChannelName, TopicName};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::cluster::{Guarded, output_of};
use crate::support::eventually_ok;

/// Each node stores the first one. The second one has a home, because of [`POLICY`].
const TOPICS: [&str; 2] = ["spread", "ordered"];

pub(super) const POLICY: &str = "[[policy]]\ntopic = 'ordered*'\nchannel = '*'\nin_order = true\n";

/// The channels of each topic, named after the way by which their consumer gets the messages.
const CHANNELS: [&str; 5] = ["lookup", "gateway", "standalone", "nodes", "https"];

/// The bodies that have arrived, by topic and channel.
type Delivered = BTreeMap<(&'static str, &'static str), BTreeSet<String>>;

/// A publish that was answered with `OK`.
#[derive(Clone)]
struct Acknowledged {
    address: String,
    topic: &'static str,
    body: String,
}

pub(super) struct Load<'a> {
    cluster: &'a Guarded,
    /// One for each TCP port.
    producers: Vec<Producer>,
    https_addresses: Vec<String>,
    /// The beginning of new bodies.
    prefix: Mutex<&'static str>,
    steps: AtomicUsize,
    acknowledged: Mutex<Vec<Acknowledged>>,
    /// The latest error of each address. A refused publish is no fault, but may explain one.
    errors: Mutex<BTreeMap<String, String>>,
    delivered: Arc<Mutex<Delivered>>,
    runtime: Runtime,
}

impl<'a> Load<'a> {
    /// Creates the channels and starts their consumers. Each [`step`](Self::step) publishes.
    pub(super) fn start(cluster: &'a Guarded, prefix: &'static str) -> Self {
        let (files, nodes) = (cluster.files(), cluster.nodes());
        files.write("policy.toml", POLICY);
        let mut set_policy = cluster.command(&format!("policy set {}", nodes[0].flag()));
        set_policy.arg(files.path("policy.toml"));
        output_of(set_policy).expect("the policy is set");
        for topic in TOPICS {
            for channel in CHANNELS {
                cluster.try_at(&nodes[0], &format!("create {topic}/{channel}")).expect("a channel");
            }
        }
        let mut tcp = Vec::from_iter(nodes.iter().map(|node| node.nsqd().tcp()));
        let mut https_addresses = Vec::from_iter(nodes.iter().map(|node| node.https()));
        for gateway in nodes.iter().map(|node| node.gateway()).chain([cluster.standalone()]) {
            tcp.push(gateway.tcp());
            https_addresses.push(gateway.https());
        }
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().expect("a runtime");
        let producers = runtime.block_on(async {
            tcp.iter().map(|address| Producer::new(address, files.options())).collect()
        });
        let load = Self {
            cluster,
            producers,
            https_addresses,
            prefix: Mutex::new(prefix),
            steps: AtomicUsize::new(0),
            acknowledged: Mutex::default(),
            errors: Mutex::default(),
            delivered: Arc::default(),
            runtime,
        };
        for topic in TOPICS {
            load.consume(topic, "lookup", &[], &[nodes[1].nsqd().http()]);
            load.consume(topic, "gateway", &[nodes[1].gateway().tcp()], &[]);
            load.consume(
                topic,
                "standalone",
                &[],
                &[format!("https://{}", cluster.standalone().https())],
            );
            load.consume(topic, "nodes", &tcp[..nodes.len()], &[]);
        }
        load
    }

    fn consume(
        &self,
        topic: &'static str,
        channel: &'static str,
        nodes: &[String],
        lookups: &[String],
    ) {
        let mut options = self.cluster.files().options();
        options.max_in_flight = 100;
        let subscription = Subscription {
            topic: TopicName::new(topic).expect("a name"),
            channel: ChannelName::new(channel).expect("a name"),
            nodes: nodes.to_vec(),
            lookups: lookups.to_vec(),
            options,
            must_reach_nodes: false,
        };
        let mut consumer =
            self.runtime.block_on(Consumer::start(subscription)).expect("a consumer");
        let delivered = Arc::clone(&self.delivered);
        self.runtime.spawn(async move {
            while let Some(delivery) = consumer.next().await {
                let body = String::from_utf8_lossy(delivery.body()).into_owned();
                delivered.lock().entry((topic, channel)).or_default().insert(body);
                delivery.finish();
            }
        });
    }

    pub(super) fn set_prefix(&self, prefix: &'static str) {
        *self.prefix.lock() = prefix;
    }

    /// Publishes to both topics at the next TCP port and the next HTTPS port, and takes messages.
    pub(super) fn step(&self) {
        let step = self.steps.fetch_add(1, Relaxed);
        let producer = &self.producers[step % self.producers.len()];
        let https = &self.https_addresses[step % self.https_addresses.len()];
        for topic in TOPICS {
            let body = format!("{}-{step}-tcp", self.prefix.lock());
            let name = TopicName::new(topic).expect("a name");
            let result = self.runtime.block_on(producer.publish(&name, body.clone().into()));
            self.note(producer.address(), topic, body, result.map_err(|error| error.to_string()));

            let body = format!("{}-{step}-https", self.prefix.lock());
            let request = format!("POST /pub?topic={topic}&key={step}");
            let result = self.cluster.files().https("service", https, &request, &body);
            self.note(https, topic, body, result.map(drop));
        }
        self.take(step);
    }

    fn note(&self, address: &str, topic: &'static str, body: String, result: Result<(), String>) {
        let address = address.to_owned();
        match result {
            Ok(()) => self.acknowledged.lock().push(Acknowledged { address, topic, body }),
            Err(error) => drop(self.errors.lock().insert(address, error)),
        }
    }

    /// Takes messages at one HTTPS port, and finishes them at the next one.
    fn take(&self, step: usize) {
        let address = |turn: usize| &self.https_addresses[turn % self.https_addresses.len()];
        let ask = |turn, request: &str, body: &str| {
            let answer = self.cluster.files().https("service", address(turn), request, body);
            answer.map_err(|error| self.errors.lock().insert(address(turn).clone(), error)).ok()
        };
        for topic in TOPICS {
            let request = format!("POST /message/take?topic={topic}&channel=https&count=100");
            let Some(answer) = ask(step, &request, "") else { continue };
            let mut receipts = Vec::new();
            for message in answer.json()["messages"].as_array().expect("a list of messages") {
                let text = |field: &str| message[field].as_str().expect("a text").to_owned();
                self.delivered.lock().entry((topic, "https")).or_default().insert(text("body"));
                receipts.push(text("receipt"));
            }
            if !receipts.is_empty() {
                ask(step + 1, "POST /message/finish", &receipts.join("\n"));
            }
        }
    }

    /// Waits until each of `addresses` has acknowledged a further message of each topic.
    #[track_caller]
    pub(super) fn wait_for_publishes(&self, addresses: &[String]) {
        let before = self.acknowledged.lock().len();
        for address in addresses {
            eventually_ok(&format!("{address} acknowledges publishes"), || {
                let all = self.acknowledged.lock();
                let has = |topic: &&str| {
                    all[before..].iter().any(|it| it.address == *address && it.topic == *topic)
                };
                match TOPICS.iter().all(has) {
                    true => Ok(()),
                    false => Err(format!("{:?}", self.errors.lock().get(address))),
                }
            });
        }
    }

    /// Waits until all ports have acknowledged further messages, and all consumers have them.
    #[track_caller]
    pub(super) fn wait_for_round(&self) {
        let tcp = self.producers.iter().map(|producer| producer.address().to_owned());
        self.wait_for_publishes(&Vec::from_iter(tcp.chain(self.https_addresses.clone())));
        let acknowledged = self.acknowledged.lock().clone();
        eventually_ok("the consumers keep up", || self.check_delivered(&acknowledged));
    }

    /// Waits until each channel has delivered all acknowledged messages. For the time after the
    /// last [`step`](Self::step).
    #[track_caller]
    pub(super) fn wait_until_all_is_delivered(&self) {
        let acknowledged = self.acknowledged.lock().clone();
        eventually_ok("no acknowledged message is missing", || {
            self.take(self.steps.fetch_add(1, Relaxed));
            self.check_delivered(&acknowledged)
        });
    }

    fn check_delivered(&self, acknowledged: &[Acknowledged]) -> Result<(), String> {
        let delivered = self.delivered.lock();
        for Acknowledged { address, topic, body } in acknowledged {
            for channel in CHANNELS {
                if !delivered.get(&(*topic, channel)).is_some_and(|bodies| bodies.contains(body)) {
                    let errors = self.errors.lock();
                    return Err(format!("{topic}/{channel} lacks {body} of {address}; {errors:?}"));
                }
            }
        }
        Ok(())
    }
}
