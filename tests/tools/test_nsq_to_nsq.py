"""nsq_to_nsq: topics copied to other nodes."""

import json

import pytest
from harness import unique, wait_until
from toolkit import FAST_RETRY, PORTS, Server


@pytest.fixture
def copy(tool, cluster, topic):
    """copy(*flags) starts a copy from the first node to the second, into channel c of the same topic."""
    source, target = cluster.nodes

    def start(*flags, to=(target,)):
        source.create(topic, "nsq_to_nsq")
        for node in to:
            node.create(topic, "c")
        new = tool(
            "nsq_to_nsq",
            "-topic=" + topic,
            "-nsqd-tcp-address=" + source.tcp,
            *FAST_RETRY,
            *["-destination-nsqd-tcp-address=" + node.tcp for node in to],
            *flags,
        )
        source.wait_clients(topic, "nsq_to_nsq")
        return new

    return start


@pytest.fixture
def through(copy, cluster, topic):
    """through(bodies, *flags) -> what arrives of them, sorted."""

    def go(bodies, *flags):
        source, target = cluster.nodes
        copy(*flags)
        source.publish(topic, *bodies)
        source.wait_done(topic, "nsq_to_nsq", len(bodies))
        return target.read(topic, "c", target.channel(topic, "c")["message_count"])

    return go


def test_copies_bodies_unchanged_into_the_same_topic(through):
    assert through([b"one", b"\xff\x00\n", b'{ "a" : 1 }']) == [b"one", b'{ "a" : 1 }', b"\xff\x00\n"]


def test_destination_topic_collects_several_topics(tool, cluster):
    source, target = cluster.nodes
    topics, into = [unique("a"), unique("b")], unique("into")
    target.create(into, "c")
    for topic in topics:
        source.create(topic, "copies")
        source.publish(topic, topic)
    tool(
        "nsq_to_nsq",
        *["-topic=" + topic for topic in topics],
        "-channel=copies",
        "-destination-topic=" + into,
        "-nsqd-tcp-address=" + source.tcp,
        "-destination-nsqd-tcp-address=" + target.tcp,
    )
    assert target.read(into, "c", 2) == [topic.encode() for topic in topics]
    for topic in topics:
        source.wait_done(topic, "copies", 1)


def test_reads_every_node_found_by_lookup(tool, cluster, topic):
    into = unique("into")
    cluster.nodes[0].create(into, "c")
    cluster.spread(topic, "nsq_to_nsq", bodies=["x", "y"])
    tool(
        "nsq_to_nsq",
        "-topic=" + topic,
        "-destination-topic=" + into,
        *cluster.consumer_flags,
        "-destination-nsqd-tcp-address=" + cluster.nodes[0].tcp,
    )
    assert cluster.nodes[0].read(into, "c", 4) == [b"x", b"x", b"y", b"y"]


def test_round_robin_shares_equally(tool, cluster, topic):
    into = unique("into")
    cluster.nodes[0].create(topic, "nsq_to_nsq")
    cluster.nodes[0].publish(topic, *range(40))
    tool(
        "nsq_to_nsq",
        "-topic=" + topic,
        "-destination-topic=" + into,
        "-mode=round-robin",
        "-nsqd-tcp-address=" + cluster.nodes[0].tcp,
        *["-destination-nsqd-tcp-address=" + node.tcp for node in cluster.nodes],
    )
    cluster.nodes[0].wait_done(topic, "nsq_to_nsq", 40)
    assert [node.topic(into)["message_count"] for node in cluster.nodes] == [20, 20]


@pytest.mark.parametrize("mode", ["round-robin", "hostpool", "epsilon-greedy"])
def test_every_mode_goes_around_a_destination_that_is_down(copy, cluster, topic, mode):
    source, target = cluster.nodes
    copy("-mode=" + mode, "-destination-nsqd-tcp-address=" + PORTS.closed_address(), "-consumer-opt=max_attempts,0")
    source.publish(topic, *range(20))
    source.wait_done(topic, "nsq_to_nsq", 20)
    assert sorted(map(int, target.read(topic, "c", 20))) == list(range(20))


