"""Snappy and deflate connections."""

import json
import os
import random

import pytest
import snappy_lite as sn
from harness import RESPONSE, Conn, Deflate, Frame, Snappy, sized, unique

BOTH = pytest.mark.parametrize("kind", ["snappy", "deflate"])


def texts(size, seed=7):
    words = random.Random(seed)
    return b" ".join(b"word%d" % words.randrange(50) for _ in range(size // 6))[:size]


BODIES = {
    "tiny": b"x",
    "text": texts(5000),
    "zeros": bytes(200_000),
    "noise": random.Random(3).randbytes(150_000),
    "large text": texts(700_000),
}


@BOTH
def test_upgrade_is_confirmed_inside_the_new_layer(node, connect, kind):
    conn = connect(node)
    frame = conn.identify_frame({"feature_negotiation": True, kind: True})
    answer = json.loads(frame.data)
    assert answer[kind] is True
    conn.push_layer(Snappy() if kind == "snappy" else Deflate())
    assert conn.read_raw() == Frame(RESPONSE, b"OK")
    conn.expect_silence(0.2)
    conn.check_alive()


@BOTH
@pytest.mark.parametrize("body", BODIES, ids=lambda n: n.replace(" ", "-"))
def test_bodies_survive_both_ways(node, connect, topic, kind, body):
    conn = connect(node)
    conn.negotiate(**{kind: True})
    conn.pub(topic, BODIES[body])
    conn.sub(topic, "ch").rdy(1)
    msg = conn.read_message()
    assert msg.body == BODIES[body]
    conn.fin(msg.id)
    node.wait_channel(topic, "ch", in_flight_count=0, depth=0)


@BOTH
def test_plain_producer_to_compressed_consumer_and_back(node, connect, consume, topic, kind):
    packed = connect(node)
    packed.negotiate(output_buffer_timeout=25, **{kind: True})
    packed.sub(topic, "ch").rdy(100)
    plain = consume(node, topic, "plain", 100)
    producer = connect(node)
    for n in range(50):
        producer.pub(topic, f"plain {n}")
        packed.pub(topic, f"packed {n}")
    got = packed.read_messages(100)
    assert {m.body for m in got} == {b"%s %d" % (w, n) for w in (b"plain", b"packed") for n in range(50)}
    assert {m.body for m in plain.read_messages(100)} == {m.body for m in got}


@BOTH
def test_stats_show_the_compression(node, connect, topic, kind):
    conn = connect(node)
    conn.negotiate(**{kind: True})
    conn.sub(topic, "ch")
    (client,) = node.channel(topic, "ch")["clients"]
    assert {k: client[k] for k in ("snappy", "deflate")} == {"snappy": kind == "snappy", "deflate": kind == "deflate"}


@BOTH
def test_errors_and_close_pass_through_the_layer(node, connect, kind):
    conn = connect(node)
    conn.negotiate(**{kind: True})
    conn.send(b"BOGUS\n")
    conn.expect_error("E_INVALID invalid command BOGUS")
    conn.expect_closed()


@BOTH
def test_heartbeats_pass_through_the_layer(node, connect, kind):
    conn = connect(node)
    conn.negotiate(heartbeat_interval=1000, **{kind: True})
    assert conn.read_raw(3) == Frame(RESPONSE, b"_heartbeat_")
    conn.nop()
    conn.check_alive()


@BOTH
def test_byte_by_byte_through_the_layer(node, connect, topic, kind):
    conn = connect(node)
    conn.negotiate(**{kind: True})
    data = conn.layer.encode(b"PUB %s\n" % topic.encode() + sized(b"slowly"))
    for at in range(len(data)):
        conn.sock.sendall(data[at : at + 1])
    conn.expect_ok()


@BOTH
def test_many_small_messages_in_one_write(node, connect, topic, kind):
    conn = connect(node)
    conn.negotiate(**{kind: True})
    conn.send(b"".join(b"PUB %s\n" % topic.encode() + sized(b"%d" % n) for n in range(300)))
    for _ in range(300):
        conn.expect_ok()
    assert node.topic(topic)["message_count"] == 300


@pytest.mark.parametrize("level", [1, 6])
def test_deflate_levels(node, connect, topic, level):
    conn = connect(node)
    assert conn.negotiate(deflate=True, deflate_level=level)["deflate_level"] == level
    conn.pub(topic, BODIES["text"])
    conn.sub(topic, "ch").rdy(1)
    assert conn.read_message().body == BODIES["text"]


@BOTH
def test_compression_saves_bytes(node, connect, topic, kind):
    conn = connect(node)
    conn.negotiate(**{kind: True})
    conn.sub(topic, "ch").rdy(1)
    connect(node).pub(topic, b"a" * 100_000)
    seen = 0
    conn.sock.settimeout(5)
    while b"a" * 100_000 not in conn.buf:
        data = conn.sock.recv(65536)
        assert data
        seen += len(data)
        conn.buf += conn.layer.feed(data)
    assert seen < 20_000


def test_deflate_blocks_cut_commands_anywhere(node, connect, topic):
    conn = connect(node)
    conn.negotiate(deflate=True)
    data = b"".join(b"PUB %s\n" % topic.encode() + sized(b"piece %d" % n) for n in range(40))
    rng, at = random.Random(4), 0
    while at < len(data):
        size = rng.randrange(1, 60)
        conn.send(data[at : at + size])  # one sync flush each
        at += size
    for _ in range(40):
        conn.expect_ok()


def test_snappy_chunks_cut_commands_anywhere(node, connect, topic):
    conn = connect(node)
    conn.negotiate(snappy=True)
    data = b"".join(b"PUB %s\n" % topic.encode() + sized(b"piece %d" % n) for n in range(40))
    out, at, rng = sn.STREAM_ID, 0, random.Random(4)
    while at < len(data):
        size = rng.randrange(1, 30)
        out += sn.raw_chunk(data[at : at + size])
        at += size
    conn.sock.sendall(out)
    for _ in range(40):
        conn.expect_ok()


# --- snappy details


def test_snappy_compressed_chunks_from_the_client(node, connect, topic):
    conn = connect(node)
    conn.negotiate(snappy=True, snappy_style="literal")
    conn.pub(topic, BODIES["text"])
    conn.sub(topic, "ch").rdy(1)
    assert conn.read_message().body == BODIES["text"]


def test_snappy_copies_from_the_client(node, connect, topic):
    conn = connect(node)
    conn.negotiate(snappy=True)
    command = b"PUB %s\n" % topic.encode()
    block, plain = sn.encode_elements(command + sized(b"abcdefgh" * 30)[:12], (8, 4), (8, 11), (8, 64), (8, 153))
    assert plain == command + sized(b"abcdefgh" * 30)[: len(plain) - len(command)]
    rest = (command + sized(b"abcdefgh" * 30))[len(plain) :]
    conn.sock.sendall(sn.STREAM_ID + sn.block_chunk(block, plain) + (sn.raw_chunk(rest) if rest else b""))
    conn.expect_ok()
    conn.layer.out.started = True
    conn.sub(topic, "ch").rdy(1)
    assert conn.read_message().body == b"abcdefgh" * 30


def test_snappy_skippable_chunks(node, connect, topic):
    conn = connect(node)
    conn.negotiate(snappy=True)
    conn.sock.sendall(
        sn.STREAM_ID
        + sn.chunk(0xFE, bytes(100))
        + sn.chunk(0x80, b"skip me")
        + sn.raw_chunk(b"PUB %s\n" % topic.encode())
        + sn.chunk(0xFE, b"")
        + sn.STREAM_ID
        + sn.raw_chunk(sized(b"x"))
    )
    conn.expect_ok()


@pytest.mark.parametrize(
    "data",
    [
        b"PUB x\n\0\0\0\1x",
        sn.STREAM_ID + b"\x01\x09\x00\x00\0\0\0\0NOP\n\n",
        sn.STREAM_ID + sn.chunk(0x02, b"abcd"),
        sn.STREAM_ID + sn.chunk(0x00, b"\0\0\0\0\xff\xff\xff\xff\xff\xff"),
    ],
    ids=["plain", "checksum", "kind", "block"],
)
def test_snappy_garbage_closes_the_connection(node, connect, data):
    conn = connect(node)
    conn.negotiate(snappy=True)
    conn.sock.sendall(data)
    conn.half_close()
    conn.expect_closed(frames=True)
    connect(node).check_alive()


def test_deflate_garbage_closes_the_connection(node, connect):
    conn = connect(node)
    conn.negotiate(deflate=True)
    conn.sock.sendall(b"\xff" * 50)
    conn.expect_closed(frames=True)
    connect(node).check_alive()


# --- server switches


def test_server_can_refuse_compression(make_node):
    node = make_node("-snappy=false", "-deflate=false")
    with Conn(node) as conn:
        answer = conn.negotiate(snappy=True, deflate=True)
        assert (answer["snappy"], answer["deflate"]) == (False, False)
        conn.check_alive()


@pytest.mark.parametrize("off, left", [("snappy", "deflate"), ("deflate", "snappy")])
def test_no_conflict_when_one_is_switched_off(make_node, off, left):
    node = make_node(f"-{off}=false")
    with Conn(node) as conn:
        answer = conn.negotiate(snappy=True, deflate=True)
        assert answer[left] is True and answer[off] is False
        conn.pub(unique("t"), BODIES["text"])


def test_max_deflate_level(make_node):
    node = make_node("-max-deflate-level=9")
    with Conn(node) as conn:
        answer = conn.negotiate(deflate=True, deflate_level=9)
        assert (answer["deflate_level"], answer["max_deflate_level"]) == (9, 9)
        conn.pub(unique("t"), os.urandom(1000))
