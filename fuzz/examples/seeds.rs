//! Writes the first inputs of every target, from valid messages: `cargo run --example seeds`.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use foca::Codec;
use grapevine_fuzz::replication::{RECEIVER, SENDER, connected, frames_after};
use grapevine_fuzz::{PEER, PEER_EPOCH, envelope, joined, peer};
use grapevine_gossip::change_request::{ChangeKind, ChangeRequest};
use grapevine_gossip::codec::{SwimCodec, encode};
use grapevine_gossip::identity::{ClusterId, Identity};
use grapevine_gossip::message::{
    Ask, Datagram, Frame, Head, Liveness, MemberState, Message, OwnedDelta, Purpose,
};
use grapevine_gossip::node_state::{Delta, Key, Op, Value};
use grapevine_gossip::producer::{KeyIds, ProducerRecord};
use grapevine_gossip::{NodeId, Producer, ProducerId};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::{Input, ReplicaTarget};
use grapevine_storage::Reader;

fn main() -> io::Result<()> {
    let nothing = Datagram { swim: &[], message: None };
    write("envelope", &[envelope(&encode(&nothing)), envelope(b"")])?;
    write("codec", &[joined(&swim()), swim()[0].clone()])?;
    let messages: Vec<Vec<u8>> = messages().iter().map(encode).collect();
    let each = messages.iter().map(|message| joined(std::slice::from_ref(message)));
    write("datagram", &each.chain([joined(&messages)]).collect::<Vec<_>>())?;
    let deltas: Vec<Vec<u8>> = deltas().iter().map(encode).collect();
    write("delta", &[joined(&deltas), joined(&deltas[..1])])?;
    write("stream", &streams())?;
    let frames = streams()[0][1..].to_vec();
    let framed: Vec<u8> =
        [&[3, 0, 0, 0, 2][..], b"ab", &[0, 0, 0, 0, 0, 0, 0, 9], &frames].concat();
    write("framing", &[framed])?;
    write("commands", &commands())?;
    write("http", &http())?;
    write_replication()
}

/// Writes the state of a new chapter, and the frames with which a node tells another of it.
fn write_replication() -> io::Result<()> {
    let now = Moment::default();
    let mut sender = connected(SENDER, RECEIVER);
    for frame in frames_after(&mut connected(RECEIVER, SENDER), 0) {
        sender.handle(now, Input::Frame { from: RECEIVER, bytes: &frame });
    }
    let topic = TopicName::new("t").expect("a name");
    let readers = Reader::all_of([&ChannelName::new("c").expect("a name")]);
    let target = ReplicaTarget { factor: 2, min: 1 };
    let chapter = sender.begin(now, &topic, readers, false, target).expect("one node is enough");

    let file = sender.state(&chapter).expect("it has begun").0.encode();
    // The target adds the checksum.
    write("chapter_state", &[file[..file.len() - 4].to_vec()])?;
    write("replication", &[joined(&frames_after(&mut sender, 1))])
}

fn write(target: &str, inputs: &[Vec<u8>]) -> io::Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(target);
    fs::create_dir_all(&folder)?;
    for (number, input) in inputs.iter().enumerate() {
        fs::write(folder.join(format!("{number:02}")), input)?;
    }
    Ok(())
}

fn swim() -> Vec<Vec<u8>> {
    let mut packets = Vec::new();
    for message in [
        foca::Message::Ping(1),
        foca::Message::Ack(1),
        foca::Message::PingReq { target: peer(), probe_number: 1 },
        foca::Message::Gossip,
        foca::Message::TurnUndead,
        foca::Message::Announce,
    ] {
        let addr = std::net::SocketAddr::from(([10, 0, 0, 9], 4162));
        let dst = Identity { addr, node: NodeId(1), epoch: 5, renew: 0 };
        let mut bytes = Vec::new();
        let header = foca::Header { src: peer(), src_incarnation: 0, dst, message };
        SwimCodec.encode_header(&header, &mut bytes).expect("a header");
        bytes.extend_from_slice(&1_u16.to_be_bytes());
        SwimCodec
            .encode_member(&foca::Member::new(peer(), 0, foca::State::Suspect), &mut bytes)
            .expect("a member");
        packets.push(bytes);
    }
    packets
}

fn ops() -> Vec<Op> {
    let record = ProducerRecord {
        producer: Arc::new(Producer { tcp_port: 4150, ..Producer::default() }),
        active: true,
        draining: true,
        last_update_ns: 5,
        keys: KeyIds::default(),
        wire: 2,
    };
    let write = |ver, key, value| Op { ver, key, value };
    let nsqd = ProducerId::NSQD;
    vec![
        write(1, Key::record(nsqd), Some(Value::Producer(Arc::new(record)))),
        write(2, Key::new(nsqd, "t", ""), Some(Value::REGISTERED)),
        write(3, Key::new(nsqd, "t", "c"), None),
    ]
}

fn delta(from: u64, to: u64, ops: Vec<Op>) -> OwnedDelta {
    OwnedDelta { owner: PEER, delta: Delta { epoch: PEER_EPOCH, from, to, floor: 0, ops } }
}

