"""GET /stats: every field with its type, filters, parameters, text form."""

import re
import time

import pytest
from harness import Conn, insecure_tls, unique

NUMBER = (int, float)
TOPIC = {
    "topic_name": str,
    "channels": list,
    "depth": int,
    "backend_depth": int,
    "message_count": int,
    "message_bytes": int,
    "paused": bool,
    "e2e_processing_latency": dict,
}
CHANNEL = {
    "channel_name": str,
    "depth": int,
    "backend_depth": int,
    "in_flight_count": int,
    "deferred_count": int,
    "message_count": int,
    "requeue_count": int,
    "timeout_count": int,
    "client_count": int,
    "clients": list,
    "paused": bool,
    "e2e_processing_latency": dict,
}
CLIENT = {
    "client_id": str,
    "hostname": str,
    "version": str,
    "remote_address": str,
    "state": int,
    "ready_count": int,
    "in_flight_count": int,
    "message_count": int,
    "finish_count": int,
    "requeue_count": int,
    "connect_ts": int,
    "sample_rate": int,
    "deflate": bool,
    "snappy": bool,
    "user_agent": str,
    "topology_zone": str,
    "topology_region": str,
    "tls": bool,
    "tls_cipher_suite": str,
    "tls_version": str,
    "tls_negotiated_protocol": str,
    "tls_negotiated_protocol_is_mutual": bool,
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
    "gc_total_runs",
]


def check_fields(entry, fields):
    for key, kind in fields.items():
        assert type(entry[key]) is kind, (key, entry.get(key))


@pytest.fixture
def busy(node, connect, topic):
    """A topic with a channel, a consumer holding one of three messages, and a producer."""
    producer = connect(node)
    producer.identify(client_id="producer-" + topic)
    producer.mpub(topic, [b"aa", b"bb", b"cc"])
    conn = connect(node)
    conn.identify(client_id="consumer-" + topic, hostname="h", user_agent="ua/1")
    conn.sub(topic, "ch").rdy(1)
    conn.read_message()
    node.wait_channel(topic, "ch", in_flight_count=1, depth=2)
    return topic, conn, producer


def test_top_level(node):
    stats = node.stats()
    assert re.match(r"\d+\.\d+\.\d+", stats["version"])
    assert stats["health"] == "OK"
    assert 0 <= time.time() - stats["start_time"] < 3600
    for key in MEMORY:
        assert type(stats["memory"][key]) in NUMBER, key


def test_headers(node):
    reply = node.get("/stats", format="json")
    assert reply.headers["content-type"] == "application/json; charset=utf-8"
    assert reply.headers["x-nsq-content-type"] == "nsq; version=1.0"


def test_topic_fields(node, busy):
    entry = node.topic(busy[0])
    check_fields(entry, TOPIC)
    assert (entry["message_count"], entry["message_bytes"], entry["depth"], entry["paused"]) == (3, 6, 0, False)
    assert entry["e2e_processing_latency"]["count"] == 0
    assert not entry["e2e_processing_latency"]["percentiles"]


def test_channel_fields(node, busy):
    chan = node.channel(busy[0], "ch")
    check_fields(chan, CHANNEL)
    assert {
        k: chan[k]
        for k in (
            "depth",
            "in_flight_count",
            "message_count",
            "client_count",
            "requeue_count",
            "timeout_count",
            "deferred_count",
        )
    } == {
        "depth": 2,
        "in_flight_count": 1,
        "message_count": 3,
        "client_count": 1,
        "requeue_count": 0,
        "timeout_count": 0,
        "deferred_count": 0,
    }


def test_client_fields(node, busy):
    topic, conn, _ = busy
    (client,) = node.channel(topic, "ch")["clients"]
    check_fields(client, CLIENT)
    assert (client["version"], client["state"], client["remote_address"]) == ("V2", 3, conn.local_address())
    assert (client["ready_count"], client["in_flight_count"], client["message_count"]) == (1, 1, 1)
    assert abs(client["connect_ts"] - time.time()) < 60
    assert (client["tls"], client["deflate"], client["snappy"], client["sample_rate"]) == (False, False, False, 0)
    assert "authed" not in client and "auth_identity" not in client


def test_producer_fields(node, busy):
    topic, _, producer = busy
    (entry,) = [p for p in node.stats(topic=topic)["producers"] if p["client_id"] == "producer-" + topic]
    check_fields(entry, CLIENT)
    assert (entry["state"], entry["remote_address"]) == (0, producer.local_address())
    assert entry["pub_counts"] == [{"topic": topic, "count": 3}]


