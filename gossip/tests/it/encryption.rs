//! Encrypted gossip: without the key, nodes can neither change nor read the state of the cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::cluster::{ConnId, Input, Output};
use grapevine_gossip::envelope::datagram::DatagramCipher;
use grapevine_gossip::envelope::stream::{EncryptedStream, Greeting};
use grapevine_gossip::envelope::{
    EnvelopeCodec, HEADER_BYTES, JOIN_VERSION, KEY_BYTES, Key, Keyring, OpenError, Sender,
    TAG_BYTES, WireFormat,
};
use grapevine_gossip::identity::ProcessId;
use grapevine_gossip::registrar::Registrar;
use grapevine_gossip::{NodeId, ProducerId};

use crate::net::{Net, addr};
use proptest::prelude::*;
use ring::{aead, hkdf};

const TO: u16 = 2;

fn key(id: u8) -> Key {
    Key { id, secret: [id; KEY_BYTES] }
}

/// A keyring that uses the first of `ids` and accepts all.
fn ring(ids: &[u8]) -> Keyring {
    Keyring::new(ids.iter().map(|&id| key(id)).collect(), ids[0]).unwrap()
}

fn cipher(ids: &[u8]) -> DatagramCipher {
    DatagramCipher::new(ring(ids), [7; KEY_BYTES])
}

fn process(node: u64, epoch: u64) -> ProcessId {
    ProcessId { node: NodeId(node), epoch }
}

fn format() -> WireFormat {
    EnvelopeCodec::new("test").format().in_version(JOIN_VERSION)
}

fn sender(epoch: u64, counter: u64) -> Sender {
    Sender { node: NodeId(1), epoch, counter }
}

fn encrypted(from: Sender, body: &[u8]) -> Vec<u8> {
    cipher(&[1]).encrypt(format(), from, addr(TO), body)
}

#[test]
fn a_datagram_opens_once_and_only_at_its_receiver() {
    let bytes = encrypted(sender(5, 9), b"body");
    assert_eq!(bytes.len(), HEADER_BYTES + 4 + TAG_BYTES);
    let mut receiver = cipher(&[1]);
    assert_eq!(receiver.open(format(), addr(3), &bytes), Err(OpenError::Forged));
    assert_eq!(receiver.open(format(), addr(TO), &bytes), Ok((sender(5, 9), b"body".to_vec())));
    assert_eq!(receiver.open(format(), addr(TO), &bytes), Err(OpenError::Replayed));
}

/// Encrypts `body` in the documented format, with another library.
fn expected(info: &[&[u8]], counter: u8, covered: &[u8], body: &[u8]) -> Vec<u8> {
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"grapevine gossip 2");
    let secret = salt.extract(&[1; KEY_BYTES]);
    let key = secret.expand(info, &aead::CHACHA20_POLY1305).unwrap();
    let key = aead::LessSafeKey::new(aead::UnboundKey::from(key));
    let mut nonce = [0; 12];
    nonce[11] = counter;
    let mut encrypted = body.to_vec();
    let nonce = aead::Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(nonce, aead::Aad::from(covered), &mut encrypted).unwrap();
    encrypted
}

/// A header of wire version 2, encrypted with key 1.
fn header(node: u8, epoch: u8, counter: u8) -> Vec<u8> {
    let number = |number| [0, 0, 0, 0, 0, 0, 0, number];
    let format = format().cluster;
    [&[2, 1, 0, 0, 0, 0][..], &number(node), &number(epoch), &number(counter), &format].concat()
}

#[test]
fn the_bytes_of_an_encrypted_datagram_do_not_change_by_accident() {
    let header = header(1, 5, 9);
    let to = [&[0; 10][..], &[0xff, 0xff, 10, 0, 0, 1], &[0, 2]].concat();
    let info = [&b"datagram"[..], &header[6..22]];
    let body = expected(&info, 9, &[&header[..], &to].concat(), b"body");
    let bytes = encrypted(sender(5, 9), b"body");
    assert_eq!(bytes, [header, body].concat());
    assert_eq!(hex(&bytes), ENCRYPTED_DATAGRAM);
}