fn deltas() -> Vec<Frame> {
    let later = vec![
        Op { ver: 4, key: Key::new(ProducerId::NSQD, "t", "c"), value: Some(Value::REGISTERED) },
        Op { ver: 6, key: Key::new(ProducerId::NSQD, "t", ""), value: None },
    ];
    let mut newer = delta(0, 3, ops());
    newer.delta.epoch += 1;
    vec![
        Frame::Deltas(vec![delta(0, 3, ops())]),
        Frame::Deltas(vec![delta(3, 7, later)]),
        snapshot(9, 5, true),
        Frame::Deltas(vec![newer]),
    ]
}

fn snapshot(ver: u64, floor: u64, is_last: bool) -> Frame {
    Frame::Snapshot { owner: PEER, epoch: PEER_EPOCH, ver, floor, ops: ops(), is_last }
}

fn messages() -> Vec<Message> {
    let head = Head { owner: PEER, epoch: PEER_EPOCH, ver: 9, by_stream: true };
    let change_request = |what| {
        Message::ChangeRequest(ChangeRequest {
            owner: NodeId(1),
            epoch: 5,
            as_of: 3,
            topic: "t".into(),
            what,
        })
    };
    vec![
        Message::Deltas(vec![delta(0, 3, ops())]),
        Message::Heads { heads: vec![head], bucket_count: 2, asks: vec![0, 1] },
        Message::Pull(vec![Ask { owner: PEER, epoch: PEER_EPOCH, have: 0 }]),
        Message::Digest {
            view: 1,
            buckets: vec![[2, 0, 0, 0], [3, 0, 0, 0]],
            cluster: ClusterId::NONE,
        },
        change_request(ChangeKind::DeleteTopic),
        change_request(ChangeKind::DeleteChannel("c".into())),
        change_request(ChangeKind::Tombstone(ProducerId(0), 9)),
        Message::Leave(peer()),
    ]
}

fn streams() -> Vec<Vec<u8>> {
    let alive = MemberState { identity: peer(), incarnation: 1, liveness: Liveness::Alive };
    let head = Head { owner: PEER, epoch: PEER_EPOCH, ver: 3, by_stream: true };
    let members = || Frame::Members { members: vec![alive.clone()], left: vec![(NodeId(8), 4)] };
    let ask = Ask { owner: NodeId(1), epoch: 5, have: 0 };
    let hello = |purpose| Frame::Hello { identity: peer(), purpose, cluster: ClusterId::NONE };
    let sync = [
        hello(Purpose::Sync),
        members(),
        Frame::Heads(vec![head]),
        Frame::End,
        Frame::Deltas(vec![delta(0, 3, ops())]),
        snapshot(9, 5, false),
        snapshot(9, 5, true),
        Frame::End,
    ];
    let pull = [hello(Purpose::Pull), Frame::Asks(vec![ask]), Frame::End];
    let taken = [Frame::EpochTaken { epoch: 900 }];
    let input = |mode: u8, frames: &[Frame]| {
        [vec![mode], joined(&frames.iter().map(encode).collect::<Vec<_>>())].concat()
    };
    vec![input(0, &sync), input(1, &sync), input(0, &pull), input(1, &taken), input(3, &sync)]
}

fn commands() -> Vec<Vec<u8>> {
    let mut all = vec![9];
    all.extend_from_slice(b"IDENTIFY\n\0\0\0\x02{}PUB t\n\0\0\0\x01aMPUB t\n\0\0\0\x0d\0\0\0\x02");
    all.extend_from_slice(b"\0\0\0\x01a\0\0\0\x00NOP\nDPUB t 5\n\0\0\0\x01bSUB t c\n");
    let mut consumer = vec![10];
    consumer.extend_from_slice(b"RDY 5\nFIN 0123456789abcdef\nREQ 0123456789abcdef 10\nCLS\n");
    consumer.extend_from_slice(b"TOUCH 0123456789abcdef\r\nNOP\nAUTH\n\0\0\0\x01x");
    vec![all, consumer]
}

fn http() -> Vec<Vec<u8>> {
    let ping = "GET /ping HTTP/1.1\r\nHost: x\r\n\r\n";
    let chunked = "HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
    let streams = [
        format!("{ping}\r\nPOST /pub?topic=t#ephemeral HTTP/1.1\r\nContent-Length: 2\r\n\r\nhi"),
        format!("POST /pub {chunked}2;a=b\r\nhi\r\nA\r\n0123456789\r\n0\r\nX: y\r\n\r\n{ping}"),
        format!("POST /nothing {chunked}{:x}\r\n{ping}\r\n0\r\n\r\n{ping}", ping.len()),
        format!("POST /pub HTTP/1.1\r\nContent-Length: {}\r\n\r\n{ping}{ping}", ping.len()),
        format!("POST /pub HTTP/1.1\nExpect: 100-continue\nContent-Length: 1\n\nx{ping}"),
        format!("GET http://u@[::1]/ping?\"<é> HTTP/1.0\r\nConnection: keep-alive\r\n\r\n{ping}"),
        format!("OPTIONS * HTTP/1.1\r\n\r\nCONNECT x:1 HTTP/1.1\r\n\r\n{ping}"),
        format!("{} /ping HTTP/1.1\r\n\r\n{ping}", "M".repeat(70)),
    ];
    streams.map(|stream| [&[3], stream.as_bytes()].concat()).into()
}
