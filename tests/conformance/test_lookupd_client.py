"""The server as a client of nsqlookupd, seen by a fake one."""

import json

import pytest
from fakes import FakeLookupd
from harness import LOOPBACK, Conn, wait_until


@pytest.fixture
def fakes():
    made = []

    def make(**options):
        made.append(FakeLookupd(**options))
        return made[-1]

    yield make
    for fake in made:
        fake.close()


@pytest.fixture
def lookupd(fakes):
    return fakes()


def introduced(node, *lookupds):
    """Wait until the server has taken in the answers to its IDENTIFY."""
    node.create("probe")
    for lookupd in lookupds:
        lookupd.wait_for("REGISTER probe")
    return node


def test_introduces_itself(make_node, lookupd):
    node = make_node("-lookupd-tcp-address=" + lookupd.address)
    identity = wait_until(lambda: lookupd.identities)[0]
    assert identity["broadcast_address"] == LOOPBACK
    assert (identity["tcp_port"], identity["http_port"]) == (node.tcp_port, node.http_port)
    assert identity["hostname"] and identity["version"]


def test_broadcast_ports(make_node, lookupd):
    make_node(
        "-lookupd-tcp-address=" + lookupd.address,
        "-broadcast-address=front.example",
        "-broadcast-tcp-port=4000",
        "-broadcast-http-port=4001",
    )
    identity = wait_until(lambda: lookupd.identities)[0]
    assert (identity["broadcast_address"], identity["tcp_port"], identity["http_port"]) == ("front.example", 4000, 4001)


def test_registers_new_topics_and_channels(make_node, lookupd, connect):
    node = introduced(make_node("-lookupd-tcp-address=" + lookupd.address), lookupd)
    connect(node).pub("published", b"x")
    connect(node).sub("subscribed", "ch")
    node.create("made", "ch#ephemeral")
    lookupd.wait_for("REGISTER published", "REGISTER subscribed ch", "REGISTER made ch#ephemeral")


def test_unregisters_what_is_deleted(make_node, lookupd):
    node = introduced(make_node("-lookupd-tcp-address=" + lookupd.address), lookupd)
    node.create("t", "a")
    node.create("t", "b")
    lookupd.wait_for("REGISTER t a", "REGISTER t b")
    node.must("/channel/delete", topic="t", channel="a")
    lookupd.wait_for("UNREGISTER t a")
    node.must("/topic/delete", topic="t")
    lookupd.wait_for("UNREGISTER t", "UNREGISTER t b")


def test_registers_what_it_has_after_a_restart(make_node, lookupd):
    node = make_node()
    node.create("t", "a")
    node.create("alone")
    node.restart("-lookupd-tcp-address=" + lookupd.address)
    lookupd.wait_for("REGISTER t a", "REGISTER alone")


def test_new_topic_gets_the_channels_lookupd_knows(make_node, lookupd, connect):
    lookupd.channels["t"] = ["known", "other", "tail#ephemeral"]
    node = introduced(make_node("-lookupd-tcp-address=" + lookupd.address), lookupd)
    connect(node).pub("t", b"x")
    node.wait_channel("t", "known", depth=1)
    assert {c["channel_name"] for c in node.topic("t")["channels"]} == {"known", "other"}


def test_addresses_can_be_changed_at_run_time(make_node, lookupd):
    node = make_node()
    node.create("t", "ch")
    reply = node.http("PUT", "/config/nsqlookupd_tcp_addresses", json.dumps([lookupd.address]))
    assert reply.status == 200 and reply.json() == [lookupd.address]
    lookupd.wait_for("REGISTER t ch")
    assert node.get("/config/nsqlookupd_tcp_addresses").json() == [lookupd.address]
    node.http("PUT", "/config/nsqlookupd_tcp_addresses", b"[]")
    wait_until(lambda: not lookupd.live)


def test_publishing_works_without_lookupd(make_node, lookupd):
    lookupd.close()
    node = make_node("-lookupd-tcp-address=" + lookupd.address, "-http-client-connect-timeout=300ms")
    with Conn(node, timeout=15) as conn:
        conn.sub("t", "ch").rdy(1).pub("t", b"x")
        assert conn.read_message().body == b"x"


def test_two_lookupds_hear_the_same(make_node, fakes, connect):
    first, second = fakes(), fakes()
    node = introduced(make_node(*["-lookupd-tcp-address=" + f.address for f in (first, second)]), first, second)
    connect(node).sub("t", "ch")
    for fake in (first, second):
        fake.wait_for("REGISTER t ch")


def test_ephemeral_channel_is_unregistered_when_it_goes(make_node, fakes, connect):
    fake = fakes()
    node = introduced(make_node("-lookupd-tcp-address=" + fake.address), fake)
    conn = connect(node)
    conn.sub("t", "tail#ephemeral")
    fake.wait_for("REGISTER t tail#ephemeral")
    conn.close()
    fake.wait_for("UNREGISTER t tail#ephemeral")


def test_clean_exit_closes_the_connection(make_node, fakes):
    fake = fakes()
    node = make_node("-lookupd-tcp-address=" + fake.address)
    wait_until(lambda: fake.live and fake.identities)
    assert node.stop() == 0
    wait_until(lambda: not fake.live)