def test_producers_disappear_with_their_connection(node, topic):
    conn = Conn(node)
    conn.identify(client_id="gone-" + topic)
    conn.pub(topic, b"x")

    def mine():
        return [p for p in node.stats()["producers"] or [] if p["client_id"] == "gone-" + topic]

    assert mine()
    conn.close()
    end = time.monotonic() + 3
    while mine() and time.monotonic() < end:
        time.sleep(0.05)
    assert not mine()


def test_tls_client_fields(tls_node, connect, topic):
    conn = connect(tls_node)
    conn.negotiate(tls=insecure_tls(), tls_v1=True)
    conn.sub(topic, "ch")
    (client,) = tls_node.channel(topic, "ch")["clients"]
    check_fields(client, CLIENT)
    assert client["tls"] is True and client["tls_version"] in ("TLS1.2", "TLS1.3") and client["tls_cipher_suite"]


def test_delivery_locality_counter(node, busy):
    chan = node.channel(busy[0], "ch")
    assert chan["global_msg_count"] == 1
    assert "zone_local_msg_count" not in chan and "region_local_msg_count" not in chan


def test_counters_after_every_kind_of_answer(warm, connect, consume):
    node, topic, channel = warm
    connect(node).mpub(topic, [b"fin", b"req", b"defer", b"time"])
    conn = consume(node, topic, channel, 4)
    ids = {m.body: m.id for m in conn.read_messages(4, finish=False)}
    conn.rdy(0)
    conn.fin(ids[b"fin"])
    conn.req(ids[b"req"], 0)
    conn.req(ids[b"defer"], 2000)
    chan = node.wait_channel(topic, channel, timeout_count=1, in_flight_count=0)
    assert (chan["depth"], chan["deferred_count"], chan["requeue_count"], chan["message_count"]) == (2, 1, 2, 4)
    (client,) = chan["clients"]
    assert (
        client["finish_count"],
        client["requeue_count"],
        client["message_count"],
        client["in_flight_count"],
        client["ready_count"],
    ) == (1, 2, 4, 0, 0)


def test_connection_that_does_both_is_listed_twice(node, connect, topic):
    conn = connect(node)
    conn.identify(client_id="both-" + topic)
    conn.sub(topic, "ch").pub(topic, b"x")
    assert node.channel(topic, "ch")["clients"][0]["client_id"] == "both-" + topic
    assert [p for p in node.stats()["producers"] if p["client_id"] == "both-" + topic]


def test_disk_depth(make_node, connect):
    node = make_node("-mem-queue-size=4")
    node.create("t", "ch")
    connect(node).mpub("t", range(20))
    chan = node.wait_channel("t", "ch", depth=20)
    assert 14 <= chan["backend_depth"] <= 20
    node.must("/channel/pause", topic="t", channel="ch")
    text = node.get("/stats", topic="t").body.decode()
    assert re.search(rf"\*P \[ch +\] depth: 20 +be-depth: {chan['backend_depth']} ", text)


# --- filters


def test_topics_and_channels_are_sorted(node, topic):
    for name in ("b", "a", "c"):
        for channel in ("z", "y"):
            node.create(topic + name, channel)
    stats = node.stats()
    names = [t["topic_name"] for t in stats["topics"]]
    assert names == sorted(names)
    ours = [t for t in stats["topics"] if t["topic_name"].startswith(topic)]
    assert [[c["channel_name"] for c in t["channels"]] for t in ours] == [["y", "z"]] * 3


def test_topic_filter(node, busy):
    topics = node.stats(topic=busy[0])["topics"]
    assert [t["topic_name"] for t in topics] == [busy[0]]
    assert topics[0]["channels"]


def test_channel_filter(node, topic):
    node.create(topic, "one")
    node.create(topic, "two")
    (entry,) = node.stats(topic=topic, channel="two")["topics"]
    assert [c["channel_name"] for c in entry["channels"]] == ["two"]


def test_channel_filter_without_topic(node, topic):
    channel = unique("ch")
    for name in ("a", "b"):
        node.create(topic + name, channel)
    node.create(topic + "c", "other")
    found = {
        t["topic_name"]: [c["channel_name"] for c in t["channels"]]
        for t in node.stats(channel=channel)["topics"]
        if t["channels"]
    }
    assert found == {topic + "a": [channel], topic + "b": [channel]}


@pytest.mark.parametrize("params", [{"topic": "no-such-topic"}, {"topic": "no-such-topic", "channel": "ch"}])
def test_unknown_topic(node, params):
    assert not node.stats(**params)["topics"]


