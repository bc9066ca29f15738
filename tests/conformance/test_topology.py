"""Topology-aware delivery (an experiment that has to be switched on)."""

import time

import pytest
from harness import SHARED

HOME = {"topology_region": "r1", "topology_zone": "z1"}
NEIGHBOUR = {"topology_region": "r1", "topology_zone": "z2"}
ABROAD = {"topology_region": "r9", "topology_zone": "z9"}
PLACE = ("-topology-region=r1", "-topology-zone=z1")


@pytest.fixture
def aware():
    return SHARED.get("topology", "-enable-experiment=topology-aware-consumption", *PLACE)


def test_server_tells_its_place(aware, connect):
    answer = connect(aware).negotiate(**ABROAD)
    assert (answer["topology_region"], answer["topology_zone"]) == ("r1", "z1")
    info = aware.get("/info").json()
    assert (info["topology_region"], info["topology_zone"]) == ("r1", "z1")


def test_place_of_clients_is_in_the_stats(aware, consume, topic):
    consume(aware, topic, "ch", **NEIGHBOUR)
    (client,) = aware.channel(topic, "ch")["clients"]
    assert (client["topology_region"], client["topology_zone"]) == ("r1", "z2")


def settled(conn):
    """Time for the RDYs sent before to take effect; they have no answer."""
    time.sleep(0.1)
    return conn


@pytest.mark.parametrize(
    "near, far, counter",
    [
        (HOME, ABROAD, "zone_local_msg_count"),
        (HOME, NEIGHBOUR, "zone_local_msg_count"),
        (NEIGHBOUR, ABROAD, "region_local_msg_count"),
    ],
    ids=["zone", "zone before region", "region"],
)
def test_near_consumers_come_first(aware, connect, consume, topic, near, far, counter):
    others = [consume(aware, topic, "ch", 20, **far) for _ in range(2)]
    chosen = consume(aware, topic, "ch", 20, **near)
    producer = settled(connect(aware))
    for n in range(20):
        producer.pub(topic, str(n))
        time.sleep(0.01)  # a consumer is preferred while it waits, not while it is being served
    got = len(chosen.drain(0.2))
    assert got + sum(len(other.drain(0.05)) for other in others) == 20
    assert got >= 16
    assert aware.channel(topic, "ch")[counter] == got


def test_far_consumers_get_what_the_near_one_cannot_take(aware, connect, consume, topic):
    near, far = consume(aware, topic, "ch", 1, **HOME), consume(aware, topic, "ch", 10, **ABROAD)
    producer = settled(connect(aware))
    producer.pub(topic, b"first")
    assert near.read_message().body == b"first"
    for n in range(3):
        producer.pub(topic, str(n))
    assert len(far.read_messages(3)) == 3
    near.expect_silence(0.1)


def test_place_does_not_matter_without_the_experiment(make_node, connect, consume):
    node = make_node(*PLACE)
    near, far = consume(node, "t", "ch", 1, **HOME), consume(node, "t", "ch", 1, **ABROAD)
    settled(connect(node)).mpub("t", range(2))
    near.read_messages(1, finish=False)
    far.read_messages(1, finish=False)
    assert node.channel("t", "ch")["global_msg_count"] == 2


def test_client_without_a_place(aware, connect, topic):
    conn = connect(aware)
    conn.sub(topic, "ch").rdy(1).pub(topic, b"x")
    assert conn.read_message().body == b"x"
    (client,) = aware.channel(topic, "ch")["clients"]
    assert (client["topology_region"], client["topology_zone"]) == ("", "")