def test_keeps_messages_until_the_destination_is_back(copy, closing, cluster, topic):
    source, target = cluster.nodes[0], closing(Server())
    copy("-consumer-opt=max_attempts,0", to=[target])
    target.stop()
    source.publish(topic, "a", "b")
    wait_until(lambda: source.channel(topic, "nsq_to_nsq")["requeue_count"] > 4, 10)
    target.start(keep_ports=True)
    source.wait_done(topic, "nsq_to_nsq", 2)
    assert target.read(topic, "c", 2) == [b"a", b"b"]


def test_a_message_that_the_destination_refuses_stays(copy, closing, cluster, topic):
    source, small = cluster.nodes[0], closing(Server("-max-msg-size=10"))
    copy("-consumer-opt=max_attempts,0", to=[small])
    source.publish(topic, "x" * 11)
    channel = wait_until(lambda: (lambda c: c["requeue_count"] > 3 and c)(source.channel(topic, "nsq_to_nsq")), 10)
    assert channel["depth"] + channel["in_flight_count"] + channel["deferred_count"] == 1


def test_require_json_field_drops_messages_without_it(through):
    assert through([b'{"id":1}', b'{"x":{"id":1}}', b'{"id":null}', b"{}"], "-require-json-field=id") == [
        b'{"id":1}',
        b'{"id":null}',
    ]


@pytest.mark.parametrize(
    "value, passing",
    [
        ("red", [b'{"f":"red"}']),
        ("7", [b'{"f":"7"}', b'{"f":7.0}', b'{"f":7}']),
        ("true", [b'{"f":"true"}']),
    ],
)
def test_require_json_value_compares_text_and_numbers(through, value, passing):
    bodies = [
        b'{"f":"red"}',
        b'{"f":"7"}',
        b'{"f":7}',
        b'{"f":7.0}',
        b'{"f":"7.0"}',
        b'{"f":"true"}',
        b'{"f":true}',
        b'{"f":["red"]}',
        b'{"f":null}',
    ]
    assert through(bodies, "-require-json-field=f", "-require-json-value=" + value) == passing


def test_a_message_without_the_field_whose_value_is_required_comes_again(copy, cluster, topic):
    """And is given up after max_attempts like any other failure."""
    source, target = cluster.nodes
    copy("-require-json-field=f", "-require-json-value=1", "-consumer-opt=max_attempts,2")
    source.publish(topic, '{"g":1}')
    assert source.wait_done(topic, "nsq_to_nsq", 1)["requeue_count"] == 2
    assert target.channel(topic, "c")["message_count"] == 0


def test_whitelist_keeps_only_these_fields(through):
    body = b'{ "z": [1, {"b": 2.5}], "drop": 1, "a": 3.0, "t": "x y", "n": null }'
    [got] = through([body], *["-whitelist-json-field=" + field for field in ("z", "a", "t", "n", "absent")])
    assert got == b'{"a":3,"n":null,"t":"x y","z":[1,{"b":2.5}]}'


@pytest.mark.upstream_bug("numbers pass through a 64-bit float, which changes large ids")
def test_whitelist_keeps_large_numbers(through):
    [got] = through([b'{"id":9007199254740993}'], "-whitelist-json-field=id")
    assert json.loads(got) in ({"id": 9007199254740993}, {"id": 9007199254740992})


def test_what_is_not_a_json_object_is_dropped_when_fields_matter(through):
    assert through([b"plain", b'["id"]', b'{"id":', b'{"id":1}'], "-require-json-field=id") == [b'{"id":1}']


def test_a_signal_ends_it_with_nothing_lost(copy, cluster, topic):
    source, target = cluster.nodes
    tool = copy()
    source.publish(topic, *range(5000))
    wait_until(lambda: target.channel(topic, "c")["message_count"] > 100, 5)
    assert tool.stop() == 0
    channel = source.wait_channel(topic, "nsq_to_nsq", message_count=5000, client_count=0)
    assert channel["in_flight_count"] <= 2, "at most what the node sent while it was told to stop"
    finished = 5000 - channel["depth"] - channel["in_flight_count"]
    wait_until(lambda: target.channel(topic, "c")["message_count"] >= finished, 5)
