"""Publishing and consuming over a direct connection, with every client."""

import time

import pytest
import scenarios as S
from clients import Consumer, with_clients
from cluster import stays
from harness import unique


@with_clients()
def test_publish_consume(client, cluster3):
    S.publish_consume(client, cluster3)


@with_clients(but=("pynsq",))
def test_backlog_then_consume(client, cluster3):
    S.backlog_then_consume(client, cluster3)


@with_clients(but=("nsqjs",))
def test_two_channels(client, cluster3):
    S.two_channels(client, cluster3)


@with_clients("mpub", but=("go-nsq",))
def test_mpub(client, cluster3):
    S.mpub(client, cluster3)


@with_clients("dpub")
def test_dpub(client, cluster3):
    S.dpub(client, cluster3)


@with_clients(but=("nsqjs",))
def test_large(client, cluster3):
    S.large(client, cluster3)


@with_clients(but=("pynsq",))
def test_too_large(client, cluster3):
    S.too_large(client, cluster3)


@with_clients("req")
@pytest.mark.parametrize("delay_ms", [0, 400])
def test_requeue(client, cluster3, delay_ms):
    S.requeue(client, cluster3, delay_ms)


@with_clients("touch")
def test_touch(client, short):
    S.touch(client, short)


@with_clients("ignore", but=("nsqjs",))
def test_timeout(client, short):
    S.timeout(client, short)


@with_clients("exact", but=("pynsq",))
def test_max_in_flight(client, cluster3):
    S.max_in_flight(client, cluster3)


@with_clients("fail")
def test_backoff(client, cluster3):
    S.backoff(client, cluster3)


@with_clients("hb", but=("nsqjs",))
def test_heartbeats(client, cluster3):
    S.heartbeats(client, cluster3)


@with_clients()
def test_graceful_close(client, cluster3):
    S.graceful_close(client, cluster3)


RING = ["pynsq", "nsqjs", "go-nsq"]


@pytest.mark.parametrize("producer, consumer", list(zip(RING, RING[1:] + RING[:1], strict=True)))
def test_one_publishes_another_consumes(producer, consumer, cluster3):
    S.publish_consume(producer, cluster3, consumer_client=consumer)


@with_clients()
def test_volume(client, cluster3):
    """3000 messages from three nodes, max_in_flight 300: each exactly once."""
    topic = unique()
    for node in cluster3.nodes:
        node.create(topic, "ch")
    cluster3.wait_topic(topic, [0, 1, 2])
    bodies = {n.index: [f"{n.index}-{k}-{'x' * (k % 200)}" for k in range(1000)] for n in cluster3.nodes}
    with Consumer(client, topic, lookupd=cluster3.lookup_http_addresses(), max_in_flight=300) as c:
        cluster3.wait_clients(topic, "ch", 1)
        for n in cluster3.nodes:
            n.mpub(topic, bodies[n.index])
        c.wait_messages(3000, timeout=60)
        assert sorted(c.bodies()) == sorted(b for v in bodies.values() for b in v)
        for n in cluster3.nodes:
            S.drained(n, topic)


@with_clients(only=("pynsq", "nsqjs"))
def test_pause_and_unpause(client, cluster3):
    node, topic = cluster3.node(2), unique()
    node.create(topic, "ch")
    with Consumer(client, topic, nsqd=[node.tcp], max_in_flight=2) as c:
        S.one_client(node, topic)
        node.pub(topic, "one")
        c.wait_bodies(["one"])
        node.must("/channel/pause", topic=topic, channel="ch")
        time.sleep(0.2)
        node.mpub(topic, ["two", "three"])
        stays(lambda: c.bodies() == ["one"], 1)
        assert node.channel(topic, "ch")["depth"] == 2
        node.must("/channel/unpause", topic=topic, channel="ch")
        c.wait_bodies(["two", "three"])
        node.must("/topic/pause", topic=topic)
        node.pub(topic, "four")
        stays(lambda: len(c.messages) == 3, 0.7)
        node.must("/topic/unpause", topic=topic)
        c.wait_bodies(["four"])