def test_unknown_channel(node, topic):
    node.create(topic, "ch")
    assert not node.stats(topic=topic, channel="nothing")["topics"]


@pytest.mark.parametrize(
    "value, listed", [("false", False), ("0", False), ("true", True), ("1", True), ("maybe", True)]
)
def test_include_clients(node, busy, value, listed):
    chan = node.channel(busy[0], "ch", include_clients=value)
    assert chan["client_count"] == 1
    assert bool(chan["clients"]) == listed
    assert bool(node.stats(include_clients=value)["producers"]) == listed


@pytest.mark.parametrize("value, listed", [("false", False), ("0", False), ("true", True), ("1", True)])
def test_include_mem(node, value, listed):
    assert ("memory" in node.stats(include_mem=value)) == listed


def test_pub_counts_follow_the_topic_filter(node, connect, topic):
    conn = connect(node)
    conn.identify(client_id="two-" + topic)
    conn.pub(topic + "a", b"x").pub(topic + "b", b"x").pub(topic + "b", b"y")
    for name, count in (("a", 1), ("b", 2)):
        (entry,) = [p for p in node.stats(topic=topic + name)["producers"] if p["client_id"] == "two-" + topic]
        assert entry["pub_counts"] == [{"topic": topic + name, "count": count}]


def test_counters_start_at_zero(node, topic):
    node.create(topic, "ch")
    entry = node.topic(topic)
    assert (entry["message_count"], entry["message_bytes"], entry["depth"]) == (0, 0, 0)
    chan = entry["channels"][0]
    assert (chan["clients"], chan["client_count"], chan["message_count"]) == ([], 0, 0)


# --- text form


@pytest.mark.parametrize("params", [{}, {"format": "text"}, {"format": "xml"}])
def test_text_form(node, busy, params):
    reply = node.get("/stats", **params)
    assert reply.status == 200 and reply.headers["content-type"].startswith("text/plain")
    text = reply.body.decode()
    assert text.startswith("nsqd v")
    assert re.search(r"^start_time \d{4}-\d\d-\d\dT", text, re.M) and re.search(r"^uptime \S+", text, re.M)
    assert "\nHealth: OK\n" in text


def test_text_form_lines(node, busy):
    text = node.get("/stats", topic=busy[0]).body.decode()
    assert re.search(rf"^ +\[{re.escape(busy[0])} *\] depth: 0 +be-depth: 0 +msgs: 3 +e2e%:", text, re.M)
    assert re.search(
        r"^ +\[ch +\] depth: 2 +be-depth: [0-2] +inflt: 1 +def: 0 +re-q: 0 +timeout: 0 +msgs: 3 +e2e%:", text, re.M
    )
    assert re.search(r"^ +\[V2 .*\] state: 3 +inflt: 1 +rdy: 1 +fin: 0 +re-q: 0 +msgs: 1 +connected: ", text, re.M)


def test_text_form_marks_what_is_paused(node, topic):
    node.create(topic, "ch")
    node.must("/topic/pause", topic=topic)
    node.must("/channel/pause", topic=topic, channel="ch")
    text = node.get("/stats", topic=topic).body.decode()
    assert re.search(rf"^\*P \[{re.escape(topic)}", text, re.M)
    assert re.search(r"^ +\*P \[ch ", text, re.M)


def test_text_form_of_an_empty_server(make_node):
    text = make_node().get("/stats").body.decode()
    assert "Topics: None" in text and "Producers: None" in text


def test_empty_server(make_node):
    stats = make_node().stats()
    assert stats["topics"] == [] and not stats["producers"]


def test_latency_percentiles(make_node):
    node = make_node("-e2e-processing-latency-percentile=0.5,0.99,1.0")
    with Conn(node) as conn:
        conn.sub("t", "ch").rdy(1)
        for n in range(20):
            conn.pub("t", str(n))
            conn.read_messages(1)
        conn.check_alive()
    for entry in (node.topic("t"), node.channel("t", "ch")):
        latency = entry["e2e_processing_latency"]
        assert latency["count"] == 20
        assert [p["quantile"] for p in latency["percentiles"]] == [1, 0.99, 0.5]
        assert all(0 < p["value"] < 60e9 for p in latency["percentiles"])


def test_text_form_without_memory(node):
    assert "heap_objects" in node.get("/stats").body.decode()
    assert "heap_objects" not in node.get("/stats", include_mem="false").body.decode()


def test_json_must_be_spelt_exactly(node):
    assert node.get("/stats", format="JSON").headers["content-type"].startswith("text/plain")
