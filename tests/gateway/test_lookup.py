"""/lookup at the gateway names the gateway, at the host that was asked."""

import pytest
from support import Conn, request, surface

pytestmark = pytest.mark.node


def producer(reply):
    assert reply.status == 200, reply
    assert reply.headers["x-nsq-content-type"] == "nsq; version=1.0"
    (one,) = reply.json()["producers"]
    assert {"hostname", "http_port", "remote_address", "version"} <= set(one)
    return one["broadcast_address"], one["tcp_port"]


@pytest.mark.parametrize(
    "asked, told",
    [
        ("queue.example.net", "queue.example.net"),
        ("queue.example.net:30161", "queue.example.net"),
        ("192.0.2.7:4156", "192.0.2.7"),
        ("[2001:db8::7]:4156", "2001:db8::7"),
    ],
)
def test_the_one_producer_is_the_gateway_at_the_host_of_the_request(cluster, topic, asked, told):
    for node in range(3):
        cluster.publish(node, topic, b"x")
    assert producer(cluster.lookup(topic, Host=asked)) == (told, cluster.gateway()[1])


def test_a_client_that_follows_the_answer_gets_the_messages_of_all_nodes(cluster, consume, topic):
    for node in range(3):
        cluster.publish(node, topic, b"%d" % node)
    client = consume(producer(cluster.lookup(topic, index=1)), topic, rdy=3)
    assert sorted(message.body for message in client.read_messages(3)) == [b"0", b"1", b"2"]


def test_a_topic_that_is_not_there_yet_has_the_gateway_as_its_producer(cluster, topic):
    assert producer(cluster.lookup(topic)) == ("127.0.0.1", cluster.gateway()[1])
    assert cluster.nodes[0].get("/topics").json()["topics"].count(topic) == 0


def test_other_ports_go_on_naming_the_nodes_themselves(cluster, topic):
    for node in range(2):
        cluster.publish(node, topic, b"x")
    ports = {one["tcp_port"] for one in cluster.nodes[0].get("/lookup", topic=topic).json()["producers"]}
    assert cluster.nodes[0].tcp_port in ports and cluster.gateway()[1] not in ports


def test_a_host_that_is_none_is_not_repeated(cluster, topic):
    for host in ('a"b', "a b", "<script>", ""):
        reply = cluster.lookup(topic, Host=host)
        assert reply.status == 400 or producer(reply)[0] == "127.0.0.1", host


def test_the_port_outside_may_be_another_one(make_cluster):
    cluster = make_cluster(f"-{surface.BROADCAST_PORT}=30150", size=1)
    assert producer(cluster.lookup("t", Host="outside.example.net")) == ("outside.example.net", 30150)


def test_the_outside_port_has_nothing_for_administrators(cluster, topic):
    cluster.publish(0, topic, b"x")
    for method, path in [("POST", "/topic/delete"), ("POST", "/channel/create"), ("POST", "/drain")]:
        assert request(cluster.gateways[0][1], method, path, topic=topic, channel="c").status in (403, 404)
    assert cluster.nodes[0].topic(topic)
    Conn(cluster.gateway()).check_alive().close()
