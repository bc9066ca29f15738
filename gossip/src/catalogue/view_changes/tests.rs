use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_protocol::{Moment, VERSION};
use proptest::prelude::*;

use crate::NodeId;
use crate::catalogue::{Catalogue, StoredNames};
use crate::change_request::{Audience, ChangeKind, ChangeRequest};
use crate::config::Timings;
use crate::node_state::{Key, NodeState, ProducerId, Value};
use crate::producer::{KeyIds, Producer, ProducerRecord};
use crate::view::Rows;

const ME: NodeId = NodeId(2);
const TOPICS: [&str; 3] = ["a", "b", "e#ephemeral"];
const CHANNELS: [&str; 4] = ["", "x", "y", "z#ephemeral"];
const PRODUCERS: [ProducerId; 4] =
    [ProducerId::NSQD, ProducerId(1), ProducerId(2), ProducerId::NAMES];

/// One thing that happens to a catalogue. Each kind uses some of the fields.
#[derive(Clone, Copy, Debug)]
struct Step {
    kind: u8,
    owner: u64,
    producer: usize,
    topic: usize,
    channel: usize,
    variant: u8,
}

fn step() -> impl Strategy<Value = Step> {
    let parts = (0..24_u8, 1..4_u64, 0..4_usize, 0..3_usize, 0..4_usize, any::<u8>());
    parts.prop_map(|(kind, owner, producer, topic, channel, variant)| Step {
        kind,
        owner,
        producer,
        topic,
        channel,
        variant,
    })
}

/// A record with one of three addresses, so that owners often share one.
fn record(variant: u8) -> Value {
    let producer = Arc::new(Producer {
        hostname: format!("host-{variant}"),
        broadcast_address: format!("10.0.0.{}", variant % 3),
        tcp_port: if variant.is_multiple_of(11) { 0 } else { 4150 },
        version: if variant.is_multiple_of(2) { VERSION } else { "1.3.0" }.to_owned(),
        ..Producer::default()
    });
    Value::Producer(Arc::new(ProducerRecord {
        producer,
        active: !variant.is_multiple_of(5),
        draining: variant.is_multiple_of(7),
        last_update_ns: 0,
        keys: KeyIds::default(),
        wire: 0,
    }))
}

/// A catalogue with its view, and the true states of the other owners.
struct Bench {
    catalogue: Catalogue,
    rows: Rows,
    owners: BTreeMap<NodeId, NodeState>,
    now: Moment,
}

impl Bench {
    fn new() -> Self {
        let mut catalogue = Catalogue::new(ME, 1, &Timings::default());
        catalogue.restore_names(StoredNames::parse("a \na x\n#inherited\nb y\n"));
        catalogue.keep_view();
        let owners = BTreeMap::from([1, 3].map(|owner| (NodeId(owner), NodeState::new(1))));
        Self { catalogue, rows: Rows::default(), owners, now: Moment(1) }
    }

    fn write(&mut self, owner: NodeId, key: Key, value: Option<Value>) {
        match self.owners.get_mut(&owner) {
            Some(node_state) => node_state.write(key, value),
            None => self.catalogue.write(key, value, self.now),
        };
    }

    /// Sends the catalogue at most `ops_max` writes of `owner`, or else a snapshot.
    fn send(&mut self, owner: NodeId, ops_max: usize) {
        let Some(true_state) = self.owners.get(&owner) else { return };
        let known = self.catalogue.node_state(owner).filter(|it| it.epoch == true_state.epoch);
        match true_state.delta_since(known.map_or(0, |it| it.ver), ops_max, usize::MAX) {
            Some(delta) => self.catalogue.apply_delta(owner, &delta),
            None => self.catalogue.apply_snapshot(owner, &true_state.snapshot()),
        };
    }

    fn request(&mut self, owner: NodeId, key: &Key, variant: u8) {
        let Some(node_state) = self.catalogue.node_state(owner) else { return };
        let what = match variant % 3 {
            0 => ChangeKind::Tombstone(key.producer, 7),
            _ => ChangeKind::delete(Some(&*key.channel).filter(|it| !it.is_empty())),
        };
        let topic = Arc::clone(&key.topic);
        let request =
            ChangeRequest { owner, epoch: node_state.epoch, as_of: node_state.ver, topic, what };
        if owner == ME {
            self.catalogue.fulfil(&request, self.now);
        } else {
            self.catalogue.change_request(request, Audience::Owner, self.now);
        }
    }

