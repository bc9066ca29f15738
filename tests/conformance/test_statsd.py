"""statsd output over UDP."""

import pytest
from fakes import StatsdSink
from harness import LOOPBACK

TOPIC = {"message_count": "c", "message_bytes": "c", "depth": "g", "backend_depth": "g"}
CHANNEL = {
    "message_count": "c",
    "depth": "g",
    "backend_depth": "g",
    "in_flight_count": "g",
    "deferred_count": "g",
    "requeue_count": "c",
    "timeout_count": "c",
    "clients": "g",
}
MEMORY = [
    "heap_objects",
    "heap_idle_bytes",
    "heap_in_use_bytes",
    "heap_released_bytes",
    "gc_pause_usec_100",
    "gc_pause_usec_99",
    "gc_pause_usec_95",
    "next_gc_bytes",
]


@pytest.fixture
def sink():
    sink = StatsdSink()
    yield sink
    sink.close()


def start(make_node, sink, *args):
    return make_node("-statsd-address=" + sink.address, "-statsd-interval=1200ms", *args)


def test_names_types_and_values(make_node, connect, sink):
    node = start(make_node, sink, "-statsd-prefix=pre")
    conn = connect(node)
    conn.pub("t", b"abc").mpub("t", [b"d", b"e"]).sub("t", "ch").rdy(1)
    held = conn.read_message()
    conn.rdy(0)
    conn.req(held.id, 60000)
    conn.check_alive()
    sink.collect(["pre.topic.t.message_count:3|c", "pre.topic.t.channel.ch.deferred_count:1|g"])
    found = sink.parsed()
    for name, kind in TOPIC.items():
        assert found["pre.topic.t." + name][1] == kind, name
    for name, kind in CHANNEL.items():
        assert found["pre.topic.t.channel.ch." + name][1] == kind, name
    for name in MEMORY:
        assert found["pre.mem." + name][1] == "g", name
    assert found["pre.mem.gc_runs"][1] == "c"
    lines = sink.lines()
    for line in (
        "pre.topic.t.message_bytes:5|c",
        "pre.topic.t.channel.ch.clients:1|g",
        "pre.topic.t.channel.ch.requeue_count:1|c",
        "pre.topic.t.channel.ch.depth:2|g",
    ):
        assert line in lines, lines
    assert all(packet.endswith(b"\n") and len(packet) <= 508 for packet in sink.packets)


def test_default_prefix_names_the_host(make_node, connect, sink):
    node = start(make_node, sink)
    connect(node).pub("t", b"x")
    key = f"nsq.{LOOPBACK.replace('.', '_')}_{node.http_port}."
    sink.collect([key + "topic.t.message_count:1|c"])
    assert all(line.startswith(key) for line in sink.lines())


def test_counters_are_deltas(make_node, connect, sink):
    node = start(make_node, sink, "-statsd-prefix=", "-statsd-mem-stats=false")
    conn = connect(node)
    conn.mpub("t", [b"x"] * 5)
    sink.collect(["topic.t.message_count:5|c", "topic.t.depth:5|g"])
    sink.packets.clear()
    conn.mpub("t", [b"x"] * 2)
    sink.collect(["topic.t.message_count:2|c", "topic.t.depth:7|g"])
    assert not [line for line in sink.lines() if "mem." in line]


def test_packet_size(make_node, connect, sink):
    node = start(make_node, sink, "-statsd-prefix=p", "-statsd-udp-packet-size=100")
    for n in range(5):
        node.create(f"topic-{n}", "channel")
    sink.collect(["p.topic.topic-4.channel.channel.clients:0|g"])
    assert len(sink.packets) > 5
    assert all(len(packet) <= 100 and packet.endswith(b"\n") for packet in sink.packets)


def test_exclude_ephemeral(make_node, sink):
    node = start(make_node, sink, "-statsd-prefix=p", "-statsd-exclude-ephemeral")
    node.create("t", "tail#ephemeral")
    node.create("t", "ch")
    node.create("e#ephemeral", "ch")
    sink.collect(["p.topic.t.channel.ch.depth:0|g"])
    assert not [line for line in sink.lines() if "ephemeral" in line]


def test_statsd_gauges_and_zero_deltas(make_node, connect, sink):
    node = make_node("-statsd-address=" + sink.address, "-statsd-interval=1200ms", "-statsd-prefix=a.b")
    conn = connect(node)
    conn.mpub("t", range(5)).sub("t", "ch").rdy(2)
    conn.read_messages(2, finish=False)
    sink.collect(["a.b.topic.t.channel.ch.in_flight_count:2|g", "a.b.topic.t.channel.ch.message_count:5|c"])
    sink.packets.clear()
    lines = sink.collect(["a.b.topic.t.channel.ch.message_count:0|c", "a.b.topic.t.message_count:0|c"])
    assert "a.b.topic.t.channel.ch.in_flight_count:2|g" in lines
    assert "a.b.topic.t.channel.ch.depth:3|g" in lines