#[test]
fn the_bytes_of_an_encrypted_stream_do_not_change_by_accident() {
    let ring = ring(&[1]);
    let (greeting, first) = Greeting::new(&ring, format(), process(1, 5), [3; 32]);
    let (mut acceptor, answer) =
        EncryptedStream::answer(&ring, format(), process(2, 6), [4; 32], &first).unwrap();
    let mut opener = greeting.finish(&ring, format(), &answer).unwrap();
    let mine = [header(1, 5, 0), vec![3; 32]].concat();
    let theirs = [header(2, 6, 0), vec![4; 32]].concat();
    assert_eq!(first, mine);
    let by_acceptor = [&b"by acceptor"[..], &mine, &theirs];
    assert_eq!(answer, [theirs.clone(), expected(&by_acceptor, 0, &theirs, b"")].concat());
    let by_opener = [&b"by opener  "[..], &mine, &theirs];
    for (stream, info, header, epoch) in [
        (&mut opener, by_opener, header(1, 5, 1), 5),
        (&mut acceptor, by_acceptor, header(2, 6, 1), 6),
    ] {
        let frame = stream.encrypt(format(), process(epoch - 4, epoch), b"frame");
        assert_eq!(frame, [header.clone(), expected(&info, 1, &header, b"frame")].concat());
        assert_eq!(hex(&frame), ENCRYPTED_FRAMES[epoch as usize - 5]);
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Wire version 2, key 1.
const ENCRYPTED_DATAGRAM: &str = concat!(
    "020100000000000000000000000100000000000000050000000000000009174eb450",
    "66c2ce2fad997eefa9577091acada5e7409bfaf6"
);
const ENCRYPTED_FRAMES: [&str; 2] = [
    concat!(
        "020100000000000000000000000100000000000000050000000000000001174eb450",
        "5f52ca1aafc2e2355ab87e34ee2f6fef35c73fa75c"
    ),
    concat!(
        "020100000000000000000000000200000000000000060000000000000001174eb450",
        "a3e870fe4bd97f71cc1a7ec61b56776e3983b00a8e"
    ),
];

#[test]
fn each_reason_to_refuse_a_datagram_has_its_name() {
    let bytes = encrypted(sender(5, 9), b"body");
    let open = |ids: &[u8], bytes: &[u8]| cipher(ids).open(format(), addr(TO), bytes).unwrap_err();
    assert_eq!(open(&[2], &bytes), OpenError::Key);
    assert_eq!(
        open(&[1], &EnvelopeCodec::new("test").wrap(sender(5, 9), b"body")),
        OpenError::Unencrypted
    );
    assert_eq!(open(&[1], &bytes[..HEADER_BYTES - 1]), OpenError::Truncated);
    let other = Keyring::new(vec![Key { id: 1, secret: [9; KEY_BYTES] }], 1).unwrap();
    let other = DatagramCipher::new(other, [7; KEY_BYTES]).open(format(), addr(TO), &bytes);
    assert_eq!(other, Err(OpenError::Forged));
    let elsewhere = cipher(&[1]).open(EnvelopeCodec::new("other").format(), addr(TO), &bytes);
    assert_eq!(elsewhere, Err(OpenError::Cluster));
    assert_eq!(EnvelopeCodec::new("test").open(&bytes), Err(OpenError::Key));
}

#[test]
fn an_earlier_start_of_a_sender_is_not_heard_again() {
    let mut receiver = cipher(&[1]);
    let mut open = |epoch, counter| {
        receiver.open(format(), addr(TO), &encrypted(sender(epoch, counter), b"")).map(|_| ())
    };
    assert_eq!(open(5, 100), Ok(()));
    assert_eq!(open(6, 1), Ok(()));
    assert_eq!(open(5, 101), Err(OpenError::OldEpoch));
}

#[test]
fn keys_are_rotated_without_a_refusal() {
    // Accept the new key on all nodes, use it on all nodes, remove the old key.
    let steps: [&[u8]; 4] = [&[1], &[1, 2], &[2, 1], &[2]];
    let mut one = cipher(steps[0]);
    let mut other = cipher(steps[0]);
    let mut counter = 0;
    for step in steps {
        for at_other in [false, true] {
            if at_other {
                other.set_ring(ring(step))
            } else {
                one.set_ring(ring(step))
            }
            counter += 1;
            let bytes = one.encrypt(format(), sender(5, counter), addr(TO), b"there");
            assert!(other.open(format(), addr(TO), &bytes).is_ok(), "{step:?}");
            let back = Sender { node: NodeId(2), epoch: 5, counter };
            let bytes = other.encrypt(format(), back, addr(1), b"back");
            assert!(one.open(format(), addr(1), &bytes).is_ok(), "{step:?}");
        }
    }
}

proptest! {
    #[test]
    fn any_change_of_a_datagram_is_refused(
        body in proptest::collection::vec(any::<u8>(), 0..200),
        place in any::<prop::sample::Index>(),
        change in 1..=255_u8,
        cut in any::<prop::sample::Index>(),
    ) {
        let bytes = encrypted(sender(5, 9), &body);
        let mut changed = bytes.clone();
        changed[place.index(bytes.len())] ^= change;
        prop_assert!(cipher(&[1]).open(format(), addr(TO), &changed).is_err());
        let cut = &bytes[..cut.index(bytes.len())];
        prop_assert!(cipher(&[1]).open(format(), addr(TO), cut).is_err());
        prop_assert!(cipher(&[1]).open(format(), addr(TO), &bytes).is_ok());
    }

    #[test]
    fn junk_is_refused(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(cipher(&[1]).open(format(), addr(TO), &bytes).is_err());
        let answered =
            EncryptedStream::answer(&ring(&[1]), format(), process(2, 1), [0; 32], &bytes);
        prop_assert!(answered.is_err());
    }

    #[test]
    fn a_stream_takes_each_frame_in_its_turn_only(
        order in proptest::collection::vec(0..6_usize, 1..12),
    ) {
        let (mut opener, mut acceptor) = stream();
        let frames: Vec<_> =
            (0..6_u8).map(|n| opener.encrypt(format(), process(1, 5), &[n])).collect();
        let mut next = 0;
        for at in order {
            let opened = acceptor.open(format(), &frames[at]);
            if at == next {
                prop_assert_eq!(opened, Ok(vec![at as u8]));
                next += 1;
            } else {
                prop_assert_eq!(opened, Err(OpenError::Replayed));
            }
        }
    }
}

/// Both ends of a stream, the opener's first.
fn stream() -> (EncryptedStream, EncryptedStream) {
    let ring = ring(&[1]);
    let (greeting, first) = Greeting::new(&ring, format(), process(1, 5), [3; 32]);
    let (acceptor, answer) =
        EncryptedStream::answer(&ring, format(), process(2, 6), [4; 32], &first).unwrap();
    (greeting.finish(&ring, format(), &answer).unwrap(), acceptor)
}

#[test]
fn frames_do_not_fit_another_stream_or_the_way_back() {
    let (mut opener, mut acceptor) = stream();
    let frame = opener.encrypt(format(), process(1, 5), b"hello");
    assert_eq!(opener.open(format(), &frame), Err(OpenError::Forged), "reflected");
    assert_eq!(acceptor.open(format(), &frame), Ok(b"hello".to_vec()));
    let ring = ring(&[1]);
    let (_, first) = Greeting::new(&ring, format(), process(1, 5), [3; 32]);
    let (mut later, _) =
        EncryptedStream::answer(&ring, format(), process(2, 6), [5; 32], &first).unwrap();
    assert_eq!(later.open(format(), &frame), Err(OpenError::Forged), "replayed");
}

#[test]
fn an_end_without_the_key_proves_nothing() {
    let mine = ring(&[1]);
    let other = Keyring::new(vec![Key { id: 1, secret: [9; KEY_BYTES] }], 1).unwrap();
    let (greeting, first) = Greeting::new(&mine, format(), process(1, 5), [3; 32]);
    let (mut acceptor, answer) =
        EncryptedStream::answer(&other, format(), process(2, 6), [4; 32], &first).unwrap();
    assert_eq!(greeting.finish(&mine, format(), &answer).err(), Some(OpenError::Forged));
    let (mut opener, _) = stream();
    let frame = opener.encrypt(format(), process(1, 5), b"hello");
    assert_eq!(acceptor.open(format(), &frame), Err(OpenError::Forged));
}

/// Starts a node that joins through the first one, with a key if `ids` names one.
fn start(net: &mut Net, number: u16, ids: &[u8]) -> usize {
    let seeds: &[SocketAddr] = if number == 1 { &[] } else { &[addr(1)] };
    let node = net.start(u64::from(number), 5, addr(number), seeds);
    if !ids.is_empty() {
        let time = net.time();
        net.nodes[node].cluster.set_keys(time, ring(ids), [number as u8; KEY_BYTES]);
    }
    node
}

#[test]
fn nodes_with_a_common_key_are_a_cluster_and_others_stay_outside() {
    let mut net = Net::default();
    let inside = [start(&mut net, 1, &[1]), start(&mut net, 2, &[1]), start(&mut net, 3, &[1])];
    let outside = [start(&mut net, 4, &[]), start(&mut net, 5, &[2])];
    net.run(Duration::from_secs(20));
    for node in inside {
        assert_eq!(net.members(node), [addr(1), addr(2), addr(3)]);
    }
    for node in outside {
        assert_eq!(net.members(node).len(), 1);
    }
    let counters = net.nodes[inside[0]].cluster.counters();
    assert!(counters["dropped_unsealed"] > 0 && counters["dropped_unknown_key"] > 0);
    assert!(!counters.contains_key("dropped_forged") && !counters.contains_key("dropped_replayed"));
}

#[test]
fn a_live_cluster_gets_its_first_key_and_no_member_goes_down() {
    let mut net = Net::default();
    let unencrypted = |used| Keyring::with_unencrypted(vec![key(1)], used).unwrap();
    let mut nodes: Vec<usize> = (1..=3).map(|number| start(&mut net, number, &[])).collect();
    net.run(Duration::from_secs(5));
    // Restart each node with a key file. Then the file changes twice.
    for (number, node) in (1_u16..).zip(&mut nodes) {
        net.kill(*node);
        let seeds = [1, 2, 3].map(addr);
        *node = net.start(u64::from(number), 6, addr(number), &seeds);
        let time = net.time();
        net.nodes[*node].cluster.set_keys(time, unencrypted(0), [number as u8; KEY_BYTES]);
        net.run(Duration::from_secs(5));
    }
    let before: Vec<usize> = nodes.iter().map(|&node| net.nodes[node].events.len()).collect();
    for step in [unencrypted(1), ring(&[1])] {
        for &node in &nodes {
            let time = net.time();
            net.nodes[node].cluster.set_keys(time, step.clone(), [0; KEY_BYTES]);
            net.run(Duration::from_secs(5));
        }
    }
    let stranger = start(&mut net, 4, &[]);
    net.run(Duration::from_secs(10));
    assert_eq!(net.members(stranger), [addr(4)]);
    for (&node, before) in nodes.iter().zip(before) {
        assert_eq!(net.members(node), [1, 2, 3].map(addr));
        assert_eq!(net.nodes[node].events.len(), before, "{:?}", net.nodes[node].events);
    }
}

#[test]
fn a_live_cluster_changes_its_key_and_no_member_goes_down() {
    let mut net = Net::default();
    let nodes: Vec<usize> = (1..=5).map(|number| start(&mut net, number, &[1])).collect();
    net.run(Duration::from_secs(5));
    let before: Vec<usize> = nodes.iter().map(|&node| net.nodes[node].events.len()).collect();
    for step in [&[1, 2][..], &[2, 1], &[2]] {
        for &node in &nodes {
            let time = net.time();
            net.nodes[node].cluster.set_keys(time, ring(step), [0; KEY_BYTES]);
            net.run(Duration::from_secs(1));
        }
    }
    let late = start(&mut net, 6, &[1]);
    net.run(Duration::from_secs(10));
    assert_eq!(net.members(late), [addr(6)], "it has the old key");
    for (&node, before) in nodes.iter().zip(before) {
        assert_eq!(net.members(node).len(), nodes.len());
        assert_eq!(net.nodes[node].events.len(), before, "{:?}", net.nodes[node].events);
    }
}

#[test]
fn a_node_that_restarts_is_heard_again() {
    let mut net = Net::default();
    let other = start(&mut net, 1, &[1]);
    let old = start(&mut net, 2, &[1]);
    net.run(Duration::from_secs(5));
    net.kill(old);
    let again = net.start(2, 6, addr(2), &[addr(1)]);
    let time = net.time();
    net.nodes[again].cluster.set_keys(time, ring(&[1]), [9; KEY_BYTES]);
    net.run(Duration::from_secs(10));
    for node in [other, again] {
        assert_eq!(net.members(node), [addr(1), addr(2)]);
    }
    assert!(!net.nodes[other].cluster.counters().contains_key("dropped_replayed"));
}

/// A restarted node does not know which datagrams it received before. Repeats must change nothing.
#[test]
fn datagrams_from_before_a_restart_change_nothing_after_it() {
    let mut net = Net::default();
    net.recorded = Some(Vec::new());
    let nodes: Vec<usize> = (1..=3).map(|number| start(&mut net, number, &[1])).collect();
    net.run(Duration::from_secs(5));
    let write = |net: &mut Net, node: usize, write: &dyn Fn(&mut Registrar<'_>)| {
        let time = net.time();
        net.nodes[node].cluster.local(time, write);
        net.run(Duration::from_secs(2));
    };
    write(&mut net, nodes[1], &|own| own.register(ProducerId::NSQD, "t", Some("c")));
    write(&mut net, nodes[0], &|own| own.delete_registrations("t", None));
    net.kill(nodes[1]);
    let again = net.start(2, 6, addr(2), &[addr(1)]);
    let time = net.time();
    net.nodes[again].cluster.set_keys(time, ring(&[1]), [9; KEY_BYTES]);
    let old = net.recorded.take().unwrap();
    assert!(old.len() > 20);
    let replay = |net: &mut Net| {
        for (from, _, bytes) in old.iter().filter(|(_, to, _)| *to == addr(2)) {
            net.input(again, Input::Datagram { from: *from, bytes });
        }
    };
    replay(&mut net);
    write(&mut net, again, &|own| own.register(ProducerId::NSQD, "t", Some("c")));
    net.run(Duration::from_secs(5));
    let live = [nodes[0], nodes[2], again];
    let state = |net: &Net| {
        live.map(|node| {
            let node = &net.nodes[node];
            let node_states = [1, 2, 3].map(|id| {
                let node_state = node.cluster.catalogue().node_state(NodeId(id));
                node_state.map(|it| (it.epoch, it.ver)).filter(|(_, ver)| *ver > 0)
            });
            (node.events.len(), node_states)
        })
    };
    let before = state(&net);
    assert!(before.iter().all(|(_, node_states)| *node_states == before[0].1), "{before:?}");
    replay(&mut net);
    net.run(Duration::from_secs(5));
    assert_eq!(state(&net), before);
}

#[test]
fn a_caller_without_the_key_learns_no_state_and_takes_no_memory() {
    let mut net = Net::default();
    let node = start(&mut net, 1, &[1]);
    net.run(Duration::from_secs(1));
    let time = net.time();
    let cluster = &mut net.nodes[node].cluster;
    let mut answer_lengths = BTreeSet::new();
    for number in 0..1000 {
        let conn = ConnId(ConnId::ACCEPTED + number);
        let (_, first) = Greeting::new(&ring(&[1]), format(), process(9, number), [3; 32]);
        cluster.handle(time, Input::Accepted(conn, ([10, 0, 0, 9], 9).into()));
        cluster.handle(time, Input::Frame(conn, &first));
        // A recorded greeting gets an answer, but every later frame needs the key.
        cluster.handle(time, Input::Frame(conn, &first));
        while let Some(output) = cluster.poll() {
            if let Output::Write(_, bytes) = output {
                answer_lengths.insert(bytes.len());
            }
        }
    }
    assert_eq!(answer_lengths, BTreeSet::from([HEADER_BYTES + 32 + TAG_BYTES]));
    assert_eq!(cluster.sizes().inbound, 0);
    assert!(cluster.membership().active().is_empty());
}