    fn take(&mut self, step: Step) {
        let owner = NodeId(step.owner);
        let producer = PRODUCERS[step.producer];
        let key = Key::new(producer, TOPICS[step.topic], CHANNELS[step.channel]);
        let epoch = self.owners.get(&owner).map(|node_state| node_state.epoch);
        match (step.kind, epoch) {
            (0..=5, _) => self.write(owner, key, Some(Value::REGISTERED)),
            (6 | 7, _) => self.write(owner, key, None),
            (8..=10, _) => self.write(owner, Key::record(producer), Some(record(step.variant))),
            (11, _) => self.write(owner, Key::record(producer), None),
            (12, _) => self.request(owner, &key, step.variant),
            (13, _) => {
                self.now = Moment(self.now.0 + u64::from(step.variant) * 4_000_000_000);
                self.catalogue.collect(self.now, 0);
            }
            (14..=17, Some(_)) => self.send(owner, 1 + usize::from(step.variant % 8)),
            (18 | 19, Some(epoch)) => self.catalogue.member_up(owner, epoch),
            (20, Some(_)) => self.catalogue.member_down(owner, self.now),
            (21, Some(_)) => self.catalogue.forget(owner),
            (22, Some(epoch)) => drop(self.owners.insert(owner, NodeState::new(epoch + 1))),
            (23, Some(_)) => self.owners.get_mut(&owner).unwrap().forget_deletions(u64::MAX),
            (14 | 15, None) => self.catalogue.relist(&key.topic, self.now),
            (16 | 17, None) => self.catalogue.inherit_orphans(self.now),
            (18, None) => self.catalogue.register_stored(step.variant < 128, self.now),
            (19, None) => self.catalogue.drop_names(&key.topic, None, self.now),
            _ => self.catalogue.review_names(self.now),
        }
    }

    /// Publishes, and returns the topics that the view reports as changed.
    fn publish(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        self.catalogue.publish(&self.rows, |topic| changed.push(topic.to_owned()));
        changed
    }

    fn publish_and_compare(&mut self) {
        let before = TOPICS.map(|topic| self.rows.answer(topic));
        let changed = self.publish();
        for (topic, before) in TOPICS.into_iter().zip(before) {
            let row = self.catalogue.row(topic);
            let rebuilt = row.as_ref().map(|row| row.lookup());
            assert_eq!(self.rows.lookup(topic), rebuilt, "{topic}");
            let answer = rebuilt.map(|lookup| lookup.into_answer());
            assert_eq!(self.rows.answer(topic), answer, "{topic}");
            assert!(before == answer || changed.iter().any(|it| it == topic), "{topic}");
            assert_eq!(self.rows.is_unlisted(topic), self.catalogue.has_unlisted(topic));
        }
        assert_eq!(self.rows.records(), self.catalogue.producers());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_view_that_changes_by_the_key_equals_a_full_rebuild(
        steps in prop::collection::vec((step(), any::<bool>()), 1..200),
    ) {
        let mut bench = Bench::new();
        for (step, publishes) in steps {
            bench.take(step);
            if publishes {
                bench.publish_and_compare();
            }
        }
        bench.publish_and_compare();
    }
}

#[test]
fn an_answer_is_kept_until_a_client_could_see_the_change() {
    let mut bench = Bench::new();
    let pod = |producer| Key::new(ProducerId(producer), "b", "pod#ephemeral");
    bench.write(ME, pod(1), Some(Value::REGISTERED));
    bench.publish();
    let text = bench.rows.answer("b").unwrap().into_json();

    bench.write(ME, pod(2), Some(Value::REGISTERED));
    bench.write(ME, pod(1), None);
    assert_eq!(bench.publish(), [""; 0], "the channel was there all the time");
    assert_eq!(bench.rows.answer("b").unwrap().into_json().as_ptr(), text.as_ptr());

    bench.write(ME, pod(2), None);
    assert_eq!(bench.publish(), ["b"]);
    assert_eq!(bench.rows.channels("b"), ["y"]);
}

#[test]
fn a_channel_is_only_at_grapevine_nodes_while_no_stock_nsqd_has_it() {
    let mut bench = Bench::new();
    let is_only_at_nodes = |bench: &mut Bench| {
        bench.publish();
        bench.rows.is_only_at_grapevine_nodes("a", "x")
    };
    assert!(!is_only_at_nodes(&mut bench), "it is only a name");
    for (producer, variant, expected) in [(ProducerId::NSQD, 2, true), (ProducerId(1), 1, false)] {
        bench.write(ME, Key::record(producer), Some(record(variant)));
        bench.write(ME, Key::new(producer, "a", "x"), Some(Value::REGISTERED));
        assert_eq!(is_only_at_nodes(&mut bench), expected);
    }
    bench.write(ME, Key::new(ProducerId(1), "a", "x"), None);
    assert!(is_only_at_nodes(&mut bench));
}
