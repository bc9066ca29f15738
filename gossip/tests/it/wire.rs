//! The bytes on the wire, and how a node handles invalid ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foca::{Codec, Header, Member, Message as Swim, State};
use grapevine_gossip::change_request::{ChangeKind, ChangeRequest};
use grapevine_gossip::cluster::{Boot, Cluster, ClusterTime, ConnId, Input, Output};
use grapevine_gossip::codec::{SwimCodec, decode_datagram, decode_frame, encode};
use grapevine_gossip::config::Timings;
use grapevine_gossip::envelope::{EnvelopeCodec, HEADER_BYTES, JOIN_VERSION, OpenError, Sender};
use grapevine_gossip::identity::{ClusterId, Identity};
use grapevine_gossip::message::{
    Ask, Datagram, Frame, Head, Liveness, MemberState, Message, OwnedDelta, Purpose, describe,
};
use grapevine_gossip::node_state::{Delta, Key, Op, Value};
use grapevine_gossip::producer::{KeyIds, ProducerRecord};
use grapevine_gossip::{NodeId, Producer, ProducerId};
use grapevine_protocol::Moment;
use proptest::prelude::*;

fn identity() -> Identity {
    let addr = SocketAddr::from(([10, 0, 0, 1], 4162));
    Identity { addr, node: NodeId(7), epoch: 300, renew: 2 }
}

fn delta() -> OwnedDelta {
    let record = ProducerRecord {
        producer: Arc::new(Producer { tcp_port: 4150, ..Producer::default() }),
        active: true,
        draining: false,
        last_update_ns: 5,
        keys: KeyIds::default(),
        wire: 2,
    };
    let write = |ver, key, value| Op { ver, key, value };
    let ops = vec![
        write(1, Key::record(ProducerId(0)), Some(Value::Producer(Arc::new(record)))),
        write(2, Key::new(ProducerId(0), "t", ""), Some(Value::REGISTERED)),
        write(3, Key::new(ProducerId(0), "t", "c"), None),
    ];
    OwnedDelta { owner: NodeId(7), delta: Delta { epoch: 300, from: 0, to: 3, floor: 0, ops } }
}

fn messages() -> Vec<Message> {
    let head = Head { owner: NodeId(7), epoch: 300, ver: 3, by_stream: true };
    let change_request =
        |what| ChangeRequest { owner: NodeId(7), epoch: 300, as_of: 3, topic: "t".into(), what };
    vec![
        Message::Deltas(vec![delta()]),
        Message::Heads { heads: vec![head], bucket_count: 2, asks: vec![0, 1] },
        Message::Pull(vec![Ask { owner: NodeId(7), epoch: 300, have: 1 }]),
        Message::Digest {
            view: 1,
            buckets: vec![[2, 0, 0, 0], [3, 0, 0, 0]],
            cluster: ClusterId(9),
        },
        Message::Leave(identity()),
        Message::ChangeRequest(change_request(ChangeKind::DeleteTopic)),
        Message::ChangeRequest(change_request(ChangeKind::DeleteChannel("c".into()))),
        Message::ChangeRequest(change_request(ChangeKind::Tombstone(ProducerId(1), 9))),
    ]
}

fn frames() -> Vec<Frame> {
    let state = MemberState { identity: identity(), incarnation: 1, liveness: Liveness::Suspect };
    let OwnedDelta { owner, delta: Delta { ops, .. } } = delta();
    vec![
        Frame::Hello { identity: identity(), purpose: Purpose::Sync, cluster: ClusterId(9) },
        Frame::EpochTaken { epoch: 9 },
        Frame::Members { members: vec![state], left: vec![(NodeId(8), 4)] },
        Frame::Heads(vec![]),
        Frame::Asks(vec![]),
        Frame::Deltas(vec![delta()]),
        Frame::Snapshot { owner, epoch: 300, ver: 3, floor: 0, ops, is_last: true },
        Frame::End,
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn the_bytes_of_datagrams_do_not_change_by_accident() {
    let encoded: Vec<String> = messages().iter().map(|message| hex(&encode(message))).collect();
    assert_eq!(encoded, MESSAGES, "a change of the wire format needs a new wire version");
}

#[test]
fn the_bytes_of_frames_do_not_change_by_accident() {
    let encoded: Vec<String> = frames().iter().map(|frame| hex(&encode(frame))).collect();
    assert_eq!(encoded, FRAMES, "a change of the wire format needs a new wire version");
}

/// Each kind of packet of the failure detector, with one member in it.
fn packets() -> Vec<Vec<u8>> {
    let src = identity();
    let target = Identity { renew: 0, ..identity() };
    let dst = Identity { addr: SocketAddr::from(([0xfd00, 0, 0, 0, 0, 0, 0, 1], 4162)), ..src };
    let number = 3;
    let messages = [
        Swim::Ping(number),
        Swim::Ack(number),
        Swim::PingReq { target, probe_number: number },
        Swim::IndirectPing { origin: target, probe_number: number },
        Swim::IndirectAck { target, probe_number: number },
        Swim::ForwardedAck { origin: target, probe_number: number },
        Swim::Gossip,
        Swim::TurnUndead,
    ];
    let packet = |message| {
        let mut bytes = Vec::new();
        let header = Header { src, src_incarnation: 4, dst, message };
        SwimCodec.encode_header(&header, &mut bytes).unwrap();
        bytes.extend_from_slice(&1_u16.to_be_bytes());
        SwimCodec.encode_member(&Member::new(target, 5, State::Suspect), &mut bytes).unwrap();
        bytes
    };
    messages.into_iter().map(packet).collect()
}

#[test]
fn the_bytes_of_the_failure_detector_do_not_change_by_accident() {
    let encoded: Vec<String> = packets().iter().map(|packet| hex(packet)).collect();
    let [header, target, updates] = SWIM;
    let expected = [
        format!("{header}0003{updates}"),
        format!("{header}0103{updates}"),
        format!("{header}02{target}03{updates}"),
        format!("{header}03{target}03{updates}"),
        format!("{header}04{target}03{updates}"),
        format!("{header}05{target}03{updates}"),
        format!("{header}08{updates}"),
        format!("{header}0a{updates}"),
    ];
    assert_eq!(encoded, expected, "a change of the wire format needs a new wire version");
}

fn body(swim: &[u8], message: Option<Message>) -> Vec<u8> {
    encode(&Datagram { swim, message })
}

#[test]
fn a_datagram_is_a_packet_of_the_failure_detector_and_a_message() {
    let sender = Sender { node: NodeId(7), epoch: 300, counter: 1 };
    let ping = &packets()[0];
    let digest = messages().swap_remove(3);
    let described = |body: &[u8]| describe(&EnvelopeCodec::new("test").wrap(sender, body));
    for (swim, message, start, end, what) in [
        (&ping[..], None, format!("{:02x}", ping.len()), "00".to_owned(), "ping"),
        (&[], Some(digest.clone()), "00".to_owned(), format!("01{}", MESSAGES[3]), "digest"),
        (&ping[..], Some(digest), format!("{:02x}", ping.len()), MESSAGES[3].into(), "ping+digest"),
    ] {
        let body = body(swim, message.clone());
        assert!(hex(&body).starts_with(&start) && hex(&body).ends_with(&end), "{what}");
        assert_eq!(decode_datagram::<Datagram<'_>>(&body).unwrap(), Datagram { swim, message });
        assert_eq!(described(&body), what);
        for cut in 0..body.len() {
            assert_eq!(described(&body[..cut]), "junk");
        }
    }
}

#[test]
fn a_digest_beside_a_probe_counts_if_its_sender_was_a_member_before() {
    let now = ClusterTime { at: Moment(3_000_000_000), wall_ns: 0 };
    let from = SocketAddr::from(([10, 0, 0, 1], 4162));
    let answers = |mut cluster: Cluster| {
        let header = SwimCodec.decode_header(&packets()[0][..]).unwrap();
        let header = Header { dst: cluster.membership().me(), ..header };
        let mut ping = Vec::new();
        SwimCodec.encode_header(&header, &mut ping).unwrap();
        let body = body(&ping, Some(messages().swap_remove(3)));
        cluster.handle(now, Input::Datagram { from, bytes: &envelope(&body) });
        let mut acks = 0;
        let mut calls = 0;
        while let Some(output) = cluster.poll() {
            match output {
                Output::Datagram { bytes, .. } => acks += usize::from(describe(&bytes) == "ack"),
                Output::Connect { .. } => calls += 1,
                _ => {}
            }
        }
        (acks, calls)
    };
    // The digest shows another view, so the node opens a stream to a member.
    assert_eq!(answers(cluster_with_member()), (1, 1));
    assert_eq!(answers(cluster()).1, 0);
}

#[test]
fn the_bytes_of_an_envelope_do_not_change_by_accident() {
    let sender = Sender { node: NodeId(1), epoch: 2, counter: 3 };
    let envelope = EnvelopeCodec::new("grapevine").wrap_in(JOIN_VERSION, sender, b"body");
    assert_eq!(hex(&envelope), ENVELOPE);
    assert_eq!(EnvelopeCodec::new("grapevine").open(&envelope), Ok((sender, &b"body"[..])));
}

#[test]
fn what_is_decoded_is_what_was_encoded() {
    for message in messages() {
        assert_eq!(decode_datagram::<Message>(&encode(&message)).unwrap(), message);
    }
    for frame in frames() {
        assert_eq!(decode_frame::<Frame>(&encode(&frame)).unwrap(), frame);
    }
}

#[test]
fn a_node_of_this_cluster_and_another_version_is_named() {
    let sender = Sender { node: NodeId(7), epoch: 2, counter: 3 };
    let ours = EnvelopeCodec::new("ours");
    let mut envelope = ours.wrap(sender, b"");
    assert_eq!(ours.other_version(&envelope), None);
    envelope[0] = 1;
    assert_eq!(ours.other_version(&envelope), Some((1, NodeId(7))));
    assert_eq!(EnvelopeCodec::new("theirs").other_version(&envelope), None);
    assert_eq!(ours.other_version(&envelope[..HEADER_BYTES - 1]), None);
}

#[test]
fn an_envelope_of_another_cluster_or_version_stays_closed() {
    let sender = Sender { node: NodeId(1), epoch: 2, counter: 3 };
    let ours = EnvelopeCodec::new("ours");
    let mut envelope = ours.wrap(sender, b"");
    assert_eq!(EnvelopeCodec::new("theirs").open(&envelope), Err(OpenError::Cluster));
    assert_eq!(ours.open(&envelope[..33]), Err(OpenError::Truncated));
    envelope[1] = 9;
    assert_eq!(ours.open(&envelope), Err(OpenError::Key));
    envelope[0] = 9;
    assert_eq!(ours.open(&envelope), Err(OpenError::Version));
}

#[test]
fn an_envelope_with_a_flipped_bit_or_without_its_end_stays_closed() {
    let ours = EnvelopeCodec::new("ours");
    let envelope = ours.wrap(Sender { node: NodeId(1), epoch: 2, counter: 3 }, b"some body");
    for bit in 0..envelope.len() * 8 {
        let mut damaged = envelope.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(ours.open(&damaged).is_err(), "bit {bit}");
    }
    for len in 0..envelope.len() {
        assert!(ours.open(&envelope[..len]).is_err(), "{len} bytes");
    }
}

#[test]
fn cut_messages_are_errors() {
    for message in messages() {
        let bytes = encode(&message);
        for len in 0..bytes.len() {
            assert!(decode_datagram::<Message>(&bytes[..len]).is_err(), "{message:?} at {len}");
        }
    }
}

#[test]
fn a_length_of_gigabytes_is_refused_before_memory_is_taken() {
    // A variant with a list or a name, then the greatest length.
    for variant in 0..6_u8 {
        let mut bytes = vec![variant];
        bytes.extend_from_slice(&[0xfd; 1]);
        bytes.extend_from_slice(&[0xff; 8]);
        bytes.extend_from_slice(&[0; 64]);
        assert!(decode_datagram::<Message>(&bytes).is_err());
        assert!(decode_frame::<Frame>(&bytes).is_err());
    }
    let mut topic = encode(&Message::ChangeRequest(ChangeRequest {
        owner: NodeId(0),
        epoch: 0,
        as_of: 0,
        topic: "".into(),
        what: ChangeKind::DeleteTopic,
    }));
    let at = topic.len() - 2;
    topic.splice(at..=at, [0xfd, 0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0, 0]);
    assert!(decode_datagram::<Message>(&topic).is_err());
}

fn cluster() -> Cluster {
    let boot = Boot {
        node: NodeId(1),
        epoch: 5,
        addr: SocketAddr::from(([10, 0, 0, 9], 4162)),
        seeds: 0,
        peers: vec![],
        cluster_name: "test".to_owned(),
        timings: Timings::default(),
        inactive_producer_timeout: Duration::from_secs(300),
        tombstone_lifetime: Duration::from_secs(45),
        seed: 1,
    };
    Cluster::new(boot, ClusterTime::default())
}

/// A cluster that holds [`identity`] active, because it joined by stream.
fn cluster_with_member() -> Cluster {
    let mut cluster = cluster();
    let now = ClusterTime::default();
    let conn = ConnId(ConnId::ACCEPTED);
    cluster.handle(now, Input::Accepted(conn, ([10, 0, 0, 9], 9).into()));
    let frame = encode(&Frame::Hello {
        identity: identity(),
        purpose: Purpose::Join,
        cluster: ClusterId(9),
    });
    cluster.handle(now, Input::Frame(conn, &envelope(&frame)));
    cluster.handle(now, Input::Closed { conn, is_refused: false });
    assert!(cluster.membership().active().contains_key(&NodeId(7)));
    cluster
}

fn envelope(body: &[u8]) -> Vec<u8> {
    EnvelopeCodec::new("test").wrap(Sender { node: NodeId(7), epoch: 300, counter: 1 }, body)
}

fn feed(cluster: &mut Cluster, bytes: &[u8], at: u64) {
    let now = ClusterTime { at: Moment(at), wall_ns: 0 };
    let from = SocketAddr::from(([10, 0, 0, 1], 4162));
    cluster.handle(now, Input::Datagram { from, bytes });
    while let Some(output) = cluster.poll() {
        if let Output::Datagram { bytes, .. } = output {
            assert!(bytes.len() <= 1232);
        }
    }
}

#[test]
fn nobody_changes_another_nodes_state_but_its_owner_and_nobody_at_all_changes_ours() {
    let mut cluster = cluster_with_member();
    let mut forged = delta();
    forged.owner = NodeId(1);
    forged.delta.epoch = 5;
    let body = body(&[], Some(Message::Deltas(vec![forged])));
    feed(&mut cluster, &envelope(&body), 1);
    assert_eq!(cluster.catalogue().own().ver, 0);
    assert!(cluster.catalogue().row("t").is_none());
}

#[test]
fn strangers_are_not_answered() {
    let mut cluster = cluster();
    for message in messages() {
        let body = body(&[], Some(message.clone()));
        let now = ClusterTime::default();
        let from = SocketAddr::from(([10, 0, 0, 1], 4162));
        cluster.handle(now, Input::Datagram { from, bytes: &envelope(&body) });
        while let Some(output) = cluster.poll() {
            assert!(!matches!(output, Output::Datagram { .. }), "{message:?}: {output:?}");
        }
    }
    assert_eq!(cluster.counters()["dropped_not_a_member"], messages().len() as u64);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_an_error_or_a_value(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = decode_datagram::<Message>(&bytes);
        let _ = decode_frame::<Frame>(&bytes);
        let _ = SwimCodec.decode_header(&bytes[..]);
        let _ = SwimCodec.decode_member(&bytes[..]);
        let _ = EnvelopeCodec::new("test").open(&bytes);
    }

    #[test]
    fn a_node_survives_any_datagram_of_a_member(
        bodies in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 1..20),
    ) {
        let mut cluster = cluster_with_member();
        for (at, bytes) in bodies.iter().enumerate() {
            feed(&mut cluster, &envelope(&body(bytes, None)), at as u64);
            feed(&mut cluster, &envelope(bytes), at as u64);
            feed(&mut cluster, bytes, at as u64);
        }
    }

    #[test]
    fn a_node_survives_messages_with_any_byte_changed(
        which in 0_usize..8, at in 0_usize..400, byte in any::<u8>(),
    ) {
        let mut cluster = cluster_with_member();
        let mut body = body(&[], Some(messages().swap_remove(which)));
        let at = at % body.len();
        body[at] = byte;
        feed(&mut cluster, &envelope(&body), 1);
        cluster.handle(ClusterTime { at: Moment(2_000_000_000), wall_ns: 0 }, Input::Wake);
    }

    #[test]
    fn a_node_survives_frames_with_any_byte_changed(
        which in 0_usize..8, at in 0_usize..400, byte in any::<u8>(),
    ) {
        let mut cluster = cluster();
        let now = ClusterTime::default();
        let conn = ConnId(ConnId::ACCEPTED);
        cluster.handle(now, Input::Accepted(conn, ([10, 0, 0, 9], 9).into()));
        for (index, frame) in frames().iter().enumerate() {
            let mut body = encode(frame);
            if index == which {
                let at = at % body.len();
                body[at] = byte;
            }
            cluster.handle(now, Input::Frame(conn, &envelope(&body)));
        }
        while cluster.poll().is_some() {}
    }
}

const MESSAGES: [&str; 8] = [
    "000107fb2c0100030003010000000100000000fb36100000000001000a0002020174000001010003017400016300",
    "010107fb2c01030102020001",
    "020107fb2c0101",
    "030102020000000300000009",
    "04000a000001fb421007fb2c0102",
    "0507fb2c0103017400",
    "0507fb2c01030174010163",
    "0507fb2c01030174020112",
];

const FRAMES: [&str; 8] = [
    "00000a000001fb421007fb2c01020109",
    "0109",
    "0201000a000001fb421007fb2c01020101010804",
    "0300",
    "0400",
    "050107fb2c0100030003010000000100000000fb36100000000001000a0002020174000001010003017400016300",
    "0607fb2c01030003010000000100000000fb36100000000001000a000202017400000101000301740001630001",
    "07",
];

const ENVELOPE: &str =
    "0200e24b48fd000000000000000100000000000000020000000000000003ba35cfb2626f6479";

/// Parts of the expected packets: sender and receiver, the target, and a list of one member.
const SWIM: [&str; 3] = [
    "000a000001fb421007fb2c01020401fd000000000000000000000000000001fb421007fb2c0102",
    "000a000001fb421007fb2c0100",
    "0001000a000001fb421007fb2c01000501",
];
